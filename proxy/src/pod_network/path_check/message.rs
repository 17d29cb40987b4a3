//! Turns the results for a peer into a problem with its fix. Pure.

use skiff_cni::backend::{Backend, IPV6_MIN_MTU};
use skiff_proto::model::PathProblem;

use super::Peer;
use super::plan::Outcome;
use super::probe::PathResult;

const IPV4_MIN_MTU: u32 = 576;

pub fn unchecked(peer: &str, why: impl Into<String>) -> PathProblem {
    let reason = PathProblem::UNCHECKED.into();
    PathProblem { peer: peer.into(), reason, message: why.into(), ..PathProblem::default() }
}

/// The worst result among the IP families. `None` if all have passed.
pub fn problem(
    backend: Backend,
    own: &Peer,
    peer: &Peer,
    results: &[PathResult],
) -> Option<PathProblem> {
    let worst = results.iter().min_by_key(|result| match result.outcome {
        Outcome::Passes => u32::MAX,
        Outcome::Unchecked(_) => u32::MAX - 1,
        Outcome::TooLarge { largest, .. } => largest.into(),
        _ => 0,
    });
    let Some(worst) = worst else {
        return Some(unchecked(&peer.name, "the nodes have no pod CIDRs of the same IP family"));
    };
    let packets = match worst.is_ipv4 {
        _ if results.iter().all(|result| result.outcome == worst.outcome) => "packets",
        true => "IPv4 packets",
        false => "IPv6 packets",
    };
    let (from, to) = (&own.name, &peer.name);
    let label = |node: &Peer| match node.addresses.first() {
        Some(address) => format!("{} ({address})", node.name),
        None => node.name.clone(),
    };
    let between = format!("between the nodes {} and {}", label(own), label(peer));
    let port = backend.udp_port().filter(|_| worst.is_tunneled);
    let (message, fix) = match (&worst.outcome, port) {
        (Outcome::Passes, _) => return None,
        (Outcome::Unchecked(why), _) => return Some(unchecked(to, why)),
        (Outcome::TooLarge { largest, mtu }, _) => {
            let has_ipv6 = own.pods.iter().any(|pods| !pods.is_ipv4());
            let fix = match u32::from(*largest) >= if has_ipv6 { IPV6_MIN_MTU } else { IPV4_MIN_MTU } {
                true => format!(
                    "Restart skiff on every node with --pod-mtu {largest} and recreate the pods, or raise the MTU of the network between the nodes."
                ),
                false => "That size is too small for --pod-mtu. Raise the MTU of the network between the nodes, or give their interfaces the same MTU, so that they fragment tunnel packets.".into(),
            };
            let message = format!(
                "large {packets} are dropped {between}: the largest that passes has {largest} bytes, but the pod MTU is {mtu}"
            );
            (message, fix)
        }
        (Outcome::NoKey, _) => (
            format!("node {from} has no WireGuard key for node {to}"),
            format!("Check that node {to} runs this version of skiff with --network-backend wireguard, and read its log."),
        ),
        (Outcome::NoRoute, _) => (
            format!("node {from} has no route for {packets} to the pods of node {to}"),
            format!("Read skiff's log on node {from}. With host-gw, all nodes must be on one network, with an address in each IP family."),
        ),
        (_, Some(port)) if backend == Backend::Wireguard => (
            format!("no {packets} pass {between} through WireGuard: neither node reaches the other on UDP port {port}"),
            format!("Allow UDP port {port} to at least one of the two nodes. If both are behind NAT, forward that port to one of them."),
        ),
        (_, Some(port)) => (
            format!("no {packets} pass {between} through the VXLAN tunnel on UDP port {port}"),
            format!("Allow UDP port {port} between the nodes in both directions, on the hosts and in the network. If a node's address is wrong, set --node-ip."),
        ),
        (_, None) => (
            format!("no {packets} for pods pass {between} on the direct route"),
            "Allow packets with pod addresses between the nodes, on the hosts and in the network, or use --network-backend vxlan.".into(),
        ),
    };
    let reason = match worst.outcome {
        Outcome::TooLarge { .. } => PathProblem::PACKET_SIZE,
        _ => PathProblem::UNREACHABLE,
    };
    Some(PathProblem { peer: to.clone(), reason: reason.into(), message, fix, age_seconds: 0 })
}

#[cfg(test)]
mod tests {
    use super::Outcome::*;
    use super::*;

    /// The outcomes are those of IPv4 and IPv6.
    #[track_caller]
    fn check(backend: Backend, outcomes: &[Outcome], expected: &[&str]) {
        let pods = ["10.42.0.0/24", "fd42::/64"].map(|pods| pods.parse().unwrap());
        let pods = pods[..outcomes.len()].to_vec();
        let node = |name: &str| Peer { name: name.into(), pods: pods.clone(), ..Peer::default() };
        let results = outcomes.iter().zip([true, false]).map(|(outcome, is_ipv4)| PathResult {
            is_ipv4,
            is_tunneled: backend != Backend::Auto,
            outcome: outcome.clone(),
        });
        let problem = problem(backend, &node("a"), &node("b"), &Vec::from_iter(results));
        let text = format!("{problem:?}");
        assert!(expected.iter().all(|words| text.contains(words)), "{text}");
    }

    #[test]
    fn a_problem_names_the_nodes_and_the_port_or_the_size() {
        let large = |largest| TooLarge { largest, mtu: 1450 };
        check(Backend::Vxlan, &[Passes, Passes], &["None"]);
        check(Backend::Vxlan, &[NoReply, NoReply], &["no packets", "a and b", "UDP port 8472"]);
        check(Backend::Vxlan, &[large(1300), NoReply], &["no IPv6 packets"]);
        check(Backend::Auto, &[NoReply], &["direct route"]);
        check(Backend::Vxlan, &[large(1200)], &["PacketSize", "1200 bytes", "--pod-mtu 1200"]);
        check(Backend::Vxlan, &[large(1200), large(1200)], &["too small for --pod-mtu"]);
        check(Backend::Wireguard, &[NoEndpoint], &["neither node", "behind NAT"]);
        check(Backend::Wireguard, &[NoKey], &["node a has no WireGuard key for node b"]);
        check(Backend::Vxlan, &[Passes, Unchecked("denied".into())], &["Unchecked", "denied"]);
        check(Backend::Vxlan, &[], &["Unchecked"]);
    }
}
