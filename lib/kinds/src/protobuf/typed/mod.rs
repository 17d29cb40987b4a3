//! The typed gRPC API: one service for each built-in kind, generated from the field tables.
//!
//! Its messages follow a kind's JSON, so they differ from Kubernetes' own protobuf messages. Inlined
//! structs are flat, a quantity is a string, and times and free-form JSON use the well-known types.

mod codec;
mod descriptors;
mod source;

use std::sync::LazyLock;

use skiff_proto::Resource;
use skiff_proto::resource::PODS;

use crate::binding::BINDING;
use crate::eviction::EVICTION;
use crate::field_table::{Field, FieldTable, Scalar, Shape};
use crate::reviews::{REVIEWS, TOKEN_REQUEST};
use crate::scale::SCALE;
use crate::{VERBS, kinds, measured};
pub use codec::{DecodeError, decode_value};
pub use descriptors::descriptors;
pub use source::source;

const PACKAGE_PREFIX: &str = "skiff.kinds.";
/// A field without a number in Kubernetes' protobuf gets this one plus its position in the table.
const FIRST_OWN_NUMBER: u64 = 50;

/// A gRPC service for the objects of one kind.
#[derive(Debug)]
pub struct Service {
    /// The full name, such as `skiff.kinds.apps.v1.DeploymentApi`.
    pub name: String,
    pub kind: &'static str,
    /// `None` if each request names its resource.
    pub resource: Option<Resource>,
    /// Empty unless the kind is the body of a subresource.
    pub subresource: &'static str,
    /// `None` if objects travel as `google.protobuf.Struct`.
    pub table: Option<&'static FieldTable>,
    api_version: String,
    package: String,
    verbs: &'static [&'static str],
}

static SERVICES: LazyLock<Vec<Service>> = LazyLock::new(|| {
    let of = |resource: &Resource, kind, table, verbs| Service {
        resource: Some(resource.clone()),
        ..Service::new(&resource.api_version(), kind, Some(table), verbs)
    };
    let body = |api_version, table: &'static FieldTable, resource, subresource, verbs| Service {
        resource,
        subresource,
        ..Service::new(api_version, table.name, Some(table), verbs)
    };
    let stored = kinds().iter().map(|k| of(&k.resource, k.kind, k.fields, k.verbs()));
    let read_only = measured::KINDS.map(|k| of(&k.resource, k.kind, k.fields, measured::VERBS));
    // A Binding is served as the subresource of its pod.
    let reviews = REVIEWS.iter().filter(|review| review.kind != BINDING.name);
    let reviews = reviews.map(|r| of(&r.resource, r.kind, r.fields, &["create"]));
    let accounts = Some(skiff_proto::resource::SERVICE_ACCOUNTS);
    let others = [
        body("autoscaling/v1", &SCALE, None, "scale", &["get", "update", "patch"]),
        body("v1", &BINDING, Some(PODS), "binding", &["create"]),
        body("policy/v1", &EVICTION, Some(PODS), "eviction", &["create"]),
        body("authentication.k8s.io/v1", TOKEN_REQUEST.fields, accounts, "token", &["create"]),
        Service::new("custom/v1", "Object", None, VERBS),
    ];
    stored.chain(read_only).chain(reviews).chain(others).collect()
});

pub fn services() -> &'static [Service] {
    &SERVICES
}

/// The service and the method that the path of a gRPC call names, if it is a typed one.
pub fn route(path: &str) -> Option<(&'static Service, &str)> {
    let path = path.strip_prefix('/').filter(|path| path.starts_with(PACKAGE_PREFIX))?;
    let (name, method) = path.split_once('/')?;
    let service = services().iter().find(|service| service.name == name)?;
    service.has_method(method).then_some((service, method))
}

impl Service {
    fn new(
        api_version: &str,
        kind: &'static str,
        table: Option<&'static FieldTable>,
        verbs: &'static [&'static str],
    ) -> Self {
        let (group, version) = api_version.split_once('/').unwrap_or(("core", api_version));
        let package = match group {
            "autoscaling.k8s.io" => package("vpa", version),
            _ => package(group.split('.').next().unwrap_or(group), version),
        };
        let (name, api_version) = (format!("{package}.{kind}Api"), api_version.to_owned());
        Self { name, kind, resource: None, subresource: "", table, api_version, package, verbs }
    }

    fn has_method(&self, method: &str) -> bool {
        let verb = if method == "Apply" { "patch" } else { method };
        self.verbs.iter().any(|known| known.eq_ignore_ascii_case(verb))
    }
}

fn package(group: &str, version: &str) -> String {
    format!("{PACKAGE_PREFIX}{group}.{version}")
}

/// A field keeps its number from Kubernetes' protobuf. A field of an inlined struct adds 100 times
/// the number of that struct.
fn field_number(position: usize, field: &Field) -> u64 {
    match field.number {
        0 => FIRST_OWN_NUMBER + position as u64,
        number => 100 * u64::from(field.inside) + u64::from(number),
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Cardinality {
    One,
    List,
    Map,
}

/// The type of a field, or of its elements.
#[derive(Clone, Copy)]
enum Item {
    /// Never a quantity, an IntOrString or free-form JSON.
    Scalar(Scalar),
    Message(&'static FieldTable),
    /// `google.protobuf.Value`
    Json,
}

fn field_type(field: &Field) -> (Cardinality, Item) {
    let scalar = |scalar| match scalar {
        Scalar::Quantity => Item::Scalar(Scalar::String),
        Scalar::IntOrString | Scalar::Any => Item::Json,
        scalar => Item::Scalar(scalar),
    };
    match field.shape {
        // The spec and status of a CRD have no field tables.
        Shape::Object(table) if table.name.starts_with("CustomResourceDefinition") => {
            (Cardinality::One, Item::Json)
        }
        Shape::One(one) => (Cardinality::One, scalar(one)),
        Shape::Object(table) => (Cardinality::One, Item::Message(table)),
        Shape::Scalars(one) => (Cardinality::List, scalar(one)),
        Shape::Objects(table) => (Cardinality::List, Item::Message(table)),
        Shape::Map(one) => (Cardinality::Map, scalar(one)),
        Shape::ObjectMap(table) => (Cardinality::Map, Item::Message(table)),
    }
}
