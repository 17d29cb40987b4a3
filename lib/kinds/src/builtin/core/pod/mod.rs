//! Pods.

pub(crate) mod app_armor;
pub(crate) mod change;
pub(crate) mod columns;
mod label_keys;
pub(crate) mod resize;
pub(crate) mod status;

use std::collections::BTreeSet;

use serde_json::{Value, json};
use skiff_proto::Model;
use skiff_proto::model::{PodSpec, is_terminal_phase};
use skiff_proto::quota::peak;

use self::status::POD_STATUS;
use crate::builtin::shared::addresses;
use crate::builtin::shared::meta::OBJECT_META;
use crate::builtin::shared::pod_spec::defaults::pod;
use crate::builtin::shared::pod_spec::{self, POD_SPEC};
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::{Rules, put};
use crate::validation::{Errors, list, map, number, text};
use crate::{DefaultRoles, FieldError, Kind, lookup, warnings};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::PODS,
    kind: "Pod",
    singular: "pod",
    short_names: &["po"],
    categories: &["all"],
    namespaced: true,
    subresources: &[
        "status",
        "binding",
        "eviction",
        "ephemeralcontainers",
        "resize",
        "log",
        "exec",
        "attach",
        "portforward",
        "proxy",
    ],
    fields: &POD,
    columns: &columns::COLUMNS,
    defaults: pod,
    short_lived: false,
    rules: &RULES,
    default_roles: DefaultRoles::ViewReadsEditWrites,
    selectable: &[
        "spec.nodeName",
        "spec.restartPolicy",
        "spec.schedulerName",
        "spec.serviceAccountName",
        "spec.hostNetwork",
        "status.phase",
        "status.podIP",
        "status.nominatedNodeName",
    ],
};

static RULES: Rules = Rules {
    has_status: true,
    status_keeps: &["ownerReferences", "deletionTimestamp"],
    has_generation: true,
    prepare_create,
    prepare_status,
    validate,
    validate_new,
    validate_change: change::validate_change,
    validate_status,
    grace_seconds,
    spec_warnings: warnings::of_pod,
    ..Rules::DEFAULT
};

tables! {
    /// One or more containers that run together on a node and share an IP address and volumes.
    pub(crate) static POD = "Pod" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        2: object("spec", &POD_SPEC).or_empty(),
        3: object("status", &POD_STATUS).always(),
    }
}

/// A pod-level limit implies a request: what the containers request together, or else the limit.
fn default_pod_level_requests(pod: &mut Value) {
    if map(&pod["spec"]["resources"], "limits").is_none_or(|limits| limits.is_empty()) {
        return;
    }
    // Validation reports a spec that cannot be read.
    let Ok(mut spec) = PodSpec::from_value(&pod["spec"]) else { return };
    let Some(whole) = spec.resources.take() else { return };
    let mut requests = whole.limits;
    let of_containers = peak(&spec, |resources| &resources.requests).into_iter();
    requests.extend(of_containers.filter(|(name, _)| name == "cpu" || name == "memory"));
    requests.extend(whole.requests);
    pod["spec"]["resources"]["requests"] = json!(requests);
}

fn prepare_create(pod: &mut Value) {
    default_pod_level_requests(pod);
    let qos = qos_class(pod);
    let mut status = json!({"phase": "Pending", "qosClass": qos});
    // The scheduler does not look at such a pod, so that nobody else would tell why it waits.
    if !list(&pod["spec"], "schedulingGates").is_empty() {
        status["conditions"] = json!([{
            "type": "PodScheduled",
            "status": "False",
            "reason": "SchedulingGated",
            "message": "Scheduling is blocked due to non-empty scheduling gates",
        }]);
    }
    put(pod, "status", Some(status));
}

/// Derives fields of a new pod. It runs after validation and warnings, which are about what the
/// client wrote.
pub fn finish_create(pod: &mut Value) {
    app_armor::copy_to_fields(pod);
    label_keys::merge_into_selectors(pod);
}

