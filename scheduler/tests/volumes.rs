//! Pods whose volumes decide where they can be.

use std::sync::Arc;

use serde_json::{Value, json};
use skiff_proto::ObjectKey;
use skiff_proto::csi::CONTROLLED_DRIVERS;
use skiff_proto::storage::{
    BIND_COMPLETED, HELD, LOCAL, NO_PROVISIONER, NODE_PATHS, SELECTED_NODE, VOLUMES_FREE,
};
use skiff_scheduler::pod::PodInfo;

use crate::fixture::*;

macro_rules! parse {
    ($value:expr) => {
        Some(Arc::new(serde_json::from_value($value).expect("of this kind")))
    };
}

fn volume(node: &str, phase: &str) -> Value {
    let on = json!({"key": "metadata.name", "operator": "In", "values": [node]});
    json!({"metadata": {"name": "v"}, "status": {"phase": phase}, "spec": {
        "storageClassName": "fixed",
        "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchFields": [on]}]}}}})
}

/// Where a pod of this claim goes, or why nowhere, in a cluster of n1 and n2.
#[track_caller]
fn check(claim: Value, volumes: &[Value], expected: &str) {
    let mut scheduler = scheduler([node("n1", json!({})), node("n2", json!({}))]);
    let uses = json!({"spec": {"volumes": [
        {"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]}});
    let before = place(&mut scheduler, pod("a", uses));
    assert!(
        before.starts_with(
            r#"0/2 nodes are available: persistentvolumeclaim "data" not found. preemption: "#
        ),
        "{before}"
    );
    let classes = [
        ("local", LOCAL, "WaitForFirstConsumer"),
        ("fixed", NO_PROVISIONER, "WaitForFirstConsumer"),
        ("now", "a/b", "Immediate"),
    ];
    scheduler.change_storage(
        |storage| {
            for (name, provisioner, mode) in classes {
                let class = json!({"metadata": {"name": name}, "provisioner": provisioner,
                                   "volumeBindingMode": mode});
                storage.set_class(&ObjectKey::new("", name), parse!(class));
            }
            for volume in volumes {
                storage.set_volume(&ObjectKey::new("", "v"), parse!(volume.clone()));
            }
            let mut whole = json!({"metadata": {"name": "data", "namespace": "default"}});
            merge(&mut whole, claim.clone());
            storage.set_claim(&ObjectKey::new("default", "data"), parse!(whole));
        },
        at(20),
    );
    let said = next(&mut scheduler, at(20));
    let said = said.split(" preemption: ").next().unwrap_or_default();
    assert_eq!(said, expected, "{claim}");
}

#[test]
fn a_pod_goes_where_its_volume_is_or_can_be() {
    let bound =
        json!({"metadata": {"annotations": {BIND_COMPLETED: "yes"}}, "spec": {"volumeName": "v"}});
    let of = |class: &str| json!({"spec": {"storageClassName": class}});
    let selected = json!({"metadata": {"annotations": {SELECTED_NODE: "n2"}}});
    check(bound.clone(), &[volume("n2", "Bound")], "n2");
    check(
        bound.clone(),
        &[volume("n3", "Bound")],
        "0/2 nodes are available: 2 node(s) didn't match PersistentVolume's node affinity.",
    );
    check(
        bound,
        &[],
        "0/2 nodes are available: 2 node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s).",
    );
    check(
        of("now"),
        &[],
        "0/2 nodes are available: pod has unbound immediate PersistentVolumeClaims.",
    );
    check(
        json!({"metadata": {"annotations": {HELD: "yes"}}, "spec": {"storageClassName": "local"}}),
        &[],
        r#"0/2 nodes are available: persistentvolumeclaim "data" is held by skiff migrate."#,
    );
    check(of("fixed"), &[volume("n1", "Available")], "n1");
    check(
        of("fixed"),
        &[],
        "0/2 nodes are available: 2 node(s) didn't find available persistent volumes to bind.",
    );
    check(both(of("local"), selected), &[], "n2");
    let going = json!({"metadata": {"deletionTimestamp": "2024-01-01T00:00:00Z"}});
    check(
        both(of("local"), going),
        &[],
        r#"0/2 nodes are available: persistentvolumeclaim "data" is being deleted."#,
    );
}

/// One volume is on the one node, two are on the other.
#[test]
fn a_pod_of_two_claims_goes_where_each_finds_a_volume() {
    for (poor, rich) in [("n1", "n2"), ("n2", "n1")] {
        let mut scheduler = scheduler([node("n1", json!({})), node("n2", json!({}))]);
        scheduler.change_storage(
            |storage| {
                let class = json!({"metadata": {"name": "fixed"}, "provisioner": NO_PROVISIONER,
                                   "volumeBindingMode": "WaitForFirstConsumer"});
                storage.set_class(&ObjectKey::new("", "fixed"), parse!(class));
                for (name, node, size) in [("a", poor, "9Gi"), ("b", rich, "1Gi"), ("c", rich, "5Gi")] {
                    let own = json!({"metadata": {"name": name}, "spec": {"capacity": {"storage": size}}});
                    let volume = both(volume(node, "Available"), own);
                    storage.set_volume(&ObjectKey::new("", name), parse!(volume));
                }
                for (name, size) in [("large", "2Gi"), ("small", "1Gi")] {
                    let claim = json!({"metadata": {"name": name, "namespace": "default"}, "spec": {
                        "storageClassName": "fixed", "resources": {"requests": {"storage": size}}}});
                    storage.set_claim(&ObjectKey::new("default", name), parse!(claim));
                }
            },
            at(20),
        );
        let uses = json!({"spec": {"volumes": [
            {"name": "l", "persistentVolumeClaim": {"claimName": "large"}},
            {"name": "s", "persistentVolumeClaim": {"claimName": "small"}}]}});
        assert_eq!(place(&mut scheduler, pod("a", uses)), rich);
    }
}

#[test]
fn a_volume_that_was_chosen_for_one_claim_is_not_offered_to_another() {
    let mut scheduler = scheduler([node("n1", json!({})), node("n2", json!({}))]);
    scheduler.change_storage(
        |storage| {
            let class = json!({"metadata": {"name": "fixed"}, "provisioner": NO_PROVISIONER,
                               "volumeBindingMode": "WaitForFirstConsumer"});
            storage.set_class(&ObjectKey::new("", "fixed"), parse!(class));
            storage.set_volume(&ObjectKey::new("", "v"), parse!(volume("n1", "Available")));
            for name in ["first", "second"] {
                let claim = json!({"metadata": {"name": name, "namespace": "default"},
                                   "spec": {"storageClassName": "fixed"}});
                storage.set_claim(&ObjectKey::new("default", name), parse!(claim));
            }
        },
        at(0),
    );
    let uses = |claim: &str| json!({"spec": {"volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": claim}}]}});
    assert_eq!(place(&mut scheduler, pod("a", uses("first"))), "n1");
    assert_eq!(place(&mut scheduler, pod("shares", uses("first"))), "n1");
    let message = place(&mut scheduler, pod("b", uses("second")));
    assert!(message.contains("didn't find available persistent volumes"), "{message}");
    scheduler.remove_pod(&"a".into(), at(5));
    assert_eq!(next(&mut scheduler, at(5)), "nothing");
    scheduler.remove_pod(&"shares".into(), at(5));
    assert_eq!(next(&mut scheduler, at(5)), "n1");
}

/// What a claim for one pod alone says to the second pod, while the first is there and after it.
#[test]
fn a_claim_for_one_pod_waits_for_the_pod_before() {
    const IN_USE: &str = "0/2 nodes are available: 2 node has pod using PersistentVolumeClaim with the same name and ReadWriteOncePod access mode.";
    let mut scheduler = scheduler([node("n1", json!({})), node("n2", json!({}))]);
    scheduler.change_storage(
        |storage| {
            let claim = json!({
                "metadata": {"name": "data", "namespace": "default", "annotations": {BIND_COMPLETED: "yes"}},
                "spec": {"volumeName": "v", "accessModes": ["ReadWriteOncePod"]}});
            storage.set_claim(&ObjectKey::new("default", "data"), parse!(claim));
            let volume = json!({"metadata": {"name": "v"}, "spec": {"accessModes": ["ReadWriteOncePod"]}});
            storage.set_volume(&ObjectKey::new("", "v"), parse!(volume));
        },
        at(20),
    );
    let uses = |priority: i64| {
        json!({"spec": {"priority": priority, "volumes": [
            {"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]}})
    };
    let holder = pod("a", uses(0));
    let first = place(&mut scheduler, holder.clone());
    assert!(first == "n1" || first == "n2", "{first}");
    let said = place(&mut scheduler, pod("b", uses(0)));
    assert_eq!(said.split(" preemption: ").next(), Some(IN_USE));
    let ended = PodInfo { finished: true, ..(*assigned(&holder, &first)).clone() };
    scheduler.set_pod(Arc::new(ended), at(20));
    let second = next(&mut scheduler, at(40));
    assert!(second == "n1" || second == "n2", "{second}");
    scheduler.set_pod(assigned(&pod("b", uses(0)), &second), at(40));
    let said = place(&mut scheduler, pod("c", uses(10)));
    assert_eq!(said, format!("preempt b on {second}"));
}

#[test]
fn an_ephemeral_volume_has_a_claim_of_its_own() {
    let mut scheduler = scheduler([node("n1", json!({}))]);
    let uses = json!({"spec": {"volumes": [
        {"name": "v", "ephemeral": {"volumeClaimTemplate": {"spec": {}}}}]}});
    let said = place(&mut scheduler, pod("a", uses));
    let waits = "0/1 nodes are available: waiting for ephemeral volume controller to create the persistentvolumeclaim \"a-v\".";
    assert_eq!(said.split(" preemption: ").next(), Some(waits));
    scheduler.change_storage(
        |storage| {
            let claim = json!({"metadata": {"name": "a-v", "namespace": "default"}});
            storage.set_claim(&ObjectKey::new("default", "a-v"), parse!(claim));
        },
        at(20),
    );
    let said = next(&mut scheduler, at(20));
    let others = "0/1 nodes are available: PVC default/a-v was not created for pod default/a (pod is not owner).";
    assert_eq!(said.split(" preemption: ").next(), Some(others));
}

#[test]
fn a_local_volume_needs_its_node_path_and_a_clone_its_source() {
    let has = |hdd: Value| json!({"metadata": {"annotations": {NODE_PATHS: json!({"/hdd": hdd}).to_string()}}});
    let (usable, missing) = (json!({"free": "1Gi", "quota": false}), json!({"error": "missing"}));
    let check = |class: &str, size: &str, source: Option<(&str, &str)>, expected: &str| {
        let nodes = [("old", json!({})), ("n1", has(missing.clone())), ("n2", has(usable.clone()))];
        let mut scheduler = scheduler(nodes.map(|(name, more)| node(name, more)));
        let key = |name: &str| ObjectKey::new("default", name);
        scheduler.change_storage(
            |storage| {
                for (name, parameters) in [("local", json!({})), ("hdd", json!({"nodePath": "/hdd"}))] {
                    let class = json!({"metadata": {"name": name}, "provisioner": LOCAL,
                        "volumeBindingMode": "WaitForFirstConsumer", "parameters": parameters});
                    storage.set_class(&ObjectKey::new("", name), parse!(class));
                }
                let mut claim = json!({"metadata": {"name": "data", "namespace": "default"}, "spec": {
                    "storageClassName": class, "resources": {"requests": {"storage": size}}}});
                if let Some((name, node)) = source {
                    claim["spec"]["dataSourceRef"] = json!({"kind": "PersistentVolumeClaim", "name": name});
                    storage.set_claim(&key("source"), parse!(json!({"spec": {"volumeName": "v"}})));
                    storage.set_volume(&ObjectKey::new("", "v"), parse!(volume(node, "Bound")));
                }
                storage.set_claim(&key("data"), parse!(claim));
            },
            at(20),
        );
        let uses = json!({"spec": {"volumes": [
            {"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]}});
        let said = place(&mut scheduler, pod("a", uses));
        assert!(said.contains(expected), "{said}");
        scheduler
    };
    check("hdd", "1Gi", None, "n2");
    let mut waiting =
        check("hdd", "2Gi", None, "2 node(s) didn't have the StorageClass's nodePath");
    waiting.set_node(node("n1", has(json!({"free": "2Gi", "quota": true}))), at(30));
    assert_eq!(next(&mut waiting, at(30)), "n1");
    for node in ["n1", "n2"] {
        check("local", "1Gi", Some(("source", node)), node);
    }
    check("hdd", "1Gi", Some(("source", "n1")), "2 node(s) didn't have the volume to clone");
    check("local", "1Gi", Some(("source", "old")), "1 node(s) run a release of skiff that cannot");
    check("local", "1Gi", Some(("other", "n1")), "is a clone of \"other\", which does not exist");
}

/// A folder is made where there is room for what it may become.
#[test]
fn a_claim_larger_than_the_free_disk_waits() {
    let free = |free: &str| json!({"metadata": {"annotations": {VOLUMES_FREE: free}}});
    let mut scheduler = scheduler([node("n1", free("1Gi")), node("n2", free("10Gi"))]);
    scheduler.change_storage(
        |storage| {
            let class = json!({"metadata": {"name": "local"}, "provisioner": LOCAL,
                               "volumeBindingMode": "WaitForFirstConsumer"});
            storage.set_class(&ObjectKey::new("", "local"), parse!(class));
            for (name, size) in [("large", "5Gi"), ("huge", "1Ti")] {
                let claim = json!({"metadata": {"name": name, "namespace": "default"}, "spec": {
                    "storageClassName": "local", "resources": {"requests": {"storage": size}}}});
                storage.set_claim(&ObjectKey::new("default", name), parse!(claim));
            }
        },
        at(20),
    );
    let uses = |claim: &str| {
        json!({"spec": {"volumes": [
            {"name": "v", "persistentVolumeClaim": {"claimName": claim}}]}})
    };
    assert_eq!(place(&mut scheduler, pod("a", uses("large"))), "n2");
    let said = place(&mut scheduler, pod("b", uses("huge")));
    assert!(
        said.starts_with("0/2 nodes are available: 2 node(s) did not have enough free storage."),
        "{said}"
    );
    scheduler.set_node(node("n2", free("9Gi")), at(30));
    assert_eq!(next(&mut scheduler, at(30)), "nothing");
    scheduler.set_node(node("n1", free("2Ti")), at(30));
    assert_eq!(next(&mut scheduler, at(30)), "n1");
}

#[test]
fn a_node_takes_as_many_volumes_as_its_driver_can_have_there() {
    let mut scheduler = scheduler([node("n1", json!({}))]);
    scheduler.change_storage(
        |storage| {
            let drivers = json!([{"name": "d", "nodeID": "1", "allocatable": {"count": 1}}]);
            let node = json!({"metadata": {"name": "n1"}, "spec": {"drivers": drivers}});
            storage.set_csi_node(&ObjectKey::new("", "n1"), parse!(node));
            for name in ["a", "b"] {
                let claim = json!({
                    "metadata": {"name": name, "namespace": "default", "annotations": {BIND_COMPLETED: "yes"}},
                    "spec": {"volumeName": name}});
                storage.set_claim(&ObjectKey::new("default", name), parse!(claim));
                let csi = json!({"driver": "d", "volumeHandle": name});
                let volume = json!({"metadata": {"name": name}, "spec": {"csi": csi}});
                storage.set_volume(&ObjectKey::new("", name), parse!(volume));
            }
        },
        at(20),
    );
    let uses = |claim: &str| {
        json!({"spec": {"volumes": [
            {"name": "v", "persistentVolumeClaim": {"claimName": claim}}]}})
    };
    assert_eq!(place(&mut scheduler, pod("p1", uses("a"))), "n1");
    assert_eq!(place(&mut scheduler, pod("p2", uses("a"))), "n1", "it is the same volume");
    let said = place(&mut scheduler, pod("p3", uses("b")));
    assert!(
        said.starts_with("0/1 nodes are available: 1 node(s) exceed max volume count."),
        "{said}"
    );
    scheduler.set_node(node("n2", json!({})), at(30));
    assert_eq!(next(&mut scheduler, at(30)), "n2");
}

/// A driver with programs of its own tells what room it has where; one that the cluster asks itself
/// tells it then.
#[test]
fn a_pod_goes_where_its_driver_has_room() {
    const FULL: &str = "did not have enough free storage.";
    let zone = |zone: &str| json!({"metadata": {"labels": {"zone": zone}}});
    let mut scheduler = scheduler([node("n1", zone("a")), node("n2", zone("b"))]);
    let capacity = |zone: &str, size: &str| {
        json!({"storageClassName": "fast", "capacity": "1Ti", "maximumVolumeSize": size,
               "nodeTopology": {"matchLabels": {"zone": zone}}})
    };
    scheduler.change_storage(
        |storage| {
            let class = json!({"metadata": {"name": "fast"}, "provisioner": "d",
                               "volumeBindingMode": "WaitForFirstConsumer"});
            storage.set_class(&ObjectKey::new("", "fast"), parse!(class));
            let driver = json!({"metadata": {"name": "d"}, "spec": {"storageCapacity": true}});
            storage.set_csi_driver(&ObjectKey::new("", "d"), parse!(driver));
            for (name, size) in [("large", "5Gi"), ("huge", "50Gi")] {
                let claim = json!({"metadata": {"name": name, "namespace": "default"}, "spec": {
                    "storageClassName": "fast", "resources": {"requests": {"storage": size}}}});
                storage.set_claim(&ObjectKey::new("default", name), parse!(claim));
            }
        },
        at(20),
    );
    let uses = |claim: &str| {
        json!({"spec": {"volumes": [
            {"name": "v", "persistentVolumeClaim": {"claimName": claim}}]}})
    };
    let said = place(&mut scheduler, pod("a", uses("large")));
    assert!(said.contains(FULL), "nothing is told yet: {said}");
    scheduler.change_storage(
        |storage| {
            for (zone, size) in [("a", "1Gi"), ("b", "10Gi")] {
                storage.set_capacity(&ObjectKey::new("x", zone), parse!(capacity(zone, size)));
            }
        },
        at(40),
    );
    assert_eq!(next(&mut scheduler, at(40)), "n2");
    let said = place(&mut scheduler, pod("b", uses("huge")));
    assert!(said.contains(FULL), "{said}");
    scheduler.change_storage(
        |storage| {
            let node = json!({"metadata": {"name": "n1", "annotations": {CONTROLLED_DRIVERS: "d"}},
                              "spec": {"drivers": []}});
            storage.set_csi_node(&ObjectKey::new("", "n1"), parse!(node));
        },
        at(60),
    );
    assert_eq!(next(&mut scheduler, at(60)), "n1");
}

#[test]
fn a_volume_keeps_its_pod_in_its_zone() {
    const ZONE: &str = "topology.kubernetes.io/zone";
    let zone = |zone: &str| json!({"metadata": {"labels": {ZONE: zone}}});
    let mut scheduler = scheduler([node("n1", zone("a")), node("n2", zone("b"))]);
    scheduler.change_storage(
        |storage| {
            for (name, zones) in [("one", "b__c"), ("none", "d")] {
                let claim = json!({
                    "metadata": {"name": name, "namespace": "default", "annotations": {BIND_COMPLETED: "yes"}},
                    "spec": {"volumeName": name}});
                storage.set_claim(&ObjectKey::new("default", name), parse!(claim));
                let volume = json!({"metadata": {"name": name, "labels": {
                    ZONE: zones, "failure-domain.beta.kubernetes.io/zone": zones}}});
                storage.set_volume(&ObjectKey::new("", name), parse!(volume));
            }
        },
        at(20),
    );
    let uses = |claim: &str| {
        json!({"spec": {"volumes": [
            {"name": "v", "persistentVolumeClaim": {"claimName": claim}}]}})
    };
    assert_eq!(place(&mut scheduler, pod("a", uses("one"))), "n2");
    let said = place(&mut scheduler, pod("b", uses("none")));
    assert!(
        said.starts_with("0/2 nodes are available: 2 node(s) had no available volume zone."),
        "{said}"
    );
}

#[test]
fn an_attached_volume_without_a_pod_counts_toward_the_limit() {
    let mut scheduler = scheduler([node("n1", json!({}))]);
    let attachment = ObjectKey::new("", "attachment");
    scheduler.change_storage(
        |storage| {
            let drivers = json!([{"name": "d", "nodeID": "1", "allocatable": {"count": 1}}]);
            storage.set_csi_node(&ObjectKey::new("", "n1"), parse!(json!({"spec": {"drivers": drivers}})));
            for name in ["old", "new"] {
                let claim = json!({
                    "metadata": {"name": name, "namespace": "default", "annotations": {BIND_COMPLETED: "yes"}},
                    "spec": {"volumeName": name}});
                storage.set_claim(&ObjectKey::new("default", name), parse!(claim));
                let volume = json!({"spec": {"csi": {"driver": "d", "volumeHandle": name}}});
                storage.set_volume(&ObjectKey::new("", name), parse!(volume));
            }
            let spec = json!({"nodeName": "n1", "source": {"persistentVolumeName": "old"}});
            storage.set_attachment(&attachment, parse!(json!({"spec": spec})));
        },
        at(0),
    );
    let volume = json!({"name": "v", "persistentVolumeClaim": {"claimName": "new"}});
    let message = place(&mut scheduler, pod("p", json!({"spec": {"volumes": [volume]}})));
    assert!(message.contains("exceed max volume count"), "{message}");
    scheduler.change_storage(|storage| storage.set_attachment(&attachment, None), at(20));
    assert_eq!(next(&mut scheduler, at(20)), "n1");
}

#[test]
fn pods_of_a_node_share_an_iscsi_target_only_for_reading() {
    let mut scheduler = scheduler([node("n1", json!({}))]);
    let uses = |iqn: &str, read_only: bool| json!({"spec": {"volumes": [{"name": "v", "iscsi": {"iqn": iqn, "readOnly": read_only}}]}});
    assert_eq!(place(&mut scheduler, pod("reader", uses("disk", true))), "n1");
    assert_eq!(place(&mut scheduler, pod("second-reader", uses("disk", true))), "n1");
    assert_eq!(place(&mut scheduler, pod("other", uses("other", false))), "n1");
    let message = place(&mut scheduler, pod("writer", uses("disk", false)));
    assert!(message.contains("had no available disk"), "{message}");
    scheduler.remove_pod(&"reader".into(), at(20));
    scheduler.remove_pod(&"second-reader".into(), at(20));
    assert_eq!(next(&mut scheduler, at(20)), "n1");
}
