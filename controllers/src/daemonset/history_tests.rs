//! Random histories of a DaemonSet: nodes come, go and change, its user changes the template, pods fail and are removed by
//! others, and the controller hears of pods late, starts anew, and its writes fail. A node never has a pod too many, and
//! by its own hand the controller never takes away more than it may.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use serde_json::{Value, json};
use skiff_client::cache::Entry;
use skiff_client::testing::random::{self, Random};
use skiff_proto::model::{DaemonSet, Node};
use skiff_proto::{ObjectKey, Selector};

use super::placement::{Placement, Verdict};
use super::plan::{Action, Observed, plan};
use super::pod::{hash_of, new_daemon_pod, node_of};
use crate::caches::pod::Pod;
use crate::revisions::REVISION_LABEL;
use crate::testing::{LatePods, entry, pod};

const NODES: u64 = 6;

struct World {
    set: Value,
    /// Counts the templates: their hashes are `1`, `2`, ...
    version: usize,
    nodes: BTreeMap<String, Value>,
    pods: LatePods,
    made: usize,
}

impl World {
    fn new(random: &mut Random) -> Self {
        let (unavailable, surge) = *random.pick(&[(1, 0), (1, 0), (2, 0), (0, 1), (0, 2)]);
        let rolling = json!({"maxUnavailable": unavailable, "maxSurge": surge});
        let set = json!({
            "apiVersion": "apps/v1", "kind": "DaemonSet",
            "metadata": {"name": "log", "namespace": "shop", "uid": "set"},
            "spec": {"selector": {"matchLabels": {"app": "log"}},
                "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": rolling},
                "template": {"metadata": {"labels": {"app": "log"}}, "spec": {"nodeSelector": {"log": "yes"}}}}
        });
        let mut world = Self {
            set,
            version: 1,
            nodes: BTreeMap::new(),
            pods: LatePods::of("DaemonSet"),
            made: 0,
        };
        (0..NODES).for_each(|_| world.change_a_node(random));
        world
    }

    /// It comes, goes, or is another one than before.
    fn change_a_node(&mut self, random: &mut Random) {
        let name = format!("n{}", random.below(NODES));
        let (label, taint) = *random.pick(&[
            ("yes", ""),
            ("yes", ""),
            ("yes", ""),
            ("no", ""),
            ("yes", "NoSchedule"),
            ("yes", "NoExecute"),
            ("gone", ""),
        ]);
        if label == "gone" {
            self.nodes.remove(&name);
            let here = |pod: &&Value| pod["spec"]["nodeName"] == *name;
            let pods = self.pods.now.values().filter(here).map(name_of).collect::<Vec<_>>();
            // Those that were bound to it go with it; the others are left to the controller.
            return pods.iter().for_each(|pod| self.pods.change(pod, None, false));
        }
        let taints = match taint {
            "" => json!([]),
            effect => json!([{"key": "room", "effect": effect}]),
        };
        let node = json!({"metadata": {"name": name, "labels": {"log": label}}, "spec": {"taints": taints}});
        self.nodes.insert(name, node);
    }

    /// A pod takes its next step: it finds its node, starts, becomes ready, or is gone.
    fn step(&mut self, name: &str) {
        let Some(mut pod) = self.pods.now.get(name).cloned() else { return };
        let node = node_of(&crate::testing::pod(pod.clone())).unwrap_or_default();
        if !pod["metadata"]["deletionTimestamp"].is_null() {
            return self.pods.change(name, None, false);
        }
        if !self.nodes.contains_key(&node) {
            return;
        }
        match pod["status"]["phase"].as_str() {
            Some("Pending") if pod["spec"]["nodeName"].is_null() => {
                pod["spec"]["nodeName"] = node.into();
            }
            Some("Pending") => pod["status"]["phase"] = "Running".into(),
            Some("Running") if !is_ready(&pod) => {
                pod["status"]["conditions"] = json!([{"type": "Ready", "status": "True"}]);
            }
            _ => return,
        }
        self.pods.change(name, Some(pod), false);
    }

    fn disturb(&mut self, random: &mut Random, name: &str) {
        let mut pod = self.pods.now[name].clone();
        match random.below(3) {
            0 => return self.pods.remove(name, false),
            1 if !pod["spec"]["nodeName"].is_null() => pod["status"] = json!({"phase": "Failed"}),
            _ => pod["status"]["conditions"] = json!([]),
        }
        self.pods.change(name, Some(pod), false);
    }

    /// One activation of the controller; true if it had something to do.
    fn reconcile(&mut self, random: &mut Random, faults: bool) -> bool {
        let set: Entry<DaemonSet> = entry(self.set.clone());
        let nodes: Vec<Entry<Node>> = self.nodes.values().cloned().map(entry).collect();
        let hash = self.hash();
        let observed = Observed {
            set: &set,
            selector: &Selector::parse("app=log").expect("parses"),
            candidates: self.pods.known.values().cloned().collect(),
            nodes: &nodes,
            hash: &hash,
            settled: self.pods.settled(),
            pause: &|_| Duration::ZERO,
            now: SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000),
        };
        let planned = plan(observed);
        let busy = !planned.actions.is_empty();
        for action in planned.actions {
            match action {
                Action::Create(nodes) => self.create(random, faults, &set, &hash, &nodes),
                Action::Delete(keys) => self.delete(random, faults, &keys),
                Action::Tell { .. } => {}
                other => panic!("nobody has touched its labels: {other:?}"),
            }
        }
        self.set["status"] = json!(planned.status);
        busy
    }

    fn create(
        &mut self,
        random: &mut Random,
        faults: bool,
        set: &Entry<DaemonSet>,
        hash: &str,
        nodes: &[String],
    ) {
        for node in nodes {
            if faults && random.below(8) == 0 {
                continue;
            }
            let others = self.on(node).filter(|pod| pod["metadata"]["deletionTimestamp"].is_null());
            let most = usize::from(self.limit("maxSurge") > 0);
            let is_known = !self.is_news(node);
            assert!(others.count() <= most || !is_known, "{node} gets one more");
            self.made += 1;
            let name = format!("log-{}", self.made);
            let mut pod = new_daemon_pod(&set.object, &set.value.spec.template, hash, node);
            pod["metadata"]["name"] = name.clone().into();
            pod["metadata"]["uid"] = name.clone().into();
            pod["status"] = json!({"phase": "Pending"});
            self.pods.create(&name, pod);
        }
    }

    fn delete(&mut self, random: &mut Random, faults: bool, keys: &[ObjectKey]) {
        self.check_budget(keys);
        for key in keys {
            if !self.pods.now.contains_key(&key.name) || (faults && random.below(8) == 0) {
                continue;
            }
            self.pods.expect_deletion(&key.name);
            self.pods.remove(&key.name, true);
        }
    }

    fn on<'a>(&'a self, node: &'a str) -> impl Iterator<Item = &'a Value> {
        let here = move |one: &&Value| node_of(&pod((*one).clone())).as_deref() == Some(node);
        self.pods.now.values().filter(here)
    }

    fn limit(&self, which: &str) -> usize {
        let rolling = &self.set["spec"]["updateStrategy"]["rollingUpdate"];
        rolling[which].as_u64().expect("a number") as usize
    }

    /// Whether somebody else has changed a pod there and the controller cannot know it yet.
    fn is_news(&self, node: &str) -> bool {
        self.pods
            .news
            .iter()
            .any(|news| !news.own && node_of(&pod(news.last.clone())).as_deref() == Some(node))
    }

    fn runs(&self, node: &str) -> bool {
        let placement = Placement::of(&self.set["spec"]["template"]["spec"]);
        let node = self.nodes.get(node).cloned().map(entry);
        node.is_some_and(|node| placement.verdict(&node) == Verdict::Runs)
    }

    /// Nodes that are without a pod that serves, now or after this. An old pod that serves nobody may go at any time.
    fn check_budget(&self, keys: &[ObjectKey]) {
        let going = |pod: &Value| keys.iter().any(|key| pod["metadata"]["name"] == *key.name);
        let (mut without, mut more) = (0, 0);
        for node in self.nodes.keys().filter(|node| self.runs(node) && !self.is_news(node)) {
            let served = self.on(node).any(serves);
            let is_old = |pod: &Value| pod["metadata"]["labels"][REVISION_LABEL] != self.hash();
            if served {
                more += usize::from(!self.on(node).any(|pod| serves(pod) && !going(pod)));
            } else if !self.on(node).any(is_old) {
                without += 1;
            }
        }
        let most = self.limit("maxUnavailable");
        assert!(more == 0 || without + more <= most, "{without} and {more} of {most}: {keys:?}");
    }

    fn hash(&self) -> String {
        self.version.to_string()
    }

    /// Nobody disturbs any more.
    fn settle(&mut self, random: &mut Random) {
        for _ in 0..400 {
            while !self.pods.news.is_empty() {
                self.pods.hear();
            }
            let busy = self.reconcile(random, false);
            let names: Vec<String> = self.pods.names();
            names.iter().for_each(|name| self.step(name));
            if !busy && self.pods.news.is_empty() {
                return;
            }
        }
        panic!("it never comes to rest: {:#}", self.set);
    }
}

