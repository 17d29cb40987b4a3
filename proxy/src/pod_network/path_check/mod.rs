//! Checks that small and full-size packets pass between this node and each other node through the
//! pod network: when a node joins, when a command asks, and rarely otherwise.
//!
//! ```text
//! driver    waits for a request, a Node or a timer, and publishes lasting faults
//! tracker   which peers are due, and which failures count as faults     (pure)
//! message   the text of a problem                                       (pure)
//! probe     routes and sockets
//! plan      the next probes on one path                                 (pure)
//! wire      probes and replies as bytes                                 (pure)
//! ```
//!
//! The peer's kernel answers the probes, so a peer needs no listener and may run any version.

mod driver;
mod message;
mod plan;
mod probe;
mod tracker;
mod wire;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use skiff_client::Api;
use skiff_cni::addr::Cidr;
use skiff_proto::model::PathReport;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use super::Config;

const MAX_WAITING_REQUESTS: usize = 64;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// One end of a path.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Peer {
    name: String,
    addresses: Vec<IpAddr>,
    pods: Vec<Cidr>,
}

#[derive(Debug, thiserror::Error)]
pub enum CheckError {
    #[error("too many path checks are waiting on the node")]
    Busy,
    #[error("the path check did not finish in time")]
    Timeout,
    #[error("the node's pod network has stopped")]
    Stopped,
}

struct Request {
    peers: Vec<String>,
    reply: oneshot::Sender<PathReport>,
}

/// Requests checks from the pod network.
#[derive(Clone)]
pub struct Checker(mpsc::Sender<Request>);

/// The pod network's end of a `Checker`.
pub struct Requests(mpsc::Receiver<Request>);

pub fn channel() -> (Checker, Requests) {
    let (sender, receiver) = mpsc::channel(MAX_WAITING_REQUESTS);
    (Checker(sender), Requests(receiver))
}

/// Runs until it is dropped.
pub fn run(
    api: Arc<dyn Api>,
    config: Config,
    requests: Requests,
    shutdown: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(driver::run(api, Arc::new(config), requests, shutdown))
}

impl Checker {
    /// Returns the result of a check that starts after this call. No `peers` stands for all.
    pub async fn check(&self, peers: Vec<String>) -> Result<PathReport, CheckError> {
        let (reply, report) = oneshot::channel();
        self.0.try_send(Request { peers, reply }).map_err(|error| match error {
            TrySendError::Full(_) => CheckError::Busy,
            TrySendError::Closed(_) => CheckError::Stopped,
        })?;
        let report = tokio::time::timeout(REQUEST_TIMEOUT, report).await;
        report.map_err(|_| CheckError::Timeout)?.map_err(|_| CheckError::Stopped)
    }
}
