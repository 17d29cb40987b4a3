//! Whether claims can move to a node, and the write that commits a move. Pure.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use skiff_proto::ObjectKey;
use skiff_proto::model::{Node, PersistentVolume, PersistentVolumeClaim, Pod, StorageClass};
use skiff_proto::placement::{NodeTerm, tolerates};
use skiff_proto::storage::{self, FOLDER_MADE, LOCAL_NODE, Location, MOVE};

use crate::volumes::plan::{is_local, node_affinity, node_of};

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum MoveError {
    #[error("it does not exist")]
    NoClaim,
    #[error("it is being deleted")]
    Terminating,
    #[error("it is not bound to a volume, so it has no data to move")]
    NotBound,
    #[error("its volume is not a skiff-local volume")]
    NotLocal,
    #[error("it is the ephemeral volume of a pod, and is deleted with that pod")]
    Ephemeral,
    #[error("it has no data, because {0}: run `{command}`", command = crate::volumes::plan::restore_lost())]
    NoData(String),
    #[error("node {0} does not exist")]
    NoNode(String),
    #[error("node {0} is not ready")]
    NotReady(String),
    #[error("the connection to node {0} was lost")]
    Disconnected(String),
    #[error("node {0} has given up the move, so run the command again: {1}")]
    Ended(String, String),
    #[error("the allowedTopologies of its StorageClass exclude node {0}")]
    Topology(String),
    #[error("the PersistentVolume {0} has the same directory on node {1}")]
    SameDirectory(String, String),
    #[error("it is in use by pod {0}: add --restart-pods, or stop its pods first")]
    InUse(String),
    #[error("pod {0} would not start again: delete it and wait until it is gone")]
    NoRestart(String),
    #[error("pod {pod} could not run on node {node}: {why}")]
    Unschedulable { pod: String, node: String, why: String },
}

/// The claims and the pods are those in the namespaces of the claims to move.
#[derive(Default)]
pub struct Observed {
    pub claims: Vec<PersistentVolumeClaim>,
    pub pods: Vec<Pod>,
    pub volumes: Vec<PersistentVolume>,
    pub classes: Vec<StorageClass>,
    pub nodes: Vec<Node>,
    /// The UIDs of the workloads whose pod template has a `nodeName` other than the target.
    pub pinned_workloads: BTreeSet<String>,
}

pub struct Request<'a> {
    pub claims: &'a [ObjectKey],
    pub node: &'a str,
    pub restart_pods: bool,
}

impl Observed {
    fn claim(&self, key: &ObjectKey) -> Option<&PersistentVolumeClaim> {
        let is_it = |claim: &&PersistentVolumeClaim| {
            claim.metadata.namespace == *key.namespace && claim.metadata.name == *key.name
        };
        self.claims.iter().find(is_it)
    }

    fn volume_of(&self, claim: &PersistentVolumeClaim) -> Option<&PersistentVolume> {
        let volume = self.volumes.iter().find(|v| v.metadata.name == claim.spec.volume_name);
        volume.filter(|volume| storage::is_bound(claim) && storage::is_kept_for(volume, claim))
    }

    fn ready_node(&self, name: &str) -> Result<&Node, MoveError> {
        match self.nodes.iter().find(|node| node.metadata.name == name) {
            Some(node) if node.is_ready() => Ok(node),
            Some(_) => Err(MoveError::NotReady(name.to_owned())),
            None => Err(MoveError::NoNode(name.to_owned())),
        }
    }
}

