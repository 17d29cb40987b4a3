//! The way to a name or an address: first what the name means to the sender, then whose the address is.

use std::net::IpAddr;

use skiff_proto::model::{
    NodeTraceSpec, Pod, Service, ServicePort, TraceOutcome, TracedPolicy, TracedRoute,
};
use skiff_proto::resource;

use super::endpoints::Endpoint;
use super::packet::{Leg, Origin, denial, links, socket};
use super::service::{Front, finish, is_loopback, origin, straight, to_pod, to_service};
use super::story::{Hop, Story, inside, some_of};
use super::target::{From, Host, Named, Url};
use super::url;
use super::world::{World, has_address, is_tcp};

const DNS_PORT: u16 = 53;

/// By what a request may go.
#[derive(Clone, Copy, PartialEq)]
pub enum Transport {
    /// As HTTP does.
    Tcp,
    /// Nothing is said: by TCP, unless the port is only there for another protocol.
    Any,
}

/// What a pod's hosts file or name server says.
struct Answer {
    /// Who asked.
    pod: String,
    hops: Vec<Hop>,
    /// Or why there are none.
    addresses: Result<Vec<String>, String>,
}

async fn ask(world: &World, name: &str, from: Option<&From>) -> anyhow::Result<Answer> {
    let Some(From::Pod(named)) = from else {
        anyhow::bail!("resolving {name} depends on the client pod: set --from pod/NAME")
    };
    let (namespace, pod) = world.place(named);
    let pod: Pod = world.one(resource::PODS, namespace, pod).await?;
    let about = &pod.metadata;
    anyhow::ensure!(!pod.spec.node_name.is_empty(), "pod {} is not scheduled yet", about.name);
    let spec =
        NodeTraceSpec { pod: about.uid.clone(), name: name.to_owned(), ..Default::default() };
    let status = world.ask(&pod.spec.node_name, spec).await.map_err(anyhow::Error::msg)?;
    let lookups = status.pod.map(|pod| pod.lookups).unwrap_or_default();
    let hop = |lookup: &skiff_proto::model::TracedLookup| {
        let found = !lookup.addresses.is_empty();
        let says = if found { lookup.addresses.join(", ") } else { lookup.fault.clone() };
        let kind = if lookup.server.starts_with('/') { "File" } else { "DNS server" };
        let object = format!("{kind} {}", lookup.server);
        Hop::new("name", object, format!("{}: {says}", lookup.name)).passing(found)
    };
    let mut hops: Vec<Hop> = lookups.iter().map(hop).collect();
    let addresses = match lookups.last() {
        Some(last) if !last.addresses.is_empty() => Ok(last.addresses.clone()),
        Some(last) => match dns_denial(world, named, &last.server).await {
            Some(policy) => {
                let hop = Hop::new("policy", "NetworkPolicies", "denied").passing(false);
                hops.push(Hop { links: links([&policy]), ..hop });
                Err(denial(&policy, &format!("the DNS server {}", last.server)))
            }
            None => Err(format!("the DNS lookup failed ({})", last.fault)),
        },
        None => Err(some_of(&status.unknown)),
    };
    let addresses =
        addresses.map_err(|why| format!("{name} does not resolve in pod {}: {why}", about.name));
    Ok(Answer { pod: format!("Pod {}", about.name), hops, addresses })
}

/// Names the NetworkPolicy that blocks a pod's queries to a DNS server, if there is one.
async fn dns_denial(world: &World, pod: &Named, server: &str) -> Option<TracedPolicy> {
    let origin = world.origin(&From::Pod(pod.clone())).await.ok()?.towards(server);
    let policy = world.first_step(&origin, (server, DNS_PORT), "UDP").await.ok()?.policy?;
    (!policy.allowed).then_some(policy)
}

