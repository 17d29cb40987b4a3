//! `CustomResourceDefinition` v1: its own fields, rules and status, and the kind made from it.

pub mod decode;
mod default_rules;
pub(crate) mod fields;
pub mod help;
pub mod names;
mod rules;
mod schema_rules;
mod structural;
pub mod version_order;
mod warnings;

use std::cmp::Ordering;
use std::sync::Arc;

use serde_json::{Value, json};

use super::build::Interner;
use super::conversion::ConversionWebhook;
use super::gateway::GatewayKind;
use super::version::{Names, Schema, Version};
use crate::FieldError;
use crate::validation::{flag, list, text};

pub use rules::{validate_change, validate_new, validate_status};
pub use warnings::warnings;

pub const GROUP: &str = "apiextensions.k8s.io";
pub const KIND: &str = "CustomResourceDefinition";
/// Holds a definition until the objects of its kind are gone.
pub const CLEANUP_FINALIZER: &str = "customresourcecleanup.apiextensions.k8s.io";

/// A custom kind as it is served.
#[derive(Debug)]
pub struct Definition {
    /// `widgets.example.com`
    pub name: Box<str>,
    pub names: Arc<Names>,
    /// In the order of the definition.
    pub versions: Box<[Version]>,
    /// Its names are accepted, so its objects are served.
    pub established: bool,
    /// `None` if the conversion strategy is `None`.
    pub conversion_webhook: Option<Box<ConversionWebhook>>,
    /// Set if the definition is part of skiff and has no stored CRD.
    pub built_in: Option<&'static GatewayKind>,
}

skiff_proto::thread_safe!(Definition {
    name,
    names,
    versions,
    established,
    conversion_webhook,
    built_in
});

impl Definition {
    /// A definition from its object, decoded and with its defaults.
    pub fn parse(object: &Value) -> Result<Self, Vec<FieldError>> {
        let errors = rules::validate_spec(object, None);
        if errors.is_empty() { Ok(Self::load(object)) } else { Err(errors) }
    }

    /// A definition that was checked when it was written.
    pub fn load(object: &Value) -> Self {
        Self::load_sharing(object, &mut Interner::default())
    }

    /// The same, its types shared with those that `interner` knows.
    pub fn load_sharing(object: &Value, interner: &mut Interner) -> Self {
        Self::load_with(object, &mut |schema| Schema::Built(interner.build(schema)))
    }

    pub(super) fn load_with(object: &Value, build: &mut dyn FnMut(&Value) -> Schema) -> Self {
        let spec = &object["spec"];
        let accepted = &object["status"]["acceptedNames"];
        let wanted = &spec["names"];
        // Names that others hold are not this kind's, even if its definition asks for them.
        let names = if text(accepted, "plural").is_empty() { wanted } else { accepted };
        let texts = |value: &Value, key: &str| {
            list(value, key).iter().filter_map(Value::as_str).map(Box::from).collect()
        };
        let names = Arc::new(Names {
            group: text(spec, "group").into(),
            plural: text(names, "plural").into(),
            singular: text(names, "singular").into(),
            kind: text(names, "kind").into(),
            list_kind: text(names, "listKind").into(),
            short_names: texts(names, "shortNames"),
            categories: texts(names, "categories"),
            namespaced: text(spec, "scope") == "Namespaced",
        });
        let versions = list(spec, "versions");
        let load = |version: &Value| {
            let schema = build(&version["schema"]["openAPIV3Schema"]);
            let mut built = Version::new(names.clone(), version, schema);
            built.deprecation = deprecation(&names, version, versions).map(String::into);
            built
        };
        Self {
            name: text(&object["metadata"], "name").into(),
            versions: versions.iter().map(load).collect(),
            names,
            established: rules::is_established(object),
            conversion_webhook: ConversionWebhook::of(&spec["conversion"]).map(Box::new),
            built_in: None,
        }
    }

    pub fn version(&self, name: &str) -> Option<&Version> {
        self.versions.iter().find(|version| *version.name == *name)
    }

    /// The version that objects are stored in.
    pub fn storage(&self) -> Option<&Version> {
        self.versions.iter().find(|version| version.storage)
    }

    /// The served versions, the preferred one first.
    pub fn served(&self) -> Vec<&Version> {
        let mut served: Vec<&Version> = self.versions.iter().filter(|v| v.served).collect();
        served.sort_by(|a, b| version_order::compare(&b.name, &a.name));
        served
    }
}

/// The warning of a deprecated version, and the version to use instead.
fn deprecation(names: &Names, version: &Value, all: &[Value]) -> Option<String> {
    if !flag(version, "deprecated") {
        return None;
    }
    if let Some(warning) = version.get("deprecationWarning").and_then(Value::as_str) {
        return Some(warning.to_owned());
    }
    let (group, kind, name) = (&names.group, &names.kind, text(version, "name"));
    let newer = |other: &&Value| {
        flag(other, "served")
            && !flag(other, "deprecated")
            && version_order::compare(text(other, "name"), name) == Ordering::Greater
    };
    let newest = all.iter().filter(newer).map(|other| text(other, "name"));
    let newest = newest.max_by(|a, b| version_order::compare(a, b));
    let instead = newest.map(|newest| format!("; use {group}/{newest} {kind}")).unwrap_or_default();
    Some(format!("{group}/{name} {kind} is deprecated{instead}"))
}

/// Fills in upstream's defaults.
pub fn apply_defaults(object: &mut Value) {
    let Some(spec) = object.get_mut("spec").filter(|spec| spec.is_object()) else { return };
    if let Some(names) = spec.get_mut("names").filter(|names| names.is_object()) {
        let kind = text(names, "kind").to_owned();
        if text(names, "singular").is_empty() && !kind.is_empty() {
            names["singular"] = json!(kind.to_lowercase());
        }
        if text(names, "listKind").is_empty() && !kind.is_empty() {
            names["listKind"] = json!(format!("{kind}List"));
        }
    }
    if spec.get("conversion").is_none() {
        spec["conversion"] = json!({"strategy": "None"});
    }
    let service = spec.pointer_mut("/conversion/webhook/clientConfig/service");
    if let Some(Value::Object(service)) = service {
        service.entry("port").or_insert_with(|| json!(443));
    }
    let storage = list(spec, "versions").iter().find(|version| flag(version, "storage"));
    let storage = storage.map(|version| version["name"].clone());
    let status = object.get("status");
    if let Some(storage) = storage
        && status
            .is_none_or(|status| status.is_object() && list(status, "storedVersions").is_empty())
    {
        object["status"]["storedVersions"] = json!([storage]);
    }
}

/// A client that creates a definition cannot set its status.
pub fn prepare_create(object: &mut Value) {
    object["status"] = json!({
        "conditions": [],
        "acceptedNames": {"plural": "", "kind": ""},
        "storedVersions": [],
    });
    remember_storage_version(object);
}

/// A new storage version joins those that objects may be stored in.
pub fn remember_storage_version(object: &mut Value) {
    let versions = list(&object["spec"], "versions");
    let Some(storage) = versions.iter().find(|version| flag(version, "storage")) else { return };
    let name = storage["name"].clone();
    if !list(&object["status"], "storedVersions").contains(&name) {
        let mut stored = list(&object["status"], "storedVersions").to_vec();
        stored.push(name);
        object["status"]["storedVersions"] = Value::Array(stored);
    }
}
