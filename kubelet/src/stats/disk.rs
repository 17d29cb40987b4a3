//! A cache of disk usage. Only a request starts a measurement, and a slow one outlives the request.

use std::collections::{HashMap, HashSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use skiff_host::disk_usage::{DiskUsage, complete_disk_usage};
use skiff_kit::edge;
use tokio::sync::{Mutex, Semaphore};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};

use super::StatsError;
use crate::ports::Runtime;

/// How long a request waits for measurements.
const MAX_WAIT: Duration = Duration::from_secs(2);
const MIN_INTERVAL: Duration = Duration::from_secs(30);
/// A result is reused for at least this multiple of the time that it took.
const INTERVAL_FACTOR: u32 = 20;
const PARALLEL_MEASUREMENTS: usize = 2;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Target {
    Path(PathBuf),
    /// By container ID.
    WritableLayer(String),
    Images,
}

impl Target {
    pub async fn measure(self, runtime: Arc<dyn Runtime>) -> Result<DiskUsage, StatsError> {
        Ok(match self {
            Self::WritableLayer(id) => runtime.writable_layer(&id).await?,
            Self::Images => runtime.image_usage().await?,
            Self::Path(path) => {
                let name = path.display().to_string();
                edge::blocking("kubelet-stats", name, move || complete_disk_usage(&path)).await??
            }
        })
    }
}

pub type Measurement = (DiskUsage, SystemTime);
pub type Measurements = HashMap<Target, Measurement>;

#[derive(Default)]
struct Entry {
    last: Option<Measurement>,
    expiry: Option<Instant>,
    running: Option<JoinHandle<Entry>>,
}

impl Entry {
    async fn wait(&mut self, deadline: Instant) {
        if let Some(running) = &mut self.running
            && let Ok(result) = timeout_at(deadline, running).await
        {
            *self = result.unwrap_or_default();
        }
    }
}

pub struct DiskCache {
    entries: Mutex<HashMap<Target, Entry>>,
    permits: Arc<Semaphore>,
}

impl Default for DiskCache {
    fn default() -> Self {
        Self { entries: Mutex::default(), permits: Semaphore::new(PARALLEL_MEASUREMENTS).into() }
    }
}

impl DiskCache {
    /// Returns the latest result for each target, and forgets outdated ones of others. There is none if
    /// the first measurement is still running, or if the last one failed.
    pub async fn get<F>(
        &self,
        targets: HashSet<Target>,
        measure: impl Fn(Target) -> F,
    ) -> Measurements
    where
        F: Future<Output = Result<DiskUsage, StatsError>> + Send + 'static,
    {
        let deadline = Instant::now() + MAX_WAIT;
        let mut entries = self.entries.lock().await;
        entries.retain(|target, entry| {
            targets.contains(target)
                || entry.running.as_ref().is_some_and(|running| !running.is_finished())
                || entry.expiry > Some(Instant::now())
        });
        for target in &targets {
            let entry = entries.entry(target.clone()).or_default();
            if entry.running.as_ref().is_some_and(JoinHandle::is_finished) {
                entry.wait(deadline).await;
            }
            if entry.running.is_some() || entry.expiry > Some(Instant::now()) {
                continue;
            }
            let (permits, usage, target) =
                (self.permits.clone(), measure(target.clone()), target.clone());
            entry.running = Some(tokio::spawn(async move {
                let _permit = permits.acquire().await;
                let start = Instant::now();
                let usage = usage.await.inspect_err(|error| {
                    tracing::debug!(?target, "failed to measure disk usage: {error}");
                });
                let expiry = Some(start + MIN_INTERVAL.max(start.elapsed() * INTERVAL_FACTOR));
                Entry { last: usage.ok().zip(Some(SystemTime::now())), expiry, running: None }
            }));
        }
        let mut found = Measurements::new();
        for (target, entry) in entries.iter_mut().filter(|(target, _)| targets.contains(*target)) {
            entry.wait(deadline).await;
            found.extend(entry.last.map(|last| (target.clone(), last)));
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    /// Each layer is named after the seconds that it takes to measure. Any other name fails.
    async fn get<const N: usize>(
        cache: &DiskCache,
        names: [&str; N],
        bytes: u64,
    ) -> [Option<u64>; N] {
        let measure = |target| async move {
            let Target::WritableLayer(name) = target else { unreachable!() };
            sleep(Duration::from_secs(name.parse().map_err(std::io::Error::other)?)).await;
            Ok(DiskUsage { bytes, inodes: 1 })
        };
        let targets = names.map(|name| Target::WritableLayer(name.into()));
        let found = cache.get(targets.clone().into(), measure).await;
        targets.map(|target| found.get(&target).map(|(usage, _)| usage.bytes))
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_measurement_is_reported_later_and_repeated_less_often() {
        let (cache, names) = (DiskCache::default(), ["1", "60", "broken"]);
        assert_eq!(get(&cache, names, 1).await, [Some(1), None, None]);
        assert_eq!(get(&cache, names, 2).await, [Some(1), None, None]);
        sleep(Duration::from_secs(600)).await;
        assert_eq!(get(&cache, names, 3).await, [Some(3), Some(1), None]);
        sleep(Duration::from_secs(600)).await;
        assert_eq!(get(&cache, names, 4).await, [Some(4), Some(1), None]);
        sleep(Duration::from_secs(60)).await;
        assert_eq!(get(&cache, ["60"], 5).await, [Some(4)]);
        assert_eq!(cache.entries.lock().await.len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn only_two_measurements_run_at_once() {
        let (cache, names) = (DiskCache::default(), ["60", "61", "62"]);
        get(&cache, names, 1).await;
        sleep(Duration::from_secs(90)).await;
        assert_eq!(get(&cache, names, 1).await.iter().flatten().count(), 2);
    }
}
