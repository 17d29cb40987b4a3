//! The way of a URL: name, listener, certificate, rule of an Ingress, and then straight to the pods of its Service. What
//! decides up to there the node's own ingress says, as it serves now.

use std::net::IpAddr;
use std::time::Duration;

use skiff_client::ListOptions;
use skiff_proto::model::{
    Ingress, IngressClass, NodeTraceSpec, NodeTraceStatus, TraceOutcome, TracedIngress,
};
use skiff_proto::resource;
use tokio::time::timeout;

use super::endpoints::Endpoint;
use super::host::{Transport, to_address, to_owner};
use super::ingress::{Found, find};
use super::packet::{Leg, Origin, depart};
use super::service::{behind, direct, finish, of_service, protocol};
use super::story::{Attempt, Hop, Story, inside};
use super::target::{From, Url};
use super::world::{Backend, World};

/// How long a name may take to resolve.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// No public server knows names under these (RFC 6761): the hosts file or a local server answers at once, or nobody does.
const RESERVED_DOMAINS: [&str; 3] = ["test", "example", "invalid"];
const RESERVED_LOOKUP_TIMEOUT: Duration = Duration::from_millis(50);

type Addresses = Result<Vec<String>, String>;

/// A Service with the ways to its pods from one node.
type Behind = (Backend, Result<Vec<Leg>, String>);

/// `known` is what the name means to the sender; none: what it means here.
pub async fn trace(
    world: &World,
    url: &Url,
    from: From,
    known: Option<Vec<String>>,
) -> anyhow::Result<Story> {
    let client = world.origin(&from).await?;
    let mut story = Story { from: client.told.clone(), to: url.to_string(), ..Story::default() };
    // Objects are read meanwhile.
    let addresses = skiff_kit::spawn(resolve(url.host.clone(), url.port, known));
    let all = ListOptions::default;
    let (ingresses, classes) = tokio::try_join!(
        world.all::<Ingress>(resource::INGRESSES, "", all()),
        world.all::<IngressClass>(resource::INGRESS_CLASSES, "", all()),
    )?;
    let (found, others) = find(&ingresses, &classes, &url.host, &url.path);
    // Where the name leads may take longest to find out: the way from the likely node is asked for meanwhile.
    let likely = match found.as_ref().and_then(|found| published(world, found)) {
        Some(node) => node.to_owned(),
        None => world.some_node()?,
    };
    let expected = found.as_ref().and_then(backend_of);
    let legs = async {
        let (service, port) = expected.as_ref()?;
        let backend = backend(world, service, port).await.ok()?;
        let legs = connected(world, &backend, &likely).await;
        Some((backend, legs))
    };
    let (addresses, mut legs, mut entry) =
        tokio::join!(addresses, legs, enter(world, &likely, url, &client));
    let addresses = addresses?;
    if let Some(story) = past_ingress(world, url, &addresses, &from).await? {
        return Ok(story);
    }
    let node = led_to(world, url, &addresses, &likely, &mut story);
    if node != likely {
        (legs, entry) = (None, enter(world, &node, url, &client).await);
    }
    // An ipBlock may allow one address of the node and not the other.
    let resolved = addresses.iter().flatten().find(|at| world.node_at(at) == Some(&node));
    let of_node = resolved.map(String::as_str).or(world.address_of(&node)).unwrap_or_default();
    let address = addresses.iter().flatten().next().filter(|_| story.condition.is_some());
    let address = address.map_or(of_node, String::as_str);
    let mut sender = client.clone().towards(address);
    if sender.node.is_empty() {
        sender.node.clone_from(&node);
    }
    story.attempt =
        Some(Attempt { ends_at_ingress: true, ..sender.attempt(address, url.port, "TCP") });
    let entry = match entry {
        Ok(entry) => entry,
        Err(why) => {
            story.push(Hop::new("listener", format!("Node {node}"), "unknown"));
            story.fail(format!("Cannot query the ingress on node {node}: {why}"));
            return Ok(story);
        }
    };
    let outcome = entry.outcomes.first().cloned().unwrap_or_default();
    let is_services = matches!(&*outcome.verdict, "endpoint" | "rejected" | "dropped");
    let Some(ingress) = entry.ingress.filter(|_| !is_services) else {
        return without_ingress(world, (&node, of_node, url.port), &outcome, from, story).await;
    };
    let client = client.towards(of_node);
    // A pod's egress policies also apply to the ingress of its own node.
    let is_pod = !client.pod.is_empty();
    if (is_pod || is_elsewhere(&client, &node))
        && !leave(world, &client, (of_node, url.port), &mut story).await
    {
        return Ok(story);
    }
    story.pass(&node, &outcome);
    let says = format!("the ingress listens on port {}", url.port);
    story.push(Hop::new("listener", format!("Node {node}"), says));
    let found = found.filter(|found| key(found.ingress) == ingress.ingress);
    if shake_hands(&ingresses, url, &ingress, &mut story)
        && taken(url, &ingress, found.as_ref(), others, &mut story)
    {
        let wanted = (ingress.service.clone(), ingress.port.clone());
        let known = legs.filter(|_| expected.as_ref() == Some(&wanted));
        from_ingress(world, &node, &ingress, known, &mut story).await;
    }
    if story.reached && ingress.certificate == "node" && url.host.parse::<IpAddr>().is_err() {
        story.conclusion += &format!(
            "; the certificate is not valid for {}, so clients that verify it reject it",
            url.host
        );
    }
    if ingress.checks_client {
        story.conclusion += &client.assumption();
    }
    Ok(story)
}

