//! The way to a Service, and to a pod.

use std::net::IpAddr;

use skiff_kit::cidr::Cidr;
use skiff_proto::model::{NodeTraceSpec, NodeTraceStatus, PathProblem, Pod, Service, TraceOutcome};
use skiff_proto::resource;

use super::endpoints::{Endpoint, hop, missing, why_none};
use super::gateway;
use super::packet::{Leg, Origin, alike, depart, is_seen, rules, socket, stages};
use super::path::Path;
use super::story::{Hop, Story, count, inside, some_of};
use super::target::{From, Named};
use super::world::{Backend, FOLLOWED, World};

/// The label, and its value, of the Service at whose address each node's own DNS server answers.
const CLUSTER_DNS: (&str, &str) = ("service.kubernetes.io/service-proxy-name", "skiff-dns");

/// Where a client finds a Service.
pub struct Front {
    pub address: String,
    pub port: u16,
}

pub async fn origin(world: &World, from: Option<From>) -> anyhow::Result<Origin> {
    let from = match from {
        Some(from) => from,
        None => From::Node(world.some_node()?),
    };
    world.origin(&from).await
}

/// `at` is the address that the client has; none: the one it would use.
pub async fn to_service(
    world: &World,
    name: &Named,
    port: &str,
    at: Option<Front>,
    from: Option<From>,
) -> anyhow::Result<Story> {
    let (namespace, name) = world.place(name);
    let (backend, origin) =
        tokio::try_join!(world.backend(namespace, name, port), origin(world, from))?;
    let mut origin = origin;
    let mut story =
        Story { from: origin.told.clone(), to: format!("Service {name}"), ..Story::default() };
    story.gateway = gateway::owner(&backend.service.metadata);
    story.is_to_ingress = backend.service.selects_ingress();
    let is_pending = at.is_none() && origin.node.is_empty() && is_pending(&backend.service);
    let front = at.map_or_else(|| front(world, &backend, &origin), Ok);
    story.push(of_service(&backend, front.as_ref().ok()));
    let front = match front {
        Ok(front) => front,
        Err(why) => {
            story.fail(why);
            return Ok(story);
        }
    };
    if origin.node.is_empty() {
        origin.node = match world.node_at(&front.address) {
            Some(node) => node.to_owned(),
            None => match world.announcer(&front.address).await {
                Some(node) => {
                    let problem = world.proxy_problem(&node);
                    let verb = if problem.is_some() { "assigned to" } else { "announced by" };
                    let says = format!("{verb} node {node}");
                    story.push(Hop::new("announcer", front.address.clone(), says));
                    if let Some(problem) = problem {
                        story.fail(format!(
                            "Node {node} may not answer for {}, because its service proxy is failing: {problem}",
                            front.address
                        ));
                        return Ok(story);
                    }
                    node
                }
                None => world.some_node()?,
            },
        };
    }
    let origin = origin.towards(&front.address);
    story.attempt = Some(origin.attempt(&front.address, front.port, protocol(&backend)));
    let (label, value) = CLUSTER_DNS;
    if backend.service.metadata.labels.get(label).is_some_and(|own| own == value) {
        to_cluster_dns(world, &origin, front, protocol(&backend), &mut story).await;
        return Ok(story);
    }
    through_proxy(world, origin, &front, backend, &mut story).await;
    if is_pending {
        story.conclusion += &format!(
            " (via node port {}, because its load balancer has no address yet: see `{}`)",
            front.port,
            skiff_command::client(namespace, "describe service").arg(name)
        );
    }
    Ok(story)
}

fn is_pending(service: &Service) -> bool {
    service.spec.type_ == "LoadBalancer"
        && service.spec.external_ips.is_empty()
        && service.status.load_balancer.ingress.is_empty()
}

/// No proxy has rules for it: every node has its address.
async fn to_cluster_dns(
    world: &World,
    origin: &Origin,
    front: Front,
    protocol: &str,
    story: &mut Story,
) {
    let node = origin.node.clone();
    if let Some(service) = story.hops.last_mut() {
        service.says = format!("{front}/{protocol}: served by the DNS server on each node");
    }
    let endpoint =
        Endpoint { address: front.address, port: front.port, node, ..Endpoint::default() };
    straight(world, story, origin, vec![endpoint], protocol, &[]).await;
    if story.reached {
        story.conclusion += &format!(" at the DNS server on node {}", origin.node);
    }
}

