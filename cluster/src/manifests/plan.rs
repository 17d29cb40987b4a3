//! Decides in which order objects are applied, and which objects may be pruned.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use skiff_client::{ResourceInfo, Target};
use skiff_proto::Resource;
use skiff_proto::resource::{
    CUSTOM_RESOURCE_DEFINITIONS, NAMESPACES, NODES, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES,
    STATEFUL_SETS,
};
use skiff_proto::value::text_at;

pub use crate::manifests::kept::OWNER_PREFIX;
use crate::manifests::kept::PRUNE;

/// How long an object must be missing from the manifests before it is pruned.
pub const GRACE_PERIOD: Duration = Duration::from_secs(60);
/// Deleting an object of these resources deletes data.
const DATA_RESOURCES: [Resource; 8] = [
    PERSISTENT_VOLUME_CLAIMS,
    PERSISTENT_VOLUMES,
    NAMESPACES,
    CUSTOM_RESOURCE_DEFINITIONS,
    Resource::new("snapshot.storage.k8s.io", "v1", "volumesnapshots"),
    Resource::new("snapshot.storage.k8s.io", "v1", "volumesnapshotcontents"),
    Resource::new("groupsnapshot.storage.k8s.io", "v1", "volumegroupsnapshots"),
    Resource::new("groupsnapshot.storage.k8s.io", "v1", "volumegroupsnapshotcontents"),
];
const SYSTEM_NAMESPACES: [&str; 4] = ["default", "kube-system", "kube-public", "kube-node-lease"];

/// Identifies an object in any API version.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ObjectId {
    pub group: String,
    pub resource: String,
    pub namespace: String,
    pub name: String,
}

impl ObjectId {
    pub fn of(target: &Target) -> Self {
        Self {
            group: target.resource.group.to_string(),
            resource: target.resource.plural.to_string(),
            namespace: target.namespace.clone(),
            name: target.name.clone(),
        }
    }

    fn is(&self, resource: &Resource) -> bool {
        resource.is_named(&self.group, &self.resource)
    }

    /// The name of the CRD, if this is a custom object.
    pub fn crd_name(&self) -> String {
        format!("{}.{}", self.resource, self.group)
    }

    /// True if deleting this object deletes the other one too.
    fn contains(&self, other: &Self) -> bool {
        self.is(&NAMESPACES) && self.name == other.namespace
            || self.is(&CUSTOM_RESOURCE_DEFINITIONS) && self.name == other.crd_name()
    }
}

impl fmt::Display for ObjectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.namespace.is_empty() { "" } else { "/" };
        write!(f, "{} {}{separator}{}", self.resource, self.namespace, self.name)
    }
}

/// The file that each object comes from.
pub type Objects = BTreeMap<ObjectId, String>;

fn group_and_version(object: &Value) -> (&str, &str) {
    let api_version = text_at(object, "/apiVersion");
    api_version.split_once('/').unwrap_or(("", api_version))
}

/// Objects are applied in ascending order of this, so that they find what they refer to.
pub fn rank(object: &Value) -> u8 {
    match text_at(object, "/kind") {
        "Namespace" | "CustomResourceDefinition" => 0,
        "ServiceAccount" | "Secret" | "ConfigMap" | "LimitRange" | "ResourceQuota"
        | "PriorityClass" | "RuntimeClass" | "StorageClass" | "IngressClass" => 1,
        _ => 2,
    }
}

/// True if `crd` is the CRD of the object's kind.
pub fn defines(crd: &Value, object: &Value) -> bool {
    crd["kind"] == "CustomResourceDefinition"
        && crd["spec"]["names"]["kind"] == object["kind"]
        && crd["spec"]["group"] == group_and_version(object).0
}

/// Where to apply an object, or `None` if its kind is not served.
pub fn target(object: &Value, served: &[ResourceInfo]) -> Option<Target> {
    let (group, version) = group_and_version(object);
    let info = served.iter().find(|i| i.resource.group == group && object["kind"] == *i.kind)?;
    let namespace = match text_at(object, "/metadata/namespace") {
        _ if !info.namespaced => "",
        "" => "default",
        namespace => namespace,
    };
    let resource = Resource { version: version.to_owned().into(), ..info.resource.clone() };
    Some(Target::one(&resource, namespace, text_at(object, "/metadata/name")))
}

/// What went wrong in one pass over the directory.
#[derive(Default)]
pub struct Failures {
    /// A file could not be read or parsed, so it might contain any object.
    pub unreadable: bool,
    /// The files and the names of the objects that could not be applied.
    pub files: BTreeSet<String>,
    pub names: BTreeSet<String>,
}

/// The objects that were applied before and are in no manifest now, in the order of deletion.
/// An object is left out if an error might explain its absence, or if deleting it would delete an
/// object that stays.
pub fn prunable(applied: &Objects, desired: &Objects, failures: &Failures) -> Vec<ObjectId> {
    let (mut stale, kept): (Vec<_>, Vec<_>) = applied.iter().partition(|(id, file)| {
        let is_in_doubt = failures.unreadable
            || failures.files.contains(*file)
            || failures.names.contains(&id.name);
        !desired.contains_key(*id) && !is_in_doubt
    });
    let staying = || kept.iter().map(|(id, _)| *id).chain(desired.keys());
    stale.retain(|(id, _)| !staying().any(|other| id.contains(other)));
    stale.sort_by_key(|(id, _)| id.is(&NAMESPACES) || id.is(&CUSTOM_RESOURCE_DEFINITIONS));
    stale.into_iter().map(|(id, _)| id.clone()).collect()
}

