//! Random histories of a budget: pods come, fail and are evicted, the user changes the budget, and the controller hears of
//! pods and of the budget late and starts anew. No eviction takes the pods below the budget, but for failures that the
//! status could not show yet.
//!
//! The API server's half is restated in `ask`; `lib/kinds/src/eviction.rs` has the real one, with its own tests. As upstream,
//! the promise does not cover a pod that is made, gets ready and is evicted before the controller has heard of it at all.

use std::collections::{BTreeSet, VecDeque};
use std::time::{Duration, SystemTime};

use serde_json::{Value, json};
use skiff_client::cache::Entry;
use skiff_client::testing::random::{self, Random};
use skiff_proto::Timestamp;
use skiff_proto::model::PodDisruptionBudget;

use super::plan::{needs_scale, observed};
use crate::caches::pod::Pod;
use crate::testing::{LatePods, entry};

const REPLICAS: usize = 5;

struct World {
    /// As the server has it.
    budget: Value,
    /// The controller's cache has the first; the others are versions it has not heard of yet.
    versions: VecDeque<Value>,
    /// How many pods the budget's spec asks for.
    needed: usize,
    pods: LatePods,
    made: usize,
    /// Evictions that were granted and whose delete has not happened yet.
    granted: BTreeSet<String>,
    /// Failures of pods that the controller had not heard of when it last wrote the status.
    unnoticed: usize,
    evictions: usize,
    now: SystemTime,
}

impl World {
    fn new(random: &mut Random) -> Self {
        let mut world = Self {
            budget: json!({"metadata": {"name": "web", "generation": 0}, "status": {}}),
            versions: VecDeque::new(),
            needed: 0,
            pods: LatePods::of("ReplicaSet"),
            made: 0,
            granted: BTreeSet::new(),
            unnoticed: 0,
            evictions: 0,
            now: SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000),
        };
        world.edit(random);
        world.heal();
        world
    }

    fn store(&mut self) {
        let version = self.budget["metadata"]["resourceVersion"].as_str().unwrap_or("0");
        let next = version.parse::<u64>().expect("a number") + 1;
        self.budget["metadata"]["resourceVersion"] = next.to_string().into();
        self.versions.push_back(self.budget.clone());
    }

    fn edit(&mut self, random: &mut Random) {
        let specs = [
            (json!({"minAvailable": 2}), 2),
            (json!({"minAvailable": 4}), 4),
            (json!({"minAvailable": "50%"}), 3),
            (json!({"maxUnavailable": 1}), 4),
            (json!({"maxUnavailable": "30%"}), 3),
            (json!({"maxUnavailable": 0}), 5),
        ];
        (self.budget["spec"], self.needed) = random.pick(&specs).clone();
        let generation = &mut self.budget["metadata"]["generation"];
        *generation = (generation.as_i64().expect("a number") + 1).into();
        self.store();
    }

    /// The ReplicaSet makes up for a pod that goes.
    fn replace(&mut self) {
        if self.pods.now.values().filter(|pod| !is_going(pod)).count() < REPLICAS {
            self.made += 1;
            let name = format!("web-{}", self.made);
            let pod =
                json!({"metadata": {"name": name, "uid": name}, "status": {"phase": "Running"}});
            self.pods.change(&name, Some(pod), true);
        }
    }

    fn kubelet(&mut self, name: &str) {
        let mut pod = self.pods.now[name].clone();
        if is_going(&pod) {
            self.pods.change(name, None, true);
        } else if !serves(&pod) {
            pod["status"]["conditions"] = json!([{"type": "Ready", "status": "True"}]);
            self.pods.change(name, Some(pod), true);
        }
    }

    /// These are the only changes that are not marked as `own`.
    fn fail(&mut self, random: &mut Random, name: &str) {
        let mut pod = self.pods.now[name].clone();
        if serves(&pod) {
            pod["status"]["conditions"] = json!([]);
            self.pods.change(name, (random.below(2) == 0).then_some(pod), false);
            self.unnoticed += 1;
        }
    }

    /// The first step of an eviction: one disruption is taken off the budget.
    fn ask(&mut self, name: &str) {
        let status = &mut self.budget["status"].clone();
        let allowed = status["disruptionsAllowed"].as_i64().unwrap_or(0);
        let is_current = status["observedGeneration"] == self.budget["metadata"]["generation"];
        let is_known = self.pods.known.contains_key(name);
        if !serves(&self.pods.now[name]) || !is_known || !is_current || allowed == 0 {
            return;
        }
        status["disruptionsAllowed"] = (allowed - 1).into();
        status["disruptedPods"][name] = json!(Timestamp::seconds(self.now));
        self.budget["status"] = status.take();
        self.store();
        self.granted.insert(name.to_owned());
        self.evictions += 1;
        let stays = |(name, pod): &(&String, &Value)| serves(pod) && !self.granted.contains(*name);
        let left = self.pods.now.iter().filter(stays).count();
        assert!(left + self.unnoticed >= self.needed, "{name} leaves {left}: {:#}", self.budget);
    }

    /// The second step, which may fail.
    fn delete(&mut self, random: &mut Random) {
        if let Some(name) = self.granted.pop_first().filter(|_| random.below(6) > 0) {
            self.pods.remove(&name, true);
        }
    }

    fn reconcile(&mut self) {
        let budget: Entry<PodDisruptionBudget> = entry(self.versions[0].clone());
        let pods: Vec<Pod> = self.pods.known.values().cloned().collect();
        let expected = if needs_scale(&budget.value) { REPLICAS } else { pods.len() };
        let (status, _) = observed(&budget, &pods, expected as i32, self.now);
        // A write over an older version is a conflict.
        if self.versions.len() == 1 {
            self.unnoticed = self.pods.news.iter().filter(|news| !news.own).count();
            if status != budget.value.status {
                self.budget["status"] = json!(status);
                self.store();
            }
        }
    }

    fn restart(&mut self) {
        self.pods.restart();
        self.versions = VecDeque::from([self.budget.clone()]);
    }

    /// Minutes pass: requests have ended, all pods serve, and the controller has heard of it.
    fn heal(&mut self) {
        self.now += Duration::from_secs(121);
        self.granted.clear();
        (0..REPLICAS).for_each(|_| self.replace());
        self.pods.names().iter().for_each(|name| self.kubelet(name));
        self.restart();
        self.reconcile();
    }
}