/// The way from the address of a Service to its endpoints.
async fn through_proxy(
    world: &World,
    mut origin: Origin,
    front: &Front,
    backend: Backend,
    story: &mut Story,
) {
    if let Some((node, outcome)) = passed_on(world, &origin, front, protocol(&backend)).await {
        let says = format!("forwards to node {node}, which owns the address");
        story.push(Hop::on_node("rules", &origin.node, says));
        if !depart(story, &origin.node, (&front.address, front.port), outcome) {
            return;
        }
        // What leaves the pod network does so as its node.
        let source = world.address_towards(&origin.node, &front.address).to_owned();
        origin = Origin { told: origin.told, node, source, ..Origin::default() };
    }
    let mut backend = backend.near(world, &origin.node);
    // A Service of two families has each pod twice.
    backend.taking.retain(|endpoint| alike(&endpoint.address, &front.address));
    if !behind(&backend, story) {
        return;
    }
    let spec = NodeTraceSpec {
        source: origin.source.clone(),
        destination: front.address.clone(),
        port: front.port,
        protocol: protocol(&backend).to_owned(),
        ..NodeTraceSpec::default()
    };
    let asked = world.begin(&origin.node, spec, &backend.taking, &backend.pods).await;
    let (status, inside) = match asked {
        Ok(told) => told,
        Err(why) => {
            story.push(Hop::on_node("rules", &origin.node, "unknown"));
            story.fail(format!("Cannot trace the path: {why}"));
            return;
        }
    };
    if status.outcomes.first().is_some_and(|outcome| outcome.verdict == "relayed") {
        let says = format!("{}: the proxy itself connects to an endpoint", status.proxy_mode);
        let detail = "the endpoint sees the node's IP, not the client's".to_owned();
        story.push(Hop::on_node("rules", &origin.node, says).with([detail]));
        if !is_served(&origin, &backend.service, front) {
            story.fail(dropped(&origin, &backend.service, front));
            return;
        }
        story.pass(&origin.node, &status.outcomes[0]);
        origin.relayed = true;
        let endpoints = backend.taking.clone();
        straight(world, story, &origin, endpoints, protocol(&backend), &backend.pods).await;
        return;
    }
    let is_headless = backend.service.spec.cluster_ip == "None";
    if !is_headless {
        let (_, policy) = traffic_policy(&backend.service, front);
        story.push(rules(&origin.node, &status, &backend.taking, policy == "Local"));
    }
    if let Some(why) = stopped(&origin, &status, &backend.service, front) {
        story.fail(why);
        return;
    }
    let outcomes =
        status.outcomes.into_iter().map(|outcome| (endpoint(&backend, &outcome), outcome));
    let outcomes = outcomes.collect();
    let legs = world.follow(&origin, outcomes, protocol(&backend), &backend.pods, &inside).await;
    finish(story, &legs, protocol(&backend));
    // A mistake that is often made: the port of a Service is one of its address, and here there is none.
    if is_headless && story.reached && front.port != backend.port.port {
        let (pods, own) = (front.port, backend.port.port);
        story.conclusion += &format!(
            " on port {pods}: a headless Service resolves to pod IPs, so its port {own} does not apply"
        );
    }
}

/// The node that has the address, if it is another than the sender's and that one's rules have no say.
async fn passed_on(
    world: &World,
    origin: &Origin,
    front: &Front,
    protocol: &str,
) -> Option<(String, TraceOutcome)> {
    let owner = world.node_at(&front.address).filter(|owner| *owner != origin.node)?;
    let outcome = world.first_step(origin, (&front.address, front.port), protocol).await.ok()?;
    (outcome.verdict == "untouched").then(|| (owner.to_owned(), outcome))
}

pub fn protocol(backend: &Backend) -> &str {
    if backend.port.protocol.is_empty() { "TCP" } else { &backend.port.protocol }
}

/// The stage of the endpoints; false: the way ends there.
pub fn behind(backend: &Backend, story: &mut Story) -> bool {
    let (selected, meta) = (backend.selected(), &backend.service.metadata);
    story.service =
        Some((skiff_proto::ObjectKey::new(&*meta.namespace, &*meta.name), backend.port.port));
    story.push(hop(&backend.service, &backend.taking, &selected));
    if backend.taking.is_empty() {
        story.fail(why_none(&backend.service, &backend.port, &selected));
        story.ends = selected.iter().map(|(pod, reason)| missing(pod, reason.as_ref())).collect();
    }
    !backend.taking.is_empty()
}

