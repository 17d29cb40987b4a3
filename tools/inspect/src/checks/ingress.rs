//! Ingresses, from their references and from what the nodes' ingresses report.

use serde_json::Value;
use skiff_proto::Model;
use skiff_proto::model::{INGRESS_PORTS, Ingress, IngressClass, IngressProblem, ServedClasses};
use skiff_proto::resource::{INGRESS_CLASSES, NODES, SECRETS, SERVICES};

use super::references::missing;
use super::{
    Cause, ContainerLog, Facts, Finding, component, connections, dependency, ingress_address,
    policy, service,
};
use crate::fields::{backends, is_ready, items, name, namespace, text};
use crate::gateway::key;

const PREFIX: &str = "nginx.ingress.kubernetes.io/";
/// The lines of a backend's log that are shown beside server errors.
const BACKEND_LOG_LINES: usize = 4;
const MAX_BACKEND_LOGS: usize = 4;
const ACME_EVENTS: [&str; 4] =
    ["CertificateFailed", "CertificateNotRequested", "AcmeNotConfigured", "SecretNotManaged"];

fn has_ingress(node: &Value) -> bool {
    !text(node, &["metadata", "annotations", INGRESS_PORTS]).is_empty() && is_ready(node)
}

fn nodes(facts: Facts<'_>) -> impl Iterator<Item = &Value> {
    facts.each(&NODES, "").filter(|node| has_ingress(node))
}

pub fn down_on(facts: Facts<'_>, node: &Value) -> Option<Finding> {
    cannot_start(facts, node).or_else(|| component::failure(node, component::INGRESS))
}

/// Nodes of earlier versions have only this report, and no condition.
fn cannot_start(facts: Facts<'_>, node: &Value) -> Option<Finding> {
    let report = has_ingress(node).then(|| facts.ingress(node))??;
    facts.checked("the ingress's listeners");
    (!report.error.is_empty()).then(|| {
        let finding =
            Cause::IngressDown.at(node, "cannot start its ingress").evidence([&report.error]);
        finding.fix("Free the port or choose another. The ingress keeps retrying.")
    })
}

pub fn down(facts: Facts<'_>, object: &Value) -> Option<Finding> {
    let lacks_port = |node| {
        component::failure(node, component::GATEWAY_PORT).filter(|_| object["kind"] != "Ingress")
    };
    let causes = nodes(facts).filter_map(|node| down_on(facts, node).or_else(|| lacks_port(node)));
    Cause::Dependency.at(object, "is not served on every node").caused_by(causes)
}

