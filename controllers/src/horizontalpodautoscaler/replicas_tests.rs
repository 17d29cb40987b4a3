//! How many pods a metric asks for, in exact cases.

use std::time::{Duration, SystemTime};

use serde_json::{Value, json};
use skiff_proto::Timestamp;
use skiff_proto::model::Pod;

use super::replicas::{Proposal, Question, Sample, Samples, Target, Tolerance, propose};

fn noon() -> SystemTime {
    Timestamp::parse("2024-05-01T12:00:00Z").expect("a time").system_time()
}

/// `R` ready, `U` never ready, `H` just started and ready, `P` pending, `F` failed, `S` succeeded,
/// `D` being deleted.
fn pod(at: usize, state: char, request: i64) -> Pod {
    let (phase, started, ready, since) = match state {
        'U' => ("Running", "10:00:00", "False", "10:00:00"),
        'H' => ("Running", "11:59:30", "True", "11:59:50"),
        'P' => ("Pending", "11:59:00", "False", "11:59:00"),
        'F' => ("Failed", "10:00:00", "False", "11:00:00"),
        'S' => ("Succeeded", "10:00:00", "False", "11:00:00"),
        _ => ("Running", "10:00:00", "True", "10:00:05"),
    };
    let time = |of: &str| format!("2024-05-01T{of}Z");
    let mut pod = json!({
        "metadata": {"name": format!("p{at}")},
        "spec": {"containers": [
            {"name": "c", "resources": {"requests": {"cpu": format!("{request}m")}}}]},
        "status": {"phase": phase, "startTime": time(started), "conditions": [
            {"type": "Ready", "status": ready, "lastTransitionTime": time(since)}]}});
    if state == 'D' {
        pod["metadata"]["deletionTimestamp"] = time("12:00:10").into();
    }
    serde_json::from_value(pod).expect("a pod")
}

/// Of the first pods; the others are not measured.
fn samples(values: &[i64]) -> Samples {
    let sample = |value| Sample { value, at: noon(), window: Duration::from_secs(60) };
    values.iter().enumerate().map(|(n, value)| (format!("p{n}"), sample(*value))).collect()
}

fn asked(target: Target, current: i32) -> Question<'static> {
    let tolerance = Tolerance::default();
    Question { resource: "cpu", container: "", target, current, tolerance, now: noon() }
}

fn answer(target: Target, current: i32, pods: &[Pod], used: &[i64]) -> Result<Proposal, String> {
    propose(&asked(target, current), pods, samples(used))
}

struct Case {
    name: &'static str,
    current: i32,
    /// Each requests a core.
    pods: &'static str,
    used: &'static [i64],
    target: i32,
    /// Pods, and how many percent they use now.
    expect: (i32, i32),
}

