//! The lookups and conversions around the pure `matcher`, for webhooks and policies.

use std::borrow::Cow;

use serde_json::Value;
use skiff_proto::Status;
use skiff_proto::resource::NAMESPACES;

use super::matcher::{Match, Matcher};
use super::{AdmissionRequest, Cluster, ObjectKind};

/// Checks everything but the match conditions.
pub async fn find_match(
    cluster: &Cluster,
    matcher: &Matcher,
    request: &AdmissionRequest<'_>,
    object: &Value,
) -> Result<Option<Match>, Status> {
    let found = matcher.matches(request, object, &|| cluster.equivalent_kinds(request.resource));
    let Some(found) = found else { return Ok(None) };
    if let Some(matches) = matcher.matches_namespace(request, object) {
        return Ok(matches.then_some(found));
    }
    let name = request.review_namespace();
    let namespace = cluster.namespace(name).await?;
    let namespace = namespace.ok_or_else(|| Status::not_found(&NAMESPACES, name))?;
    Ok(matcher.namespace_selector().matches(namespace.labels()).then_some(found))
}

/// The objects of a request in the version that matched. An absent one is null.
pub struct Versioned<'a> {
    pub object: Cow<'a, Value>,
    pub old: Cow<'a, Value>,
}

impl<'a> Versioned<'a> {
    pub async fn new(
        cluster: &Cluster,
        found: &Match,
        request: &AdmissionRequest<'a>,
        object: &'a Value,
    ) -> Result<Self, Status> {
        let old = request.old.map_or(Cow::Owned(Value::Null), Cow::Borrowed);
        let mut versioned = Self { object: Cow::Borrowed(object), old };
        if let Some(kind) = found.converts_to(request) {
            for object in [&mut versioned.object, &mut versioned.old] {
                if !object.is_null() {
                    *object = Cow::Owned(cluster.convert(Value::clone(object), kind).await?);
                }
            }
        }
        Ok(versioned)
    }
}

/// Converts a mutated object back to the version of the request.
pub async fn to_requested_version(
    cluster: &Cluster,
    found: &Match,
    request: &AdmissionRequest<'_>,
    object: Value,
) -> Result<Value, Status> {
    match (request.kind, &found.equivalent) {
        (ObjectKind::Resource(kind), Some(_)) => cluster.convert(object, kind).await,
        _ => Ok(object),
    }
}
