//! The endpoints of a Service as a hop, and what is wrong with its other pods. Pure.

use std::collections::{BTreeMap, BTreeSet};

use skiff_proto::int_or_string::IntOrString;
use skiff_proto::model::{Event, Pod, Probe, Service, ServicePort};
use skiff_proto::phrases::kubelet::ProbeFailure;

use super::packet::socket;
use super::story::{End, Hop, count};
pub use crate::checks::endpoints::Endpoint;

/// What keeps a pod from being an endpoint, in the words for one and for several of them.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct NotReady {
    one: &'static str,
    many: &'static str,
    detail: String,
}

impl NotReady {
    fn new(one: &'static str, many: &'static str, detail: impl Into<String>) -> Self {
        Self { one, many, detail: detail.into() }
    }

    fn told(&self, pods: usize) -> String {
        let words = if pods == 1 { self.one } else { self.many };
        let colon = if self.detail.is_empty() { "" } else { ": " };
        format!("{words}{colon}{}", self.detail)
    }
}

/// The pods that a Service selects, each with what keeps it from being a ready endpoint.
pub fn selected<'a>(
    service: &Service,
    pods: &'a [Pod],
    events: &[Event],
    endpoints: &[Endpoint],
) -> Vec<(&'a Pod, Option<NotReady>)> {
    let selector = &service.spec.selector;
    let wanted = |pod: &&Pod| {
        let labels = &pod.metadata.labels;
        !selector.is_empty() && selector.iter().all(|(key, value)| labels.get(key) == Some(value))
    };
    let ready: BTreeSet<_> =
        endpoints.iter().filter(|of| !of.is_draining).map(|of| &of.pod).collect();
    let reason =
        |pod: &Pod| why_not_ready(pod, events).filter(|_| !ready.contains(&pod.metadata.name));
    pods.iter().filter(wanted).map(|pod| (pod, reason(pod))).collect()
}

fn why_not_ready(pod: &Pod, events: &[Event]) -> Option<NotReady> {
    let status = &pod.status;
    let condition = |name: &str| status.conditions.iter().find(|c| c.type_ == name);
    if pod.metadata.deletion_timestamp.is_some() {
        return Some(NotReady::new("is being deleted", "are being deleted", ""));
    }
    if status.has_ended() {
        return Some(NotReady::new("has terminated", "have terminated", status.reason.clone()));
    }
    if let Some(scheduled) = condition("PodScheduled").filter(|c| c.status == "False") {
        let (one, many) = ("is not scheduled", "are not scheduled");
        return Some(NotReady::new(one, many, scheduled.message.clone()));
    }
    let statuses = status.init_container_statuses.iter().chain(&status.container_statuses);
    for container in statuses {
        if let Some(waiting) = &container.state.waiting
            && !matches!(&*waiting.reason, "" | "PodInitializing")
        {
            let (one, many) = ("is not running", "are not running");
            return Some(NotReady::new(one, many, waiting.reason.clone()));
        }
    }
    if status.is_ready() {
        return None;
    }
    let unready = status.container_statuses.iter().find(|container| !container.ready);
    let probed = unready.and_then(|status| {
        let container = pod.spec.containers.iter().find(|c| c.name == status.name)?;
        container.readiness_probe.as_ref()
    });
    if let Some(probe) = probed {
        let (one, many) = ("fails its readiness probe", "fail their readiness probe");
        return Some(NotReady::new(one, many, failure(pod, probe, events)));
    }
    let message = condition("Ready").map(|ready| ready.message.clone()).unwrap_or_default();
    Some(NotReady::new("is not ready", "are not ready", message))
}

/// `HTTP 503 from :8080/healthz`
fn failure(pod: &Pod, probe: &Probe, events: &[Event]) -> String {
    let own = events.iter().filter(|event| event.involved_object.uid == pod.metadata.uid);
    let failures = own.filter_map(|event| {
        Some((event.last_timestamp, ProbeFailure::parse(&event.message, "readiness")?))
    });
    let last = failures.max_by_key(|(time, _)| *time).map(|(_, failure)| failure);
    let message = last.map(ProbeFailure::output).unwrap_or_default();
    let asked = match (&probe.http_get, &probe.tcp_socket, &probe.exec) {
        (Some(http), ..) => format!(":{}{}", http.port, http.path),
        (_, Some(tcp), _) => format!(":{}", tcp.port),
        (.., Some(exec)) => exec.command.join(" "),
        _ => String::new(),
    };
    match last.and_then(ProbeFailure::http_status) {
        Some(code) => format!("HTTP {code} from {asked}"),
        None if message.is_empty() => format!("no response from {asked}"),
        None => format!("{asked}: {}", message.lines().next().unwrap_or_default()),
    }
}

/// A pod that should be an endpoint, and is none.
pub fn missing(pod: &Pod, reason: Option<&NotReady>) -> End {
    End {
        name: pod.metadata.name.clone(),
        address: pod.status.pod_ip.clone(),
        node: pod.spec.node_name.clone(),
        reached: false,
        why: reason.map_or_else(|| "is not an endpoint yet".to_owned(), |reason| reason.told(1)),
    }
}

