//! The accept loop of TCP and Unix socket servers.

use std::convert::Infallible;
use std::future::{pending, poll_fn};
use std::io;
use std::pin::pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::{panics, tcp};

/// After a failed accept, which usually means that the process is out of file descriptors.
const RETRY_DELAY: Duration = Duration::from_millis(100);

pub trait Listener: Send + Sync {
    type Stream: Send;
    type Address: Send;

    fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<io::Result<Accepted<Self>>>;
}

/// A connection and the address of its peer.
pub type Accepted<L> = (<L as Listener>::Stream, <L as Listener>::Address);

impl Listener for TcpListener {
    type Stream = TcpStream;
    type Address = std::net::SocketAddr;

    fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<io::Result<Accepted<Self>>> {
        let (stream, peer) = ready!(Self::poll_accept(self, cx))?;
        tcp::enable_keepalive(SockRef::from(&stream));
        Poll::Ready(Ok((stream, peer)))
    }
}

#[cfg(unix)]
impl Listener for tokio::net::UnixListener {
    #[cfg(unix)]
    type Stream = tokio::net::UnixStream;
    type Address = tokio::net::unix::SocketAddr;

    fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<io::Result<Accepted<Self>>> {
        Self::poll_accept(self, cx)
    }
}

/// Waits for one connection, and retries after an error. It is cancel safe. `server` is a name for
/// the log.
pub async fn next<L: Listener>(server: &str, listener: &L) -> Accepted<L> {
    let mut is_logged = false;
    loop {
        match poll_fn(|cx| listener.poll_accept(cx)).await {
            Ok(accepted) => return accepted,
            Err(_) if is_logged => {}
            Err(error) => tracing::warn!(server, %error, "failed to accept a connection; retrying"),
        }
        is_logged = true;
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Runs each future that `handle` returns in a task of its own, and catches its panics. Beyond
/// `max_connections`, new clients wait in the kernel's queue. Dropping the future closes the
/// listener and its connections.
pub async fn serve<L: Listener, F: Future<Output = ()> + Send + 'static>(
    server: &'static str,
    listener: L,
    max_connections: usize,
    handle: impl FnMut(L::Stream, L::Address) -> F,
) -> Infallible {
    serve_until(server, listener, max_connections, pending(), Duration::ZERO, handle).await
}

/// Like [`serve`], until `stop` returns. It then closes the listener, and gives the connections
/// `drain` to finish.
pub async fn serve_until<L: Listener, F: Future<Output = ()> + Send + 'static, T>(
    server: &'static str,
    listener: L,
    max_connections: usize,
    stop: impl Future<Output = T>,
    drain: Duration,
    mut handle: impl FnMut(L::Stream, L::Address) -> F,
) -> T {
    let (mut stop, mut connections) = (pin!(stop), JoinSet::new());
    let stopped = loop {
        tokio::select! {
            stopped = &mut stop => break stopped,
            Some(_) = connections.join_next() => {}
            (stream, peer) = next(server, &listener), if connections.len() < max_connections => {
                connections.spawn(log_panic(server, panics::caught(handle(stream, peer))));
            }
        }
    };
    drop(listener);
    let finished = async { while connections.join_next().await.is_some() {} };
    if tokio::time::timeout(drain, finished).await.is_err() {
        let left = connections.len();
        tracing::debug!(server, left, "closing connections after the drain timeout");
    }
    stopped
}

async fn log_panic(server: &str, connection: impl Future<Output = Result<(), panics::Panicked>>) {
    if let Err(panicked) = connection.await {
        panicked.tell(server, "a client's connection");
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;
    use tokio::sync::{mpsc, oneshot};
    use tokio::time::{Instant, timeout};

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    /// Yields its items, and then stays pending.
    struct Script<S>(Mutex<std::vec::IntoIter<io::Result<S>>>);

    fn script<S>(items: Vec<io::Result<S>>) -> Script<S> {
        Script(Mutex::new(items.into_iter()))
    }

    impl<S: Send> Listener for Script<S> {
        type Stream = S;
        type Address = ();

        fn poll_accept(&self, _: &mut Context<'_>) -> Poll<io::Result<(S, ())>> {
            self.0.lock().next().map_or(Poll::Pending, |item| Poll::Ready(item.map(|s| (s, ()))))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_accept_error_is_retried_after_a_delay() {
        let error = || Err(io::Error::other("too many open files"));
        let start = Instant::now();
        assert_eq!(next("test", &script(vec![error(), error(), Ok(7)])).await, (7, ()));
        assert_eq!(start.elapsed(), 2 * RETRY_DELAY);
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_over_the_limit_waits_until_a_connection_ends_or_panics() {
        let (sender, mut started) = mpsc::unbounded_channel();
        tokio::spawn(serve("test", script(vec![Ok(1), Ok(2), Ok(3)]), 1, move |number, ()| {
            let (end, ended) = oneshot::channel();
            sender.send((number, end)).expect("the test is running");
            async { ended.await.expect("a deliberate panic") }
        }));
        let (_, first) = started.recv().await.expect("a connection");
        assert!(timeout(HOUR, started.recv()).await.is_err());
        first.send(()).expect("it is open");
        assert_eq!(started.recv().await.map(|(number, _)| number), Some(2));
        assert_eq!(started.recv().await.map(|(number, _)| number), Some(3));
    }

    #[tokio::test(start_paused = true)]
    async fn connections_finish_during_the_drain_or_are_closed() {
        let [(short, finished), (long, closed)] = [(); 2].map(|()| oneshot::channel());
        let listener = script(vec![Ok((short, 2 * HOUR)), Ok((long, 9 * HOUR))]);
        let stop = tokio::time::sleep(HOUR);
        serve_until("test", listener, 9, stop, 2 * HOUR, |(done, work), ()| async move {
            tokio::time::sleep(work).await;
            done.send(()).expect("the test is running");
        })
        .await;
        assert!(finished.await.is_ok() && closed.await.is_err());
    }
}