/// What a name means, and no more.
pub async fn look_up(world: &World, name: &str, from: Option<From>) -> anyhow::Result<Story> {
    let answer = ask(world, name, from.as_ref()).await?;
    let (from, to) = (answer.pod, name.to_owned());
    let mut story = Story { from, to, hops: answer.hops, ..Story::default() };
    let addresses = match answer.addresses {
        Ok(addresses) => addresses,
        Err(why) => {
            story.fail(why);
            return Ok(story);
        }
    };
    let services = world.all::<Service>(resource::SERVICES, "").await;
    let services = services.unwrap_or_default();
    let mut owners = addresses.iter().filter_map(|address| with_address(&services, address));
    let what = owners.next().map_or_else(String::new, |service| {
        format!(", the Service {}/{}", service.metadata.namespace, service.metadata.name)
    });
    story.reached = true;
    story.conclusion = format!("{name} resolves to {}{what}", some_of(&addresses));
    Ok(story)
}

pub async fn trace(world: &World, host: &Host, from: Option<From>) -> anyhow::Result<Story> {
    if host.name.parse::<IpAddr>().is_ok() {
        return to_address(world, &host.name, host.port, Transport::Any, from).await;
    }
    let answer = ask(world, &host.name, from.as_ref()).await?;
    to_answer(world, host, answer, Transport::Any, from).await
}

/// The way to the first address that a name has.
async fn to_answer(
    world: &World,
    host: &Host,
    answer: Answer,
    by: Transport,
    from: Option<From>,
) -> anyhow::Result<Story> {
    let mut story = match &answer.addresses {
        Ok(addresses) => to_address(world, &addresses[0], host.port, by, from).await?,
        Err(why) => {
            let (from, to) = (answer.pod.clone(), host.name.clone());
            let mut story = Story { from, to, ..Story::default() };
            story.fail(why.clone());
            story
        }
    };
    story.hops.splice(..0, answer.hops);
    Ok(story)
}

/// A pod's request to a URL: by way of the ingress if the name leads to a node.
pub async fn to_url(world: &World, url: &Url, from: Option<From>) -> anyhow::Result<Story> {
    let is_address = url.host.parse::<IpAddr>().is_ok();
    let answer = match is_address {
        // Nobody is asked for it.
        true => {
            Answer { pod: String::new(), hops: Vec::new(), addresses: Ok(vec![url.host.clone()]) }
        }
        false => ask(world, &url.host, from.as_ref()).await?,
    };
    let leads_in =
        answer.addresses.iter().flatten().any(|address| world.node_at(address).is_some());
    if leads_in {
        let from = from.unwrap_or(From::Outside);
        let mut story = url::trace(world, url, from, answer.addresses.ok()).await?;
        story.hops.splice(..0, answer.hops);
        return Ok(story);
    }
    let host = Host { name: url.host.clone(), port: Some(url.port) };
    to_answer(world, &host, answer, Transport::Tcp, from).await
}

fn with_address<'a>(services: &'a [Service], address: &str) -> Option<&'a Service> {
    let is_own = |service: &&Service| {
        let spec = &service.spec;
        spec.cluster_ip == address || spec.cluster_ips.iter().any(|own| own == address)
    };
    services.iter().find(is_own)
}

/// The Service that has an address, or this port of the nodes. One number may be there for UDP and for TCP, also in two
/// Services that share an address: then TCP is meant.
fn owner<'a>(
    services: &'a [Service],
    address: &str,
    port: Option<u16>,
    is_node: bool,
) -> Option<(&'a Service, Option<&'a ServicePort>)> {
    let of = |service: &'a Service, number: fn(&ServicePort) -> u16| {
        let ports = &service.spec.ports;
        match port {
            Some(port) => ports
                .iter()
                .filter(|known| number(known) == port)
                .min_by_key(|known| !is_tcp(known)),
            None => ports.first().filter(|_| ports.len() == 1),
        }
    };
    if let Some(service) = with_address(services, address) {
        return Some((service, of(service, |port| port.port)));
    }
    let owners = services.iter().filter_map(|service| {
        let balanced = service.status.load_balancer.ingress.iter().map(|at| &at.ip);
        let outer = service.spec.external_ips.iter().chain(balanced).any(|ip| ip == address);
        let found = of(service, |port| port.port).filter(|_| outer);
        let on_nodes = || {
            let asked = port.filter(|port| *port != 0 && is_node);
            asked.and_then(|_| of(service, |port| port.node_port))
        };
        Some((service, found.or_else(on_nodes)?))
    });
    owners.min_by_key(|(_, port)| !is_tcp(port)).map(|(service, port)| (service, Some(port)))
}

