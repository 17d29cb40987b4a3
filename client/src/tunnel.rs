//! A byte stream within a gRPC call: how a node that nobody can call is reached all the same. Both ends are made here;
//! `skiff.node.v1.Tunnel` says what goes through it.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::{SinkExt, Stream, StreamExt};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;
use tokio_util::io::{CopyToBytes, SinkWriter, StreamReader};
use tokio_util::sync::PollSender;
use tonic::transport::server::Connected;

/// Pieces that wait for the network in one direction: 256 KiB, since a record of TLS is 16 KiB at most.
pub const WAITING_PIECES: usize = 16;

/// What bytes go through.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// A connection, whatever it is made of.
pub struct Link {
    pub(crate) io: Box<dyn Io>,
    /// TLS has negotiated HTTP/2.
    pub(crate) is_http2: bool,
}

impl Link {
    pub fn new(io: impl Io + 'static) -> Self {
        Self { io: Box::new(io), is_http2: false }
    }

    /// What comes by `input`, and goes by `output` in messages that `wrap` makes.
    pub fn through<M: Send + 'static>(
        input: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
        output: mpsc::Sender<M>,
        wrap: fn(Bytes) -> M,
    ) -> Self {
        let output = PollSender::new(output)
            .sink_map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))
            .with(move |data: Bytes| std::future::ready(Ok::<M, io::Error>(wrap(data))));
        let output = SinkWriter::new(CopyToBytes::new(output));
        Self::new(tokio::io::join(StreamReader::new(input.boxed()), output))
    }
}

/// Who is at the other end a certificate says, and nothing else does.
impl Connected for Link {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}

impl AsyncRead for Link {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(context, buffer)
    }
}

impl AsyncWrite for Link {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(context, data)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn bytes_go_both_ways_and_who_reads_slowly_holds_up_the_writer() {
        let (there, from_here) = mpsc::channel(WAITING_PIECES);
        let (here, from_there) = mpsc::channel(WAITING_PIECES);
        let end = |mut input: mpsc::Receiver<Bytes>, output| {
            let input = futures_util::stream::poll_fn(move |context| input.poll_recv(context));
            Link::through(input.map(Ok), output, |data| data)
        };
        let (mut near, mut far) = (end(from_there, there), end(from_here, here));
        let sent: Vec<u8> = (0..1 << 20_u32).map(|at| at as u8).collect();
        let begun = async {
            for piece in sent.chunks(16 << 10) {
                near.write_all(piece).await.expect("writes");
            }
            near.flush().await.expect("flushes");
        };
        let soon = std::time::Duration::from_millis(20);
        tokio::pin!(begun);
        assert!(tokio::time::timeout(soon, &mut begun).await.is_err(), "nobody has read yet");
        let mut read = vec![0; sent.len()];
        let (_, whole) = tokio::join!(begun, far.read_exact(&mut read));
        whole.expect("reads");
        assert!(read == sent);
        far.write_all(b"back").await.expect("writes");
        far.flush().await.expect("flushes");
        let mut back = [0; 4];
        near.read_exact(&mut back).await.expect("reads");
        assert_eq!(&back, b"back");
        drop(far);
        assert_eq!(near.read(&mut back).await.expect("ends"), 0);
        assert!(near.write_all(b"gone").await.is_err());
    }
}
