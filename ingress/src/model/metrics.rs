//! What was served, counted by Ingress, in Prometheus' text form. The names are
//! ingress-nginx' where it counts the same, so that its dashboards go on.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

use http::StatusCode;
use parking_lot::Mutex;
use skiff_kit::metrics::{MetricType, Page};
use skiff_kit::panics;
use skiff_proto::ObjectKey;
use skiff_proto::model::gateway::RouteKind;
use skiff_proto::model::{IngressFailures, RouteResponses};

use crate::model::recent::{Recent, Totals, current_slot};
use crate::model::route::RouteId;

/// Bounds of the histogram in microseconds: Prometheus' own.
const BOUNDS: [u64; 11] = [
    5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000, 5_000_000,
    10_000_000,
];

/// The names of the families for one kind of object.
struct Families {
    requests: &'static str,
    duration: &'static str,
    sent_bytes: &'static str,
    upstream_errors: &'static str,
    retries: &'static str,
    denied_retries: &'static str,
}

const INGRESS: Families = Families {
    requests: "nginx_ingress_controller_requests",
    duration: "nginx_ingress_controller_request_duration_seconds",
    sent_bytes: "skiff_ingress_sent_bytes_total",
    upstream_errors: "skiff_ingress_upstream_errors_total",
    retries: "skiff_ingress_retries_total",
    denied_retries: "skiff_ingress_retries_denied_total",
};
const GATEWAY: Families = Families {
    requests: "skiff_gateway_requests_total",
    duration: "skiff_gateway_request_duration_seconds",
    sent_bytes: "skiff_gateway_sent_bytes_total",
    upstream_errors: "skiff_gateway_upstream_errors_total",
    retries: "skiff_gateway_retries_total",
    denied_retries: "skiff_gateway_retries_denied_total",
};

/// Of one Ingress or route.
#[derive(Debug, Default)]
pub struct Counts {
    /// Another object of the same name starts with new counts.
    uid: String,
    /// By the status' first digit, from 1 to 5.
    answers: [AtomicU64; 5],
    /// Not yet added up; the last is for those that took longer than all bounds.
    durations: [AtomicU64; BOUNDS.len() + 1],
    micros: AtomicU64,
    sent_bytes: AtomicU64,
    upstream_errors: AtomicU64,
    retries: AtomicU64,
    denied_retries: AtomicU64,
    /// One bit for each of the last responses, set for a server error. The latest is the lowest.
    recent: AtomicU16,
    last_error: AtomicU16,
    last_client_error: AtomicU16,
    last_hour: Recent,
}

impl Counts {
    /// A request that is over.
    pub fn answered(&self, status: StatusCode, took: Duration, sent_bytes: u64) {
        let class = usize::from(status.as_u16() / 100).clamp(1, 5) - 1;
        self.last_hour.advance(current_slot(), || self.totals());
        self.answers[class].fetch_add(1, Relaxed);
        if status.is_client_error() {
            self.last_client_error.store(status.as_u16(), Relaxed);
        }
        if status.is_server_error() {
            self.last_error.store(status.as_u16(), Relaxed);
        }
        // Without errors, nothing is written.
        let _ = self.recent.try_update(Relaxed, Relaxed, |old| {
            Some(old << 1 | u16::from(status.is_server_error())).filter(|new| *new != old)
        });
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let bucket = BOUNDS.iter().position(|bound| micros <= *bound);
        self.durations[bucket.unwrap_or(BOUNDS.len())].fetch_add(1, Relaxed);
        self.micros.fetch_add(micros, Relaxed);
        self.sent_bytes.fetch_add(sent_bytes, Relaxed);
    }

    /// An endpoint that could not be reached, or gave no answer that can be passed on.
    pub fn upstream_failed(&self) {
        self.upstream_errors.fetch_add(1, Relaxed);
    }

    pub fn retried(&self) {
        self.retries.fetch_add(1, Relaxed);
    }

    /// A request that was not retried, because the budget was used up.
    pub fn retry_denied(&self) {
        self.denied_retries.fetch_add(1, Relaxed);
    }

    pub fn upstream_errors(&self) -> u64 {
        self.upstream_errors.load(Relaxed)
    }

    fn totals(&self) -> Totals {
        let answers = self.answers.each_ref().map(|count| count.load(Relaxed));
        [answers.iter().sum(), answers[3], answers[4]]
    }

    fn has_errors(&self) -> bool {
        self.last_error.load(Relaxed) != 0 || self.last_client_error.load(Relaxed) != 0
    }

    fn forget_errors(&self) {
        for field in [&self.recent, &self.last_error, &self.last_client_error] {
            field.store(0, Relaxed);
        }
        self.last_hour.clear();
    }

    /// `None` for an occasional error, and after an outage that has ended.
    fn failures(&self) -> Option<IngressFailures> {
        let total: u64 = self.answers.iter().map(|count| count.load(Relaxed)).sum();
        let (recent, requests) = (self.recent.load(Relaxed), total.min(u16::BITS.into()) as u32);
        let is_down = recent.trailing_ones() >= requests.clamp(1, 3);
        let outages = (recent & !(recent << 1)).count_ones();
        (is_down || outages >= 3).then(|| IngressFailures {
            failed: recent.count_ones(),
            requests,
            last_status: self.last_error.load(Relaxed),
            ..IngressFailures::default()
        })
    }

