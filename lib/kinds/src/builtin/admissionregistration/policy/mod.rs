//! ValidatingAdmissionPolicies, MutatingAdmissionPolicies and their bindings.

pub mod compiler;
mod fields;
mod rules;
pub mod type_check;

use serde_json::Value;
use skiff_proto::Resource;

use super::GROUP;
use crate::columns::{Column, Columns, age, name, selector};
use crate::rules::{ALL_METADATA, Rules};
use crate::validation::{list, text};
use crate::{Catalog, DefaultRoles, Kind, KindRef};

pub const VALIDATING_POLICIES: Resource = Resource::new(GROUP, "v1", "validatingadmissionpolicies");
pub const VALIDATING_BINDINGS: Resource =
    Resource::new(GROUP, "v1", "validatingadmissionpolicybindings");
pub const MUTATING_POLICIES: Resource = Resource::new(GROUP, "v1", "mutatingadmissionpolicies");
pub const MUTATING_BINDINGS: Resource =
    Resource::new(GROUP, "v1", "mutatingadmissionpolicybindings");

pub(crate) static VALIDATING: Kind = Kind {
    resource: VALIDATING_POLICIES,
    kind: "ValidatingAdmissionPolicy",
    singular: "validatingadmissionpolicy",
    categories: &["api-extensions"],
    namespaced: false,
    subresources: &["status"],
    fields: &fields::VALIDATING_POLICY,
    columns: &VALIDATING_COLUMNS,
    rules: &Rules {
        has_status: true,
        status_keeps: ALL_METADATA,
        has_generation: true,
        validate: rules::validating_policy,
        validate_status: rules::status,
        ..Rules::DEFAULT
    },
    default_roles: DefaultRoles::None,
    ..Kind::DEFAULT
};

pub(crate) static VALIDATING_BINDING: Kind = Kind {
    resource: VALIDATING_BINDINGS,
    kind: "ValidatingAdmissionPolicyBinding",
    singular: "validatingadmissionpolicybinding",
    subresources: &[],
    fields: &fields::VALIDATING_BINDING,
    columns: &BINDING_COLUMNS,
    rules: &Rules { has_generation: true, validate: rules::validating_binding, ..Rules::DEFAULT },
    ..VALIDATING
};

pub(crate) static MUTATING: Kind = Kind {
    resource: MUTATING_POLICIES,
    kind: "MutatingAdmissionPolicy",
    singular: "mutatingadmissionpolicy",
    subresources: &[],
    fields: &fields::MUTATING_POLICY,
    columns: &MUTATING_COLUMNS,
    rules: &Rules { has_generation: true, validate: rules::mutating_policy, ..Rules::DEFAULT },
    ..VALIDATING
};

pub(crate) static MUTATING_BINDING: Kind = Kind {
    resource: MUTATING_BINDINGS,
    kind: "MutatingAdmissionPolicyBinding",
    singular: "mutatingadmissionpolicybinding",
    subresources: &[],
    fields: &fields::MUTATING_BINDING,
    columns: &BINDING_COLUMNS,
    rules: &Rules { has_generation: true, validate: rules::mutating_binding, ..Rules::DEFAULT },
    ..VALIDATING
};

/// The served kind that a policy's `paramKind` names.
pub fn find_param_kind(catalog: &Catalog, param_kind: &Value) -> Option<KindRef> {
    let (api_version, name) = (text(param_kind, "apiVersion"), text(param_kind, "kind"));
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    catalog.kinds().find(|kind| {
        kind.name() == name && kind.resource().group == group && kind.resource().version == version
    })
}

const UNSET: &str = "<unset>";
const PARAM_KIND: Column<'static> = Column::text("ParamKind", "Kind of the policy's params.");

static VALIDATING_COLUMNS: Columns = Columns {
    columns: &[
        Column::NAME,
        Column::integer("Validations", "Number of validations."),
        PARAM_KIND,
        Column::AGE,
    ],
    cells: |o, now| {
        vec![name(o), list(&o["spec"], "validations").len().into(), param_kind(o), age(o, now)]
    },
};

static MUTATING_COLUMNS: Columns = Columns {
    columns: &[
        Column::NAME,
        Column::integer("Mutations", "Number of mutations."),
        PARAM_KIND,
        Column::AGE,
    ],
    cells: |o, now| {
        vec![name(o), list(&o["spec"], "mutations").len().into(), param_kind(o), age(o, now)]
    },
};

static BINDING_COLUMNS: Columns = Columns {
    columns: &[
        Column::NAME,
        Column::text("PolicyName", "The policy that is bound."),
        Column::text("ParamRef", "The params that the policy is evaluated with."),
        Column::AGE,
    ],
    cells: |o, now| vec![name(o), text(&o["spec"], "policyName").into(), param_ref(o), age(o, now)],
};

fn param_kind(policy: &Value) -> Value {
    match policy["spec"].get("paramKind") {
        Some(kind) => format!("{}/{}", text(kind, "apiVersion"), text(kind, "kind")).into(),
        None => UNSET.into(),
    }
}

fn param_ref(binding: &Value) -> Value {
    let reference = &binding["spec"]["paramRef"];
    match (text(reference, "namespace"), text(reference, "name")) {
        (_, "") => reference.get("selector").map_or_else(|| UNSET.into(), selector),
        ("", name) => format!("*/{name}").into(),
        (namespace, name) => format!("{namespace}/{name}").into(),
    }
}