/// The volume of one of the request's claims, or `None` if it is on the target already.
pub fn volume_to_move<'a>(
    key: &ObjectKey,
    request: &Request<'_>,
    now: &'a Observed,
) -> Result<Option<&'a PersistentVolume>, MoveError> {
    let claim = now.claim(key).ok_or(MoveError::NoClaim)?;
    if claim.metadata.deletion_timestamp.is_some() {
        return Err(MoveError::Terminating);
    }
    let volume = now.volume_of(claim).ok_or(MoveError::NotBound)?;
    if !is_local(volume) {
        return Err(MoveError::NotLocal);
    }
    let source = node_of(volume);
    if source == request.node {
        return Ok(None);
    }
    if claim.metadata.controller().is_some_and(|owner| owner.kind == "Pod") {
        return Err(MoveError::Ephemeral);
    }
    let target = now.ready_node(request.node)?;
    now.ready_node(source)?;
    let class = now.classes.iter().find(|class| class.metadata.name == storage::class_of(claim));
    let excludes = |class: &StorageClass| {
        !class.allowed_topologies.is_empty()
            && !storage::is_made_for(class, &target.metadata.labels)
    };
    if class.is_some_and(excludes) {
        return Err(MoveError::Topology(request.node.to_owned()));
    }
    let shares_directory = |other: &&PersistentVolume| {
        other.metadata.name != volume.metadata.name
            && [source, request.node].contains(&node_of(other))
            && is_local(other)
            && Location::of(other) == Location::of(volume)
    };
    if let Some(other) = now.volumes.iter().find(shares_directory) {
        return Err(MoveError::SameDirectory(other.metadata.name.clone(), node_of(other).into()));
    }
    let is_user = |pod: &&Pod| {
        pod.metadata.deletion_timestamp.is_none()
            && !pod.status.has_ended()
            && claims_of(pod).any(|used| used == *key)
    };
    for pod in now.pods.iter().filter(is_user) {
        let (name, is_on_source) = (pod.metadata.name.clone(), pod.spec.node_name == source);
        // A failed move restarts the containers, and a complete one needs a new pod.
        let restarts = matches!(&*pod.spec.restart_policy, "" | "Always");
        if is_on_source && !(restarts && pod.metadata.controller().is_some()) {
            return Err(MoveError::NoRestart(name));
        }
        if let Some(why) = obstacle(pod, target, request, now) {
            return Err(MoveError::Unschedulable { pod: name, node: request.node.into(), why });
        }
        if is_on_source && !request.restart_pods {
            return Err(MoveError::InUse(name));
        }
    }
    Ok(Some(volume))
}

/// Without its ephemeral volumes, which a new pod gets again.
pub fn claims_of(pod: &Pod) -> impl Iterator<Item = ObjectKey> {
    let sources = pod.spec.volumes.iter().filter_map(|v| v.persistent_volume_claim.as_ref());
    sources.map(|source| ObjectKey::new(&*pod.metadata.namespace, &*source.claim_name))
}

/// Why the pod, or its replacement, would stay Pending. Resources are not checked, because they change.
fn obstacle(pod: &Pod, node: &Node, request: &Request<'_>, now: &Observed) -> Option<String> {
    if pod.metadata.controller().is_some_and(|owner| now.pinned_workloads.contains(&owner.uid)) {
        return Some("remove the nodeName from its template".to_owned());
    }
    placement_obstacle(pod, node).or_else(|| {
        claims_of(pod).filter(|key| !request.claims.contains(key)).find_map(|key| {
            let volume = now.volume_of(now.claim(&key)?)?;
            let remedy = if is_local(volume) { "add it to the command" } else { "it cannot move" };
            let why = format!("its claim {} is not available there, and {remedy}", key.name);
            (!storage::reaches(volume, &node.metadata.name, &node.metadata.labels)).then_some(why)
        })
    })
}

