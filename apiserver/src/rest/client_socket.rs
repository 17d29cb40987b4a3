//! Notices that a client is gone while its session neither reads nor writes, as when an `exec`
//! command has stopped reading its input.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

use http::Request;
use tokio::net::TcpStream;

/// A request extension with a copy of the connection's descriptor. Only HTTP/1.1 needs it: an
/// HTTP/2 connection is always read, and cannot be upgraded.
#[derive(Clone)]
pub struct ClientSocket(Arc<OwnedFd>);

impl ClientSocket {
    pub fn new(stream: &TcpStream) -> io::Result<Self> {
        Ok(Self(Arc::new(stream.as_fd().try_clone_to_owned()?)))
    }
}

/// Returns some time after the request's connection has failed.
pub fn failed<B>(request: &Request<B>) -> impl Future<Output = ()> + Send + use<B> {
    let socket = request.extensions().get::<ClientSocket>().cloned();
    async move {
        match socket {
            Some(ClientSocket(socket)) => skiff_kit::tcp::failed(socket.as_fd()).await,
            None => std::future::pending().await,
        }
    }
}
