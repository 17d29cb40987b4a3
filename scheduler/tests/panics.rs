//! A pod that makes a plugin panic waits by itself: it takes no room, loses nobody's, and the
//! others are placed.

use serde_json::json;
use skiff_client::testing::random::check_seeds;
use skiff_scheduler::framework::{ClusterEvent, Filter, NodeFilter, Verdict};
use skiff_scheduler::nodes::{NodeState, Nodes};
use skiff_scheduler::pod::PodInfo;
use skiff_scheduler::{Decision, Scheduler, plugins};

use crate::fixture::*;

/// Panics over pods that are labelled so: at once, over a node that has been emptied in
/// thought, or when asked whether an event helps.
struct Brittle;

fn breaks(pod: &PodInfo, when: &str) -> bool {
    pod.labels.get("breaks").is_some_and(|label| label == when)
}

impl Filter for Brittle {
    fn prepare<'a>(&'a self, pod: &'a PodInfo, _: &'a Nodes) -> Option<NodeFilter<'a>> {
        assert!(!breaks(pod, "filter"), "cannot filter");
        Some(Box::new(move |node: &NodeState| {
            assert!(!(breaks(pod, "preempt") && node.pods.is_empty()), "cannot preempt");
            let refused = breaks(pod, "preempt") || breaks(pod, "event");
            if refused { Verdict::unschedulable("brittle") } else { Verdict::Fits }
        }))
    }

    fn may_help(&self, _: &ClusterEvent<'_>, pod: &PodInfo) -> bool {
        assert!(!breaks(pod, "event"), "cannot tell");
        false
    }
}

fn brittle_scheduler() -> Scheduler {
    let mut framework = plugins::default_profile();
    framework.filters.insert(0, Box::new(Brittle));
    let mut scheduler = Scheduler::new("default-scheduler", framework, 1);
    scheduler.set_node(node("n", json!({})), at(0));
    scheduler
}

fn breaking(name: &str, when: &str) -> std::sync::Arc<PodInfo> {
    let changes = json!({"metadata": {"labels": {"breaks": when}}, "spec": {"priority": 100}});
    pod(name, both(cpu("1"), changes))
}

#[test]
fn a_panic_in_a_filter_backs_its_pod_off_and_the_others_are_placed() {
    let mut s = brittle_scheduler();
    s.set_pod(breaking("bad", "filter"), at(0));
    s.set_pod(pod("good", cpu("1")), at(0));
    assert_eq!(next(&mut s, at(0)), "cannot filter");
    assert_eq!(next(&mut s, at(0)), "n");
    assert_eq!(next(&mut s, at(0)), "nothing");
    // One second, then two, then four.
    for (now, expected) in [(1, "cannot filter"), (2, "nothing"), (3, "cannot filter")] {
        assert_eq!(next(&mut s, at(now)), expected, "after {now} s");
    }
    assert_eq!(s.next_moment(), Some(at(7)));
    s.set_pod(pod("bad", cpu("1")), at(7));
    assert_eq!(next(&mut s, at(7)), "n", "it is mended");
}

#[test]
fn a_panic_while_room_is_made_in_thought_gives_everything_back() {
    let mut s = brittle_scheduler();
    for name in ["a", "b"] {
        let low = pod(name, cpu("1"));
        assert_eq!(place(&mut s, low.clone()), "n");
        s.set_pod(assigned(&low, "n"), at(0));
    }
    assert_eq!(place(&mut s, breaking("bad", "preempt")), "cannot preempt");
    let node = s.nodes().get("n").expect("there");
    assert_eq!((node.pods.len(), node.requested.milli_cpu), (2, 2000));
    assert_eq!(place(&mut s, pod("good", cpu("2"))), "n");
    assert_eq!(s.nodes().get("n").expect("there").requested.milli_cpu, 4000);
}

#[test]
fn a_panic_over_an_event_wakes_its_pod_and_the_event_counts() {
    let mut s = brittle_scheduler();
    let refused = place(&mut s, breaking("bad", "event"));
    assert!(refused.starts_with("0/1 nodes are available: 1 brittle."), "{refused}");
    s.set_node(node("more", json!({})), at(5));
    let again = next(&mut s, at(5));
    assert!(again.starts_with("0/2 nodes are available: 2 brittle."), "{again}");
    assert_eq!(s.nodes().len(), 2);
}

/// Whatever quantities and numbers objects name, every attempt ends with a decision.
#[test]
fn any_numbers_have_a_decision() {
    const AMOUNTS: [&str; 7] =
        ["0", "1", "1n", "9223372036854775807", "8Ei", "999999999999999999E", "1Gi"];
    check_seeds(|random| {
        let mut amount = || json!(*random.pick(&AMOUNTS));
        let mut s = scheduler([]);
        for n in 0..3 {
            let allocatable =
                json!({"cpu": amount(), "memory": amount(), "pods": amount(), "x.y/z": amount()});
            s.set_node(
                node(&format!("n{n}"), json!({"status": {"allocatable": allocatable}})),
                at(0),
            );
        }
        for n in 0..6 {
            let requests = json!({"cpu": amount(), "memory": amount(), "x.y/z": amount()});
            let big = [0, 1, i32::MAX];
            let (skew, domains) = (big[1 + n % 2], big[n % 3]);
            let priority = [i32::MIN, 0, i32::MAX][n % 3];
            let unless = ["DoNotSchedule", "ScheduleAnyway"][n % 2];
            let spec = json!({
                "priority": priority,
                "containers": [{"resources": {"requests": requests}}],
                "topologySpreadConstraints": [{"maxSkew": skew, "minDomains": domains,
                    "topologyKey": "kubernetes.io/hostname", "labelSelector": {},
                    "whenUnsatisfiable": unless}],
                "affinity": {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [
                    {"weight": i32::MAX, "preference": {"matchFields": [
                        {"key": "metadata.name", "operator": "In", "values": ["n1"]}]}}]}},
            });
            s.set_pod(pod(&format!("p{n}"), json!({"spec": spec})), at(0));
        }
        for second in 0..20 {
            while let Some(decision) = s.decide(at(second)) {
                assert!(!matches!(decision, Decision::Broken { .. }), "{decision:?}");
            }
        }
    });
}