/// Why the pod's node selector, node affinity or tolerations keep it from the node.
pub fn placement_obstacle(pod: &Pod, node: &Node) -> Option<String> {
    let spec = &pod.spec;
    let name = &node.metadata.name;
    let labels = &node.metadata.labels;
    let affinity = spec.affinity.as_ref().and_then(|affinity| affinity.node_affinity.as_ref());
    let required =
        affinity.and_then(|a| a.required_during_scheduling_ignored_during_execution.as_ref());
    let is_selected = spec.node_selector.iter().all(|(key, value)| labels.get(key) == Some(value))
        && required.is_none_or(|required| {
            let mut terms = required.node_selector_terms.iter();
            terms.any(|term| NodeTerm::compile(term).matches(name, labels))
        });
    if !is_selected {
        return Some("change its nodeSelector or node affinity, or scale its workload to 0".into());
    }
    let mut taints = node.spec.taints.iter().filter(|taint| taint.effect != "PreferNoSchedule");
    let taint = taints.find(|taint| !tolerates(&spec.tolerations, taint))?;
    Some(format!("it does not tolerate the taint {}", taint.key))
}

/// A JSON patch that fails unless the source has held the volume without a break.
pub fn commit(volume: &PersistentVolume, id: &str, node: &str, has_data: bool) -> Value {
    let path = |map: &str, key: &str| format!("/metadata/{map}/{}", key.replace('/', "~1"));
    let mut patch = vec![
        json!({"op": "test", "path": "/metadata/uid", "value": volume.metadata.uid}),
        json!({"op": "test", "path": path("annotations", MOVE), "value": id}),
        json!({"op": "add", "path": path("labels", LOCAL_NODE), "value": node}),
        json!({"op": "add", "path": "/spec/nodeAffinity", "value": node_affinity(node)}),
        json!({"op": "remove", "path": path("annotations", MOVE)}),
    ];
    if has_data {
        patch.push(json!({"op": "add", "path": path("annotations", FOLDER_MADE), "value": "yes"}));
    }
    patch.into()
}

#[cfg(test)]
mod tests {
    use skiff_proto::json::Model;
    use skiff_proto::storage::{BIND_COMPLETED, LOCAL};

    use super::*;

    /// The claims `data` and `logs` are on the node `old`, where a pod uses the first.
    fn cluster() -> Value {
        let claim = |name: &str| {
            json!({"metadata": {"namespace": "shop", "name": name, "annotations": {BIND_COMPLETED: "yes"}},
                   "spec": {"volumeName": name, "storageClassName": "local"}})
        };
        let volume = |name: &str| {
            json!({"metadata": {"name": name, "labels": {LOCAL_NODE: "old"}},
                   "spec": {"csi": {"driver": LOCAL, "volumeHandle": name}, "nodeAffinity": node_affinity("old"),
                            "claimRef": {"namespace": "shop", "name": name}}})
        };
        let node = |name: &str| json!({"metadata": {"name": name}, "status": {"conditions": [{"type": "Ready", "status": "True"}]}});
        let owner = json!({"kind": "StatefulSet", "name": "db", "uid": "set", "controller": true});
        let pod = json!({"metadata": {"namespace": "shop", "name": "db-0", "ownerReferences": [owner]},
                         "spec": {"nodeName": "old", "volumes": [{"persistentVolumeClaim": {"claimName": "data"}}, {}]}});
        json!({"claims": [claim("data"), claim("logs")], "volumes": [volume("data"), volume("logs")],
               "nodes": [node("old"), node("new")], "pods": [pod], "restart": true, "names": ["data"],
               "classes": [{"metadata": {"name": "local"}, "provisioner": LOCAL}], "to": "new", "pinned": ""})
    }

