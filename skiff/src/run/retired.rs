//! The end of a process whose data plane outlives its other components: it serves until its successor is ready,
//! and then drains.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use skiff_client::Api;
use skiff_cluster::node::holder::Duplicate;
use skiff_cluster::node::removed::{self, Removed};
use skiff_handover::{Ending, Handover, Order, WaitRules};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{Instant, sleep};

use super::address::Moved;
use super::data_plane::{DataPlane, Kept, RemoteApi, SHORT_DRAIN};
use super::signals;
use crate::config::Common;
use crate::{parent, systemd};

/// How long the stopped components may take to close their files.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
const RELEASE_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long a component may take to return after its drain time.
const EXIT_MARGIN: Duration = Duration::from_secs(5);

/// The part of a server or an agent that may outlive its claims.
pub struct Lifecycle {
    pub data_plane: Arc<DataPlane>,
    pub retired: Option<Retired>,
}

impl Lifecycle {
    pub fn new() -> Self {
        Self { data_plane: DataPlane::new(), retired: None }
    }

    /// Returns when the process should exit. `outcome` is that of its components.
    pub async fn finish(self, outcome: anyhow::Result<()>) -> anyhow::Result<()> {
        match self.retired {
            Some(retired) => retired.serve(outcome).await,
            None => outcome,
        }
    }
}

pub struct Retired {
    handover: Handover,
    components: Vec<Kept>,
    /// An error if the process must not stay.
    orders: anyhow::Result<UnboundedReceiver<Order>>,
    /// True if the start has failed, and the process before this one still serves.
    has_predecessor: bool,
    /// On an agent, whose Node may be deleted while this process serves.
    agent_api: Option<Arc<dyn Api>>,
    wait_rules: WaitRules,
    data_dir: PathBuf,
    drain_time: Duration,
}

impl Retired {
    /// `None` if no component has outlived the graph. Call it while the claims are held, so that a successor finds
    /// the sockets. `stopped` says whether all work of the other components has ended.
    pub fn begin(
        data_plane: &DataPlane,
        common: &Common,
        remote: RemoteApi,
        stopped: anyhow::Result<()>,
    ) -> Option<Self> {
        let (components, handover) = (data_plane.take_kept(), data_plane.handover.clone());
        components.first()?;
        let has_predecessor = !data_plane.served_by_predecessor().is_empty();
        let drain = Ending::Drain(common.restart_drain_time);
        handover.set_ending(if has_predecessor { drain } else { Ending::Stop });
        handover.forget_inherited();
        let mut agent_api = None;
        let orders = stopped.and_then(|()| {
            let remote = remote()?;
            data_plane.switch_apis(&remote);
            agent_api = (!common.enabled.apiserver).then_some(remote);
            let names = components.iter().map(|component| component.name.to_owned()).collect();
            skiff_handover::offer(&common.dirs.run_dir, handover.clone(), names)
                .context("offer the ports to the next process")
        });
        Some(Self {
            handover,
            components,
            orders,
            has_predecessor,
            agent_api,
            wait_rules: WaitRules::new(&common.dirs.run_dir),
            data_dir: common.dirs.data_dir.clone(),
            drain_time: common.restart_drain_time,
        })
    }

    /// Has the parent exit with `outcome`, and serves. Call it on the main thread, after the claims are released.
    /// If the process cannot stay, it stops the components and returns `outcome`.
    async fn serve(self, outcome: anyhow::Result<()>) -> anyhow::Result<()> {
        let Self {
            handover,
            components,
            orders,
            has_predecessor,
            agent_api,
            wait_rules,
            data_dir,
            drain_time,
        } = self;
        // The pods of such a node have been stopped.
        let has_left = |error: &anyhow::Error| error.is::<Removed>() || error.is::<Duplicate>();
        let orders = match orders {
            Ok(_) if outcome.as_ref().is_err_and(has_left) => None,
            Ok(orders) => Some(files_closed(&data_dir).await.map(|()| orders)),
            Err(error) => Some(Err(error)),
        };
        let orders = orders.and_then(|orders| {
            orders.inspect_err(|error| tracing::warn!("cannot keep serving: {error:#}")).ok()
        });
        let Some(mut orders) = orders else {
            end(&handover, components, SHORT_DRAIN).await;
            return outcome;
        };
        skiff_kit::memory::give_back();
        let signalled = signals::listen();
        let pid = std::process::id();
        if !has_predecessor {
            tracing::info!(
                pid,
                "this process keeps serving traffic until the next start takes over; to end it sooner, kill it"
            );
        }
        match outcome {
            Ok(()) => parent::exit(0)?,
            Err(error) if error.is::<Moved>() => {
                tracing::info!("{error}: restarting; containers keep running");
                parent::restart()?;
            }
            Err(error) => parent::exit(systemd::report_failure(&error))?,
        }
        let mut signalled = std::pin::pin!(signalled);
        let order = tokio::select! {
            () = async {}, if has_predecessor => Order::Drain,
            Some(order) = orders.recv() => order,
            _ = &mut signalled => Order::Stop,
            () = node_deleted(agent_api.as_deref()) => Order::Stop,
            never = wait_rules.renew(&handover) => match never {},
        };
        if order == Order::Stop {
            end(&handover, components, SHORT_DRAIN).await;
            return Ok(());
        }
        tracing::info!(pid, limit = ?drain_time, "another process serves new clients; draining");
        let stopped =
            async { while orders.recv().await.is_some_and(|order| order != Order::Stop) {} };
        tokio::select! {
            () = end(&handover, components, Ending::Drain(drain_time)) => {}
            () = stopped => {}
            _ = signalled => {}
        }
        tracing::info!(pid, "the previous process exits");
        Ok(())
    }
}

/// Returns when the cluster rejects the agent, whose routes and DNS records would then be out of date.
async fn node_deleted(agent_api: Option<&dyn Api>) {
    let Some(api) = agent_api else { return std::future::pending().await };
    let reason = Removed(removed::told(api).await.to_string());
    tracing::warn!("this process stops serving traffic, because {reason}");
}

async fn end(handover: &Handover, components: Vec<Kept>, ending: Ending) {
    handover.set_ending(ending);
    components.iter().for_each(|component| component.stop.cancel());
    let limit = if let Ending::Drain(limit) = ending { limit } else { Duration::ZERO };
    let all = async {
        for Kept { name, task, .. } in components {
            if let Ok(Err(error)) = task.await {
                tracing::warn!(component = name, "failed after the process had retired: {error:#}");
            }
        }
    };
    let _ = tokio::time::timeout(limit.saturating_add(EXIT_MARGIN), all).await;
}

/// The successor must be the only process with files of the store or the kubelet. No event says when the last
/// reference to one is dropped.
async fn files_closed(data_dir: &Path) -> anyhow::Result<()> {
    let (data_dir, deadline) = (data_dir.canonicalize()?, Instant::now() + RELEASE_TIMEOUT);
    loop {
        let descriptors = std::fs::read_dir("/proc/self/fd")?.flatten();
        let is_stream =
            |name: &std::ffi::OsStr| ["0", "1", "2"].iter().any(|stream| name == *stream);
        let files = descriptors.filter(|entry| !is_stream(&entry.file_name()));
        let mut files = files.filter_map(|entry| entry.path().read_link().ok());
        let Some(file) = files.find(|file| file.starts_with(&data_dir)) else { return Ok(()) };
        anyhow::ensure!(Instant::now() < deadline, "{} is still open", file.display());
        sleep(RELEASE_POLL_INTERVAL).await;
    }
}
