//! The scheduler's state over time: assume, bind, fail, expire, wake, preempt. No I/O; time
//! is given.

use serde_json::json;
use skiff_proto::ObjectKey;
use skiff_proto::model::PodDisruptionBudget;
use skiff_scheduler::pod::PodInfo;
use skiff_scheduler::random::Random;
use skiff_scheduler::{Decision, Scheduler};

use crate::fixture::*;

fn priority(value: i32, request: &str) -> serde_json::Value {
    both(cpu(request), json!({"spec": {"priority": value}}))
}

#[test]
fn an_assumed_pod_takes_room_before_the_watch_shows_it() {
    let mut s = scheduler([node("n", json!({}))]);
    assert_eq!(place(&mut s, pod("a", cpu("3"))), "n");
    let full = "0/1 nodes are available: 1 Insufficient cpu. preemption: \
                0/1 nodes are available: 1 No preemption victims found for incoming pod.";
    assert_eq!(place(&mut s, pod("b", cpu("3"))), full);
}

#[test]
fn a_failed_binding_gives_the_room_back_and_tries_again() {
    let mut s = scheduler([node("n", json!({}))]);
    assert_eq!(place(&mut s, pod("a", cpu("3"))), "n");
    s.bind_failed(&"a".into(), at(0));
    assert_eq!(s.nodes().pod_count(), 0);
    assert_eq!(next(&mut s, at(0)), "nothing");
    assert_eq!(s.next_moment(), Some(at(1)));
    assert_eq!(next(&mut s, at(1)), "n");
}

#[test]
fn a_failure_after_the_watch_showed_the_binding_changes_nothing() {
    let mut s = scheduler([node("n", json!({}))]);
    let a = pod("a", cpu("3"));
    assert_eq!(place(&mut s, a.clone()), "n");
    s.set_pod(assigned(&a, "n"), at(1));
    s.bind_failed(&"a".into(), at(1));
    assert_eq!(s.nodes().pod_count(), 1);
    assert_eq!(next(&mut s, at(100)), "nothing");
}

#[test]
fn a_pod_deleted_while_it_is_bound_is_forgotten() {
    let mut s = scheduler([node("n", json!({}))]);
    assert_eq!(place(&mut s, pod("a", cpu("3"))), "n");
    s.remove_pod(&"a".into(), at(0));
    s.bind_failed(&"a".into(), at(0));
    assert_eq!((s.nodes().pod_count(), next(&mut s, at(100))), (0, "nothing".into()));
}

#[test]
fn a_binding_that_never_shows_is_repeated() {
    let mut s = scheduler([node("n", json!({}))]);
    assert_eq!(place(&mut s, pod("a", cpu("3"))), "n");
    s.bound(&"a".into(), at(0));
    assert_eq!(s.next_moment(), Some(at(30)));
    assert_eq!(next(&mut s, at(29)), "nothing");
    assert_eq!(next(&mut s, at(30)), "n");
}

#[test]
fn a_binding_with_an_unknown_outcome_keeps_its_node_while_that_exists() {
    let mut s = scheduler([node("n", json!({}))]);
    assert_eq!(place(&mut s, pod("a", cpu("3"))), "n");
    s.bind_unknown(&"a".into(), at(0));
    assert_eq!(s.nodes().pod_count(), 1);
    s.set_node(node("other", json!({})), at(0));
    assert_eq!(next(&mut s, at(1)), "n");
    s.bind_unknown(&"a".into(), at(1));
    assert_eq!(s.next_moment(), Some(at(3)));
    s.remove_node("n", at(2));
    assert_eq!(next(&mut s, at(3)), "nothing");
    assert_eq!(next(&mut s, at(4)), "other");
}

#[test]
fn room_wakes_who_waits_for_it() {
    let mut s = scheduler([node("n", json!({}))]);
    let a = pod("a", cpu("4"));
    place(&mut s, a.clone());
    s.set_pod(assigned(&a, "n"), at(0));
    place(&mut s, pod("b", cpu("4")));
    // A heartbeat, a node that is too small, a cordoned node: no use.
    s.set_node(node("n", json!({})), at(5));
    let small = json!({"status": {"allocatable": {"cpu": "1"}}});
    s.set_node(node("small", small), at(5));
    assert_eq!(next(&mut s, at(5)), "nothing");
    s.remove_pod(&"a".into(), at(5));
    assert_eq!(next(&mut s, at(5)), "n");
}

