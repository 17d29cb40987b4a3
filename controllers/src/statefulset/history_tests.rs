//! Random histories of a set: its user changes it, pods fail and are removed by others, the
//! controller hears of everything late and starts anew, and its writes fail. Whatever happens, it
//! keeps the order as far as it can know it, and in the end all is as it is wanted.

use std::time::{Duration, SystemTime};

use serde_json::{Value, json};
use skiff_client::cache::Entry;
use skiff_client::testing::random::{self, Random};
use skiff_proto::model::StatefulSet;
use skiff_proto::{ObjectKey, Selector};

use super::plan::{Action, NewMember, Observed, Revisions, plan};
use super::pod::{new_member, ordinal, revision};
use crate::testing::{LatePods, entry};

struct World {
    set: Value,
    /// Counts the templates: their revisions are `db-1`, `db-2`, ...
    version: usize,
    pods: LatePods,
    uids: usize,
}

impl World {
    fn new(random: &mut Random) -> Self {
        let policy = random.pick(&["OrderedReady", "OrderedReady", "Parallel"]);
        let strategy = match random.below(3) {
            0 => json!({"type": "RollingUpdate"}),
            unavailable => json!({"type": "RollingUpdate",
                                  "rollingUpdate": {"partition": 0, "maxUnavailable": unavailable}}),
        };
        let set = json!({
            "apiVersion": "apps/v1", "kind": "StatefulSet",
            "metadata": {"name": "db", "namespace": "shop", "uid": "set"},
            "spec": {"replicas": random.below(5), "podManagementPolicy": policy,
                     "selector": {"matchLabels": {"app": "db"}}, "updateStrategy": strategy},
        });
        Self { set, version: 1, pods: LatePods::of("StatefulSet"), uids: 0 }
    }

    /// A pod takes its next step: it starts, becomes ready, or ends.
    fn kubelet(&mut self, name: &str) {
        let Some(mut pod) = self.pods.now.get(name).cloned() else { return };
        if !pod["metadata"]["deletionTimestamp"].is_null() {
            return self.pods.change(name, None, false);
        }
        match pod["status"]["phase"].as_str() {
            Some("Failed") => return,
            Some("Running") if is_ready(&pod) => return,
            Some("Running") => {
                pod["status"]["conditions"] = json!([{"type": "Ready", "status": "True"}]);
            }
            _ => pod["status"]["phase"] = "Running".into(),
        }
        self.pods.change(name, Some(pod), false);
    }

    fn disturb(&mut self, random: &mut Random) {
        let names: Vec<String> = self.pods.names();
        if names.is_empty() {
            return;
        }
        let name = random.pick(&names).clone();
        let mut pod = self.pods.now[&name].clone();
        match random.below(3) {
            0 => return self.pods.remove(&name, false),
            1 => pod["status"] = json!({"phase": "Failed"}),
            _ => pod["status"]["conditions"] = json!([]),
        }
        self.pods.change(&name, Some(pod), false);
    }

    fn edit(&mut self, random: &mut Random) {
        let spec = &mut self.set["spec"];
        match random.below(4) {
            0 => spec["replicas"] = random.below(6).into(),
            1 => spec["ordinals"] = json!({"start": random.below(3)}),
            2 if spec["updateStrategy"]["rollingUpdate"].is_object() => {
                spec["updateStrategy"]["rollingUpdate"]["partition"] = random.below(4).into();
            }
            _ => self.version += 1,
        }
    }

