//! The kubelet's own metrics, for `/metrics`, with upstream's names. They are statics, so that
//! recording one takes a single line.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicIsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Instant, SystemTime};

use parking_lot::Mutex;
use skiff_kit::metrics::{Counter, CounterVec, HistogramVec, Page, process};
use skiff_kit::tls::Live;
use skiff_proto::model::{ContainerStatus, Pod, PodStatus, is_terminal_phase};

use crate::host::cgroup::CGROUP_OPERATIONS;
use crate::ports::{InventoryEntry, Phase};

/// For operations that take from milliseconds to many minutes, such as those that pull images.
const WIDE_BUCKETS: &[f64] = &[
    0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 120.0, 300.0, 600.0,
    1800.0,
];

pub static EVICTIONS: CounterVec<1> =
    CounterVec::new("kubelet_evictions", "Pods evicted, by signal.", ["eviction_signal"]);
pub static POD_SYNCS: HistogramVec<1> = HistogramVec::new(
    "kubelet_pod_worker_duration_seconds",
    "Duration of one pod sync.",
    ["operation_type"],
    WIDE_BUCKETS,
);
static POD_STARTS: HistogramVec<0> = HistogramVec::new(
    "kubelet_pod_start_duration_seconds",
    "Time from when the kubelet first sees a pod until it runs.",
    [],
    WIDE_BUCKETS,
);
static TERMINATIONS: CounterVec<3> = CounterVec::new(
    "kubelet_terminated_containers_total",
    "Containers that have terminated.",
    ["container_type", "exit_code", "reason"],
);
static RUNTIME_OPERATIONS: CounterVec<1> = CounterVec::new(
    "kubelet_runtime_operations_total",
    "Container runtime operations.",
    ["operation_type"],
);
static RUNTIME_ERRORS: CounterVec<1> = CounterVec::new(
    "kubelet_runtime_operations_errors_total",
    "Container runtime operations that failed.",
    ["operation_type"],
);
static RUNTIME_DURATIONS: HistogramVec<1> = HistogramVec::new(
    "kubelet_runtime_operations_duration_seconds",
    "Duration of container runtime operations.",
    ["operation_type"],
    WIDE_BUCKETS,
);
static STORAGE_OPERATIONS: HistogramVec<3> = HistogramVec::new(
    "storage_operation_duration_seconds",
    "Duration of volume operations.",
    ["operation_name", "status", "volume_plugin"],
    WIDE_BUCKETS,
);
/// The volumes that pods need, and those that are mounted.
static VOLUMES: [AtomicIsize; 2] = [AtomicIsize::new(0), AtomicIsize::new(0)];

/// A server's own kubelet has no client certificate.
pub static CLIENT_CERTIFICATE: CertificateMetrics = CertificateMetrics::new(
    "kubelet_certificate_manager_client_ttl_seconds",
    "kubelet_certificate_manager_client_expiration_renew_errors",
);
pub static SERVING_CERTIFICATE: CertificateMetrics = CertificateMetrics::new(
    "kubelet_certificate_manager_server_ttl_seconds",
    "kubelet_server_expiration_renew_errors",
);

/// Runs and records a runtime operation. `operation` is the name that upstream gives its CRI call.
pub async fn runtime_operation<T, E>(
    operation: &str,
    call: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    RUNTIME_OPERATIONS.add([operation], 1);
    let _timer = RUNTIME_DURATIONS.timer([operation]);
    let result = call.await;
    RUNTIME_ERRORS.add([operation], u64::from(result.is_err()));
    result
}

/// Runs and records an operation of a volume plugin.
pub fn storage_operation<T, E>(
    operation: &str,
    plugin: &str,
    call: impl FnOnce() -> Result<T, E>,
) -> Result<T, E> {
    let start = Instant::now();
    let result = call();
    let status = if result.is_ok() { "success" } else { "fail-unknown" };
    STORAGE_OPERATIONS.observe([operation, status, plugin], start.elapsed());
    result
}

/// One pod's part in the metrics, for as long as its worker lives.
pub struct PodMetrics {
    first_seen: Instant,
    /// What it has added to `VOLUMES`.
    volumes: Cell<[isize; 2]>,
}

impl Default for PodMetrics {
    fn default() -> Self {
        Self { first_seen: Instant::now(), volumes: Cell::default() }
    }
}

impl PodMetrics {
    /// Call this with each new status. `mounted` is the number of the pod's mounted volumes.
    pub fn update(&self, pod: &Pod, previous: &PodStatus, status: &PodStatus, mounted: usize) {
        if matches!(previous.phase.as_str(), "" | "Pending") && status.phase == "Running" {
            POD_STARTS.observe([], self.first_seen.elapsed());
        }
        let count = |kind, of: fn(&PodStatus) -> &[ContainerStatus]| {
            count_terminations(&TERMINATIONS, kind, of(previous), of(status));
        };
        count("container", |status| &status.container_statuses);
        count("init_container", |status| &status.init_container_statuses);
        count("ephemeral_container", |status| &status.ephemeral_container_statuses);
        match status.phase.as_str() {
            phase if is_terminal_phase(phase) => self.set_volumes([0, 0]),
            _ => self.set_volumes([pod.spec.volumes.len() as isize, mounted as isize]),
        }
    }

