//! Parsed objects of several resources, as of one moment. Pure.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use serde_json::Value;
use skiff_client::{ListOptions, Target, scan};
use skiff_proto::model::SERVICE_NAME_LABEL;
use skiff_proto::resource::{ENDPOINT_SLICES, EVENTS, PODS};
use skiff_proto::static_pod::MIRROR;
use skiff_proto::{FieldSelector, Object, ObjectKey, Resource};

use crate::fields::{LAST_APPLIED, items, last_seen, name, namespace, text, uid};

/// One list that fills `Objects`. No two sources may have the same resource.
#[derive(Debug, Clone, PartialEq)]
pub struct Source {
    pub target: Target,
    pub fields: String,
}

impl Source {
    pub fn new(resource: &Resource, namespace: &str) -> Self {
        Self { target: Target::all(resource, namespace), fields: String::new() }
    }

    /// Only the objects whose field has this value.
    pub fn with(self, field: &str, value: &str) -> Self {
        Self { fields: FieldSelector::equal(field, value).to_string(), ..self }
    }

    pub fn options(&self) -> ListOptions {
        let fields = FieldSelector::parse(&self.fields).unwrap_or_default();
        ListOptions { fields, ..ListOptions::default() }
    }
}

#[derive(Debug, Default)]
pub struct Objects {
    /// A resource that the user may not list is missing.
    lists: BTreeMap<Resource, List>,
}

#[derive(Debug, Default)]
struct List {
    objects: BTreeMap<ObjectKey, Value>,
    /// The objects of each of `parents`. It is built on first use after a change.
    children: OnceLock<BTreeMap<ObjectKey, Vec<ObjectKey>>>,
}

/// What an object belongs to, with its namespace: the name of an Event's object or of an
/// EndpointSlice's Service, and otherwise the UIDs of the owners.
fn parents(resource: &Resource, object: &Value) -> Vec<ObjectKey> {
    let here = |id: &str| ObjectKey::new(namespace(object), id);
    if *resource == EVENTS {
        let about = &object["involvedObject"];
        vec![ObjectKey::new(text(about, &["namespace"]), text(about, &["name"]))]
    } else if *resource == ENDPOINT_SLICES {
        vec![here(text(object, &["metadata", "labels", SERVICE_NAME_LABEL]))]
    } else {
        items(&object["metadata"]["ownerReferences"])
            .iter()
            .map(|owner| here(text(owner, &["uid"])))
            .collect()
    }
}

