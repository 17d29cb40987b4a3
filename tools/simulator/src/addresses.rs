//! Allocates pod IPs. An address is its offset in the pod CIDR, which is the same in each IP family.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use skiff_kit::cidr::Ranges;
use skiff_proto::ObjectKey;

use crate::{Config, Error};

pub struct Addresses {
    /// The offsets are `1..=size`.
    size: u64,
    last: u64,
    used: HashSet<u64>,
    /// Allocated, but not yet seen in the pod's status.
    pending: HashMap<ObjectKey, u64>,
}

impl Addresses {
    pub fn new(config: &Config) -> Result<Self, Error> {
        let sizes = config.pod_cidr.iter().map(|range| range.size().unwrap_or(u128::MAX));
        let size = sizes.min().unwrap_or(0).saturating_sub(2);
        let size = u64::try_from(size).unwrap_or(u64::MAX);
        let pods = u64::from(config.nodes) * u64::from(config.pods_per_node);
        if size < pods.max(1) {
            return Err(Error::RangeTooSmall { addresses: size, pods });
        }
        // Simulations that run side by side start at different places.
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(&config.name_prefix);
        Ok(Self { size, last: hash % size, used: HashSet::new(), pending: HashMap::new() })
    }

    /// Returns the same address until the pod's status shows one. `None` if all are in use.
    pub fn allocate(&mut self, pod: &ObjectKey) -> Option<u64> {
        if let Some(offset) = self.pending.get(pod) {
            return Some(*offset);
        }
        for _ in 0..self.size {
            self.last = self.last % self.size + 1;
            if self.used.insert(self.last) {
                self.pending.insert(pod.clone(), self.last);
                return Some(self.last);
            }
        }
        None
    }

    /// Records that the address in a pod's status changed from `old` to `new`.
    pub fn observe(&mut self, pod: &ObjectKey, old: Option<u64>, new: Option<u64>, gone: bool) {
        let pending = (gone || new.is_some()).then(|| self.pending.remove(pod)).flatten();
        for offset in old.into_iter().chain(pending) {
            self.used.remove(&offset);
        }
        self.used.extend(new);
    }
}

/// `None` for an address outside the first range.
pub fn offset(ranges: &Ranges, ip: &str) -> Option<u64> {
    ranges.first().number(ip.parse().ok()?)?.try_into().ok()
}

pub fn ips(ranges: &Ranges, offset: u64) -> Vec<String> {
    ranges.iter().map(|range| range.address(offset.into()).to_string()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_belongs_to_one_pod_until_that_pod_is_gone() {
        let pod_cidr = "10.0.0.0/30,fd00::/64".parse().expect("two ranges");
        let config = Config { pods_per_node: 2, pod_cidr, ..Config::default() };
        let mut addresses = Addresses::new(&config).expect("two addresses");
        let [a, b, c] = ["a", "b", "c"].map(|name| ObjectKey::new("default", name));
        addresses.observe(&a, None, offset(&pod_cidr, "10.0.0.1"), false);
        assert_eq!(addresses.allocate(&b), Some(2));
        addresses.observe(&b, None, None, false);
        assert_eq!(addresses.allocate(&b), Some(2));
        assert_eq!(addresses.allocate(&c), None);
        addresses.observe(&b, None, None, true);
        assert_eq!(addresses.allocate(&c), Some(2));
        addresses.observe(&c, None, Some(2), false);
        addresses.observe(&a, Some(1), None, true);
        assert_eq!(addresses.allocate(&b), Some(1));
        assert_eq!(ips(&pod_cidr, 2), ["10.0.0.2", "fd00::2"]);
        let too_many = Addresses::new(&Config { nodes: 2, ..config });
        assert!(matches!(too_many, Err(Error::RangeTooSmall { addresses: 2, pods: 4 })));
    }
}
