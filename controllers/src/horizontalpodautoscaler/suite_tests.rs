//! The autoscaler's decisions over simulated time, with a sync every 15 seconds. Real workloads are
//! scaled in `tests/e2e/tests/conformance/workloads.sh`, and custom metrics are tested with an adapter in
//! `tests/e2e/tests/workloads.rs`.

use std::time::{Duration, SystemTime};

use serde_json::{Value, json};
use skiff_proto::model::{HorizontalPodAutoscalerBehavior, Pod};

use super::behavior::{Bounds, History};
use super::replicas::{Question, Sample, Samples, Target, Tolerance, propose};
use super::total::{self, Goal};

const PERIOD: u64 = 15;
const MINUTE: u64 = 60;
/// What each container asks for, in thousandths.
const REQUEST: i64 = 500;

/// A load that needs so many pods, and what becomes of it.
enum Step {
    /// There are as many pods, after more than and less than so many seconds.
    Reaches(i32, u64, u64),
    /// There are so many pods, after more than and less than so many seconds, though more or less are needed.
    Passes(i32, i32, u64, u64),
    /// There are as many pods as before for so many seconds.
    Stays(i32, u64),
}
use Step::{Passes, Reaches, Stays};

struct Trial {
    resource: &'static str,
    container: &'static str,
    target: Target,
    bounds: Bounds,
    tolerance: Tolerance,
    behavior: Option<HorizontalPodAutoscalerBehavior>,
    replicas: i32,
    history: History,
    second: u64,
}

fn at(second: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000 + second)
}

fn trial(replicas: i32, least: i32, most: i32) -> Trial {
    Trial {
        resource: "cpu",
        container: "",
        target: Target::Utilization(20),
        bounds: Bounds { least, most },
        tolerance: Tolerance::default(),
        behavior: None,
        replicas,
        history: History::default(),
        second: 0,
    }
}

/// Rules that change nothing of the API server's defaults are empty.
fn behaving(replicas: i32, least: i32, most: i32, up: Value, down: Value) -> Trial {
    let percent = json!({"type": "Percent", "value": 100, "periodSeconds": 15});
    let pods = json!({"type": "Pods", "value": 4, "periodSeconds": 15});
    let mut rules = json!({
        "scaleUp": {"stabilizationWindowSeconds": 0, "selectPolicy": "Max", "policies": [percent, pods]},
        "scaleDown": {"selectPolicy": "Max", "policies": [percent]}});
    for (side, given) in [("scaleUp", up), ("scaleDown", down)] {
        for (key, value) in given.as_object().into_iter().flatten() {
            rules[side][key] = value.clone();
        }
    }
    let behavior = Some(serde_json::from_value(rules).expect("a behavior"));
    Trial { behavior, ..trial(replicas, least, most) }
}

fn window(minutes: u64) -> Value {
    json!({"stabilizationWindowSeconds": minutes * MINUTE})
}

/// So many pods, or percent of them, in a minute.
fn rate(kind: &str, value: i32, minutes: u64) -> Value {
    let policy = json!({"type": kind, "value": value, "periodSeconds": minutes * MINUTE});
    json!({"policies": [policy], "stabilizationWindowSeconds": 0})
}

impl Trial {
    /// Each with an application and an idle sidecar.
    fn pods(&self) -> Vec<Pod> {
        let amount = format!("{REQUEST}m");
        let container =
            |name| json!({"name": name, "resources": {"requests": {self.resource: amount}}});
        let containers = match self.container {
            "" => vec![container("app")],
            _ => vec![container("app"), container("sidecar")],
        };
        let pod = |number| {
            json!({"metadata": {"name": format!("p{number}")}, "spec": {"containers": containers},
                "status": {"phase": "Running", "startTime": "2020-01-01T00:00:00Z", "conditions": [
                    {"type": "Ready", "status": "True", "lastTransitionTime": "2020-01-01T00:00:00Z"}]}})
        };
        (0..self.replicas).map(|n| serde_json::from_value(pod(n)).expect("a pod")).collect()
    }

    /// Half a pod less than needs that many.
    fn load(&self, pods: i32) -> i64 {
        let each = match self.target {
            Target::Utilization(percent) => REQUEST * i64::from(percent) / 100,
            Target::Average(value) => value,
        };
        i64::from(pods) * each - each / 2
    }

    fn look(&mut self, needed: i32) {
        self.second += PERIOD;
        let now = at(self.second);
        self.history.begin(self.replicas, now);
        let value = self.load(needed) / i64::from(self.replicas);
        let sample = Sample { value, at: now, window: Duration::from_secs(PERIOD) };
        let pods = self.pods();
        let samples: Samples = pods.iter().map(|p| (p.metadata.name.clone(), sample)).collect();
        let asked = Question {
            resource: self.resource,
            container: self.container,
            target: self.target,
            current: self.replicas,
            tolerance: self.tolerance,
            now,
        };
        let wanted = propose(&asked, &pods, samples).expect("all pods are measured").replicas;
        self.settle(wanted, now);
    }

