//! Where a pod may run: tolerations, affinity, spreading, gates.

use std::collections::{HashMap, HashSet};

use serde_json::Value;

use crate::builtin::shared::enums::TAINT_EFFECT;
use crate::builtin::shared::names::{self, label_value, qualified_name, subdomain};
use crate::builtin::shared::selector;
use crate::builtin::shared::selector::LABEL_SELECTOR;
use crate::field_table::tables;
use crate::path::Path;
use crate::validation::{Errors, list, number, text};

tables! {
    /// Scheduling rules based on node labels and on other pods.
    pub(crate) static AFFINITY = "Affinity" {
        /// Nodes that the pod requires or prefers.
        1: object("nodeAffinity", &NODE_AFFINITY),
        /// Pods that this pod should share a node or zone with.
        2: object("podAffinity", &POD_AFFINITY),
        /// Pods that this pod should not share a node or zone with.
        3: object("podAntiAffinity", &POD_ANTI_AFFINITY),
    }

    /// Rules that attract a pod to certain nodes.
    static NODE_AFFINITY = "NodeAffinity" {
        /// Rules that a node must meet for the pod to be scheduled there. A running pod is not
        /// evicted if they stop holding.
        1: object("requiredDuringSchedulingIgnoredDuringExecution", &NODE_SELECTOR),
        /// Weighted preferences. The scheduler favors nodes that meet them, but can choose others.
        2: objects("preferredDuringSchedulingIgnoredDuringExecution", &PREFERRED_SCHEDULING_TERM),
    }

    /// Selects nodes.
    pub(crate) static NODE_SELECTOR = "NodeSelector".atomic() {
        /// Alternatives. A node must match at least one.
        1: objects("nodeSelectorTerms", &NODE_SELECTOR_TERM).required(),
    }

    /// Requirements that a node must all meet. An empty term matches no node.
    static NODE_SELECTOR_TERM = "NodeSelectorTerm".atomic() {
        /// Requirements on the node's labels.
        1: objects("matchExpressions", &NODE_SELECTOR_REQUIREMENT),
        /// Requirements on the node's fields. Only metadata.name is supported.
        2: objects("matchFields", &NODE_SELECTOR_REQUIREMENT),
    }

    /// A requirement on one label or field of a node.
    static NODE_SELECTOR_REQUIREMENT = "NodeSelectorRequirement" {
        /// Label key or field path.
        1: string("key").required(),
        /// In, NotIn, Exists, DoesNotExist, Gt or Lt.
        2: text("operator", "NodeSelectorOperator").one_of(&NODE_SELECTOR_OPERATOR).required(),
        /// Values to compare with: at least one for In and NotIn, one integer for Gt and Lt, and
        /// none otherwise.
        3: strings("values"),
    }

    /// A scheduling preference and its weight.
    static PREFERRED_SCHEDULING_TERM = "PreferredSchedulingTerm" {
        /// Importance of this preference relative to the others, from 1 to 100.
        1: int32("weight").required(),
        /// The nodes to prefer.
        2: object("preference", &NODE_SELECTOR_TERM).required(),
    }

    /// Rules that place a pod near other pods.
    static POD_AFFINITY = "PodAffinity" {
        /// Rules that a node must meet for the pod to be scheduled there. A running pod is not
        /// evicted if they stop holding.
        1: objects("requiredDuringSchedulingIgnoredDuringExecution", &POD_AFFINITY_TERM),
        /// Weighted preferences. The scheduler favors nodes that meet them, but can choose others.
        2: objects("preferredDuringSchedulingIgnoredDuringExecution", &WEIGHTED_POD_AFFINITY_TERM),
    }

    /// Rules that keep a pod away from other pods.
    static POD_ANTI_AFFINITY = "PodAntiAffinity" {
        /// Rules that a node must meet for the pod to be scheduled there. A running pod is not
        /// evicted if they stop holding.
        1: objects("requiredDuringSchedulingIgnoredDuringExecution", &POD_AFFINITY_TERM),
        /// Weighted preferences. The scheduler favors nodes that meet them, but can choose others.
        2: objects("preferredDuringSchedulingIgnoredDuringExecution", &WEIGHTED_POD_AFFINITY_TERM),
    }

    /// A scheduling preference and its weight.
    static WEIGHTED_POD_AFFINITY_TERM = "WeightedPodAffinityTerm" {
        /// Importance of this preference relative to the others, from 1 to 100.
        1: int32("weight").required(),
        /// The pods and topology that the preference applies to.
        2: object("podAffinityTerm", &POD_AFFINITY_TERM).required(),
    }

    /// Selects other pods, and defines which nodes count as near them.
    static POD_AFFINITY_TERM = "PodAffinityTerm" {
        /// Labels of the other pods.
        1: object("labelSelector", &LABEL_SELECTOR),
        /// Namespaces of the other pods. If this and namespaceSelector are unset, the pod's own
        /// namespace is used.
        2: strings("namespaces"),
        /// Node label, such as kubernetes.io/hostname. Nodes with the same value form one topology
        /// domain.
        3: string("topologyKey").required(),
        /// Selects more namespaces by label. An empty selector matches all namespaces.
        4: object("namespaceSelector", &LABEL_SELECTOR),
        /// Label keys for which the other pods must have the same value as this pod.
        5: strings("matchLabelKeys"),
        /// Label keys for which the other pods must not have the same value as this pod.
        6: strings("mismatchLabelKeys"),
    }

    /// Allows a pod to run on nodes with a matching taint.
    pub(crate) static TOLERATION = "Toleration" {
        /// Key of the taint. Empty with operator Exists matches all taints.
        1: string("key"),
        /// Equal (default) compares the value. Exists accepts any value.
        2: text("operator", "TolerationOperator").one_of(&TOLERATION_OPERATOR),
        /// Value of the taint, for operator Equal.
        3: string("value"),
        /// NoSchedule, PreferNoSchedule or NoExecute. Empty matches all three.
        4: text("effect", "TaintEffect").one_of(&TAINT_EFFECT),
        /// Seconds that the pod can stay on a node with a matching NoExecute taint. If unset, it
        /// stays indefinitely.
        5: int64("tolerationSeconds").pointer(),
    }

    /// Spreads matching pods evenly across topology domains, such as nodes or zones.
    pub(crate) static TOPOLOGY_SPREAD_CONSTRAINT = "TopologySpreadConstraint" {
        /// How many more matching pods a domain can have than the domain with the fewest.
        1: int32("maxSkew").required(),
        /// Node label, such as topology.kubernetes.io/zone. Nodes with the same value form one
        /// domain.
        2: string("topologyKey").required(),
        /// DoNotSchedule leaves the pod Pending rather than exceed maxSkew. ScheduleAnyway only
        /// prefers nodes that reduce the skew.
        3: text("whenUnsatisfiable", "UnsatisfiableConstraintAction")
            .one_of(&WHEN_UNSATISFIABLE)
            .required(),
        /// Selects the pods to count.
        4: object("labelSelector", &LABEL_SELECTOR),
        /// With fewer eligible domains than this, the smallest count is taken to be 0. Requires
        /// DoNotSchedule.
        5: int32("minDomains").pointer(),
        /// Honor (default) counts only nodes that match the pod's node affinity and nodeSelector.
        /// Ignore counts all nodes.
        6: text("nodeAffinityPolicy", "NodeInclusionPolicy")
            .one_of(&NODE_INCLUSION_POLICY)
            .pointer(),
        /// Honor counts only nodes whose taints the pod tolerates. Ignore (default) counts all
        /// nodes.
        7: text("nodeTaintsPolicy", "NodeInclusionPolicy").one_of(&NODE_INCLUSION_POLICY).pointer(),
        /// Label keys for which counted pods must have the same value as this pod, such as
        /// pod-template-hash.
        8: strings("matchLabelKeys"),
    }
}

