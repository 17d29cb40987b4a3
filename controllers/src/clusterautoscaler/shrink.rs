//! Which node is not needed: little used, and with pods that may go and fit elsewhere. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use skiff_proto::model::{Node, Pod, PodDisruptionBudget};
use skiff_proto::quota::{Amounts, add};
use skiff_proto::{Object, OwnerReference};

use super::ports::Trial;
use super::template::requests;

/// A node that is used more than this is needed.
const UNUSED_BELOW: f64 = 0.5;
/// On a node: `true` keeps it.
const KEEP: &str = "cluster-autoscaler.kubernetes.io/scale-down-disabled";
/// On a pod: `true` lets it go whatever it is, `false` keeps it and its node.
const SAFE: &str = "cluster-autoscaler.kubernetes.io/safe-to-evict";
const MIRROR: &str = "kubernetes.io/config.mirror";

/// A pod that has a node.
pub struct Resident {
    pub object: Arc<Object>,
    pub pod: Pod,
}

impl Resident {
    pub fn read(object: &Arc<Object>) -> Option<Self> {
        let pod: Pod = object.parse().ok()?;
        let over = matches!(pod.status.phase.as_str(), "Succeeded" | "Failed");
        (!over && !pod.spec.node_name.is_empty()).then(|| Self { object: object.clone(), pod })
    }

    fn controller(&self) -> Option<&OwnerReference> {
        self.pod.metadata.owner_references.iter().find(|owner| owner.controller)
    }

    /// It goes with its node, and every node has one.
    pub fn is_daemon(&self) -> bool {
        self.pod.metadata.annotations.contains_key(MIRROR)
            || self.controller().is_some_and(|owner| owner.kind == "DaemonSet")
    }

    /// Why it keeps its node.
    fn stays(&self, budgets: &[PodDisruptionBudget]) -> Option<&'static str> {
        let meta = &self.pod.metadata;
        match meta.annotations.get(SAFE).map(String::as_str) {
            Some("true") => return self.budget(budgets),
            Some("false") => return Some("is annotated as not safe to evict"),
            _ => {}
        }
        if self.controller().is_none() {
            return Some("is not replicated");
        }
        let local = |volume: &skiff_proto::model::Volume| {
            volume.host_path.is_some()
                || volume.empty_dir.as_ref().is_some_and(|dir| dir.medium != "Memory")
        };
        if self.pod.spec.volumes.iter().any(local) {
            return Some("has local storage");
        }
        let budget = self.budget(budgets);
        let has_budget = budgets.iter().any(|budget| self.is_in(budget));
        if meta.namespace == "kube-system" && !has_budget {
            return Some("is in kube-system and has no disruption budget");
        }
        budget
    }

    fn budget(&self, budgets: &[PodDisruptionBudget]) -> Option<&'static str> {
        let mut its = budgets.iter().filter(|budget| self.is_in(budget));
        let full = its.any(|budget| budget.status.disruptions_allowed < 1);
        full.then_some("has a disruption budget that allows no disruptions")
    }

    fn is_in(&self, budget: &PodDisruptionBudget) -> bool {
        let selector = budget.spec.selector.as_ref().and_then(|selector| selector.compile().ok());
        budget.metadata.namespace == self.pod.metadata.namespace
            && selector.is_some_and(|selector| selector.matches(&self.pod.metadata.labels))
    }
}

/// The larger share of processor time and memory that is asked for.
pub fn utilization(node: &Node, pods: &[&Resident]) -> f64 {
    let mut used = Amounts::new();
    pods.iter().for_each(|resident| add(&mut used, &requests(&resident.pod)));
    let share = |name: &str| {
        let of = |amounts: &BTreeMap<String, _>| -> f64 {
            amounts.get(name).map_or(0.0, |amount: &skiff_proto::Quantity| amount.nanos() as f64)
        };
        let all = of(&node.status.allocatable);
        if all > 0.0 { of(&used) / all } else { 0.0 }
    };
    share("cpu").max(share("memory"))
}

