//! A policy can reveal its params, so the author of a policy or a binding must be allowed to read
//! them.

use async_trait::async_trait;
use serde_json::Value;
use skiff_kinds::KindRef;
use skiff_kinds::builtin::admissionregistration::policy::{
    MUTATING_BINDINGS, MUTATING_POLICIES, VALIDATING_BINDINGS, VALIDATING_POLICIES, find_param_kind,
};
use skiff_kinds::path::Path;
use skiff_kinds::validation::{Errors, text};
use skiff_proto::{Resource, Status};

use super::source::spec_of;
use crate::admission::{AdmissionRequest, Cluster, ObjectKind, Operation, Phase, Plugin};
use crate::authz::{Attributes, Request};

/// Each kind of policy, with the kind of its bindings.
const KINDS: &[(Resource, Resource)] =
    &[(VALIDATING_POLICIES, VALIDATING_BINDINGS), (MUTATING_POLICIES, MUTATING_BINDINGS)];

pub struct ParamAccess(pub Cluster);

#[async_trait]
impl Plugin for ParamAccess {
    fn handles(&self, phase: Phase, request: &AdmissionRequest<'_>) -> bool {
        phase == Phase::Validate
            && request.operation != Operation::Delete
            && KINDS
                .iter()
                .any(|(policy, binding)| request.is_for(policy) || request.is_for(binding))
    }

    async fn validate(&self, request: &AdmissionRequest<'_>, object: &Value) -> Result<(), Status> {
        let spec = &object["spec"];
        let policies = KINDS.iter().find(|(_, bindings)| request.is_for(bindings));
        let field = if policies.is_some() { "paramRef" } else { "paramKind" };
        let is_kept = |key: &str| request.old.is_some_and(|old| old["spec"][key] == spec[key]);
        if spec[field].is_null() || is_kept(field) && is_kept("policyName") {
            return Ok(());
        }
        let missing = match policies {
            Some((policies, _)) => self.check_binding(request, policies, spec).await?,
            None => self.check_policy(request, &spec[field]),
        };
        let (Some(why), ObjectKind::Resource(kind)) = (missing, request.kind) else {
            return Ok(());
        };
        let mut errors = Errors::default();
        errors.forbidden(&Path::ROOT.field("spec").field(field), &why);
        Err(kind.invalid(request.name, &errors.into_vec()))
    }
}

impl ParamAccess {
    /// Returns the permission that the user lacks, if any.
    fn check_policy(&self, request: &AdmissionRequest<'_>, param_kind: &Value) -> Option<String> {
        let all = Attributes { verb: "get", namespace: "*", name: "*", ..Attributes::default() };
        let (kind, version) = (text(param_kind, "kind"), text(param_kind, "apiVersion"));
        (!self.allows(request, param_kind, all)).then(|| format!(
            "user {:?} must have \"get\" permission on all objects of the referenced paramKind (kind={kind}, apiVersion={version})",
            request.user().name
        ))
    }

    async fn check_binding(
        &self,
        request: &AdmissionRequest<'_>,
        policies: &Resource,
        spec: &Value,
    ) -> Result<Option<String>, Status> {
        let policy_name = text(spec, "policyName");
        let kind = KindRef::builtin(policies).ok_or_else(Status::not_served)?;
        self.0.refresh(request.context).await?;
        let policy = self.0.get(&kind, "", policy_name).await?.map(|policy| spec_of(&policy));
        let param_kind = &policy.as_ref().unwrap_or(&Value::Null)["paramKind"];
        let reference = &spec["paramRef"];
        let (namespace, name) = (text(reference, "namespace"), text(reference, "name"));
        let verb = if name.is_empty() { "list" } else { "get" };
        let selected = Attributes { verb, namespace, name, ..Attributes::default() };
        if self.allows(request, param_kind, selected) {
            return Ok(None);
        }
        let lacks = format!("user {:?} does not have {verb:?} permission", request.user().name);
        let unknown = match policy {
            None => format!("get policy {policy_name}"),
            Some(_) if find_param_kind(&self.0.catalog(), param_kind).is_none() => {
                format!("resolve paramKind {param_kind}")
            }
            Some(_) => return Ok(Some(format!("{lacks} on the object referenced by paramRef"))),
        };
        Ok(Some(format!(
            "unable to {unknown} to determine minimum required permissions and {lacks} for all groups, versions and resources"
        )))
    }

    /// What is not known of the params' group and resource requires the permission for all.
    fn allows(
        &self,
        request: &AdmissionRequest<'_>,
        param_kind: &Value,
        of: Attributes<'_>,
    ) -> bool {
        let kind = find_param_kind(&self.0.catalog(), param_kind);
        let resource = kind.as_ref().map_or("*", |kind| &kind.resource().plural);
        let group = match text(param_kind, "apiVersion") {
            "" => "*",
            api_version => api_version.split_once('/').map_or("", |(group, _)| group),
        };
        let attributes = Attributes { group, resource, ..of };
        self.0.authorize(request.user(), &Request::Resource(attributes)).allows()
    }
}
