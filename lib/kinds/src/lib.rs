//! The kinds served: for each its names, its field table and its rules. Pure: JSON in, JSON
//! or errors out. `builtin` has the kinds that are compiled in, and says what a new one takes;
//! `custom` makes kinds of CustomResourceDefinitions. `KindRef` is either, `Catalog` holds all.

pub mod admission;
pub mod apply;
pub mod binding;
pub mod builtin;
pub mod catalog;
pub mod columns;
pub mod custom;
pub mod decode;
mod defaults;
pub mod eviction;
pub mod field_table;
pub mod gojson;
mod invalid;
pub mod json_path;
mod kind_ref;
pub mod manifest;
pub mod measured;
pub mod openapi;
pub mod path;
mod phrases;
pub mod protobuf;
pub mod reviews;
pub mod rules;
pub mod scale;
pub mod size;
mod strategic_merge;
pub mod three_way;
pub mod tree;
pub mod validation;
mod warnings;
pub mod zero_values;

use std::borrow::Cow;

use serde_json::Value;
use skiff_proto::{Resource, Status};

pub use builtin::certificates::certificate_signing_request::keep_status as keep_certificate_status;
pub use builtin::core::pod::resize::{resized_pod, validate_resize};
pub use builtin::scheduling::priority_class::SYSTEM_PRIORITIES;
pub use builtin::shared::meta::{keep_immutable_meta, validate_meta, validate_meta_update};
pub use builtin::shared::pod_spec::ephemeral::validate_ephemeral_containers;
pub use catalog::Catalog;
pub use columns::{Column, Columns};
pub use field_table::FieldTable;
pub use kind_ref::KindRef;
pub use rules::Rules;

/// Everything the API server knows of one kind that is built in.
pub struct Kind {
    pub resource: Resource,
    pub kind: &'static str,
    pub singular: &'static str,
    pub short_names: &'static [&'static str],
    pub categories: &'static [&'static str],
    pub namespaced: bool,
    /// `status`, `scale`, `binding`, `eviction`, `log`, `exec`, `attach`, `portforward`.
    pub subresources: &'static [&'static str],
    /// The field table: feeds decoding, defaulting, patches and OpenAPI.
    pub fields: &'static FieldTable,
    /// What a table of its objects shows.
    pub columns: &'static Columns,
    /// Defaults that depend on other fields; runs after those of the table.
    pub defaults: fn(&mut Value),
    /// Goes away by itself, is written often and read seldom: kept under a lease, and in no watch
    /// cache.
    pub short_lived: bool,
    /// What its field table cannot say.
    pub rules: &'static Rules,
    pub default_roles: DefaultRoles,
    /// Field selector paths beyond `metadata.name` and `metadata.namespace`.
    pub selectable: &'static [&'static str],
}

impl Kind {
    /// The base of a kind's declaration. Every kind sets `resource`, `kind`, `singular`, `fields`
    /// and `columns`, and states its scope and its default roles.
    pub const DEFAULT: Self = Self {
        // `Resource::new` would make the compiler reject the drop of this value in a static.
        resource: Resource { group: EMPTY, version: EMPTY, plural: EMPTY },
        kind: "",
        singular: "",
        short_names: &[],
        categories: &[],
        namespaced: false,
        subresources: &[],
        fields: &field_table::table("", "", &[]),
        columns: &Columns { columns: &[], cells: |_, _| Vec::new() },
        defaults: |_| {},
        short_lived: false,
        rules: &Rules::DEFAULT,
        default_roles: DefaultRoles::None,
        selectable: &[],
    };
}

const EMPTY: Cow<'static, str> = Cow::Borrowed("");

/// Which of the roles `view`, `edit` and `admin` get a kind. Each has all that the one before it has.
/// Who reads the kind also reads its `status` and `scale`; who writes it also writes its `scale`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DefaultRoles {
    None,
    /// None of the three writes it.
    ViewReads,
    ViewReadsEditWrites,
    /// `edit` reads and writes it, `view` does not see it.
    Edit,
    /// `admin` reads and writes it, the others do not see it.
    Admin,
}

