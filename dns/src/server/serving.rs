//! Starts the threads and tasks that serve the sockets, and ends them without losing a query that they have read.

use std::sync::Arc;
use std::time::Duration;

use skiff_handover::{Ending, HANDSHAKE_TIME, Registration, ignore_new_clients};
use socket2::Socket;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::{Sockets, tcp, udp};
use crate::error::DnsError;
use crate::resolver::Resolver;

/// How long a server without a successor keeps serving while queries wait for upstreams. Their clients give up then.
const UPSTREAM_WAIT: Duration = Duration::from_secs(5);
/// For the last queries, after the sockets are closed.
const LAST_QUERIES: Duration = Duration::from_secs(2);

/// A running server. Dropping it stops it at once.
pub struct Serving {
    resolver: Arc<Resolver>,
    threads: udp::Threads,
    /// Copies of the listeners that the tasks own.
    listeners: Vec<Socket>,
    registrations: Vec<Registration>,
    stop_accepting: CancellationToken,
    close_connections: CancellationToken,
    tasks: JoinSet<()>,
}

impl Serving {
    pub fn start(resolver: Arc<Resolver>, sockets: Sockets) -> Result<Self, DnsError> {
        let (jobs, waiting) = super::queue();
        let threads = udp::Threads::start(&resolver, sockets.udp, jobs).map_err(DnsError::Serve)?;
        let (stop_accepting, close_connections) =
            <(CancellationToken, CancellationToken)>::default();
        let mut tasks = JoinSet::new();
        tasks.spawn(super::work(resolver.clone(), waiting));
        for socket in &sockets.tcp {
            let listener = socket.try_clone().and_then(|copy| TcpListener::from_std(copy.into()));
            tasks.spawn(tcp::serve(
                resolver.clone(),
                listener.map_err(DnsError::Serve)?,
                stop_accepting.clone(),
                close_connections.clone(),
            ));
        }
        Ok(Self {
            resolver,
            threads,
            listeners: sockets.tcp,
            registrations: sockets.registrations,
            stop_accepting,
            close_connections,
            tasks,
        })
    }

    pub async fn end(mut self, ending: Ending) {
        let limit = match ending {
            Ending::Drain(limit) => limit,
            Ending::Stop => {
                let _ = timeout(UPSTREAM_WAIT, self.resolver.forwarder().idle()).await;
                for error in self.listeners.iter().filter_map(|of| ignore_new_clients(of).err()) {
                    tracing::debug!(%error, "closing a DNS listener may reset a connection");
                }
                sleep(HANDSHAKE_TIME).await;
                LAST_QUERIES
            }
        };
        self.stop_accepting.cancel();
        drop((self.threads, self.listeners, self.registrations));
        // The task for forwarded queries ends only after all UDP threads have.
        let open = limit.saturating_sub(LAST_QUERIES);
        let _ = timeout(open, finished(&mut self.tasks)).await;
        self.close_connections.cancel();
        let _ = timeout(limit - open, finished(&mut self.tasks)).await;
    }
}

async fn finished(tasks: &mut JoinSet<()>) {
    while tasks.join_next().await.is_some() {}
}
