//! Limits the queries that wait for upstreams, so that those for a dead domain or server leave capacity for others.
//!
//! A group of queries gets another slot only while it has fewer than a fixed fraction of the free ones. A client
//! always gets its first few, so even many pods together cannot keep another from the upstreams.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::net::IpAddr;

use tokio::sync::watch;

use crate::wire::Name;

/// As in kubeadm's CoreDNS configuration.
const SLOTS: usize = 1000;
/// A client's queries to one list of upstreams may have as many slots as are free, which is at most 500.
const ROUTE_DIVISOR: usize = 1;
/// Those for one domain may have a quarter of that, which is at most 200.
const DOMAIN_DIVISOR: usize = 4;
/// A client gets this many for each list of upstreams, even beyond `SLOTS`.
const GUARANTEED: usize = 4;
/// Names are in one domain if they end in this many equal labels.
const DOMAIN_LABELS: usize = 2;

#[derive(Default)]
pub struct Slots(watch::Sender<Taken>);

#[derive(Default)]
struct Taken {
    total: usize,
    /// By the hash of a group's key.
    groups: HashMap<u64, usize>,
}

/// Dropping it frees the slot.
pub struct Slot<'a> {
    slots: &'a Slots,
    groups: [u64; 2],
}

impl Slots {
    /// `stub_domain` is the one that `name` is in. Returns `None` if the query must not wait.
    pub fn take(
        &self,
        client: IpAddr,
        stub_domain: Option<&Name>,
        name: &Name,
    ) -> Option<Slot<'_>> {
        let route = (client, stub_domain.map(Name::as_bytes));
        let domain = (route, name.tail(name.labels().saturating_sub(DOMAIN_LABELS)));
        let mut slot = None;
        self.0.send_if_modified(|taken| {
            let hasher = taken.groups.hasher();
            let groups = [hasher.hash_one(route), hasher.hash_one(domain)];
            let [of_route, of_domain] = groups.map(|key| *taken.groups.get(&key).unwrap_or(&0));
            let free = SLOTS.saturating_sub(taken.total);
            let has_part = of_route * ROUTE_DIVISOR < free && of_domain * DOMAIN_DIVISOR < free;
            if has_part || of_route < GUARANTEED {
                taken.total += 1;
                groups.iter().for_each(|key| *taken.groups.entry(*key).or_default() += 1);
                slot = Some(Slot { slots: self, groups });
            }
            false
        });
        slot
    }

    /// Returns when no slot is taken.
    pub async fn idle(&self) {
        let _ = self.0.subscribe().wait_for(|taken| taken.total == 0).await;
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        self.slots.0.send_if_modified(|taken| {
            for key in self.groups {
                if let Some(count) = taken.groups.remove(&key).filter(|count| *count > 1) {
                    taken.groups.insert(key, count - 1);
                }
            }
            taken.total -= 1;
            taken.total == 0
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take<'a>(slots: &'a Slots, pod: u8, stub_domain: &str, name: &str) -> Option<Slot<'a>> {
        let stub_domain = Name::from_text(stub_domain).filter(|_| !stub_domain.is_empty());
        let name = Name::from_text(name).expect("a name");
        slots.take([10, 42, 0, pod].into(), stub_domain.as_ref(), &name)
    }

    /// Takes slots until one is denied. `#` in `name` stands for a number.
    fn flood<'a>(slots: &'a Slots, pod: u8, stub_domain: &str, name: &str) -> Vec<Slot<'a>> {
        let numbered = |n: usize| take(slots, pod, stub_domain, &name.replace('#', &n.to_string()));
        (0..).map_while(numbered).collect()
    }

    #[test]
    fn stuck_queries_leave_slots_for_other_domains_routes_and_clients() {
        let slots = Slots::default();
        let mut stuck = flood(&slots, 1, "", "host-#.dead.test");
        assert_eq!(stuck.len(), 200);
        assert!(take(&slots, 1, "", "www.example.org").is_some());
        stuck.extend(flood(&slots, 1, "", "www.domain-#.test"));
        assert_eq!(stuck.len(), 500);
        assert!(take(&slots, 1, "corp.test", "db.corp.test").is_some());
        for pod in 2..12 {
            stuck.extend(flood(&slots, pod, "corp.test", "host-#.corp.test"));
            assert!(take(&slots, pod, "", "www.example.org").is_some());
        }
        drop(stuck);
        assert!(slots.0.borrow().groups.is_empty());
    }

    #[test]
    fn many_flooding_pods_leave_slots_for_another() {
        let slots = Slots::default();
        let stuck: Vec<_> =
            (0..109).flat_map(|pod| flood(&slots, pod, "", "www.domain-#.test")).collect();
        assert!((SLOTS..SLOTS + 109 * GUARANTEED).contains(&stuck.len()), "{}", stuck.len());
        assert_eq!(flood(&slots, 109, "", "www.example.org").len(), GUARANTEED);
    }
}
