//! The way of a URL: name, listener, certificate, Ingress rule or route, and then straight to the pods of its Service. What
//! decides up to there the node's own ingress says, as it serves now.

use std::time::Duration;

use skiff_proto::model::{
    INGRESS_NAMESPACE, Ingress, IngressClass, NodeTraceSpec, NodeTraceStatus, TraceOutcome,
};
use skiff_proto::resource;
use tokio::time::timeout;

use super::backends::{backend, connected};
use super::gateway;
use super::host::{Transport, to_address, to_owner};
use super::ingress::{Found, find};
use super::packet::{Origin, depart};
use super::routing::{self, Expected};
use super::story::{Attempt, Hop, Story};
use super::target::{From, Url};
use super::world::World;

/// How long a name may take to resolve.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// No public server knows names under these (RFC 6761): the hosts file or a local server answers at once, or nobody does.
const RESERVED_DOMAINS: [&str; 3] = ["test", "example", "invalid"];
const RESERVED_LOOKUP_TIMEOUT: Duration = Duration::from_millis(50);

type Addresses = Result<Vec<String>, String>;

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
    let (ingresses, classes) = ingresses_and_classes(world).await?;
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
    let is_at_node = addresses.iter().flatten().any(|at| world.node_at(at).is_some());
    let mut rules = ingresses.iter().flat_map(|ingress| &ingress.spec.rules);
    if !is_at_node {
        let mut likely = None;
        if !rules.any(|rule| rule.host == url.host) {
            likely = gateway::own_address(world, url).await;
        }
        if let Some(address) = likely.or_else(|| balancer_address(world, found.as_ref()?))
            && let Some(story) = to_likely_address(world, url, &address, &addresses, &from).await?
        {
            return Ok(story);
        }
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
            story.push(Hop::on_node("listener", &node, "unknown"));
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
    let wanted = (ingress.service.clone(), ingress.port.clone());
    let behind = legs.filter(|_| expected.as_ref() == Some(&wanted));
    story.push(listener(&node, url.port));
    let expected = Expected { ingresses: &ingresses, found, others, behind };
    routing::trace(world, url, &node, &ingress, expected, &mut story).await;
    if ingress.checks_client {
        story.conclusion += &client.assumption();
    }
    Ok(story)
}

async fn ingresses_and_classes(world: &World) -> anyhow::Result<(Vec<Ingress>, Vec<IngressClass>)> {
    tokio::try_join!(world.all(resource::INGRESSES, ""), world.all(resource::INGRESS_CLASSES, ""))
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
    let mut story = match world.range_of(address).await {
        Some(_) => Some(to_address(world, address, port, Transport::Tcp, from).await?),
        None => to_owner(world, address, port, Transport::Tcp, from).await?,
    };
    if let Some(story) = story.as_mut().filter(|to| leads_to_ingress(to) && *address != url.host) {
        story.hops.insert(0, Hop::new("name", &url.host, address));
    }
    Ok(story)
}

fn leads_to_ingress(story: &Story) -> bool {
    story.gateway.is_some() || story.is_to_ingress
}

/// The address in the status of an Ingress, unless that is a node's.
fn balancer_address(world: &World, found: &Found<'_>) -> Option<String> {
    let address = &found.ingress.status.load_balancer.ingress.first()?.ip;
    (!address.is_empty() && world.node_at(address).is_none()).then(|| address.clone())
}

/// For a name that does not point to the cluster: the path to the `address` of a Gateway or an Ingress that names it.
async fn to_likely_address(
    world: &World,
    url: &Url,
    address: &str,
    addresses: &Addresses,
    from: &From,
) -> anyhow::Result<Option<Story>> {
    let story = to_owner(world, address, Some(url.port), Transport::Tcp, Some(from.clone()));
    let Some(mut story) = story.await?.filter(leads_to_ingress) else { return Ok(None) };
    let says = match addresses {
        Ok(all) => format!("{}, which is not an address of this cluster", all.join(", ")),
        Err(why) => format!("does not resolve on this host ({why}); assuming {address}"),
    };
    story.hops.insert(0, Hop::new("name", &url.host, says).passing(false));
    story.condition = Some(format!("{} points to {address}", url.host));
    Ok(Some(story))
}

