//! Queries over TCP (RFC 7766). Those of one connection are answered in any order, so that a slow one delays no other.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use super::shares::Shares;
use crate::resolver::{Asked, Resolver};
use crate::wire::u16_at;

/// Beyond these, a new connection replaces one of the client that has the most.
const MAX_CONNECTIONS: usize = 256;
/// With those that are about to close. Beyond these, new clients wait to be accepted.
const MAX_ACCEPTED: usize = 2 * MAX_CONNECTIONS;
/// One client's are closed beyond these: others must not wait for them.
const MAX_CONNECTIONS_PER_CLIENT: usize = 64;
/// Beyond these, a connection's queries wait to be read.
const MAX_QUERIES_PER_CONNECTION: usize = 32;
/// A longer question is none.
const QUERY_MAX_BYTES: usize = 4096;
/// From one question to the next, and for an answer to be taken.
const IDLE_MAX: Duration = Duration::from_secs(10);
const LENGTH_BYTES: usize = 2;

/// Accepts until `stop`, and returns when all connections have ended. After `close`, a connection ends as soon as it
/// has had a query and waits for no response.
pub async fn serve(
    resolver: Arc<Resolver>,
    listener: TcpListener,
    stop: CancellationToken,
    close: CancellationToken,
) {
    let shares = Shares::new(MAX_CONNECTIONS, MAX_CONNECTIONS_PER_CLIENT);
    let handle = |stream, from: SocketAddr| {
        let (resolver, close, share) = (resolver.clone(), close.clone(), shares.take(from.ip()));
        async move {
            let Some(share) = share else { return };
            // How a client ends its connection is its own affair.
            let _ = share
                .displaced
                .run_until_cancelled(converse(&resolver, stream, from, &close))
                .await;
        }
    };
    let (stop, drain) = (stop.cancelled(), Duration::MAX);
    skiff_kit::accept::serve_until("DNS", listener, MAX_ACCEPTED, stop, drain, handle).await;
}

async fn converse(
    resolver: &Resolver,
    mut stream: TcpStream,
    from: SocketAddr,
    close: &CancellationToken,
) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let (mut received, mut pending) = (Vec::new(), FuturesUnordered::new());
    let (mut is_open, mut has_responded, mut active) = (true, false, Instant::now());
    loop {
        while pending.len() < MAX_QUERIES_PER_CONNECTION
            && let Some(message) = take_message(&mut received)?
        {
            resolver.metrics.tcp_requests.increment();
            let asked = Asked { client: from.ip(), tcp: true, turn: rand::random() };
            pending.push(async move { super::resolve(resolver, &message, asked).await });
        }
        let (is_idle, has_capacity) =
            (pending.is_empty(), pending.len() < MAX_QUERIES_PER_CONNECTION);
        if is_idle && !is_open {
            return Ok(());
        }
        received.reserve(512);
        tokio::select! {
            biased;
            Some(answer) = pending.next() => {
                let Some(answer) = answer else { return Ok(()) };
                let length = u16::try_from(answer.len()).map_err(io::Error::other)?.to_be_bytes();
                timeout(IDLE_MAX, stream.write_all(&[&length, &answer[..]].concat())).await??;
                (has_responded, active) = (true, Instant::now());
            }
            read = stream.read_buf(&mut received), if is_open && has_capacity => is_open = read? > 0,
            () = close.cancelled(), if is_idle && has_responded && received.is_empty() => return Ok(()),
            () = sleep_until(active + IDLE_MAX), if is_idle => return Ok(()),
        }
    }
}

/// Removes the first message from `received`, if it is complete.
fn take_message(received: &mut Vec<u8>) -> io::Result<Option<Vec<u8>>> {
    let Some(length) = u16_at(received, 0).map(usize::from) else { return Ok(None) };
    if length > QUERY_MAX_BYTES {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let end = LENGTH_BYTES + length;
    Ok((received.len() >= end).then(|| received.drain(..end).skip(LENGTH_BYTES).collect()))
}
