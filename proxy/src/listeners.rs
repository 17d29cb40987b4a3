//! The listening sockets of the relay and the health checks, and how they end.
//!
//! They outlive the rule writer: once the process has retired or is shutting down, dropping a [`Port`] closes nothing.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use skiff_handover::{Ending, HANDSHAKE_TIME, Handover, Listening, Protocol, ignore_new_clients};
use socket2::Socket;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// How long the last requests may take if no process takes over.
pub const LAST_REQUEST_TIME: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, Default)]
pub struct Listeners {
    pub handover: Handover,
    pub shutdown: CancellationToken,
    /// What [`Self::drain`] waits for.
    pub tasks: TaskTracker,
}

/// The sockets of one address. Dropping it closes them, but not the connections that they have accepted.
pub struct Port {
    listeners: Listeners,
    tasks: Vec<JoinHandle<()>>,
}

impl Drop for Port {
    fn drop(&mut self) {
        let Listeners { handover, shutdown, .. } = &self.listeners;
        if !handover.retired().is_cancelled() && !shutdown.is_cancelled() {
            self.tasks.iter().for_each(JoinHandle::abort);
        }
    }
}

impl Listeners {
    /// Runs `serve` for each socket of an address. Its second argument is true if the predecessor serves the socket too.
    pub fn open<F: Future<Output = ()> + Send + 'static>(
        &self,
        protocol: Protocol,
        address: SocketAddr,
        bind: impl FnOnce() -> io::Result<Socket>,
        serve: impl Fn(Socket, bool) -> io::Result<F>,
    ) -> io::Result<Port> {
        let Listening { sockets, is_inherited, registration } =
            self.handover.listen(protocol, address, || Ok(vec![bind()?]))?;
        let registration = Arc::new(registration);
        let mut port = Port { listeners: self.clone(), tasks: Vec::new() };
        for socket in sockets {
            let (serving, registration) = (serve(socket, is_inherited)?, registration.clone());
            port.tasks.push(self.spawn(async move {
                serving.await;
                drop(registration);
            }));
        }
        Ok(port)
    }

    /// Accepts connections from `start` until the shutdown. Beyond `limit`, clients wait in the kernel's queue.
    pub async fn accept<F: Future<Output = ()> + Send + 'static>(
        self,
        listener: TcpListener,
        start: impl Future<Output = ()>,
        limit: Arc<Semaphore>,
        handle: impl Fn(TcpStream, SocketAddr) -> F,
    ) {
        let mut accepting = pin!(async {
            start.await;
            while let Ok(permit) = limit.clone().acquire_owned().await {
                let (stream, client) = skiff_kit::accept::next("proxy", &listener).await;
                let connection = handle(stream, client);
                self.spawn(async move {
                    connection.await;
                    drop(permit);
                });
            }
        });
        let is_shut_down = self.shutdown.run_until_cancelled(&mut accepting).await.is_none();
        if is_shut_down && self.handover.ending() == Ending::Stop {
            if let Err(error) = ignore_new_clients(&listener) {
                tracing::debug!(%error, "cannot hold back new clients while a port closes");
            }
            let _ = timeout(HANDSHAKE_TIME, accepting).await;
        }
    }

    /// Waits for the shutdown, and then for the open connections.
    pub async fn drain(&self) {
        self.shutdown.cancelled().await;
        let limit = match self.handover.ending() {
            Ending::Drain(limit) => limit,
            Ending::Stop => HANDSHAKE_TIME + LAST_REQUEST_TIME,
        };
        self.tasks.close();
        let _ = timeout(limit, self.tasks.wait()).await;
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        skiff_kit::spawn(self.tasks.track_future(task))
    }
}