/// The way to an address that is no node's, but a load balancer's or one of the cluster's ranges; also at the port of
/// the ingress.
async fn past_ingress(
    world: &World,
    url: &Url,
    addresses: &Addresses,
    from: &From,
) -> anyhow::Result<Option<Story>> {
    let first = addresses.iter().flatten().next();
    let Some(address) = first.filter(|at| world.node_at(at).is_none()) else { return Ok(None) };
    let (port, from) = (Some(url.port), Some(from.clone()));
    match world.range_of(address).await {
        Some(_) => to_address(world, address, port, Transport::Tcp, from).await.map(Some),
        None => to_owner(world, address, port, Transport::Tcp, from).await,
    }
}

/// The rest of the way to a port of a node that the ingress does not have.
async fn without_ingress(
    world: &World,
    (node, address, port): (&str, &str, u16),
    outcome: &TraceOutcome,
    from: From,
    mut story: Story,
) -> anyhow::Result<Story> {
    if let Some(mut owned) =
        to_owner(world, address, Some(port), Transport::Tcp, Some(from)).await?
    {
        owned.hops.splice(..0, story.hops);
        return Ok(Story { condition: story.condition, ..owned });
    }
    story.attempt.iter_mut().for_each(|attempt| attempt.ends_at_ingress = false);
    story.push(Hop::new("listener", format!("Node {node}"), listening(outcome)));
    story.fail(nobody(node, port, outcome));
    Ok(story)
}

/// The client's own node, where its egress policies hold. False: the way ends there.
async fn leave(world: &World, client: &Origin, to: (&str, u16), story: &mut Story) -> bool {
    match world.first_step(client, to, "TCP").await {
        Ok(outcome) => depart(story, &client.node, to, outcome),
        Err(why) => {
            story.push(Hop::new("rules", format!("Node {}", client.node), "unknown"));
            story.fail(format!("Cannot trace the path: {why}"));
            false
        }
    }
}

/// The stage of the certificate; false: the way ends there.
fn shake_hands(ingresses: &[Ingress], url: &Url, live: &TracedIngress, story: &mut Story) -> bool {
    if url.is_https {
        story.push(certificate(ingresses, &url.host, live));
    }
    let fault = &live.certificate_fault;
    if !fault.is_empty() {
        story.fail(format!("The certificate for {} {fault}: clients reject it", url.host));
    }
    fault.is_empty()
}

