//! Whether a machine may be the node that it says it is. Pure.

use std::net::{IpAddr, SocketAddr};

use skiff_kit::address::is_special;
use skiff_proto::model::{MACHINE_KEY, Node, Taint};
use skiff_proto::names::is_subdomain;
use skiff_proto::status::reason;
use skiff_proto::{Status, resource};

/// Of one machine; each is checked against all nodes.
const MAX_ADDRESSES: usize = 16;
const MAX_TAINTS: usize = 64;

/// A machine that asks.
pub struct Candidate<'a> {
    pub name: &'a str,
    /// The hash of its public key.
    pub key: &'a str,
    /// Where it says that it is called.
    pub addresses: &'a [IpAddr],
    /// The API server's names and addresses.
    pub reserved: &'a (Vec<String>, Vec<IpAddr>),
    /// The source address of the connection, if the node renews its certificates.
    pub renews_from: Option<IpAddr>,
}

/// The IP addresses in a Node's status, of any type. IPv4-mapped addresses are returned as IPv4.
pub fn node_ips(node: &Node) -> impl Iterator<Item = IpAddr> {
    let parsed = node.status.addresses.iter().filter_map(|a| a.address.parse::<IpAddr>().ok());
    parsed.map(|ip| ip.to_canonical())
}

pub fn check(candidate: &Candidate<'_>, nodes: impl Iterator<Item = Node>) -> Result<(), Status> {
    let Candidate { name, key, addresses, reserved, renews_from } = *candidate;
    let mut addresses: Vec<IpAddr> = addresses.iter().map(IpAddr::to_canonical).collect();
    if !is_subdomain(name) {
        let why = "is not a DNS subdomain: use lower case letters, digits, '-' and '.'";
        return Err(Status::bad_request(format!("node name {name:?} {why}")));
    }
    if addresses.is_empty() || addresses.len() > MAX_ADDRESSES {
        let why =
            format!("a node must have 1 to {MAX_ADDRESSES} addresses, not {}", addresses.len());
        return Err(Status::bad_request(why));
    }
    if let Some(special) = addresses.iter().find(|address| is_special(**address)) {
        let why = format!(
            "{special} is not an address that other machines can reach: choose one with --node-ip"
        );
        return Err(Status::bad_request(why));
    }
    let (names, servers) = reserved;
    let own = addresses.iter().find(|address| servers.contains(address));
    if names.iter().any(|server| server == name) || own.is_some() {
        let what = own.map_or_else(|| name.to_owned(), ToString::to_string);
        let why = format!(
            "{what} is reserved for the API server: choose another with --node-name or --node-ip"
        );
        return Err(Status::bad_request(why));
    }
    let (same_name, others): (Vec<_>, Vec<_>) = nodes.partition(|node| node.metadata.name == name);
    if let Some(node) = same_name.first() {
        // An empty key was revoked: a machine with a token may take the name.
        let is_free = |known: &String| known.is_empty() && renews_from.is_none();
        let known = node.metadata.annotations.get(MACHINE_KEY);
        if !known.is_some_and(|known| known == key || is_free(known)) {
            return Err(taken(name));
        }
        // The node has this address and connects from it, so another node's report of it is false.
        let proven = node_ips(node).find(|ip| Some(*ip) == renews_from);
        addresses.retain(|address| Some(*address) != proven);
    }
    for other in &others {
        if let Some(address) = node_ips(other).find(|address| addresses.contains(address)) {
            return Err(has_address(&other.metadata.name, address, name));
        }
    }
    Ok(())
}

/// An expired certificate counts only while its Node exists and is bound to the same key.
pub fn check_bound(
    candidate: &Candidate<'_>,
    mut nodes: impl Iterator<Item = Node>,
) -> Result<(), Status> {
    let name = candidate.name;
    let rejoin = "start this machine with a token from `skiff token create`";
    let Some(node) = nodes.find(|node| node.metadata.name == name) else {
        let why = format!("node {name} does not exist: {rejoin}");
        return Err(Status::new(reason::FORBIDDEN, why));
    };
    let why = match node.metadata.annotations.get(MACHINE_KEY).map(String::as_str) {
        Some(key) if key == candidate.key => return Ok(()),
        Some("") => format!("the key of node {name} is revoked: {rejoin}"),
        _ => format!(
            "node {name} belongs to another machine: to replace that machine, run `skiff delete \
             node {name}`, and {rejoin}"
        ),
    };
    Err(Status::new(reason::FORBIDDEN, why))
}

/// Whether a machine may be the server that it says it is. One that is known by a key of its own is an agent.
pub fn check_server(
    name: &str,
    address: IpAddr,
    mut nodes: impl Iterator<Item = Node>,
) -> Result<(), Status> {
    if !is_subdomain(name) {
        let why = "is not a DNS subdomain: use lower case letters, digits, '-' and '.'";
        return Err(Status::bad_request(format!("node name {name:?} {why}")));
    }
    if is_special(address) {
        let why = format!(
            "{address} is not an address that other servers can reach: choose one with --node-ip"
        );
        return Err(Status::bad_request(why));
    }
    let in_the_way = nodes.find(|node| match node.metadata.name == name {
        true => node.metadata.annotations.contains_key(MACHINE_KEY),
        false => node_ips(node).any(|known| known == address.to_canonical()),
    });
    match in_the_way {
        None => Ok(()),
        Some(node) if node.metadata.name == name => Err(taken(name)),
        Some(node) => Err(has_address(&node.metadata.name, address, name)),
    }
}

