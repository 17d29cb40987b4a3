//! What else a pod claims: devices, resources of the pod as a whole, what it is ready by.

use std::collections::HashSet;

use serde_json::Value;
use skiff_proto::Quantity;

use crate::builtin::shared::enums::PREEMPTION_POLICY;
use crate::builtin::shared::names::{dns_label, qualified_name, subdomain};
use crate::builtin::shared::resources;
use crate::path::Path;
use crate::validation::{Errors, flag, list, map, text};

pub(crate) fn validate(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    resource_claims(errors, &path.field("resourceClaims"), list(spec, "resourceClaims"));
    let gates = path.field("readinessGates");
    for (at, gate) in list(spec, "readinessGates").iter().enumerate() {
        let here = gates.index(at);
        let kind = text(gate, "conditionType");
        errors.faults(&here.field("conditionType"), kind, qualified_name(kind));
    }
    if let Some(policy) = spec.get("preemptionPolicy").and_then(Value::as_str) {
        let path = path.field("preemptionPolicy");
        errors.required_one_of(&path, policy, PREEMPTION_POLICY);
    }
    if let Some(overhead) = spec.get("overhead") {
        let limits = serde_json::json!({ "limits": overhead });
        resources::validate(errors, &path.field("overhead"), &limits);
    }
    if let Some(whole) = spec.get("resources") {
        of_the_pod(errors, &path.field("resources"), spec, whole);
    }
    host_users(errors, path, spec);
}

fn resource_claims(errors: &mut Errors, path: &Path<'_>, claims: &[Value]) {
    let mut names = HashSet::new();
    for (at, claim) in claims.iter().enumerate() {
        let here = path.index(at);
        let name = text(claim, "name");
        if name.is_empty() {
            errors.required(&here.field("name"), "");
        } else if !names.insert(name) {
            errors.duplicate(&here.field("name"), name);
        } else {
            errors.faults(&here.field("name"), name, dns_label(name));
        }
        let sources = ["resourceClaimName", "resourceClaimTemplateName"];
        let given = sources.iter().filter(|key| claim.get(**key).is_some()).count();
        if given == 2 {
            let why = "at most one of `resourceClaimName` or `resourceClaimTemplateName` may be specified";
            errors.invalid(&here, claim.clone(), why);
        }
        if given == 0 {
            let why = "must specify one of: `resourceClaimName`, `resourceClaimTemplateName`";
            errors.invalid(&here, claim.clone(), why);
        }
        for key in sources {
            if let Some(name) = claim.get(key).and_then(Value::as_str) {
                errors.faults(&here.field(key), name, subdomain(name));
            }
        }
    }
}

/// The pod asks for at least what its containers ask for, and none of them may use more than
/// the pod.
fn of_the_pod(errors: &mut Errors, path: &Path<'_>, spec: &Value, whole: &Value) {
    if !list(whole, "claims").is_empty() {
        let why = "claims cannot be set for Resources at pod-level";
        errors.forbidden(&path.field("claims"), why);
    }
    resources::validate(errors, path, whole);
    for key in ["limits", "requests"] {
        for name in map(whole, key).into_iter().flat_map(|amounts| amounts.keys()) {
            if !matches!(name.as_str(), "cpu" | "memory") && !name.starts_with("hugepages-") {
                let amounts = path.field(key);
                errors.not_supported(&amounts.key(name), name, &["cpu", "hugepages-", "memory"]);
            }
        }
    }
    let quantity = |value: &Value| value.as_str().and_then(Quantity::parse);
    let requests = path.field("requests");
    for (name, own) in map(whole, "requests").into_iter().flatten() {
        let Some(own) = quantity(own) else { continue };
        let asked = list(spec, "containers").iter();
        let asked = asked.filter_map(|c| quantity(&c["resources"]["requests"][name]));
        let sum: i128 = asked.map(|quantity| quantity.nanos()).sum();
        if sum > own.nanos() {
            let sum = i64::try_from(sum / 1_000_000).unwrap_or(i64::MAX);
            let why = format!(
                "must be greater than or equal to aggregate container requests of {}",
                Quantity::from_milli(sum)
            );
            errors.invalid(&requests.key(name), own.to_string(), &why);
        }
    }
    let containers = path.field("containers");
    for (at, container) in list(spec, "containers").iter().enumerate() {
        for (name, limit) in map(&container["resources"], "limits").into_iter().flatten() {
            let most = quantity(&whole["limits"][name]);
            let (Some(limit), Some(most)) = (quantity(limit), most) else { continue };
            if limit > most {
                let here = containers.index(at);
                let here = here.key(name);
                let why = format!("must be less than or equal to pod limits of {most}");
                errors.invalid(&here.field("limits"), limit.to_string(), &why);
            }
        }
    }
}

/// A pod with users of its own shares no other namespace with the host.
fn host_users(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    if spec.get("hostUsers") != Some(&Value::Bool(false)) {
        return;
    }
    // Upstream writes the last two with a capital.
    for (key, shown) in
        [("hostNetwork", "hostNetwork"), ("hostPID", "HostPID"), ("hostIPC", "HostIPC")]
    {
        if flag(spec, key) {
            errors.forbidden(&path.field(shown), "when `pod.Spec.HostUsers` is false");
        }
    }
}