/// The way from the ingress of a node to the pods, and to those of a canary that gets a share of the requests.
async fn from_ingress(
    world: &World,
    node: &str,
    live: &TracedIngress,
    known: Option<Behind>,
    story: &mut Story,
) {
    let before = std::mem::take(&mut story.firewalls);
    let (percent, canary) = (live.canary_percent, name_of(&live.canary));
    let ingress = if percent == 100 { canary } else { name_of(&live.ingress) };
    to_backend(world, node, ingress, (&live.service, &live.port), known, story).await;
    if story.reached && !live.protocol.is_empty() {
        story.conclusion += &format!(", if the pod accepts {} from the ingress", live.protocol);
    }
    if percent == 100 {
        story.conclusion += &format!("; the canary {canary} gets all requests");
    } else if percent > 0 {
        let mut other =
            Story { from: story.from.clone(), to: story.to.clone(), ..Story::default() };
        let backend = (&*live.canary_service, &*live.canary_port);
        to_backend(world, node, canary, backend, None, &mut other).await;
        story.conclusion += &format!(
            "; the canary {canary} gets {percent}% of the requests, and on that path {}",
            inside(&other.conclusion)
        );
        story.reached |= other.reached;
        story.firewalls.append(&mut other.firewalls);
    }
    story.firewalls_behind = std::mem::replace(&mut story.firewalls, before);
}

/// `known` is the Service with its ways, if they have been asked for already.
async fn to_backend(
    world: &World,
    node: &str,
    ingress: &str,
    (service, port): (&str, &str),
    known: Option<Behind>,
    story: &mut Story,
) {
    let (backend, legs) = match known {
        Some(known) => known,
        None => match backend(world, service, port).await {
            Ok(backend) => {
                let legs = connected(world, &backend, node).await;
                (backend, legs)
            }
            Err(why) => return story.fail(format!("Ingress {ingress} routes to {why}")),
        },
    };
    let backend = backend.near(world, node);
    story.push(of_service(&backend, None::<&String>));
    let (name, spec) = (&backend.service.metadata.name, &backend.service.spec);
    if spec.type_ == "ExternalName" {
        let other = &spec.external_name;
        return story.fail(format!(
            "Ingress {ingress} routes to Service {name}, an ExternalName for {other}, which cannot be traced further"
        ));
    }
    let protocol = protocol(&backend);
    if protocol != "TCP" {
        return story.fail(format!(
            "Ingress {ingress} routes to port {port} of Service {name}, which uses {protocol}: the response is 503"
        ));
    }
    if !behind(&backend, story) {
        return;
    }
    match legs {
        Ok(legs) => finish(story, &legs, protocol),
        Err(why) => story.fail(format!("Cannot trace the path behind the ingress: {why}")),
    }
}

/// `shop/web`
fn key(ingress: &Ingress) -> String {
    format!("{}/{}", ingress.metadata.namespace, ingress.metadata.name)
}

fn name_of(key: &str) -> &str {
    key.rsplit('/').next().unwrap_or_default()
}

/// The stage of the Ingress; false: the way ends there.
fn taken(
    url: &Url,
    live: &TracedIngress,
    found: Option<&Found<'_>>,
    others: Vec<String>,
    story: &mut Story,
) -> bool {
    let asked = format!("{}{}", url.host, url.path);
    if live.ingress.is_empty() {
        story.push(
            Hop::new("ingress", "Ingresses", format!("no rule matches {asked}")).with(others),
        );
        story.fail(format!("No Ingress rule matches {asked}: the response is 404"));
        return false;
    }
    let name = name_of(&live.ingress);
    let says = found.map_or_else(|| format!("matches {asked}"), |found| found.rule.clone());
    let canary = Some(&live.canary).filter(|other| !other.is_empty());
    let share = match live.canary_percent {
        0 => "only requests with its header or cookie".to_owned(),
        percent => format!("{percent}% of the requests"),
    };
    // What is no rule to this program is none of the others either.
    let others = others.into_iter().filter(|_| found.is_some());
    let hop = Hop::new("ingress", format!("Ingress {name}"), says)
        .with(canary.map(|other| format!("the canary {other} gets {share}")))
        .with(others.map(|other| format!("skipped {other}")));
    story.push(hop);
    if !live.answer.is_empty() {
        story.fail(format!("Ingress {name} responds directly: {}", live.answer));
    }
    live.answer.is_empty()
}