/// A pod that no node has, or that is done, goes at once; a negative time counts as one second.
fn grace_seconds(pod: &Value, asked: Option<i64>) -> Option<i64> {
    let own = || number(&pod["spec"], "terminationGracePeriodSeconds");
    let scheduled = !text(&pod["spec"], "nodeName").is_empty();
    let phase = lookup(pod, "status.phase").and_then(Value::as_str).unwrap_or("");
    if !scheduled || is_terminal_phase(phase) {
        return None;
    }
    match asked.or_else(own).unwrap_or(0) {
        0 => None,
        seconds if seconds < 0 => Some(1),
        seconds => Some(seconds),
    }
}

/// Guaranteed: every container has limits of both cpu and memory, and requests the same.
/// BestEffort: none asks for anything. If the pod has pod-level resources, only they count.
pub(crate) fn qos_class(pod: &Value) -> &'static str {
    let spec = &pod["spec"];
    let containers = list(spec, "initContainers").iter().chain(list(spec, "containers"));
    let is_set = |key: &&str| map(&spec["resources"], key).is_some_and(|all| !all.is_empty());
    let counted: Vec<&Value> = match ["requests", "limits"].iter().any(is_set) {
        true => vec![spec],
        false => containers.collect(),
    };
    let (mut any, mut guaranteed, mut count) = (false, true, 0);
    for container in counted {
        count += 1;
        let resources = &container["resources"];
        for name in ["cpu", "memory"] {
            let request = text(&resources["requests"], name);
            let limit = text(&resources["limits"], name);
            let set = |quantity: &str| !matches!(quantity, "" | "0");
            any |= set(request) || set(limit);
            guaranteed &= set(limit) && (request == limit || request.is_empty());
        }
    }
    match (any, guaranteed && count > 0) {
        (false, _) => "BestEffort",
        (true, true) => "Guaranteed",
        (true, false) => "Burstable",
    }
}

pub(crate) fn validate(pod: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    annotations(&mut errors, &root.field("metadata"), pod);
    let name = text(&pod["metadata"], "name");
    pod_spec::validate(&mut errors, &root.field("spec"), &pod["spec"], Some(name));
    errors.into_vec()
}

/// What may not be there yet when a pod is made.
fn validate_new(pod: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let (spec, path) = (&pod["spec"], root.field("spec"));
    if !list(spec, "ephemeralContainers").is_empty() {
        errors.forbidden(&path.field("ephemeralContainers"), "cannot be set on create");
    }
    if !text(spec, "nodeName").is_empty() && !list(spec, "schedulingGates").is_empty() {
        let why = "cannot be set until all schedulingGates have been cleared";
        errors.forbidden(&path.field("nodeName"), why);
    }
    app_armor::validate_annotations(&mut errors, &root.field("metadata").field("annotations"), pod);
    app_armor::validate_fields(&mut errors, &path, pod);
    errors.into_vec()
}

/// On the copy of a pod that a node runs by itself.
const MIRROR: &str = "kubernetes.io/config.mirror";

/// Followed by a container's name. The kubelet still honours this deprecated annotation.
pub const APP_ARMOR_ANNOTATION: &str = "container.apparmor.security.beta.kubernetes.io/";

/// The annotations that are fixed when a pod is created. `drain` skips mirror pods, and Pod
/// Security does not check an update of annotations.
fn immutable_annotations(errors: &mut Errors, new: &Value, old: &Value) {
    let (new, old) = (&new["metadata"]["annotations"], &old["metadata"]["annotations"]);
    let keys = [old, new].into_iter().filter_map(Value::as_object).flat_map(|all| all.keys());
    for key in keys.filter(|key| new[key] != old[key]).collect::<BTreeSet<_>>() {
        let what = match key.as_str() {
            MIRROR => "mirror pod annotation",
            key if key.starts_with(APP_ARMOR_ANNOTATION) => "AppArmor annotations",
            _ => continue,
        };
        let change = if old[key].is_null() { "add" } else { "remove or update" };
        let why = format!("may not {change} {what}");
        errors.forbidden(&Path::ROOT.field("metadata").field("annotations").key(key), &why);
    }
}

