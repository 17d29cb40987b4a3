//! The connections that policies have dropped. The kernel keeps them in a set, so a drop costs this
//! process nothing. The set is emptied whenever the rules change. Pure.

use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use skiff_proto::model::{ConnectionEnd, DroppedConnection};

use super::cluster::Cluster;
use super::verdict::{Connection, Side, decide};
use crate::backend::nftables::ruleset::{Chain, RECORD_DROP};
use crate::backend::nftables::wire::{Expiring, read_address};
use crate::model::Protocol;
use crate::model::settings::Family;

pub const DROPS: &str = "drops";
/// How many new entries each source may still add, so that one pod cannot fill the set.
pub const DROP_BUDGETS: &str = "drop-budgets";
/// The entries that packets may refresh. Packets do not refresh this set, so an entry is charged to
/// its source's budget again after each timeout, and a source cannot collect more and more.
pub const DROP_LEASES: &str = "drop-leases";
const MAX_AGE_SECONDS: u64 = 600;
const MAX_ENTRIES: usize = 16384;
/// An entry lasts for at most two timeouts, so a source has at most 96.
const BUDGET: &str = "limit rate 4/minute burst 16 packets";
/// The latest entries of one source that are reported.
const MAX_PER_SOURCE: usize = 16;
/// A node has the rules for a pod of another node within this time after it has learned the pod's address.
const RULES_DELAY: Duration = Duration::from_millis(500);

/// When this node learned the addresses of pods on other nodes, for as long as a drop is kept.
#[derive(Debug, Default)]
pub struct NewAddresses(VecDeque<(IpAddr, Instant)>);

impl NewAddresses {
    pub fn insert(&mut self, address: IpAddr, now: Instant) {
        let is_old = |(_, at): &mut (IpAddr, Instant)| (now - *at).as_secs() > MAX_AGE_SECONDS;
        while self.0.pop_front_if(is_old).is_some() {}
        if self.0.len() == MAX_ENTRIES {
            self.0.pop_front();
        }
        self.0.push_back((address, now));
    }

    /// Removes the entries whose last packet was dropped before this node knew one of its pods, which has ended since.
    /// The policies may have allowed that pod, and a client that they deny would have tried again later.
    pub fn remove_early(&self, cluster: &Cluster, entries: &mut Vec<Expiring>, now: Instant) {
        let learned: HashMap<IpAddr, Instant> = self.0.iter().copied().collect();
        entries.retain(|entry| {
            let age = Duration::from_secs(MAX_AGE_SECONDS).saturating_sub(entry.remaining);
            let was_early = |address: IpAddr| {
                cluster.pod_at(address).is_none()
                    && learned.get(&address).is_some_and(|at| age + RULES_DELAY > now - *at)
            };
            !connection(&entry.key)
                .is_some_and(|to| was_early(to.source) || was_early(to.destination))
        });
    }
}

fn key(family: Family) -> String {
    format!("{0} saddr . {0} daddr . meta l4proto . th dport", family.nft())
}

pub fn sets(family: Family) -> String {
    let sets = [
        (DROPS, key(family)),
        (DROP_LEASES, key(family)),
        (DROP_BUDGETS, format!("{} saddr", family.nft())),
    ];
    let set = |(name, key): (&str, String)| {
        format!(
            "\tset {name} {{\n\t\ttypeof {key}\n\t\tsize {MAX_ENTRIES}\n\t\tflags dynamic,timeout\n\t\ttimeout {MAX_AGE_SECONDS}s\n\t}}\n"
        )
    };
    sets.map(set).concat()
}