impl Objects {
    pub fn replace<'a>(&mut self, resource: &Resource, all: impl IntoIterator<Item = &'a Object>) {
        let parsed = all.into_iter().map(|object| (object.key(), parse(resource, object)));
        *self.list_mut(resource) = parsed.collect();
    }

    pub fn put(&mut self, resource: &Resource, object: &Object) {
        self.list_mut(resource).insert(object.key(), parse(resource, object));
    }

    pub fn remove(&mut self, resource: &Resource, key: &ObjectKey) {
        self.list_mut(resource).remove(key);
    }

    fn list_mut(&mut self, resource: &Resource) -> &mut BTreeMap<ObjectKey, Value> {
        let list = self.lists.entry(resource.clone()).or_default();
        list.children.take();
        &mut list.objects
    }

    pub fn forget(&mut self, resource: &Resource) {
        self.lists.remove(resource);
    }

    /// False if the resource could not be listed, so that a missing object proves nothing.
    pub fn has(&self, resource: &Resource) -> bool {
        self.lists.contains_key(resource)
    }

    pub fn get(&self, resource: &Resource, namespace: &str, name: &str) -> Option<&Value> {
        self.lists.get(resource)?.objects.get(&ObjectKey::new(namespace, name))
    }

    /// The objects of one namespace, or of all if it is empty.
    pub fn list<'a>(
        &'a self,
        resource: &Resource,
        namespace: &'a str,
    ) -> impl Iterator<Item = &'a Value> + use<'a> {
        let from = ObjectKey::new(namespace, "");
        let range =
            self.lists.get(resource).map(|list| list.objects.range(from..)).into_iter().flatten();
        let inside =
            range.take_while(move |(key, _)| namespace.is_empty() || key.namespace == namespace);
        inside.map(|(_, object)| object)
    }

    /// The objects of every resource.
    pub fn everything(&self) -> impl Iterator<Item = &Value> {
        self.lists.values().flat_map(|list| list.objects.values())
    }

    /// The Events about an object, the latest first.
    pub fn events<'a>(&'a self, object: &'a Value) -> Vec<&'a Value> {
        // A kubelet uses the node's name, and a static pod's own UID instead of its mirror's.
        let alias = match text(object, &["kind"]) {
            "Node" => name(object),
            _ => object["metadata"]["annotations"][MIRROR].as_str().unwrap_or(uid(object)),
        };
        let is_about = |event: &&Value| {
            [uid(object), alias].contains(&text(event, &["involvedObject", "uid"]))
        };
        let mut events = self.children(&EVENTS, namespace(object), name(object));
        events.retain(is_about);
        events.sort_by_cached_key(|event| {
            std::cmp::Reverse(last_seen(event).map(|at| at.system_time()))
        });
        events
    }

    /// The objects of a resource that have this owner.
    pub fn owned_by(&self, resource: &Resource, owner: &Value) -> Vec<&Value> {
        self.children(resource, namespace(owner), uid(owner))
    }

    pub fn endpoint_slices(&self, service: &Value) -> Vec<&Value> {
        self.children(&ENDPOINT_SLICES, namespace(service), name(service))
    }

    fn children(&self, resource: &Resource, namespace: &str, parent: &str) -> Vec<&Value> {
        let Some(List { objects, children }) = self.lists.get(resource) else { return Vec::new() };
        let children = children.get_or_init(|| {
            let mut index: BTreeMap<_, Vec<_>> = BTreeMap::new();
            for (key, object) in objects {
                parents(resource, object)
                    .into_iter()
                    .for_each(|parent| index.entry(parent).or_default().push(key.clone()));
            }
            index
        });
        children
            .get(&ObjectKey::new(namespace, parent))
            .into_iter()
            .flatten()
            .filter_map(|key| objects.get(key))
            .collect()
    }

    /// The message of the latest Event that has one of these reasons.
    pub fn event<'a>(&'a self, object: &'a Value, reasons: &[&str]) -> Option<&'a str> {
        let mut events = self.events(object).into_iter();
        let event = events.find(|event| reasons.contains(&text(event, &["reason"])))?;
        Some(text(event, &["message"]))
    }
}

/// `managedFields` is often half of an object, so it is cut out before the rest is parsed.
pub fn parse_without_managed_fields(object: &Object) -> Value {
    let json = object.json.bytes();
    let managed = scan::members_of(&json, "metadata").find(|member| member.key == b"managedFields");
    let parsed = match managed {
        Some(member) => serde_json::from_slice(
            &[&json[..member.value.start], b"null", &json[member.value.end..]].concat(),
        ),
        None => serde_json::from_slice(&json),
    };
    let mut value: Value = parsed.unwrap_or_default();
    if let Some(metadata) = value.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("managedFields");
    }
    value
}

/// Drops the large fields that no explanation reads, because a parsed object takes about ten times
/// its JSON's size.
fn parse(resource: &Resource, object: &Object) -> Value {
    let mut value = parse_without_managed_fields(object);
    let mut remove = |parent: &str, key: &str| {
        value.pointer_mut(parent).and_then(Value::as_object_mut).map(|map| map.remove(key));
    };
    remove("/metadata/annotations", LAST_APPLIED);
    remove("/status", "images");
    if *resource == PODS
        && let Some(volumes) = value.pointer_mut("/spec/volumes").and_then(Value::as_array_mut)
    {
        volumes.retain(|volume| volume.get("projected").is_none());
    }
    value
}
