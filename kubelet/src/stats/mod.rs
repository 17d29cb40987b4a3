//! What containers, pods and the node use: read from the kernel when somebody asks, never before.
//!
//! ```text
//! question ─▶ look: containers of the runtime ─▶ their cgroups ─▶ rates ─▶ answer
//! ```
//!
//! Processor time is counted; what is used now is the difference of two counts. The earlier one is
//! that of the last question, or else the first question waits a second for its second look.

pub(crate) mod cadvisor;
mod cgroup;
pub(crate) mod details;
pub(crate) mod disk;
mod rates;
pub(crate) mod render;
pub(crate) mod surroundings;
pub(crate) mod volumes;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use skiff_proto::grpc::node;
use tokio::sync::Mutex;
use tonic::Status;

use self::cgroup::Groups;
use self::rates::{Earlier, Rate};
use crate::host::edge;
use crate::ports::{Phase, PodRef, Runtime, RuntimeError};

/// Who asks again sooner gets the same answer.
const FRESH: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub enum StatsError {
    #[error("list the containers to measure: {0}")]
    Runtime(#[from] RuntimeError),
    #[error("read kernel statistics: {0}")]
    Kernel(#[from] std::io::Error),
}

/// What the kernel has counted of a group of processes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counted {
    pub cpu_nanos: u64,
    /// What is used and cannot be taken away without harm.
    pub working_set_bytes: u64,
    pub usage_bytes: u64,
    pub rss_bytes: u64,
    pub page_faults: u64,
    pub major_page_faults: u64,
}

/// One container at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Container {
    pub id: String,
    /// Its first process.
    pub pid: u32,
    pub pod: PodRef,
    pub name: String,
    pub started: Option<SystemTime>,
    pub counted: Counted,
    /// Of processor time; `None`: it was not asked for.
    pub rate: Option<Rate>,
}

/// The node and its running containers at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    pub at: SystemTime,
    pub node: Counted,
    pub node_rate: Option<Rate>,
    pub containers: Vec<Container>,
}

#[derive(Default)]
pub struct Stats {
    /// What was seen when somebody asked last.
    last: Mutex<Last>,
    pub(crate) disk: disk::DiskCache,
}

#[derive(Default)]
struct Last {
    earlier: Earlier,
    report: Option<Arc<Report>>,
}

impl Stats {
    /// What is used now. Questions that come together are answered together.
    pub async fn measured(&self, runtime: &dyn Runtime) -> Result<Arc<Report>, StatsError> {
        let mut last = self.last.lock().await;
        let is_fresh = |report: &&Arc<Report>| report.at.elapsed().is_ok_and(|age| age < FRESH);
        if let Some(report) = last.report.as_ref().filter(is_fresh) {
            return Ok(report.clone());
        }
        let mut report = look(runtime).await?;
        if !last.earlier.compare(&mut report) {
            last.earlier.begin(&report);
            tokio::time::sleep(rates::SHORTEST).await;
            report = look(runtime).await?;
            last.earlier.compare(&mut report);
        }
        last.earlier.remember(&report);
        let report = Arc::new(report);
        last.report = Some(report.clone());
        Ok(report)
    }
}

/// Counts without rates.
pub async fn look(runtime: &dyn Runtime) -> Result<Report, StatsError> {
    let (_, states) = runtime.state().await?;
    let running = states.into_iter().filter(|state| state.phase == Phase::Running);
    let running: Vec<_> = running.filter_map(|state| Some((state.pid?, state))).collect();
    let read = move || {
        let groups = Groups::of_host();
        let containers = running.into_iter().filter_map(|(pid, state)| {
            // One that has ended meanwhile uses nothing.
            let counted = groups.of_container(pid, &state.id)?;
            let (pod, name, started) = (state.pod, state.name, state.started_at);
            Some(Container { id: state.id, pid, pod, name, started, counted, rate: None })
        });
        let containers = containers.collect();
        let node = cgroup::of_node();
        Report { at: SystemTime::now(), node, node_rate: None, containers }
    };
    Ok(edge::blocking("kubelet-stats", "the node".into(), read).await?)
}

impl Report {
    fn containers_of(&self, pod: &PodRef) -> Vec<&Container> {
        self.containers.iter().filter(|container| container.pod.uid == pod.uid).collect()
    }
}

/// The answer to the API server.
pub async fn serve(stats: &Stats, runtime: &dyn Runtime) -> Result<node::NodeStats, Status> {
    let asked = edge::caught("kubelet-stats", "the node", stats.measured(runtime)).await;
    let internal = |why: &dyn std::fmt::Display| Status::from(skiff_proto::Status::internal(why));
    let report = asked.map_err(|why| internal(&why))?.map_err(|why| internal(&why))?;
    let at = report.at.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let usage = |counted: &Counted, rate: Option<Rate>| {
        let rate = rate.unwrap_or_default();
        Some(node::Usage {
            cpu_nano_cores: rate.nano_cores,
            working_set_bytes: counted.working_set_bytes,
            window_nanos: u64::try_from(rate.window.as_nanos()).unwrap_or(u64::MAX),
        })
    };
    let containers = report.containers.iter().map(|container| node::ContainerUsage {
        namespace: container.pod.namespace.clone(),
        pod: container.pod.name.clone(),
        uid: container.pod.uid.clone(),
        container: container.name.clone(),
        usage: usage(&container.counted, container.rate),
    });
    Ok(node::NodeStats {
        unix_nanos: u64::try_from(at.as_nanos()).unwrap_or(u64::MAX),
        node: usage(&report.node, report.node_rate),
        containers: containers.collect(),
    })
}