/// Whether the node can go, and if not, why. `others` are the nodes that can take its pods. The trial
/// has them there afterwards if it can, and is as it was if not.
pub fn judge(
    trial: &mut dyn Trial,
    node: &Node,
    pods: &[&Resident],
    budgets: &[PodDisruptionBudget],
    others: &[String],
) -> Result<(), String> {
    if node.metadata.annotations.get(KEEP).is_some_and(|said| said == "true") {
        return Err(format!("it is annotated with {KEEP}"));
    }
    let used = utilization(node, pods);
    if used >= UNUSED_BELOW {
        return Err(format!("pods request {:.0}% of its capacity", used * 100.0));
    }
    let movable: Vec<&&Resident> = pods.iter().filter(|pod| !pod.is_daemon()).collect();
    for resident in &movable {
        if let Some(why) = resident.stays(budgets) {
            return Err(format!("pod {} {why}", resident.object.key()));
        }
    }
    let mut moved: Vec<&Object> = Vec::new();
    for resident in movable {
        let pod = &*resident.object;
        if others.iter().any(|other| trial.place(pod, other).is_ok()) {
            moved.push(pod);
            continue;
        }
        // In the order in which they came, each back to its own place.
        for pod in moved {
            let _ = trial.place(pod, &node.metadata.name);
        }
        return Err(format!("pod {} fits on no other node", pod.key()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::testing::{Room, node};
    use super::*;

    fn resident(name: &str, cpu: &str, edit: impl Fn(&mut Value)) -> Resident {
        let mut pod = json!({"apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": name, "namespace": "shop", "uid": name, "labels": {"app": name},
                "ownerReferences": [{"kind": "ReplicaSet", "name": "rs", "uid": "rs", "controller": true}]},
            "spec": {"nodeName": "old", "containers": [
                {"name": "c", "resources": {"requests": {"cpu": cpu}}}]}});
        edit(&mut pod);
        let object = Arc::new(Object::from_json(pod.to_string().into()).expect("a pod"));
        Resident::read(&object).expect("it has a node")
    }

    /// The old node has 10 cores, the other one 2 free.
    #[track_caller]
    fn check(pods: &[Resident], budgets: Value, expect: &str) {
        let mut room = Room::default();
        room.add_node(&node("old", 10));
        room.add_node(&node("other", 2));
        for pod in pods {
            let _ = room.place(&pod.object, "old");
        }
        let budgets: Vec<PodDisruptionBudget> = serde_json::from_value(budgets).expect("budgets");
        let pods: Vec<&Resident> = pods.iter().collect();
        let verdict = judge(&mut room, &node("old", 10), &pods, &budgets, &["other".to_owned()]);
        assert_eq!(verdict.err().unwrap_or_default(), expect);
    }

    #[test]
    fn a_node_goes_when_all_of_its_pods_can() {
        let plain = |name: &str| resident(name, "1", |_| {});
        check(&[], json!([]), "");
        check(&[plain("a"), plain("b")], json!([]), "");
        check(&[plain("a"), plain("b"), plain("c")], json!([]), "pod shop/c fits on no other node");
        check(&[resident("big", "5", |_| {})], json!([]), "pods request 50% of its capacity");
        let daemon = resident("d", "4", |pod| {
            pod["metadata"]["ownerReferences"][0]["kind"] = "DaemonSet".into();
        });
        check(&[daemon], json!([]), "");
    }

    #[test]
    fn pods_that_would_be_lost_keep_their_node() {
        let edited = |edit: fn(&mut Value)| [resident("a", "1", edit)];
        let alone = edited(|pod| pod["metadata"]["ownerReferences"] = json!([]));
        check(&alone, json!([]), "pod shop/a is not replicated");
        let local =
            |pod: &mut Value| pod["spec"]["volumes"] = json!([{"name": "v", "emptyDir": {}}]);
        check(&edited(local), json!([]), "pod shop/a has local storage");
        let safe = edited(|pod| {
            pod["spec"]["volumes"] = json!([{"name": "v", "emptyDir": {}}]);
            pod["metadata"]["annotations"] = json!({SAFE: "true"});
        });
        check(&safe, json!([]), "");
        let budget = json!([{"metadata": {"name": "b", "namespace": "shop"},
            "spec": {"selector": {"matchLabels": {"app": "a"}}}, "status": {"disruptionsAllowed": 0}}]);
        check(&safe, budget, "pod shop/a has a disruption budget that allows no disruptions");
    }
}