fn is_going(pod: &Value) -> bool {
    !pod["metadata"]["deletionTimestamp"].is_null()
}

fn serves(pod: &Value) -> bool {
    !is_going(pod) && pod["status"]["conditions"][0]["status"] == "True"
}

#[test]
fn no_eviction_goes_below_the_budget_and_all_is_allowed_again_in_the_end() {
    let mut evictions = 0;
    random::check_seeds(|random| {
        let mut world = World::new(random);
        for _ in 0..100 {
            let names = world.pods.names();
            let name = (!names.is_empty()).then(|| random.pick(&names));
            match (random.below(40), name) {
                (0, _) => world.edit(random),
                (1, _) => world.restart(),
                (2, Some(name)) => world.fail(random, name),
                (3..=9, Some(name)) => world.ask(name),
                (10..=12, _) => world.delete(random),
                (13..=18, Some(name)) => world.kubelet(name),
                (19..=23, _) => drop(world.pods.hear()),
                (24..=30, _) if world.versions.len() > 1 => drop(world.versions.pop_front()),
                (31..=33, _) => world.replace(),
                _ => world.reconcile(),
            }
        }
        world.heal();
        let status = &world.budget["status"];
        assert_eq!(status["disruptionsAllowed"], REPLICAS - world.needed, "{:#}", world.budget);
        assert!(status["disruptedPods"].is_null(), "{status}");
        evictions += world.evictions;
    });
    assert!(evictions > 500, "the histories are too tame: {evictions} evictions");
}
