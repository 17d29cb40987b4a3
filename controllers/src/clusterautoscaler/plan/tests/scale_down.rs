use super::*;

const REMOVED: [&str; 3] = ["10:00 taint a", "10:20 remove a", "10:20 delete a"];
const REMOVED_WHEN_DEAD: [&str; 3] = ["20:00 taint a", "20:20 remove a", "20:20 delete a"];

/// The node `a` with ten cores in the group, and one with two cores outside of it.
fn cluster(objects: impl IntoIterator<Item = Value>) -> World {
    World::new(&["0:5:g"], [node("a", "g", 10), node("fixed", "", 2)].into_iter().chain(objects))
}

/// `reason` is why `a` stays, or empty if its drain starts.
#[track_caller]
fn check(objects: impl IntoIterator<Item = Value>, reason: &str) {
    let mut world = cluster(objects);
    world.run(10 * MINUTE + 10, if reason.is_empty() { &["10:00 taint a"] } else { &[] });
    let expected = format!("a NoScaleDown: cannot scale down the node: {reason}");
    assert_eq!(world.events, Vec::from_iter((!reason.is_empty()).then_some(expected)));
}

fn web() -> Value {
    pod("p", "a", "1")
}

fn budget(namespace: &str, allowed: u32) -> Value {
    json!({"kind": "PodDisruptionBudget", "metadata": {"name": "budget", "namespace": namespace},
        "spec": {"selector": {"matchLabels": {"app": "web"}}}, "status": {"disruptionsAllowed": allowed}})
}

