//! Which pods go first when there are too many: upstream's `ActivePodsWithRanks`, but as a
//! key, not a comparator. Upstream lets the uid decide where two ages are alike, before
//! restarts and creation are looked at, and skips that rule for ages that are equal: no total
//! order, which Go's sort bears and Rust's ends in a panic. Here alike ages count as equal, and
//! the uid decides last. Pure.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::time::SystemTime;

use skiff_proto::Timestamp;

use crate::caches::pod::{Phase, Pod, is_active};

/// Sorts so that the pods to remove first come first. `related` are the pods of all sets
/// with the same controller: a node that has several of them is relieved first.
pub fn first_to_go(mut pods: Vec<Pod>, related: &[Pod], now: SystemTime) -> Vec<Pod> {
    let mut per_node: HashMap<&str, usize> = HashMap::new();
    for pod in related.iter().filter(|pod| is_active(pod)) {
        *per_node.entry(&pod.value.node_name).or_default() += 1;
    }
    let neighbours = |pod: &Pod| per_node.get(&*pod.value.node_name).copied().unwrap_or(0);
    pods.sort_by_cached_key(|pod| Rank::of(pod, neighbours(pod), now));
    pods
}

/// The fields in the order in which they count; the least goes first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    assigned: bool,
    progress: u8,
    ready: bool,
    deletion_cost: i32,
    neighbours: Reverse<usize>,
    ready_for: Age,
    restarts: Reverse<i32>,
    created_for: Age,
    /// Distinct, so that the order is the same whatever it starts from.
    uid: String,
}

impl Rank {
    fn of(pod: &Pod, neighbours: usize, now: SystemTime) -> Self {
        let view = &pod.value;
        let ready_since = view.ready_since.filter(|_| view.ready);
        Self {
            assigned: !view.node_name.is_empty(),
            progress: progress(view.phase),
            ready: view.ready,
            deletion_cost: view.deletion_cost,
            neighbours: Reverse(neighbours),
            ready_for: Age::of(ready_since, now),
            restarts: Reverse(view.restarts),
            created_for: Age::of(pod.object.index.metadata.creation_timestamp, now),
            uid: pod.object.uid().to_owned(),
        }
    }
}

fn progress(phase: Phase) -> u8 {
    match phase {
        Phase::Pending => 0,
        Phase::Unknown => 1,
        Phase::Running | Phase::Succeeded | Phase::Failed => 2,
    }
}

/// Newer goes first, but ages of the same order of magnitude count as equal: otherwise a
/// scale-down would always undo the last scale-up. One that is not known counts as newest.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Age {
    Unknown,
    None,
    /// The binary logarithm of the nanoseconds.
    Magnitude(u32),
}

impl Age {
    fn of(since: Option<Timestamp>, now: SystemTime) -> Self {
        let Some(since) = since else { return Self::Unknown };
        since.elapsed_at(now).as_nanos().checked_ilog2().map_or(Self::None, Self::Magnitude)
    }
}

#[cfg(test)]
mod tests {
    use std::cmp::Ordering;

    use super::*;
    use crate::testing::pod;
    use serde_json::{Value, json};
    use skiff_client::testing::random::{self, Random};

    const NOW: i64 = 1_704_067_200;

    fn at(ago: i64) -> String {
        Timestamp::from_unix(NOW - ago).expect("valid").to_string()
    }

    fn running(name: &str, patch: Value) -> Pod {
        let mut json = json!({
            "metadata": {"name": name, "uid": name, "creationTimestamp": at(1000)},
            "spec": {"nodeName": format!("node-{name}")},
            "status": {"phase": "Running", "conditions": [
                {"type": "Ready", "status": "True", "lastTransitionTime": at(1000)}]}
        });
        merge(&mut json, &patch);
        pod(json)
    }

