//! Collects the problems of a process's components. The kubelet publishes them as Node conditions,
//! and a server also records them for `skiff status`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use skiff_cluster::leadership::Ready;
use skiff_kit::metrics::{self, Registration};
use skiff_proto::node::conditions::{
    DNS_UNAVAILABLE, GATEWAY_PORT_UNAVAILABLE, INGRESS_UNAVAILABLE, POLICY_UNAVAILABLE,
    PROXY_UNAVAILABLE, Problems,
};
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

// The condition types. docs/status.md lists them.
pub const AUTOSCALER: &str = "ClusterAutoscalerFailing";
pub const CA_ROTATION: &str = "CARotationFailing";
pub const CERTIFICATES: &str = "CertificateRenewalFailing";
pub const CONTAINERD: &str = "ContainerRuntimeUnavailable";
pub const CONTROLLERS: &str = "ControllersUnavailable";
pub const DNS: &str = DNS_UNAVAILABLE;
pub const ENCRYPTION: &str = "SecretsEncryptionFailing";
pub const GATEWAY_PORT: &str = GATEWAY_PORT_UNAVAILABLE;
pub const HOST: &str = "HostRequirementsNotMet";
pub const IMAGE_IMPORT: &str = "ImageImportFailing";
pub const INGRESS: &str = INGRESS_UNAVAILABLE;
pub const KUBELET: &str = "KubeletUnavailable";
pub const MANIFESTS: &str = "ManifestsFailing";
pub const NETWORK_POLICY: &str = POLICY_UNAVAILABLE;
pub const POD_NETWORK: &str = "PodNetworkUnavailable";
pub const PROXY: &str = PROXY_UNAVAILABLE;
pub const SCHEDULER: &str = "SchedulerUnavailable";
pub const SERVER_NAME: &str = "ServerNameConflict";
pub const SNAPSHOTS: &str = "SnapshotsFailing";
pub const VIRTUAL_IP: &str = "VirtualIPUnavailable";

/// An error of a background task counts after this time, because the next attempt often succeeds.
const GRACE: Duration = Duration::from_secs(5);
const START_TIMEOUT: Duration = Duration::from_secs(120);
const MAX_MESSAGE_CHARS: usize = 1000;

/// A component's own message comes first, because it has the cause.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    Component,
    SlowStart,
}

#[derive(Clone)]
pub struct Conditions(Arc<State>);

struct State {
    messages: Mutex<BTreeMap<(&'static str, Source), String>>,
    current: watch::Sender<Problems>,
    _metrics: Registration,
}

impl Default for Conditions {
    fn default() -> Self {
        let (current, scraped) = watch::channel(Problems::new());
        let _metrics = metrics::register(move |page| {
            for kind in scraped.borrow().keys() {
                let help = "1 while a built-in component cannot do its job.";
                page.gauge("skiff_component_failing", help, &[("condition", *kind)], 1);
            }
        });
        Self(Arc::new(State { messages: Mutex::default(), current, _metrics }))
    }
}

impl Conditions {
    pub fn subscribe(&self) -> watch::Receiver<Problems> {
        self.0.current.subscribe()
    }

    /// Reports a problem at once. For the components that carry traffic.
    pub fn follow(&self, kind: &'static str, problem: watch::Receiver<Option<String>>) {
        skiff_kit::spawn(self.clone().forward(kind, problem, Duration::ZERO));
    }

    /// Reports what a background task sends, if it lasts.
    pub fn sender(&self, kind: &'static str) -> watch::Sender<Option<String>> {
        let (sender, problem) = watch::channel(None);
        skiff_kit::spawn(self.clone().forward(kind, problem, GRACE));
        sender
    }

    /// Reports a component that neither calls nor drops the returned callback in time.
    pub fn watch_start(&self, kind: &'static str, ready: Ready) -> Ready {
        let (starting, mut ended) = oneshot::channel::<()>();
        let conditions = self.clone();
        skiff_kit::spawn(async move {
            if timeout(START_TIMEOUT, &mut ended).await.is_err() {
                let seconds = START_TIMEOUT.as_secs();
                let message = format!("the component is still starting after {seconds} seconds");
                conditions.set(kind, Source::SlowStart, Some(message));
                let _ = ended.await;
                conditions.set(kind, Source::SlowStart, None);
            }
        });
        Box::new(move || {
            drop(starting);
            ready();
        })
    }

