use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::*;
use crate::Model;
use crate::model::{PersistentVolume, PersistentVolumeClaim};
use crate::node::volumes::Inventory;
use crate::storage::{BIND_COMPLETED, FOLDER_MADE, LOCAL, LOCAL_NODE, MOVE, PROVISIONED_BY};

fn at(hour: u32) -> Timestamp {
    Timestamp::parse(&format!("2027-01-01T{hour:02}:00:00Z")).expect("a time")
}

fn reference() -> Value {
    json!({"namespace": "shop", "name": "db", "uid": "u"})
}

fn volume(name: &str, node: &str) -> PersistentVolume {
    let annotations = json!({FOLDER_MADE: "yes", PROVISIONED_BY: LOCAL});
    let volume = json!({
        "metadata": {"name": name, "labels": {LOCAL_NODE: node}, "annotations": annotations},
        "spec": {"csi": {"driver": LOCAL, "volumeHandle": name}, "claimRef": reference()},
    });
    PersistentVolume::from_value(&volume).expect("a volume")
}

fn directory(name: &str, hour: u32) -> Value {
    json!({"handle": name, "volume": name, "claim": reference(), "modified": at(hour)})
}

fn entry(id: &str, modified: u32, deleted: u32) -> Value {
    json!({"id": id, "volume": volume("old", "a"), "deleted": at(deleted), "expires": at(23),
           "bytes": 1, "replaced": false, "modified": at(modified)})
}

/// The claim `shop/db`, which is bound to the volume `pv` on node `a`.
fn cluster(nodes: &[(&str, Value)]) -> Observed {
    let mut metadata = reference();
    metadata["annotations"] = json!({BIND_COMPLETED: "yes"});
    let claim = json!({"metadata": metadata, "spec": {"volumeName": "pv"}});
    let report = |(node, inventory): &(&str, Value)| {
        let inventory = Inventory::deserialize(inventory).expect("an inventory");
        ((*node).to_owned(), NodeReport::Inventory(inventory))
    };
    Observed {
        claims: vec![PersistentVolumeClaim::from_value(&claim).expect("a claim")],
        volumes: vec![volume("pv", "a")],
        nodes: nodes.iter().map(report).collect(),
        ..Observed::default()
    }
}

fn backup(name: &str, created: u32, modified: Option<u32>) -> CatalogBackup {
    let saved = SavedClaim { uid: "u".into(), bytes: 1, modified: modified.map(at) };
    CatalogBackup {
        id: format!("id-{name}"),
        name: name.to_owned(),
        created: at(created),
        claims: BTreeMap::from([("shop/db".to_owned(), saved)]),
        ..CatalogBackup::default()
    }
}

fn only_claim(observed: &Observed) -> ClaimCopies {
    let [claim] = collect(observed).claims.try_into().expect("one claim");
    claim
}

#[test]
fn copies_are_ordered_by_their_last_write_and_not_by_when_they_were_taken() {
    let on_a = json!({
        "directories": [directory("pv", 2), directory("retained", 4)],
        "trash": [entry("restored", 1, 12), entry("same", 6, 7)],
    });
    let mut observed = cluster(&[("a", on_a), ("b", json!({"directories": [directory("pv", 9)]}))]);
    observed.volumes.push(volume("retained", "a"));
    observed.catalog.insert(backup("night", 8, Some(6)));
    observed.catalog.insert(backup("released", 3, None));
    observed.catalog.insert(CatalogBackup { pending: true, ..backup("unfinished", 11, None) });
    let claim = only_claim(&observed);
    let listed: Vec<_> = claim.copies.iter().map(|copy| (copy.kind, copy.time())).collect();
    let expected = [
        (CopyKind::Unattached, 9),
        (CopyKind::Deleted, 6),
        (CopyKind::Backup, 6),
        (CopyKind::Retained, 4),
        (CopyKind::Backup, 3),
        (CopyKind::Live, 2),
        (CopyKind::Deleted, 1),
    ];
    assert_eq!(listed, expected.map(|(kind, hour)| (kind, Some(at(hour)))));
    assert_eq!(claim.newer_than(&claim.copies[2]).count(), 1, "the same data is not newer");
}

#[test]
fn a_claim_is_lost_only_if_that_is_proven() {
    let state = |observed: &Observed| only_claim(observed).state;
    let on_a = |inventory| cluster(&[("a", inventory)]);
    let empty = || on_a(json!({"directories": []}));
    assert_eq!(state(&on_a(json!({"directories": [directory("pv", 1)]}))), ClaimState::Present);
    assert_eq!(state(&empty()), ClaimState::DirectoryMissing);
    assert_eq!(state(&cluster(&[])), ClaimState::NodeDeleted);
    let of_other_volume = json!({"directories": [{"handle": "pv", "volume": "other"}]});
    assert_eq!(state(&on_a(of_other_volume)), ClaimState::DirectoryMissing);

    // A node of an earlier release, and a disk that is not mounted.
    assert_eq!(state(&on_a(json!({}))), ClaimState::Unknown);
    let unmounted = json!({"directories": [], "unreadable": [{"error": "not mounted"}]});
    assert_eq!(state(&on_a(unmounted)), ClaimState::Unknown);
    let changed_volumes = ["pv".to_owned()].into();
    assert_eq!(state(&Observed { changed_volumes, ..empty() }), ClaimState::Unknown);
    for (report, expected) in [
        (NodeReport::Unavailable("down".into()), ClaimState::Unknown),
        (NodeReport::Silent, ClaimState::NodeSilent),
    ] {
        let nodes = [("a".to_owned(), report)].into();
        assert_eq!(state(&Observed { nodes, ..empty() }), expected);
    }
    let mut unused = empty();
    unused.volumes[0].metadata.annotations.remove(FOLDER_MADE);
    assert_eq!(state(&unused), ClaimState::Unused);
}

#[test]
fn the_target_of_a_running_move_has_no_unattached_copy() {
    let both = json!({"directories": [directory("pv", 1)]});
    let mut observed = cluster(&[("a", both.clone()), ("b", both)]);
    assert_eq!(only_claim(&observed).copies.len(), 2);
    observed.volumes[0].metadata.annotations.insert(MOVE.into(), "id".into());
    assert_eq!(only_claim(&observed).copies.len(), 1);
}

#[test]
fn a_namespace_sees_only_its_own_claims() {
    let mut observed = cluster(&[("a", json!({"trash": [entry("id", 1, 2)]}))]);
    observed.catalog.insert(backup("night", 8, None));
    observed.namespace = "blog".into();
    assert_eq!(collect(&observed).claims, []);
}

#[test]
fn a_full_catalog_keeps_the_claims_of_the_newest_backups() {
    let mut catalog = Catalog::default();
    for hour in 0..10 {
        let claims = (0..2000).map(|number| (format!("shop/data-{number}"), SavedClaim::default()));
        catalog.insert(CatalogBackup {
            claims: claims.collect(),
            ..backup(&hour.to_string(), hour, None)
        });
    }
    let data = catalog.to_data();
    assert!(data.values().map(String::len).sum::<usize>() <= 512 << 10);
    let stored = Catalog::from_data(&data);
    assert_eq!(stored.backups.len(), 10);
    assert!(stored.backups[0].claims.is_empty());
    assert_eq!(stored.backups.last(), catalog.backups.last());
}