pub fn of_service(backend: &Backend, front: Option<&impl std::fmt::Display>) -> Hop {
    let (spec, port) = (&backend.service.spec, &backend.port);
    let target =
        port.target_port.as_ref().map_or_else(|| port.port.to_string(), ToString::to_string);
    let says = match front {
        _ if spec.type_ == "ExternalName" => format!("ExternalName for {}", spec.external_name),
        Some(front) if spec.cluster_ip == "None" => format!("headless: resolves to {front}"),
        Some(front) => format!("{} {front} -> port {target} of its pods", spec.type_),
        None => format!("{} with port {}", spec.type_, port.port),
    };
    Hop::new("service", format!("Service {}", backend.service.metadata.name), says)
}

impl std::fmt::Display for Front {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&socket(&self.address, self.port))
    }
}

/// The address that the sender uses, or why there is none.
fn front(world: &World, backend: &Backend, origin: &Origin) -> Result<Front, String> {
    let (spec, port) = (&backend.service.spec, &backend.port);
    let name = &backend.service.metadata.name;
    let at = |address: &str, port: u16| Front { address: address.to_owned(), port };
    if spec.type_ == "ExternalName" {
        let other = &spec.external_name;
        return Err(format!(
            "Service {name} is an ExternalName for {other}: clients connect to that host directly"
        ));
    }
    let is_outside = origin.node.is_empty();
    if !is_outside && spec.cluster_ip == "None" {
        // Its name leads to the pods themselves.
        return Ok(match backend.taking.first() {
            Some(first) => at(&first.address, first.port),
            None => at("None", port.port),
        });
    }
    if !is_outside {
        return Ok(at(&spec.cluster_ip, port.port));
    }
    let balanced = backend.service.status.load_balancer.ingress.iter().map(|at| &at.ip);
    let external = spec.external_ips.iter().chain(balanced).find(|ip| !ip.is_empty());
    if let Some(address) = external {
        return Ok(at(address, port.port));
    }
    // Under the policy Local a client has to ask a node that has an endpoint.
    let near = backend.taking.iter().map(|endpoint| &endpoint.node);
    let mut near = near.filter(|node| spec.external_traffic_policy == "Local" && !node.is_empty());
    let node = match near.next() {
        Some(node) => node.clone(),
        None => world.some_node().map_err(|why| why.to_string())?,
    };
    match (port.node_port, world.address_of(&node)) {
        (0, _) | (_, None) if spec.type_ == "LoadBalancer" => Err(format!(
            "Service {name} has no node port, and its load balancer has no address yet: see `{}`",
            skiff_command::client(&backend.service.metadata.namespace, "describe service")
                .arg(name)
        )),
        (0, _) | (_, None) => Err(format!(
            "Service {name} is of type {} and has no external address: expose it with an Ingress or type LoadBalancer",
            spec.type_
        )),
        (port, Some(address)) => Ok(at(address, port)),
    }
}

/// Why the rules of the first node let nobody through.
fn stopped(
    origin: &Origin,
    status: &NodeTraceStatus,
    service: &Service,
    front: &Front,
) -> Option<String> {
    let (node, name) = (&origin.node, &service.metadata.name);
    let is_headless = service.spec.cluster_ip == "None";
    let Some(first) = status.outcomes.first() else {
        let why = status.unknown.join("; ");
        return Some(format!("Cannot read the Service rules on node {node}: {why}"));
    };
    match &*first.verdict {
        "rejected" => Some(format!(
            "Node {node} rejects connections to Service {name} although it has endpoints: the node's rules are out \
             of date"
        )),
        "dropped" if !first.unused_service_ip => Some(dropped(origin, service, front)),
        "untouched" if is_loopback(&front.address) => Some(format!(
            "Node {node} does not serve node ports on {}: use the node's IP",
            front.address
        )),
        "untouched" if first.route.is_none() && !is_headless => Some(format!(
            "Node {node} has no route to {}: give the host a default route",
            front.address
        )),
        "untouched" | "dropped" if !is_headless => Some(format!(
            "Node {node} has no rules for Service {name}: the service proxy is not running there, or has not synced yet"
        )),
        _ => None,
    }
}

pub fn is_loopback(address: &str) -> bool {
    address.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

/// Whether the source ranges of a Service, which hold at its load balancer's addresses, have the sender.
fn is_served(origin: &Origin, service: &Service, front: &Front) -> bool {
    let ranges = &service.spec.load_balancer_source_ranges;
    let balanced = service.status.load_balancer.ingress.iter().any(|at| at.ip == front.address);
    let Ok(sender) = origin.source.parse::<IpAddr>() else { return true };
    let admits = |range: &String| range.parse::<Cidr>().is_ok_and(|range| range.contains(sender));
    !balanced || ranges.is_empty() || ranges.iter().any(admits)
}

/// The name and the value of the field that applies to an address.
fn traffic_policy<'a>(service: &'a Service, front: &Front) -> (&'static str, &'a str) {
    let spec = &service.spec;
    let is_internal = spec.cluster_ips.contains(&front.address) || spec.cluster_ip == front.address;
    match is_internal {
        true => ("internalTrafficPolicy", &spec.internal_traffic_policy),
        false => ("externalTrafficPolicy", &spec.external_traffic_policy),
    }
}