    fn set_volumes(&self, new: [isize; 2]) {
        for ((total, old), new) in VOLUMES.iter().zip(self.volumes.replace(new)).zip(new) {
            total.fetch_add(new - old, Relaxed);
        }
    }
}

impl Drop for PodMetrics {
    fn drop(&mut self) {
        self.set_volumes([0, 0]);
    }
}

/// A container that restarts at once appears only in `lastState`.
fn count_terminations(
    counter: &CounterVec<3>,
    kind: &str,
    previous: &[ContainerStatus],
    current: &[ContainerStatus],
) {
    for new in current {
        let old = previous.iter().filter(|old| old.name == new.name);
        let mut counted =
            old.flat_map(|old| [&old.state.terminated, &old.last_state.terminated]).flatten();
        if let Some(exit) = new.state.terminated.as_ref().or(new.last_state.terminated.as_ref())
            && !counted.any(|old| old.container_id == exit.container_id)
        {
            counter.add([kind, &exit.exit_code.to_string(), &exit.reason], 1);
        }
    }
}

pub struct CertificateMetrics {
    ttl_name: &'static str,
    errors_name: &'static str,
    certificate: Mutex<Option<Arc<Live>>>,
    pub renewal_errors: Counter,
}

impl CertificateMetrics {
    const fn new(ttl_name: &'static str, errors_name: &'static str) -> Self {
        Self {
            ttl_name,
            errors_name,
            certificate: Mutex::new(None),
            renewal_errors: Counter::new(),
        }
    }

    /// Reports this certificate from now on, through its renewals.
    pub fn track(&self, certificate: &Arc<Live>) {
        *self.certificate.lock() = Some(certificate.clone());
    }

    fn write(&self, page: &mut Page) {
        let certificate = self.certificate.lock().clone();
        let Some(certificate) = certificate else { return };
        if let Ok(expiry) = skiff_kit::pki::expires_at(&certificate.pem().cert_pem) {
            let ttl = expiry.duration_since(SystemTime::now()).unwrap_or_default();
            page.gauge(self.ttl_name, "Time until the certificate expires.", &[], ttl.as_secs());
        }
        let errors = self.renewal_errors.get();
        page.counter(self.errors_name, "Failed attempts to renew the certificate.", &[], errors);
    }
}

/// Everything on `/metrics` except volume usage. Blocking.
pub fn text(node: &str, inventory: &[InventoryEntry]) -> String {
    let mut page = Page::default();
    process::write(&mut page);
    page.gauge("kubelet_node_name", "Always 1. The label names the node.", &[("node", node)], 1);
    let sandboxes = inventory.iter().filter(|e| e.container.is_none() && e.phase == Phase::Running);
    let pods: BTreeSet<_> = sandboxes.map(|sandbox| &sandbox.pod.uid).collect();
    page.gauge("kubelet_running_pods", "Pods with a running sandbox.", &[], pods.len());
    for (state, phase) in
        [("created", Phase::Created), ("running", Phase::Running), ("exited", Phase::Exited)]
    {
        let count = inventory.iter().filter(|e| e.container.is_some() && e.phase == phase).count();
        let labels = [("container_state", state)];
        page.gauge("kubelet_running_containers", "Containers, by state.", &labels, count);
    }
    for (state, total) in ["desired_state_of_world", "actual_state_of_world"].iter().zip(&VOLUMES) {
        let help = "Volumes that pods need, and those that are mounted.";
        page.gauge("volume_manager_total_volumes", help, &[("state", state)], total.load(Relaxed));
    }
    for counter in [&EVICTIONS, &RUNTIME_OPERATIONS, &RUNTIME_ERRORS] {
        counter.write(&mut page);
    }
    for histogram in [&CGROUP_OPERATIONS, &POD_SYNCS, &RUNTIME_DURATIONS] {
        histogram.write(&mut page);
    }
    POD_STARTS.write(&mut page);
    TERMINATIONS.write(&mut page);
    STORAGE_OPERATIONS.write(&mut page);
    CLIENT_CERTIFICATE.write(&mut page);
    SERVING_CERTIFICATE.write(&mut page);
    let help = "Panics that were caught and logged.";
    page.counter("skiff_panics_total", help, &[], skiff_kit::panics::count());
    page.text()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_termination_counts_once() {
        let (counter, mut previous) = (CounterVec::new("n", "", ["t", "c", "r"]), Vec::new());
        for (field, id) in [("state", "a"), ("state", "a"), ("lastState", "a"), ("lastState", "b")]
        {
            let exit = serde_json::json!({"exitCode": 139, "reason": "Error", "containerID": id});
            let statuses = serde_json::json!([{"name": "app", field: {"terminated": exit}}]);
            let current: Vec<_> = serde_json::from_value(statuses).expect("statuses");
            count_terminations(&counter, "container", &previous, &current);
            previous = current;
        }
        let mut page = Page::default();
        counter.write(&mut page);
        assert!(page.text().contains(r#"n{t="container",c="139",r="Error"} 2"#));
    }
}