pub async fn to_address(
    world: &World,
    address: &str,
    port: Option<u16>,
    by: Transport,
    from: Option<From>,
) -> anyhow::Result<Story> {
    if let Some(story) = to_owner(world, address, port, by, from.clone()).await? {
        return Ok(story);
    }
    let Some(port) = port else {
        anyhow::bail!("a port is required, as in {}", socket(address, 80))
    };
    elsewhere(world, address, port, from).await
}

/// The node that an address means to a sender. A loopback address is that of the sender's own network.
fn node_meant<'a>(world: &'a World, address: &str, origin: &'a Origin) -> Option<&'a str> {
    match is_loopback(address) && origin.source.is_empty() {
        true => Some(&origin.node),
        false => world.node_at(address),
    }
}

/// The way to the Service or pod that an address, or this port of a node, belongs to; none: it is nobody's.
pub async fn to_owner(
    world: &World,
    address: &str,
    port: Option<u16>,
    by: Transport,
    from: Option<From>,
) -> anyhow::Result<Option<Story>> {
    let (services, pods, origin) = tokio::try_join!(
        world.all::<Service>(resource::SERVICES, ""),
        world.all::<Pod>(resource::PODS, ""),
        origin(world, from.clone()),
    )?;
    let node = node_meant(world, address, &origin);
    let fits = |found: &ServicePort| by == Transport::Any || is_tcp(found);
    // Somebody else on the node may have the same number for TCP.
    let owner = owner(&services, address, port, node.is_some());
    if let Some((service, found)) =
        owner.filter(|(_, found)| node.is_none() || found.is_none_or(fits))
    {
        let about = &service.metadata;
        let Some(found) = found else {
            let known: Vec<String> =
                service.spec.ports.iter().map(|port| port.port.to_string()).collect();
            let known = known.join(", ");
            anyhow::bail!(
                "{address} is Service {}, which has the ports {known}: specify one of them",
                about.name
            )
        };
        if !fits(found) {
            return Ok(Some(not_for_http(&origin, &about.name, found)));
        }
        let named = Named { namespace: Some(about.namespace.clone()), name: about.name.clone() };
        let at = Front { address: address.to_owned(), port: port.unwrap_or(found.port) };
        // Two ports may have one number, but not one name.
        let port = if found.name.is_empty() { found.port.to_string() } else { found.name.clone() };
        return to_service(world, &named, &port, Some(at), from).await.map(Some);
    }
    let Some(port) = port else { return Ok(None) };
    let Some((pod, port, at)) = pod_at(&pods, address, port, node) else { return Ok(None) };
    let about = &pod.metadata;
    let named = Named { namespace: Some(about.namespace.clone()), name: about.name.clone() };
    to_pod(world, &named, port, at, from).await.map(Some)
}

fn not_for_http(origin: &Origin, service: &str, port: &ServicePort) -> Story {
    let to = format!("Service {service}");
    let says = format!("exposes port {} for {} only", port.port, port.protocol);
    let mut story = Story { from: origin.told.clone(), to: to.clone(), ..Story::default() };
    story.push(Hop::new("service", &to, &says));
    story.fail(format!("{to} {says}, but HTTP needs TCP"));
    story
}

/// The pod that has an address, or this port of its node; with its own port, and that one of its addresses that is meant.
fn pod_at<'a>(
    pods: &'a [Pod],
    address: &'a str,
    port: u16,
    node: Option<&str>,
) -> Option<(&'a Pod, u16, Option<&'a str>)> {
    if let Some(pod) = pods.iter().find(|pod| has_address(pod, address)) {
        return Some((pod, port, Some(address)));
    }
    let runs = |pod: &&Pod| !pod.status.has_ended();
    let here = pods.iter().filter(runs).filter(|pod| Some(&*pod.spec.node_name) == node);
    here.into_iter().find_map(|pod| {
        let mut ports = pod.spec.containers.iter().flat_map(|container| &container.ports);
        let found = ports
            .find(|known| known.host_port == port && matches!(&*known.protocol, "" | "TCP"))?;
        Some((pod, found.container_port, None))
    })
}

