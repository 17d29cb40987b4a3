//! Requests between this machine and a local cluster, which pass a published port or a host port.

use std::net::{IpAddr, SocketAddr};

use super::host::{Transport, to_address};
use super::story::{Hop, Story};
use super::target::{From, To, Url};
use super::url;
use super::world::{World, is_ready, no_ready_node};
use crate::local::{LocalCluster, PublishedPort};

const THIS_MACHINE: &str = "This machine";
const FIRST_NODE_PORT: u16 = 30_000;
/// Only root can listen on a lower port.
const FIRST_UNPRIVILEGED_PORT: u16 = 1024;

/// Returns `None` if the destination is not a port of this machine.
pub async fn trace(
    world: &World,
    local: &LocalCluster,
    to: &To,
    is_live: bool,
) -> anyhow::Result<Option<Story>> {
    let (host, port, label) = match to {
        To::Url(url) => (&url.host, url.port, url.to_string()),
        To::Host(host) => {
            let Some(port) = host.port else {
                return Ok(None);
            };
            (&host.name, port, super::packet::socket(&host.name, port))
        }
        _ => return Ok(None),
    };
    let resolved = url::resolve(host.clone(), port, None).await;
    let addresses: Vec<IpAddr> = resolved.iter().flatten().flat_map(|ip| ip.parse()).collect();
    let is_url = matches!(to, To::Url(_));
    let mut ports = local.ports.clone();
    ports.retain(|published| published.is_tcp || !is_url);
    let is_own = |ip: IpAddr| std::net::UdpSocket::bind((ip, 0)).is_ok();
    let Some(published) =
        select(&ports, &addresses, port, is_own).filter(|_| is_url || resolved.is_ok())
    else {
        let address = addresses.iter().find(|ip| ip.is_loopback());
        return Ok(address.map(|ip| unpublished(local, &ports, to, (*ip, port).into(), label)));
    };

    // A probe cannot be sent from the forwarder's address.
    let from = if is_live { From::Outside } else { From::Address(local.forwarder) };
    let (node, mut story) = first_accepting(world, to, &published, &from).await?;
    let says = format!("forwards to port {} of node {node}", published.node);
    story.hops.retain(|hop| hop.stage != "name");
    let hop = Hop::new("published", format!("Published port {}", published.host), says);
    story.hops.insert(0, hop.with([format!("the node sees the client as {}", local.forwarder)]));
    if !is_live {
        story.conclusion = story.conclusion.replace(&story.from, THIS_MACHINE);
        story.from = THIS_MACHINE.into();
    }
    if let Err(why) = &resolved {
        let says = format!("does not resolve on this host ({why}); assuming this machine");
        story.hops.insert(0, Hop::new("name", host, says).passing(false));
        story.condition = Some(format!("{host} points to this machine"));
    }
    if let To::Url(url) = to {
        let on_node = Url { port: published.node, ..url.clone() }.to_string();
        story.conclusion = story.conclusion.replace(&on_node, &label);
        story.to = label;
    }
    Ok(Some(story))
}

/// A name without addresses may be meant for a `Host` header, so it matches every address.
fn select(
    ports: &[PublishedPort],
    addresses: &[IpAddr],
    port: u16,
    is_own: impl Fn(IpAddr) -> bool,
) -> Option<PublishedPort> {
    let accepts = |bound: IpAddr, ip: IpAddr| {
        bound == ip || (bound.is_unspecified() && (bound.is_ipv6() || ip.is_ipv4()) && is_own(ip))
    };
    let matching = ports.iter().filter(|published| {
        published.host.port() == port
            && (addresses.is_empty()
                || addresses.iter().any(|ip| accepts(published.host.ip(), *ip)))
    });
    matching.min_by_key(|published| !published.is_tcp).cloned()
}

/// The path through the first node that accepts the connection, or else through the first node.
async fn first_accepting(
    world: &World,
    to: &To,
    published: &PublishedPort,
    from: &From,
) -> anyhow::Result<(String, Story)> {
    let port = published.node;
    let ready = world.nodes.iter().filter(|node| is_ready(node)).map(|node| &*node.metadata.name);
    let mut nodes: Vec<_> =
        ready.filter_map(|node| Some((node, world.address_of(node)?))).collect();
    nodes.retain(|(node, _)| published.only.as_ref().is_none_or(|only| only == node));
    // Servers have the lowest addresses, and are tried first.
    nodes.sort_by_key(|(_, address)| address.parse::<IpAddr>().ok());
    let mut first = None;
    for (node, address) in nodes {
        let story = match to {
            To::Url(url) => {
                let (url, known) = (Url { port, ..url.clone() }, vec![address.to_owned()]);
                let mut story = url::trace(world, &url, from.clone(), Some(known)).await?;
                url::continue_at_ingress(world, &url, &mut story).await;
                story
            }
            _ => to_address(world, address, Some(port), Transport::Any, Some(from.clone())).await?,
        };
        if story.reached || story.hops.iter().any(|hop| hop.stage == "listener" && hop.passes) {
            return Ok((node.to_owned(), story));
        }
        first.get_or_insert((node.to_owned(), story));
    }
    first.ok_or_else(no_ready_node)
}