    fn merge(into: &mut Value, patch: &Value) {
        match (into, patch) {
            (Value::Object(into), Value::Object(patch)) => {
                for (key, value) in patch {
                    merge(into.entry(key).or_insert(Value::Null), value);
                }
            }
            (into, patch) => *into = patch.clone(),
        }
    }

    /// The first of the two goes first, whatever the order they come in.
    #[track_caller]
    fn check(what: &str, first: &Pod, second: &Pod, related: &[Pod]) {
        let now = Timestamp::from_unix(NOW).expect("valid").system_time();
        for pods in [vec![first.clone(), second.clone()], vec![second.clone(), first.clone()]] {
            let order = first_to_go(pods, related, now);
            assert_eq!(order[0].object.name(), first.object.name(), "{what}");
        }
    }

    #[test]
    fn every_rule_of_the_ranking() {
        let plain = running("z", json!({}));
        let ready = |ago: i64| json!({"status": {"conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": at(ago)}]}});
        for (what, patch) in [
            ("unassigned before assigned", json!({"spec": {"nodeName": ""}})),
            ("pending before running", json!({"status": {"phase": "Pending"}})),
            ("unknown before running", json!({"status": {"phase": "Unknown"}})),
            ("not ready before ready", json!({"status": {"conditions": []}})),
            (
                "low deletion cost first",
                json!({"metadata": {"annotations": {"controller.kubernetes.io/pod-deletion-cost": "-1"}}}),
            ),
            ("ready for less time first", ready(10)),
            (
                "more restarts first",
                json!({"status": {"containerStatuses": [{"restartCount": 2}]}}),
            ),
            ("younger first", json!({"metadata": {"creationTimestamp": at(10)}})),
            (
                "alike ages: by uid",
                json!({"metadata": {"uid": "a", "creationTimestamp": at(1001)}}),
            ),
        ] {
            check(what, &running("y", patch), &plain, &[]);
        }
    }

    #[test]
    fn earlier_rules_win() {
        let costly = running(
            "a",
            json!({"status": {"phase": "Pending"}, "metadata": {"annotations": {"controller.kubernetes.io/pod-deletion-cost": "100"}}}),
        );
        check("phase before cost", &costly, &running("b", json!({})), &[]);
        let cheap_and_old = running(
            "c",
            json!({"metadata": {"creationTimestamp": at(90000), "annotations": {"controller.kubernetes.io/pod-deletion-cost": "-5"}}}),
        );
        check("cost before age", &cheap_and_old, &running("d", json!({})), &[]);
    }

    #[test]
    fn a_crowded_node_is_relieved() {
        let alone = running("alone", json!({}));
        let crowded = running("crowded", json!({}));
        let neighbour = running("neighbour", json!({"spec": {"nodeName": "node-crowded"}}));
        let related = [alone.clone(), crowded.clone(), neighbour];
        check("doubled up first", &crowded, &alone, &related);
    }

    /// A pod that is mostly like the others, so that the later rules are asked as well, with
    /// times that are equal, missing, ahead of the clock, and several of one magnitude.
    fn random(random: &mut Random, number: usize) -> Pod {
        let times = [None, Some(-5), Some(0), Some(1000), Some(1001), Some(1009), Some(9000)];
        let mut mostly = |usual: &str, others: &[&str]| match random.below(8) {
            0 => (*random.pick(others)).to_owned(),
            _ => usual.to_owned(),
        };
        let node = mostly("n1", &["", "n2"]);
        let phase = mostly("Running", &["Pending", "Unknown"]);
        let ready = mostly("True", &["False"]);
        let cost = mostly("0", &["-3", "7"]);
        let uid = format!("{}{number}", random.pick(&["a", "b", "c"]));
        let mut json = json!({
            "metadata": {"name": format!("p{number}"), "uid": uid,
                "annotations": {"controller.kubernetes.io/pod-deletion-cost": cost}},
            "spec": {"nodeName": node},
            "status": {"phase": phase, "conditions": [{"type": "Ready", "status": ready}],
                "containerStatuses": [{"restartCount": random.below(3)}]}
        });
        if let Some(ago) = random.pick(&times) {
            json["metadata"]["creationTimestamp"] = at(*ago).into();
        }
        if let Some(ago) = random.pick(&times) {
            json["status"]["conditions"][0]["lastTransitionTime"] = at(*ago).into();
        }
        pod(json)
    }

    fn now() -> SystemTime {
        Timestamp::from_unix(NOW).expect("valid").system_time()
    }

    #[test]
    fn the_order_is_total() {
        random::check_seeds(|random| {
            let pods: Vec<Pod> = (0..3).map(|n| self::random(random, n)).collect();
            let rank = |pod: &Pod| Rank::of(pod, pod.value.restarts as usize % 2, now());
            random::check_order(&pods, |a, b| rank(a).cmp(&rank(b)));
        });
    }

    /// Scaled up again and again and then down: as many as make the sort look at its order.
    #[test]
    fn the_same_go_whatever_order_they_come_in() {
        random::check_seeds(|random| {
            let count = 2 + random.below(60) as usize;
            let mut pods: Vec<Pod> = (0..count).map(|n| self::random(random, n)).collect();
            let names = |pods: &[Pod]| -> Vec<String> {
                pods.iter().map(|pod| pod.object.name().to_owned()).collect()
            };
            let related = pods.clone();
            let first = names(&first_to_go(pods.clone(), &related, now()));
            random.shuffle(&mut pods);
            assert_eq!(names(&first_to_go(pods, &related, now())), first);
        });
    }

    /// What upstream says of two pods, and whether their uids have decided.
    fn upstreams(a: &Pod, b: &Pod) -> (Ordering, bool) {
        let age = |a_since: Option<Timestamp>, b_since: Option<Timestamp>| {
            let order = Age::of(a_since, now()).cmp(&Age::of(b_since, now()));
            let alike = a_since != b_since && order == Ordering::Equal;
            if alike { (a.object.uid().cmp(b.object.uid()), true) } else { (order, false) }
        };
        let (first, second) = (&a.value, &b.value);
        let before = (!first.node_name.is_empty())
            .cmp(&!second.node_name.is_empty())
            .then(progress(first.phase).cmp(&progress(second.phase)))
            .then(first.ready.cmp(&second.ready))
            .then(first.deletion_cost.cmp(&second.deletion_cost));
        if before != Ordering::Equal {
            return (before, false);
        }
        let ready = match first.ready && second.ready {
            true => age(first.ready_since, second.ready_since),
            false => (Ordering::Equal, false),
        };
        let restarts = (second.restarts.cmp(&first.restarts), false);
        let created = |pod: &Pod| pod.object.index.metadata.creation_timestamp;
        let steps = [ready, restarts, age(created(a), created(b))];
        let decided = steps.into_iter().find(|(order, _)| *order != Ordering::Equal);
        decided.unwrap_or((Ordering::Equal, false))
    }

    #[test]
    fn whatever_upstream_decides_by_more_than_uids_is_decided_alike() {
        random::check_seeds(|random| {
            let (a, b) = (self::random(random, 0), self::random(random, 1));
            let rank = |pod: &Pod| Rank::of(pod, 0, now());
            if let (order @ (Ordering::Less | Ordering::Greater), false) = upstreams(&a, &b) {
                assert_eq!(rank(&a).cmp(&rank(&b)), order, "{a:?}\n{b:?}");
            }
        });
    }

    #[test]
    fn upstreams_own_comparator_is_found_out() {
        let found = skiff_kit::panics::catch(|| {
            random::check_seeds(|random| {
                let pods: Vec<Pod> = (0..3).map(|n| self::random(random, n)).collect();
                random::check_order(&pods, |a, b| upstreams(a, b).0);
            });
        });
        assert!(found.expect_err("it is no order").message.contains("not transitive"));
    }
}
