//! Finds the param objects that a binding refers to.

use std::sync::Arc;

use serde::Deserialize;
use serde_json::Value;
use skiff_kinds::KindRef;
use skiff_kinds::validation::text;
use skiff_proto::{LabelSelector, Object, Selector, Status};

use crate::admission::{AdmissionRequest, Cluster};

/// The policy's `failurePolicy` applies to these, whatever the binding's actions are.
#[derive(Debug, thiserror::Error)]
pub enum ParamError {
    #[error("failed to configure policy: failed to find resource referenced by paramKind: '{0}'")]
    UnknownKind(String),
    #[error(
        "failed to configure binding: cannot use namespaced paramRef in policy binding that matches cluster-scoped resources"
    )]
    NamespaceRequired,
    #[error(
        "failed to configure binding: paramRef.namespace must not be provided for a cluster-scoped `paramKind`"
    )]
    NamespaceForbidden,
    #[error(
        "failed to configure binding: no params found for policy binding with `Deny` parameterNotFoundAction"
    )]
    NotFound,
    #[error("failed to configure binding: {}", .0.message)]
    Read(#[from] Status),
}

impl ParamError {
    pub fn unknown_kind(param_kind: &Value) -> Self {
        let api_version = text(param_kind, "apiVersion");
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        Self::UnknownKind(format!("{group}/{version}, Kind={}", text(param_kind, "kind")))
    }

    /// False if the error lies in the policy, so that its message names no binding.
    pub fn is_of_binding(&self) -> bool {
        !matches!(self, Self::UnknownKind(_))
    }
}

pub struct ParamRef {
    /// Empty if the objects are selected by label.
    name: String,
    namespace: String,
    selector: Selector,
    is_required: bool,
}

impl ParamRef {
    pub fn new(reference: &Value) -> Self {
        let selector = LabelSelector::deserialize(&reference["selector"]).unwrap_or_default();
        Self {
            name: text(reference, "name").to_owned(),
            namespace: text(reference, "namespace").to_owned(),
            selector: selector.compile().unwrap_or_default(),
            is_required: reference["parameterNotFoundAction"] != "Allow",
        }
    }

    pub async fn resolve(
        &self,
        cluster: &Cluster,
        kind: &KindRef,
        request: &AdmissionRequest<'_>,
    ) -> Result<Vec<Arc<Object>>, ParamError> {
        let namespace = match (kind.namespaced(), &*self.namespace, request.review_namespace()) {
            (false, "", _) => "",
            (false, ..) => return Err(ParamError::NamespaceForbidden),
            (true, "", "") => return Err(ParamError::NamespaceRequired),
            (true, "", namespace) | (true, namespace, _) => namespace,
        };
        let mut found = self.read(cluster, kind, namespace).await?;
        if found.is_empty() && self.is_required {
            // Another server may have just created them.
            cluster.refresh(request.context).await?;
            found = self.read(cluster, kind, namespace).await?;
            if found.is_empty() {
                return Err(ParamError::NotFound);
            }
        }
        Ok(found)
    }

    async fn read(
        &self,
        cluster: &Cluster,
        kind: &KindRef,
        namespace: &str,
    ) -> Result<Vec<Arc<Object>>, Status> {
        if !self.name.is_empty() {
            return Ok(Vec::from_iter(cluster.get(kind, namespace, &self.name).await?));
        }
        let mut objects = cluster.list(kind, namespace).await?;
        objects.retain(|object| self.selector.matches(object.labels()));
        Ok(objects)
    }
}
