//! CPU usage as the difference of two samples. Pure: each report has its time.

use std::collections::HashMap;
use std::time::{Duration, SystemTime};

use super::{Container, Report};

/// The time between samples, as metrics-server's manifests set it.
pub const WINDOW: Duration = Duration::from_secs(15);
/// A shorter window shows the scheduler's ticks more than the load.
pub const MIN_WINDOW: Duration = Duration::from_secs(1);
/// The start of a younger container dominates its CPU usage, so metrics-server omits it.
const MIN_AGE: Duration = Duration::from_secs(10);
/// The node's key among container IDs.
const NODE: &str = "";

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Rate {
    /// Billionths of a core.
    pub nano_cores: u64,
    pub window: Duration,
}

/// A time, and the nanoseconds of CPU time that were used until then.
type Point = (SystemTime, u64);

#[derive(Debug)]
struct Sample {
    at: SystemTime,
    cpu_nanos: HashMap<String, u64>,
}

/// The last two periodic samples. Requests only read them, so no client affects what another sees.
#[derive(Debug, Default)]
pub struct Samples {
    older: Option<Sample>,
    newer: Option<Sample>,
}

impl Samples {
    pub fn push(&mut self, report: &Report) {
        let containers = report.containers.iter().map(|c| (c.id.clone(), c.counted.cpu_nanos));
        let cpu_nanos = containers.chain([(NODE.to_owned(), report.node.cpu_nanos)]).collect();
        self.older = self.newer.replace(Sample { at: report.at, cpu_nanos });
    }

    /// The end of the last complete window.
    pub fn window_end(&self) -> Option<SystemTime> {
        self.older.as_ref().and(self.newer.as_ref()).map(|newer| newer.at)
    }

    /// Sets the report's rates. Returns false if one of them is not known yet.
    pub fn fill(&self, report: &mut Report) -> bool {
        report.node_rate = self.rate(NODE, (report.at, report.node.cpu_nanos), None);
        for container in &mut report.containers {
            let now = (report.at, container.counted.cpu_nanos);
            container.rate = self.rate(&container.id, now, container.started);
        }
        report.node_rate.is_some() && report.containers.iter().all(|c| c.rate.is_some())
    }

    /// The rate in the last complete window. Until there is one, it is the rate since the start of
    /// a new container, or since the first sample.
    fn rate(&self, id: &str, now: Point, started: Option<SystemTime>) -> Option<Rate> {
        let point = |sample: &Option<Sample>| {
            sample.as_ref().and_then(|s| Some((s.at, *s.cpu_nanos.get(id)?)))
        };
        let since_start = || between((started?, 0), now).filter(|rate| rate.window <= 2 * WINDOW);
        let complete =
            point(&self.older).zip(point(&self.newer)).and_then(|(from, to)| between(from, to));
        complete.or_else(since_start).or_else(|| between(point(&self.newer)?, now))
    }
}

/// The container's rate for `metrics.k8s.io`.
pub fn published(container: &Container, now: SystemTime) -> Option<Rate> {
    let age = container.started.and_then(|started| now.duration_since(started).ok());
    container.rate.filter(|_| age.is_none_or(|age| age >= MIN_AGE))
}

fn between(from: Point, to: Point) -> Option<Rate> {
    let window = to.0.duration_since(from.0).ok().filter(|window| *window >= MIN_WINDOW)?;
    let nanos = u128::from(to.1.checked_sub(from.1)?) * 1_000_000_000 / window.as_nanos();
    Some(Rate { nano_cores: u64::try_from(nanos).unwrap_or(u64::MAX), window })
}

#[cfg(test)]
mod tests {
    use super::super::Counted;
    use super::*;
    use crate::ports::PodRef;

    fn at(seconds: u64) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(1000 + seconds)
    }

    /// A node with one container, whose ID is its start time. Both have used `used` seconds.
    fn report(second: u64, used: u64, started: u64) -> Report {
        let counted = Counted { cpu_nanos: used * 1_000_000_000, ..Counted::default() };
        let container = Container {
            id: started.to_string(),
            pid: 1,
            pod: PodRef::default(),
            name: "c".into(),
            started: Some(at(started)),
            counted,
            rate: None,
        };
        Report { at: at(second), node: counted, node_rate: None, containers: vec![container] }
    }

    /// The container's millicores, and the seconds of its window.
    fn rate(samples: &Samples, mut report: Report) -> Option<(u64, u64)> {
        samples.fill(&mut report);
        report.containers[0].rate.map(|rate| (rate.nano_cores / 1_000_000, rate.window.as_secs()))
    }

    #[test]
    fn every_request_gets_the_last_complete_window() {
        let mut samples = Samples::default();
        samples.push(&report(100, 50, 0));
        assert_eq!(rate(&samples, report(100, 50, 0)), None);
        assert_eq!(rate(&samples, report(102, 51, 0)), Some((500, 2)));
        assert_eq!(samples.window_end(), None);
        samples.push(&report(115, 53, 0));
        for second in 115..130 {
            assert_eq!(rate(&samples, report(second, second - 62, 0)), Some((200, 15)));
        }
        samples.push(&report(130, 68, 0));
        assert_eq!(rate(&samples, report(131, 68, 0)), Some((1000, 15)));
        assert_eq!(samples.window_end(), Some(at(130)));
    }

    #[test]
    fn a_container_is_published_after_ten_seconds() {
        for (second, expected) in [(109, false), (110, true)] {
            let mut report = report(second, 1, 100);
            Samples::default().fill(&mut report);
            assert_eq!(published(&report.containers[0], report.at).is_some(), expected);
        }
    }

    #[test]
    fn a_restarted_container_is_measured_from_its_start() {
        let mut samples = Samples::default();
        samples.push(&report(100, 50, 0));
        samples.push(&report(115, 2, 110));
        assert_eq!(rate(&samples, report(120, 5, 110)), Some((500, 10)));
        assert_eq!(rate(&samples, report(120, 0, 120)), None);
    }
}
