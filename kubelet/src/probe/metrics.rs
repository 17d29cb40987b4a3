//! Probe results, for `/metrics/probes`. A series outlives container restarts, and ends with its pod.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use skiff_kit::metrics::{Counter, DEFAULT_BUCKETS, Histogram, Page};
use skiff_proto::ObjectMeta;

use crate::pod::probes::Kind;

/// The namespace, pod, container and probe type. It omits the pod's uid, as the labels of the
/// histogram do, so that a pod that replaces another cannot duplicate a series.
type Key = (String, String, String, Kind);

#[derive(Default)]
pub struct ProbeMetrics(Mutex<BTreeMap<Key, Arc<ProbeSeries>>>);

pub struct ProbeSeries {
    pod_uid: String,
    successful: Counter,
    failed: Counter,
    unknown: Counter,
    seconds: Histogram,
}

impl ProbeSeries {
    /// `success` is `None` if the probe could not run. Upstream does not time failures either.
    pub fn record(&self, success: Option<bool>, duration: Duration) {
        match success {
            Some(true) => self.successful.increment(),
            Some(false) => return self.failed.increment(),
            None => self.unknown.increment(),
        }
        self.seconds.observe(duration.as_secs_f64());
    }
}

impl ProbeMetrics {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Key, Arc<ProbeSeries>>> {
        self.0.lock()
    }

    pub fn series(&self, pod: &ObjectMeta, container: &str, kind: Kind) -> Arc<ProbeSeries> {
        let key = (pod.namespace.clone(), pod.name.clone(), container.to_owned(), kind);
        let mut all = self.lock();
        if let Some(series) = all.get(&key).filter(|series| series.pod_uid == pod.uid) {
            return series.clone();
        }
        let series = Arc::new(ProbeSeries {
            pod_uid: pod.uid.clone(),
            successful: Counter::new(),
            failed: Counter::new(),
            unknown: Counter::new(),
            seconds: Histogram::new(DEFAULT_BUCKETS),
        });
        all.insert(key, series.clone());
        series
    }

    pub fn forget(&self, pod_uid: &str) {
        self.lock().retain(|_, series| series.pod_uid != pod_uid);
    }

    pub fn text(&self) -> String {
        let mut page = Page::default();
        for ((namespace, pod, container, kind), series) in self.lock().iter() {
            let labels: [(&str, &str); 4] = [
                ("container", container),
                ("namespace", namespace),
                ("pod", pod),
                ("probe_type", kind.name()),
            ];
            let help = "Duration of the probes that did not fail.";
            page.histogram("prober_probe_duration_seconds", help, &labels, &series.seconds);
            for (result, count) in [
                ("failed", &series.failed),
                ("successful", &series.successful),
                ("unknown", &series.unknown),
            ] {
                let more = [("pod_uid", series.pod_uid.as_str()), ("result", result)];
                let labels = [&labels[..], &more[..]].concat();
                page.counter("prober_probe_total", "Probes, by result.", &labels, count.get());
            }
        }
        page.text()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_series_outlives_its_container_but_not_its_pod() {
        let metrics = ProbeMetrics::default();
        let fail = |uid: &str| {
            let pod = ObjectMeta { name: "web".into(), uid: uid.into(), ..ObjectMeta::default() };
            metrics.series(&pod, "c", Kind::Liveness).record(Some(false), Duration::ZERO);
        };
        let failures = || {
            let text = metrics.text();
            let lines = text.lines().filter(|line| line.contains(r#"result="failed""#));
            lines
                .filter_map(|line| line.split_once("pod_uid="))
                .map(|(_, end)| end)
                .collect::<String>()
        };
        fail("old");
        fail("old");
        assert_eq!(failures(), r#""old",result="failed"} 2"#);
        fail("new");
        metrics.forget("old");
        assert_eq!(failures(), r#""new",result="failed"} 1"#);
        metrics.forget("new");
        assert_eq!(metrics.text(), "");
    }
}
