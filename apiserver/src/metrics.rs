//! Counts and latencies of the requests on the API's port, under upstream's names. A request is
//! timed until its answer begins. The server's own parts do not come through the port, and are not
//! counted.
//!
//! No label takes a text from a client as it is: a client could fill the memory with series.

use std::collections::HashMap;
use std::time::{Duration, SystemTime};

use http::StatusCode;
use parking_lot::Mutex;
use skiff_kit::metrics::{Counter, Histogram, Page};
use skiff_proto::Resource;

/// Upstream's buckets, after one more: most requests here take less than its first.
const BUCKET_SECONDS: [f64; 24] = [
    0.001, 0.005, 0.025, 0.05, 0.1, 0.2, 0.4, 0.6, 0.8, 1.0, 1.25, 1.5, 2.0, 3.0, 4.0, 5.0, 6.0,
    8.0, 10.0, 15.0, 20.0, 30.0, 45.0, 60.0,
];
/// Upstream's buckets, from half an hour to a year.
const CERTIFICATE_BUCKET_SECONDS: [f64; 14] = [
    0.0, 1800.0, 3600.0, 7200.0, 21600.0, 43200.0, 86400.0, 172800.0, 345600.0, 604800.0,
    2592000.0, 7776000.0, 15552000.0, 31104000.0,
];
/// Some 400 bytes each. Beyond this many, new ones are counted without a resource.
const MAX_SERIES: usize = 2048;
const SUBRESOURCES: [&str; 17] = [
    "approval",
    "attach",
    "binding",
    "ephemeralcontainers",
    "eviction",
    "exec",
    "finalize",
    "images",
    "log",
    "portforward",
    "proxy",
    "resize",
    "scale",
    "status",
    "token",
    "trace",
    "volumes",
];

/// As upstream's metrics name them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Verb {
    Get,
    List,
    Watch,
    Post,
    Put,
    Patch,
    Apply,
    Delete,
    DeleteCollection,
    /// Exec, attach, port-forward and proxy.
    Connect,
    Other,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Labels {
    /// `grpc` or `rest`.
    pub face: &'static str,
    pub verb: Verb,
    pub resource: Option<Resource>,
    /// Without a resource, the page: `/healthz`.
    pub subresource: &'static str,
    /// `resource`, `namespace` or `cluster`. Empty without a resource.
    pub scope: &'static str,
}

#[derive(Debug)]
pub struct Requests {
    series: Mutex<HashMap<Labels, Series>>,
    terminations: Counter,
    certificate_seconds: Histogram,
}

impl Default for Requests {
    fn default() -> Self {
        Self {
            series: Mutex::default(),
            terminations: Counter::default(),
            certificate_seconds: Histogram::new(&CERTIFICATE_BUCKET_SECONDS),
        }
    }
}

#[derive(Debug)]
struct Series {
    by_code: Vec<(u16, u64)>,
    seconds: Histogram,
}

impl Labels {
    pub fn rest(verb: Verb) -> Self {
        Self { face: "rest", verb, resource: None, subresource: "", scope: "" }
    }

    pub fn grpc(verb: Verb) -> Self {
        Self { face: "grpc", ..Self::rest(verb) }
    }

    pub fn of(self, resource: Resource, subresource: &str) -> Self {
        let first = subresource.split('/').next().unwrap_or_default();
        let known = SUBRESOURCES.into_iter().find(|known| *known == first);
        let subresource = known.unwrap_or_default();
        Self { resource: Some(resource), subresource, scope: "resource", ..self }
    }

    /// Sets the scope of a request for a collection. A create request is about one object.
    pub fn in_namespace(self, namespace: &str) -> Self {
        match (self.verb, namespace) {
            (Verb::List | Verb::Watch | Verb::DeleteCollection, "") => {
                Self { scope: "cluster", ..self }
            }
            (Verb::List | Verb::Watch | Verb::DeleteCollection, _) => {
                Self { scope: "namespace", ..self }
            }
            _ => self,
        }
    }

    fn without_resource(self) -> Self {
        Self { resource: None, subresource: "", scope: "", ..self }
    }
}

