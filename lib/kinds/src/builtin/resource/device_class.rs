//! DeviceClasses: named sets of devices that claims can request.

use serde_json::Value;

use super::rules::{MAX_CONFIGS, OPAQUE_CONFIGURATION, configuration, items};
use super::selector::{self, DEVICE_SELECTOR};
use crate::builtin::shared::meta::OBJECT_META;
use crate::builtin::shared::names::qualified_name;
use crate::columns::NAME_AND_AGE;
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::Rules;
use crate::validation::Errors;
use crate::{DefaultRoles, FieldError, Kind};

pub(crate) static KIND: Kind = Kind {
    resource: super::DEVICE_CLASSES,
    kind: "DeviceClass",
    singular: "deviceclass",
    namespaced: false,
    fields: &DEVICE_CLASS,
    columns: &NAME_AND_AGE,
    rules: &RULES,
    default_roles: DefaultRoles::None,
    ..Kind::DEFAULT
};

static RULES: Rules = Rules { has_generation: true, validate, ..Rules::DEFAULT };

tables! {
    /// A named set of devices that ResourceClaims can request.
    static DEVICE_CLASS = "DeviceClass" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        2: object("spec", &DEVICE_CLASS_SPEC).required().or_empty(),
    }

    /// The devices of a class and their settings.
    static DEVICE_CLASS_SPEC = "DeviceClassSpec" {
        /// A device belongs to the class if it matches all of these.
        1: objects("selectors", &DEVICE_SELECTOR),
        /// Driver settings for every device that is claimed through this class.
        2: objects("config", &DEVICE_CLASS_CONFIGURATION),
        /// Extended resource that stands for these devices. skiff provides extended resources
        /// only through device plugins.
        4: string("extendedResourceName").pointer(),
    }

    /// Driver settings of a class.
    static DEVICE_CLASS_CONFIGURATION = "DeviceClassConfiguration" {
        /// Settings in the driver's own format.
        1: object("opaque", &OPAQUE_CONFIGURATION).inside(1),
    }
}

fn validate(class: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let (path, spec) = (Path::ROOT.field("spec"), &class["spec"]);
    selector::validate(&mut errors, &path, spec);
    items(&mut errors, (&path, spec), ("config", MAX_CONFIGS), configuration);
    if let Some(name) = spec["extendedResourceName"].as_str().filter(|name| !is_extended(name)) {
        let why = "must be a valid extended resource name";
        errors.invalid(&path.field("extendedResourceName"), name, why);
    }
    errors.into_vec()
}

/// The name has a domain that is not Kubernetes' own, and a quota can refer to it.
fn is_extended(name: &str) -> bool {
    name.contains('/')
        && !name.contains("kubernetes.io/")
        && !name.starts_with("requests.")
        && qualified_name(&format!("requests.{name}")).is_empty()
}
