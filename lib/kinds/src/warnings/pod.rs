//! Pods, and the templates that others make pods of.

use std::collections::BTreeSet;

use serde_json::Value;
use skiff_proto::quantity::Quantity;

use super::{paths, ports};
use crate::builtin::shared::names::label_value;
use crate::path::Path;
use crate::validation::{list, map, number, text};

const NODE_LABELS: &[(&str, &str)] = &[
    ("beta.kubernetes.io/arch", "deprecated since v1.14; use \"kubernetes.io/arch\" instead"),
    ("beta.kubernetes.io/os", "deprecated since v1.14; use \"kubernetes.io/os\" instead"),
    (
        "failure-domain.beta.kubernetes.io/region",
        "deprecated since v1.17; use \"topology.kubernetes.io/region\" instead",
    ),
    (
        "failure-domain.beta.kubernetes.io/zone",
        "deprecated since v1.17; use \"topology.kubernetes.io/zone\" instead",
    ),
    (
        "beta.kubernetes.io/instance-type",
        "deprecated since v1.17; use \"node.kubernetes.io/instance-type\" instead",
    ),
];

const ANNOTATIONS: &[(&str, &str)] = &[
    (
        "scheduler.alpha.kubernetes.io/critical-pod",
        "non-functional in v1.16+; use the \"priorityClassName\" field instead",
    ),
    (
        "security.alpha.kubernetes.io/sysctls",
        "non-functional in v1.11+; use the \"sysctls\" field instead",
    ),
    (
        "security.alpha.kubernetes.io/unsafe-sysctls",
        "non-functional in v1.11+; use the \"sysctls\" field instead",
    ),
];
const SECCOMP: &str = "non-functional in v1.27+; use the \"seccompProfile\" field instead";
const SECCOMP_POD: &str = "seccomp.security.alpha.kubernetes.io/pod";
const SECCOMP_CONTAINER: &str = "container.seccomp.security.alpha.kubernetes.io/";
const APPARMOR: &str = "deprecated since v1.30; use the \"appArmorProfile\" field instead";
const APPARMOR_CONTAINER: &str = "container.apparmor.security.beta.kubernetes.io/";

const VOLUMES: &[(&str, &str)] = &[
    ("photonPersistentDisk", "deprecated in v1.11, non-functional in v1.16+"),
    ("gitRepo", "deprecated in v1.11"),
    ("scaleIO", "deprecated in v1.16, non-functional in v1.22+"),
    ("flocker", "deprecated in v1.22, non-functional in v1.25+"),
    ("storageos", "deprecated in v1.22, non-functional in v1.25+"),
    ("quobyte", "deprecated in v1.22, non-functional in v1.25+"),
    ("glusterfs", "deprecated in v1.25, non-functional in v1.26+"),
    ("cephfs", "deprecated in v1.28, non-functional in v1.31+"),
    ("rbd", "deprecated in v1.28, non-functional in v1.31+"),
];
const NO_SELECTOR: &str = "a null labelSelector results in matching no pod";
const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

/// `pod` has metadata and a spec; `path` is where it stands.
pub(super) fn warn(out: &mut Vec<String>, path: &Path<'_>, pod: &Value) {
    let (spec, here) = (&pod["spec"], path.field("spec"));
    node_labels(out, &here, spec);
    spread(out, &here, spec);
    annotations(out, path, pod);
    let volumes = here.field("volumes");
    for (at, volume) in list(spec, "volumes").iter().enumerate() {
        let old = VOLUMES.iter().filter(|(kind, _)| volume.get(kind).is_some());
        out.extend(old.map(|(kind, why)| format!("{}: {why}", volumes.index(at).field(kind))));
    }
    paths::warn(out, list(spec, "volumes"));
    twice(out, &here.field("hostAliases"), list(spec, "hostAliases"), "ip");
    let secrets = here.field("imagePullSecrets");
    twice(out, &secrets, list(spec, "imagePullSecrets"), "name");
    for (at, secret) in list(spec, "imagePullSecrets").iter().enumerate() {
        if text(secret, "name").is_empty() {
            out.push(format!("{}: invalid empty name \"\"", secrets.index(at).field("name")));
        }
    }
    fractions(out, &here.field("overhead"), &spec["overhead"]);
    for (list_name, at, container) in containers(spec) {
        let lists = here.field(list_name);
        let own = lists.index(at);
        let resources = own.field("resources");
        fractions(out, &resources.field("limits"), &container["resources"]["limits"]);
        fractions(out, &resources.field("requests"), &container["resources"]["requests"]);
        hidden(out, &own.field("env"), list(container, "env"));
    }
    ports::warn(out, &here, spec);
    if number(spec, "terminationGracePeriodSeconds").is_some_and(|seconds| seconds < 0) {
        out.push(format!(
            "{}: must be >= 0; negative values are invalid and will be treated as 1",
            here.field("terminationGracePeriodSeconds")
        ));
    }
    affinity(out, &here.field("affinity"), &spec["affinity"]);
}

/// All of a pod's, with where each stands.
pub(super) fn containers(spec: &Value) -> impl Iterator<Item = (&'static str, usize, &Value)> {
    ["initContainers", "containers", "ephemeralContainers"].into_iter().flat_map(|name| {
        list(spec, name).iter().enumerate().map(move |(at, container)| (name, at, container))
    })
}

fn deprecated(label: &str) -> Option<&'static str> {
    NODE_LABELS.iter().find(|(old, _)| *old == label).map(|(_, why)| *why)
}

