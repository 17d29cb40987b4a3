//! Counters and histograms with labels. They can be statics, and allocate only for a new series.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::{Histogram, MetricType, Page, lock};

/// Further series are not recorded. Lookups are linear, so labels should have few values.
const MAX_SERIES: usize = 512;

/// The default buckets of Prometheus' client libraries, in seconds.
pub const DEFAULT_BUCKETS: &[f64] =
    &[0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

struct Metric<T, const N: usize> {
    name: &'static str,
    help: &'static str,
    labels: [&'static str; N],
    series: Mutex<Vec<([Box<str>; N], T)>>,
}

impl<T, const N: usize> Metric<T, N> {
    const fn new(name: &'static str, help: &'static str, labels: [&'static str; N]) -> Self {
        Self { name, help, labels, series: Mutex::new(Vec::new()) }
    }

    fn update(&self, values: [&str; N], new: impl FnOnce() -> T, update: impl FnOnce(&mut T)) {
        let mut series = lock(&self.series);
        let found = series.iter().position(|(known, _)| known.iter().map(|v| &**v).eq(values));
        let at = found.unwrap_or(series.len());
        if found.is_none() && at < MAX_SERIES {
            series.push((values.map(Box::from), new()));
        }
        if let Some((_, value)) = series.get_mut(at) {
            update(value);
        }
    }

    fn for_each(&self, mut visit: impl FnMut(&[(&str, &str)], &T)) {
        for (values, value) in lock(&self.series).iter() {
            visit(&std::array::from_fn::<_, N, _>(|n| (self.labels[n], &*values[n])), value);
        }
    }
}

pub struct CounterVec<const N: usize>(Metric<u64, N>);

impl<const N: usize> CounterVec<N> {
    pub const fn new(name: &'static str, help: &'static str, labels: [&'static str; N]) -> Self {
        Self(Metric::new(name, help, labels))
    }

    /// Adding zero creates the series, so that its first increment shows as an increase.
    pub fn add(&self, values: [&str; N], amount: u64) {
        self.0.update(values, || 0, |count| *count += amount);
    }

    /// Removes the series whose first label has this value.
    pub fn remove(&self, first: &str) {
        lock(&self.0.series).retain(|(values, _)| values.first().is_none_or(|v| **v != *first));
    }

    pub fn write(&self, page: &mut Page) {
        let mut family = page.family(self.0.name, self.0.help, MetricType::Counter);
        self.0.for_each(|labels, count| family.sample(labels, count));
    }
}

/// A histogram of durations in seconds.
pub struct HistogramVec<const N: usize> {
    metric: Metric<Histogram, N>,
    bounds: &'static [f64],
}

impl<const N: usize> HistogramVec<N> {
    pub const fn new(
        name: &'static str,
        help: &'static str,
        labels: [&'static str; N],
        bounds: &'static [f64],
    ) -> Self {
        Self { metric: Metric::new(name, help, labels), bounds }
    }

    pub fn observe(&self, values: [&str; N], duration: Duration) {
        let new = || Histogram::new(self.bounds);
        self.metric.update(values, new, |series| series.observe(duration.as_secs_f64()));
    }

    /// Observes the time until the result is dropped.
    pub fn timer<'a>(&'a self, values: [&'a str; N]) -> Timer<'a, N> {
        Timer { histogram: self, values, start: Instant::now() }
    }

    pub fn write(&self, page: &mut Page) {
        let Metric { name, help, .. } = self.metric;
        page.family(name, help, MetricType::Histogram);
        self.metric.for_each(|labels, series| page.histogram(name, help, labels, series));
    }
}

#[must_use]
pub struct Timer<'a, const N: usize> {
    histogram: &'a HistogramVec<N>,
    values: [&'a str; N],
    start: Instant,
}

impl<const N: usize> Drop for Timer<'_, N> {
    fn drop(&mut self) {
        self.histogram.observe(self.values, self.start.elapsed());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_set_of_label_values_is_one_series() {
        let counter = CounterVec::new("calls_total", "Calls.", ["name", "code"]);
        for values in [["a", "1"], ["a", "2"], ["b", "1"], ["a", "1"]] {
            counter.add(values, 1);
        }
        counter.remove("b");
        let histogram = HistogramVec::new("seconds", "Time.", ["name"], &[1.0]);
        histogram.observe(["a"], Duration::from_secs(2));
        let mut page = Page::default();
        counter.write(&mut page);
        histogram.write(&mut page);
        let text = page.text();
        assert_eq!(
            text.lines().filter(|line| !line.starts_with('#')).collect::<Vec<_>>(),
            [
                r#"calls_total{name="a",code="1"} 2"#,
                r#"calls_total{name="a",code="2"} 1"#,
                r#"seconds_bucket{name="a",le="1"} 0"#,
                r#"seconds_bucket{name="a",le="+Inf"} 1"#,
                r#"seconds_sum{name="a"} 2"#,
                r#"seconds_count{name="a"} 1"#,
            ]
        );
    }

    #[test]
    fn series_are_bounded() {
        let counter = CounterVec::new("calls_total", "Calls.", ["name"]);
        (0..2 * MAX_SERIES).for_each(|n| counter.add([&n.to_string()], 1));
        assert_eq!(lock(&counter.0.series).len(), MAX_SERIES);
    }
}
