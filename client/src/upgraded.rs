//! The two halves of a connection that has left HTTP: bytes as they are, or the messages of a
//! WebSocket. Writers share one bounded queue, so that frames stay whole and a slow peer slows
//! down who feeds it.

use std::io;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufWriter};
use tokio::sync::mpsc;

use crate::websocket::{Decoder, Event, Speaker};

/// Frames on their way out; each is at most what one read of the node's stream gave.
const QUEUED_FRAMES: usize = 16;
const READ_BYTES: usize = 16 << 10;
/// How long a peer that was told the end may take to hang up. Who closes first while the peer still
/// sends would have the kernel throw away what it has not read yet.
const LINGER: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wire {
    Plain,
    /// As who speaks here.
    WebSocket(Speaker),
}

/// The peer is gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Gone;

#[derive(Debug, Clone)]
pub struct Sender {
    queue: mpsc::Sender<Bytes>,
    wire: Wire,
}

pub struct Receiver<R> {
    io: R,
    buffer: BytesMut,
    /// `None`: the bytes are the payload.
    messages: Option<Decoder>,
    sender: Sender,
}

/// Payload as it came.
#[derive(Debug, PartialEq, Eq)]
pub struct Piece {
    pub data: Bytes,
    /// A message of a WebSocket begins with it.
    pub first: bool,
}

/// Splits a connection. The writer ends it in good order once every sender is gone.
pub fn open<S>(io: S, wire: Wire) -> (Sender, Receiver<tokio::io::ReadHalf<S>>)
where
    S: AsyncRead + AsyncWrite + Send + 'static,
{
    let (read, write) = tokio::io::split(io);
    let (queue, frames) = mpsc::channel(QUEUED_FRAMES);
    skiff_kit::spawn(async move {
        // A peer that is gone is noticed by the reader.
        let _ = write_all(write, frames, wire).await;
    });
    let sender = Sender { queue, wire };
    let messages = match wire {
        Wire::Plain => None,
        Wire::WebSocket(Speaker::Client) => Some(Decoder::new(Speaker::Server)),
        Wire::WebSocket(Speaker::Server) => Some(Decoder::new(Speaker::Client)),
    };
    (sender.clone(), Receiver { io: read, buffer: BytesMut::new(), messages, sender })
}

async fn write_all(
    io: impl AsyncWrite + Unpin,
    mut frames: mpsc::Receiver<Bytes>,
    wire: Wire,
) -> io::Result<()> {
    let mut io = BufWriter::new(io);
    while let Some(frame) = frames.recv().await {
        io.write_all(&frame).await?;
        while let Ok(frame) = frames.try_recv() {
            io.write_all(&frame).await?;
        }
        io.flush().await?;
    }
    if let Wire::WebSocket(speaker) = wire {
        io.write_all(&speaker.close()).await?;
    }
    io.shutdown().await
}

impl Sender {
    /// Sends `parts` in a row as one message.
    pub async fn send(&self, parts: &[&[u8]]) -> Result<(), Gone> {
        let frame = match self.wire {
            Wire::Plain => parts.concat().into(),
            Wire::WebSocket(speaker) => speaker.message(parts),
        };
        self.queue.send(frame).await.map_err(|_| Gone)
    }

    /// Sends UTF-8 as one text message.
    pub async fn send_text(&self, text: &[u8]) -> Result<(), Gone> {
        let frame = match self.wire {
            Wire::Plain => Bytes::copy_from_slice(text),
            Wire::WebSocket(speaker) => speaker.text(text),
        };
        self.queue.send(frame).await.map_err(|_| Gone)
    }
}

impl<R: AsyncRead + Unpin> Receiver<R> {
    /// What comes next; `None`: the peer has ended the connection.
    pub async fn next(&mut self) -> io::Result<Option<Piece>> {
        loop {
            match &mut self.messages {
                None if self.buffer.is_empty() => {}
                None => {
                    return Ok(Some(Piece { data: self.buffer.split().freeze(), first: false }));
                }
                Some(decoder) => match decoder.next(&mut self.buffer).map_err(io::Error::other)? {
                    Some(Event::Data { data, first }) => {
                        return Ok(Some(Piece { data, first }));
                    }
                    Some(Event::Ping(data)) => {
                        if let Wire::WebSocket(speaker) = self.sender.wire {
                            let _ = self.sender.queue.send(speaker.pong(&data)).await;
                        }
                        continue;
                    }
                    Some(Event::Close) => return Ok(None),
                    None => {}
                },
            }
            self.buffer.reserve(READ_BYTES);
            if self.io.read_buf(&mut self.buffer).await? == 0 {
                return Ok(None);
            }
        }
    }

    /// Lets the writer end, and waits until the peer has hung up.
    pub async fn linger(self) {
        let Self { mut io, mut buffer, messages: _, sender } = self;
        drop(sender);
        let _ = tokio::time::timeout(LINGER, async {
            while io.read_buf(&mut buffer).await.is_ok_and(|count| count > 0) {
                buffer.clear();
            }
        })
        .await;
    }
}

/// The messages of a WebSocket whose first byte says which channel the rest is of, as the channel
/// protocols of Kubernetes have it.
pub struct Channels<R> {
    receiver: Receiver<R>,
    /// Of the message under way.
    channel: Option<u8>,
}

impl<R: AsyncRead + Unpin> Channels<R> {
    pub fn new(receiver: Receiver<R>) -> Self {
        Self { receiver, channel: None }
    }

    /// A piece of what one channel carries; `None`: the peer has ended the connection.
    pub async fn next(&mut self) -> io::Result<Option<(u8, Bytes)>> {
        while let Some(Piece { mut data, first }) = self.receiver.next().await? {
            if first {
                self.channel = None;
            }
            if self.channel.is_none() && !data.is_empty() {
                self.channel = Some(data.get_u8());
            }
            if let Some(channel) = self.channel.filter(|_| !data.is_empty()) {
                return Ok(Some((channel, data)));
            }
        }
        Ok(None)
    }

    /// Sends a client's ping, unless the queue is full.
    pub(crate) fn ping(&self) {
        let _ = self.receiver.sender.queue.try_send(Speaker::Client.ping());
    }

    pub async fn linger(self) {
        self.receiver.linger().await;
    }
}
