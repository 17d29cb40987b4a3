//! Which pod CIDRs are in use, and which one a node gets. Pure.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;

use skiff_kit::cidr::Cidr;

use crate::config::Divided;

impl Divided {
    /// `None` for an address outside the range, such as that of a host-network pod.
    fn part_with(self, address: IpAddr) -> Option<Cidr> {
        let bits = self.bits.clamp(self.range.prefix(), self.range.width());
        Cidr::containing(address, bits).filter(|_| self.range.contains(address))
    }

    fn part_after(self, part: Cidr) -> Option<Cidr> {
        self.part_with(part.address(part.size()?)).filter(|next| *next > part)
    }
}

pub struct Pool {
    /// Each with the lowest part that may be free.
    ranges: Vec<(Divided, Option<Cidr>)>,
    by_node: HashMap<String, Vec<Cidr>>,
    /// How many nodes have each CIDR. Nodes can bring their own, of any size.
    users: BTreeMap<Cidr, usize>,
}

impl Pool {
    pub fn new(cluster: &[Divided]) -> Self {
        let ranges = cluster.iter().map(|d| (*d, d.range.parts(d.bits).next())).collect();
        Self { ranges, by_node: HashMap::new(), users: BTreeMap::new() }
    }

    /// Records the CIDRs of a node. Returns true if it had others.
    pub fn set(&mut self, node: &str, cidrs: Vec<Cidr>) -> bool {
        if self.by_node.get(node) == Some(&cidrs) {
            return false;
        }
        let had_others = !self.release(node).is_empty();
        for cidr in &cidrs {
            *self.users.entry(*cidr).or_default() += 1;
        }
        self.by_node.insert(node.into(), cidrs);
        had_others
    }

    /// Returns the CIDRs that the node had.
    pub fn release(&mut self, node: &str) -> Vec<Cidr> {
        let cidrs = self.by_node.remove(node).unwrap_or_default();
        for cidr in &cidrs {
            if let Some(users @ 2..) = self.users.remove(cidr) {
                self.users.insert(*cidr, users - 1);
            }
            for (divided, lowest) in self.ranges.iter_mut().filter(|r| r.0.range.overlaps(cidr)) {
                let freed = divided.part_with(cidr.base().max(divided.range.base()));
                *lowest = freed.into_iter().chain(*lowest).min();
            }
        }
        cidrs
    }

    /// Reserves one part of each range, or returns the range that is exhausted.
    ///
    /// A node keeps an earlier reservation, because a write that timed out may still apply it.
    /// Otherwise it gets the part of `pod_addresses`, so that the pods of a recreated Node keep
    /// working.
    pub fn reserve(&mut self, node: &str, pod_addresses: &[IpAddr]) -> Result<Vec<Cidr>, Divided> {
        let (earlier, mut cidrs) = (self.release(node), Vec::new());
        for (divided, lowest) in &mut self.ranges {
            let is_free = |part: &Cidr| !overlaps_any(&self.users, *part);
            *lowest = std::iter::successors(*lowest, |p| divided.part_after(*p)).find(is_free);
            let preferred = earlier.iter().map(Cidr::base).chain(pod_addresses.iter().copied());
            let preferred = preferred.filter_map(|ip| divided.part_with(ip)).find(is_free);
            cidrs.push(preferred.or(*lowest).ok_or(*divided)?);
        }
        self.set(node, cidrs.clone());
        Ok(cidrs)
    }
}

fn overlaps_any(used: &BTreeMap<Cidr, usize>, part: Cidr) -> bool {
    let mut larger = (0..part.prefix()).filter_map(|bits| Cidr::containing(part.base(), bits));
    used.range(part..).next().is_some_and(|(next, _)| next.overlaps(&part))
        || larger.any(|cidr| used.contains_key(&cidr))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cidrs(texts: &[&str]) -> Vec<Cidr> {
        texts.iter().map(|text| text.parse().expect("a CIDR")).collect()
    }

    fn divided(range: &str, bits: u8) -> Divided {
        Divided { range: range.parse().expect("a CIDR"), bits }
    }

    #[test]
    fn a_node_gets_the_first_free_part() {
        let cluster = divided("10.42.0.0/22", 24);
        let mut pool = Pool::new(&[cluster]);
        let mut given = |used: &[&str]| {
            pool.release("new");
            pool.set("other", cidrs(used));
            pool.reserve("new", &[])
        };
        assert_eq!(given(&["10.42.0.0/23", "10.42.2.128/25"]), Ok(cidrs(&["10.42.3.0/24"])));
        assert_eq!(given(&["10.42.0.0/24", "10.42.2.0/24"]), Ok(cidrs(&["10.42.1.0/24"])));
        assert_eq!(given(&["10.0.0.0/8"]), Err(cluster));
        assert_eq!(given(&[]), Ok(cidrs(&["10.42.0.0/24"])));
    }

    #[test]
    fn a_node_gets_the_part_of_its_pods_again_if_it_is_free() {
        let mut pool = Pool::new(&[divided("10.42.0.0/16", 24), divided("fd42::/48", 64)]);
        let pods = ["192.168.0.7", "10.42.3.9", "fd42:0:0:3::9"];
        let pods = pods.map(|ip| ip.parse::<IpAddr>().expect("an address"));
        assert_eq!(pool.reserve("a", &pods), Ok(cidrs(&["10.42.3.0/24", "fd42:0:0:3::/64"])));
        pool.set("b", cidrs(&["10.42.3.0/24"]));
        assert_eq!(pool.reserve("a", &pods), Ok(cidrs(&["10.42.0.0/24", "fd42:0:0:3::/64"])));
    }

    #[test]
    fn a_node_has_one_of_each_family_or_none() {
        let cluster = [divided("10.42.0.0/16", 24), divided("fd42::/63", 64)];
        let mut pool = Pool::new(&cluster);
        pool.set("a", cidrs(&["10.42.0.0/24", "fd42::/64"]));
        assert_eq!(pool.reserve("b", &[]), Ok(cidrs(&["10.42.1.0/24", "fd42:0:0:1::/64"])));
        assert_eq!(pool.reserve("c", &[]), Err(cluster[1]));
        assert_eq!(pool.release("c"), []);
    }

    #[test]
    fn a_retry_keeps_its_reservation_although_a_lower_part_was_freed() {
        let mut pool = Pool::new(&[divided("10.42.0.0/16", 24)]);
        let [first, second] = ["a", "b"].map(|node| pool.reserve(node, &[]));
        pool.release("a");
        assert_eq!(pool.reserve("b", &[]), second);
        assert_eq!(pool.reserve("c", &[]), first);
    }
}