/// One broken rule, as upstream's `field.Error`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FieldError {
    /// `spec.containers[0].name`
    pub field: String,
    /// Upstream's cause: `FieldValueRequired`, `FieldValueInvalid`, `FieldValueNotSupported`,
    /// `FieldValueForbidden`, `FieldValueDuplicate`, `FieldValueTooLong`, `FieldValueNotFound`.
    pub reason: &'static str,
    /// `Required value`, `Invalid value: "A": a lowercase RFC 1123 label must ...`
    pub message: String,
}

/// Every kind that is built in, in discovery order.
pub fn kinds() -> &'static [&'static Kind] {
    #[cfg(feature = "testing")]
    if let Some(kinds) = WITH_ONE_MORE.get() {
        return kinds;
    }
    WITHOUT_ADD_ONS.get().map_or(builtin::KINDS, Vec::as_slice)
}

static WITHOUT_ADD_ONS: std::sync::OnceLock<Vec<&Kind>> = std::sync::OnceLock::new();

/// Removes the kinds for which Kubernetes needs CRDs: those of the Gateway API and the Vertical Pod
/// Autoscaler. It affects the whole process, so call it before starting any component.
pub fn omit_add_ons() {
    let is_standard = |kind: &&Kind| kind.resource.group != "autoscaling.k8s.io";
    WITHOUT_ADD_ONS.get_or_init(|| builtin::KINDS.iter().copied().filter(is_standard).collect());
}

/// False after [`omit_add_ons`].
pub fn has_add_ons() -> bool {
    WITHOUT_ADD_ONS.get().is_none()
}

#[cfg(feature = "testing")]
static WITH_ONE_MORE: std::sync::OnceLock<Vec<&Kind>> = std::sync::OnceLock::new();

/// Stands for a kind's line in `builtin::KINDS`, in a test of its own process. Only the first call
/// counts, and it comes before anything is started.
#[cfg(feature = "testing")]
pub fn add_kind_for_test(kind: &'static Kind) {
    WITH_ONE_MORE.get_or_init(|| [builtin::KINDS, &[kind]].concat());
}

/// The built-in kind of a resource; an empty version means the preferred one.
pub fn find(group: &str, version: &str, plural: &str) -> Option<&'static Kind> {
    kinds().iter().copied().find(|k| {
        k.resource.is_named(group, plural) && (version.is_empty() || k.resource.version == version)
    })
}

/// In the order of discovery.
const VERBS: &[&str] =
    &["create", "delete", "deletecollection", "get", "list", "patch", "update", "watch"];
/// Nobody removes all namespaces in one go.
const VERBS_OF_NAMESPACES: &[&str] =
    &["create", "delete", "get", "list", "patch", "update", "watch"];

impl Kind {
    /// What discovery says can be done with its objects.
    pub fn verbs(&self) -> &'static [&'static str] {
        match self.resource == skiff_proto::resource::NAMESPACES {
            true => VERBS_OF_NAMESPACES,
            false => VERBS,
        }
    }

    /// Fills in upstream's defaults.
    pub fn apply_defaults(&self, object: &mut Value) {
        if let Some(object) = object.as_object_mut() {
            defaults::apply(self.fields, object);
        }
        (self.defaults)(object);
    }

    /// A strategic merge patch by the field table's merge keys and list types.
    pub fn strategic_merge(&self, object: &mut Value, patch: &Value) -> Result<(), Status> {
        strategic_merge::apply(self.fields, object, patch)
            .map_err(|error| Status::bad_request(error.to_string()))
    }

    /// `Invalid` with its causes, in upstream's words.
    pub fn invalid(&self, name: &str, errors: &[FieldError]) -> Status {
        invalid::status(self, name, errors)
    }

    /// The value of a selectable field path in an object, if it is a text.
    pub fn field<'a>(&self, object: &'a Value, path: &str) -> Option<&'a str> {
        lookup(object, path)?.as_str()
    }

    /// The value of a selectable field path as upstream compares it: numbers and booleans in
    /// their text form, what is absent as the text of its zero value. `None`: the kind cannot
    /// be selected by that field.
    pub fn field_text<'a>(&self, object: &'a Value, path: &str) -> Option<Cow<'a, str>> {
        let known = matches!(path, "metadata.name" | "metadata.namespace")
            || self.selectable.contains(&path);
        known.then(|| builtin::field_text(object, path))
    }
}

fn lookup<'a>(object: &'a Value, path: &str) -> Option<&'a Value> {
    path.split('.').try_fold(object, |value, key| value.get(key))
}

#[cfg(test)]
mod tests;
