//! Random histories of claims and volumes: users make and delete them, pods come and go, and the
//! controller hears of each object late. No volume ever serves two claims, nothing is deleted that
//! is to be kept or is in use, and in the end every claim has what there is for it.

use std::collections::{BTreeMap, BTreeSet};

use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use skiff_client::testing::random::{self, Random};
use skiff_proto::Labels;
use skiff_proto::model::{PersistentVolume, PersistentVolumeClaim, Pod, StorageClass};
use skiff_proto::storage::{
    self, CLAIM_PROTECTION, LOCAL, LOCAL_FOLDER, SELECTED_NODE, Topology, VOLUME_PROTECTION,
};

use super::plan::{self, Action, Offer};
use super::reclaim;

const NODE: &str = "n1";

fn parse<T: DeserializeOwned>(value: &Value) -> T {
    serde_json::from_value(value.clone()).expect("of this kind")
}

/// Objects of one kind, and how the controller knows them.
struct Objects<T> {
    there: BTreeMap<String, Value>,
    known: BTreeMap<String, T>,
}

impl<T: DeserializeOwned> Objects<T> {
    fn new() -> Self {
        Self { there: BTreeMap::new(), known: BTreeMap::new() }
    }

    fn hear(&mut self, name: &str) {
        match self.there.get(name) {
            Some(object) => drop(self.known.insert(name.to_owned(), parse(object))),
            None => drop(self.known.remove(name)),
        }
    }

    fn hear_all(&mut self) {
        self.known =
            self.there.iter().map(|(name, object)| (name.clone(), parse(object))).collect();
    }

    /// Stores an object; one that is to go and that nothing holds is gone.
    fn put(&mut self, name: &str, mut object: Value, revision: &mut u64) {
        *revision += 1;
        object["metadata"]["resourceVersion"] = revision.to_string().into();
        let held = object["metadata"]["finalizers"].as_array().is_some_and(|f| !f.is_empty());
        if object["metadata"]["deletionTimestamp"].is_null() || held {
            self.there.insert(name.to_owned(), object);
        } else {
            self.there.remove(name);
        }
    }

    /// A write of what was known: it fails when the object has changed since.
    fn change(
        &mut self,
        name: &str,
        known: &str,
        revision: &mut u64,
        edit: impl FnOnce(&mut Value),
    ) {
        let Some(object) = self.there.get(name) else { return };
        if object["metadata"]["resourceVersion"] == known {
            let mut object = object.clone();
            edit(&mut object);
            self.put(name, object, revision);
        }
    }

    fn delete(&mut self, name: &str, revision: &mut u64) {
        if let Some(mut object) = self.there.get(name).cloned() {
            object["metadata"]["deletionTimestamp"] = "2024-01-01T00:00:00Z".into();
            self.put(name, object, revision);
        }
    }
}

struct World {
    claims: Objects<PersistentVolumeClaim>,
    volumes: Objects<PersistentVolume>,
    /// Names of claims that a pod with a node uses.
    used: BTreeSet<String>,
    class: StorageClass,
    revision: u64,
}

