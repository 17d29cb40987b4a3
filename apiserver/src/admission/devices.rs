//! The rules of the `resource.k8s.io` kinds that need the clock, the namespace or the authorizers.

use std::time::SystemTime;

use async_trait::async_trait;
use serde_json::Value;
use skiff_kinds::builtin::resource::{
    RESOURCE_CLAIM_TEMPLATES, RESOURCE_CLAIMS, RESOURCE_SLICES, drivers_with_changed_status,
};
use skiff_kinds::path::Path;
use skiff_kinds::validation::{Errors, flag, list};
use skiff_proto::{Status, Timestamp};

use super::{AdmissionRequest, Cluster, Operation, Phase, Plugin, Reinvocation};
use crate::authz::{self, Attributes, Request};

const ADMIN_ACCESS_LABEL: &str = "resource.kubernetes.io/admin-access";
/// The node of the pod that a service account token is bound to.
const NODE_NAME_EXTRA: &str = "authentication.kubernetes.io/node-name";

pub struct Devices(pub Cluster);

#[async_trait]
impl Plugin for Devices {
    fn handles(&self, phase: Phase, request: &AdmissionRequest<'_>) -> bool {
        match phase {
            Phase::Mutate => {
                request.is_for(&RESOURCE_SLICES) && request.operation != Operation::Delete
            }
            Phase::Validate => {
                request.creates(&RESOURCE_CLAIMS)
                    || request.creates(&RESOURCE_CLAIM_TEMPLATES)
                    || request.is_for(&RESOURCE_CLAIMS) && request.subresource == "status"
            }
        }
    }

    /// Sets the `timeAdded` of each taint that has none.
    async fn mutate(
        &self,
        _request: &AdmissionRequest<'_>,
        slice: &mut Value,
        _reinvocation: &mut Reinvocation,
    ) -> Result<(), Status> {
        let now = Timestamp::seconds(SystemTime::now()).to_string();
        let devices = slice.pointer_mut("/spec/devices").and_then(Value::as_array_mut);
        let taints =
            devices.into_iter().flatten().filter_map(|d| d.get_mut("taints")?.as_array_mut());
        for taint in taints.flatten().filter_map(Value::as_object_mut) {
            taint.entry("timeAdded").or_insert_with(|| now.as_str().into());
        }
        Ok(())
    }

    async fn validate(&self, request: &AdmissionRequest<'_>, object: &Value) -> Result<(), Status> {
        let mut errors = Errors::default();
        if let Some(field) = new_admin_access(object, request.old)
            && !self.allows_admin_access(request).await?
        {
            let why = format!(
                "admin access to devices requires the `{ADMIN_ACCESS_LABEL}: true` label on the containing namespace"
            );
            errors.forbidden(&Path::ROOT.field(&field), &why);
        }
        if let Some(old) = request.old {
            self.authorize_status(&mut errors, request, object, old);
        }
        match errors.into_vec().as_slice() {
            [] => Ok(()),
            errors => Err(self.0.kind(request.resource)?.invalid(request.name, errors)),
        }
    }
}

impl Devices {
    async fn allows_admin_access(&self, request: &AdmissionRequest<'_>) -> Result<bool, Status> {
        self.0.refresh(request.context).await?;
        let Some(namespace) = self.0.namespace(request.namespace).await? else { return Ok(false) };
        Ok(namespace.index.metadata.labels.get(ADMIN_ACCESS_LABEL).is_some_and(|v| v == "true"))
    }