    fn write_ingress(&self, page: &mut Page, key: &ObjectKey) {
        self.write(page, &INGRESS, &[("namespace", &key.namespace), ("ingress", &key.name)]);
    }

    fn write(&self, page: &mut Page, names: &Families, labels: &[(&str, &str)]) {
        let mut requests = page.family(names.requests, "Requests answered.", MetricType::Counter);
        for (class, count) in ["1xx", "2xx", "3xx", "4xx", "5xx"].into_iter().zip(&self.answers) {
            let count = count.load(Relaxed);
            if count > 0 {
                requests.sample(&[labels, &[("status", class)]].concat(), &count);
            }
        }
        let help = "Time from receiving the request headers to the end of the response.";
        let seconds = |micros: u64| micros as f64 / 1e6;
        let counts = self.durations.each_ref().map(|count| count.load(Relaxed));
        let sum = seconds(self.micros.load(Relaxed));
        page.family(names.duration, help, MetricType::Histogram).buckets(
            labels,
            &BOUNDS.map(seconds),
            &counts,
            sum,
        );
        let help = "Response body bytes sent to clients.";
        page.counter(names.sent_bytes, help, labels, self.sent_bytes.load(Relaxed));
        let help = "Endpoints that could not be reached or sent an invalid response.";
        page.counter(names.upstream_errors, help, labels, self.upstream_errors());
        let help = "Retries after a failed attempt.";
        page.counter(names.retries, help, labels, self.retries.load(Relaxed));
        let help = "Retries that were skipped, because the retry budget was used up.";
        page.counter(names.denied_retries, help, labels, self.denied_retries.load(Relaxed));
    }
}

#[derive(Debug, Default)]
pub struct Metrics {
    all: Mutex<BTreeMap<Arc<ObjectKey>, Arc<Counts>>>,
    routes: Mutex<BTreeMap<Arc<RouteId>, Arc<Counts>>>,
    /// Of requests that no Ingress has.
    pub others: Arc<Counts>,
    /// By host.
    certificate_ends: Mutex<BTreeMap<Arc<str>, SystemTime>>,
}

/// Replaces the counts if they are those of an earlier object, whose deletion was not seen.
fn of_object(counts: &mut Arc<Counts>, uid: &str) -> Arc<Counts> {
    if counts.uid != uid {
        *counts = Arc::new(Counts { uid: uid.to_owned(), ..Counts::default() });
    }
    counts.clone()
}

impl Metrics {
    pub fn of(&self, ingress: &Arc<ObjectKey>, uid: &str) -> Arc<Counts> {
        of_object(self.all.lock().entry(ingress.clone()).or_default(), uid)
    }

    pub fn forget(&self, ingress: &ObjectKey) {
        self.all.lock().remove(ingress);
    }

    pub fn of_route(&self, route: &Arc<RouteId>, uid: &str) -> Arc<Counts> {
        of_object(self.routes.lock().entry(route.clone()).or_default(), uid)
    }

    pub fn forget_route(&self, route: &RouteId) {
        self.routes.lock().remove(route);
    }

    /// The selected Ingresses, which have no kind, and routes.
    fn select(
        &self,
        is_wanted: impl Fn(&ObjectKey, &Counts) -> bool,
    ) -> Vec<(Option<RouteKind>, ObjectKey, Arc<Counts>)> {
        let (all, routes) = (self.all.lock(), self.routes.lock());
        let routes = routes.iter().map(|(id, counts)| (Some(id.kind), &id.key, counts));
        let both = all.iter().map(|(key, counts)| (None, &**key, counts)).chain(routes);
        let wanted = both.filter(|(_, key, counts)| is_wanted(key, counts));
        wanted.map(|(kind, key, counts)| (kind, key.clone(), counts.clone())).collect()
    }

    /// An empty namespace stands for all.
    pub fn responses(&self, namespace: &str) -> Vec<RouteResponses> {
        let all = self.select(|key, _| namespace.is_empty() || key.namespace == namespace);
        let all = all.into_iter().filter_map(|(kind, key, counts)| {
            let [requests, client_errors, server_errors] =
                counts.last_hour.counts(current_slot(), counts.totals())?;
            Some(RouteResponses {
                kind: kind.map_or("Ingress", RouteKind::name).to_owned(),
                namespace: key.namespace.to_string(),
                name: key.name.to_string(),
                requests,
                client_errors,
                server_errors,
                last_client_error: counts.last_client_error.load(Relaxed),
                last_server_error: counts.last_error.load(Relaxed),
            })
        });
        all.collect()
    }

    pub fn failures(&self) -> Vec<IngressFailures> {
        let failed = self.select(|_, counts| counts.recent.load(Relaxed) != 0);
        let all = failed.into_iter().filter_map(|(kind, key, counts)| {
            let kind = kind.map_or("Ingress", RouteKind::name).to_owned();
            Some(IngressFailures { kind, object: key.to_string(), ..counts.failures()? })
        });
        all.collect()
    }

