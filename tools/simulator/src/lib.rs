//! Simulated nodes. They register, renew their Leases and report their pods as running, through
//! the API of any Kubernetes cluster. They start no containers.

mod addresses;
mod config;
mod nodes;
mod plan;
mod pods;
mod render;
mod request;

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use skiff_client::Api;
use skiff_proto::Status;
use tokio_util::sync::CancellationToken;

pub use config::Config;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Why a simulation cannot start, or its nodes cannot be deleted.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("node {0} exists and is not simulated: choose another --name-prefix")]
    NameTaken(String),
    #[error(
        "--pod-cidr has {addresses} addresses, but the nodes can hold {pods} pods: use a larger range"
    )]
    RangeTooSmall { addresses: u64, pods: u64 },
    #[error("cannot {operation}: {status}")]
    Api { operation: String, status: Status },
}

/// Runs the nodes until `shutdown`, and calls `ready` once all are registered. The Node objects
/// stay, and the next run takes them over.
pub fn run(
    api: Arc<dyn Api>,
    config: Config,
    shutdown: CancellationToken,
    ready: Box<dyn FnOnce() + Send>,
) -> BoxFuture<'static, Result<(), Error>> {
    Box::pin(async move {
        let stop = shutdown.child_token();
        let _stop_tasks = stop.clone().drop_guard();
        let simulation = Arc::new(Simulation {
            api,
            config,
            stop,
            deleted_nodes: Mutex::default(),
            progress: Progress::default(),
        });
        let work = async {
            let addresses = addresses::Addresses::new(&simulation.config)?;
            let existing = nodes::existing(&simulation).await?;
            simulation.spawn(log_progress(simulation.clone()));
            pods::start(&simulation, addresses).await?;
            nodes::start(&simulation, existing).await?;
            ready();
            std::future::pending().await
        };
        shutdown.run_until_cancelled(work).await.unwrap_or(Ok(()))
    })
}

/// Deletes the simulated nodes with this name prefix, and returns their number.
pub fn delete(api: Arc<dyn Api>, name_prefix: String) -> BoxFuture<'static, Result<usize, Error>> {
    Box::pin(async move { nodes::delete(&*api, &name_prefix).await })
}

/// What the tasks of one run share.
struct Simulation {
    api: Arc<dyn Api>,
    config: Config,
    stop: CancellationToken,
    /// Nodes that were deleted during this run. Like a kubelet, they do not register again.
    deleted_nodes: Mutex<HashSet<String>>,
    progress: Progress,
}

impl Simulation {
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        tokio::spawn(self.stop.clone().run_until_cancelled_owned(task));
    }

    fn runs_node(&self, name: &str) -> bool {
        self.config.has_node(name) && !self.deleted_nodes.lock().contains(name)
    }
}

#[derive(Default)]
struct Progress {
    nodes: AtomicUsize,
    running_pods: AtomicUsize,
    /// The number of requests that failed since the last log line, and the last error.
    failures: Mutex<Option<(usize, Error)>>,
}

impl Progress {
    fn record_failure(&self, error: Error) {
        let mut failures = self.failures.lock();
        let count = failures.as_ref().map_or(0, |(count, _)| *count);
        *failures = Some((count + 1, error));
    }
}

async fn log_progress(simulation: Arc<Simulation>) {
    let progress = &simulation.progress;
    let mut logged = None;
    loop {
        tokio::time::sleep(PROGRESS_INTERVAL).await;
        let nodes = progress.nodes.load(Ordering::Relaxed);
        let running_pods = progress.running_pods.load(Ordering::Relaxed);
        if logged.replace((nodes, running_pods)) != Some((nodes, running_pods)) {
            tracing::info!(nodes, running_pods, "simulating");
        }
        if let Some((count, error)) = progress.failures.lock().take() {
            tracing::warn!(count, last_error = %error, "requests failed, retrying");
        }
    }
}
