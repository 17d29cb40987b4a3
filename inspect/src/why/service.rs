//! Services without endpoints or without an external address, and the Ingresses in front of them.

use serde_json::Value;
use skiff_proto::resource::{DEPLOYMENTS, ENDPOINT_SLICES, PODS, SERVICES, STATEFUL_SETS};

use super::{Facts, Finding};
use crate::fields::{
    backends, has_ended, is_ready, is_terminating, items, name, namespace, pairs, selects, text,
};

pub fn explain(facts: Facts<'_>, service: &Value) -> Option<Finding> {
    let endpoints = without_endpoints(facts, service);
    let spec = &service["spec"];
    if spec["type"] != "LoadBalancer"
        || !items(&service["status"]["loadBalancer"]["ingress"]).is_empty()
    {
        return endpoints;
    }
    let pending = Finding::new(service, "has no external address");
    let class = text(spec, &["loadBalancerClass"]);
    Some(match facts.objects.event(service, &["SyncLoadBalancerFailed"]) {
        Some(message) => pending.evidence([message]).fix(match message.contains("on the nodes is") {
            true => "Use another port, or give the Service its own address with --load-balancer-pool.",
            false => "Change the address that the Service requests, or extend --load-balancer-pool.",
        }),
        None if !class.is_empty() && !class.starts_with("skiff.dev/") => pending
            .evidence([format!("skiff ignores the loadBalancerClass {class}.")])
            .fix("Install the controller of that class, or create the Service again without a class."),
        None if spec["externalTrafficPolicy"] == "Local" && endpoints.is_some() => pending
            .evidence(["With externalTrafficPolicy Local, only nodes with a ready endpoint serve it."])
            .because(endpoints),
        None => pending.fix("Check that a node is ready, and that the servers do not run with `--disable loadbalancer`."),
    })
}

pub fn without_endpoints(facts: Facts<'_>, service: &Value) -> Option<Finding> {
    let (spec, here) = (&service["spec"], namespace(service));
    // Another program serves such a Service, as each node's DNS server does for kube-dns.
    let has_own_proxy =
        service["metadata"]["labels"]["service.kubernetes.io/service-proxy-name"].is_string();
    if spec["type"] == "ExternalName" || has_own_proxy || !facts.objects.has(&ENDPOINT_SLICES) {
        return None;
    }
    let serves = |slice: &Value| {
        let has_port = !items(&slice["ports"]).is_empty() || items(&spec["ports"]).is_empty();
        has_port
            && items(&slice["endpoints"])
                .iter()
                .any(|endpoint| endpoint["conditions"]["ready"] != false)
    };
    if facts.objects.endpoint_slices(service).into_iter().any(serves) {
        return None;
    }
    let finding = Finding::new(service, "has no ready endpoints");
    if pairs(&spec["selector"]).is_empty() {
        return Some(
            finding
                .evidence(["It has no selector."])
                .fix("Add spec.selector, or create an EndpointSlice for it."),
        );
    }
    if !facts.objects.has(&PODS) {
        return Some(finding);
    }
    let running: Vec<&Value> =
        facts.objects.list(&PODS, here).filter(|pod| !has_ended(pod)).collect();
    let selected: Vec<&Value> =
        running.iter().copied().filter(|pod| selects(service, pod)).collect();
    if selected.is_empty() {
        let mut workloads =
            facts.objects.list(&DEPLOYMENTS, here).chain(facts.objects.list(&STATEFUL_SETS, here));
        if let Some(stopped) = workloads
            .find(|one| one["spec"]["replicas"] == 0 && selects(service, &one["spec"]["template"]))
        {
            let cause = Finding::new(stopped, "is scaled to 0")
                .fix("Scale it up if it should serve requests.");
            return Some(finding.because([cause.in_progress(true)]).in_progress(true));
        }
        return Some(
            Finding::new(service, "selects no pods")
                .evidence([format!("Its selector is {}.", pairs(&spec["selector"]))])
                .evidence(closest(&spec["selector"], &running))
                .fix("Make the selector match the pods' labels, or start the pods."),
        );
    }
    // One port that the pods have is enough for endpoints.
    let is_unknown = |port: &Value| {
        let name = port["targetPort"].as_str();
        name.is_some_and(|name| {
            !selected.iter().any(|pod| port_names(pod).any(|known| known == name))
        })
    };
    if let Some(port) = spec["ports"][0]["targetPort"]
        .as_str()
        .filter(|_| items(&spec["ports"]).iter().all(is_unknown))
    {
        let known: Vec<&str> = port_names(selected[0]).collect();
        return Some(
            Finding::new(service, format!("has the targetPort {port}, which none of its pods has"))
                .evidence(
                    (!known.is_empty())
                        .then(|| format!("The pods' port names are: {}.", known.join(", "))),
                )
                .fix("Use a port name that the pods have, or the port's number."),
        );
    }
    let unready = selected.into_iter().filter(|pod| !is_ready(pod) || is_terminating(pod));
    let finding = finding.because(unready.filter_map(|pod| super::explain(facts, pod)));
    let in_progress = !finding.has_failed_cause();
    Some(finding.in_progress(in_progress))
}

