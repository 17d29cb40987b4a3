//! Unary ttrpc calls. A frame has a header with its length, stream, type and flags.

use std::io;
use std::os::unix::net::UnixStream;

use crate::error::Result;
use crate::executor::{self, Activity};
use crate::protobuf::{Message, message};

const HEADER_BYTES: usize = 10;
const MAX_FRAME_BYTES: usize = 4 << 20;
const REQUEST: u8 = 1;
const RESPONSE: u8 = 2;

pub struct Connection {
    socket: UnixStream,
    writing: Activity,
}

impl Connection {
    pub fn new(socket: UnixStream) -> io::Result<Self> {
        socket.set_nonblocking(true).map(|()| Self { socket, writing: Activity::default() })
    }

    /// Returns the stream and the body of the next frame.
    pub async fn receive(&self) -> io::Result<(u32, Vec<u8>)> {
        let header = self.read(HEADER_BYTES).await?;
        let word = |at: usize| u32::from_be_bytes(std::array::from_fn(|byte| header[at + byte]));
        if word(0) as usize > MAX_FRAME_BYTES {
            return Err(io::ErrorKind::InvalidData.into());
        }
        Ok((word(4), self.read(word(0) as usize).await?))
    }

    async fn read(&self, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(length);
        while let missing @ 1.. = length - bytes.len() {
            executor::read(&self.socket, &mut bytes, missing).await?;
        }
        Ok(bytes)
    }

    pub async fn respond(&self, stream: u32, result: Result<Message>) -> io::Result<()> {
        let (status, payload) = match result {
            Ok(payload) => (message(), payload),
            Err(error) => {
                (message().number(1, error.code as u8).bytes(2, error.message), message())
            }
        };
        self.send(stream, RESPONSE, message().bytes(1, status).bytes(2, payload).as_ref()).await
    }

    async fn send(&self, stream: u32, kind: u8, body: &[u8]) -> io::Result<()> {
        let _writing = self.writing.lock().await;
        let length = (body.len() as u32).to_be_bytes();
        let frame = [&length[..], &stream.to_be_bytes(), &[kind, 0], body].concat();
        executor::write_all(&self.socket, &frame).await
    }
}

/// Makes one call on a new connection. Any response counts as success.
pub async fn call(
    socket: UnixStream,
    service: &str,
    method: &str,
    payload: &Message,
) -> io::Result<()> {
    let connection = Connection::new(socket)?;
    let request = message().bytes(1, service).bytes(2, method).bytes(3, payload);
    connection.send(1, REQUEST, request.as_ref()).await?;
    connection.receive().await.map(drop)
}
