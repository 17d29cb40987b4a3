//! ResourceClaims: requests for devices.

use serde_json::Value;

use super::claim_spec::{self, RESOURCE_CLAIM_SPEC};
use super::claim_status::{self, RESOURCE_CLAIM_STATUS};
use crate::builtin::shared::meta::OBJECT_META;
use crate::columns::{Column, Columns, age, name};
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::{ALL_METADATA, Rules};
use crate::validation::{Errors, list};
use crate::{DefaultRoles, FieldError, Kind};

pub(crate) static KIND: Kind = Kind {
    resource: super::RESOURCE_CLAIMS,
    kind: "ResourceClaim",
    singular: "resourceclaim",
    namespaced: true,
    subresources: &["status"],
    fields: &RESOURCE_CLAIM,
    columns: &COLUMNS,
    defaults: |claim| claim_spec::default_counts(claim.pointer_mut("/spec")),
    rules: &RULES,
    default_roles: DefaultRoles::ViewReadsEditWrites,
    ..Kind::DEFAULT
};

static RULES: Rules = Rules {
    has_status: true,
    status_keeps: ALL_METADATA,
    prepare_status: claim_status::prepare,
    validate_new,
    validate_change: claim_spec::validate_immutable,
    validate_status: claim_status::validate,
    ..Rules::DEFAULT
};

tables! {
    /// A request for devices. The scheduler allocates them when a pod uses the claim.
    static RESOURCE_CLAIM = "ResourceClaim" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        /// The requested devices. Immutable.
        2: object("spec", &RESOURCE_CLAIM_SPEC).required().or_empty(),
        3: object("status", &RESOURCE_CLAIM_STATUS).always(),
    }
}

fn validate_new(claim: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    claim_spec::validate(&mut errors, &Path::ROOT.field("spec"), &claim["spec"]);
    errors.into_vec()
}

static COLUMNS: Columns = Columns {
    columns: &[
        Column::NAME,
        Column::text("State", "Whether the claim is pending, allocated, reserved or deleted."),
        Column::AGE,
    ],
    cells: |claim, now| vec![name(claim), state(claim).into(), age(claim, now)],
};

fn state(claim: &Value) -> String {
    let deleted = !claim["metadata"]["deletionTimestamp"].is_null();
    let allocated = !claim["status"]["allocation"].is_null();
    let reserved = allocated && !list(&claim["status"], "reservedFor").is_empty();
    let states = [
        deleted.then_some("deleted"),
        (!deleted && !allocated).then_some("pending"),
        allocated.then_some("allocated"),
        reserved.then_some("reserved"),
    ];
    states.into_iter().flatten().collect::<Vec<_>>().join(",")
}
