//! Which snapshots to delete. Pure.
//!
//! Revisions order the snapshots of one cluster ID, so a wrong clock does not matter. Snapshots of different cluster
//! IDs have no order, and never replace each other.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::name::{Name, Reason};

const UPGRADES_KEPT: usize = 2;

/// What a server deletes once it has stored `newest`.
pub fn replaced_by(newest: &Name, names: &[Name], keep: usize) -> Vec<Name> {
    let keep = if newest.reason == Reason::Upgrade { UPGRADES_KEPT } else { keep };
    let mut older: Vec<_> = names
        .iter()
        .filter(|name| (&name.node, name.reason) == (&newest.node, newest.reason))
        .filter(|name| name.cluster_id.is_none() || name.cluster_id == newest.cluster_id)
        // A higher revision is from before the machine was reverted, and has writes that the cluster lacks.
        .filter(|name| *name != newest && name.revision <= newest.revision)
        .collect();
    older.sort_by_key(|name| Reverse((name.revision, name.time)));
    // The snapshots of earlier releases may be another cluster's, so the last of them stays.
    let last_unknown = older.iter().copied().find(|name| name.cluster_id.is_none());
    let surplus = older.into_iter().skip(keep.saturating_sub(1));
    surplus.filter(|name| Some(*name) != last_unknown).cloned().collect()
}

/// The cluster whose snapshots `snapshot prune` may delete.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Owner {
    /// This host's server. Snapshots of earlier releases have no cluster ID, so their node name counts.
    Server {
        cluster_id: u64,
        node: String,
    },
    Cluster(u64),
    /// The host has no server.
    Unknown,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "there are snapshots of several clusters, so nothing was deleted: run this on a server, or set --cluster-id \
     to the third part of the names to prune"
)]
pub struct SeveralClusters;

/// Splits the names into the owner's and the others.
pub fn split(names: Vec<Name>, owner: &Owner) -> Result<(Vec<Name>, Vec<Name>), SeveralClusters> {
    let cluster = |name: &Name| name.cluster_id.ok_or_else(|| name.node.clone());
    if *owner == Owner::Unknown
        && names.windows(2).any(|pair| cluster(&pair[0]) != cluster(&pair[1]))
    {
        return Err(SeveralClusters);
    }
    Ok(names.into_iter().partition(|name| match (owner, name.cluster_id) {
        (Owner::Server { cluster_id, .. } | Owner::Cluster(cluster_id), Some(id)) => {
            id == *cluster_id
        }
        (Owner::Server { node, .. }, None) => name.node == Name::node(node),
        (Owner::Cluster(_), None) => false,
        (Owner::Unknown, _) => true,
    }))
}

/// What `snapshot prune` deletes: all but the newest `keep` of each node, cluster ID and reason.
pub fn pruned(mut names: Vec<Name>, keep: usize) -> Vec<Name> {
    let mut counts = BTreeMap::new();
    names.sort_by_key(|name| Reverse((name.revision, name.time)));
    names.retain(|name| {
        let count = counts.entry((name.node.clone(), name.cluster_id, name.reason)).or_insert(0);
        *count += 1;
        *count > keep
    });
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(time: i64, revision: i64) -> Name {
        Name { node: "n1".into(), time, cluster_id: Some(1), revision, reason: Reason::Scheduled }
    }

    #[test]
    fn the_clock_does_not_decide_what_is_oldest() {
        let (ahead, behind) = (name(9_000, 10), name(5, 30));
        let names = [ahead.clone(), name(100, 20), behind, name(200, 40)];
        assert_eq!(replaced_by(&names[3], &names, 3), [name(9_000, 10)]);
        assert_eq!(replaced_by(&names[2], &names[..3], 2), [name(9_000, 10)]);
        assert_eq!(pruned(names.to_vec(), 3), [ahead]);
    }

    #[test]
    fn a_snapshot_replaces_only_earlier_ones_of_its_node_cluster_and_reason() {
        let others = [
            Name { node: "n2".into(), ..name(1, 1) },
            Name { cluster_id: Some(2), ..name(1, 1) },
            Name { reason: Reason::Upgrade, ..name(1, 1) },
            Name { reason: Reason::Manual, ..name(1, 1) },
        ];
        let names = [&others[..], &[name(2, 2), name(3, 3)]].concat();
        assert_eq!(replaced_by(&name(3, 3), &names, 1), [name(2, 2)]);
        assert_eq!(pruned(names, 1), [name(2, 2)]);
        let before_revert = [name(1, 50), name(2, 60), name(3, 5), name(4, 6)];
        assert_eq!(replaced_by(&name(4, 6), &before_revert, 2), []);
    }

    #[test]
    fn pruning_leaves_other_clusters_alone() {
        let of = |node: &str, cluster_id| Name { node: node.into(), cluster_id, ..name(1, 1) };
        let (own, others) =
            (vec![of("n2", Some(1)), of("n1", None)], vec![of("n1", Some(2)), of("n3", None)]);
        let all = [&own[..], &others[..]].concat();
        let server = Owner::Server { cluster_id: 1, node: "n1".into() };
        assert_eq!(split(all.clone(), &server), Ok((own, others)));
        assert_eq!(
            split(all.clone(), &Owner::Cluster(2)).map(|(own, _)| own),
            Ok(vec![of("n1", Some(2))])
        );
        assert_eq!(split(all, &Owner::Unknown), Err(SeveralClusters));
        let one = vec![of("n1", Some(2)), of("n2", Some(2))];
        assert_eq!(split(one.clone(), &Owner::Unknown), Ok((one, vec![])));
    }

    #[test]
    fn the_last_snapshot_of_an_earlier_release_stays() {
        let old = |time| Name { cluster_id: None, ..name(time, 0) };
        let names = [old(1), old(2), old(3), name(4, 4)];
        assert_eq!(replaced_by(&names[3], &names, 3), [old(1)]);
        assert_eq!(replaced_by(&names[3], &names, 1), [old(2), old(1)]);
    }
}
