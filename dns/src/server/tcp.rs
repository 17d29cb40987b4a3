//! Questions by TCP: what was too long for UDP, and who prefers it. RFC 7766.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::shares::Shares;
use crate::error::DnsError;
use crate::resolver::{Asked, Resolver};

/// Beyond these, new clients wait to be accepted.
const MAX_CONNECTIONS: usize = 256;
/// One client's are closed beyond these: others must not wait for them.
const MAX_CONNECTIONS_PER_CLIENT: usize = 64;
/// A longer question is none.
const QUERY_MAX_BYTES: usize = 4096;
/// From one question to the next, and for an answer to be taken.
const IDLE_MAX: Duration = Duration::from_secs(10);

pub async fn bind(at: SocketAddr) -> Result<TcpListener, DnsError> {
    TcpListener::bind(at).await.map_err(|source| DnsError::Listen { at, source })
}

pub async fn serve(resolver: Arc<Resolver>, listener: TcpListener) {
    let shares = Shares::new(MAX_CONNECTIONS_PER_CLIENT);
    skiff_kit::accept::serve("DNS", listener, MAX_CONNECTIONS, |stream, from| {
        let (resolver, share) = (resolver.clone(), shares.take(from.ip()));
        async move {
            let Some(_share) = share else { return };
            // How a client ends its connection is its own affair.
            let _ = converse(&resolver, stream, from).await;
        }
    })
    .await;
}

async fn converse(resolver: &Resolver, mut stream: TcpStream, from: SocketAddr) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut message = Vec::new();
    loop {
        let read = async {
            let length = usize::from(stream.read_u16().await?);
            if length > QUERY_MAX_BYTES {
                return Err(io::ErrorKind::InvalidData.into());
            }
            message.resize(length, 0);
            stream.read_exact(&mut message).await
        };
        timeout(IDLE_MAX, read).await??;
        resolver.metrics.tcp_requests.increment();
        let asked = Asked { client: from.ip(), tcp: true, turn: rand::random() };
        let Some(answer) = super::resolve(resolver, &message, asked).await else { return Ok(()) };
        let length = u16::try_from(answer.len()).map_err(io::Error::other)?.to_be_bytes();
        timeout(IDLE_MAX, stream.write_all(&[&length, &answer[..]].concat())).await??;
    }
}