/// Since when each prunable object has been missing, without a break.
#[derive(Default)]
pub struct Absences(BTreeMap<ObjectId, Instant>);

impl Absences {
    /// Returns the objects whose grace period has ended, and when the next one ends. An object that
    /// is not in `prunable` starts a new period the next time that it is.
    pub fn due(
        &mut self,
        mut prunable: Vec<ObjectId>,
        now: Instant,
    ) -> (Vec<ObjectId>, Option<Duration>) {
        let since = |id: &ObjectId| self.0.get(id).copied().unwrap_or(now);
        self.0 = prunable.iter().map(|id| (id.clone(), since(id))).collect();
        let left = |id: &ObjectId| GRACE_PERIOD.saturating_sub(now - self.0[id]);
        let next = prunable.iter().map(left).filter(|left| !left.is_zero()).min();
        prunable.retain(|id| left(id).is_zero());
        (prunable, next)
    }
}

/// True if deleting the object deletes data, whether or not it owns a claim yet.
pub fn has_data(id: &ObjectId, object: &Value) -> bool {
    let when_deleted = text_at(object, "/spec/persistentVolumeClaimRetentionPolicy/whenDeleted");
    DATA_RESOURCES.iter().any(|resource| id.is(resource))
        || id.is(&STATEFUL_SETS) && when_deleted == "Delete"
}

#[derive(Debug, PartialEq, Eq)]
pub enum Prune {
    Delete,
    /// Like `Release`, and list the object in `skiff status`.
    Keep,
    /// Remove this server's annotation and keep the object.
    Release,
    /// The object does not come from this server's directory.
    Forget,
}