pub fn explain(facts: Facts<'_>, object: &Value) -> Option<Finding> {
    let (ingress, here) = (Ingress::from_value(object).unwrap_or_default(), namespace(object));
    let annotations = &ingress.metadata.annotations;
    let annotation = |name: &str| annotations.get(&format!("{PREFIX}{name}"));
    let through = |summary: &str| Cause::Dependency.at(object, summary);
    let is_ours = facts.list(&INGRESS_CLASSES, "").map(|all| {
        facts.checked("the class");
        ServedClasses::from_iter(
            all.into_iter().filter_map(|class| IngressClass::from_value(class).ok()),
        )
        .serves(&ingress)
    });
    let class =
        ingress.spec.ingress_class_name.as_ref().or(annotations.get("kubernetes.io/ingress.class"));
    // An ingress that has never started has not created its class.
    if (is_ours == Some(true)
        || class.is_none_or(|class| class == skiff_proto::model::INGRESS_CLASS))
        && let Some(down) = down(facts, object)
    {
        return Some(down);
    }
    if is_ours == Some(false) {
        // Other controllers accept the annotation without an IngressClass.
        let needs_class =
            ingress.spec.ingress_class_name.is_some() || !service::has_address(object);
        let cause = class
            .filter(|_| needs_class)
            .and_then(|class| missing(facts, &INGRESS_CLASSES, "IngressClass", "", class));
        if cause.is_some() || !service::has_address(object) {
            let finding = Cause::NoController.at(object, "is not served by any controller");
            let finding = finding
                .evidence([format!("Its class is {}.", class.map_or("not set", |class| class))]);
            let finding = finding
                .fix("Set spec.ingressClassName to skiff, or start the controller of its class.");
            return Some(
                finding.in_progress(cause.is_none() && facts.is_new(object)).because(cause),
            );
        }
    }
    let secrets = ingress.tls_secrets().chain(ingress.auth_secrets());
    let absent = secrets.filter_map(|secret| missing(facts, &SECRETS, "Secret", here, secret));
    if let Some(finding) = through("lacks a Secret for TLS or authentication").caused_by(absent) {
        return Some(finding.evidence(facts.event(object, &ACME_EVENTS)));
    }
    let auth = annotation("auth-url").and_then(|url| {
        let (host, port) =
            dependency::hosts(url, true).into_iter().find(|(host, _)| host.contains(".svc"))?;
        let (there, name) = dependency::service_of(facts, here, host)?;
        service::backend(facts, there, name, &port.into())
    });
    let redirects = annotation("permanent-redirect").or(annotation("temporal-redirect")).is_some();
    let services = backends(object).filter(|_| !redirects).map(|to| {
        (here, text(to, &["name"]), to["port"].get("name").unwrap_or(&to["port"]["number"]))
    });
    let found = [
        (is_ours == Some(true)).then(|| ingress_address::of_ingress(facts, object)).flatten(),
        through("cannot reach its auth-url").caused_by(auth),
        of_backends(facts, object, services, is_ours == Some(true)),
        match is_ours {
            Some(true) => reported(facts, object),
            Some(false) => {
                facts.unchecked(format!("Ingress {}: another controller serves it", name(object)))
            }
            None => None,
        },
    ];
    if let Some(target) = annotation("rewrite-target").filter(|target| !target.contains('$')) {
        let paths =
            items(&object["spec"]["rules"]).iter().flat_map(|rule| items(&rule["http"]["paths"]));
        if let Some(path) = paths.into_iter().find(|path| path["pathType"] != "Exact") {
            let summary =
                format!("rewrites every path below {} to exactly {target}", text(path, &["path"]));
            facts.warn(Cause::InvalidSetting.at(object, summary)
                .evidence(["The rest of the path is lost, which breaks assets and can cause a redirect loop."])
                .fix("Remove rewrite-target, or keep the rest with a path such as /app(/|$)(.*) and the target /$2."));
        }
    }
    found
        .into_iter()
        .flatten()
        .min_by_key(|finding| finding.in_progress)
        .or_else(|| failures(facts, object))
}

/// Each backend is a namespace, a Service and a port.
pub fn of_backends<'b>(
    facts: Facts<'_>,
    object: &Value,
    backends: impl Iterator<Item = (&'b str, &'b str, &'b Value)>,
    is_ours: bool,
) -> Option<Finding> {
    let causes = backends.filter_map(|(there, wanted, port)| {
        service::backend(facts, there, wanted, port)
            .or_else(|| {
                let all = service::endpoints(
                    facts,
                    facts.find(&SERVICES, there, wanted).filter(|_| is_ours)?,
                    port,
                );
                // A node can always reach its own pods.
                let remote = all
                    .into_iter()
                    .find(|to| nodes(facts).any(|node| to.pod["spec"]["nodeName"] != name(node)))?;
                policy::blocks_ingress(facts, remote)
            })
            .or_else(|| service::cut_off(facts, facts.find(&SERVICES, there, wanted)?, port))
    });
    Cause::Dependency.at(object, "routes to a Service that cannot respond").caused_by(causes)
}