    fn settle(&mut self, wanted: i32, now: SystemTime) {
        let behavior = self.behavior.as_ref();
        let settled = self.history.settle(behavior, self.bounds, self.replicas, wanted, now);
        if settled.replicas != self.replicas {
            self.history.scaled(self.replicas, settled.replicas, now);
            self.replicas = settled.replicas;
        }
    }

    /// Looks at metrics from outside the cluster, each with its goal and its value, until there are so many pods;
    /// that takes more than so many seconds.
    #[track_caller]
    fn follows(&mut self, name: &str, metrics: &[(Goal, i64)], pods: i32, more_than: u64) {
        let begin = self.second;
        while self.replicas != pods && self.second - begin < more_than + 2 * MINUTE {
            self.second += PERIOD;
            let now = at(self.second);
            self.history.begin(self.replicas, now);
            let all = self.pods();
            let wanted = metrics.iter().map(|(goal, value)| {
                let of_one = total::propose(*goal, *value, self.replicas, self.tolerance, &all);
                of_one.expect("there are pods").0
            });
            let wanted = wanted.max().expect("a metric");
            self.settle(wanted, now);
        }
        let took = self.second - begin;
        assert_eq!(self.replicas, pods, "{name}: after {took} s");
        assert!(took > more_than, "{name}: {pods} pods after {took} s already");
    }

    #[track_caller]
    fn play(mut self, name: &str, steps: &[Step]) {
        for step in steps {
            let begin = self.second;
            let (needed, wanted, more_than, less_than) = match *step {
                Reaches(pods, more_than, less_than) => (pods, pods, more_than, less_than),
                Passes(needed, pods, more_than, less_than) => (needed, pods, more_than, less_than),
                Stays(needed, seconds) => {
                    let before = self.replicas;
                    while self.second - begin < seconds - PERIOD {
                        self.look(needed);
                        let took = self.second - begin;
                        assert_eq!(self.replicas, before, "{name}: after {took} s");
                    }
                    continue;
                }
            };
            while self.replicas != wanted && self.second - begin < less_than {
                self.look(needed);
            }
            let took = self.second - begin;
            assert_eq!(self.replicas, wanted, "{name}: after {took} s");
            assert!(took > more_than, "{name}: {wanted} pods after {took} s already");
        }
    }
}

const UP: &str = "grows in two steps";
const DOWN: &str = "shrinks in two steps";
const STABLE: &str = "with a steady period between them";
const USAGES: [(&str, Target); 2] =
    [("by utilization", Target::Utilization(20)), ("by average value", Target::Average(100))];

#[test]
fn of_processors_and_memory() {
    let up = [Reaches(3, 0, MINUTE), Reaches(5, 0, MINUTE)];
    let down = [Reaches(3, 0, 6 * MINUTE), Reaches(1, 0, 6 * MINUTE)];
    for resource in ["cpu", "memory"] {
        for (how, target) in USAGES {
            for (of, container) in [("Pod", ""), ("Container", "app")] {
                let name = format!("{resource}: Deployment ({of} metric) {UP} {how}");
                Trial { resource, container, target, ..trial(1, 1, 5) }.play(&name, &up);
            }
            let name = format!("{resource}: Deployment (Pod metric) {DOWN} {how}");
            Trial { resource, target, ..trial(5, 1, 5) }.play(&name, &down);
        }
    }
    for kind in ["ReplicaSet", "ReplicationController"] {
        trial(1, 1, 5).play(&format!("{kind} {UP}"), &up);
        trial(5, 1, 5).play(&format!("{kind} {DOWN}"), &down);
    }
    let stable = [Reaches(3, 0, MINUTE), Stays(3, 10 * MINUTE), Reaches(5, 0, MINUTE)];
    trial(1, 1, 5).play(&format!("ReplicationController {UP} {STABLE}"), &stable);
    let stable = [Reaches(3, 0, 6 * MINUTE), Stays(3, 10 * MINUTE), Reaches(1, 0, 6 * MINUTE)];
    trial(5, 1, 5).play(&format!("ReplicationController {DOWN} {STABLE}"), &stable);
    let two = [Reaches(2, 0, MINUTE)];
    trial(1, 1, 2).play("one pod is added", &two);
    trial(1, 1, 2).play("a custom resource gains a pod", &two);
    let one = [Reaches(1, 0, 6 * MINUTE)];
    trial(2, 1, 2).play("one pod is removed", &one);
    let of_container = || Trial { container: "app", ..trial(1, 1, 5) };
    let name = "a metric of one container";
    let busy = format!("{name} {UP} when that container is busy");
    of_container().play(&busy, &up);
    let idle = format!("{name} changes nothing while that container is idle");
    of_container().play(&idle, &[Stays(1, MINUTE)]);
}

