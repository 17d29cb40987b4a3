//! The connections and lookups that the nodes saw fail.
//!
//! A restriction may be intended, and programs try names that they do not need. So a record is only
//! a warning, unless something shows that the workload fails because of it.

use serde_json::Value;
use skiff_proto::model::{DroppedConnection, FailedLookup, FilteredPod, Records, RouteResponses};
use skiff_proto::resource::{NETWORK_POLICIES, NODES, PODS, SERVICES};

use super::logs::complaint;
use super::references::{is_similar, join, missing, namesakes, stub};
use super::{Cause, Facts, Finding, dependency, local, policy, service};
use crate::fields::{ago, backends, is_ready, items, name, namespace, selects, text};

/// A running program that still retries has tried again within this time.
const RECENT_SECONDS: u64 = 180;
const MAX_FINDINGS: usize = 4;

fn records<'a>(facts: Facts<'a>, object: &Value) -> Option<&'a Records> {
    let records = facts.records(namespace(object), Records::CONNECTIONS)?;
    facts.checked("dropped connections and failed lookups");
    let node = object["spec"]["nodeName"].as_str();
    for failure in records.unavailable.iter().filter(|failure| Some(&*failure.node) == node) {
        facts.unchecked::<()>(format!("the records of node {}: {}", failure.node, failure.message));
    }
    Some(records)
}

/// What has failed for a pod. Of a ready pod, only what is recent.
pub fn of_pod(facts: Facts<'_>, pod: &Value) -> Vec<Finding> {
    let Some(records) = records(facts, pod) else { return Vec::new() };
    let max_age = if is_ready(pod) { RECENT_SECONDS } else { u64::MAX };
    let is_own = |there: &str, other: &str| there == namespace(pod) && other == name(pod);
    let drops = records.drops.iter().filter(|drop| drop.age_seconds <= max_age);
    let drops = drops.filter(|drop| is_own(&drop.from.namespace, &drop.from.pod));
    let lookups = records.lookups.iter().rev().filter(|lookup| lookup.age_seconds <= max_age);
    // Programs look up their own name, and probe for a cloud's metadata server.
    let lookups = lookups.filter(|lookup| {
        is_own(&lookup.namespace, &lookup.pod)
            && lookup.name != name(pod)
            && !matches!(&*lookup.name, "metadata" | "metadata.google.internal" | "wpad")
    });
    let filtered = records.filtered.iter().filter(|of| is_own(&of.namespace, &of.pod));
    let findings = filtered.map(|of| foreign_address(pod, of));
    let findings = findings.chain(drops.map(|drop| dropped(facts, drop)));
    findings
        .chain(lookups.map(|lookup| unresolved(facts, pod, lookup)))
        .take(MAX_FINDINGS)
        .collect()
}

/// For ready pods with the same template. It only warns unless a pod's log shows a failure.
pub fn of_ready_pods(facts: Facts<'_>, pods: &[&Value]) -> Option<Finding> {
    let (pod, causes) =
        pods.iter().map(|pod| (*pod, of_pod(facts, pod))).find(|(_, causes)| !causes.is_empty())?;
    let Some(log) = complaint(facts, pod) else {
        causes.into_iter().for_each(|cause| facts.warn(cause));
        return None;
    };
    let finding = Cause::Dependency.at(pod, "has connections that fail");
    Some(Finding { log: Some(log), ..finding }.because(causes))
}

/// The recent drops that `is_wanted` selects, as a failure if a sender's log shows one.
fn of_senders(
    facts: Facts<'_>,
    object: &Value,
    is_wanted: impl Fn(&DroppedConnection) -> bool,
) -> Option<Finding> {
    let drops = records(facts, object)?.drops.iter();
    let drops = drops.filter(|drop| drop.age_seconds <= RECENT_SECONDS && is_wanted(drop));
    drops.take(MAX_FINDINGS).find_map(|drop| {
        let sender = facts.quiet().find(&PODS, &drop.from.namespace, &drop.from.pod);
        if sender.is_some_and(|pod| !is_ready(pod) || complaint(facts, pod).is_some()) {
            return Some(dropped(facts, drop));
        }
        facts.warn(dropped(facts, drop));
        None
    })
}

