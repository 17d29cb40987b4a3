//! A kind in the hands of a server: one that is built in, or one version of a custom resource.
//! Cheap to clone either way.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

use serde_json::Value;
use skiff_proto::resource::{ENDPOINTS, IP_ADDRESSES};
use skiff_proto::{FieldValidation, Resource, Status, Timestamp};

use crate::custom::CustomKind;
use crate::{FieldError, Kind, VERBS, find, scale};

#[derive(Clone)]
pub enum KindRef {
    Builtin(&'static Kind),
    Custom(Arc<CustomKind>),
}

impl fmt::Debug for KindRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.resource())
    }
}

impl From<&'static Kind> for KindRef {
    fn from(kind: &'static Kind) -> Self {
        Self::Builtin(kind)
    }
}

use KindRef::{Builtin, Custom};

impl KindRef {
    /// A kind that is built in.
    pub fn builtin(resource: &Resource) -> Option<Self> {
        find(&resource.group, &resource.version, &resource.plural).map(Builtin)
    }

    pub fn resource(&self) -> &Resource {
        match self {
            Builtin(kind) => &kind.resource,
            Custom(kind) => &kind.resource,
        }
    }

    pub fn is(&self, resource: &Resource) -> bool {
        self.resource() == resource
    }

    /// `Pod`
    pub fn name(&self) -> &str {
        match self {
            Builtin(kind) => kind.kind,
            Custom(kind) => &kind.names().kind,
        }
    }

    pub fn singular(&self) -> &str {
        match self {
            Builtin(kind) => kind.singular,
            Custom(kind) => &kind.names().singular,
        }
    }