/// The annotations that mean something to the cluster.
fn annotations(errors: &mut Errors, path: &Path<'_>, pod: &Value) {
    let annotations = &pod["metadata"]["annotations"];
    let path = path.field("annotations");
    if let Some(value) = annotations.get(MIRROR).and_then(Value::as_str)
        && text(&pod["spec"], "nodeName").is_empty()
    {
        let why = "must set spec.nodeName if mirror pod annotation is set";
        errors.invalid(&path.key(MIRROR), value, why);
    }
    let cost = "controller.kubernetes.io/pod-deletion-cost";
    if let Some(value) = annotations.get(cost).and_then(Value::as_str)
        && (value.parse::<i32>().is_err() || value.starts_with('+') || is_padded(value))
    {
        errors.invalid(&path.key(cost), value, "must be a 32bit integer");
    }
}

/// `007`: which number that is depends on who reads it.
fn is_padded(number: &str) -> bool {
    let digits = number.trim_start_matches('-');
    digits.len() > 1 && digits.starts_with('0') || number == "-0"
}

/// A client may write only one of `podIP` and `podIPs`. If they disagree, `podIP` counts.
/// A status without a QoS class keeps the one that the pod got when it was created.
fn prepare_status(pod: &mut Value, old: &Value) {
    if pod["status"].get("qosClass").is_none()
        && let Some(class) = old["status"].get("qosClass")
        && (pod["status"].is_object() || pod["status"].is_null())
    {
        pod["status"]["qosClass"] = class.clone();
    }
    let Some(status) = pod.get_mut("status") else { return };
    let primary = text(status, "podIP");
    let first = list(status, "podIPs").first().map_or("", |first| text(first, "ip"));
    if primary == first {
        return;
    }
    if primary.is_empty() {
        status["podIP"] = json!(first);
    } else {
        status["podIPs"] = json!([{"ip": primary}]);
    }
}

fn validate_status(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    immutable_annotations(&mut errors, new, old);
    let root = Path::ROOT;
    let (status, path) = (&new["status"], root.field("status"));
    addresses::one_of_each_family(&mut errors, &path.field("podIPs"), list(status, "podIPs"));
    let hosts = list(status, "hostIPs");
    addresses::one_of_each_family(&mut errors, &path.field("hostIPs"), hosts);
    if let Some(first) = hosts.first().map(|host| text(host, "ip"))
        && first != text(status, "hostIP")
    {
        let hosts = path.field("hostIPs");
        let first_path = hosts.index(0);
        errors.invalid(&first_path.field("ip"), first, "must be equal to `hostIP`");
    }
    let nominated = text(status, "nominatedNodeName");
    let is_new = !nominated.is_empty() && nominated != text(&old["status"], "nominatedNodeName");
    if is_new && !text(&old["spec"], "nodeName").is_empty() {
        let why = "may not be set on pods that are already bound to a node";
        errors.forbidden(&path.field("nominatedNodeName"), why);
    }
    if let Some(claim) = status.get("extendedResourceClaimStatus") {
        validate_extended_claim(
            &mut errors,
            &path.field("extendedResourceClaimStatus"),
            claim,
            &new["spec"],
        );
    }
    errors.into_vec()
}

