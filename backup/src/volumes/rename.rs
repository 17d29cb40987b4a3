//! Lets a restored server replace the old one under another node name.
//!
//! The Node, its pods and its volumes are changed in the store before the API server starts. The API does not allow
//! these changes, and creating the objects again could need admission webhooks whose pods are not running yet.

use std::io::{self, ErrorKind};
use std::path::Path;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde_json::Value;
use skiff_proto::storage::{LOCAL_NODE, SELECTED_NODE};
use skiff_store::kv::{
    DeleteRequest, KeyRange, KeyValue, Kv, KvError, Op, PutRequest, RangeRequest, TxnRequest,
};

/// In the data directory, from a restore until the first start: the node name in the backup.
pub const FILE: &str = skiff_cluster::node_name::RESTORED_FILE;
const HOSTNAME_LABEL: &str = "kubernetes.io/hostname";
const MIRROR_ANNOTATION: &str = "kubernetes.io/config.mirror";

#[derive(Debug, thiserror::Error)]
pub enum RenameError {
    #[error("the restored cluster has another node named {0}: choose a different --node-name")]
    Taken(String),
    #[error("{FILE} in the data directory: {0}")]
    File(#[from] io::Error),
    #[error("rename the restored node: {0}")]
    Store(#[from] KvError),
}

/// Does nothing unless this is the first start after a restore. An interrupted call can be repeated.
pub fn finish_restore<'a>(
    store: &'a dyn Kv,
    data_dir: &'a Path,
    node: &'a str,
) -> BoxFuture<'a, Result<(), RenameError>> {
    Box::pin(async move {
        let old = match std::fs::read_to_string(data_dir.join(FILE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            text => text?,
        };
        if old.trim() != node {
            rename(store, old.trim(), node).await?;
        }
        // The controllers would wait for up to a minute until the old servers' registrations expire.
        let range = KeyRange::Prefix(skiff_cluster::presence::PREFIX.into());
        let success = vec![Op::Delete(DeleteRequest { range, prev_kv: false })];
        store.txn(TxnRequest { success, ..TxnRequest::default() }).await?;
        Ok(std::fs::remove_file(data_dir.join(FILE))?)
    })
}

async fn rename(store: &dyn Kv, old: &str, new: &str) -> Result<(), RenameError> {
    let key = |path: String| Bytes::from(format!("/registry/{path}"));
    let get = async |range| store.range(RangeRequest::new(range)).await.map(|found| found.kvs);
    let write = async |success| store.txn(TxnRequest { success, ..TxnRequest::default() }).await;
    let delete = |key| Op::Delete(DeleteRequest { range: KeyRange::One(key), prev_kv: false });
    let put = |key, object: Value| {
        let value = object.to_string().into();
        Op::Put(PutRequest {
            key,
            value,
            lease: 0,
            prev_kv: false,
            ignore_value: false,
            ignore_lease: false,
        })
    };
    let renamed =
        |stored: &KeyValue| move_object(serde_json::from_slice(&stored.value).ok()?, old, new);

    let (old_key, new_key) = (key(format!("nodes/{old}")), key(format!("nodes/{new}")));
    let node = get(KeyRange::One(old_key.clone())).await?;
    let Some(node) = node.first().and_then(renamed) else { return Ok(()) };
    if !get(KeyRange::One(new_key.clone())).await?.is_empty() {
        return Err(RenameError::Taken(new.to_owned()));
    }
    for plural in ["persistentvolumes", "persistentvolumeclaims", "pods"] {
        for stored in get(KeyRange::Prefix(key(format!("{plural}/")))).await? {
            let Some(object) = renamed(&stored) else { continue };
            let is_mirror = object["metadata"]["annotations"].get(MIRROR_ANNOTATION).is_some();
            write(vec![if is_mirror { delete(stored.key) } else { put(stored.key, object) }])
                .await?;
        }
    }
    let lease = key(format!("leases.coordination.k8s.io/kube-node-lease/{old}"));
    write(vec![delete(old_key), delete(lease), put(new_key, node)]).await?;
    tracing::info!(old, new, "renamed the restored node, with its pods and volumes");
    Ok(())
}

/// `None` if the object does not refer to the old node.
fn move_object(before: Value, old: &str, new: &str) -> Option<Value> {
    let mut object = before.clone();
    let replace = |value: Option<&mut Value>| {
        value.filter(|value| *value == old).into_iter().for_each(|value| *value = new.into());
    };
    let entry = |map: &str, key: &str| format!("{map}/{}", key.replace('/', "~1"));
    let name = (object["kind"] == "Node").then(|| "/metadata/name".to_owned());
    let pointers = [
        entry("/metadata/labels", HOSTNAME_LABEL),
        entry("/metadata/labels", LOCAL_NODE),
        entry("/metadata/annotations", SELECTED_NODE),
        entry("/spec/nodeSelector", HOSTNAME_LABEL),
        entry("/spec", "nodeName"),
    ];
    pointers.into_iter().chain(name).for_each(|pointer| replace(object.pointer_mut(&pointer)));
    for selector in [
        "/spec/nodeAffinity/required",
        "/spec/affinity/nodeAffinity/requiredDuringSchedulingIgnoredDuringExecution",
    ] {
        for term in items(object.pointer_mut(&format!("{selector}/nodeSelectorTerms"))) {
            for (list, key) in
                [("matchFields", "metadata.name"), ("matchExpressions", HOSTNAME_LABEL)]
            {
                for requirement in items(term.get_mut(list)).filter(|item| item["key"] == key) {
                    items(requirement.get_mut("values")).for_each(|value| replace(Some(value)));
                }
            }
        }
    }
    (object != before).then_some(object)
}

fn items(list: Option<&mut Value>) -> impl Iterator<Item = &mut Value> {
    list.and_then(Value::as_array_mut).into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_references_to_the_node_change() {
        let objects = |node: &str| {
            let terms = json!({"nodeSelectorTerms": [
                {"matchFields": [{"key": "metadata.name", "values": [node]}]},
                {"matchExpressions": [{"key": HOSTNAME_LABEL, "values": ["other", node]},
                                      {"key": "zone", "values": ["old"]}]},
            ]});
            let affinity =
                json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": terms}});
            [
                json!({"kind": "Node", "metadata": {"name": node, "labels": {HOSTNAME_LABEL: node}}}),
                json!({"kind": "Pod", "metadata": {"name": "old"},
                       "spec": {"nodeName": node, "nodeSelector": {HOSTNAME_LABEL: node}, "affinity": affinity}}),
                json!({"metadata": {"labels": {LOCAL_NODE: node}}, "spec": {"nodeAffinity": {"required": terms}}}),
                json!({"metadata": {"annotations": {SELECTED_NODE: node}}}),
            ]
        };
        let moved = |node| objects(node).map(|object| move_object(object, "old", "new"));
        assert_eq!(moved("old"), objects("new").map(Some));
        assert_eq!(moved("third"), [const { None }; 4]);
    }
}