pub fn of_policy(facts: Facts<'_>, policy: &Value) -> Option<Finding> {
    of_senders(facts, policy, |drop| {
        let isolated = if drop.egress { &drop.from } else { &drop.to };
        isolated.namespace == namespace(policy)
            && drop.policies.iter().any(|own| own == name(policy))
    })
}

pub fn of_service(facts: Facts<'_>, object: &Value) -> Option<Finding> {
    // Without a policy nothing is dropped, and most namespaces have none.
    facts.each(&NETWORK_POLICIES, namespace(object)).next()?;
    let endpoints = service::ready_endpoints(facts, object, &Value::Null);
    of_senders(facts, object, |drop| {
        endpoints.iter().any(|to| to.address == drop.to.address && to.port == drop.port)
    })
}

/// Whether a connection of a pod was dropped: one that it opened, or else one to it.
pub fn has_drop(facts: Facts<'_>, pod: &Value, is_sender: bool, port: u16) -> bool {
    let mut drops = records(facts, pod).into_iter().flat_map(|records| &records.drops);
    drops.any(|drop| {
        let end = if is_sender { &drop.from } else { &drop.to };
        end.namespace == namespace(pod) && end.pod == name(pod) && drop.port == port
    })
}

fn dropped(facts: Facts<'_>, drop: &DroppedConnection) -> Finding {
    let (facts, DroppedConnection { from, to, port, protocol, .. }) = (facts.quiet(), drop);
    let isolated = if drop.egress { from } else { to };
    let [sender, receiver] = [from, to].map(|end| facts.find(&PODS, &end.namespace, &end.pod));
    let label = |end: &skiff_proto::model::ConnectionEnd| match &*end.pod {
        "" => end.address.clone(),
        pod if end.namespace == isolated.namespace => format!("pod {pod}"),
        pod => format!("pod {}/{pod}", end.namespace),
    };
    let services = receiver.iter().flat_map(|pod| {
        facts.each(&SERVICES, &to.namespace).filter(|service| selects(service, pod)).take(1)
    });
    let behind: String = services.map(|service| format!(" of Service {}", name(service))).collect();
    let seen = format!(
        "The node has dropped {} packet{} from {} to {}{behind}, the latest {}.",
        drop.packets,
        if drop.packets == 1 { "" } else { "s" },
        label(from),
        label(to),
        ago(drop.age_seconds)
    );
    let is_dns = drop.egress && *port == 53 && to.pod.is_empty();
    let explained = match (sender, receiver) {
        (Some(sender), _) if is_dns => policy::blocks_dns(facts, sender),
        (Some(sender), Some(pod)) => {
            policy::blocks_client(facts, sender, service::Endpoint { pod, port: *port, protocol })
        }
        (Some(sender), None) if drop.egress => {
            policy::blocks_egress(facts, sender, *port, protocol)
        }
        _ => None,
    };
    let finding = explained.unwrap_or_else(|| {
        let policy = drop.policies.first().map_or("", String::as_str);
        let policy = stub(&NETWORK_POLICIES, "NetworkPolicy", &isolated.namespace, policy);
        let direction = if drop.egress { "egress" } else { "ingress" };
        Cause::PolicyBlocked
            .at(&policy, format!("blocks connections to port {port}/{protocol}"))
            .fix(format!("Add an {direction} rule that allows them."))
    });
    finding.evidence([seen])
}

fn foreign_address(pod: &Value, filtered: &FilteredPod) -> Finding {
    let packets = filtered.packets;
    let plural = if packets == 1 { "" } else { "s" };
    Cause::PolicyBlocked
        .at(pod, "sends or receives packets for an address that is not its own")
        .evidence([format!(
            "The node's source address check has dropped {packets} packet{plural} at its interface."
        )])
        .fix(format!(
            "If it routes for other addresses, as a VPN gateway does, an administrator can exempt its namespace: `{}`. The pods there can then impersonate any pod.",
            crate::advice::allow_pod_routing(namespace(pod))
        ))
}

