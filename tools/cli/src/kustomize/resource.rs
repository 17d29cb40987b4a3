//! One object on its way, with the names that it had before.

use std::rc::Rc;

use serde_json::{Map, Value};

use super::kustomization::Behavior;
use super::provenance::Origin;
use crate::manifest::text;

/// Kinds without a namespace that people have in such folders. Custom ones are taken to have one,
/// as upstream does.
const CLUSTER_KINDS: [&str; 12] = [
    "APIService",
    "CSIDriver",
    "CSINode",
    "ClusterTrustBundle",
    "MutatingWebhookConfiguration",
    "PodSecurityPolicy",
    "RuntimeClass",
    "ValidatingAdmissionPolicy",
    "ValidatingAdmissionPolicyBinding",
    "ValidatingWebhookConfiguration",
    "VolumeAttachment",
    "VolumeAttributesClass",
];

/// Group, version and kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Gvk<'a> {
    pub group: &'a str,
    pub version: &'a str,
    pub kind: &'a str,
}

impl<'a> Gvk<'a> {
    fn new(api_version: &'a str, kind: &'a str) -> Self {
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        Self { group, version, kind }
    }

    pub fn of(object: &'a Value) -> Self {
        Self::new(text(object, &["apiVersion"]), text(object, &["kind"]))
    }

    /// Uses `self` as a selector, in which an empty part matches anything.
    pub fn selects(self, other: Gvk<'_>) -> bool {
        let fits = |wanted: &str, actual: &str| wanted.is_empty() || wanted == actual;
        fits(self.kind, other.kind)
            && fits(self.group, other.group)
            && fits(self.version, other.version)
    }

    fn is_namespaced(self) -> bool {
        let mut kinds = skiff_kinds::kinds().iter();
        let known = kinds.find(|one| one.kind == self.kind && one.resource.group == self.group);
        known.map_or(!CLUSTER_KINDS.contains(&self.kind), |known| known.namespaced)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Id {
    pub api_version: String,
    pub kind: String,
    /// Empty: `default`, or none.
    pub namespace: String,
    pub name: String,
}

impl Id {
    pub fn of(object: &Value) -> Self {
        let namespace = text(object, &["metadata", "namespace"]);
        let is_none = matches!(namespace, "" | "default") || !Gvk::of(object).is_namespaced();
        let own = |path: &[&str]| text(object, path).to_owned();
        Self {
            api_version: own(&["apiVersion"]),
            kind: own(&["kind"]),
            namespace: if is_none { String::new() } else { namespace.to_owned() },
            name: own(&["metadata", "name"]),
        }
    }

    pub fn gvk(&self) -> Gvk<'_> {
        Gvk::new(&self.api_version, &self.kind)
    }

    pub fn shown(&self) -> String {
        let Self { api_version, kind, namespace, name } = self;
        let namespace = if namespace.is_empty() { "[noNs]" } else { namespace };
        format!("{kind}.{api_version}/{name}.{namespace}")
    }
}

#[derive(Debug, Clone)]
pub struct Resource {
    pub object: Value,
    /// Every id before a change of its name or namespace, the first one first.
    pub before: Vec<Id>,
    /// What was put in front of its name and behind it.
    pub affixes: (Vec<String>, Vec<String>),
    /// Its name ends with a digest of its content.
    pub hashed: bool,
    pub behavior: Behavior,
    /// The names of the vars that take their value from this object.
    pub vars: Vec<String>,
    pub origin: Origin,
    pub transformations: Vec<Rc<Origin>>,
}

impl Resource {
    pub fn new(object: Value, origin: Origin) -> Self {
        Self {
            object,
            before: Vec::new(),
            affixes: Default::default(),
            hashed: false,
            behavior: Behavior::Create,
            vars: Vec::new(),
            origin,
            transformations: Vec::new(),
        }
    }

    pub fn id(&self) -> Id {
        Id::of(&self.object)
    }

    /// As it was when it was read.
    pub fn first_id(&self) -> Id {
        self.before.first().cloned().unwrap_or_else(|| self.id())
    }

    pub fn is_known_as(&self, matches: impl Fn(&Id) -> bool) -> bool {
        matches(&self.id()) || self.before.iter().any(matches)
    }

    pub fn is_namespaced(&self) -> bool {
        Gvk::of(&self.object).is_namespaced()
    }

    /// Call this before changing the name or namespace, so that references follow.
    pub fn remember_id(&mut self) {
        let id = self.id();
        if !self.before.contains(&id) {
            self.before.push(id);
        }
    }

    pub fn metadata(&mut self) -> &mut Map<String, Value> {
        map_at(&mut self.object, "metadata")
    }
}

/// The map at a key; one is made where none is.
pub fn map_at<'a>(value: &'a mut Value, key: &str) -> &'a mut Map<String, Value> {
    let slot = as_map(value).entry(key).or_insert(Value::Null);
    as_map(slot)
}

pub fn as_map(value: &mut Value) -> &mut Map<String, Value> {
    if !value.is_object() {
        *value = Value::Object(Map::new());
    }
    match value {
        Value::Object(map) => map,
        _ => unreachable!("it has just been made a map"),
    }
}
