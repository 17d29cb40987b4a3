//! Metrics of the parts of one process, in Prometheus' text format.
//!
//! A part registers a function that reads its numbers. The function is called only when somebody
//! asks for `text`, so nothing ticks. Every `/metrics` page of the process ends with that text.

mod labeled;
pub mod process;

use std::collections::BTreeMap;
use std::fmt::{Display, Write};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, MutexGuard};

pub use labeled::{CounterVec, DEFAULT_BUCKETS, HistogramVec, Timer};

type Source = dyn Fn(&mut Page) + Send + Sync;
/// Label names and values. A value may be any text: `Page` escapes it.
pub type Labels<'a> = &'a [(&'a str, &'a str)];

static SOURCES: Mutex<Vec<Weak<Source>>> = Mutex::new(Vec::new());

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

/// The metrics are shown until this is dropped, as when a leader steps down.
#[must_use]
pub struct Registration {
    _source: Arc<Source>,
}

pub fn register(source: impl Fn(&mut Page) + Send + Sync + 'static) -> Registration {
    let source: Arc<Source> = Arc::new(source);
    let mut sources = lock(&SOURCES);
    sources.retain(|known| known.strong_count() > 0);
    sources.push(Arc::downgrade(&source));
    Registration { _source: source }
}

/// The metrics of all parts that are registered now.
pub fn text() -> String {
    let sources: Vec<Arc<Source>> = lock(&SOURCES).iter().filter_map(Weak::upgrade).collect();
    let mut page = Page::default();
    sources.iter().for_each(|source| source(&mut page));
    page.text()
}

#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    pub const fn new() -> Self {
        Self(AtomicU64::new(0))
    }

    #[inline]
    pub fn increment(&self) {
        self.0.fetch_add(1, Relaxed);
    }

    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

#[derive(Debug)]
pub struct Histogram {
    /// Upper bounds, ascending.
    bounds: &'static [f64],
    /// A count for each bound and one for what is above them all, and the sum of the values.
    observed: Mutex<(Vec<u64>, f64)>,
}

impl Histogram {
    pub fn new(bounds: &'static [f64]) -> Self {
        Self { bounds, observed: Mutex::new((vec![0; bounds.len() + 1], 0.0)) }
    }

    pub fn observe(&self, value: f64) {
        let (counts, sum) = &mut *lock(&self.observed);
        counts[self.bounds.partition_point(|bound| *bound < value)] += 1;
        *sum += value;
    }
}

/// The only writer of the text format. It keeps the samples of a metric together under one heading,
/// as the format demands, whichever sources they come from.
#[derive(Debug, Default)]
pub struct Page {
    families: BTreeMap<&'static str, String>,
    /// What follows each value: nothing, or a space and a timestamp.
    timestamp: String,
}

#[derive(Debug, Clone, Copy)]
pub enum MetricType {
    Counter,
    Gauge,
    Histogram,
}

/// The samples of one metric on a `Page`.
pub struct Family<'a> {
    name: &'static str,
    lines: &'a mut String,
    timestamp: &'a str,
}

impl Page {
    /// A page whose samples all carry this timestamp.
    pub fn at(unix_millis: u128) -> Self {
        Self { timestamp: format!(" {unix_millis}"), ..Self::default() }
    }

    pub fn counter(&mut self, name: &'static str, help: &str, labels: Labels<'_>, value: u64) {
        self.family(name, help, MetricType::Counter).sample(labels, &value);
    }

    pub fn gauge(
        &mut self,
        name: &'static str,
        help: &str,
        labels: Labels<'_>,
        value: impl Display,
    ) {
        self.family(name, help, MetricType::Gauge).sample(labels, &value);
    }

    pub fn histogram(
        &mut self,
        name: &'static str,
        help: &str,
        labels: Labels<'_>,
        of: &Histogram,
    ) {
        let (counts, sum) = lock(&of.observed).clone();
        self.family(name, help, MetricType::Histogram).buckets(labels, of.bounds, &counts, sum);
    }