    /// Schedulers and drivers both write a claim's status. Each needs a permission for its part.
    fn authorize_status(
        &self,
        errors: &mut Errors,
        request: &AdmissionRequest<'_>,
        new: &Value,
        old: &Value,
    ) {
        let (path, status) = (Path::ROOT.field("status"), &new["status"]);
        if ["allocation", "reservedFor"].iter().any(|key| status[key] != old["status"][key])
            && let Err((verb, why)) = self.authorize(request, &[""], "binding", "", "")
        {
            let why = format!(
                r#"changing status.allocation or status.reservedFor requires resource="resourceclaims/binding", verb="{verb}" permission: {why}"#
            );
            errors.forbidden(&path.field("allocation"), &why);
        }
        if status["allocation"].is_null() {
            return;
        }
        let node = request.user().extra.get(NODE_NAME_EXTRA).map(Vec::as_slice);
        let prefixes: &[&str] = match (node, allocated_node(&status["allocation"])) {
            (Some([own]), Some(allocated)) if own == allocated => {
                &["associated-node:", "arbitrary-node:"]
            }
            _ => &["arbitrary-node:"],
        };
        let denied = drivers_with_changed_status(new, old).into_iter().filter_map(|driver| {
            self.authorize(request, prefixes, "driver", request.namespace, driver).err()
        });
        for (verbs, why) in denied {
            let why = format!(
                r#"changing status.devices requires resource="resourceclaims/driver", verb="[{verbs}]" permission: {why}"#
            );
            errors.forbidden(&path.field("devices"), &why);
        }
    }

    /// Checks a subresource that exists only for authorization. The verb is one of `prefixes`,
    /// followed by `update` or `patch`: either one with which the user may write this status.
    /// Fails with the missing verbs and the denial.
    fn authorize(
        &self,
        request: &AdmissionRequest<'_>,
        prefixes: &[&str],
        subresource: &str,
        namespace: &str,
        name: &str,
    ) -> Result<(), (String, String)> {
        let (user, resource) = (request.user(), request.resource);
        let allows = |attributes: Attributes<'_>| {
            self.0.authorize(user, &Request::Resource(attributes)).allows()
        };
        let writes = ["update", "patch"].into_iter().filter(|verb| {
            let (subresource, namespace, name) = ("status", request.namespace, request.name);
            allows(Attributes { subresource, namespace, name, ..Attributes::of(verb, resource) })
        });
        let verbs: Vec<String> = writes
            .flat_map(|verb| prefixes.iter().map(move |prefix| format!("{prefix}{verb}")))
            .collect();
        let of =
            |verb| Attributes { subresource, namespace, name, ..Attributes::of(verb, resource) };
        if verbs.iter().any(|verb| allows(of(verb.as_str()))) {
            return Ok(());
        }
        let first = Request::Resource(of(verbs.first().map_or("update", String::as_str)));
        let named: Vec<&str> = verbs.iter().take(prefixes.len()).map(String::as_str).collect();
        Err((named.join(" "), authz::forbidden(user, &first, "").message))
    }
}

/// The field with which a new claim or template, or a status update, first asks for admin access.
fn new_admin_access(object: &Value, old: Option<&Value>) -> Option<String> {
    let Some(old) = old else {
        let spec = object["spec"].get("spec").unwrap_or(&object["spec"]);
        let mut requests = list(&spec["devices"], "requests").iter();
        let at = requests.position(|request| flag(&request["exactly"], "adminAccess"))?;
        return Some(format!("spec.devices.requests[{at}].adminAccess"));
    };
    let position = |claim: &Value| {
        let mut results = list(&claim["status"]["allocation"]["devices"], "results").iter();
        results.position(|result| flag(result, "adminAccess"))
    };
    let at = position(object).filter(|_| position(old).is_none())?;
    Some(format!("status.allocation.devices.results[{at}].adminAccess"))
}

/// The node that an allocation is limited to, if it names exactly one.
fn allocated_node(allocation: &Value) -> Option<&str> {
    let [term] = list(&allocation["nodeSelector"], "nodeSelectorTerms") else { return None };
    let ([], [field]) = (list(term, "matchExpressions"), list(term, "matchFields")) else {
        return None;
    };
    let [name] = list(field, "values") else { return None };
    name.as_str().filter(|_| field["key"] == "metadata.name" && field["operator"] == "In")
}