    pub fn verbs(&self) -> &'static [&'static str] {
        match self {
            Builtin(kind) => kind.verbs(),
            Custom(_) => VERBS,
        }
    }

    pub fn short_names(&self) -> Vec<String> {
        match self {
            Builtin(kind) => texts(kind.short_names),
            Custom(kind) => texts(&kind.names().short_names),
        }
    }

    pub fn categories(&self) -> Vec<String> {
        match self {
            Builtin(kind) => texts(kind.categories),
            Custom(kind) => texts(&kind.names().categories),
        }
    }

    pub fn namespaced(&self) -> bool {
        match self {
            Builtin(kind) => kind.namespaced,
            Custom(kind) => kind.names().namespaced,
        }
    }

    pub fn subresources(&self) -> &'static [&'static str] {
        match self {
            Builtin(kind) => kind.subresources,
            Custom(kind) => kind.subresources,
        }
    }

    pub fn serves(&self, subresource: &str) -> bool {
        self.subresources().contains(&subresource)
    }

    pub fn short_lived(&self) -> bool {
        match self {
            Builtin(kind) => kind.short_lived,
            Custom(_) => false,
        }
    }

    /// Whether a server keeps its objects in memory. Not those that are written often and read
    /// seldom: Events, and Endpoints and IPAddresses, which repeat EndpointSlices and Services.
    pub fn is_cached(&self) -> bool {
        !self.short_lived() && !self.is(&ENDPOINTS) && !self.is(&IP_ADDRESSES)
    }

    /// Whether both are the same kind, made of the same definition.
    pub fn same(&self, other: &Self) -> bool {
        match (self, other) {
            (Builtin(a), Builtin(b)) => std::ptr::eq(*a, *b),
            (Custom(a), Custom(b)) => {
                Arc::ptr_eq(a.definition(), b.definition()) && a.resource == b.resource
            }
            _ => false,
        }
    }

    /// Reads a client's JSON: wrong types and, when strict, unknown and duplicate fields are
    /// a `BadRequest` in upstream's words. Returns the object and the warnings.
    pub fn decode(
        &self,
        json: &[u8],
        validation: FieldValidation,
    ) -> Result<(Value, Vec<String>), Status> {
        match self {
            Builtin(kind) => kind.decode(json, validation),
            Custom(kind) => kind.version().decode(json, validation),
        }
    }

    /// Like `decode`, for the result of a server-side apply or of mutating admission. As in
    /// kube-apiserver, validation sees the nulls of a custom object. It rejects one in a field with a
    /// type, and one in a field without a type satisfies `required`. Call `prune_nulls` after it.
    pub fn decode_keeping_nulls(
        &self,
        json: &[u8],
        validation: FieldValidation,
    ) -> Result<(Value, Vec<String>), Status> {
        match self {
            Builtin(kind) => kind.decode(json, validation),
            Custom(kind) => kind.version().decode_keeping_nulls(json, validation),
        }
    }

    /// Drops the nulls in non-nullable fields of a custom object.
    pub fn prune_nulls(&self, object: &mut Value) {
        if let Custom(kind) = self {
            crate::custom::defaults::prune_nulls(object, kind.version().type_());
        }
    }

    /// Fills in defaults. Those of a custom kind may make the object too large (413).
    pub fn apply_defaults(&self, object: &mut Value) -> Result<(), Status> {
        match self {
            Builtin(kind) => kind.apply_defaults(object),
            Custom(kind) => kind.version().apply_defaults(object)?,
        }
        Ok(())
    }

    /// See `Kind` for these.
    pub fn prepare_for_create(&self, object: &mut Value) {
        match self {
            Builtin(kind) => kind.prepare_for_create(object),
            Custom(kind) => kind.version().prepare_for_create(object),
        }
    }

    pub fn validate_create(&self, object: &Value) -> Vec<FieldError> {
        match self {
            Builtin(kind) => kind.validate_create(object),
            Custom(kind) => kind.version().validate_create(object),
        }
    }

    pub fn prepare_for_update(&self, new: &mut Value, old: &Value) {
        match self {
            Builtin(kind) => kind.prepare_for_update(new, old),
            Custom(kind) => kind.version().prepare_for_update(new, old),
        }
    }

    pub fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        match self {
            Builtin(kind) => kind.validate_update(new, old),
            Custom(kind) => kind.version().validate_update(new, old),
        }
    }

    pub fn prepare_for_status_update(&self, new: &mut Value, old: &Value) {
        match self {
            Builtin(kind) => kind.prepare_for_status_update(new, old),
            Custom(kind) => kind.version().prepare_for_status_update(new, old),
        }
    }

    pub fn validate_status_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        match self {
            Builtin(kind) => kind.validate_status_update(new, old),
            Custom(kind) => kind.version().validate_status_update(new, old),
        }
    }

    pub fn tracks_generation(&self) -> bool {
        match self {
            Builtin(kind) => kind.tracks_generation(),
            Custom(_) => true,
        }
    }

    pub fn bumps_generation(&self, new: &Value, old: &Value) -> bool {
        match self {
            Builtin(kind) => kind.bumps_generation(new, old),
            Custom(kind) => kind.version().bumps_generation(new, old),
        }
    }

    pub fn deletion_grace_seconds(&self, object: &Value, asked: Option<i64>) -> Option<i64> {
        match self {
            Builtin(kind) => kind.deletion_grace_seconds(object, asked),
            Custom(_) => None,
        }
    }

    pub fn begin_deletion(&self, object: &mut Value, now: Timestamp) {
        if let Builtin(kind) = self {
            kind.begin_deletion(object, now);
        }
    }

    /// What the writer of an object is to be told; `old` is what it replaces.
    pub fn warnings(&self, new: &Value, old: Option<&Value>) -> Vec<String> {
        match self {
            Builtin(kind) => kind.warnings(new, old),
            Custom(kind) => kind.version().warnings(new, old),
        }
    }

    /// A strategic merge patch. Custom resources have no merge keys, so they take none.
    pub fn strategic_merge(&self, object: &mut Value, patch: &Value) -> Result<(), Status> {
        match self {
            Builtin(kind) => kind.strategic_merge(object, patch),
            Custom(_) => Err(unsupported_patch()),
        }
    }

    /// `Invalid` with its causes, in upstream's words.
    pub fn invalid(&self, name: &str, errors: &[FieldError]) -> Status {
        match self {
            Builtin(kind) => kind.invalid(name, errors),
            Custom(kind) => kind.version().invalid(name, errors),
        }
    }

    /// The paths of fields that objects may be selected by, beside name and namespace.
    pub fn selectable(&self) -> impl Iterator<Item = &str> {
        let (builtin, custom) = match self {
            Builtin(kind) => (kind.selectable, &[][..]),
            Custom(kind) => (&[][..], &kind.version().selectable[..]),
        };
        builtin.iter().copied().chain(custom.iter().map(|field| &*field.name))
    }

    /// A selectable field as upstream compares it: numbers and booleans in their text form,
    /// what is absent as the text of its zero value. `None`: it cannot be selected by.
    pub fn field_text<'a>(&'a self, object: &'a Value, path: &str) -> Option<Cow<'a, str>> {
        match self {
            Builtin(kind) => kind.field_text(object, path),
            Custom(kind) => kind.version().field_text(object, path),
        }
    }

    /// The `Scale` of an object.
    pub fn scale(&self, object: &Value) -> Result<Value, Status> {
        match self {
            Builtin(_) => Ok(scale::of(object)),
            Custom(kind) => kind.scale()?.read(object),
        }
    }

    /// The same for a patch, which may give replicas to a custom object that has none yet.
    pub fn scale_to_patch(&self, object: &Value) -> Result<Value, Status> {
        match self {
            Builtin(_) => Ok(scale::of(object)),
            Custom(kind) => kind.scale()?.read_to_patch(object),
        }
    }

    /// Sets the replicas of `object` to those of `scale`. An absent number means none.
    pub fn set_scale(&self, object: &mut Value, scale: &Value) -> Result<(), Status> {
        let replicas = scale::replicas(scale)?;
        match self {
            Builtin(_) => object["spec"]["replicas"] = replicas.into(),
            Custom(kind) => {
                let scale = serde_json::json!({"spec": {"replicas": replicas}});
                kind.scale()?.write(object, &scale)?;
            }
        }
        Ok(())
    }

    /// The object as the store keeps it, where that is not as this version shows it.
    pub fn stored(&self, object: &Value) -> Option<Value> {
        match self {
            Builtin(kind) => kind.rules.conversion.as_ref().map(|conversion| {
                let mut stored = object.clone();
                (conversion.to_stored)(&mut stored);
                stored
            }),
            Custom(kind) => kind.stored(object),
        }
    }

    /// Whether the store may have its objects otherwise than it shows them.
    pub fn converts(&self) -> bool {
        match self {
            Builtin(kind) => kind.rules.conversion.is_some(),
            Custom(_) => true,
        }
    }

    /// An object of the store as this version shows it. Returns whether it would be stored
    /// otherwise today.
    pub fn present(&self, stored: &mut Value) -> bool {
        match self {
            Builtin(kind) => {
                let conversion = kind.rules.conversion.iter();
                conversion.for_each(|conversion| (conversion.from_stored)(stored));
                false
            }
            Custom(kind) => kind.present(stored),
        }
    }
}

fn texts<T: AsRef<str>>(list: &[T]) -> Vec<String> {
    list.iter().map(|text| text.as_ref().to_owned()).collect()
}

fn unsupported_patch() -> Status {
    const TYPES: &str = "application/json-patch+json, application/merge-patch+json";
    Status::new(
        ("UnsupportedMediaType", 415),
        format!(
            "the body of the request was in an unknown format - accepted media types include: {TYPES}"
        ),
    )
}