/// The stage, as people read it.
pub fn hop(service: &Service, taking: &[Endpoint], selected: &[(&Pod, Option<NotReady>)]) -> Hop {
    let line = |endpoint: &Endpoint| {
        let who = match &*endpoint.pod {
            "" if service.selects_ingress() => "the ingress",
            "" => "no pod",
            pod => pod,
        };
        let node = if endpoint.node.is_empty() { "?" } else { &endpoint.node };
        format!("{who}  {}  on node {node}", socket(&endpoint.address, endpoint.port))
    };
    let waiting = selected.iter().filter_map(|(pod, reason)| {
        Some(format!("{}  {}", pod.metadata.name, reason.as_ref()?.told(1)))
    });
    let all = selected.len().max(taking.len());
    let says = format!("traffic goes to {} of {}", taking.len(), count(all, "endpoint"));
    let object = format!("EndpointSlices of {}", service.metadata.name);
    Hop::new("endpoints", object, says)
        .with(taking.iter().map(line).chain(waiting))
        .passing(!taking.is_empty())
}

/// Why a Service has nobody who answers.
pub fn why_none(
    service: &Service,
    port: &ServicePort,
    selected: &[(&Pod, Option<NotReady>)],
) -> String {
    let name = &service.metadata.name;
    if service.spec.selector.is_empty() {
        return format!("Service {name} has no selector and no manually created endpoints");
    }
    if selected.is_empty() && service.selects_ingress() {
        return format!("Service {name} has no endpoint: no node's ingress is ready on this port");
    }
    if selected.is_empty() {
        let labels: Vec<String> =
            service.spec.selector.iter().map(|(key, value)| format!("{key}={value}")).collect();
        let labels = labels.join(",");
        return format!("Service {name} has no endpoint: no pod has the labels {labels}");
    }
    let mut groups: BTreeMap<&NotReady, usize> = BTreeMap::new();
    for reason in selected.iter().filter_map(|(_, reason)| reason.as_ref()) {
        *groups.entry(reason).or_default() += 1;
    }
    if groups.is_empty() {
        let port = match &port.target_port {
            Some(IntOrString::String(named)) => format!("its pods have no port named {named}"),
            _ => "its pods have just become ready, or the controllers are not running".to_owned(),
        };
        return format!("Service {name} has no ready endpoint: {port}");
    }
    let told = groups
        .iter()
        .map(|(reason, pods)| format!("{} {}", count(*pods, "pod"), reason.told(*pods)));
    format!("Service {name} has no ready endpoint: {}", told.collect::<Vec<_>>().join("; "))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn read<T: serde::de::DeserializeOwned>(value: Value) -> T {
        serde_json::from_value(value).expect("an object")
    }

    fn service() -> Service {
        read(json!({"metadata": {"name": "web"}, "spec": {
            "selector": {"app": "web"}, "ports": [{"port": 80, "targetPort": "http"}]}}))
    }

    fn pod(name: &str, status: Value) -> Pod {
        let probe = json!({"httpGet": {"port": 8080, "path": "/healthz"}});
        read(json!({"metadata": {"name": name, "uid": name, "labels": {"app": "web"}},
            "spec": {"containers": [{"name": "c", "readinessProbe": probe}]}, "status": status}))
    }

    #[track_caller]
    fn check(pods: &[Pod], expected: &str) {
        let event = |pod: &Pod| {
            read(json!({"involvedObject": {"uid": pod.metadata.uid}, "reason": "Unhealthy",
                "message": "Readiness probe failed: HTTP probe failed with statuscode: 503"}))
        };
        let events: Vec<Event> = pods.iter().map(event).collect();
        let service = service();
        let selected = selected(&service, pods, &events, &[]);
        assert_eq!(why_none(&service, &service.spec.ports[0], &selected), expected);
    }

    #[test]
    fn the_reason_is_told_in_one_sentence() {
        check(&[], "Service web has no endpoint: no pod has the labels app=web");
        let unready = json!({"phase": "Running", "containerStatuses": [{"name": "c", "ready": false}],
            "conditions": [{"type": "Ready", "status": "False"}]});
        check(
            &[pod("a", unready.clone()), pod("b", unready.clone())],
            "Service web has no ready endpoint: 2 pods fail their readiness probe: HTTP 503 from :8080/healthz",
        );
        let pulling = json!({"phase": "Pending", "containerStatuses": [
            {"name": "c", "state": {"waiting": {"reason": "ImagePullBackOff"}}}]});
        check(
            &[pod("a", unready), pod("b", pulling)],
            "Service web has no ready endpoint: 1 pod fails its readiness probe: HTTP 503 from :8080/healthz; \
             1 pod is not running: ImagePullBackOff",
        );
        let ready =
            json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]});
        check(
            &[pod("a", ready)],
            "Service web has no ready endpoint: its pods have no port named http",
        );
    }
}