#[rustfmt::skip]
const CASES: &[Case] = &[
    // 72% of a 40% target on 4 pods: 7.2, rounded up.
    Case { name: "scale up", current: 4, pods: "RRRR", used: &[640, 810, 700, 730], target: 40, expect: (8, 72) },
    // 18% of a 60% target on 7 pods: 2.1, rounded up.
    Case { name: "scale down", current: 7, pods: "RRRRRRR", used: &[120, 240, 180, 150, 210, 170, 190], target: 60, expect: (3, 18) },
    Case { name: "within the tolerance", current: 5, pods: "RRRRR", used: &[830, 870, 850, 860, 840], target: 80, expect: (5, 85) },
    Case { name: "usage above the request", current: 2, pods: "RR", used: &[2600, 3100], target: 75, expect: (8, 285) },
    Case { name: "samples of other pods are ignored", current: 2, pods: "RR", used: &[880, 920, 10, 10, 10], target: 40, expect: (5, 90) },
    // Only the two running pods count: 90% of 40% on 2 pods is 4.5.
    Case { name: "failed pods are ignored", current: 3, pods: "RRF", used: &[880, 920], target: 40, expect: (5, 90) },
    Case { name: "succeeded pods are ignored", current: 3, pods: "SRR", used: &[5, 880, 920], target: 40, expect: (5, 90) },
    Case { name: "terminating pods are ignored", current: 3, pods: "RDR", used: &[880, 60, 920], target: 40, expect: (5, 90) },
    // For a scale-up, pods that are not ready or have no sample count as idle.
    Case { name: "scale up with an unready pod", current: 4, pods: "RRRU", used: &[840, 900, 960, 990], target: 40, expect: (7, 90) },
    Case { name: "scale up with a pod that just started", current: 4, pods: "RHRR", used: &[840, 990, 900, 960], target: 40, expect: (7, 90) },
    Case { name: "scale up with a pending pod", current: 4, pods: "RRRP", used: &[840, 900, 960], target: 40, expect: (7, 90) },
    Case { name: "scale up with a missing sample", current: 4, pods: "RRRR", used: &[840, 900, 960], target: 40, expect: (7, 90) },
    Case { name: "scale up with an unready pod and a missing sample", current: 4, pods: "RURR", used: &[1300, 20, 1400], target: 40, expect: (7, 135) },
    Case { name: "unready pods bring the average within the tolerance", current: 4, pods: "RRUU", used: &[820, 860, 900, 900], target: 40, expect: (4, 84) },
    Case { name: "a pending pod brings the average within the tolerance", current: 5, pods: "RRRRP", used: &[510, 530, 520, 520], target: 40, expect: (5, 52) },
    Case { name: "a missing sample brings the average within the tolerance", current: 3, pods: "RRR", used: &[930, 950], target: 60, expect: (3, 94) },
    Case { name: "idle pods would turn a scale-up into a scale-down", current: 5, pods: "RRUUU", used: &[580, 620, 700, 700, 700], target: 40, expect: (5, 60) },
    // For a scale-down, unready pods are left out, and a pod without a sample counts as using
    // its whole request, or the target if that is higher.
    Case { name: "scale down with unready pods", current: 6, pods: "URRRRU", used: &[900, 190, 210, 220, 180, 900], target: 60, expect: (2, 20) },
    Case { name: "scale down with a missing sample", current: 6, pods: "RRRRRR", used: &[90, 110, 100, 80, 120], target: 60, expect: (3, 10) },
    Case { name: "scale down with an unready pod and a missing sample", current: 6, pods: "RRRRUR", used: &[140, 160, 150, 150, 700], target: 60, expect: (3, 15) },
    Case { name: "scale down with a missing sample and a target above 100%", current: 5, pods: "RRRRR", used: &[600, 700, 500, 600], target: 220, expect: (3, 60) },
    Case { name: "a missing sample brings a low average within the tolerance", current: 3, pods: "RRR", used: &[580, 620], target: 75, expect: (3, 60) },
    Case { name: "a missing sample would turn a scale-down into a scale-up", current: 3, pods: "RRRR", used: &[330, 350, 340], target: 40, expect: (3, 34) },
    Case { name: "a missing sample changes nothing at the target", current: 4, pods: "RRRR", used: &[640, 650, 660], target: 65, expect: (4, 65) },
    Case { name: "surge pods of a rollout do not cause a scale-up at low load", current: 3, pods: "RRRRR", used: &[450, 450, 450, 450], target: 70, expect: (3, 45) },
];

#[test]
fn replicas_follow_utilization_and_the_state_of_each_pod() {
    for Case { name, current, pods, used, target, expect } in CASES {
        let pods: Vec<Pod> =
            pods.chars().enumerate().map(|(at, state)| pod(at, state, 1000)).collect();
        let answer = answer(Target::Utilization(*target), *current, &pods, used);
        let answer = answer.map(|proposal| (proposal.replicas, proposal.utilization));
        assert_eq!(answer, Ok((expect.0, Some(expect.1))), "{name}");
    }
}

