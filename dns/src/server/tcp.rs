//! Questions by TCP: what was too long for UDP, and who prefers it. RFC 7766.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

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
/// Without descriptors, accepting fails until somebody closes one.
const ACCEPT_AGAIN: Duration = Duration::from_millis(100);

pub async fn bind(at: SocketAddr) -> Result<TcpListener, DnsError> {
    TcpListener::bind(at).await.map_err(|source| DnsError::Listen { at, source })
}

pub async fn serve(resolver: Arc<Resolver>, listener: TcpListener) {
    let room = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    let shares = Shares::new(MAX_CONNECTIONS_PER_CLIENT);
    loop {
        let Ok(permit) = room.clone().acquire_owned().await else { return };
        match listener.accept().await {
            Ok((stream, from)) => {
                let Some(share) = shares.take(from.ip()) else { continue };
                let resolver = resolver.clone();
                skiff_kit::spawn(async move {
                    // How a client ends its connection is its own affair.
                    let _ = converse(&resolver, stream, from).await;
                    drop((permit, share));
                });
            }
            Err(error) => {
                tracing::debug!("failed to accept a DNS connection: {error}");
                sleep(ACCEPT_AGAIN).await;
            }
        }
    }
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
