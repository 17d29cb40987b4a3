//! Chooses the pod to evict, in upstream's order and with upstream's message. Pure.

use std::sync::Arc;

use skiff_proto::Quantity;
use skiff_proto::model::Pod;
use skiff_proto::phrases::kubelet::NODE_LOW;

use super::tracker::Breach;
use crate::config::eviction::Resource;
use crate::pod::reference::find_container;
use crate::pod::resources::{request, total};

/// A running pod, and how much it uses of the scarce resource.
pub struct Candidate {
    pub pod: Arc<Pod>,
    pub usage: i64,
    /// By container name. Empty for inodes and PIDs.
    pub containers: Vec<(String, i64)>,
}

pub fn choose<'a>(breach: &Breach, candidates: &'a [Candidate]) -> Option<&'a Candidate> {
    let resource = breach.signal.resource();
    let minimum_usage = match resource {
        Resource::Memory | Resource::Pids => 0,
        Resource::Storage | Resource::Inodes => minimum_disk_usage(breach, candidates),
    };
    let eligible = candidates.iter().filter(|candidate| candidate.usage >= minimum_usage);
    eligible.min_by_key(|candidate| {
        let requested = request(&candidate.pod.spec, resource.name(), Quantity::value);
        let excess = candidate.usage.saturating_sub(requested);
        let is_within_request = resource != Resource::Pids && excess <= 0;
        (is_within_request, candidate.pod.spec.priority.unwrap_or(0), std::cmp::Reverse(excess))
    })
}

/// A disk is often full of data that no eviction frees: persistent volumes, or the host's own files.
/// Upstream then evicts every pod. Here, if evicting all pods would not end the pressure, a pod is
/// evicted only if it is a threat by itself: it uses more than is left, and a tenth of the threshold.
fn minimum_disk_usage(breach: &Breach, candidates: &[Candidate]) -> i64 {
    let goal = if breach.available < breach.threshold { breach.threshold } else { breach.target };
    let reclaimable = total(candidates.iter().map(|candidate| candidate.usage));
    if reclaimable >= goal.saturating_sub(breach.available) {
        return 0;
    }
    breach.available.max(breach.threshold / 10).max(1)
}

pub fn message(breach: &Breach, victim: &Candidate) -> String {
    let resource = breach.signal.resource();
    let name = resource.name();
    let mut message = format!(
        "{NODE_LOW}: {name}. Threshold quantity: {}, available: {}. ",
        resource.quantity(breach.threshold),
        resource.quantity(breach.available)
    );
    let none = Quantity::from_value(0);
    for (container, usage) in &victim.containers {
        let Some(spec) = find_container(&victim.pod, container) else { continue };
        let request = spec.resources.requests.get(name).unwrap_or(&none);
        if *usage > request.value() {
            message += &format!(
                "Container {container} was using {}, request is {request}, has larger consumption of {name}. ",
                resource.quantity(*usage)
            );
        }
    }
    message
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::config::eviction::Signal;
    use crate::pod::status::Waiting;
    use crate::pod::termination::{EVICTED, is_critical, is_disruption};

    /// Name, priority, request and usage.
    type Row = (&'static str, i32, i64, i64);

    fn candidate((name, priority, request, usage): Row) -> Candidate {
        let requests =
            json!({"memory": request.to_string(), "ephemeral-storage": request.to_string()});
        let pod = json!({"metadata": {"name": name}, "spec": {"priority": priority,
            "containers": [{"name": "c", "resources": {"requests": requests}}]}});
        let pod = Arc::new(serde_json::from_value(pod).expect("a pod"));
        Candidate { pod, usage, containers: vec![("c".into(), usage)] }
    }

    fn breach(signal: Signal, available: i64) -> Breach {
        Breach { signal, is_soft: false, is_new: true, available, threshold: 1000, target: 1000 }
    }

    /// The order of evictions while nothing becomes available.
    fn order(signal: Signal, available: i64, rows: &[Row]) -> Vec<String> {
        let mut left: Vec<Candidate> = rows.iter().copied().map(candidate).collect();
        let mut names = Vec::new();
        while let Some(victim) = choose(&breach(signal, available), &left) {
            let name = victim.pod.metadata.name.clone();
            left.retain(|candidate| candidate.pod.metadata.name != name);
            names.push(name);
        }
        names
    }

    const PODS: [Row; 4] = [
        ("within", -5, 900, 800),
        ("important", 9, 0, 700),
        ("over", 0, 500, 600),
        ("far", 0, 0, 200),
    ];

    #[test]
    fn pods_above_their_requests_go_first_then_low_priorities_then_large_users() {
        let by_request = ["far", "over", "important", "within"];
        assert_eq!(order(Signal::Memory, 0, &PODS), by_request);
        assert_eq!(order(Signal::NodeFs, 999, &PODS), by_request);
        // Neither can be requested.
        let by_priority = ["within", "over", "far", "important"];
        assert_eq!(order(Signal::Pids, 0, &PODS), by_priority);
        assert_eq!(order(Signal::NodeFsInodes, 999, &PODS), by_priority);
    }

    #[test]
    fn a_disk_that_others_filled_costs_only_the_pods_that_threaten_it() {
        let small = [("a", 0, 0, 20), ("b", 0, 0, 30)];
        assert!(order(Signal::NodeFs, 500, &small).is_empty());
        assert!(order(Signal::NodeFs, 0, &small).is_empty());
        assert_eq!(order(Signal::NodeFs, 200, &[small[0], ("writer", 9, 0, 300)]), ["writer"]);
    }

    #[test]
    fn the_message_names_containers_above_their_requests() {
        let text = |row| message(&breach(Signal::Memory, 7), &candidate(row));
        let start =
            "The node was low on resource: memory. Threshold quantity: 1000, available: 7. ";
        assert_eq!(text(("p", 0, 5, 5)), start);
        assert_eq!(
            text(("p", 0, 5, 2048)),
            format!(
                "{start}Container c was using 2Ki, request is 5, has larger consumption of memory. "
            )
        );
        assert!(is_disruption(&Waiting::new(EVICTED, start)));
    }

    #[test]
    fn critical_pods() {
        let check = |uid: &str, priority: i32| {
            let metadata =
                json!({"uid": uid, "annotations": {"kubernetes.io/config.source": "file"}});
            let pod = json!({"metadata": metadata, "spec": {"priority": priority}});
            is_critical(&serde_json::from_value(pod).expect("a pod"))
        };
        let from_the_api = "01234567-89ab-cdef-0123-456789abcdef";
        assert!(check(from_the_api, 2_000_000_000));
        assert!(check(&"a".repeat(32), 0), "a static pod");
        assert!(!check(from_the_api, 1_000_000_000), "the annotation alone does not count");
    }
}