    /// Each change is a path of keys and positions, and its new value.
    #[track_caller]
    fn check(changes: Value, expected: &str) {
        fn all<T: Model>(list: &Value) -> Vec<T> {
            list.as_array()
                .into_iter()
                .flatten()
                .map(|v| T::from_value(v).expect("valid"))
                .collect()
        }
        let mut c = cluster();
        for (path, value) in changes.as_object().expect("changes") {
            *path.split(' ').fold(&mut c, |at, step| match step.parse::<usize>() {
                Ok(position) => &mut at[position],
                Err(_) => &mut at[step],
            }) = value.clone();
        }
        let text = |value: &Value| value.as_str().expect("text").to_owned();
        let now = Observed {
            claims: all(&c["claims"]),
            pods: all(&c["pods"]),
            volumes: all(&c["volumes"]),
            classes: all(&c["classes"]),
            nodes: all(&c["nodes"]),
            pinned_workloads: [text(&c["pinned"])].into(),
        };
        let names = c["names"].as_array().expect("names").iter();
        let claims: Vec<_> = names.map(|name| ObjectKey::new("shop", &*text(name))).collect();
        let request =
            Request { claims: &claims, node: &text(&c["to"]), restart_pods: c["restart"] == true };
        let found = match volume_to_move(&claims[0], &request, &now) {
            Ok(volume) => if volume.is_some() { "moves" } else { "stays" }.to_owned(),
            Err(error) => error.to_string(),
        };
        assert!(found.contains(expected), "{found}");
    }

    #[test]
    fn a_claim_moves_only_between_ready_nodes_and_into_a_free_directory() {
        check(json!({}), "moves");
        check(json!({"to": "old"}), "stays");
        check(json!({"to": "typo"}), "node typo does not exist");
        check(json!({"nodes 1 status": {}}), "node new is not ready");
        check(json!({"nodes 0 status": {}}), "node old is not ready");
        check(json!({"names": ["typo"]}), "it does not exist");
        check(json!({"claims 0 metadata deletionTimestamp": "2024-01-01T00:00:00Z"}), "deleted");
        check(json!({"claims 0 spec volumeName": ""}), "not bound");
        check(json!({"volumes 0 spec csi driver": "other"}), "not a skiff-local volume");
        let pod = json!([{"kind": "Pod", "controller": true}]);
        check(json!({"claims 0 metadata ownerReferences": pod}), "ephemeral");
        let zone = json!([{"matchLabelExpressions": [{"key": "zone", "values": ["a"]}]}]);
        check(json!({"classes 0 allowedTopologies": zone}), "allowedTopologies");
        for (node, expected) in
            [("old", "same directory"), ("new", "same directory"), ("third", "moves")]
        {
            let labels = json!({LOCAL_NODE: node});
            check(
                json!({"volumes 1 spec csi volumeHandle": "data", "volumes 1 metadata labels": labels}),
                expected,
            );
        }
    }

    #[test]
    fn a_claim_moves_only_if_its_pods_can_follow() {
        check(json!({"restart": false}), "add --restart-pods");
        check(json!({"restart": false, "pods 0 spec nodeName": ""}), "moves");
        check(json!({"restart": false, "pods 0 status phase": "Succeeded"}), "moves");
        check(json!({"pods 0 metadata ownerReferences": []}), "would not start again");
        check(json!({"pods 0 spec restartPolicy": "OnFailure"}), "would not start again");
        check(json!({"pinned": "set"}), "nodeName");
        check(json!({"pods 0 spec nodeSelector": {"disk": "ssd"}}), "nodeSelector");
        let on_old = json!({"requiredDuringSchedulingIgnoredDuringExecution": node_affinity("old")["required"]});
        check(json!({"pods 0 spec affinity nodeAffinity": on_old}), "node affinity");
        let cordon = json!([{"key": "node.kubernetes.io/unschedulable", "effect": "NoSchedule"}]);
        check(json!({"nodes 0 spec taints": cordon}), "moves");
        check(json!({"nodes 1 spec taints": cordon}), "does not tolerate");
        let (second, logs) = ("pods 0 spec volumes 1 persistentVolumeClaim claimName", "logs");
        check(json!({second: logs}), "its claim logs is not available there");
        check(json!({second: logs, "pods 0 spec nodeName": ""}), "add it to the command");
        check(json!({second: logs, "names": ["data", logs]}), "moves");
        check(json!({second: logs, "volumes 1 spec nodeAffinity": node_affinity("new")}), "moves");
    }
}