fn name_of(pod: &Value) -> String {
    pod["metadata"]["name"].as_str().expect("a name").to_owned()
}

fn is_ready(pod: &Value) -> bool {
    pod["status"]["phase"] == "Running" && pod["status"]["conditions"][0]["status"] == "True"
}

fn serves(pod: &Value) -> bool {
    is_ready(pod) && pod["metadata"]["deletionTimestamp"].is_null()
}

#[test]
fn each_node_has_its_pod_and_rollouts_keep_their_limits() {
    random::check_seeds(|random| {
        let mut world = World::new(random);
        for _ in 0..80 {
            let names: Vec<String> = world.pods.names();
            match random.below(20) {
                0 => world.version += 1,
                1 => world.pods.restart(),
                2 => world.change_a_node(random),
                3..=8 => drop(world.reconcile(random, true)),
                9..=13 => drop(world.pods.hear()),
                _ if names.is_empty() => {}
                14 => {
                    let name: &String = random.pick(&names);
                    world.disturb(random, name);
                }
                _ => {
                    let name: &String = random.pick(&names);
                    world.step(name);
                }
            }
        }
        world.settle(random);
        let newest = world.hash();
        let (mut wanted, mut stray) = (0, 0);
        for node in world.nodes.keys() {
            let pods = world.on(node).count();
            if world.runs(node) {
                wanted += 1;
                assert_eq!(pods, 1, "{node}");
            } else {
                stray += pods;
            }
        }
        assert_eq!(
            world.pods.now.len(),
            wanted as usize + stray,
            "none is for a node that is gone"
        );
        let placed = |pod: &&Pod| node_of(pod).is_some_and(|node| world.runs(&node));
        assert!(world.pods.known.values().filter(placed).all(|pod| hash_of(pod) == newest));
        let told = |field: &str| world.set["status"][field].as_u64().unwrap_or(0);
        assert_eq!((told("numberAvailable"), told("desiredNumberScheduled")), (wanted, wanted));
    });
}