/// Service and port behind a rule.
fn backend_of(found: &Found<'_>) -> Option<(String, String)> {
    let service = found.backend.service.as_ref()?;
    let port = match service.port.name.is_empty() {
        true => service.port.number.to_string(),
        false => service.port.name.clone(),
    };
    Some((format!("{}/{}", found.ingress.metadata.namespace, service.name), port))
}

/// By `shop/web` and a port, or what is there instead.
async fn backend(world: &World, service: &str, port: &str) -> Result<Backend, String> {
    let Some((namespace, name)) = service.split_once('/') else {
        return Err("a backend that is not a Service".to_owned());
    };
    if let Ok(backend) = world.backend(namespace, name, port).await {
        return Ok(backend);
    }
    Err(match world.is_missing(resource::SERVICES, namespace, name).await {
        true => format!("Service {name}, which does not exist"),
        false => format!("port {port} of Service {name}, which has no such port"),
    })
}

/// The ways from a node's ingress to the pods. It connects to them by itself: no rule of a Service is asked.
async fn connected(world: &World, backend: &Backend, node: &str) -> Result<Vec<Leg>, String> {
    let origin = Origin { node: node.to_owned(), is_ingress: true, ..Origin::default() };
    // A Service of two families has each pod twice; the ingress takes the preferred one.
    let prefers_ipv6 = backend.service.spec.ip_families.first().is_some_and(|one| one == "IPv6");
    let is_preferred = |endpoint: &Endpoint| endpoint.address.contains(':') == prefers_ipv6;
    let mut endpoints = backend.taking_near(world, node);
    if endpoints.iter().any(is_preferred) {
        endpoints.retain(is_preferred);
    }
    direct(world, &origin, endpoints, protocol(backend), &backend.pods).await
}

fn lookup_timeout(host: &str) -> Duration {
    let top = host.trim_end_matches('.').rsplit('.').next().unwrap_or_default();
    let is_reserved = RESERVED_DOMAINS.iter().any(|domain| top.eq_ignore_ascii_case(domain));
    if is_reserved { RESERVED_LOOKUP_TIMEOUT } else { LOOKUP_TIMEOUT }
}

async fn resolve(host: String, port: u16, known: Option<Vec<String>>) -> Addresses {
    if let Some(known) = known {
        return Ok(known);
    }
    let asked = timeout(lookup_timeout(&host), tokio::net::lookup_host((host, port))).await;
    let found = asked.map_err(|_| "lookup timed out".to_owned())?.map_err(|why| why.to_string())?;
    Ok(found.map(|at| at.ip().to_string()).collect())
}

/// The node that an Ingress says it is at.
fn published<'a>(world: &'a World, found: &Found<'_>) -> Option<&'a str> {
    let mut at = found.ingress.status.load_balancer.ingress.iter();
    at.find_map(|at| world.node_at(&at.ip))
}

/// Whether the client is on another node of the cluster.
fn is_elsewhere(client: &Origin, node: &str) -> bool {
    !client.node.is_empty() && client.node != node
}

/// Asks a node what becomes of the request there: by its kernel's rules, and by its ingress.
async fn enter(
    world: &World,
    node: &str,
    url: &Url,
    client: &Origin,
) -> Result<NodeTraceStatus, String> {
    let address = world.address_of(node).unwrap_or_default();
    let client = client.clone().towards(address);
    // What leaves the pod network does so as its node.
    let is_hidden = client.source.is_empty() || is_elsewhere(&client, node);
    let source =
        if is_hidden { world.address_towards(&client.node, address) } else { &client.source };
    let spec = NodeTraceSpec {
        source: source.to_owned(),
        destination: address.to_owned(),
        port: url.port,
        protocol: "TCP".to_owned(),
        url: url.with_port(),
        ..NodeTraceSpec::default()
    };
    world.ask(node, spec).await
}