fn dropped(origin: &Origin, service: &Service, front: &Front) -> String {
    let (spec, name) = (&service.spec, &service.metadata.name);
    let (field, policy) = traffic_policy(service, front);
    let why = if !is_served(origin, service, front) {
        format!(
            "loadBalancerSourceRanges allows only {}{}",
            spec.load_balancer_source_ranges.join(", "),
            origin.assumption()
        )
    } else if policy == "Local" {
        format!("its {field} is Local, and it has no endpoint on this node")
    } else {
        "the node's rules do not match the Service's spec".to_owned()
    };
    let sender = inside(&origin.told);
    format!("Node {} drops traffic from {sender} to Service {name}: {why}", origin.node)
}

/// The endpoint that an outcome leads to, as the API knows it.
fn endpoint(backend: &Backend, outcome: &TraceOutcome) -> Endpoint {
    let (address, port) = outcome.target.rsplit_once(':').unwrap_or_default();
    let address = address.trim_start_matches('[').trim_end_matches(']');
    let port = port.parse().unwrap_or_default();
    let known = backend.taking.iter().find(|e| e.address == address && e.port == port);
    let unknown = || Endpoint { address: address.to_owned(), port, ..Endpoint::default() };
    known.cloned().unwrap_or_else(unknown)
}

/// What is behind the rules, and the last sentence.
pub fn finish(story: &mut Story, legs: &[Leg], protocol: &str) {
    let (hops, faults) = stages(legs, protocol);
    story.hops.extend(hops);
    story.ends = legs.iter().map(|leg| leg.end(protocol)).collect();
    let (from, to) = (story.from.clone(), story.to.clone());
    let reached = legs.len() - faults.len().min(legs.len());
    match faults.first() {
        None => {
            story.reached = true;
            story.conclusion = match legs {
                [only] if !only.endpoint.pod.is_empty() && !story.is_to_pod => {
                    format!("{from} reaches {to} in pod {}", only.endpoint.pod)
                }
                [_] => format!("{from} reaches {to}"),
                all => format!("{from} reaches {to} at each of {}", count(all.len(), "endpoint")),
            };
        }
        Some(why) if reached > 0 => {
            story.reached = true;
            let all = count(legs.len(), "endpoint");
            story.conclusion = format!("{from} reaches {to} at {reached} of {all}: {why}");
        }
        Some(why) => {
            story.reached = false;
            story.conclusion = match legs.iter().all(|leg| leg.silent.is_some()) {
                true => format!("Cannot determine whether {} reaches {to}: {why}", inside(&from)),
                false => format!("{from} does not reach {to}: {why}"),
            };
        }
    }
    if story.reached {
        note_unseen(story, legs, protocol);
    }
    story.loses_large_packets = !story.reached
        && legs.iter().any(
            |leg| matches!(&leg.path, Some(Path::Broken(fault)) if fault.reason == PathProblem::PACKET_SIZE),
        );
}

/// What no node could tell of the legs that arrive.
fn note_unseen(story: &mut Story, legs: &[Leg], protocol: &str) {
    let mut outside = Vec::new();
    for leg in legs {
        let end = leg.end(protocol);
        if end.reached {
            leg.outcomes().for_each(|(node, outcome)| story.pass(node, outcome));
            outside.extend(leg.leaves_cluster().then_some(end.address));
        }
    }
    if !outside.is_empty() {
        story.conclusion +=
            &format!(", if a host outside the cluster responds at {}", some_of(&outside));
    } else if !is_seen(protocol) {
        story.conclusion += &format!(", if something listens on that {protocol} port");
    }
    let unchecked = legs.iter().find_map(|leg| match &leg.path {
        Some(Path::Unchecked(why)) if leg.end(protocol).reached => Some((&leg.endpoint.node, why)),
        _ => None,
    });
    if let Some((node, why)) = unchecked {
        story.conclusion += &format!(", if the path to node {node} works (not checked: {why})");
    }
}