#[test]
fn a_placed_pod_wakes_the_pod_with_an_affinity_for_it() {
    let mut s = scheduler([node("n", json!({"metadata": {"labels": {"zone": "a"}}}))]);
    let term = json!({"topologyKey": "zone", "labelSelector": {"matchLabels": {"app": "db"}}});
    let affinity =
        json!({"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}});
    assert_ne!(place(&mut s, pod("web", json!({"spec": {"affinity": affinity}}))), "n");
    assert_eq!(next(&mut s, at(5)), "nothing");
    let db = pod("db", json!({"metadata": {"labels": {"app": "db"}}}));
    s.set_pod(assigned(&db, "n"), at(5));
    assert_eq!(next(&mut s, at(5)), "n");
}

#[test]
fn a_relabeled_pod_wakes_the_pod_that_avoided_it() {
    let mut s = scheduler([node("n", json!({"metadata": {"labels": {"zone": "a"}}}))]);
    let db = |app| assigned(&pod("db", json!({"metadata": {"labels": {"app": app}}})), "n");
    s.set_pod(db("db"), at(0));
    let term = json!({"topologyKey": "zone", "labelSelector": {"matchLabels": {"app": "db"}}});
    let affinity =
        json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}});
    assert_ne!(place(&mut s, pod("web", json!({"spec": {"affinity": affinity}}))), "n");
    s.set_pod(db("retired"), at(5));
    assert_eq!(next(&mut s, at(5)), "n");
}

#[test]
fn an_ended_nomination_wakes_the_pod_that_it_kept_out() {
    let nominated = json!({
        "spec": {"priority": 10, "nodeSelector": {"disk": "ssd"}, "preemptionPolicy": "Never"},
        "status": {"nominatedNodeName": "n"},
    });
    let first = pod("first", both(cpu("4"), nominated));
    for is_deleted in [true, false] {
        let mut s = scheduler([node("n", json!({}))]);
        assert_ne!(place(&mut s, first.clone()), "n");
        assert!(place(&mut s, pod("second", cpu("4"))).contains("Insufficient cpu"));
        match is_deleted {
            true => s.remove_pod(&first.uid, at(5)),
            false => s.set_pod(assigned(&first, "elsewhere"), at(5)),
        }
        assert_eq!(next(&mut s, at(5)), "n");
    }
}

#[test]
fn a_pod_that_shrinks_wakes_the_pod_that_it_kept_out() {
    let mut s = scheduler([node("n", json!({}))]);
    s.set_pod(assigned(&pod("large", cpu("4")), "n"), at(0));
    assert_ne!(place(&mut s, pod("waiting", cpu("1"))), "n");
    s.set_pod(assigned(&pod("large", cpu("2")), "n"), at(5));
    assert_eq!(next(&mut s, at(5)), "n");
}

