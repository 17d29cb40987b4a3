//! The objects that a server did not prune with their manifests, because that would have deleted data.
//! The servers record them in a ConfigMap, with the UID of each as its key.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use skiff_client::{Api, Target};
use skiff_proto::model::{ConfigMap, PartialObjectMetadata};
use skiff_proto::{Resource, Status, resource};

pub const NAMESPACE: &str = "kube-system";
pub const CONFIG_MAP: &str = "skiff-kept-objects";
/// Each server marks the objects in its manifests directory with an annotation under this prefix.
pub const OWNER_PREFIX: &str = "manifests.skiff.io/";
/// With `false`, an object stays when its manifest is removed. With `true`, it goes even if that deletes data.
pub const PRUNE: [&str; 2] = ["skiff.dev/prune", "skiff.io/prune"];

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Kept {
    pub group: String,
    pub version: String,
    pub resource: String,
    pub namespace: String,
    pub name: String,
    /// The manifest that had it.
    pub file: String,
}

impl Kept {
    fn target(&self) -> Target {
        let (group, version, plural) =
            (self.group.clone().into(), self.version.clone().into(), self.resource.clone().into());
        Target::one(&Resource { group, version, plural }, &self.namespace, &self.name)
    }

    /// The object as `skiff delete` takes it.
    pub fn arguments(&self) -> String {
        let Self { group, resource, namespace, name, .. } = self;
        let group = if group.is_empty() { String::new() } else { format!(".{group}") };
        let namespace =
            if namespace.is_empty() { String::new() } else { format!(" -n {namespace}") };
        format!("{resource}{group}/{name}{namespace}")
    }
}

/// The records by UID. `None` is for an object that was deleted, is in a manifest again, or is now
/// kept on purpose.
pub async fn read(api: &dyn Api) -> Result<BTreeMap<String, Option<Kept>>, Status> {
    let records: ConfigMap =
        match api.get(&Target::one(&resource::CONFIG_MAPS, NAMESPACE, CONFIG_MAP)).await {
            Err(status) if status.is_not_found() => return Ok(BTreeMap::new()),
            object => object?.parse().map_err(Status::internal)?,
        };
    let mut current = BTreeMap::new();
    for (uid, json) in records.data {
        let kept = match serde_json::from_str::<Kept>(&json) {
            Ok(kept) => is_undecided(api, &uid, &kept).await?.then_some(kept),
            Err(_) => None,
        };
        current.insert(uid, kept);
    }
    Ok(current)
}

async fn is_undecided(api: &dyn Api, uid: &str, kept: &Kept) -> Result<bool, Status> {
    let object = match api.get(&kept.target()).await {
        Err(status) if status.is_not_found() => return Ok(false),
        object => object?,
    };
    let annotations =
        object.parse::<PartialObjectMetadata>().map_err(Status::internal)?.metadata.annotations;
    let is_decided = |(key, value): (&String, &String)| {
        key.starts_with(OWNER_PREFIX) || PRUNE.contains(&key.as_str()) && value == "false"
    };
    Ok(object.uid() == uid && !object.is_terminating() && !annotations.iter().any(is_decided))
}
