//! Turns the text of a file into a static pod, with the API server's defaults and validation.

use std::time::SystemTime;

use data_encoding::HEXLOWER;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use skiff_kinds::tree::{self, Duplicates};
use skiff_kinds::{KindRef, SYSTEM_PRIORITIES};
use skiff_proto::model::Pod;
use skiff_proto::static_pod::{MIRROR, api_reference};
use skiff_proto::{FieldValidation, Model, ObjectKey, Status, Timestamp, resource};

use crate::pod::source::{SOURCE, UID_LENGTH};

const HASH: &str = "kubernetes.io/config.hash";
const SEEN: &str = "kubernetes.io/config.seen";

#[derive(Debug, thiserror::Error)]
pub enum ManifestError {
    #[error("{0}")]
    Syntax(String),
    #[error("the file must contain one object with apiVersion v1, kind Pod and a name")]
    NotAPod,
    #[error("{}", .0.message)]
    Invalid(#[from] Status),
    #[error("static pods may not reference {0}")]
    Reference(&'static str),
}

#[derive(Debug)]
pub struct StaticPod {
    /// What the pod worker runs.
    pub pod: Pod,
    /// The same with all fields, without a UID or a status.
    json: Value,
}

impl StaticPod {
    pub fn parse(text: &str, node_name: &str, now: SystemTime) -> Result<Self, ManifestError> {
        let written = tree::from_yaml(text, Duplicates::LastWins).map_err(ManifestError::Syntax)?;
        let kind = KindRef::builtin(&resource::PODS).ok_or(ManifestError::NotAPod)?;
        let is_pod = written["apiVersion"] == "v1" && written["kind"] == "Pod";
        let name = written["metadata"]["name"].as_str().filter(|_| is_pod);
        let name = format!("{}-{node_name}", name.ok_or(ManifestError::NotAPod)?);
        let canonical = written.to_string();
        // Hashed before defaulting, so that a release with new defaults does not restart the pod.
        let mut uid = HEXLOWER.encode(&Sha256::digest(format!("{node_name}\n{canonical}")));
        uid.truncate(UID_LENGTH);

        let (decoded, _) = kind.decode(canonical.as_bytes(), FieldValidation::Strict)?;
        let metadata = &decoded["metadata"];
        let namespace = metadata["namespace"].as_str().filter(|name| !name.is_empty());
        let mut annotations = metadata["annotations"].as_object().cloned().unwrap_or_default();
        annotations.remove(MIRROR);
        annotations.insert(SOURCE.into(), json!("file"));
        annotations.insert(HASH.into(), json!(uid));
        annotations.insert(SEEN.into(), json!(Timestamp::micros(now)));
        let mut json = json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {"name": name, "namespace": namespace.unwrap_or("default"), "annotations": annotations},
            "spec": decoded["spec"],
        });
        if metadata["labels"].is_object() {
            json["metadata"]["labels"] = metadata["labels"].clone();
        }
        json["spec"]["nodeName"] = json!(node_name);
        tolerate_no_execute(&mut json["spec"]);
        kind.apply_defaults(&mut json)?;
        let errors = kind.validate_create(&json);
        if !errors.is_empty() {
            return Err(kind.invalid(&name, &errors).into());
        }

        let mut pod = Pod::from_value(&json).map_err(Status::internal)?;
        if let Some(resource) = api_reference(&pod) {
            return Err(ManifestError::Reference(resource));
        }
        pod.metadata.uid = uid;
        pod.metadata.generation = 1;
        let class =
            SYSTEM_PRIORITIES.iter().find(|(name, _)| *name == pod.spec.priority_class_name);
        let priority = class.and_then(|(_, value)| i32::try_from(*value).ok());
        pod.spec.priority = pod.spec.priority.or(priority);
        Ok(Self { pod, json })
    }

    pub fn key(&self) -> ObjectKey {
        ObjectKey::new(&self.pod.metadata.namespace, &self.pod.metadata.name)
    }

    pub fn uid(&self) -> &str {
        &self.pod.metadata.uid
    }

    /// The mirror pod, owned by the Node with this UID.
    pub fn mirror(&self, node_uid: &str) -> Value {
        let mut mirror = self.json.clone();
        mirror["metadata"]["annotations"][MIRROR] = json!(self.uid());
        mirror["metadata"]["ownerReferences"] = json!([{
            "apiVersion": "v1",
            "kind": "Node",
            "name": self.pod.spec.node_name,
            "uid": node_uid,
            "controller": true,
        }]);
        mirror
    }
}

/// A taint cannot stop a static pod, so it should not delete the mirror pod either.
fn tolerate_no_execute(spec: &mut Value) {
    let toleration = json!({"operator": "Exists", "effect": "NoExecute"});
    let mut tolerations = spec["tolerations"].as_array().cloned().unwrap_or_default();
    if !tolerations.contains(&toleration) {
        tolerations.push(toleration);
    }
    spec["tolerations"] = tolerations.into();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pod::source::is_static_uid;

    const WEB: &str = "apiVersion: v1\nkind: Pod\nmetadata: {name: web}\nspec:\n  containers: [{name: c, image: \"app:1\"}]\n";

    fn parse(text: &str) -> Result<StaticPod, ManifestError> {
        StaticPod::parse(text, "node-1", SystemTime::UNIX_EPOCH)
    }

    #[test]
    fn a_pod_gets_the_nodes_name_and_the_api_servers_defaults() {
        let web = parse(&format!("{WEB}  priorityClassName: system-node-critical")).expect("valid");
        assert_eq!(web.key(), ObjectKey::new("default", "web-node-1"));
        assert!(is_static_uid(web.uid()));
        let spec = &web.pod.spec;
        assert_eq!((&*spec.node_name, &*spec.restart_policy), ("node-1", "Always"));
        assert_eq!(spec.priority, Some(2_000_001_000));
        let mirror = web.mirror("node-uid");
        let annotations = &mirror["metadata"]["annotations"];
        assert_eq!([&annotations[MIRROR], &annotations[HASH]], [web.uid(); 2]);
        assert_eq!(annotations[SOURCE], "file");
        assert_eq!(mirror["metadata"]["ownerReferences"][0]["uid"], "node-uid");
        assert_eq!(mirror["spec"]["tolerations"][0]["effect"], "NoExecute");
    }

    #[test]
    fn the_uid_follows_the_content_but_not_comments_or_time() {
        let uid = |text: &str| parse(text).expect("valid").uid().to_owned();
        let later = SystemTime::UNIX_EPOCH + std::time::Duration::from_secs(60);
        let commented = StaticPod::parse(&format!("# A comment\n---\n{WEB}"), "node-1", later);
        assert_eq!(commented.expect("valid").uid(), uid(WEB));
        assert_ne!(uid(&WEB.replace("app:1", "app:2")), uid(WEB));
    }

    #[test]
    fn invalid_manifests_are_rejected() {
        for (text, expected) in [
            ("[1, 2]".to_owned(), "must contain one object"),
            (WEB.replace("Pod", "Service"), "must contain one object"),
            (format!("{WEB}---\n{WEB}"), "second document"),
            (format!("{WEB}  hostNetwrok: true"), "unknown field"),
            (WEB.replace("name: c", "name: C"), "spec.containers[0].name"),
            (format!("{WEB}  serviceAccountName: admin"), "may not reference serviceaccounts"),
            (format!("{WEB}  imagePullSecrets: [{{name: s}}]"), "may not reference secrets"),
        ] {
            let error = parse(&text).expect_err(expected).to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
