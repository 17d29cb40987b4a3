//! The next free shares. Pure.

use std::collections::HashSet;
use std::net::IpAddr;

use skiff_kit::cidr::Cidr;

/// A range of the cluster, and the prefix of each node's share of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Divided {
    pub range: Cidr,
    pub bits: u8,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// One of each range, in their order.
    Assign(Vec<Cidr>),
    /// All shares of this range are taken.
    Exhausted(Divided),
}

/// `own` is what the node has; `taken` what all nodes have. `pods` are the addresses of the pods
/// bound to its name: a Node that was deleted and comes back gets their share again, if it is free.
pub fn plan(own: &str, pods: &[IpAddr], taken: &[Cidr], cluster: &[Divided]) -> Option<Action> {
    if !own.is_empty() {
        return None;
    }
    let mut shares = Vec::new();
    for divided in cluster {
        match free(pods, taken, *divided) {
            Some(share) => shares.push(share),
            None => return Some(Action::Exhausted(*divided)),
        }
    }
    Some(Action::Assign(shares))
}

fn free(pods: &[IpAddr], taken: &[Cidr], divided: Divided) -> Option<Cidr> {
    let Divided { range, bits } = divided;
    // Shares of our own size compare by equality; others (nodes that brought theirs, an
    // earlier mask size) by overlap.
    let (same, odd): (Vec<&Cidr>, Vec<&Cidr>) =
        taken.iter().partition(|cidr| cidr.prefix() == bits);
    let same: HashSet<&Cidr> = same.into_iter().collect();
    let is_free = |part: &Cidr| !same.contains(part) && !odd.iter().any(|cidr| cidr.overlaps(part));
    let before = pods.iter().filter_map(|address| share_of(*address, divided));
    before.chain(range.parts(bits)).find(is_free)
}

/// `None` for an address outside the range, as that of a pod in the host's network.
fn share_of(address: IpAddr, Divided { range, bits }: Divided) -> Option<Cidr> {
    Cidr::containing(address, bits.max(range.prefix())).filter(|_| range.contains(address))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cidrs(texts: &[&str]) -> Vec<Cidr> {
        texts.iter().map(|text| text.parse().expect("a range")).collect()
    }

    fn divided(range: &str, bits: u8) -> Divided {
        Divided { range: range.parse().expect("a range"), bits }
    }

    #[test]
    fn the_first_free_share_is_given() {
        let cluster = [divided("10.42.0.0/22", 24)];
        let given = |taken: &[&str]| plan("", &[], &cidrs(taken), &cluster);
        let assign = |text: &str| Some(Action::Assign(cidrs(&[text])));
        assert_eq!(given(&[]), assign("10.42.0.0/24"));
        assert_eq!(given(&["10.42.0.0/24", "10.42.2.0/24"]), assign("10.42.1.0/24"));
        assert_eq!(given(&["10.42.0.0/23", "10.42.2.128/25"]), assign("10.42.3.0/24"));
        assert_eq!(given(&["10.42.0.0/22"]), Some(Action::Exhausted(cluster[0])));
        assert_eq!(plan("10.42.1.0/24", &[], &[], &cluster), None);
    }

    #[test]
    fn a_node_gets_the_share_of_its_pods_again_if_it_is_free() {
        let cluster = [divided("10.42.0.0/16", 24), divided("fd42::/48", 64)];
        let pods = ["192.168.0.7", "10.42.3.9", "fd42:0:0:3::9"];
        let pods = pods.map(|ip| ip.parse::<IpAddr>().expect("an address"));
        let given = |taken: &[&str]| plan("", &pods, &cidrs(taken), &cluster);
        let assign = |texts: &[&str]| Some(Action::Assign(cidrs(texts)));
        assert_eq!(given(&[]), assign(&["10.42.3.0/24", "fd42:0:0:3::/64"]));
        assert_eq!(given(&["10.42.3.0/24"]), assign(&["10.42.0.0/24", "fd42:0:0:3::/64"]));
    }

    #[test]
    fn a_node_has_one_of_each_family_or_none() {
        let cluster = [divided("fd42::/63", 64), divided("10.42.0.0/16", 24)];
        let taken = cidrs(&["fd42::/64", "10.42.0.0/24"]);
        let both = cidrs(&["fd42:0:0:1::/64", "10.42.1.0/24"]);
        assert_eq!(plan("", &[], &taken, &cluster), Some(Action::Assign(both.clone())));
        let taken = [taken, both].concat();
        assert_eq!(plan("", &[], &taken, &cluster), Some(Action::Exhausted(cluster[0])));
    }
}