fn unresolved(facts: Facts<'_>, pod: &Value, lookup: &FailedLookup) -> Finding {
    let (facts, host, here) = (facts.quiet(), &*lookup.name, namespace(pod));
    let seen =
        format!("{} queries have failed, the latest {}.", lookup.queries, ago(lookup.age_seconds));
    if let Some((secret, key)) = lookup.secret_key.split_once('/') {
        if key == FailedLookup::ANY_KEY {
            let summary = format!("cannot resolve a host name that may be from Secret {secret}");
            let hidden = "The name is hidden, because it resembles one of the Secret's values, or the Secret was written or deleted after the pod was created.";
            return Cause::Unresolved.at(pod, summary).evidence([&*seen, hidden]).fix(
                "If you have corrected the Secret, replace the pod. Otherwise look for the name in the pod's log.",
            );
        }
        let summary = format!("cannot resolve the host name in the key {key} of Secret {secret}");
        let finding = Cause::Unresolved.at(pod, summary).evidence([seen]);
        let services = join(facts.each(&SERVICES, here).map(name));
        return finding
            .evidence([format!("The Services in its namespace are: {services}.")])
            .evidence(
                lookup.server_failure.then_some("The node's upstream DNS servers did not respond."),
            )
            .fix("Correct the name in the Secret and restart the pod, or create its Service.");
    }
    let finding =
        Cause::Unresolved.at(pod, format!("cannot resolve the name {host}")).evidence([seen]);
    if let Some(foreign) = local::unreachable_host(facts, pod, host, None) {
        return foreign;
    }
    if let Some(cause) = unnamed_pod(facts, here, host) {
        return finding.because([cause]);
    }
    if let Some((there, wanted)) = dependency::service_of(facts, here, host) {
        let cause = service::backend(facts.deeper(), there, wanted, &Value::Null);
        return match cause.filter(|_| facts.depth < dependency::MAX_DEPTH) {
            Some(cause) => finding.because([cause]),
            None => finding.fix("Correct the name. A pod has a name below a Service only if the Service is headless, and the pod is ready and has that hostname and subdomain."),
        };
    }
    // Such as db-0.db, or a Service's name with another cluster's domain.
    let mut labels = host.split('.').take(2);
    let meant = labels.find(|label| facts.find(&SERVICES, here, label).is_some());
    let elsewhere = || {
        let wanted = host.split('.').next()?;
        missing(facts, &SERVICES, "Service", here, wanted)?;
        namesakes(facts, &SERVICES, here, wanted).into_iter().next()
    };
    if let Some(meant) = meant {
        return finding.evidence([format!("Its namespace has the Service {meant}.")]).fix(
            "Use SERVICE.NAMESPACE.svc and the cluster's domain. POD.SERVICE needs a headless Service that the pod's subdomain or serviceName names.",
        );
    } else if let Some(hint) = elsewhere() {
        return finding
            .evidence([hint])
            .fix("Use SERVICE.NAMESPACE, with the Service's namespace.");
    }
    let node = facts.find(&NODES, "", &lookup.node).cloned();
    let node = node.unwrap_or_else(|| stub(&NODES, "Node", "", &lookup.node));
    match lookup.server_failure {
        true => finding.because([Cause::UpstreamDns
            .at(&node, "gets no answer from its upstream DNS servers")
            .fix("Check the nameservers in the node's resolv.conf and in the ConfigMap kube-system/skiff-dns, and that the node can reach them.")]),
        false => finding.evidence(facts.each(&SERVICES, here).map(name).find(|other| is_similar(other, host)).map(|other| format!("Service {other} has a similar name.")))
            .fix("Correct the name. If only your own DNS server knows it, add a stub domain to the ConfigMap kube-system/skiff-dns."),
    }
}

/// Why a name such as `db-0.db` does not lead to that pod.
fn unnamed_pod(facts: Facts<'_>, here: &str, host: &str) -> Option<Finding> {
    let mut labels = host.split('.');
    let (hostname, wanted, there) = (labels.next()?, labels.next()?, labels.next().unwrap_or(here));
    let service = facts.find(&SERVICES, there, wanted)?;
    let pod = facts
        .each(&PODS, there)
        .find(|pod| pod["spec"]["hostname"] == hostname || name(pod) == hostname)?;
    let subdomain = text(pod, &["spec", "subdomain"]);
    Some(if subdomain != wanted {
        let has = if subdomain.is_empty() {
            "no subdomain".to_owned()
        } else {
            format!("the subdomain {subdomain}")
        };
        Cause::InvalidSetting.at(pod, format!("has {has}, so it has no name below the Service {wanted}"))
            .fix(format!("Set its StatefulSet's serviceName, or else its hostname and subdomain, for {wanted}. That needs a new StatefulSet or pod."))
    } else if service["spec"]["clusterIP"] != "None" {
        Cause::InvalidSetting
            .at(service, "is not headless, so its pods have no names")
            .fix("Create it again with clusterIP: None.")
    } else if !is_ready(pod) && service["spec"]["publishNotReadyAddresses"] != true {
        Cause::NoEndpoints.at(service, format!("has no name for the pod {}, which is not ready", name(pod)))
            .fix("If the pods must find each other to become ready, set publishNotReadyAddresses: true.")
    } else {
        return None;
    })
}

