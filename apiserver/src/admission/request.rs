//! What an admission plugin is told about a request.

use serde_json::{Value, json};
use skiff_client::{DeleteOptions, Propagation, WriteOptions};
use skiff_kinds::binding::Binding;
use skiff_kinds::eviction::Eviction;
use skiff_kinds::reviews::Review;
use skiff_kinds::{KindRef, scale};
use skiff_proto::resource::NAMESPACES;
use skiff_proto::{FieldValidation, Resource, Status};

use crate::authn::User;
use crate::context::RequestContext;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    Create,
    /// Also a patch or a server-side apply of an existing object.
    Update,
    /// Also each object of a `deletecollection`.
    Delete,
    /// Exec, attach, port-forward and proxy.
    Connect,
}

impl Operation {
    /// The name in rules and in an AdmissionReview.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Create => "CREATE",
            Self::Update => "UPDATE",
            Self::Delete => "DELETE",
            Self::Connect => "CONNECT",
        }
    }
}

/// The kind of the admitted object. For some subresources it is not the kind of the resource.
#[derive(Clone, Copy)]
pub enum ObjectKind<'a> {
    /// The resource's own kind, also for `status`, `resize` and the like.
    Resource(&'a KindRef),
    Scale,
    Binding,
    Eviction,
    /// A review such as TokenReview, or a TokenRequest.
    Review(&'static Review),
    /// A kind in `v1` such as `PodExecOptions`.
    ConnectOptions(&'static str),
}

impl<'a> ObjectKind<'a> {
    /// The group, version and kind.
    pub fn gvk(self) -> (&'a str, &'a str, &'a str) {
        match self {
            Self::Resource(kind) => (&kind.resource().group, &kind.resource().version, kind.name()),
            Self::Scale => ("autoscaling", "v1", "Scale"),
            Self::Binding => ("", "v1", "Binding"),
            Self::Eviction => ("policy", "v1", "Eviction"),
            Self::Review(review) => (&review.resource.group, &review.resource.version, review.kind),
            Self::ConnectOptions(kind) => ("", "v1", kind),
        }
    }

    /// Decodes a mutated object: checks the types, drops unknown fields and applies defaults.
    pub fn normalize(self, object: &Value) -> Result<Value, Status> {
        let json = serde_json::to_vec(object).map_err(Status::internal)?;
        let validation = FieldValidation::Ignore;
        match self {
            Self::Resource(kind) => {
                let (mut object, _) = kind.decode_keeping_nulls(&json, validation)?;
                kind.apply_defaults(&mut object)?;
                Ok(object)
            }
            Self::Scale => Ok(scale::decode(&json, validation)?.0),
            Self::Binding => Ok(Binding::decode_body(&json, validation)?.0),
            Self::Eviction => Ok(Eviction::decode_body(&json, validation)?.0),
            Self::Review(review) => Ok(review.decode(&json, validation)?.0),
            Self::ConnectOptions(_) => Ok(object.clone()),
        }
    }
}

/// The options of the request.
#[derive(Debug, Clone, Copy)]
pub enum Options<'a> {
    Write(&'a WriteOptions),
    Delete(&'a DeleteOptions),
    /// A CONNECT request has its options as the object.
    None,
}

/// One request to admit. The object is passed separately, so that it can be mutated.
#[derive(Clone, Copy)]
pub struct AdmissionRequest<'a> {
    /// The user, and where warnings and audit annotations go.
    pub context: &'a RequestContext,
    pub operation: Operation,
    /// In the version that the client requested.
    pub resource: &'a Resource,
    /// Empty for the object itself.
    pub subresource: &'a str,
    /// Empty for cluster-scoped resources. See also `review_namespace`.
    pub namespace: &'a str,
    /// Empty for a review, and while a new object with `generateName` is mutated.
    pub name: &'a str,
    pub kind: ObjectKind<'a>,
    /// The existing object of an update or a delete, as the same `kind`.
    pub old: Option<&'a Value>,
    /// The pod of a binding or an eviction, in the validating phase.
    pub parent: Option<&'a Value>,
    pub options: Options<'a>,
}

impl<'a> AdmissionRequest<'a> {
    pub fn user(&self) -> &'a User {
        &self.context.user
    }

    /// True if the request is for this resource in this version, or for a subresource of it.
    pub fn is_for(&self, resource: &Resource) -> bool {
        self.resource == resource
    }

    /// True if the request creates an object of this resource, and not a subresource.
    pub fn creates(&self, resource: &Resource) -> bool {
        self.operation == Operation::Create && self.subresource.is_empty() && self.is_for(resource)
    }

    pub fn dry_run(&self) -> bool {
        match self.options {
            Options::Write(options) => options.dry_run,
            Options::Delete(options) => options.dry_run,
            Options::None => false,
        }
    }

    /// `request.namespace` of an AdmissionReview. For a Namespace it is the object's name.
    pub fn review_namespace(&self) -> &'a str {
        if self.is_for(&NAMESPACES) { self.name } else { self.namespace }
    }

    /// `request.options` of an AdmissionReview: CreateOptions, UpdateOptions, DeleteOptions or null.
    pub fn review_options(&self) -> Value {
        match self.options {
            Options::None => Value::Null,
            Options::Write(options) => write_options(self.operation, options),
            Options::Delete(options) => delete_options(options),
        }
    }

    /// The `Forbidden` status that rejects this request.
    pub fn forbidden(&self, why: &str) -> Status {
        Status::forbidden(self.resource, self.name, why)
    }
}

fn options_object(kind: &str, dry_run: bool) -> Value {
    let mut fields = json!({"apiVersion": "meta.k8s.io/v1", "kind": kind});
    if dry_run {
        fields["dryRun"] = json!(["All"]);
    }
    fields
}

fn write_options(operation: Operation, options: &WriteOptions) -> Value {
    let kind = if operation == Operation::Create { "CreateOptions" } else { "UpdateOptions" };
    let mut fields = options_object(kind, options.dry_run);
    if !options.field_manager.is_empty() {
        fields["fieldManager"] = options.field_manager.as_str().into();
    }
    match options.field_validation {
        FieldValidation::Strict => fields["fieldValidation"] = "Strict".into(),
        FieldValidation::Ignore => fields["fieldValidation"] = "Ignore".into(),
        FieldValidation::Warn => {}
    }
    fields
}

/// The options as a DeleteOptions object.
pub fn delete_options(options: &DeleteOptions) -> Value {
    let mut fields = options_object("DeleteOptions", options.dry_run);
    if let Some(seconds) = options.grace_period_seconds {
        fields["gracePeriodSeconds"] = seconds.into();
    }
    match options.propagation {
        Propagation::Default => {}
        Propagation::Background => fields["propagationPolicy"] = "Background".into(),
        Propagation::Foreground => fields["propagationPolicy"] = "Foreground".into(),
        Propagation::Orphan => fields["propagationPolicy"] = "Orphan".into(),
    }
    for (key, value) in [("uid", &options.uid), ("resourceVersion", &options.resource_version)] {
        if !value.is_empty() {
            fields["preconditions"][key] = value.as_str().into();
        }
    }
    fields
}