/// Continues a trace that ends at a Service whose endpoints are the nodes' ingresses.
pub async fn continue_at_ingress(world: &World, url: &Url, story: &mut Story) {
    let why = match &story.gateway {
        Some(gateway) => skiff_command::client(&gateway.namespace, "why")
            .arg(format!("gateway/{}", gateway.name)),
        None if story.is_to_ingress => skiff_command::client(INGRESS_NAMESPACE, "why"),
        None => return,
    };
    let Some(attempt) = &mut story.attempt else { return };
    let hint = format!("see `{why}`");
    attempt.ends_at_ingress = true;
    let (node, source) = (attempt.node.clone(), attempt.spec.source.clone());
    let client = Origin { node, source, ..Origin::default() };
    let end = story.ends.iter().find(|end| end.reached);
    let end = end.and_then(|end| Some((end.node.clone(), end.address.rsplit(':').next()?)));
    let Some((node, Ok(port))) = end.map(|(node, port)| (node, port.parse::<u16>())) else {
        story.conclusion += &format!("; {hint}");
        return;
    };
    let unreached = std::mem::take(&mut story.ends).into_iter().find(|end| !end.reached);
    story.to = url.to_string();
    story.push(listener(&node, port));
    let entry = enter(world, &node, &Url { port, ..url.clone() }, &client).await;
    match entry.map(|entry| entry.ingress) {
        Ok(Some(live)) => {
            // The objects only add explanations.
            let (ingresses, classes) = if story.is_to_ingress {
                ingresses_and_classes(world).await.unwrap_or_default()
            } else {
                Default::default()
            };
            let (found, others) = find(&ingresses, &classes, &url.host, &url.path);
            let expected = Expected { ingresses: &ingresses, found, others, behind: None };
            routing::trace(world, url, &node, &live, expected, story).await
        }
        Ok(None) => {
            let (protocol, port) = (if url.is_https { "HTTPS" } else { "HTTP" }, url.port);
            let server = if story.is_to_ingress { "ingress" } else { "Gateway" };
            story.fail(format!("The {server} does not serve {protocol} on port {port}: {hint}"));
        }
        Err(why) => story.fail(format!("Cannot query the ingress on node {node}: {why}")),
    }
    if let Some(end) = unreached.filter(|_| story.reached) {
        story.conclusion += &format!("; connections through node {} fail: {}", end.node, end.why);
    }
}

fn listener(node: &str, port: u16) -> Hop {
    Hop::on_node("listener", node, format!("the ingress listens on port {port}"))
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
    story.push(Hop::on_node("listener", node, listening(outcome)));
    story.fail(nobody(node, port, outcome));
    Ok(story)
}

/// The client's own node, where its egress policies hold. False: the way ends there.
async fn leave(world: &World, client: &Origin, to: (&str, u16), story: &mut Story) -> bool {
    match world.first_step(client, to, "TCP").await {
        Ok(outcome) => depart(story, &client.node, to, outcome),
        Err(why) => {
            story.push(Hop::on_node("rules", &client.node, "unknown"));
            story.fail(format!("Cannot trace the path: {why}"));
            false
        }
    }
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

fn lookup_timeout(host: &str) -> Duration {
    let top = host.trim_end_matches('.').rsplit('.').next().unwrap_or_default();
    let is_reserved = RESERVED_DOMAINS.iter().any(|domain| top.eq_ignore_ascii_case(domain));
    if is_reserved { RESERVED_LOOKUP_TIMEOUT } else { LOOKUP_TIMEOUT }
}

pub async fn resolve(host: String, port: u16, known: Option<Vec<String>>) -> Addresses {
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

#[cfg(test)]
mod tests {
    use super::*;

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