    /// Writes the heading of a metric, even if no sample follows.
    pub fn family(
        &mut self,
        name: &'static str,
        help: &str,
        metric_type: MetricType,
    ) -> Family<'_> {
        let metric_type = match metric_type {
            MetricType::Counter => "counter",
            MetricType::Gauge => "gauge",
            MetricType::Histogram => "histogram",
        };
        let heading = || format!("# HELP {name} {help}\n# TYPE {name} {metric_type}\n");
        let lines = self.families.entry(name).or_insert_with(heading);
        Family { name, lines, timestamp: &self.timestamp }
    }

    /// One result for `/metrics/slis`. `endpoint` is `healthz`, `livez` or `readyz`.
    pub fn health_check(&mut self, endpoint: &str, name: &str, passed: bool) {
        let (help, labels) =
            ("1 if the health check passes.", [("name", name), ("type", endpoint)]);
        self.gauge("kubernetes_healthcheck", help, &labels, u8::from(passed));
    }

    pub fn text(self) -> String {
        self.families.into_values().collect::<Vec<_>>().concat()
    }
}

impl Family<'_> {
    pub fn sample(&mut self, labels: Labels<'_>, value: &dyn Display) {
        self.line("", labels, value);
    }

    /// One series of a histogram. `counts` is not cumulative: it has one entry per bound, and a last
    /// one for the values above all bounds.
    pub fn buckets(&mut self, labels: Labels<'_>, bounds: &[f64], counts: &[u64], sum: f64) {
        let bounds = bounds.iter().map(f64::to_string).chain(["+Inf".to_owned()]);
        let mut total = 0;
        for (bound, count) in bounds.zip(counts) {
            total += count;
            self.line("_bucket", &[labels, &[("le", &bound)]].concat(), &total);
        }
        self.line("_sum", labels, &sum);
        self.line("_count", labels, &total);
    }

    fn line(&mut self, suffix: &str, labels: Labels<'_>, value: &dyn Display) {
        let Self { name, lines, timestamp } = self;
        lines.extend([*name, suffix]);
        for (n, (label, text)) in labels.iter().enumerate() {
            lines.extend([if n == 0 { "{" } else { "," }, *label, "=\""]);
            // The format has exactly these three escapes. Prometheus rejects Rust's other ones.
            // Without an early exit the search is vectorized.
            if text.bytes().fold(false, |found, b| found | matches!(b, b'\n' | b'\\' | b'"')) {
                lines.push_str(
                    &text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n"),
                );
            } else {
                lines.push_str(text);
            }
            lines.push('"');
        }
        let end = if labels.is_empty() { "" } else { "}" };
        // Writing to a string cannot fail.
        let _ = writeln!(lines, "{end} {value}{timestamp}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sources_share_a_heading_and_are_shown_while_registered() {
        let source = |name: &'static str| {
            register(move |page| {
                page.gauge("depth", "Waiting.", &[("name", name)], 2);
                page.counter("adds_total", "Added.", &[("name", name)], 3);
            })
        };
        let (a, b) = (source("a"), source("b"));
        assert_eq!(
            text(),
            "# HELP adds_total Added.\n# TYPE adds_total counter\n\
             adds_total{name=\"a\"} 3\nadds_total{name=\"b\"} 3\n\
             # HELP depth Waiting.\n# TYPE depth gauge\ndepth{name=\"a\"} 2\ndepth{name=\"b\"} 2\n"
        );
        drop((a, b));
        assert_eq!(text(), "");
    }

    #[test]
    fn buckets_are_cumulative_and_include_their_bound() {
        let histogram = Histogram::new(&[0.5, 2.0]);
        [0.5, 1.0, 7.0].into_iter().for_each(|value| histogram.observe(value));
        let mut page = Page::default();
        page.histogram("took", "Time.", &[], &histogram);
        assert_eq!(
            page.text(),
            "# HELP took Time.\n# TYPE took histogram\ntook_bucket{le=\"0.5\"} 1\n\
             took_bucket{le=\"2\"} 2\ntook_bucket{le=\"+Inf\"} 3\ntook_sum 8.5\ntook_count 3\n"
        );
    }
}
