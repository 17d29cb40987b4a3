//! Divides the history's space between namespaces, and within each between its sources. Pure.
//!
//! A source is `GROUP` or `GROUP.MEMBER`. A tenant can make any number of service accounts and
//! workloads, so they are members of groups, and a group gets no more space than one user.

use std::collections::BTreeMap;

use skiff_kit::fair::{self, Record};
use skiff_proto::fnv::hash64;

use crate::authn::impersonation::account;

/// The source of the changes that a user makes.
pub fn of_user(name: &str) -> String {
    match account(name) {
        Some((namespace, name)) => member(&format!("system:serviceaccounts:{namespace}"), name),
        None => format!("{:x}", hash64(name)),
    }
}

/// The source of the records of a workload's pods that nodes and controllers end.
pub fn of_workload(name: &str) -> String {
    member("system:pods", name)
}

fn member(group: &str, name: &str) -> String {
    format!("{:x}.{:x}", hash64(group), hash64(name))
}

pub fn group(source: &str) -> &str {
    source.split_once('.').map_or(source, |(group, _)| group)
}

/// Like `fair::excess`, but it chooses a namespace, then a group, and then one of its members.
pub fn excess(records: &[Record<'_>], max_bytes: usize) -> Vec<usize> {
    let grouped = records.iter().map(|record| Record { source: group(record.source), ..*record });
    let grouped = Vec::from_iter(grouped);
    // The bytes that each group must free, and the positions of its records.
    let mut groups: BTreeMap<(&str, &str), (usize, Vec<usize>)> = BTreeMap::new();
    for position in fair::excess(&grouped, max_bytes) {
        let Record { tenant, source, bytes } = grouped[position];
        groups.entry((tenant, source)).or_default().0 += bytes;
    }
    for (position, record) in grouped.iter().enumerate() {
        if let Some((_, positions)) = groups.get_mut(&(record.tenant, record.source)) {
            positions.push(position);
        }
    }
    let mut dropped = Vec::new();
    for (excess_bytes, positions) in groups.into_values() {
        let own = Vec::from_iter(positions.iter().map(|position| records[*position]));
        let total: usize = own.iter().map(|record| record.bytes).sum();
        let excess = fair::excess(&own, total - excess_bytes);
        dropped.extend(excess.into_iter().map(|at| positions[at]));
    }
    dropped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_small_sources_do_not_displace_a_users_records() {
        let accounts = (0..50).map(|n| of_user(&format!("system:serviceaccount:shop:robot-{n}")));
        let workloads = (0..50).map(|n| of_workload(&format!("job{n}")));
        let mut sources = vec![of_user("alice"); 10];
        sources.extend(accounts.chain(workloads));
        let records = sources.iter().map(|source| Record { tenant: "shop", source, bytes: 1 });
        let dropped = excess(&Vec::from_iter(records), 40);
        assert_eq!(dropped.len(), 70);
        assert!(dropped.iter().all(|position| *position >= 10), "{dropped:?}");
    }

    #[test]
    fn the_largest_member_of_a_group_loses_its_oldest_records() {
        let sources = ["web", "job", "job", "job"].map(of_workload);
        let records = sources.iter().map(|source| Record { tenant: "shop", source, bytes: 1 });
        assert_eq!(excess(&Vec::from_iter(records), 2), [1, 2]);
    }
}
