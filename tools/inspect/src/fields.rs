//! Reads the fields of parsed objects. A missing or malformed field reads as empty.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use skiff_proto::model::is_terminal_phase;
pub use skiff_proto::value::{items, number};
use skiff_proto::{LabelSelector, Quantity, Timestamp};

/// The annotation in which `apply` keeps the manifest, for the next time.
pub const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// Identifies an object.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Reference {
    pub api_version: String,
    pub kind: String,
    pub namespace: String,
    pub name: String,
}

impl Reference {
    pub fn to(object: &Value) -> Self {
        Self::new(object, namespace(object), name(object))
    }

    /// `typed` is anything with an `apiVersion` and a `kind`, such as an owner reference.
    pub fn new(typed: &Value, namespace: &str, name: &str) -> Self {
        Self {
            api_version: text(typed, &["apiVersion"]).to_owned(),
            kind: text(typed, &["kind"]).to_owned(),
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        }
    }
}

/// A text at a path of keys, or nothing.
pub fn text<'a>(object: &'a Value, path: &[&str]) -> &'a str {
    path.iter()
        .try_fold(object, |value, key| value.get(key))
        .and_then(Value::as_str)
        .unwrap_or_default()
}

pub fn time(value: &Value) -> Option<Timestamp> {
    Timestamp::parse(value.as_str()?)
}

pub fn name(object: &Value) -> &str {
    text(object, &["metadata", "name"])
}

pub fn namespace(object: &Value) -> &str {
    text(object, &["metadata", "namespace"])
}

pub fn uid(object: &Value) -> &str {
    text(object, &["metadata", "uid"])
}

pub fn is_terminating(object: &Value) -> bool {
    object["metadata"]["deletionTimestamp"].is_string()
}

/// True for a pod whose containers will not run again.
pub fn has_ended(pod: &Value) -> bool {
    is_terminal_phase(text(pod, &["status", "phase"]))
}

/// The condition of this type, if it has this status.
pub fn condition<'a>(object: &'a Value, kind: &str, status: &str) -> Option<&'a Value> {
    let mut conditions = items(&object["status"]["conditions"]).iter();
    conditions.find(|condition| condition["type"] == kind && condition["status"] == status)
}

pub fn is_ready(object: &Value) -> bool {
    condition(object, "Ready", "True").is_some()
}

/// The owner reference with `controller: true`.
pub fn controller(object: &Value) -> Option<&Value> {
    items(&object["metadata"]["ownerReferences"]).iter().find(|owner| owner["controller"] == true)
}

pub fn is_owned_by(object: &Value, owner: &Value) -> bool {
    let mut owners = items(&object["metadata"]["ownerReferences"]).iter();
    owners.any(|reference| reference["uid"] == uid(owner))
}

/// Whether a Service's selector matches a pod or a pod template. An empty one matches nothing.
pub fn selects(service: &Value, pod: &Value) -> bool {
    let labels = &pod["metadata"]["labels"];
    service["spec"]["selector"].as_object().is_some_and(|selector| {
        !selector.is_empty() && selector.iter().all(|(key, value)| labels[key] == *value)
    })
}

/// Whether a label selector matches an object. An empty one matches everything.
pub fn matches_selector(selector: &Value, object: &Value) -> bool {
    let label = |key: &str| object["metadata"]["labels"][key].as_str();
    let selector = LabelSelector::deserialize(selector).unwrap_or_default().compile();
    selector.is_ok_and(|selector| selector.requirements.iter().all(|r| r.holds(label)))
}

/// The containers and init containers of a pod's spec.
pub fn containers(spec: &Value) -> impl Iterator<Item = &Value> {
    items(&spec["containers"]).iter().chain(items(&spec["initContainers"]))
}

/// `port` is a number, or the name of one of the pod's ports.
pub fn port_number(pod: &Value, port: &Value) -> Option<u16> {
    let mut declared = containers(&pod["spec"]).flat_map(|container| items(&container["ports"]));
    let named = || declared.find(|own| own["name"] == *port)?["containerPort"].as_u64();
    port.as_u64().or_else(named)?.try_into().ok()
}

pub fn protocol(port: &Value) -> &str {
    port["protocol"].as_str().unwrap_or("TCP")
}

/// In billionths.
pub fn quantity(value: &Value) -> i128 {
    value.as_str().and_then(Quantity::parse).map_or(0, |amount| amount.nanos())
}

/// The Service backends of an Ingress, each with a `name` and a `port`.
pub fn backends(ingress: &Value) -> impl Iterator<Item = &Value> {
    let paths = items(&ingress["spec"]["rules"]).iter().flat_map(|r| items(&r["http"]["paths"]));
    let all = paths.map(|path| &path["backend"]).chain([&ingress["spec"]["defaultBackend"]]);
    all.filter_map(|backend| backend.get("service"))
}

/// When an Event last occurred.
pub fn last_seen(event: &Value) -> Option<Timestamp> {
    let times = [
        &event["series"]["lastObservedTime"],
        &event["lastTimestamp"],
        &event["eventTime"],
        &event["metadata"]["creationTimestamp"],
    ];
    times.into_iter().find_map(time)
}

/// `app=web,tier=front`
pub fn pairs(map: &Value) -> String {
    let pair = |(key, value): (&String, &Value)| format!("{key}={}", text(value, &[]));
    map.as_object().into_iter().flatten().map(pair).collect::<Vec<_>>().join(",")
}

/// `5m ago`
pub fn ago(seconds: u64) -> String {
    format!("{} ago", skiff_proto::duration::human(std::time::Duration::from_secs(seconds)))
}

/// `9.4Mi`
pub fn bytes(count: u64) -> String {
    let power = (count.max(1).ilog2() / 10).min(4);
    let number = format!("{:.1}", count as f64 / (1u64 << (10 * power)) as f64);
    format!("{}{}", number.trim_end_matches(".0"), ["", "Ki", "Mi", "Gi", "Ti"][power as usize])
}

/// The slips that a value may have. It is all that a diagnosis keeps of a Secret's value.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ValueShape {
    pub is_empty: bool,
    /// Only of a single line.
    pub ends_with_space: bool,
    pub is_quoted: bool,
    /// It decodes to printable text, which a random password does not.
    pub is_base64: bool,
}

impl ValueShape {
    pub fn of(value: &str) -> Self {
        let is_text = |bytes: Vec<u8>| {
            bytes.len() >= 5 && bytes.trim_ascii_end().iter().all(u8::is_ascii_graphic)
        };
        Self {
            is_empty: value.is_empty(),
            ends_with_space: value.ends_with(char::is_whitespace)
                && !value.trim_end().contains('\n'),
            is_quoted: value.len() > 2
                && ['"', '\''].iter().any(|&c| value.starts_with(c) && value.ends_with(c)),
            is_base64: STANDARD.decode(value).is_ok_and(is_text),
        }
    }
}