/// It decides nothing.
pub fn chain(family: Family) -> Chain {
    let (key, ip) = (key(family), family.nft());
    let update = format!("update @{DROPS} {{ {key} counter }}");
    let charge = format!("update @{DROP_BUDGETS} {{ {ip} saddr {BUDGET} }}");
    let rules = vec![
        "meta l4proto != { tcp, udp, sctp } return".to_owned(),
        format!("{key} @{DROP_LEASES} {update} return"),
        format!("{charge} update @{DROP_LEASES} {{ {key} }} {update}"),
    ];
    Chain { name: RECORD_DROP.to_owned(), hook: None, rules }
}

fn connection(key: &[u8]) -> Option<Connection> {
    let (addresses, rest) = key.split_at_checked(key.len().checked_sub(8)?)?;
    let (source, destination) = addresses.split_at(addresses.len() / 2);
    Some(Connection {
        source: read_address(source)?,
        destination: read_address(destination)?,
        protocol: Protocol::of_number(rest[0])?,
        port: u16::from_be_bytes([rest[4], rest[5]]),
        from_ingress: false,
    })
}

/// The drops with an end in the namespace, or in any if it is empty. Omits those that the policies
/// allow by now, and those of a pod whose address another has taken. `now` is in seconds since 1970.
pub fn explain(
    cluster: &Cluster,
    mut entries: Vec<Expiring>,
    namespace: &str,
    now: i64,
) -> Vec<DroppedConnection> {
    entries.sort_by_key(|entry| std::cmp::Reverse(entry.remaining));
    let mut counts = HashMap::<IpAddr, usize>::new();
    let explain = |entry: Expiring| {
        let connection = connection(&entry.key)?;
        let age_seconds = MAX_AGE_SECONDS.saturating_sub(entry.remaining.as_secs());
        let end = |address: IpAddr| {
            let mut end =
                ConnectionEnd { address: address.to_string(), ..ConnectionEnd::default() };
            if let Some((key, pod)) = cluster.pod_at(address) {
                (pod.created <= now - age_seconds.cast_signed() + 1).then_some(())?;
                (end.namespace, end.pod) = (key.namespace.to_string(), key.name.to_string());
            }
            Some(end)
        };
        let (from, to) = (end(connection.source)?, end(connection.destination)?);
        (namespace.is_empty() || [&from, &to].iter().any(|end| end.namespace == namespace))
            .then_some(())?;
        let verdict = decide(cluster, &connection);
        let (egress, policies) = match (verdict.egress, verdict.ingress) {
            (Side::Denied(policies), _) => (true, policies),
            (_, Side::Denied(policies)) => (false, policies),
            _ => return None,
        };
        let count = counts.entry(connection.source).or_default();
        *count += 1;
        (*count <= MAX_PER_SOURCE).then(|| DroppedConnection {
            from,
            to,
            protocol: connection.protocol.to_string().to_uppercase(),
            port: match cluster
                .builtin_at((connection.destination, connection.port).into(), connection.protocol)
            {
                Some(super::builtin::Builtin::Dns) => super::builtin::DNS_PORT,
                _ => connection.port,
            },
            egress,
            policies: policies.iter().map(|key| key.name.to_string()).collect(),
            packets: entry.packets,
            age_seconds,
        })
    };
    entries.into_iter().filter_map(explain).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_drop_from_before_a_pod_was_known_is_omitted() {
        let learned = Instant::now();
        let mut addresses = NewAddresses::default();
        addresses.insert([10, 42, 1, 5].into(), learned);
        let entry = |source: u8, age_seconds: u64| Expiring {
            key: vec![10, 42, 1, source, 10, 42, 0, 2, 6, 0, 0, 0, 0, 80, 0, 0],
            remaining: Duration::from_secs(MAX_AGE_SECONDS - age_seconds),
            packets: age_seconds,
        };
        let mut entries = vec![entry(5, 60), entry(5, 59), entry(6, 61)];
        addresses.remove_early(
            &Cluster::default(),
            &mut entries,
            learned + Duration::from_secs(60),
        );
        assert_eq!(Vec::from_iter(entries.iter().map(|entry| entry.packets)), [59, 61]);
    }
}