/// To a node itself, or out of the cluster: what is there, nobody here knows.
async fn elsewhere(
    world: &World,
    address: &str,
    port: u16,
    from: Option<From>,
) -> anyhow::Result<Story> {
    let mut origin = origin(world, from).await?.towards(address);
    let node = node_meant(world, address, &origin).unwrap_or_default().to_owned();
    let to = if node.is_empty() { socket(address, port) } else { format!("Node {node}") };
    let mut story = Story { from: origin.told.clone(), to, ..Story::default() };
    let endpoint = Endpoint { address: address.to_owned(), port, node, ..Endpoint::default() };
    if is_loopback(address) && endpoint.node.is_empty() {
        anyhow::ensure!(
            !origin.pod.is_empty(),
            "{address} is a loopback address: set --from pod/NAME or --from node/NAME"
        );
        within_pod(world, &origin, endpoint, &mut story).await;
        return Ok(story);
    }
    if origin.node.is_empty() {
        anyhow::ensure!(
            !endpoint.node.is_empty(),
            "{address} does not belong to a Service, pod or node of this cluster"
        );
        origin.node.clone_from(&endpoint.node);
    }
    straight(world, &mut story, &origin, vec![endpoint], "TCP", &[]).await;
    if !story.reached {
        return Ok(story);
    }
    let (from, to) = (&story.from, &story.to);
    let is_node = story.ends.iter().any(|end| !end.node.is_empty());
    story.conclusion = match (is_node, world.range_of(address).await) {
        (true, _) => {
            format!("{from} reaches {to}: port {port} belongs to a host process, not a Service")
        }
        (false, None) => format!(
            "Traffic from {} to {to} leaves the cluster and cannot be traced further",
            inside(from)
        ),
        (false, Some(whose)) => {
            let why = format!(
                "{from} does not reach {to}: the address is in the {whose} CIDR but is not assigned"
            );
            story.fail(why);
            return Ok(story);
        }
    };
    Ok(story)
}

/// What a pod sends to its loopback address no rule of the node sees.
async fn within_pod(world: &World, origin: &Origin, mut endpoint: Endpoint, story: &mut Story) {
    story.attempt = Some(origin.attempt(&endpoint.address, endpoint.port, "TCP"));
    let spec = NodeTraceSpec { pod: origin.pod.clone(), port: endpoint.port, ..Default::default() };
    let asked = world.ask(&origin.node, spec).await;
    endpoint.pod.clone_from(&origin.pod_name);
    endpoint.node.clone_from(&origin.node);
    let route = TracedRoute { device: "lo".to_owned(), ..TracedRoute::default() };
    let outcome = TraceOutcome { route: Some(route), ..TraceOutcome::default() };
    let silent = asked.as_ref().err().cloned();
    finish(story, &[Leg { endpoint, outcome, silent, there: asked.ok(), ..Leg::default() }], "TCP");
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn whose_an_address_is() {
        let service = |name: &str, ip: &str, ports: serde_json::Value| -> Service {
            let spec = json!({"clusterIP": ip, "ports": ports, "externalIPs": ["198.51.100.7"]});
            serde_json::from_value(json!({"metadata": {"name": name}, "spec": spec}))
                .expect("a Service")
        };
        let services = [
            service("web", "10.43.0.10", json!([{"port": 80, "nodePort": 30080}])),
            service("dns", "10.43.0.53", json!([{"port": 53}, {"port": 9153}])),
        ];
        let told = |address: &str, port: Option<u16>, is_node: bool| {
            let found = owner(&services, address, port, is_node);
            found.map(|(of, port)| (of.metadata.name.clone(), port.map(|port| port.port)))
        };
        let of = |name: &str, port: Option<u16>| Some((name.to_owned(), port));
        assert_eq!(told("10.43.0.10", None, false), of("web", Some(80)));
        assert_eq!(told("10.43.0.10", Some(81), false), of("web", None));
        assert_eq!(told("10.43.0.53", None, false), of("dns", None));
        assert_eq!(told("198.51.100.7", Some(9153), false), of("dns", Some(9153)));
        assert_eq!(told("192.0.2.1", Some(30080), true), of("web", Some(80)));
        assert_eq!(told("192.0.2.1", Some(30080), false), None);
        assert_eq!(told("192.0.2.1", Some(0), true), None, "a port that has none on nodes");
    }
}