impl Requests {
    /// `is_served` is called only if the labels have no series yet.
    pub fn count(
        &self,
        mut labels: Labels,
        code: u16,
        took: Duration,
        is_served: impl Fn(&Resource) -> bool,
    ) {
        // Strangers could use up the series by asking for every resource in every way.
        if code == StatusCode::UNAUTHORIZED {
            labels = labels.without_resource();
        }
        let mut all = self.series.lock();
        if let Some(series) = all.get_mut(&labels) {
            return series.add(code, took);
        }
        if let Some(resource) = &labels.resource {
            let is_known = is_served(resource);
            if is_known && all.len() >= MAX_SERIES {
                remove_unserved(&mut all, &is_served);
            }
            if !is_known || all.len() >= MAX_SERIES {
                labels = labels.without_resource();
            }
        }
        all.entry(labels).or_default().add(code, took);
    }

    /// Flow control rejected a request.
    pub fn count_termination(&self) {
        self.terminations.increment();
    }

    /// A request came with a client certificate that expires at this time.
    pub fn observe_certificate(&self, not_after: SystemTime) {
        let left = not_after.duration_since(SystemTime::now()).unwrap_or_default();
        self.certificate_seconds.observe(left.as_secs_f64());
    }

    /// In Prometheus' text format.
    pub fn text(&self, is_served: impl Fn(&Resource) -> bool) -> String {
        let (mut page, none) = (Page::default(), Resource::new("", "", ""));
        page.counter(
            "apiserver_request_terminations_total",
            "Requests that flow control rejected.",
            &[("code", "429")],
            self.terminations.get(),
        );
        page.histogram(
            "apiserver_client_certificate_expiration_seconds",
            "Remaining lifetime of the client certificate of each request.",
            &[],
            &self.certificate_seconds,
        );
        let mut all = self.series.lock();
        remove_unserved(&mut all, &is_served);
        for (Labels { face, verb, resource, subresource, scope }, series) in all.iter() {
            let Resource { group, version, plural } = resource.as_ref().unwrap_or(&none);
            let is_long_running = matches!(verb, Verb::Watch | Verb::Connect);
            let verb = format!("{verb:?}").to_uppercase();
            let labels: [(&str, &str); 7] = [
                ("face", face),
                ("group", group),
                ("resource", plural),
                ("scope", scope),
                ("subresource", subresource),
                ("verb", &verb),
                ("version", version),
            ];
            let help = "Time until the response began.";
            page.histogram("apiserver_request_duration_seconds", help, &labels, &series.seconds);
            if !is_long_running {
                let name = "apiserver_request_sli_duration_seconds";
                page.histogram(name, help, &labels, &series.seconds);
            }
            for (code, count) in &series.by_code {
                let code = code.to_string();
                let labels = [&[("code", code.as_str())], &labels[..]].concat();
                page.counter("apiserver_request_total", "Requests answered.", &labels, *count);
            }
        }
        page.text()
    }
}

/// Removes the series of deleted CRDs.
fn remove_unserved(all: &mut HashMap<Labels, Series>, is_served: &dyn Fn(&Resource) -> bool) {
    all.retain(|labels, _| labels.resource.as_ref().is_none_or(is_served));
}

impl Default for Series {
    fn default() -> Self {
        Self { by_code: Vec::new(), seconds: Histogram::new(&BUCKET_SECONDS) }
    }
}

impl Series {
    fn add(&mut self, code: u16, took: Duration) {
        match self.by_code.iter_mut().find(|(known, _)| *known == code) {
            Some((_, count)) => *count += 1,
            None => self.by_code.push((code, 1)),
        }
        self.seconds.observe(took.as_secs_f64());
    }
}

#[cfg(test)]
mod tests {
    use skiff_proto::resource::PODS;

    use super::*;

    #[test]
    fn series_are_bounded() {
        for (served, code, series) in [(false, 404, 1), (true, 401, 1), (true, 200, MAX_SERIES + 1)]
        {
            let requests = Requests::default();
            for n in 0..2 * MAX_SERIES {
                let resource = Resource { plural: format!("r{n}").into(), ..PODS };
                let labels = Labels::rest(Verb::Get).of(resource, &format!("s{n}"));
                requests.count(labels, code, Duration::ZERO, |_| served);
            }
            assert_eq!(requests.series.lock().len(), series);
        }
    }

    #[test]
    fn series_end_with_their_resource() {
        let requests = Requests::default();
        for n in 0..=MAX_SERIES {
            let resource = Resource { plural: format!("r{n}").into(), ..PODS };
            let labels = Labels::rest(Verb::Get).of(resource.clone(), "");
            requests.count(labels, 200, Duration::ZERO, |other| *other == resource);
        }
        let last = format!("resource=\"r{MAX_SERIES}\"");
        assert!(requests.text(|_| true).contains(&last));
        assert!(!requests.text(|_| false).contains(&last));
    }
}