fn node_labels(out: &mut Vec<String>, spec_path: &Path<'_>, spec: &Value) {
    for label in map(spec, "nodeSelector").into_iter().flat_map(|labels| labels.keys()) {
        if let Some(why) = deprecated(label) {
            out.push(format!("{}: {why}", spec_path.field("nodeSelector").key(label)));
        }
    }
    let (here, affinity) = (spec_path.field("affinity"), &spec["affinity"]["nodeAffinity"]);
    let here = here.field("nodeAffinity");
    let required = here.field(REQUIRED);
    let required = required.field("nodeSelectorTerms");
    for (at, term) in list(&affinity[REQUIRED], "nodeSelectorTerms").iter().enumerate() {
        node_term(out, &required.index(at), term);
    }
    let preferred = here.field(PREFERRED);
    for (at, weighted) in list(affinity, PREFERRED).iter().enumerate() {
        node_term(out, &preferred.index(at).field("preference"), &weighted["preference"]);
    }
}

fn node_term(out: &mut Vec<String>, path: &Path<'_>, term: &Value) {
    let here = path.field("matchExpressions");
    for (at, expression) in list(term, "matchExpressions").iter().enumerate() {
        let label = text(expression, "key");
        if let Some(why) = deprecated(label) {
            out.push(format!("{}: {label} is {why}", here.index(at).field("key")));
        }
        // No node can have such a label. Validation lets it pass in a preference.
        let own = here.index(at);
        let values = own.field("values");
        for (at, value) in list(expression, "values").iter().filter_map(Value::as_str).enumerate() {
            let told = |why| format!("{}: {value} is invalid, {why}", values.index(at));
            out.extend(label_value(value).into_iter().map(told));
        }
    }
}

fn spread(out: &mut Vec<String>, spec_path: &Path<'_>, spec: &Value) {
    let here = spec_path.field("topologySpreadConstraints");
    for (at, constraint) in list(spec, "topologySpreadConstraints").iter().enumerate() {
        let label = text(constraint, "topologyKey");
        if let Some(why) = deprecated(label) {
            out.push(format!("{}: {label} is {why}", here.index(at).field("topologyKey")));
        }
        if constraint.get("labelSelector").is_none() {
            out.push(format!("{}: {NO_SELECTOR}", here.index(at).field("labelSelector")));
        }
    }
}

fn annotations(out: &mut Vec<String>, path: &Path<'_>, pod: &Value) {
    let Some(annotations) = map(&pod["metadata"], "annotations") else { return };
    let here = path.field("metadata");
    let here = here.field("annotations");
    let mut tell = |key: &str, why: &str| {
        if annotations.contains_key(key) {
            out.push(format!("{}: {why}", here.key(key)));
        }
    };
    ANNOTATIONS.iter().for_each(|(key, why)| tell(key, why));
    let has = |owner: &Value, field: &str| owner["securityContext"].get(field).is_some();
    let spec = &pod["spec"];
    if !has(spec, "seccompProfile") {
        tell(SECCOMP_POD, SECCOMP);
    }
    for (_, _, container) in containers(spec) {
        let name = text(container, "name");
        if !has(container, "seccompProfile") {
            tell(&format!("{SECCOMP_CONTAINER}{name}"), SECCOMP);
        }
        if !has(container, "appArmorProfile") && !has(spec, "appArmorProfile") {
            tell(&format!("{APPARMOR_CONTAINER}{name}"), APPARMOR);
        }
    }
}

fn twice(out: &mut Vec<String>, path: &Path<'_>, items: &[Value], key: &str) {
    let mut seen = BTreeSet::new();
    for (at, item) in items.iter().enumerate() {
        let value = text(item, key);
        if !seen.insert(value) {
            out.push(format!("{}: duplicate {key} {value:?}", path.index(at).field(key)));
        }
    }
}

/// `memory: 500m` is half a byte.
fn fractions(out: &mut Vec<String>, path: &Path<'_>, amounts: &Value) {
    for resource in ["memory", "ephemeral-storage"] {
        let amount = text(amounts, resource);
        if Quantity::parse(amount).is_some_and(|quantity| quantity.milli() % 1000 != 0) {
            out.push(format!(
                "{}: fractional byte value {amount:?} is invalid, must be an integer",
                path.key(resource)
            ));
        }
    }
}

/// A variable may be given again to build on what it was: `PATH=$(PATH):/opt`.
fn hidden(out: &mut Vec<String>, path: &Path<'_>, env: &[Value]) {
    let mut seen = BTreeSet::new();
    for (at, variable) in env.iter().enumerate() {
        let (name, value) = (text(variable, "name"), text(variable, "value"));
        let itself = format!("$({name})");
        let builds_on_it = value.contains(&itself) && value != itself;
        if !seen.insert(name) && !builds_on_it {
            out.push(format!(
                "{}: hides previous definition of {name:?}, which may be dropped when using apply",
                path.index(at)
            ));
        }
    }
}

fn affinity(out: &mut Vec<String>, path: &Path<'_>, affinity: &Value) {
    for kind in ["podAffinity", "podAntiAffinity"] {
        let (here, terms) = (path.field(kind), &affinity[kind]);
        let required = here.field(REQUIRED);
        for (at, term) in list(terms, REQUIRED).iter().enumerate() {
            if term.get("labelSelector").is_none() {
                out.push(format!("{}: {NO_SELECTOR}", required.index(at).field("labelSelector")));
            }
        }
        let preferred = here.field(PREFERRED);
        for (at, weighted) in list(terms, PREFERRED).iter().enumerate() {
            if weighted["podAffinityTerm"].get("labelSelector").is_none() {
                let at = preferred.index(at);
                let term = at.field("podAffinityTerm");
                out.push(format!("{}: {NO_SELECTOR}", term.field("labelSelector")));
            }
        }
    }
}