fn unpublished(
    local: &LocalCluster,
    ports: &[PublishedPort],
    to: &To,
    address: SocketAddr,
    label: String,
) -> Story {
    let node_port = match to {
        To::Url(url) if url.port < FIRST_NODE_PORT && url.is_https => 443,
        To::Url(url) if url.port < FIRST_NODE_PORT => 80,
        _ => address.port(),
    };
    let details = ports.iter().map(|port| {
        let protocol = if port.is_tcp { "" } else { " (UDP)" };
        format!("{} forwards to port {} of the nodes{protocol}", port.host, port.node)
    });
    let mut story = Story { from: THIS_MACHINE.into(), to: label, ..Story::default() };
    story.push(Hop::new("published", address.to_string(), "is not published").with(details));
    story.fail(format!(
        "The local cluster {} does not publish {address}: {}",
        local.name,
        remedy(local, ports, address.port(), node_port)
    ));
    story
}

/// Completes a trace that ends at the address of this machine.
pub fn continue_at_host(local: &LocalCluster, story: &mut Story) {
    let Some(sent) = story.attempt.as_ref().map(|attempt| &attempt.spec) else {
        return;
    };
    if !story.reached || sent.destination.parse() != Ok(local.forwarder) {
        return;
    }
    let port = sent.port;
    let hop = |says| Hop::new("host", THIS_MACHINE, says);
    if local.host_ports.contains(&port) {
        story.push(hop(format!("forwards to localhost:{port}")));
        story.conclusion = format!(
            "{} reaches port {port} of this machine, if a program listens there",
            story.from
        );
    } else {
        story.push(hop(format!("port {port} is closed to the cluster")));
        let open = local.command("port add").flag("--host", port);
        story.fail(format!(
            "The cluster cannot reach port {port} of this machine: open it with `{open}`"
        ));
    }
}

/// For a request from outside that the trace has begun at a node.
pub fn note_missing_route(local: &LocalCluster, story: &mut Story) {
    let Some(attempt) = story.attempt.as_ref().filter(|_| !local.is_routed) else {
        return;
    };
    if attempt.spec.protocol == "TCP" {
        let mut ports = local.ports.clone();
        ports.retain(|published| published.is_tcp);
        let remedy = remedy(local, &ports, attempt.spec.port, attempt.spec.port);
        story.conclusion += &format!("; this machine has no route to the nodes, so {remedy}");
    }
}

/// How to reach a port of the nodes, preferably at the port `wanted` of this machine.
fn remedy(local: &LocalCluster, ports: &[PublishedPort], wanted: u16, node_port: u16) -> String {
    if let Some(published) = ports.iter().find(|published| published.node == node_port) {
        return format!("connect to {} for port {node_port} of the nodes", published.host);
    }
    let is_allowed = wanted >= FIRST_UNPRIVILEGED_PORT || local.max_id.is_none();
    let port = if is_allowed { wanted } else { wanted + 8000 };
    let command = local.command("port add").arg(format!("{port}:{node_port}"));
    format!("publish port {node_port} of the nodes with `{command}`")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::local::fake;

    fn port(host: &str, node: u16, is_tcp: bool) -> PublishedPort {
        PublishedPort { host: host.parse().expect("an address"), node, is_tcp, only: None }
    }

    #[test]
    fn a_published_port_matches_only_at_its_address() {
        let ports = [
            port("127.0.0.1:8080", 53, false),
            port("127.0.0.1:8080", 80, true),
            port("0.0.0.0:8443", 443, true),
        ];
        for (addresses, number, expected) in [
            ("::1 127.0.0.1", 8080, Some(80)),
            ("", 8080, Some(80)),
            ("::1", 8080, None),
            ("192.0.2.1", 8080, None),
            ("127.0.0.1", 80, None),
            ("192.0.2.1", 8443, Some(443)),
            ("192.0.2.9", 8443, None),
            ("::1", 8443, None),
        ] {
            let ips: Vec<IpAddr> = addresses.split(' ').flat_map(str::parse).collect();
            let found = select(&ports, &ips, number, |ip| ip != IpAddr::from([192, 0, 2, 9]));
            assert_eq!(found.map(|port| port.node), expected, "{addresses} {number}");
        }
    }

    #[test]
    fn the_remedy_is_a_published_port_or_one_that_the_user_can_bind() {
        let (local, ports) = (fake::cluster(), [port("127.0.0.1:8080", 80, true)]);
        assert_eq!(
            remedy(&local, &ports, 80, 80),
            "connect to 127.0.0.1:8080 for port 80 of the nodes"
        );
        assert_eq!(
            remedy(&local, &ports, 443, 443),
            "publish port 443 of the nodes with `skiff cluster port add --name dev 8443:443`"
        );
    }
}