const NODE_INCLUSION_POLICY: &[&str] = &["Honor", "Ignore"];
const NODE_SELECTOR_OPERATOR: &[&str] = &["DoesNotExist", "Exists", "Gt", "In", "Lt", "NotIn"];
const TOLERATION_OPERATOR: &[&str] = &["Equal", "Exists"];
const WHEN_UNSATISFIABLE: &[&str] = &["DoNotSchedule", "ScheduleAnyway"];
const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

pub(crate) fn validate(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    tolerations(errors, &path.field("tolerations"), list(spec, "tolerations"));
    let affinity = path.field("affinity");
    node_affinity(errors, &affinity.field("nodeAffinity"), &spec["affinity"]["nodeAffinity"]);
    for key in ["podAffinity", "podAntiAffinity"] {
        pod_affinity(errors, &affinity.field(key), &spec["affinity"][key]);
    }
    let constraints = list(spec, "topologySpreadConstraints");
    spread(errors, &path.field("topologySpreadConstraints"), constraints);
    let gates = path.field("schedulingGates");
    let mut seen = HashSet::new();
    for (at, gate) in list(spec, "schedulingGates").iter().enumerate() {
        let name = text(gate, "name");
        errors.faults(&gates.index(at), name, qualified_name(name));
        if !seen.insert(name) {
            errors.duplicate(&gates.index(at), name);
        }
    }
}