#[test]
fn a_spread_constraint_with_an_empty_selector_counts_no_pod() {
    let full = json!({"status": {"allocatable": {"pods": "0"}}});
    let mut s = scheduler([node("n", json!({})), node("full", full)]);
    s.set_pod(assigned(&pod("other", json!({})), "n"), at(0));
    let spread = json!({"spec": {"topologySpreadConstraints": [{"maxSkew": 1, "labelSelector": {},
        "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "DoNotSchedule"}]}});
    assert_eq!(place(&mut s, pod("spread", spread)), "n");
}

#[test]
fn a_new_node_or_a_removed_taint_wakes() {
    let tainted = json!({"spec": {"taints": [{"key": "k", "effect": "NoSchedule"}]}});
    let mut s = scheduler([node("n", tainted)]);
    place(&mut s, pod("a", json!({})));
    s.set_node(node("n", json!({})), at(2));
    assert_eq!(next(&mut s, at(2)), "n");
    let mut s = scheduler([]);
    assert_eq!(place(&mut s, pod("a", json!({}))), "no nodes available to schedule pods");
    s.set_node(node("n", json!({})), at(2));
    assert_eq!(next(&mut s, at(2)), "n");
}

#[test]
fn other_schedulers_pods_count_but_are_not_placed() {
    let mut s = scheduler([node("n", json!({}))]);
    let other = pod("a", both(cpu("4"), json!({"spec": {"schedulerName": "mine"}})));
    assert_eq!(place(&mut s, other.clone()), "nothing");
    s.set_pod(assigned(&other, "n"), at(0));
    assert!(place(&mut s, pod("b", cpu("1"))).contains("Insufficient cpu"));
}

#[test]
fn a_pod_seen_before_its_node_counts_once_the_node_comes() {
    let mut s = scheduler([]);
    s.set_pod(assigned(&pod("a", cpu("4")), "n"), at(0));
    s.set_node(node("n", json!({})), at(0));
    assert!(place(&mut s, pod("b", cpu("1"))).contains("Insufficient cpu"));
}

#[test]
fn a_gated_pod_waits_without_an_attempt() {
    let mut s = scheduler([node("n", json!({}))]);
    let gated = json!({"spec": {"schedulingGates": [{"name": "quota"}]}});
    assert_eq!(place(&mut s, pod("a", gated)), "nothing");
    assert_eq!(place(&mut s, pod("a", json!({}))), "n");
}

#[test]
fn preemption_takes_the_least_important_and_no_more_than_needed() {
    let mut s = scheduler([node("a", json!({})), node("b", json!({}))]);
    for (on, name, value) in [("a", "a1", 10), ("a", "a2", 5), ("b", "b1", 20), ("b", "b2", 5)] {
        s.set_pod(assigned(&pod(name, priority(value, "2")), on), at(0));
    }
    // On both nodes the pod of priority 5 is enough; on a tie the first node is taken.
    let said = place(&mut s, pod("vip", priority(100, "2")));
    assert!(said == "preempt a2 on a" || said == "preempt b2 on b", "{said}");
    let said = place(&mut s, pod("huge", priority(100, "4")));
    assert_eq!(said, if said.ends_with('a') { "preempt a1 a2 on a" } else { "preempt b1 b2 on b" });
}

/// Nodes full of pods of two CPUs, given as node, name and priority, and a budget for the pods
/// whose name begins with `db`.
fn with_budget(
    pods: &[(&str, &str, i32)],
    namespace: &str,
    status: serde_json::Value,
) -> Scheduler {
    let mut s = scheduler(pods.iter().map(|(on, _, _)| node(on, json!({}))));
    for (on, name, value) in pods {
        let labels = json!({"metadata": {"labels": {"app": &name[..2]}}});
        s.set_pod(assigned(&pod(name, both(priority(*value, "2"), labels)), on), at(0));
    }
    let budget = json!({"spec": {"selector": {"matchLabels": {"app": "db"}}}, "status": status});
    let budget: PodDisruptionBudget = serde_json::from_value(budget).expect("a budget");
    s.set_budget(&ObjectKey::new(namespace, "db"), Some(std::sync::Arc::new(budget.into())));
    s
}

#[test]
fn preemption_spares_what_a_budget_protects_where_it_can() {
    let check = |pods: &[(&str, &str, i32)], status, request, expected: &str| {
        let mut s = with_budget(pods, "default", status);
        assert_eq!(place(&mut s, pod("vip", priority(100, request))), expected, "{pods:?}");
    };
    let allows = |pods: i32| json!({"disruptionsAllowed": pods});
    let one_node = [("a", "db1", 1), ("a", "web1", 50)];
    check(&one_node, allows(0), "2", "preempt web1 on a");
    check(&one_node, allows(1), "2", "preempt db1 on a");
    check(&one_node, allows(0), "4", "preempt web1 db1 on a");
    let evicted = json!({"disruptedPods": {"db1": "2024-05-01T10:00:00Z"}});
    check(&one_node, evicted, "2", "preempt db1 on a");
    let two_nodes = [("a", "db1", 2), ("a", "db2", 1), ("b", "web1", 60), ("b", "web2", 50)];
    check(&two_nodes, allows(1), "4", "preempt web1 web2 on b");
    check(&two_nodes, allows(2), "4", "preempt db1 db2 on a");

    let mut elsewhere = with_budget(&one_node, "other", allows(0));
    assert_eq!(place(&mut elsewhere, pod("vip", priority(100, "2"))), "preempt db1 on a");
    let mut removed = with_budget(&one_node, "default", allows(0));
    removed.set_budget(&ObjectKey::new("default", "db"), None);
    assert_eq!(place(&mut removed, pod("vip", priority(100, "2"))), "preempt db1 on a");
}

#[test]
fn the_room_made_belongs_to_the_pod_it_was_made_for() {
    let mut s = scheduler([node("n", json!({}))]);
    s.set_pod(assigned(&pod("low", priority(0, "4")), "n"), at(0));
    assert_eq!(place(&mut s, pod("vip", priority(100, "4"))), "preempt low on n");
    s.remove_pod(&"low".into(), at(2));
    // The thief comes in the same moment but is less important.
    s.set_pod(pod("thief", priority(50, "4")), at(2));
    assert_eq!(next(&mut s, at(2)), "n");
    assert_eq!(s.nodes().home(&"vip".into()).map(|(n, _)| &*n.info.name), Some("n"));
}

/// A node that is full, and the pod `medium`, which has preempted the pod `low` there.
fn during_a_preemption(medium: serde_json::Value) -> Scheduler {
    let mut s = scheduler([node("n", json!({}))]);
    s.set_pod(assigned(&pod("low", priority(0, "4")), "n"), at(0));
    assert_eq!(place(&mut s, pod("medium", both(priority(50, "3"), medium))), "preempt low on n");
    s
}

#[test]
fn a_pod_that_can_no_longer_fit_loses_its_nomination() {
    let mut s = during_a_preemption(json!({}));
    s.set_pod(assigned(&pod("high", priority(100, "2")), "n"), at(2));
    s.remove_pod(&"low".into(), at(2));
    let Some(Decision::Wait { nominated_node, .. }) = s.decide(at(2)) else { panic!("it waits") };
    assert_eq!(nominated_node, "");
    assert_eq!(place(&mut s, pod("small", cpu("1"))), "n");
}

#[test]
fn a_more_important_preemptor_ends_a_nomination() {
    let mut s = during_a_preemption(json!({}));
    s.set_pod(pod("high", priority(100, "2")), at(0));
    let Some(Decision::Wait { preemption: Some(made), .. }) = s.decide(at(0)) else {
        panic!("it preempts")
    };
    assert_eq!(Vec::from_iter(made.displaced.iter().map(|pod| &*pod.key.name)), ["medium"]);
    assert!(s.nodes().nomination(&"medium".into()).is_none());
}

#[test]
fn a_nomination_ends_when_the_api_has_shown_it_and_then_no_longer_does() {
    let mut s = during_a_preemption(json!({}));
    for (shown, is_nominated) in [("", true), ("n", true), ("", false)] {
        let status = json!({"status": {"nominatedNodeName": shown}});
        s.set_pod(pod("medium", both(priority(50, "3"), status)), at(0));
        assert_eq!(s.nodes().nomination(&"medium".into()).is_some(), is_nominated);
    }
}

#[test]
fn a_nominated_pod_keeps_its_host_port_and_its_anti_affinity() {
    let port = json!({"spec": {"containers": [
        {"ports": [{"hostPort": 8080}], "resources": {"requests": {"cpu": "1m"}}}]}});
    let term = json!({"topologyKey": "kubernetes.io/hostname", "labelSelector": {}});
    let alone = json!({"spec": {"affinity": {
        "podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}}});
    for (medium, other, reason) in [
        (port.clone(), port, "free ports"),
        (alone.clone(), json!({}), "existing pods anti-affinity"),
        (json!({}), alone, "match pod anti-affinity"),
    ] {
        let mut s = during_a_preemption(medium);
        s.remove_pod(&"low".into(), at(0));
        let message = place(&mut s, pod("other", other));
        assert!(message.contains(reason), "{message}");
    }
}

#[test]
fn preemption_says_why_it_does_not_help() {
    let mut s = scheduler([node("n", json!({}))]);
    s.set_pod(assigned(&pod("low", priority(0, "4")), "n"), at(0));
    let patient = both(priority(100, "4"), json!({"spec": {"preemptionPolicy": "Never"}}));
    assert_eq!(
        place(&mut s, pod("patient", patient)),
        "0/1 nodes are available: 1 Insufficient cpu. \
         preemption: not eligible due to preemptionPolicy=Never."
    );
    assert_eq!(
        place(&mut s, pod("huge", priority(100, "5"))),
        "0/1 nodes are available: 1 Insufficient cpu. preemption: \
         0/1 nodes are available: 1 Preemption is not helpful for scheduling."
    );
}

/// Random pods, nodes, failures and deletions: no node ever gives away more than it has, and
/// the sums agree with the pods.
#[test]
fn never_over_allocates() {
    for seed in 0..50 {
        let mut random = Random::new(seed);
        let mut s = scheduler((0..5).map(|n| node(&format!("n{n}"), json!({}))));
        let mut live: Vec<std::sync::Arc<PodInfo>> = Vec::new();
        for step in 0..200u64 {
            let now = at(step);
            match random.below(10) {
                0..=5 => {
                    let request = format!("{}m", 100 + random.below(2000));
                    let value = random.below(3) as i32;
                    let new = pod(&format!("p{step}"), priority(value, &request));
                    s.set_pod(new.clone(), now);
                    live.push(new);
                }
                6 | 7 if !live.is_empty() => {
                    let gone = live.swap_remove(random.below(live.len()));
                    s.remove_pod(&gone.uid, now);
                }
                8 if !live.is_empty() => s.bind_failed(&live[random.below(live.len())].uid, now),
                _ => {
                    for pod in &live {
                        let home = s.nodes().home(&pod.uid).map(|(n, _)| n.info.name.clone());
                        if let Some(home) = home {
                            s.set_pod(assigned(pod, &home), now);
                        }
                    }
                }
            }
            while s.decide(now).is_some() {}
            for node in s.nodes().iter() {
                let sum: i64 = node.pods.values().map(|p| p.requests.milli_cpu).sum();
                let used = node.requested.milli_cpu;
                assert_eq!(used, sum, "seed {seed} step {step} node {}", node.info.name);
                assert!(used <= 4000, "seed {seed} step {step}: {used}m on {}", node.info.name);
            }
        }
    }
}

#[test]
fn the_same_seed_gives_the_same_choices() {
    let run = || {
        let mut s = scheduler((0..20).map(|n| node(&format!("n{n}"), json!({}))));
        (0..50).map(|n| place(&mut s, pod(&format!("p{n}"), json!({})))).collect::<Vec<_>>()
    };
    assert_eq!(run(), run());
}

#[test]
fn an_assumed_pod_that_terminates_unbound_frees_its_node() {
    let mut s = scheduler([node("n", json!({}))]);
    assert_eq!(place(&mut s, pod("a", cpu("3"))), "n");
    s.bind_unknown(&"a".into(), at(0));
    s.set_pod(pod("a", json!({"metadata": {"deletionTimestamp": "2024-01-01T00:00:00Z"}})), at(0));
    assert_eq!((s.nodes().pod_count(), next(&mut s, at(100))), (0, "nothing".into()));
}

#[test]
fn only_pods_that_need_cluster_dns_wait_for_it() {
    let broken = json!({"status": {"conditions": [{"type": "DNSUnavailable", "status": "True"}]}});
    let mut s = scheduler([node("n", broken)]);
    let message = place(&mut s, pod("a", json!({})));
    assert!(message.contains("1 node(s) had no working cluster DNS."), "{message}");
    let host = json!({"spec": {"hostNetwork": true, "dnsPolicy": "ClusterFirstWithHostNet"}});
    assert_eq!(place(&mut s, pod("b", host)), "n");
    assert_eq!(place(&mut s, pod("c", json!({"spec": {"dnsPolicy": "Default"}}))), "n");
    s.set_node(node("n", json!({})), at(1));
    assert_eq!(next(&mut s, at(20)), "n");
}

#[test]
fn a_nominated_pod_counts_for_topology_spread() {
    let labels = json!({"metadata": {"labels": {"app": "web"}}});
    let mut s = during_a_preemption(labels.clone());
    s.remove_pod(&"low".into(), at(0));
    s.set_node(node("full", json!({"status": {"allocatable": {"pods": "0"}}})), at(0));
    let spread = json!({"spec": {"topologySpreadConstraints": [{
        "maxSkew": 1, "labelSelector": {"matchLabels": {"app": "web"}},
        "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "DoNotSchedule"}]}});
    let message = place(&mut s, pod("other", both(labels, spread)));
    assert!(message.contains("topology spread constraints"), "{message}");
}

#[test]
fn a_pod_that_has_not_started_is_preempted_before_a_running_one() {
    let mut s = scheduler([node("n", json!({}))]);
    let started = json!({"status": {"startTime": "2024-01-01T00:00:00Z"}});
    s.set_pod(assigned(&pod("running", both(priority(0, "2"), started)), "n"), at(0));
    s.set_pod(assigned(&pod("pending", priority(0, "2")), "n"), at(0));
    assert_eq!(place(&mut s, pod("high", priority(10, "2"))), "preempt pending on n");
}

#[test]
fn a_small_pod_prefers_an_emptier_node_to_a_balanced_one() {
    let requests = |cpu: &str, memory: &str| json!({"spec": {"containers": [{"resources": {"requests": {"cpu": cpu, "memory": memory}}}]}});
    let mut s = scheduler([node("emptier", json!({})), node("balanced", json!({}))]);
    s.set_pod(assigned(&pod("a", requests("2", "0")), "emptier"), at(0));
    s.set_pod(assigned(&pod("b", requests("1600m", "3277Mi")), "balanced"), at(0));
    assert_eq!(place(&mut s, pod("small", requests("40m", "82Mi"))), "emptier");
}

#[test]
fn terminating_replicas_do_not_count_for_default_spreading() {
    let owned = json!({"metadata": {"ownerReferences": [{"uid": "set", "controller": true}]}});
    let deleted = json!({"metadata": {"deletionTimestamp": "2024-01-01T00:00:00Z"}});
    let mut s = scheduler([node("a", json!({})), node("b", json!({}))]);
    for name in ["old-1", "old-2"] {
        s.set_pod(assigned(&pod(name, both(owned.clone(), deleted.clone())), "a"), at(0));
    }
    s.set_pod(assigned(&pod("running", owned.clone()), "b"), at(0));
    assert_eq!(place(&mut s, pod("new", owned)), "a");
}

#[test]
fn a_pod_prefers_the_node_that_has_its_image() {
    let has = json!({"status": {"images": [{"names": ["a.test:5000/big:latest"], "sizeBytes": 1_500_000_000}]}});
    let mut s = scheduler([node("a", json!({})), node("b", has), node("c", json!({}))]);
    for name in ["first", "second", "third"] {
        let spec = json!({"spec": {"containers": [{"name": "c", "image": "a.test:5000/big"}]}});
        assert_eq!(place(&mut s, pod(name, spec)), "b");
    }
    s.remove_node("b", at(0));
    assert_eq!(s.nodes().holders_of("a.test:5000/big:latest"), 0);
}

#[test]
fn pods_without_a_controller_are_spread_by_their_service() {
    let web = json!({"metadata": {"labels": {"app": "web"}}});
    let mut s = scheduler([node("empty", json!({})), node("busy", json!({}))]);
    s.set_pod(assigned(&pod("other", cpu("1")), "busy"), at(0));
    assert_eq!(place(&mut s, pod("first", web.clone())), "empty");
    let selector = skiff_proto::Selector::parse("app=web").expect("a selector");
    s.set_service(&skiff_proto::ObjectKey::new("default", "web"), Some(selector.into()));
    assert_eq!(place(&mut s, pod("second", web)), "busy");
}
