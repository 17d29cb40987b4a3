//! Runs the ingress, DNS and the Service proxy so that they can outlive the other components.
//! `lib/handover/README.md` describes the sequence of a restart.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use skiff_client::Api;
use skiff_cluster::leadership::Ready;
use skiff_handover::{Ending, Handover, Predecessors};
use skiff_kit::graph::Context;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::api_switch::Switchable;
use crate::config::Common;
use crate::parent;

/// For a process that must exit soon, and whose sockets another process may have.
pub const SHORT_DRAIN: Ending = Ending::Drain(Duration::from_secs(10));

/// Makes the API that the components use once this process has retired.
pub type RemoteApi = Box<dyn FnOnce() -> anyhow::Result<Arc<dyn Api>> + Send>;

/// A component that continues after the graph has stopped.
pub struct Kept {
    pub name: &'static str,
    pub stop: CancellationToken,
    pub task: JoinHandle<anyhow::Result<()>>,
}

pub struct DataPlane {
    pub handover: Handover,
    pub predecessors: Mutex<Predecessors>,
    /// The process's first runtime, which lives until the process exits.
    runtime: Handle,
    /// Cancelled before the first component stops.
    pub stopping: CancellationToken,
    keeps_serving: AtomicBool,
    apis: Mutex<Vec<Arc<Switchable>>>,
    kept: Mutex<Vec<Kept>>,
}

impl DataPlane {
    pub fn new() -> Arc<Self> {
        Arc::new(Self {
            handover: Handover::default(),
            predecessors: Mutex::default(),
            runtime: Handle::current(),
            stopping: CancellationToken::new(),
            keeps_serving: parent::is_present().into(),
            apis: Mutex::default(),
            kept: Mutex::default(),
        })
    }

    /// Takes the sockets of the node's retired process, if there is one. The caller must hold the claims.
    pub fn inherit(&self, common: &Common) {
        let mut predecessors = Predecessors::connect(&common.dirs.run_dir, &self.handover);
        let inherited = self.handover.inherited_tcp();
        let is_blocked = common.own_listeners().iter().any(|listener| {
            let can_inherit =
                listener.component == "ingress" && inherited.contains(&listener.address);
            !can_inherit && inherited.iter().any(|old| collides(*old, listener.address))
        });
        if is_blocked {
            tracing::warn!(
                "a port has changed its address or its use, so clients wait until this start is complete"
            );
            self.handover.forget_inherited();
            predecessors.release();
            std::thread::sleep(skiff_handover::HANDSHAKE_TIME);
        }
        *self.predecessors.lock() = predecessors;
    }

    /// The components that a retired process still runs.
    pub fn served_by_predecessor(&self) -> BTreeSet<String> {
        self.predecessors.lock().components().into_iter().map(str::to_owned).collect()
    }

    /// Tells the retired process to drain.
    pub fn take_over(&self) {
        let is_restart = !self.served_by_predecessor().is_empty();
        self.handover.forget_inherited();
        self.predecessors.lock().release();
        if is_restart {
            tracing::info!("took over from the previous process");
        }
    }

    pub fn keeps_serving(&self) -> bool {
        self.keeps_serving.load(Ordering::Relaxed)
    }

    /// Makes the components stop with the others.
    pub fn stop_with_graph(&self) {
        self.keeps_serving.store(false, Ordering::Relaxed);
    }

    /// Wraps an API that a component keeps, so that `switch_apis` can replace it.
    pub fn api(&self, api: Arc<dyn Api>) -> Arc<dyn Api> {
        if !self.keeps_serving() {
            return api;
        }
        let api = Switchable::new(api);
        self.apis.lock().push(api.clone());
        api
    }

    pub fn switch_apis(&self, remote: &Arc<dyn Api>) {
        self.apis.lock().drain(..).for_each(|api| api.switch(remote.clone()));
    }

    /// Runs `work` as the component `name`. It must reach the API only through [`Self::api`].
    pub async fn run<F>(
        self: Arc<Self>,
        name: &'static str,
        part: Context,
        work: impl FnOnce(CancellationToken, Ready) -> F,
    ) -> anyhow::Result<()>
    where
        F: Future<Output = anyhow::Result<()>> + Send + 'static,
    {
        let (stop, is_ready) = (CancellationToken::new(), Arc::new(AtomicBool::new(false)));
        let (report, flag) = (part.ready(), is_ready.clone());
        let ready = Box::new(move || {
            flag.store(true, Ordering::Relaxed);
            report();
        });
        let mut task = self.runtime.spawn(work(stop.clone(), ready));
        if let Some(ended) = part.shutdown.run_until_cancelled(&mut task).await {
            return ended?;
        }
        if self.keeps_serving() {
            self.handover.retire();
        }
        self.stopping.cancel();
        if self.keeps_serving() && is_ready.load(Ordering::Relaxed) {
            self.kept.lock().push(Kept { name, stop, task });
            return Ok(());
        }
        if !self.served_by_predecessor().is_empty() {
            self.handover.set_ending(SHORT_DRAIN);
        }
        stop.cancel();
        task.await?
    }

    pub fn take_kept(&self) -> Vec<Kept> {
        std::mem::take(&mut self.kept.lock())
    }
}

fn collides(one: SocketAddr, other: SocketAddr) -> bool {
    let is_wildcard = one.ip().is_unspecified() || other.ip().is_unspecified();
    one.port() == other.port() && (is_wildcard || one.ip() == other.ip())
}