pub(crate) fn tolerations(errors: &mut Errors, path: &Path<'_>, tolerations: &[Value]) {
    for (at, toleration) in tolerations.iter().enumerate() {
        let here = path.index(at);
        let of = |key| text(toleration, key);
        let (key, operator, value, effect) = (of("key"), of("operator"), of("value"), of("effect"));
        if key.is_empty() {
            if operator != "Exists" {
                let why = "operator must be Exists when `key` is empty, which means \"match all values and all keys\"";
                errors.invalid(&here.field("operator"), operator, why);
            }
        } else {
            errors.faults(&here.field("key"), key, qualified_name(key));
        }
        if toleration.get("tolerationSeconds").is_some() && effect != "NoExecute" {
            let why = "effect must be 'NoExecute' when `tolerationSeconds` is set";
            errors.invalid(&here.field("effect"), effect, why);
        }
        match operator {
            "" | "Equal" => {
                let faults = label_value(value);
                if !faults.is_empty() {
                    errors.invalid(&here.field("operator"), value, &faults.join(";"));
                }
            }
            "Exists" if !value.is_empty() => {
                let why = "value must be empty when `operator` is 'Exists'";
                errors.invalid(&here.field("operator"), value, why);
            }
            "Exists" => {}
            other => errors.not_supported(&here.field("operator"), other, TOLERATION_OPERATOR),
        }
        if !effect.is_empty() {
            errors.one_of(&here.field("effect"), effect, TAINT_EFFECT);
        }
    }
}

fn node_affinity(errors: &mut Errors, path: &Path<'_>, affinity: &Value) {
    if let Some(required) = affinity.get(REQUIRED) {
        node_selector(errors, &path.field(REQUIRED), required);
    }
    let path = path.field(PREFERRED);
    for (at, preferred) in list(affinity, PREFERRED).iter().enumerate() {
        let here = path.index(at);
        weight(errors, &here, preferred);
        // A preference that no node can have does no harm.
        node_term(errors, &here.field("preference"), &preferred["preference"], false);
    }
}

/// Alternatives, of which a node has to match one.
pub(crate) fn node_selector(errors: &mut Errors, path: &Path<'_>, selector: &Value) {
    let (terms, path) = (list(selector, "nodeSelectorTerms"), path.field("nodeSelectorTerms"));
    if terms.is_empty() {
        errors.required(&path, "must have at least one node selector term");
    }
    for (at, term) in terms.iter().enumerate() {
        node_term(errors, &path.index(at), term, true);
    }
}