/// The node that the name leads to, else the likely one.
fn led_to(
    world: &World,
    url: &Url,
    addresses: &Addresses,
    likely: &str,
    story: &mut Story,
) -> String {
    let resolved = addresses.as_ref().map_or(&[][..], Vec::as_slice);
    let known = resolved.iter().find_map(|address| world.node_at(address));
    let node = known.unwrap_or(likely).to_owned();
    let says = match (addresses, known) {
        (Ok(_), Some(node)) => format!("{}, node {node}", resolved.join(", ")),
        (Ok(_), None) => format!("{}, which is not a node of this cluster", resolved.join(", ")),
        (Err(why), _) => format!("does not resolve on this host ({why}); assuming node {node}"),
    };
    story.push(Hop::new("name", url.host.clone(), says).passing(known.is_some()));
    story.condition = known.is_none().then(|| format!("{} points to node {node}", url.host));
    node
}

fn listening(outcome: &TraceOutcome) -> String {
    let listens = outcome.route.iter().flat_map(|route| &route.listens).flatten();
    let listens: Vec<&str> = listens.map(String::as_str).collect();
    match listens.is_empty() {
        true => "nothing listens on this port".to_owned(),
        false => format!("a process listens on {}", listens.join(", ")),
    }
}

fn nobody(node: &str, port: u16, outcome: &TraceOutcome) -> String {
    let is_there = outcome.route.iter().flat_map(|route| &route.listens).any(|at| !at.is_empty());
    match is_there {
        true => format!("The process on port {port} of node {node} is not part of the cluster"),
        false => format!(
            "Nothing listens on port {port} of node {node}: neither the ingress nor a Service uses it"
        ),
    }
}

/// Which one is shown, and why it is not a Secret's.
fn certificate(ingresses: &[Ingress], host: &str, live: &TracedIngress) -> Hop {
    let covers = |known: &String| match known.strip_prefix("*.") {
        Some(rest) => host.split_once('.').is_some_and(|(_, of)| of == rest),
        None => known == host,
    };
    let named = ingresses.iter().find_map(|ingress| {
        let tls = ingress.spec.tls.iter().find(|tls| tls.hosts.iter().any(covers))?;
        let secret = Some(&tls.secret_name).filter(|secret| !secret.is_empty())?;
        Some(format!("Secret {}/{secret}", ingress.metadata.namespace))
    });
    let hop = match (&*live.certificate, &named) {
        ("Secret", secret) => {
            let comma = if live.certificate_fault.is_empty() { "" } else { ", " };
            let says = format!("for {host}{comma}{}", live.certificate_fault);
            return Hop::new("certificate", secret.as_deref().unwrap_or("TLS Secret"), says);
        }
        ("cluster", _) => Hop::new(
            "certificate",
            "Default certificate",
            format!("issued for {host} by the cluster CA"),
        ),
        _ => Hop::new("certificate", "Node certificate", format!("not valid for {host}")),
    };
    hop.with(named.map(|secret| {
        format!("{secret} is referenced but not used: see the Events for the reason")
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_out_of_its_time_ends_the_way() {
        let url = Url { is_https: true, host: "a.test".into(), port: 443, path: "/".into() };
        let (certificate, certificate_fault) = ("Secret".into(), "expired at noon".into());
        let live = TracedIngress { certificate, certificate_fault, ..TracedIngress::default() };
        let mut story = Story::default();
        assert!(!shake_hands(&[], &url, &live, &mut story) && !story.hops[0].passes);
        assert_eq!(
            story.conclusion,
            "The certificate for a.test expired at noon: clients reject it"
        );
    }

    #[test]
    fn a_real_name_has_time_to_resolve() {
        for host in ["shop.example.com", "test.shop", "latest"] {
            assert_eq!(lookup_timeout(host), LOOKUP_TIMEOUT, "{host}");
        }
        for host in ["shop.example", "web.TEST.", "a.b.invalid"] {
            assert_eq!(lookup_timeout(host), RESERVED_LOOKUP_TIMEOUT, "{host}");
        }
    }
}