fn volume(key: &str, value: &str) -> Value {
    let term = json!({"matchExpressions": [{"key": key, "operator": "In", "values": [value]}]});
    json!({"kind": "PersistentVolume", "metadata": {"name": "pv"}, "status": {"phase": "Bound"},
        "spec": {"claimRef": {"uid": "data"}, "persistentVolumeReclaimPolicy": "Delete",
            "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}}})
}

#[test]
fn a_node_is_needed_if_more_than_half_is_requested_or_a_pod_fits_nowhere_else() {
    let daemon = |cpu| owned_by(pod("d", "a", cpu), "DaemonSet");
    check([web(), daemon("4")], "");
    check([web(), daemon("4001m")], "pods request more than half of its cpu");
    let memory = with(web(), "spec.containers.0.resources.requests.memory", "6Gi");
    check([memory], "pods request more than half of its memory");
    check([web(), pod("q", "a", "1"), pod("r", "a", "1")], "pod shop/r fits on no other node");
    check([web(), dead(node("fixed", "", 2))], "pod shop/p fits on no other node");
    let disabled = annotated(node("a", "g", 10), "scale-down-disabled", "true");
    check([disabled], &format!("it is annotated with {ANNOTATION}/scale-down-disabled"));
}

#[test]
fn a_server_is_never_removed() {
    let mut server = node("a", "g", 10);
    server["metadata"]["labels"]["node-role.kubernetes.io/control-plane"] = "true".into();
    check([server], "it is a server");
}

#[test]
fn only_gpus_count_on_a_node_that_has_them() {
    let mut gpu = node("a", "g", 1);
    gpu["status"]["allocatable"]["nvidia.com/gpu"] = "1".into();
    check([gpu.clone(), web()], "");
    let training =
        with(web(), "spec.containers.0.resources.requests", json!({"nvidia.com/gpu": "1"}));
    check([gpu, training], "pods request more than half of its nvidia.com/gpu");
}

#[test]
fn a_pod_that_would_be_lost_keeps_its_node() {
    let bare = || with(web(), "metadata.ownerReferences", json!([]));
    check([bare()], "pod shop/p is not replicated");
    check(
        [owned_by(web(), "Rollout")],
        "pod shop/p has a custom controller, which may not replace it",
    );
    for kind in ["StatefulSet", "Job", "ReplicationController"] {
        check([owned_by(web(), kind)], "");
    }
    check([annotated(bare(), "safe-to-evict", "true")], "");
    check(
        [annotated(web(), "safe-to-evict", "false")],
        "pod shop/p is annotated as not safe to evict",
    );
    check(
        [annotated(web(), "safe-to-evict", "on-completion")],
        "pod shop/p is annotated to run to completion",
    );
    check([with(bare(), "status.phase", "Succeeded")], "");
    check([with(bare(), "metadata.annotations", json!({"kubernetes.io/config.mirror": "x"}))], "");
    let expendable = with(bare(), "spec.containers.0.resources.requests.cpu", "9");
    check([with(expendable, "spec.priority", -11)], "");
}

#[test]
fn local_storage_keeps_a_node_unless_it_is_listed_as_safe() {
    let volumes = json!([{"name": "a", "emptyDir": {}}, {"name": "b", "hostPath": {"path": "/b"}},
        {"name": "c", "emptyDir": {"medium": "Memory"}}]);
    let listing = |names| {
        annotated(
            with(web(), "spec.volumes", volumes.clone()),
            "safe-to-evict-local-volumes",
            names,
        )
    };
    check([listing("a")], "pod shop/p has local storage");
    check([listing("b")], "pod shop/p has local storage");
    check([listing("a,b")], "");
}

#[test]
fn a_disruption_budget_holds_even_for_a_pod_that_is_safe_to_evict() {
    let safe = || annotated(web(), "safe-to-evict", "true");
    check(
        [safe(), budget("shop", 0)],
        "pod shop/p has a disruption budget that allows no disruptions",
    );
    check([safe(), budget("shop", 1)], "");
    check([safe(), budget("other", 0)], "");
}

#[test]
fn a_system_pod_without_a_budget_keeps_its_node_for_an_hour() {
    let system = with(
        with(web(), "metadata.namespace", "kube-system"),
        "metadata.creationTimestamp",
        time(0),
    );
    check([system.clone()], "pod kube-system/p is in kube-system and has no disruption budget");
    check([system.clone(), budget("kube-system", 1)], "");
    cluster([system]).run(70 * MINUTE + 20, &["70:10 taint a"]);
}

#[test]
fn a_local_volume_with_data_keeps_its_node_alive_or_dead() {
    let local = || volume("kubernetes.io/hostname", "a");
    let reason = "it holds the data of the volume pv";
    check([local()], reason);
    let labeled = with(local(), "metadata.labels", json!({"skiff.dev/node": "a"}));
    check([with(labeled, "spec.nodeAffinity", json!({}))], reason);
    let released = with(local(), "status.phase", "Released");
    check([with(released.clone(), "spec.persistentVolumeReclaimPolicy", "Retain")], reason);
    check([released], "");
    check([with(local(), "spec.claimRef", Value::Null)], "");
    check([volume("kubernetes.io/hostname", "fixed")], "");
    check([volume("skiff.dev/node-group", "g")], "");
    let claim = json!({"kind": "PersistentVolumeClaim", "metadata": {"name": "data"}});
    check([local(), owned_by(claim, "Pod")], "");
    cluster([dead(node("a", "g", 10)), local()]).run(60 * MINUTE, &[]);
}

#[test]
fn the_time_starts_again_when_a_node_was_needed_or_the_leader_changes() {
    let mut world = cluster([]);
    world.run(9 * MINUTE, &[]);
    world.put(pod("p", "a", "6"));
    world.run(MINUTE, &[]);
    world.objects.remove("p");
    world.run(9 * MINUTE, &[]);
    world.change_leader();
    world.run(10 * MINUTE + 10, &["29:00 taint a"]);
}

#[test]
fn a_clock_step_neither_hastens_nor_delays_a_removal() {
    for step in [-86_400, 86_400] {
        let mut world = cluster([]);
        world.run(MINUTE, &[]);
        world.clock_step = step;
        world.run(10 * MINUTE, &REMOVED);
    }
}

#[test]
fn no_node_is_removed_for_ten_minutes_after_a_scale_up() {
    let mut world = World::new(&["0:5:g", "0:5:h"], [node("a", "g", 1)]);
    world.run(5 * MINUTE, &[]);
    world.put(pod("p", "", "3"));
    world.run(10 * MINUTE + 10, &["5:00 grow h 1", "15:00 taint a"]);
}

#[test]
fn a_node_stays_for_a_pod_that_is_about_to_be_scheduled_there() {
    cluster([pod("p", "", "3")]).run(20 * MINUTE, &[]);
    cluster([with(pod("p", "", "3"), "status.nominatedNodeName", "a")]).run(20 * MINUTE, &[]);
}

#[test]
fn empty_nodes_go_ten_at_a_time_down_to_the_minimum() {
    let mut world = World::new(&["2:20:g"], (10..23).map(|n| node(&format!("n{n}"), "g", 4)));
    let taints: Vec<String> = (10..20).map(|n| format!("10:00 taint n{n}")).collect();
    world.run(10 * MINUTE + 20, &taints.iter().map(String::as_str).collect::<Vec<_>>());
    (10..20).for_each(|n| drop(world.objects.remove(&format!("n{n}"))));
    world.run(30 * MINUTE, &["10:20 taint n20", "10:40 remove n20", "10:40 delete n20"]);
}

#[test]
fn occupied_nodes_go_one_at_a_time() {
    let mut world = cluster([web(), node("b", "g", 10), pod("q", "b", "1")]);
    world.run(11 * MINUTE, &["10:00 taint a", "10:10 evict p"]);
    world.put(pod("p", "fixed", "1"));
    world.run(20, &["11:00 remove a", "11:00 taint b", "11:00 delete a", "11:00 evict q"]);
}

#[test]
fn two_nodes_do_not_rely_on_the_same_capacity_or_on_each_other() {
    let mut world = cluster([pod("p", "a", "2"), node("b", "g", 10), pod("q", "b", "2")]);
    world.run(11 * MINUTE, &["10:00 taint a", "10:10 evict p"]);
    world.put(pod("p", "fixed", "2"));
    world.run(30 * MINUTE, &["11:00 remove a", "11:00 delete a"]);
    world.has_event("pod shop/q fits on no other node");
}

#[test]
fn daemons_are_evicted_last_and_only_from_an_occupied_node_unless_annotated() {
    let daemon = |name| owned_by(pod(name, "a", "0"), "DaemonSet");
    let eviction = |name, value| annotated(daemon(name), "enable-ds-eviction", value);
    let daemons = || [daemon("d"), eviction("never", "false"), eviction("yes", "true")];
    cluster(daemons()).run(11 * MINUTE, &["10:00 taint a", "10:10 evict yes"]);
    let mut world = cluster(daemons().into_iter().chain([web()]));
    world.run(11 * MINUTE, &["10:00 taint a", "10:10 evict p"]);
    world.objects.remove("p");
    world.run(MINUTE, &["11:00 evict d", "11:00 evict yes"]);
    // The DaemonSet tolerates the taint, and creates its pod again.
    world.put(daemon("d"));
    world.objects.remove("yes");
    world.run(MINUTE, &["12:00 remove a", "12:00 delete a"]);
}

#[test]
fn a_drain_waits_for_the_grace_period_but_at_most_ten_minutes() {
    for (grace, at) in [(1, "0:40"), (120, "2:40"), (3600, "10:40")] {
        let mut world = cluster([tainted(node("a", "g", 10), DRAINING), terminating(web(), grace)]);
        world.run(20 * MINUTE, &[&format!("{at} remove a"), &format!("{at} delete a")]);
    }
}

#[test]
fn a_node_returns_to_service_if_an_eviction_fails_for_two_minutes() {
    let mut world = cluster([web()]);
    world.failing = vec!["evict"];
    world.run(
        28 * MINUTE - 30,
        &["10:00 taint a", "10:10 evict p", "12:20 untaint a", "27:20 taint a"],
    );
    world.has_event("a ScaleDownFailed: failed to drain the node: timed out evicting pod shop/p");
}

#[test]
fn a_drain_stops_if_the_node_becomes_needed() {
    let draining = tainted(node("a", "g", 10), DRAINING);
    for late in [
        with(web(), "metadata.ownerReferences", json!([])),
        pod("p", "a", "3"),
        volume("kubernetes.io/hostname", "a"),
        annotated(draining.clone(), "scale-down-disabled", "true"),
    ] {
        let mut world = cluster([]);
        world.run(10 * MINUTE + 20, &["10:00 taint a"]);
        world.put(late);
        world.run(MINUTE, &["10:20 untaint a"]);
    }
    World::new(&["1:5:g"], [draining.clone()]).run(MINUTE, &["0:00 untaint a"]);
    World::new(&["0:5:other"], [draining]).run(MINUTE, &["0:00 untaint a"]);
}

#[test]
fn a_new_leader_finishes_a_removal() {
    let mut world = cluster([]);
    world.hanging = vec!["remove"];
    world.run(11 * MINUTE, &REMOVED[..2]);
    world.hanging.clear();
    world.change_leader();
    world.run(MINUTE, &["11:10 remove a", "11:10 delete a"]);
}

#[test]
fn a_failed_deletion_of_the_node_does_not_repeat_the_command() {
    let mut world = cluster([]);
    world.failing = vec!["delete"];
    world.run(10 * MINUTE + 30, &REMOVED);
    world.failing.clear();
    world.run(MINUTE, &["10:30 delete a"]);
}

#[test]
fn a_failing_removal_is_reported_and_backed_off_and_other_nodes_go_first() {
    let mut world = cluster([node("b", "g", 10)]);
    world.failing = vec!["remove a"];
    let calls =
        ["10:00 taint a", "10:00 taint b", "10:20 remove a", "10:20 untaint a", "10:20 untaint b"];
    world.run(15 * MINUTE, &calls);
    world.has_problem("cannot remove a node of the node group g: no quota");
    world.run(10 * MINUTE, &["20:30 taint b", "20:50 remove b", "20:50 delete b"]);
    assert_eq!(world.problem, None);
}

#[test]
fn a_dead_node_goes_after_twenty_minutes_although_its_pods_never_end() {
    cluster([dead(node("a", "g", 10))]).run(30 * MINUTE, &REMOVED_WHEN_DEAD);
    let stuck = terminating(with(pod("p", "a", "9"), "metadata.ownerReferences", json!([])), 30);
    let mut world = cluster([dead(node("a", "g", 10)), stuck]);
    world.run(30 * MINUTE, &["21:10 taint a", "21:30 remove a", "21:30 delete a"]);
}

#[test]
fn a_node_that_dies_in_its_drain_blocks_no_other() {
    let draining =
        with(tainted(node("a", "g", 10), DRAINING), "status.conditions.0.status", "Unknown");
    let mut world = cluster([draining, terminating(web(), 600), node("b", "g", 10)]);
    let calls =
        ["10:00 taint b", "10:20 remove b", "10:20 delete b", "10:40 remove a", "10:40 delete a"];
    world.run(20 * MINUTE, &calls);
}

#[test]
fn a_dead_node_does_not_stand_in_for_a_ready_one_at_the_minimum() {
    let nodes = || [dead(node("a", "g", 4)), node("b", "g", 4)];
    World::new(&["1:5:g"], nodes()).run(60 * MINUTE, &REMOVED_WHEN_DEAD);
    let mut world = World::new(&["2:5:g"], nodes());
    world.run(60 * MINUTE, &[]);
    world.has_event("a NoScaleDown: cannot scale down the node: its group is at its minimum size");
}

#[test]
fn a_partition_destroys_no_group() {
    let mut world = cluster([dead(node("a", "g", 4)), dead(node("b", "g", 4))]);
    world.run(60 * MINUTE, &[]);
    world.has_event("most nodes of its group are unreachable");
    world.put(annotated(node("b", "g", 4), "scale-down-disabled", "true"));
    world.run(20 * MINUTE + 10, &["80:00 taint a"]);
}

#[test]
fn no_node_goes_while_much_of_the_cluster_is_unready() {
    let unready = (0..4).map(|number| dead(node(&format!("n{number}"), "", 4)));
    let mut world = cluster(unready.chain([tainted(node("b", "g", 4), DRAINING)]));
    world.run(60 * MINUTE, &["0:00 untaint b"]);
    world.has_problem("while 4 of 7 are unready");
}