    /// Gets the error of each attempt to renew certificates, or `None`.
    pub fn on_renewal(&self, count_failure: fn()) -> impl Fn(Option<&anyhow::Error>) + use<> {
        let problem = self.sender(CERTIFICATES);
        move |error: Option<&anyhow::Error>| {
            if error.is_some() {
                count_failure();
            }
            problem
                .send_replace(error.map(|error| format!("cannot renew certificates: {error:#}")));
        }
    }

    /// The last problem outlives its sender, because a component that stops has not recovered.
    async fn forward(
        self,
        kind: &'static str,
        mut problem: watch::Receiver<Option<String>>,
        grace: Duration,
    ) {
        while problem.wait_for(Option::is_some).await.is_ok() {
            let _ = timeout(grace, async { problem.wait_for(Option::is_none).await.is_ok() }).await;
            loop {
                let message = problem.borrow_and_update().clone();
                let has_ended = message.is_none();
                self.set(kind, Source::Component, message);
                if has_ended {
                    break;
                }
                if problem.changed().await.is_err() {
                    return;
                }
            }
        }
    }

    fn set(&self, kind: &'static str, source: Source, message: Option<String>) {
        let mut messages = self.0.messages.lock();
        match message {
            Some(message) => messages.insert((kind, source), one_line(&message)),
            None => messages.remove(&(kind, source)),
        };
        let mut new = Problems::new();
        for ((kind, _), message) in messages.iter() {
            new.entry(*kind).or_insert_with(|| message.clone());
        }
        self.0.current.send_if_modified(|current| std::mem::replace(current, new) != *current);
    }
}

/// Everyone who may read Nodes sees the result.
fn one_line(message: &str) -> String {
    let message = skiff_kit::redact::urls(message).replace(char::is_control, " ");
    message.chars().take(MAX_MESSAGE_CHARS).collect()
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    async fn after(conditions: &Conditions, time: Duration) -> Vec<String> {
        sleep(time + Duration::from_millis(100)).await;
        let current = conditions.subscribe().borrow().clone();
        current.iter().map(|(kind, message)| format!("{kind}: {message}")).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn only_an_error_that_lasts_is_reported() {
        let conditions = Conditions::default();
        let (problem, seen) = (conditions.sender(SNAPSHOTS), conditions.subscribe());
        problem.send_replace(Some("once".into()));
        sleep(GRACE / 2).await;
        problem.send_replace(None);
        sleep(GRACE).await;
        assert!(!seen.has_changed().expect("a sender"));

        problem.send_replace(Some("cannot reach https://me:secret@s3.test/\nagain".into()));
        let expected = ["SnapshotsFailing: cannot reach https://xxxxx@s3.test/ again"];
        assert_eq!(after(&conditions, GRACE).await, expected);
        assert!(metrics::text().contains("{condition=\"SnapshotsFailing\"} 1"));
        problem.send_replace(None);
        assert!(after(&conditions, Duration::ZERO).await.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_component_that_does_not_start_is_reported_with_the_best_cause() {
        let conditions = Conditions::default();
        conditions.watch_start(INGRESS, Box::new(|| ()))();
        drop(conditions.watch_start(SCHEDULER, Box::new(|| ())));
        let ready = conditions.watch_start(DNS, Box::new(|| ()));
        let slow = ["DNSUnavailable: the component is still starting after 120 seconds"];
        assert_eq!(after(&conditions, START_TIMEOUT).await, slow);

        let problem = watch::Sender::new(Some("no port".to_owned()));
        conditions.follow(DNS, problem.subscribe());
        assert_eq!(after(&conditions, Duration::ZERO).await, ["DNSUnavailable: no port"]);
        problem.send_replace(None);
        ready();
        assert!(after(&conditions, Duration::ZERO).await.is_empty());
    }
}
