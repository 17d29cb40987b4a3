//! The resource usage of the node, its pods and their containers, read from the kernel on request.
//!
//! CPU usage is a rate, so it needs two samples. The first request starts a task that takes one
//! every 15 seconds, and the task ends two minutes after the last request.

pub(crate) mod cadvisor;
mod cgroup;
pub(crate) mod details;
pub(crate) mod disk;
pub(crate) mod history;
mod rates;
pub(crate) mod render;
pub(crate) mod surroundings;
pub(crate) mod volumes;

use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use skiff_kit::edge;
use skiff_proto::grpc::node;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};
use tonic::Status;

use self::cgroup::Groups;
use self::rates::{MIN_WINDOW, Rate, Samples, WINDOW};
use crate::ports::{Phase, PodRef, Runtime, RuntimeError};

/// Who asks again sooner gets the same answer.
const FRESH: Duration = Duration::from_secs(1);
/// Sampling stops this long after the last request. The vertical autoscaler asks once a minute.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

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
    /// The last response. Concurrent requests wait for the lock, and then share it.
    last: Mutex<Option<Arc<Report>>>,
    /// `None` while no sampling task runs.
    sampling: parking_lot::Mutex<Option<Sampling>>,
    pub(crate) disk: disk::DiskCache,
}

struct Sampling {
    samples: Samples,
    last_request: Instant,
}

impl Stats {
    /// The current usage, with CPU rates.
    pub async fn measured(
        self: &Arc<Self>,
        runtime: &Arc<dyn Runtime>,
    ) -> Result<Arc<Report>, StatsError> {
        let runtime = runtime.clone();
        self.measure_with(move || {
            let runtime = runtime.clone();
            async move { look(&*runtime).await }.boxed()
        })
        .await
    }

    async fn measure_with(self: &Arc<Self>, read: impl Reader) -> Result<Arc<Report>, StatsError> {
        let mut last = self.last.lock().await;
        let is_fresh = |report: &&Arc<Report>| report.at.elapsed().is_ok_and(|age| age < FRESH);
        if let Some(report) = last.as_ref().filter(is_fresh) {
            return Ok(report.clone());
        }
        let mut report = read().await?;
        if !self.fill(&mut report, &read) {
            sleep(MIN_WINDOW).await;
            report = read().await?;
            self.fill(&mut report, &read);
        }
        Ok(last.insert(Arc::new(report)).clone())
    }

    /// Sets the report's rates, and starts or prolongs the sampling. False if a rate is missing.
    fn fill(self: &Arc<Self>, report: &mut Report, read: &impl Reader) -> bool {
        let mut sampling = self.sampling.lock();
        let sampling = sampling.get_or_insert_with(|| {
            tokio::spawn(sample(Arc::downgrade(self), read.clone()));
            let mut samples = Samples::default();
            samples.push(report);
            Sampling { samples, last_request: Instant::now() }
        });
        sampling.last_request = Instant::now();
        sampling.samples.fill(report)
    }
}

/// Reads the kernel's counters.
trait Reader:
    Fn() -> BoxFuture<'static, Result<Report, StatsError>> + Clone + Send + Sync + 'static
{
}
impl<T: Fn() -> BoxFuture<'static, Result<Report, StatsError>> + Clone + Send + Sync + 'static>
    Reader for T
{
}

/// Samples until requests stop, or until a read fails. The next request then starts again.
async fn sample(stats: Weak<Stats>, read: impl Reader) {
    let mut ticks = tokio::time::interval_at(Instant::now() + WINDOW, WINDOW);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let Some(stats) = stats.upgrade() else { return };
        let report = edge::caught("kubelet-stats", "the node", read()).await;
        // The last response has the rates of the previous window.
        *stats.last.lock().await = None;
        let mut sampling = stats.sampling.lock();
        match (&mut *sampling, report) {
            (Some(sampling), Ok(Ok(report))) if sampling.last_request.elapsed() < IDLE_TIMEOUT => {
                sampling.samples.push(&report);
            }
            _ => {
                *sampling = None;
                return;
            }
        }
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
pub async fn serve(
    stats: &Arc<Stats>,
    runtime: &Arc<dyn Runtime>,
) -> Result<node::NodeStats, Status> {
    let asked = edge::caught("kubelet-stats", "the node", stats.measured(runtime)).await;
    let internal = |why: &dyn std::fmt::Display| Status::from(skiff_proto::Status::internal(why));
    let report = asked.map_err(|why| internal(&why))?.map_err(|why| internal(&why))?;
    let window_end = stats.sampling.lock().as_ref().and_then(|s| s.samples.window_end());
    let at =
        window_end.unwrap_or(report.at).duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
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
        usage: usage(&container.counted, rates::published(container, report.at)),
    });
    Ok(node::NodeStats {
        unix_nanos: u64::try_from(at.as_nanos()).unwrap_or(u64::MAX),
        node: usage(&report.node, report.node_rate),
        containers: containers.collect(),
    })
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    /// A node that uses one core, and counts how often it is read.
    fn node(reads: &Arc<AtomicUsize>) -> impl Reader + use<> {
        let (reads, start) = (reads.clone(), Instant::now());
        move || {
            reads.fetch_add(1, Ordering::Relaxed);
            let cpu_nanos = u64::try_from(start.elapsed().as_nanos()).expect("a short test");
            let (at, node) = (
                SystemTime::UNIX_EPOCH + start.elapsed(),
                Counted { cpu_nanos, ..Counted::default() },
            );
            std::future::ready(Ok(Report { at, node, node_rate: None, containers: Vec::new() }))
                .boxed()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_window_is_the_same_at_any_polling_interval() {
        for interval in [2, 7, 15, 60] {
            let (stats, read) = (Arc::<Stats>::default(), node(&Arc::default()));
            let first = stats.measure_with(read.clone()).await.expect("a report");
            assert_eq!(first.node_rate.map(|rate| rate.window), Some(MIN_WINDOW));
            sleep(WINDOW).await;
            for _ in 0..20 {
                let report = stats.measure_with(read.clone()).await.expect("a report");
                assert_eq!(
                    report.node_rate,
                    Some(Rate { nano_cores: 1_000_000_000, window: WINDOW })
                );
                sleep(Duration::from_secs(interval)).await;
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn sampling_stops_without_requests_and_starts_again() {
        let (stats, reads) = (Arc::<Stats>::default(), Arc::default());
        let read = node(&reads);
        for _ in 0..2 {
            stats.measure_with(read.clone()).await.expect("a report");
            sleep(IDLE_TIMEOUT + WINDOW).await;
            assert!(reads.swap(0, Ordering::Relaxed) > 2);
            sleep(Duration::from_secs(3600)).await;
            assert_eq!(reads.load(Ordering::Relaxed), 0);
        }
    }
}