fn ready(count: usize, request: i64) -> Vec<Pod> {
    (0..count).map(|at| pod(at, 'R', request)).collect()
}

#[test]
fn as_many_as_bring_each_to_its_target() {
    for target in [Target::Utilization(100), Target::Average(100)] {
        let replicas = |count: usize, used: i64| {
            let current = i32::try_from(count).expect("few");
            let answer = answer(target, current, &ready(count, 100), &vec![used; count]);
            answer.map(|proposal| proposal.replicas)
        };
        assert_eq!(replicas(2, 300), Ok(6));
        assert_eq!(replicas(6, 50), Ok(3));
        assert_eq!(replicas(3, 109), Ok(3), "near enough");
        assert_eq!(replicas(3, 111), Ok(4));
    }
}

#[test]
fn a_tolerance_has_two_sides() {
    let tolerance = Tolerance { down: 0.0, up: 0.5 };
    let replicas = |used: i64| {
        let asked = Question { tolerance, ..asked(Target::Average(100), 10) };
        propose(&asked, &ready(10, 100), samples(&[used; 10])).map(|proposal| proposal.replicas)
    };
    assert_eq!((replicas(149), replicas(151)), (Ok(10), Ok(16)));
    assert_eq!((replicas(100), replicas(89)), (Ok(10), Ok(9)));
}

#[test]
fn a_pod_requests_what_it_says_as_a_whole_or_its_containers_together() {
    let utilization = |spec: Value, container: &str| {
        let mut pod = pod(0, 'R', 1);
        pod.spec = serde_json::from_value(spec).expect("a spec");
        let asked = Question { container, ..asked(Target::Utilization(100), 1) };
        propose(&asked, &[pod], samples(&[500])).map(|proposal| proposal.utilization)
    };
    let container =
        |name: &str, cpu: &str| json!({"name": name, "resources": {"requests": {"cpu": cpu}}});
    let mut sidecar = container("s", "250m");
    sidecar["restartPolicy"] = "Always".into();
    let mut spec = json!({"containers": [container("a", "250m"), container("b", "500m")],
                          "initContainers": [container("i", "4"), sidecar]});
    assert_eq!(utilization(spec.clone(), ""), Ok(Some(50)));
    assert_eq!(utilization(spec.clone(), "a"), Ok(Some(200)));
    assert_eq!(utilization(spec.clone(), "x"), Err("container x not found in Pod p0".to_owned()));
    spec["resources"] = json!({"requests": {"cpu": "2"}});
    assert_eq!(utilization(spec.clone(), ""), Ok(Some(25)));
    assert_eq!(utilization(spec, "b"), Ok(Some(100)));
    let silent = json!({"containers": [container("a", "1"), {"name": "b"}]});
    let why = "missing request for cpu in container b of Pod p0";
    assert_eq!(utilization(silent, ""), Err(why.to_owned()));
}

#[test]
fn a_pod_that_has_terminated_needs_no_request() {
    for state in ['S', 'F', 'D'] {
        let mut pods = [pod(0, 'R', 100), pod(1, state, 100)];
        pods[1].spec.containers[0].resources.requests.clear();
        let proposal = answer(Target::Utilization(50), 1, &pods, &[100]);
        assert_eq!(proposal.map(|proposal| proposal.replicas), Ok(2));
    }
}

#[test]
fn what_cannot_be_computed_is_told() {
    let why = |pods: &[Pod], used: &[i64]| {
        answer(Target::Utilization(100), 1, pods, used).expect_err("no answer")
    };
    assert_eq!(why(&[], &[]), "no pods returned by selector while calculating replica count");
    let unready = "did not receive metrics for targeted pods (pods might be unready)";
    assert_eq!(why(&ready(1, 100), &[]), unready);
    assert_eq!(why(&[pod(0, 'U', 100)], &[50]), unready);
}