/// The address in `https://10.0.0.2:2380`.
pub fn host(url: &str) -> Result<IpAddr, Status> {
    let place = url.strip_prefix("https://").and_then(|place| place.parse::<SocketAddr>().ok());
    let fault =
        || Status::bad_request(format!("{url:?} is not a peer URL such as https://10.0.0.2:2380"));
    place.map(|place| place.ip()).ok_or_else(fault)
}

/// `KEY=VALUE:EFFECT`; whether they are good taints, the Node's own validation says.
pub fn taints(texts: &[String]) -> Result<Vec<Taint>, Status> {
    if texts.len() > MAX_TAINTS {
        let why = format!("a node can join with at most {MAX_TAINTS} taints, not {}", texts.len());
        return Err(Status::bad_request(why));
    }
    let taint = |text: &String| {
        let (head, effect) = text.rsplit_once(':')?;
        let (key, value) = head.split_once('=').unwrap_or((head, ""));
        let (key, value, effect) = (key.into(), value.into(), effect.into());
        Some(Taint { key, value, effect, time_added: None })
    };
    let fault =
        |text| Status::bad_request(format!("taint {text:?} is not of the form KEY=VALUE:EFFECT"));
    texts.iter().map(|text| taint(text).ok_or_else(|| fault(text))).collect()
}

fn has_address(other: &str, address: IpAddr, name: &str) -> Status {
    let why = format!(
        "node {other} already has the address {address}: give this machine another address \
         with --node-ip, or, if it is that machine under another name, remove the old node \
         first: skiff delete node {other}"
    );
    Status::conflict(&resource::NODES, name, &why)
}

/// What a machine hears that asks for another one's name.
pub fn taken(name: &str) -> Status {
    let message = format!(
        "another machine is already registered as node {name}: choose another name with \
         --node-name, or, if this machine replaces it, remove the old node first: skiff \
         delete node {name}"
    );
    Status::new(reason::ALREADY_EXISTS, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(name: &str, key: &str, address: &str) -> Node {
        let json = serde_json::json!({
            "metadata": {"name": name, "annotations": {MACHINE_KEY: key}},
            "status": {"addresses": [{"type": "InternalIP", "address": address}]},
        });
        serde_json::from_value(json).expect("a node")
    }

    fn asked(name: &str, key: &str, address: &str) -> Result<(), String> {
        let addresses = [address.parse().expect("an address")];
        let nodes = [node("one", "k1", "10.0.0.1"), node("two", "k2", "10.0.0.2")];
        let server = "10.43.0.1".parse().expect("an address");
        let reserved = (vec!["kubernetes.default.svc".to_owned()], vec![server]);
        let candidate =
            Candidate { name, key, addresses: &addresses, reserved: &reserved, renews_from: None };
        check(&candidate, nodes.into_iter()).map_err(|status| status.message)
    }

    #[test]
    fn a_server_takes_neither_an_agents_name_nor_another_nodes_address() {
        let asked = |name: &str, address: &str| {
            let mut server = node("one", "", "10.0.0.1");
            server.metadata.annotations.clear();
            let nodes = [server, node("two", "k2", "10.0.0.2")];
            let address = host(&format!("https://{address}:2380"))?;
            check_server(name, address, nodes.into_iter())
        };
        // A new one, and one that comes back after its disk was lost.
        for (name, address) in [("three", "10.0.0.3"), ("one", "10.0.0.1"), ("one", "10.0.0.9")] {
            asked(name, address).expect("may");
        }
        for (name, address, words) in [
            ("two", "10.0.0.3", "another machine is already registered as node two"),
            ("three", "10.0.0.1", "node one already has the address 10.0.0.1"),
            ("three", "127.0.0.1", "not an address that other servers can reach"),
            ("three", "x", "is not a peer URL"),
        ] {
            let refused = asked(name, address).expect_err("refused").message;
            assert!(refused.contains(words), "{refused}");
        }
    }

    #[test]
    fn taints_come_as_the_flags_have_them() {
        let read = taints(&["a=b:NoSchedule".into(), "c:NoExecute".into()]).expect("reads");
        let read: Vec<_> = read.iter().map(|t| (&*t.key, &*t.value, &*t.effect)).collect();
        assert_eq!(read, [("a", "b", "NoSchedule"), ("c", "", "NoExecute")]);
        assert!(taints(&["a".into()]).is_err() && taints(&vec!["a:b".into(); 65]).is_err());
    }

    #[test]
    fn a_name_belongs_to_a_key_and_an_address_to_a_node() {
        assert_eq!(asked("three", "k3", "10.0.0.3"), Ok(()));
        // The same machine again, also with another address.
        assert_eq!(asked("two", "k2", "10.0.0.2"), Ok(()));
        assert_eq!(asked("two", "k2", "10.0.0.9"), Ok(()));
        for (asked, words) in [
            (asked("two", "k3", "10.0.0.3"), "another machine is already registered as node two"),
            (asked("three", "k3", "10.0.0.2"), "node two already has the address 10.0.0.2"),
            (asked("three", "k3", "::ffff:10.0.0.2"), "node two already has the address 10.0.0.2"),
            (asked("Three", "k3", "10.0.0.3"), "is not a DNS subdomain"),
            (asked("three", "k3", "127.0.0.1"), "not an address that other machines can reach"),
            (asked("three", "k3", "10.43.0.1"), "10.43.0.1 is reserved for the API server"),
            (asked("kubernetes.default.svc", "k3", "10.0.0.3"), "is reserved for the API server"),
        ] {
            let refused = asked.expect_err("refused");
            assert!(refused.contains(words), "{refused}");
        }
    }
}
