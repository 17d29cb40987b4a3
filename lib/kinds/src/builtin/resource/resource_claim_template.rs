//! ResourceClaimTemplates: the claim that each pod of a workload gets for itself.

use serde_json::Value;

use super::claim_spec::{self, RESOURCE_CLAIM_SPEC};
use crate::builtin::shared::meta::{self, OBJECT_META};
use crate::columns::NAME_AND_AGE;
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::Rules;
use crate::validation::{Errors, map};
use crate::{DefaultRoles, FieldError, Kind};

pub(crate) static KIND: Kind = Kind {
    resource: super::RESOURCE_CLAIM_TEMPLATES,
    kind: "ResourceClaimTemplate",
    singular: "resourceclaimtemplate",
    namespaced: true,
    fields: &RESOURCE_CLAIM_TEMPLATE,
    columns: &NAME_AND_AGE,
    defaults: |template| claim_spec::default_counts(template.pointer_mut("/spec/spec")),
    rules: &RULES,
    default_roles: DefaultRoles::ViewReadsEditWrites,
    ..Kind::DEFAULT
};

static RULES: Rules =
    Rules { validate_new, validate_change: claim_spec::validate_immutable, ..Rules::DEFAULT };

tables! {
    /// A template for the ResourceClaims of pods. skiff creates no claims from it.
    static RESOURCE_CLAIM_TEMPLATE = "ResourceClaimTemplate" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        /// The claim to create. Immutable.
        2: object("spec", &RESOURCE_CLAIM_TEMPLATE_SPEC).required().or_empty(),
    }

    /// The metadata and spec of the claims that are created from a template.
    static RESOURCE_CLAIM_TEMPLATE_SPEC = "ResourceClaimTemplateSpec" {
        /// Labels and annotations of each claim. Other fields are not allowed.
        1: object("metadata", &OBJECT_META).or_empty(),
        /// The spec of each claim.
        2: object("spec", &RESOURCE_CLAIM_SPEC).required().or_empty(),
    }
}

fn validate_new(template: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = Path::ROOT.field("spec");
    let (path, metadata) = (spec.field("metadata"), &template["spec"]["metadata"]);
    meta::annotations(&mut errors, &path.field("annotations"), map(metadata, "annotations"));
    meta::labels(&mut errors, &path.field("labels"), map(metadata, "labels"));
    for key in OBJECT_META.fields.iter().map(|field| field.name) {
        if !matches!(key, "labels" | "annotations") && !metadata[key].is_null() {
            errors.forbidden(&path.field(key), "cannot be set");
        }
    }
    claim_spec::validate(&mut errors, &spec.field("spec"), &template["spec"]["spec"]);
    errors.into_vec()
}