fn weight(errors: &mut Errors, path: &Path<'_>, term: &Value) {
    let weight = number(term, "weight").unwrap_or(0);
    if !(1..=100).contains(&weight) {
        errors.invalid(&path.field("weight"), weight, "must be in the range 1-100");
    }
}

/// `strict`: the values must be what a label can be.
fn node_term(errors: &mut Errors, path: &Path<'_>, term: &Value, strict: bool) {
    let expressions = path.field("matchExpressions");
    for (at, requirement) in list(term, "matchExpressions").iter().enumerate() {
        let here = expressions.index(at);
        let values = list(requirement, "values");
        match text(requirement, "operator") {
            "In" | "NotIn" if values.is_empty() => errors.required(
                &here.field("values"),
                "must be specified when `operator` is 'In' or 'NotIn'",
            ),
            "Exists" | "DoesNotExist" if !values.is_empty() => errors.forbidden(
                &here.field("values"),
                "may not be specified when `operator` is 'Exists' or 'DoesNotExist'",
            ),
            "Gt" | "Lt" if values.len() != 1 => errors.required(
                &here.field("values"),
                "must be specified single value when `operator` is 'Lt' or 'Gt'",
            ),
            "In" | "NotIn" | "Exists" | "DoesNotExist" | "Gt" | "Lt" => {}
            other => {
                errors.invalid(&here.field("operator"), other, "not a valid selector operator");
            }
        }
        let key = text(requirement, "key");
        errors.faults(&here.field("key"), key, qualified_name(key));
        let path = here.field("values");
        let texts = values.iter().filter_map(Value::as_str).filter(|_| strict);
        for (at, value) in texts.enumerate() {
            errors.faults(&path.index(at), value, label_value(value));
        }
    }
    let fields = path.field("matchFields");
    for (at, requirement) in list(term, "matchFields").iter().enumerate() {
        let here = fields.index(at);
        match text(requirement, "operator") {
            "In" | "NotIn" if list(requirement, "values").len() != 1 => errors.required(
                &here.field("values"),
                "must be only one value when `operator` is 'In' or 'NotIn' for node field selector",
            ),
            "In" | "NotIn" => {}
            other => {
                errors.invalid(&here.field("operator"), other, "not a valid selector operator");
            }
        }
        let key = text(requirement, "key");
        if key != "metadata.name" {
            errors.invalid(&here.field("key"), key, "not a valid field selector key");
        } else {
            let path = here.field("values");
            let names = list(requirement, "values").iter().filter_map(Value::as_str);
            for (at, name) in names.enumerate() {
                errors.faults(&path.index(at), name, subdomain(name));
            }
        }
    }
}

fn pod_affinity(errors: &mut Errors, path: &Path<'_>, affinity: &Value) {
    let required = path.field(REQUIRED);
    for (at, term) in list(affinity, REQUIRED).iter().enumerate() {
        pod_term(errors, &required.index(at), term);
    }
    let preferred = path.field(PREFERRED);
    for (at, term) in list(affinity, PREFERRED).iter().enumerate() {
        let here = preferred.index(at);
        weight(errors, &here, term);
        pod_term(errors, &here.field("podAffinityTerm"), &term["podAffinityTerm"]);
    }
}

fn pod_term(errors: &mut Errors, path: &Path<'_>, term: &Value) {
    for key in ["labelSelector", "namespaceSelector"] {
        if let Some(selector) = term.get(key) {
            selector::validate(errors, &path.field(key), selector);
        }
    }
    label_keys(errors, path, term);
    let namespaces = path.field("namespace");
    for name in list(term, "namespaces").iter().filter_map(Value::as_str) {
        errors.faults(&namespaces, name, names::dns_label(name));
    }
    let key = text(term, "topologyKey");
    if key.is_empty() {
        errors.required(&path.field("topologyKey"), "can not be empty");
    }
    errors.faults(&path.field("topologyKey"), key, qualified_name(key));
}

