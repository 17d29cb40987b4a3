//! Random histories of a ReplicaSet: its user scales it, pods fail and are removed by others, the controller hears of them
//! late and starts anew, and its writes fail. It never makes a pod too many, and in the end there are as many as wanted.

use std::time::SystemTime;

use serde_json::{Value, json};
use skiff_client::testing::random::{self, Random};
use skiff_proto::{ObjectKey, Selector};

use super::plan::{Action, Observed, plan};
use crate::testing::{LatePods, entry};

struct World {
    wanted: usize,
    pods: LatePods,
    made: usize,
}

impl World {
    fn active(&self) -> usize {
        let is_active = |pod: &&Value| {
            pod["metadata"]["deletionTimestamp"].is_null() && pod["status"]["phase"] != "Failed"
        };
        self.pods.now.values().filter(is_active).count()
    }

    /// A pod starts, fails, is removed, or is gone.
    fn disturb(&mut self, random: &mut Random) {
        let names = self.pods.names();
        if names.is_empty() {
            return;
        }
        let name = random.pick(&names);
        let mut pod = self.pods.now[name].clone();
        if !pod["metadata"]["deletionTimestamp"].is_null() {
            return self.pods.change(name, None, false);
        }
        match (pod["status"]["phase"].as_str(), random.below(2)) {
            (Some("Pending"), _) => pod["status"]["phase"] = "Running".into(),
            (Some("Running"), 0) => pod["status"]["phase"] = "Failed".into(),
            _ => return self.pods.remove(name, false),
        }
        self.pods.change(name, Some(pod), false);
    }

    fn reconcile(&mut self, mut fails: impl FnMut() -> bool) {
        let set = entry(json!({"metadata": {"name": "web", "namespace": "shop", "uid": "set"},
                               "spec": {"replicas": self.wanted}}));
        let observed = Observed {
            set: &set,
            selector: &Selector::parse("app=web").expect("parses"),
            candidates: self.pods.known.values().cloned().collect(),
            settled: self.pods.settled(),
            now: SystemTime::UNIX_EPOCH,
        };
        for action in plan(observed, Vec::new).actions {
            match action {
                Action::Create(count) => self.create(count, &mut fails),
                Action::Delete(keys) => self.delete(&keys, &mut fails),
                other => panic!("nobody has touched labels or owners: {other:?}"),
            }
        }
    }

    fn create(&mut self, count: usize, fails: &mut dyn FnMut() -> bool) {
        for _ in 0..count {
            if fails() {
                continue;
            }
            assert!(self.active() < self.wanted, "a pod too many");
            self.made += 1;
            let name = format!("web-{}", self.made);
            let pod = json!({"status": {"phase": "Pending"}, "metadata": {
                "name": name, "namespace": "shop", "uid": name, "labels": {"app": "web"},
                "ownerReferences": [{"kind": "ReplicaSet", "name": "web", "uid": "set", "controller": true}]}});
            self.pods.create(&name, pod);
        }
    }

    /// A pod's uid is its name.
    fn delete(&mut self, keys: &[ObjectKey], fails: &mut dyn FnMut() -> bool) {
        let names: Vec<String> = keys.iter().map(|key| key.name.to_string()).collect();
        for name in names {
            if !self.pods.now.contains_key(&name) || fails() {
                continue;
            }
            self.pods.expect_deletion(&name);
            self.pods.remove(&name, true);
            let unheard = self.pods.news.iter().filter(|news| !news.own).count();
            assert!(self.active() + unheard >= self.wanted, "{name} was needed");
        }
    }
}

#[test]
fn never_a_pod_too_many_and_as_many_as_wanted_in_the_end() {
    random::check_seeds(|random| {
        let mut world = World { wanted: 3, pods: LatePods::of("ReplicaSet"), made: 0 };
        for _ in 0..60 {
            match random.below(20) {
                0 | 1 => world.wanted = random.below(6) as usize,
                2 => world.pods.restart(),
                3..=6 => world.disturb(random),
                7..=11 => world.reconcile(|| random.below(8) == 0),
                _ => drop(world.pods.hear()),
            }
        }
        while world.pods.hear().is_some() {}
        world.reconcile(|| false);
        assert_eq!(world.active(), world.wanted);
    });
}
