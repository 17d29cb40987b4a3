//! A TLS connection that ends when its client's certificate expires. Single requests cannot be
//! rejected instead, because Raft calls, watches and lease renewals all travel in open streams.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::SystemTime;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Fuse};
use skiff_kit::tls::Expiry;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;
use tonic::transport::server::Connected;

pub struct Expiring {
    stream: TlsStream<TcpStream>,
    expiry: Expiry,
    /// Wakes the reader of an idle connection.
    timer: Fuse<BoxFuture<'static, ()>>,
}

impl Expiring {
    /// `opened` is a time before the handshake.
    pub fn new(stream: TlsStream<TcpStream>, opened: SystemTime) -> Self {
        let expiry = Expiry::of(stream.get_ref().1.peer_certificates().unwrap_or_default(), opened);
        Self { stream, expiry, timer: expiry.passed().boxed().fuse() }
    }
}

impl AsyncRead for Expiring {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let expired = || io::Error::other("the client certificate has expired");
        if self.expiry.has_passed() {
            return Poll::Ready(Err(expired()));
        }
        match Pin::new(&mut self.stream).poll_read(context, buffer) {
            Poll::Pending => self.timer.poll_unpin(context).map(|()| Err(expired())),
            read => read,
        }
    }
}

impl AsyncWrite for Expiring {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

impl Connected for Expiring {
    type ConnectInfo = <TlsStream<TcpStream> as Connected>::ConnectInfo;

    fn connect_info(&self) -> Self::ConnectInfo {
        self.stream.connect_info()
    }
}