#[test]
fn non_default_behavior() {
    let (free, disabled) = (|| json!({}), || json!({"selectPolicy": "Disabled"}));
    behaving(1, 1, 5, window(0), window(1)).play(
        "a one-minute window delays a scale-down",
        &[Reaches(3, 0, MINUTE), Reaches(2, MINUTE - PERIOD, 2 * MINUTE)],
    );
    behaving(2, 1, 10, window(3), window(0)).play(
        "a three-minute window delays a scale-up",
        &[Reaches(1, 0, MINUTE), Reaches(3, 3 * MINUTE - PERIOD, 4 * MINUTE)],
    );
    behaving(1, 1, 10, disabled(), free()).play("scaleUp is Disabled", &[Stays(8, 10 * MINUTE)]);
    behaving(3, 1, 10, free(), disabled()).play("scaleDown is Disabled", &[Stays(1, 10 * MINUTE)]);
    behaving(1, 1, 10, rate("Pods", 1, 1), free()).play(
        "a Pods policy paces a scale-up",
        &[Passes(3, 2, 0, MINUTE), Reaches(3, MINUTE - PERIOD, 2 * MINUTE)],
    );
    behaving(3, 1, 10, free(), rate("Pods", 1, 1)).play(
        "a Pods policy paces a scale-down",
        &[Passes(1, 2, 0, MINUTE), Reaches(1, MINUTE - PERIOD, 2 * MINUTE)],
    );
    behaving(2, 1, 10, rate("Percent", 50, 1), free()).play(
        "a Percent policy paces a scale-up",
        &[Passes(8, 3, 0, MINUTE), Passes(8, 5, MINUTE - PERIOD, 2 * MINUTE)],
    );
    behaving(7, 1, 10, free(), rate("Percent", 25, 1)).play(
        "a Percent policy paces a scale-down",
        &[Passes(1, 5, 0, MINUTE), Passes(1, 3, MINUTE - PERIOD, 2 * MINUTE)],
    );
    behaving(1, 1, 5, window(3), window(3)).play(
        "a window in each direction",
        &[Stays(3, 3 * MINUTE), Reaches(3, 0, MINUTE), Stays(2, 3 * MINUTE), Reaches(2, 0, MINUTE)],
    );
    behaving(2, 2, 5, rate("Pods", 1, 2), window(3)).play(
        "a Pods policy going up and a window going down",
        &[
            Passes(4, 3, 0, MINUTE),
            Stays(4, 2 * MINUTE),
            Reaches(4, 0, MINUTE),
            Stays(2, 3 * MINUTE),
            Reaches(2, 0, MINUTE),
        ],
    );
}

#[test]
fn configurable_tolerance() {
    let tolerance = Tolerance { down: 10.0, up: 10.0 };
    Trial { tolerance, ..trial(1, 1, 10) }
        .play("a wide tolerance absorbs the load", &[Stays(8, 10 * MINUTE)]);
}

#[test]
fn external_metrics() {
    let at_once = |most| behaving(1, 1, most, window(0), window(0));
    let name = "one metric rises and falls";
    let mut trial = at_once(3);
    trial.follows(name, &[(Goal::Value(50), 100)], 3, 0);
    trial.follows(name, &[(Goal::Value(50), 0)], 1, 0);

    let name = "the higher of two metrics decides";
    let mut trial = at_once(5);
    let queue = (Goal::Value(50), 0);
    trial.follows(name, &[queue, (Goal::Value(100), 500)], 5, 0);
    trial.follows(name, &[queue, (Goal::Value(100), 0)], 1, 0);

    let name = "the second metric takes over when the first falls";
    let mut trial = at_once(5);
    let (queue, requests) = (|n| (Goal::Average(50), n), |n| (Goal::Average(200), n));
    trial.follows(name, &[queue(100), requests(500)], 3, 0);
    trial.follows(name, &[queue(100), requests(100)], 2, 0);
    trial.follows(name, &[queue(0), requests(100)], 1, 0);

    let name = "a window delays the scale-down";
    let mut trial = behaving(1, 1, 5, window(0), window(1));
    trial.follows(name, &[(Goal::Value(20), 100)], 5, 0);
    trial.follows(name, &[(Goal::Value(20), 0)], 1, MINUTE - PERIOD);

    let name = "a Pods policy paces the scale-up";
    let mut trial = behaving(1, 1, 5, rate("Pods", 1, 1), json!({}));
    trial.follows(name, &[(Goal::Value(20), 100)], 2, 0);
    trial.follows(name, &[(Goal::Value(20), 100)], 3, MINUTE - PERIOD);
}