/// The share of errors among the responses of an Ingress or a route.
pub fn of_route(facts: Facts<'_>, route: &Value) -> Option<Finding> {
    let all = facts.quiet().records(namespace(route), Records::CONNECTIONS)?.responses.iter();
    let own = all.filter(|of| of.name == name(route) && route["kind"] == of.kind);
    let sum = own.fold(RouteResponses::default(), |sum, of| RouteResponses {
        requests: sum.requests + of.requests,
        client_errors: sum.client_errors + of.client_errors,
        server_errors: sum.server_errors + of.server_errors,
        last_client_error: sum.last_client_error.max(of.last_client_error),
        last_server_error: sum.last_server_error.max(of.last_server_error),
        ..sum
    });
    let percent = |errors: u64| (errors * 100).checked_div(sum.requests);
    let (client, server) = (percent(sum.client_errors)?, percent(sum.server_errors)?);
    let seen = format!(
        "Of its {} requests in the last hour, {client}% got a 4xx and {server}% a 5xx response.",
        sum.requests
    );
    facts.observe(route, &seen);
    if server >= 5 {
        let summary =
            format!("has responded with server errors, such as {}", sum.last_server_error);
        facts.warn(
            Cause::ServerErrors.at(route, summary).evidence([&seen]).fix("Read the pods' logs."),
        );
    }
    let status = sum.last_client_error;
    let setting = |key: &str| {
        route["metadata"]["annotations"][format!("nginx.ingress.kubernetes.io/{key}")].as_str()
    };
    let paths =
        items(&route["spec"]["rules"]).iter().flat_map(|rule| items(&rule["http"]["paths"]));
    let has_no_root = paths.clone().all(|path| text(path, &["path"]).len() > 1);
    let prefix = paths.map(|path| text(path, &["path"])).find(|path| path.len() > 1);
    if let Some(prefix) = prefix.filter(|_| has_no_root) {
        facts.observe(route, &format!("It has no rule for /. The ingress's own 404 responses for paths outside {prefix}, such as a page's scripts, are not counted."));
    }
    let (is_evident, fix) = match (status, setting("rewrite-target"), prefix) {
        (413, ..) => (true, "Raise the annotation nginx.ingress.kubernetes.io/proxy-body-size, whose default is 1m.".to_owned()),
        (404, Some(target), _) => (client == 100, format!("Check that the pods serve the paths that the rewrite-target {target} produces.")),
        (404, None, Some(prefix)) => (client == 100, format!("The pods get the path unchanged, with {prefix}. If they serve below /, remove it with the annotation nginx.ingress.kubernetes.io/rewrite-target.")),
        (403, ..) if setting("whitelist-source-range").or(setting("allowlist-source-range")).is_some() => (false, "Check that the source range has the clients' addresses, as the ingress sees them.".to_owned()),
        (400, ..) if backends(route).next().is_some() => (false, "Read the pods' logs. A pod that expects HTTPS needs the annotation nginx.ingress.kubernetes.io/backend-protocol.".to_owned()),
        (401 | 403, ..) if (25..100).contains(&client) && sum.requests >= 10 && setting("affinity").is_none() => {
            facts.warn(Cause::ClientErrors.at(route, format!("responds to some requests with {status}")).evidence([&seen])
                .fix("If each pod keeps its own sessions, store them outside the pods, or turn on session affinity."));
            return None;
        }
        // Authentication rejects each client's first request.
        (401, ..) if client < 100 => return None,
        _ => (false, "Compare the requests' paths and credentials with what the pods expect.".to_owned()),
    };
    if client < 50 && status != 413 {
        return None;
    }
    let finding =
        Cause::ClientErrors.at(route, format!("responds with {status}")).evidence([seen]).fix(fix);
    if !is_evident {
        facts.warn(finding);
        return None;
    }
    Some(finding)
}
