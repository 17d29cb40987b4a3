//! Reads the fields of parsed Gateways and routes. Pure.

use serde_json::Value;
use skiff_proto::model::gateway::{GROUP, ParentKind, RouteKind};
use skiff_proto::{ObjectKey, Resource};

use crate::fields::{items, name, namespace, text};

/// The conditions that are true if all is well. Others, such as `Conflicted`, are normally false.
const POSITIVE_CONDITIONS: [&str; 3] = ["Accepted", "Programmed", "ResolvedRefs"];

pub fn route_resources() -> [Resource; 5] {
    RouteKind::ALL.map(RouteKind::resource)
}

pub fn is_route_kind(kind: &str) -> bool {
    RouteKind::ALL.iter().any(|known| known.name() == kind)
}

pub fn key(object: &Value) -> ObjectKey {
    ObjectKey::new(namespace(object), name(object))
}

/// The object that one of a route's references names.
pub fn referent(route: &Value, reference: &Value) -> ObjectKey {
    let namespace = reference["namespace"].as_str().unwrap_or(namespace(route));
    ObjectKey::new(namespace, text(reference, &["name"]))
}

/// True if the reference is to this group and kind, which are also its defaults.
fn refers_to(reference: &Value, group: &str, kind: &str) -> bool {
    reference["group"].as_str().unwrap_or(group) == group
        && reference["kind"].as_str().unwrap_or(kind) == kind
}

/// The kind of a Gateway or a ListenerSet, or of a reference to one.
pub fn parent_kind(parent: &Value) -> ParentKind {
    if parent["kind"] == "ListenerSet" { ParentKind::ListenerSet } else { ParentKind::Gateway }
}

/// A route's references to Gateways and ListenerSets.
pub fn parents(route: &Value) -> impl Iterator<Item = &Value> {
    let all = items(&route["spec"]["parentRefs"]).iter();
    all.filter(|to| refers_to(to, GROUP, parent_kind(to).name()))
}

pub fn has_parent(route: &Value, kind: ParentKind, key: &ObjectKey) -> bool {
    parents(route).any(|parent| parent_kind(parent) == kind && referent(route, parent) == *key)
}

/// The Gateway that a ListenerSet names.
pub fn gateway_of(set: &Value) -> ObjectKey {
    referent(set, &set["spec"]["parentRef"])
}

/// The references to the Services that get a share of a route's traffic.
pub fn backend_refs(route: &Value) -> impl Iterator<Item = &Value> {
    let all = items(&route["spec"]["rules"]).iter().flat_map(|rule| items(&rule["backendRefs"]));
    all.filter(|to| refers_to(to, "", "Service") && to["weight"] != 0)
}

/// Those Services, sorted.
pub fn backends(route: &Value) -> Vec<ObjectKey> {
    let mut keys: Vec<_> = backend_refs(route).map(|to| referent(route, to)).collect();
    keys.sort();
    keys.dedup();
    keys
}

/// The listeners of a Gateway that a parent reference selects by name and port.
pub fn listeners<'a>(gateway: &'a Value, parent: &'a Value) -> impl Iterator<Item = &'a Value> {
    let allows = |wanted: &Value, own: &Value| wanted.is_null() || wanted == own;
    items(&gateway["spec"]["listeners"]).iter().filter(move |listener| {
        allows(&parent["sectionName"], &listener["name"])
            && allows(&parent["port"], &listener["port"])
    })
}

/// `Null` if the listener has no status.
pub fn listener_status<'a>(gateway: &'a Value, listener: &str) -> &'a Value {
    let mut all = items(&gateway["status"]["listeners"]).iter();
    all.find(|status| status["name"] == listener).unwrap_or(&Value::Null)
}

/// The conditions that report a problem, in the status of a Gateway, a listener or a route's parent.
pub fn failed_conditions(status: &Value) -> impl Iterator<Item = &Value> {
    items(&status["conditions"]).iter().filter(|condition| match text(condition, &["type"]) {
        "PartiallyInvalid" => condition["status"] == "True",
        other => POSITIVE_CONDITIONS.contains(&other) && condition["status"] == "False",
    })
}

/// True if a hostname of a listener or a route matches. A wildcard stands for one or more labels.
pub fn matches_host(hostname: &str, host: &str) -> bool {
    hostname.strip_prefix('*').map_or(hostname == host, |suffix| host.ends_with(suffix))
}
