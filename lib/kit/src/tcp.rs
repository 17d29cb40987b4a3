//! Opens and accepts TCP connections with keepalive, so that a peer that vanishes without a FIN or
//! a reset is noticed. `deploy/house.py` rejects other ways to open one.
//!
//! The kernel does the work, and does not wake the process while the peer is alive:
//!
//! - An idle connection fails 3 minutes after the peer's last packet.
//! - Keepalive does not run while data is unacknowledged or waits for the peer's window. Such a
//!   connection fails when the kernel's retransmissions or window probes run out
//!   (`net.ipv4.tcp_retries2`), after about 15 and at most 30 minutes.
//!
//! `TCP_USER_TIMEOUT` would shorten the second case. It is not set, because Linux also applies it
//! to a peer that is alive but does not read, such as `kubectl logs | less`.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpSocket, TcpStream, ToSocketAddrs};

/// How long a connection is silent before the first probe.
pub const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);
pub const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// The connection fails after this many unanswered probes.
pub const KEEPALIVE_PROBES: u32 = 8;

/// Tries each address of `to` in turn.
pub async fn connect(to: impl ToSocketAddrs) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(to).await?;
    enable_keepalive(SockRef::from(&stream));
    Ok(stream)
}

/// Connects a socket that the caller has prepared, for example in another network namespace.
pub async fn connect_socket(socket: TcpSocket, to: SocketAddr) -> io::Result<TcpStream> {
    let stream = socket.connect(to).await?;
    enable_keepalive(SockRef::from(&stream));
    Ok(stream)
}

pub fn connect_blocking(to: SocketAddr, timeout: Duration) -> io::Result<std::net::TcpStream> {
    let stream = std::net::TcpStream::connect_timeout(&to, timeout)?;
    enable_keepalive(SockRef::from(&stream));
    Ok(stream)
}

/// Waits for one connection. It is cancel safe. Most servers use [`crate::accept`] instead.
pub async fn accept(listener: &TcpListener) -> io::Result<(TcpStream, SocketAddr)> {
    std::future::poll_fn(|cx| crate::accept::Listener::poll_accept(listener, cx)).await
}

/// Takes a connection from the kernel's queue, which the runtime may not have noticed yet. Fails
/// with `WouldBlock` if there is none.
pub fn accept_queued(listener: &TcpListener) -> io::Result<(std::net::TcpStream, SocketAddr)> {
    let (socket, peer) = SockRef::from(listener).accept()?;
    socket.set_nonblocking(true)?;
    enable_keepalive(SockRef::from(&socket));
    Ok((socket.into(), peer.as_socket().ok_or(io::ErrorKind::InvalidData)?))
}

/// Returns some time after a connection was reset or has timed out. Code that waits for a third
/// party, and meanwhile neither reads nor writes the connection, would not notice that otherwise.
#[cfg(unix)]
pub async fn failed(socket: std::os::fd::BorrowedFd<'_>) {
    /// The peer's last data can still be read after a reset.
    const DRAIN_TIME: Duration = Duration::from_secs(30);

    // Short connections do not pay for another descriptor. The socket keeps its error meanwhile.
    tokio::time::sleep(KEEPALIVE_IDLE).await;
    let watch = async {
        let copy = TcpStream::from_std(socket.try_clone_to_owned()?.into())?;
        copy.ready(tokio::io::Interest::ERROR).await.map(drop)
    };
    if let Err(error) = watch.await {
        tracing::debug!(%error, "failed to watch a connection for errors");
        return std::future::pending().await;
    }
    tokio::time::sleep(DRAIN_TIME).await;
}

/// Applies to each connection and not to its listener, which may come from an earlier process.
pub(crate) fn enable_keepalive(socket: SockRef<'_>) {
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE_IDLE)
        .with_interval(KEEPALIVE_INTERVAL)
        .with_retries(KEEPALIVE_PROBES);
    // macOS fails here if the peer has already reset the connection. The first read reports that.
    if let Err(error) = socket.set_tcp_keepalive(&keepalive) {
        tracing::debug!(%error, "failed to enable TCP keepalive");
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    #[cfg(unix)]
    use std::os::fd::AsFd;

    use tokio::io::AsyncWriteExt;

    use super::*;
    use crate::http::Route;

    #[track_caller]
    fn assert_keepalive(socket: SockRef<'_>) {
        assert!(socket.keepalive().expect("an option"));
        let idle = socket.tcp_keepalive_time().expect("an option");
        let interval = socket.tcp_keepalive_interval().expect("an option");
        let probes = socket.tcp_keepalive_retries().expect("an option");
        assert_eq!(idle + interval * probes, Duration::from_secs(180));
        // It would drop a peer that is alive and does not read.
        assert_eq!(socket.tcp_user_timeout().expect("an option"), None);
    }

    #[tokio::test]
    async fn a_reset_is_noticed_without_reading_but_data_and_a_half_close_are_no_failure() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
        let address = listener.local_addr().expect("an address");
        let mut client = connect(address).await.expect("connects");
        let (server, _) = accept(&listener).await.expect("accepts");
        client.write_all(b"unread").await.expect("writes");
        client.shutdown().await.expect("closes its half");
        server.readable().await.expect("has data");

        tokio::time::pause();
        let day = Duration::from_secs(86_400);
        let mut failed = std::pin::pin!(failed(server.as_fd()));
        assert!(tokio::time::timeout(day, &mut failed).await.is_err());
        SockRef::from(&client).set_linger(Some(Duration::ZERO)).expect("an option");
        drop(client);
        // With a short timer, the clock does not skip to the deadline before the reset arrives.
        let noticed = async {
            while tokio::time::timeout(Duration::from_secs(1), &mut failed).await.is_err() {}
        };
        tokio::time::timeout(day, noticed).await.expect("the reset is noticed");
    }

    #[tokio::test]
    async fn every_way_to_connect_or_accept_enables_keepalive() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
        let address = listener.local_addr().expect("an address");

        let client = connect(address).await.expect("connects");
        assert_keepalive(SockRef::from(&client));
        assert_keepalive(SockRef::from(&accept(&listener).await.expect("accepts").0));

        let socket = TcpSocket::new_v4().expect("a socket");
        let client = connect_socket(socket, address).await.expect("connects");
        assert_keepalive(SockRef::from(&client));
        assert_keepalive(SockRef::from(&crate::accept::next("test", &listener).await.0));

        let client = connect_blocking(address, Duration::from_secs(60)).expect("connects");
        assert_keepalive(SockRef::from(&client));
        let url = format!("http://{address}").parse().expect("a URL");
        let client = Route::new(false, None).connect(url).await.expect("connects");
        assert_keepalive(SockRef::from(&client));
        let queued = loop {
            match accept_queued(&listener) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => std::thread::yield_now(),
                result => break result.expect("accepts").0,
            }
        };
        assert_keepalive(SockRef::from(&queued));
    }
}