    pub fn forget_errors(&self, has_changed: impl Fn(Option<RouteKind>, &ObjectKey) -> bool) {
        let failed = self.select(|_, counts| counts.has_errors()).into_iter();
        let changed = failed.filter(|(kind, key, _)| has_changed(*kind, key));
        changed.for_each(|(.., counts)| counts.forget_errors());
    }

    /// `None`: no Secret has one for the host any more.
    pub fn set_certificate_end(&self, host: &Arc<str>, end: Option<SystemTime>) {
        let mut ends = self.certificate_ends.lock();
        match end {
            Some(end) => ends.insert(host.clone(), end),
            None => ends.remove(host),
        };
    }

    pub fn render(&self) -> String {
        let mut page = Page::default();
        self.others.write_ingress(&mut page, &ObjectKey::default());
        let all = self.all.lock().clone();
        all.iter().for_each(|(ingress, counts)| counts.write_ingress(&mut page, ingress));
        let routes = self.routes.lock().clone();
        for (id, counts) in &routes {
            let RouteId { key, kind } = &**id;
            let labels =
                [("namespace", &*key.namespace), ("kind", kind.name()), ("route", &key.name)];
            counts.write(&mut page, &GATEWAY, &labels);
        }
        let name = "nginx_ingress_controller_ssl_expire_time_seconds";
        let help = "Expiry time of a host's certificate, as a Unix timestamp.";
        let mut expiry = page.family(name, help, MetricType::Gauge);
        let ends = self.certificate_ends.lock();
        for (host, end) in ends.iter() {
            let end = end.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
            expiry.sample(&[("host", host)], &end);
        }
        page.counter("skiff_panics_total", "Panics that were caught.", &[], panics::count());
        page.text()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lasting_and_repeated_errors_are_failures() {
        for (responses, failed) in
            [("", 0), ("x", 1), ("..x", 0), ("..xxx", 3), ("xxxxx.", 0), ("x..x..x..", 3)]
        {
            let counts = Counts::default();
            for response in responses.chars() {
                let status = if response == 'x' { StatusCode::BAD_GATEWAY } else { StatusCode::OK };
                counts.answered(status, Duration::ZERO, 0);
            }
            assert_eq!(counts.failures().unwrap_or_default().failed, failed, "{responses}");
        }
    }

    #[test]
    fn what_is_counted_is_shown_and_forgotten_with_its_ingress() {
        let metrics = Metrics::default();
        let web = Arc::new(ObjectKey::new("shop", "web"));
        let counts = metrics.of(&web, "1");
        counts.answered(StatusCode::OK, Duration::from_millis(7), 10);
        counts.answered(StatusCode::OK, Duration::from_secs(60), 0);
        metrics.of(&web, "1").answered(StatusCode::NOT_FOUND, Duration::from_millis(5), 2);
        counts.upstream_failed();
        let end = SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000);
        metrics.set_certificate_end(&"a.example".into(), Some(end));
        let text = metrics.render();
        let labels = "namespace=\"shop\",ingress=\"web\"";
        for expected in [
            format!("nginx_ingress_controller_requests{{{labels},status=\"2xx\"}} 2"),
            format!("nginx_ingress_controller_requests{{{labels},status=\"4xx\"}} 1"),
            format!("_request_duration_seconds_bucket{{{labels},le=\"0.005\"}} 1"),
            format!("_request_duration_seconds_bucket{{{labels},le=\"10\"}} 2"),
            format!("_request_duration_seconds_bucket{{{labels},le=\"+Inf\"}} 3"),
            format!("_request_duration_seconds_sum{{{labels}}} 60.012"),
            format!("_request_duration_seconds_count{{{labels}}} 3"),
            format!("skiff_ingress_sent_bytes_total{{{labels}}} 12"),
            format!("skiff_ingress_upstream_errors_total{{{labels}}} 1"),
            "_ssl_expire_time_seconds{host=\"a.example\"} 1800000000".to_owned(),
        ] {
            assert!(
                text.lines().any(|line| line.ends_with(&expected)),
                "{expected} not in\n{text}"
            );
        }
        metrics.forget(&web);
        assert!(!metrics.render().contains(labels));
    }

    #[test]
    fn each_object_has_its_own_responses_also_under_an_earlier_ones_name() {
        let metrics = Metrics::default();
        let respond = |namespace: &str, name: &str, uid: &str| {
            let counts = metrics.of(&Arc::new(ObjectKey::new(namespace, name)), uid);
            counts.answered(StatusCode::OK, Duration::ZERO, 0);
        };
        let requests = || Vec::from_iter(metrics.responses("shop").iter().map(|of| of.requests));
        (0..3).for_each(|_| respond("shop", "web", "1"));
        (0..2000).for_each(|number| respond("bank", &number.to_string(), "2"));
        assert_eq!(requests(), [3]);
        respond("shop", "web", "3");
        assert_eq!(requests(), [1]);
    }
}