fn reported(facts: Facts<'_>, ingress: &Value) -> Option<Finding> {
    let Some(all) = nodes(facts).find_map(|node| facts.ingress(node)?.problems.as_ref()) else {
        return facts.unchecked("the paths, annotations and certificates of Ingresses: no server's ingress has reported them");
    };
    facts.checked("paths, annotations and certificates");
    let key = key(ingress).to_string();
    let is_harmless = |problem: &IngressProblem| {
        matches!(&*problem.reason, "CertificateExpiring" | "CertificateMended")
    };
    let own: Vec<_> =
        all.iter().filter(|problem| problem.ingress == key && !is_harmless(problem)).collect();
    let (cause, summary, fix) = match &*own.first()?.reason {
        "PathTaken" => (
            Cause::Conflict,
            "has a path that another rule serves",
            "Remove the host and path from one of them.",
        ),
        reason if reason.starts_with("Certificate") => (
            Cause::Certificate,
            "has a certificate that cannot be used",
            "Put a valid certificate for its hosts, and its key, in the Secret.",
        ),
        _ => (
            Cause::InvalidSetting,
            "has a setting that the ingress cannot apply",
            "Correct or remove it.",
        ),
    };
    Some(cause.at(ingress, summary).evidence(own.iter().map(|problem| &problem.message)).fix(fix))
}

/// The errors that an Ingress or a route responds with.
pub fn failures(facts: Facts<'_>, object: &Value) -> Option<Finding> {
    let key = key(object).to_string();
    let lines = nodes(facts).filter_map(|node| {
        let mut all = facts.ingress(node)?.failures.iter();
        facts.checked("the latest responses");
        let own = all.find(|of| of.object == key && object["kind"] == of.kind)?;
        let (failed, requests, status) = (own.failed, own.requests, own.last_status);
        Some(format!("On node {}, {failed} of the last {requests} requests failed, the latest with {status}.", name(node)))
    });
    let finding = Cause::ServerErrors.at(object, "responds with server errors").evidence(lines);
    let settings = ["backend-protocol", "proxy-read-timeout"].into_iter().filter_map(|name| {
        Some(format!(
            "Its {name} is {}.",
            object["metadata"]["annotations"][format!("{PREFIX}{name}")].as_str()?
        ))
    });
    let fix = "Read the pods' logs. The ingress itself returns 502 if a pod uses another protocol or closes the connection, 504 if it is too slow, and 500 if an auth-url fails.";
    let finding = (!finding.evidence.is_empty())
        .then(|| finding.evidence(settings).evidence(backend_log(facts, object)).fix(fix));
    finding.or_else(|| connections::of_route(facts, object))
}

/// The end of the log of one ready pod behind an Ingress or a route, preferably one with errors.
fn backend_log(facts: Facts<'_>, object: &Value) -> Vec<String> {
    let facts = facts.quiet();
    let of_ingress =
        backends(object).map(|to| (to, to["port"].get("name").unwrap_or(&to["port"]["number"])));
    let of_route =
        items(&object["spec"]["rules"]).iter().flat_map(|rule| items(&rule["backendRefs"]));
    let pods = of_ingress.chain(of_route.map(|to| (to, &to["port"]))).filter_map(|(to, port)| {
        let here = to["namespace"].as_str().unwrap_or(namespace(object));
        let service = facts.find(&SERVICES, here, text(to, &["name"]))?;
        service::ready_pods(facts, service, port).into_iter().next()
    });
    let logs = pods.take(MAX_BACKEND_LOGS).filter_map(|pod| {
        let complaint = super::logs::complaint(facts, pod);
        let is_quiet = complaint.is_none();
        let lines = facts.log(pod, &complaint.or_else(|| ContainerLog::of_running(pod).next())?);
        (!lines.is_empty()).then_some((is_quiet, pod, lines))
    });
    let Some((_, pod, lines)) = logs.min_by_key(|(is_quiet, ..)| *is_quiet) else {
        return Vec::new();
    };
    let last = lines[lines.len().saturating_sub(BACKEND_LOG_LINES)..]
        .iter()
        .map(|line| format!("| {line}"));
    std::iter::once(format!("The log of the pod {} ends with:", name(pod))).chain(last).collect()
}