fn port_names(pod: &Value) -> impl Iterator<Item = &str> {
    let containers =
        items(&pod["spec"]["containers"]).iter().chain(items(&pod["spec"]["initContainers"]));
    containers
        .flat_map(|container| items(&container["ports"]))
        .filter_map(|port| port["name"].as_str())
}

/// Names the pod whose labels are most like the selector, which often shows a typo.
fn closest(selector: &Value, pods: &[&Value]) -> Option<String> {
    let selector = selector.as_object()?;
    let likeness = |pod: &Value| -> usize {
        let common_prefix = |(key, wanted): (&String, &Value)| {
            let (has, wanted) = (text(pod, &["metadata", "labels", key]), text(wanted, &[]));
            has.chars().zip(wanted.chars()).take_while(|(one, other)| one == other).count()
        };
        selector.iter().map(common_prefix).sum()
    };
    let pod = pods.iter().filter(|pod| likeness(pod) >= 2).max_by_key(|pod| likeness(pod))?;
    Some(format!(
        "The closest pod, {}, has the labels {}.",
        name(pod),
        pairs(&pod["metadata"]["labels"])
    ))
}

pub fn explain_ingress(facts: Facts<'_>, ingress: &Value) -> Option<Finding> {
    let mut backends: Vec<&Value> =
        backends(ingress).filter(|_| facts.objects.has(&SERVICES)).collect();
    backends.sort_by_key(|backend| text(backend, &["name"]));
    let mut services = Vec::new();
    for backend in backends {
        let wanted = text(backend, &["name"]);
        let Some(service) = facts.objects.get(&SERVICES, namespace(ingress), wanted) else {
            let finding = Finding::new(
                ingress,
                format!("routes to the Service {wanted}, which does not exist"),
            );
            return Some(finding.fix(
                "Create the Service in the Ingress's namespace, or correct the backend's name.",
            ));
        };
        let field =
            if backend["port"]["name"].is_string() { ("name", "name") } else { ("number", "port") };
        let (port, ports) = (&backend["port"][field.0], items(&service["spec"]["ports"]));
        if service["spec"]["type"] != "ExternalName"
            && !ports.iter().any(|known| known[field.1] == *port)
        {
            let known: Vec<String> = ports.iter().map(|port| port["port"].to_string()).collect();
            return Some(
                Finding::new(
                    ingress,
                    format!(
                        "routes to port {port} of the Service {wanted}, which has no such port"
                    ),
                )
                .evidence([format!("The Service's ports are: {}.", known.join(", "))])
                .fix("Use the Service's port, not its targetPort."),
            );
        }
        services.push(service);
    }
    services.dedup_by_key(|service| name(service).to_owned());
    let causes = services.into_iter().filter_map(|service| without_endpoints(facts, service));
    let finding = Finding::new(ingress, "routes to a Service that cannot respond").because(causes);
    let in_progress = !finding.has_failed_cause();
    (!finding.causes.is_empty()).then(|| finding.in_progress(in_progress))
}