/// Keys whose values are the incoming pod's own: they narrow a selector, so there must be one,
/// and no key can both match and mismatch.
fn label_keys(errors: &mut Errors, path: &Path<'_>, term: &Value) {
    for list_key in ["matchLabelKeys", "mismatchLabelKeys"] {
        let keys = list(term, list_key);
        let path = path.field(list_key);
        if !keys.is_empty() && term.get("labelSelector").is_none() {
            errors.forbidden(&path, "must not be specified when labelSelector is not set");
            continue;
        }
        for (at, key) in keys.iter().filter_map(Value::as_str).enumerate() {
            errors.faults(&path.index(at), key, qualified_name(key));
        }
    }
    let (keys, others) = (path.field("matchLabelKeys"), list(term, "mismatchLabelKeys"));
    for (at, key) in list(term, "matchLabelKeys").iter().enumerate() {
        if others.contains(key) {
            let why = "exists in both matchLabelKeys and mismatchLabelKeys";
            errors.invalid(&keys.index(at), key.clone(), why);
        }
    }
}

/// The same of a spread, where the selector may not name such a key itself.
fn spread_keys(errors: &mut Errors, path: &Path<'_>, constraint: &Value) {
    let keys = list(constraint, "matchLabelKeys");
    let selector = constraint.get("labelSelector");
    if !keys.is_empty() && selector.is_none() {
        errors.forbidden(path, "must not be specified when labelSelector is not set");
    }
    let selector = selector.unwrap_or(&Value::Null);
    for (at, key) in keys.iter().filter_map(Value::as_str).enumerate() {
        errors.faults(&path.index(at), key, qualified_name(key));
        let named = selector["matchLabels"].get(key).is_some()
            || list(selector, "matchExpressions").iter().any(|e| text(e, "key") == key);
        if named {
            let why = "exists in both matchLabelKeys and labelSelector";
            errors.invalid(&path.index(at), key, why);
        }
    }
}

fn spread(errors: &mut Errors, path: &Path<'_>, constraints: &[Value]) {
    // Of two that are alike upstream names the earlier.
    let pair =
        |constraint| (text(constraint, "topologyKey"), text(constraint, "whenUnsatisfiable"));
    let last: HashMap<_, _> = constraints.iter().map(pair).zip(0..).collect();
    for (at, constraint) in constraints.iter().enumerate() {
        let here = path.index(at);
        let skew = number(constraint, "maxSkew").unwrap_or(0);
        if skew <= 0 {
            errors.invalid(&here.field("maxSkew"), skew, "must be greater than zero");
        }
        let key = text(constraint, "topologyKey");
        if key.is_empty() {
            errors.required(&here.field("topologyKey"), "can not be empty");
        }
        let action = text(constraint, "whenUnsatisfiable");
        errors.one_of(&here.field("whenUnsatisfiable"), action, WHEN_UNSATISFIABLE);
        if last.get(&(key, action)) != Some(&at) {
            let pair = format!("{{{key}, {action}}}");
            errors.duplicate(&here.field("{topologyKey, whenUnsatisfiable}"), pair);
        }
        if let Some(least) = number(constraint, "minDomains") {
            let path = here.field("minDomains");
            if least <= 0 {
                errors.invalid(&path, least, "must be greater than zero");
            }
            if action != "DoNotSchedule" {
                let why = format!(
                    "can only use minDomains if whenUnsatisfiable=DoNotSchedule, not {action}"
                );
                errors.invalid(&path, least, &why);
            }
        }
        for key in ["nodeAffinityPolicy", "nodeTaintsPolicy"] {
            if let Some(policy) = constraint.get(key).and_then(Value::as_str) {
                errors.one_of(&here.field(key), policy, NODE_INCLUSION_POLICY);
            }
        }
        if let Some(selector) = constraint.get("labelSelector") {
            selector::validate(errors, &here.field("labelSelector"), selector);
        }
        spread_keys(errors, &here.field("matchLabelKeys"), constraint);
    }
}