/// `at` is the one of its addresses that is meant; none: the first.
pub async fn to_pod(
    world: &World,
    name: &Named,
    port: u16,
    at: Option<&str>,
    from: Option<From>,
) -> anyhow::Result<Story> {
    let (namespace, name) = world.place(name);
    let pod = async { world.one::<Pod>(resource::PODS, namespace, name).await };
    let (pod, origin) = tokio::try_join!(pod, origin(world, from))?;
    let mut story = Story {
        from: origin.told.clone(),
        to: format!("Pod {name}"),
        is_to_pod: true,
        ..Story::default()
    };
    let address = at.unwrap_or(&pod.status.pod_ip).to_owned();
    let mut origin = origin.towards(&address);
    let phase = &pod.status.phase;
    let says = format!("{phase} {}", socket(&address, port));
    story.push(Hop::new("pod", format!("Pod {name}"), says));
    if address.is_empty() {
        story.fail(format!("Pod {name} has no IP address: it is {phase}"));
        return Ok(story);
    }
    if origin.node.is_empty() {
        origin.node.clone_from(&pod.spec.node_name);
    }
    let node = pod.spec.node_name.clone();
    let endpoint = Endpoint { address, port, pod: name.to_owned(), node, is_draining: false };
    straight(world, &mut story, &origin, vec![endpoint], "TCP", &[pod]).await;
    Ok(story)
}

/// The rest of a way that no rule of a Service has a say in.
pub async fn straight(
    world: &World,
    story: &mut Story,
    origin: &Origin,
    endpoints: Vec<Endpoint>,
    protocol: &str,
    pods: &[Pod],
) {
    if let Some(first) = endpoints.first().filter(|_| story.attempt.is_none()) {
        story.attempt = Some(origin.attempt(&first.address, first.port, protocol));
    }
    match direct(world, origin, endpoints, protocol, pods).await {
        Ok(legs) => finish(story, &legs, protocol),
        Err(why) => story.fail(format!("Cannot trace the path: {why}")),
    }
}

/// The ways to endpoints without a Service's address.
pub async fn direct(
    world: &World,
    origin: &Origin,
    mut endpoints: Vec<Endpoint>,
    protocol: &str,
    pods: &[Pod],
) -> Result<Vec<Leg>, String> {
    endpoints.truncate(FOLLOWED);
    let at = |endpoint: &Endpoint| socket(&endpoint.address, endpoint.port);
    let Some((first, others)) = endpoints.split_first() else { return Ok(Vec::new()) };
    let spec = NodeTraceSpec {
        source: origin.source.clone(),
        destination: first.address.clone(),
        port: first.port,
        others: others.iter().map(at).collect(),
        protocol: protocol.to_owned(),
        ..NodeTraceSpec::default()
    };
    let (status, inside) = world.begin(&origin.node, spec, &endpoints, pods).await?;
    let outcome = |endpoint: Endpoint| {
        let own = status.outcomes.iter().find(|outcome| outcome.asked == at(&endpoint));
        let outcome = own.cloned().ok_or_else(|| status.unknown.join("; "))?;
        Ok::<_, String>((endpoint, outcome))
    };
    let outcomes = endpoints.into_iter().map(outcome).collect::<Result<_, String>>()?;
    Ok(world.follow(origin, outcomes, protocol, pods, &inside).await)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;
    use skiff_client::Api;
    use skiff_client::testing::FakeApi;

    use super::*;

    #[tokio::test]
    async fn an_address_on_a_node_whose_proxy_fails_is_not_reached() {
        let fake = FakeApi::new();
        let failing =
            json!({"type": "ServiceProxyUnavailable", "status": "True", "message": "no ARP"});
        let conditions = json!([{"type": "Ready", "status": "True"}, failing]);
        fake.put(
            &resource::NODES,
            json!({"metadata": {"name": "n1"}, "status": {"conditions": conditions}}),
        );
        let metadata = json!({"name": "skiff-load-balancer", "namespace": "kube-system"});
        fake.put(
            &resource::CONFIG_MAPS,
            json!({"metadata": metadata, "data": {"n1": "192.0.2.9"}}),
        );
        let spec = json!({"type": "LoadBalancer", "ports": [{"port": 80}]});
        fake.put(
            &resource::SERVICES,
            json!({"metadata": {"name": "web", "namespace": "shop"}, "spec": spec}),
        );
        let api: Arc<dyn Api> = fake;
        let world = World::look(&api, "shop", None).await.expect("reads the nodes");
        let name = Named { namespace: None, name: "web".into() };
        let front = Front { address: "192.0.2.9".into(), port: 80 };
        let story =
            to_service(&world, &name, "", Some(front), Some(From::Outside)).await.expect("a story");
        assert!(!story.reached && story.conclusion.ends_with("no ARP"), "{}", story.conclusion);
    }
}