impl World {
    fn make_claim(&mut self, random: &mut Random) {
        let name = format!("c{}", random.below(4));
        if self.claims.there.contains_key(&name) {
            return;
        }
        let class = random.pick(&["", "local"]);
        let claim = json!({
            "metadata": {"name": name, "namespace": "shop", "uid": format!("u{}", self.revision),
                         "finalizers": [CLAIM_PROTECTION]},
            "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": class,
                     "resources": {"requests": {"storage": (1 + random.below(3)).to_string()}}},
            "status": {"phase": "Pending"},
        });
        self.claims.put(&name, claim, &mut self.revision);
    }

    fn make_volume(&mut self, random: &mut Random) {
        let name = format!("v{}", random.below(3));
        if self.volumes.there.contains_key(&name) {
            return;
        }
        let volume = json!({
            "metadata": {"name": name, "finalizers": [VOLUME_PROTECTION]},
            "spec": {"accessModes": ["ReadWriteOnce"], "persistentVolumeReclaimPolicy": "Retain",
                     "capacity": {"storage": (1 + random.below(3)).to_string()}},
            "status": {"phase": "Pending"},
        });
        self.volumes.put(&name, volume, &mut self.revision);
    }

    /// The scheduler, the pods and the kubelet do their part for one claim or volume.
    fn others(&mut self, name: &str) {
        if let Some(mut claim) = self.claims.there.get(name).cloned() {
            let waits = claim["spec"]["storageClassName"] == "local"
                && claim["metadata"]["annotations"][SELECTED_NODE].is_null();
            if waits {
                claim["metadata"]["annotations"][SELECTED_NODE] = NODE.into();
                self.claims.put(name, claim, &mut self.revision);
            }
        }
        let Some(mut volume) = self.volumes.there.get(name).cloned() else { return };
        let goes = volume["metadata"]["deletionTimestamp"].is_string();
        if goes && volume["metadata"]["finalizers"] == json!([LOCAL_FOLDER]) {
            volume["metadata"]["finalizers"] = json!([]);
            self.volumes.put(name, volume, &mut self.revision);
        }
    }

    fn use_or_leave(&mut self, name: &str) {
        if self.used.remove(name) {
            return;
        }
        let claim = self.claims.there.get(name);
        let claim = claim.map(parse::<PersistentVolumeClaim>);
        if claim.is_some_and(|c| storage::is_bound(&c) && c.metadata.deletion_timestamp.is_none()) {
            self.used.insert(name.to_owned());
        }
    }

    fn names(&self) -> Vec<String> {
        let (claims, volumes) = (&self.claims, &self.volumes);
        let all = claims.there.keys().chain(claims.known.keys());
        let all = all.chain(volumes.there.keys()).chain(volumes.known.keys());
        all.cloned().collect::<BTreeSet<_>>().into_iter().collect()
    }

    fn hear(&mut self, name: &str) {
        self.claims.hear(name);
        self.volumes.hear(name);
    }

    /// One reconcile, with what the controller knows.
    fn act(&mut self, name: &str) {
        if let Some(claim) = self.claims.known.get(name).cloned() {
            let actions = self.plan_claim(&claim);
            self.write(Some(&claim), &actions);
        }
        if let Some(volume) = self.volumes.known.get(name).cloned() {
            let kept = volume.spec.claim_ref.as_ref().filter(|kept| !kept.uid.is_empty());
            let is_it = |claim: &PersistentVolumeClaim| {
                kept.is_some_and(|kept| kept.uid == claim.metadata.uid)
            };
            let known = kept.and_then(|kept| self.claims.known.get(&kept.name)).cloned();
            let there = || Some(parse(self.claims.there.get(&kept?.name)?));
            let claim = known.filter(is_it).or_else(|| there().filter(is_it));
            let actions = reclaim::volume(&volume, claim.as_ref(), &[]);
            self.write(None, &actions);
        }
    }

    fn plan_claim(&self, claim: &PersistentVolumeClaim) -> Vec<Action> {
        if claim.metadata.deletion_timestamp.is_some() {
            let pod = |name: &String| -> Pod {
                parse(&json!({"spec": {"nodeName": NODE, "volumes": [
                    {"name": "v", "persistentVolumeClaim": {"claimName": name}}]}}))
            };
            return plan::leaving(claim, &self.used.iter().map(pod).collect::<Vec<_>>());
        }
        let volumes: Vec<&PersistentVolume> = self.volumes.known.values().collect();
        let labels = Labels::new();
        let node = storage::selected_node(claim).map(|_| &labels);
        let classes = [&self.class];
        let (classes, waiting) = (&classes, &[]);
        plan::claim(claim, &Offer { volumes: &volumes, classes, node, waiting, ..Offer::default() })
    }

    fn write(&mut self, claim: Option<&PersistentVolumeClaim>, actions: &[Action]) {
        let first = actions.iter().find(|action| !matches!(action, Action::Tell { .. }));
        let revision = &mut self.revision;
        match first {
            None | Some(Action::Tell { .. }) => {}
            Some(Action::Claim(change)) => {
                let meta = &claim.expect("a claim's plan").metadata;
                let edit = |claim: &mut Value| change.apply(claim, Default::default());
                self.claims.change(&meta.name, &meta.resource_version, revision, edit);
            }
            Some(Action::Volume(name, change)) => {
                let known = self.volumes.known[name].metadata.resource_version.clone();
                self.volumes.change(name, &known, revision, |volume| change.apply(volume));
            }
            Some(Action::Make(volume)) => {
                let name = &volume.metadata.name;
                if !self.volumes.there.contains_key(name) {
                    let mut volume = json!(volume);
                    volume["status"]["phase"] = "Pending".into();
                    self.volumes.put(name, volume, revision);
                }
            }
            Some(Action::Delete(name)) => {
                let known = &self.volumes.known[name].metadata.resource_version;
                let there = self.volumes.there.get(name);
                if there.is_some_and(|volume| volume["metadata"]["resourceVersion"] == **known) {
                    let volume = &self.volumes.there[name];
                    assert_eq!(volume["spec"]["persistentVolumeReclaimPolicy"], "Delete");
                    self.volumes.delete(name, revision);
                }
            }
        }
        self.check();
    }

    fn check(&self) {
        let mut taken = BTreeSet::new();
        for claim in self.claims.there.values().map(parse::<PersistentVolumeClaim>) {
            let volume = &claim.spec.volume_name;
            assert!(
                volume.is_empty() || taken.insert(volume.clone()),
                "{volume} serves two claims"
            );
            if storage::is_bound(&claim) {
                let volume = self.volumes.there.get(volume).expect("a claim's volume stays");
                assert_eq!(volume["spec"]["claimRef"]["uid"], claim.metadata.uid.as_str());
                let goes = !volume["metadata"]["deletionTimestamp"].is_null();
                assert!(!goes, "the volume of a claim goes: {volume:#}");
            }
        }
        for name in &self.used {
            assert!(self.claims.there.contains_key(name), "{name} is gone and in use");
        }
    }

    fn settle(&mut self) {
        for _ in 0..200 {
            let before = self.revision;
            let names = self.names();
            names.iter().for_each(|name| self.others(name));
            self.claims.hear_all();
            self.volumes.hear_all();
            names.iter().for_each(|name| self.act(name));
            if self.revision == before {
                return;
            }
        }
        panic!("it never comes to rest: {:#?} {:#?}", self.claims.there, self.volumes.there);
    }

    fn check_settled(&self) {
        let volumes: Vec<&PersistentVolume> = self.volumes.known.values().collect();
        for claim in self.claims.known.values() {
            if claim.metadata.deletion_timestamp.is_some() {
                assert!(self.used.contains(&claim.metadata.name), "{claim:?} stays for nobody");
            } else if claim.status.phase != "Bound" {
                assert_eq!(storage::class_of(claim), "", "{claim:?}");
                let free = storage::matching(claim, volumes.iter().copied(), Topology::Any);
                assert_eq!(free, None, "{claim:?} could have it");
            }
        }
        for volume in volumes {
            let made = volume.metadata.annotations.contains_key(storage::PROVISIONED_BY);
            let kept = volume.spec.persistent_volume_reclaim_policy == "Retain";
            assert!(!made || kept || volume.status.phase == "Bound", "{volume:?} is left behind");
        }
    }
}

#[test]
fn volumes_are_neither_shared_nor_lost() {
    random::check_seeds(|random| {
        let policy = *random.pick(&["Delete", "Retain"]);
        let class = json!({"metadata": {"name": "local"}, "provisioner": LOCAL,
                           "reclaimPolicy": policy, "volumeBindingMode": "WaitForFirstConsumer"});
        let mut world = World {
            claims: Objects::new(),
            volumes: Objects::new(),
            used: BTreeSet::new(),
            class: parse(&class),
            revision: 0,
        };
        for _ in 0..40 {
            let names = world.names();
            let none = "c0".to_owned();
            let name: &String =
                if names.is_empty() { &none } else { random.pick::<String>(&names) };
            match random.below(12) {
                0 | 1 => world.make_claim(random),
                2 => world.make_volume(random),
                3 => world.claims.delete(name, &mut world.revision),
                4 => world.use_or_leave(name),
                5 => world.others(name),
                6..=8 => world.hear(name),
                _ => world.act(name),
            }
            world.check();
        }
        world.settle();
        world.check_settled();
    });
}
