//! CustomResourceDefinitions: kinds made while the server runs. Their schemas hold schemas, so
//! their fields and rules are in `custom::definition`; the tables here have only what patches must
//! know.

use serde_json::{Value, json};
use skiff_proto::Timestamp;

use crate::builtin::shared::meta::OBJECT_META;
use crate::custom::definition::{self, CLEANUP_FINALIZER, names};
use crate::custom::finalizer_warnings;
use crate::field_table::tables;
use crate::rules::{ALL_METADATA, Rules};
use crate::{DefaultRoles, Kind, columns};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::CUSTOM_RESOURCE_DEFINITIONS,
    kind: definition::KIND,
    singular: "customresourcedefinition",
    short_names: &["crd", "crds"],
    categories: &["api-extensions"],
    namespaced: false,
    subresources: &["status"],
    fields: &CUSTOM_RESOURCE_DEFINITION,
    columns: &columns::NAME_AND_CREATED_AT,
    defaults: definition::apply_defaults,
    rules: &RULES,
    default_roles: DefaultRoles::None,
    ..Kind::DEFAULT
};

static RULES: Rules = Rules {
    has_status: true,
    status_keeps: ALL_METADATA,
    has_generation: true,
    decode: |_, json, validation| definition::decode::decode(json, validation),
    prepare_create: definition::prepare_create,
    prepare_update: |new, _| definition::remember_storage_version(new),
    validate_new: definition::validate_new,
    validate_change: definition::validate_change,
    validate_status: definition::validate_status,
    warnings,
    begin_deletion,
    ..Rules::DEFAULT
};

tables! {
    pub(crate) static CUSTOM_RESOURCE_DEFINITION = "CustomResourceDefinition" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        object("spec", &SPEC).always(),
        object("status", &STATUS).always(),
    }

    static SPEC = "CustomResourceDefinitionSpec" {}

    static STATUS = "CustomResourceDefinitionStatus" {}
}

fn warnings(new: &Value, old: Option<&Value>) -> Vec<String> {
    let mut warnings = definition::warnings(new, old);
    warnings.extend(finalizer_warnings(new, old));
    warnings
}

/// Its objects go first.
fn begin_deletion(definition: &mut Value, now: Timestamp) {
    let Some(metadata) = definition.get_mut("metadata").and_then(Value::as_object_mut) else {
        return;
    };
    let finalizers = metadata.entry("finalizers").or_insert_with(|| json!([]));
    if let Some(finalizers) = finalizers.as_array_mut()
        && !finalizers.contains(&json!(CLEANUP_FINALIZER))
    {
        finalizers.push(json!(CLEANUP_FINALIZER));
    }
    let message =
        "CustomResourceDefinition marked for deletion; CustomResource deletion will begin soon";
    names::terminating(&mut definition["status"], "InstanceDeletionPending", message, now);
}