/// `owner` is the key of this server's annotation.
pub fn prune(
    id: &ObjectId,
    annotations: &BTreeMap<String, String>,
    owner: &str,
    has_data: bool,
) -> Prune {
    let says =
        |value: &str| PRUNE.iter().filter_map(|key| annotations.get(*key)).any(|v| v == value);
    let is_shared = annotations.keys().any(|key| key.starts_with(OWNER_PREFIX) && key != owner);
    let is_protected = says("false")
        || id.is(&NODES)
        || id.is(&NAMESPACES) && SYSTEM_NAMESPACES.contains(&id.name.as_str());
    if !annotations.contains_key(owner) {
        Prune::Forget
    } else if is_shared || is_protected {
        Prune::Release
    } else if has_data && !says("true") {
        Prune::Keep
    } else {
        Prune::Delete
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use skiff_proto::resource::CONFIG_MAPS;

    use super::*;

    const WIDGETS: Resource = Resource::new("example.com", "v1", "widgets");

    fn id(resource: &Resource, namespace: &str, name: &str) -> ObjectId {
        ObjectId::of(&Target::one(resource, namespace, name))
    }

    /// Checks what is pruned when only the objects with the `desired` names remain.
    #[track_caller]
    fn check(desired: &[&str], failures: Failures, expected: &[&str]) {
        let applied = Objects::from([
            (id(&NAMESPACES, "", "shop"), "base.yaml".into()),
            (id(&CUSTOM_RESOURCE_DEFINITIONS, "", "widgets.example.com"), "base.yaml".into()),
            (id(&CONFIG_MAPS, "shop", "settings"), "shop.yaml".into()),
            (id(&WIDGETS, "default", "small"), "widgets.yaml".into()),
        ]);
        let mut remaining = applied.clone();
        remaining.retain(|id, _| desired.contains(&id.name.as_str()));
        let pruned = prunable(&applied, &remaining, &failures);
        assert_eq!(pruned.iter().map(|id| &id.name).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn namespaces_and_crds_are_pruned_last_and_only_when_unused() {
        check(&[], Failures::default(), &["settings", "small", "shop", "widgets.example.com"]);
        check(&["settings"], Failures::default(), &["small", "widgets.example.com"]);
        check(&["small"], Failures::default(), &["settings", "shop"]);
    }

    #[test]
    fn an_error_protects_what_it_might_hide() {
        check(&[], Failures { unreadable: true, ..Default::default() }, &[]);
        let files = ["shop.yaml".to_owned()].into();
        check(&[], Failures { files, ..Default::default() }, &["small", "widgets.example.com"]);
        let names = ["small".to_owned()].into();
        check(&[], Failures { names, ..Default::default() }, &["settings", "shop"]);
    }

    #[test]
    fn an_object_must_be_missing_for_a_whole_minute() {
        let (mut absences, start) = (Absences::default(), Instant::now());
        let map = id(&CONFIG_MAPS, "shop", "settings");
        let mut check = |seconds, is_missing: bool, (due, next): (usize, Option<u64>)| {
            let missing = Vec::from_iter(is_missing.then(|| map.clone()));
            let found = absences.due(missing, start + Duration::from_secs(seconds));
            assert_eq!((found.0.len(), found.1), (due, next.map(Duration::from_secs)), "{seconds}");
        };
        check(0, true, (0, Some(60)));
        check(2, false, (0, None));
        check(70, true, (0, Some(60)));
        check(129, true, (0, Some(1)));
        check(130, true, (1, None));
    }

    #[test]
    fn data_is_deleted_only_after_an_opt_in() {
        let own = "manifests.skiff.io/a";
        let decide = |resource: &Resource, object: Value, opt_in: &str| {
            let (id, annotations) =
                (id(resource, "shop", "db"), [(own, "db.yaml"), (PRUNE[0], opt_in)]);
            let annotations = annotations.map(|(key, value)| (key.to_owned(), value.to_owned()));
            prune(&id, &annotations.into(), own, has_data(&id, &object))
        };
        for resource in &DATA_RESOURCES {
            assert_eq!(decide(resource, Value::Null, "yes"), Prune::Keep);
            assert_eq!(decide(resource, Value::Null, "true"), Prune::Delete);
        }
        for (policy, expected) in [("Delete", Prune::Keep), ("Retain", Prune::Delete)] {
            let set = serde_json::json!({"spec": {"persistentVolumeClaimRetentionPolicy": {"whenDeleted": policy}}});
            assert_eq!(decide(&STATEFUL_SETS, set, ""), expected);
        }
    }

    #[test]
    fn only_an_object_that_no_other_server_has_is_deleted() {
        let (own, other) = ("manifests.skiff.io/a", "manifests.skiff.io/b");
        let decide = |id: &ObjectId, keys: &[&str]| {
            let annotations = keys.iter().map(|key| ((*key).to_owned(), "false".to_owned()));
            prune(id, &annotations.collect(), own, false)
        };
        let map = id(&CONFIG_MAPS, "shop", "settings");
        assert_eq!(decide(&map, &[own]), Prune::Delete);
        assert_eq!(decide(&map, &[own, other]), Prune::Release);
        for key in PRUNE {
            assert_eq!(decide(&map, &[own, key]), Prune::Release);
        }
        assert_eq!(decide(&map, &[other]), Prune::Forget);
        assert_eq!(decide(&id(&NAMESPACES, "", "kube-system"), &[own]), Prune::Release);
        assert_eq!(decide(&id(&NODES, "", "node-1"), &[own]), Prune::Release);
    }

    fn object(api_version: &str, kind: &str, namespace: &str) -> Value {
        json!({"apiVersion": api_version, "kind": kind, "metadata": {"namespace": namespace, "name": "a"}})
    }

    /// An object with a wrong identity would be applied, and then pruned under its former one.
    #[test]
    fn an_object_is_identified_by_its_group_kind_and_scope() {
        let info = |resource: &Resource, kind: &str, namespaced| ResourceInfo {
            resource: resource.clone(),
            kind: kind.to_owned(),
            namespaced,
            singular: String::new(),
            short_names: Vec::new(),
            categories: Vec::new(),
            verbs: Vec::new(),
            subresources: Vec::new(),
            columns: Vec::new(),
        };
        let served = [
            info(&NODES, "Node", false),
            info(&CONFIG_MAPS, "ConfigMap", true),
            info(&WIDGETS, "Widget", true),
        ];
        let find = |api_version, kind, namespace| {
            let target = target(&object(api_version, kind, namespace), &served)?;
            Some(format!("{} in {}", ObjectId::of(&target), target.resource.version))
        };
        assert_eq!(find("v1", "ConfigMap", "shop").as_deref(), Some("configmaps shop/a in v1"));
        assert_eq!(find("v1", "ConfigMap", "").as_deref(), Some("configmaps default/a in v1"));
        assert_eq!(find("v1", "Node", "shop").as_deref(), Some("nodes a in v1"));
        assert_eq!(
            find("example.com/v2", "Widget", "shop").as_deref(),
            Some("widgets shop/a in v2")
        );
        assert_eq!(find("example.org/v1", "Widget", "shop"), None);
        assert_eq!(find("example.com/v1", "Gadget", "shop"), None);
    }

    #[test]
    fn a_crd_defines_one_kind_of_one_group() {
        let spec = json!({"group": "example.com", "names": {"kind": "Widget"}});
        let crd = json!({"kind": "CustomResourceDefinition", "spec": spec});
        let widget = object("example.com/v1", "Widget", "");
        assert!(defines(&crd, &widget));
        assert!(!defines(&crd, &object("example.org/v1", "Widget", "")));
        assert!(!defines(&crd, &object("example.com/v1", "Gadget", "")));
        assert!(!defines(&json!({"kind": "Template", "spec": spec}), &widget));
    }

    #[test]
    fn an_object_is_applied_after_those_that_it_may_refer_to() {
        let ranks = ["Namespace", "Secret", "Deployment"].map(|kind| rank(&object("v1", kind, "")));
        assert!(ranks[0] < ranks[1] && ranks[1] < ranks[2], "{ranks:?}");
    }
}