    /// One activation of the controller; true if it had something to do.
    fn reconcile(&mut self, random: &mut Random, faults: bool) -> bool {
        let set: Entry<StatefulSet> = entry(self.set.clone());
        let update = format!("db-{}", self.version);
        let current = match &*set.value.status.current_revision {
            "" => update.clone(),
            current => current.to_owned(),
        };
        let observed = Observed {
            set: &set,
            selector: &Selector::parse("app=db").expect("parses"),
            candidates: self.pods.known.values().cloned().collect(),
            revisions: Revisions { current: &current, update: &update },
            settled: self.pods.settled(),
            now: SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000),
        };
        let planned = plan(observed);
        let busy = !planned.actions.is_empty();
        for action in planned.actions {
            match action {
                Action::Create(members) => self.create(random, faults, &set, members),
                Action::Delete(keys) => self.delete(random, faults, keys),
                other => panic!("nobody has touched its labels: {other:?}"),
            }
        }
        let status = json!(planned.status);
        let changed = self.set["status"] != status;
        self.set["status"] = status;
        busy || changed
    }

    fn create(
        &mut self,
        random: &mut Random,
        faults: bool,
        set: &Entry<StatefulSet>,
        members: Vec<NewMember>,
    ) {
        for NewMember { ordinal, revision } in members {
            let name = format!("db-{ordinal}");
            if self.pods.now.contains_key(&name) || (faults && random.below(8) == 0) {
                continue;
            }
            self.check_order(set, ordinal);
            let template = json!({"metadata": {"labels": {"app": "db"}}, "spec": {}});
            let mut pod = new_member(set, &template, &revision, ordinal);
            self.uids += 1;
            pod["metadata"]["uid"] = format!("u{}", self.uids).into();
            pod["status"] = json!({"phase": "Pending"});
            self.pods.create(&name, pod);
        }
    }

    fn delete(&mut self, random: &mut Random, faults: bool, keys: Vec<ObjectKey>) {
        let uid = |key: &ObjectKey| self.pods.known[&key.name].object.uid().to_owned();
        let uids: Vec<String> = keys.iter().map(uid).collect();
        for (key, uid) in keys.iter().zip(uids) {
            let there =
                self.pods.now.get(&key.name).is_some_and(|pod| pod["metadata"]["uid"] == *uid);
            if !there || (faults && random.below(8) == 0) {
                continue;
            }
            self.check_budget(&key.name);
            self.pods.expect_deletion(&key.name);
            self.pods.remove(&key.name, true);
        }
    }

    /// Whether somebody else has changed a pod and the controller cannot know it yet.
    fn is_news(&self, name: &str) -> bool {
        self.pods.news.iter().any(|news| news.name == name && !news.own)
    }

    fn serves(&self, name: &str) -> bool {
        let pod = self.pods.now.get(name);
        pod.is_some_and(|pod| is_ready(pod) && pod["metadata"]["deletionTimestamp"].is_null())
    }

    fn check_order(&self, set: &Entry<StatefulSet>, ordinal: i64) {
        if set.value.spec.pod_management_policy == "Parallel" {
            return;
        }
        let start = set.value.spec.ordinals.as_ref().map_or(0, |o| i64::from(o.start));
        for before in (start..ordinal).map(|n| format!("db-{n}")) {
            let kept = self.serves(&before) || self.is_news(&before);
            assert!(kept, "db-{ordinal} is made before {before} serves");
        }
    }

    /// By its own hand the controller never takes away more than it may.
    fn check_budget(&self, name: &str) {
        // One that has come to serve by now did not when the controller last heard of it.
        if !self.serves(name) || self.is_news(name) {
            return;
        }
        let set: Entry<StatefulSet> = entry(self.set.clone());
        let start = set.value.spec.ordinals.as_ref().map_or(0, |o| i64::from(o.start));
        let wanted = start..start + i64::from(set.value.spec.replicas.unwrap_or(1));
        if !ordinal("db", name).is_some_and(|ordinal| wanted.contains(&ordinal)) {
            return;
        }
        let down = wanted
            .map(|n| format!("db-{n}"))
            .filter(|other| other != name && !self.serves(other) && !self.is_news(other));
        let rolling = &self.set["spec"]["updateStrategy"]["rollingUpdate"];
        let most = rolling["maxUnavailable"].as_u64().unwrap_or(1) as usize;
        assert!(down.count() < most, "{name} goes while too many others do not serve");
    }

    /// Nobody disturbs any more.
    fn settle(&mut self, random: &mut Random) {
        for _ in 0..400 {
            while !self.pods.news.is_empty() {
                self.pods.hear();
            }
            let busy = self.reconcile(random, false);
            let names: Vec<String> = self.pods.names();
            names.iter().for_each(|name| self.kubelet(name));
            if !busy && self.pods.news.is_empty() {
                return;
            }
        }
        panic!("it never comes to rest: {:#}", self.set);
    }
}

fn is_ready(pod: &Value) -> bool {
    pod["status"]["phase"] == "Running" && pod["status"]["conditions"][0]["status"] == "True"
}

#[test]
fn order_is_kept_and_all_is_well_in_the_end() {
    random::check_seeds(|random| {
        let mut world = World::new(random);
        for _ in 0..80 {
            match random.below(20) {
                0 => world.edit(random),
                1 => world.disturb(random),
                2 => world.pods.restart(),
                3..=8 => drop(world.reconcile(random, true)),
                9..=13 => drop(world.pods.hear()),
                _ => {
                    let names: Vec<String> = world.pods.names();
                    if !names.is_empty() {
                        let name: &String = random.pick(&names);
                        world.kubelet(name);
                    }
                }
            }
        }
        if world.set["spec"]["updateStrategy"]["rollingUpdate"].is_object() {
            world.set["spec"]["updateStrategy"]["rollingUpdate"]["partition"] = 0.into();
        }
        world.settle(random);
        let spec = &world.set["spec"];
        let start = spec["ordinals"]["start"].as_i64().unwrap_or(0);
        let replicas = spec["replicas"].as_i64().unwrap_or(0);
        let expected: Vec<String> = (start..start + replicas).map(|n| format!("db-{n}")).collect();
        let mut names: Vec<String> = world.pods.names();
        names.sort_by_key(|name| ordinal("db", name));
        assert_eq!(names, expected);
        let newest = format!("db-{}", world.version);
        assert!(world.pods.known.values().all(|pod| revision(&pod.object) == newest));
        let status = &world.set["status"];
        assert_eq!(
            (&status["currentRevision"], &status["updateRevision"]),
            (&json!(newest), &json!(newest))
        );
        assert_eq!(status["replicas"], replicas);
    });
}