fn validate_extended_claim(errors: &mut Errors, path: &Path<'_>, claim: &Value, spec: &Value) {
    if text(claim, "resourceClaimName").is_empty() {
        errors.required(&path.field("resourceClaimName"), "");
    }
    let mappings = list(claim, "requestMappings");
    let path = path.field("requestMappings");
    if mappings.is_empty() {
        errors.required(&path, "at least one request mapping is required");
    }
    for (index, mapping) in mappings.iter().enumerate() {
        let [name, resource] = ["containerName", "resourceName"].map(|key| text(mapping, key));
        let mut containers = list(spec, "initContainers").iter().chain(list(spec, "containers"));
        let here = path.index(index);
        match containers.find(|container| text(container, "name") == name) {
            None => errors.invalid(
                &here.field("containerName"),
                name,
                "must be the name of a container",
            ),
            Some(container) if container["resources"]["requests"][resource].is_null() => {
                errors.invalid(
                    &here.field("resourceName"),
                    resource,
                    "must be a resource that the container requests",
                );
            }
            Some(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gated_pod_tells_that_it_is() {
        let mut free = json!({"spec": {"schedulingGates": []}, "status": {"phase": "Running"}});
        prepare_create(&mut free);
        assert_eq!(free["status"], json!({"phase": "Pending", "qosClass": "BestEffort"}));
        let mut gated = json!({"spec": {"schedulingGates": [{"name": "example.com/a"}]}});
        prepare_create(&mut gated);
        let expected = json!([{"type": "PodScheduled", "status": "False", "reason": "SchedulingGated",
            "message": "Scheduling is blocked due to non-empty scheduling gates"}]);
        assert_eq!(gated["status"]["conditions"], expected);
    }

    #[test]
    fn only_a_pod_without_a_node_can_be_nominated() {
        for (node, is_allowed) in [("", true), ("n1", false)] {
            let old = json!({"spec": {"nodeName": node}});
            let new = json!({"spec": old["spec"], "status": {"nominatedNodeName": "n2"}});
            assert_eq!(validate_status(&new, &old).is_empty(), is_allowed);
        }
    }

    #[test]
    fn grace() {
        let pod = |node: &str, phase: &str| {
            json!({"spec": {"nodeName": node, "terminationGracePeriodSeconds": 30},
                   "status": {"phase": phase}})
        };
        for (pod, asked, expected) in [
            (pod("n1", "Running"), None, Some(30)),
            (pod("n1", "Running"), Some(5), Some(5)),
            (pod("n1", "Running"), Some(0), None),
            (pod("n1", "Running"), Some(-1), Some(1)),
            (pod("", "Pending"), None, None),
            (pod("n1", "Succeeded"), None, None),
            (pod("n1", "Failed"), Some(10), None),
        ] {
            assert_eq!(grace_seconds(&pod, asked), expected, "{pod} {asked:?}");
        }
    }

    #[test]
    fn a_status_gets_both_fields_for_the_pods_addresses() {
        let both = json!({"podIP": "10.0.0.1", "podIPs": [{"ip": "10.0.0.1"}]});
        for written in [
            json!({"podIP": "10.0.0.1"}),
            json!({"podIPs": [{"ip": "10.0.0.1"}]}),
            json!({"podIP": "10.0.0.1", "podIPs": [{"ip": "10.0.0.2"}]}),
        ] {
            let mut pod = json!({"status": written});
            (KIND.rules.prepare_status)(&mut pod, &json!({}));
            assert_eq!(pod["status"], both, "{written}");
        }
    }

    #[test]
    fn pod_level_limits_imply_requests_and_decide_the_qos_class() {
        let create = |container: Value| {
            let mut pod = json!({"spec": {"resources": {"limits": {"cpu": "2", "memory": "1Gi"}},
                                          "containers": [{"name": "c", "resources": container}]}});
            prepare_create(&mut pod);
            json!([pod["spec"]["resources"]["requests"], pod["status"]["qosClass"]])
        };
        assert_eq!(create(json!({})), json!([{"cpu": "2", "memory": "1Gi"}, "Guaranteed"]));
        assert_eq!(
            create(json!({"requests": {"cpu": "500m", "ephemeral-storage": "1Gi"}})),
            json!([{"cpu": "500m", "memory": "1Gi"}, "Burstable"])
        );
    }

    #[test]
    fn quality_of_service() {
        let pod = |resources: Value| json!({"spec": {"containers": [{"resources": resources}]}});
        for (resources, expected) in [
            (json!({}), "BestEffort"),
            (json!({"requests": {"cpu": "1"}}), "Burstable"),
            (json!({"limits": {"cpu": "1", "memory": "1Gi"}}), "Guaranteed"),
            (
                json!({"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "500m"}}),
                "Burstable",
            ),
        ] {
            assert_eq!(qos_class(&pod(resources.clone())), expected, "{resources}");
        }
    }
}
