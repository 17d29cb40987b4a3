//! ResourceQuotas: what a namespace may use.

use std::collections::BTreeSet;

use serde_json::Value;
use skiff_proto::Quantity;

use crate::builtin::shared::meta::OBJECT_META;
use crate::builtin::shared::names::qualified_name;
use crate::columns::{Column, Columns, age, name};
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::Rules;
use crate::validation::{Errors, list, map, text};
use crate::{DefaultRoles, FieldError, Kind};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::RESOURCE_QUOTAS,
    kind: "ResourceQuota",
    singular: "resourcequota",
    short_names: &["quota"],
    namespaced: true,
    subresources: &["status"],
    fields: &RESOURCE_QUOTA,
    columns: &COLUMNS,
    rules: &RULES,
    default_roles: DefaultRoles::ViewReads,
    ..Kind::DEFAULT
};

static RULES: Rules =
    Rules { has_status: true, validate, validate_change, validate_status, ..Rules::DEFAULT };

tables! {
    /// Caps the total resource use and object counts of a namespace.
    static RESOURCE_QUOTA = "ResourceQuota" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        2: object("spec", &RESOURCE_QUOTA_SPEC).or_empty(),
        3: object("status", &RESOURCE_QUOTA_STATUS).or_empty(),
    }

    /// The caps of a quota, and the objects that they apply to.
    static RESOURCE_QUOTA_SPEC = "ResourceQuotaSpec" {
        /// Cap for each resource, such as requests.cpu, pods or count/deployments.apps.
        1: quantities("hard"),
        /// Count only objects that are in all of these scopes, such as BestEffort or
        /// NotTerminating.
        2: texts("scopes", "ResourceQuotaScope"),
        /// Like scopes, but with operators and values, for example to select a PriorityClass.
        3: object("scopeSelector", &SCOPE_SELECTOR),
    }

    /// Selects the objects that a quota counts.
    static SCOPE_SELECTOR = "ScopeSelector".atomic() {
        /// Requirements that must all be met.
        1: objects("matchExpressions", &SCOPE_REQUIREMENT),
    }

    /// A requirement on one quota scope.
    static SCOPE_REQUIREMENT = "ScopedResourceSelectorRequirement" {
        /// Name of the scope, such as PriorityClass.
        1: text("scopeName", "ResourceQuotaScope").required(),
        /// In, NotIn, Exists or DoesNotExist.
        2: text("operator", "ScopeSelectorOperator").required(),
        /// Values to compare with. Required for In and NotIn, and not allowed otherwise.
        3: strings("values"),
    }

    /// The caps and current use of a quota.
    static RESOURCE_QUOTA_STATUS = "ResourceQuotaStatus" {
        /// Caps that are being enforced.
        1: quantities("hard"),
        /// Current total of each resource in the namespace.
        2: quantities("used"),
    }
}

/// What is counted of pods while they run.
const COMPUTE: [&str; 7] =
    ["pods", "cpu", "memory", "limits.cpu", "limits.memory", "requests.cpu", "requests.memory"];
/// What else is counted, by names without a domain.
const OTHERS: [&str; 4] = [
    "ephemeral-storage",
    "requests.ephemeral-storage",
    "limits.ephemeral-storage",
    "requests.storage",
];
const COUNTS: [&str; 9] = [
    "pods",
    "resourcequotas",
    "services",
    "replicationcontrollers",
    "secrets",
    "configmaps",
    "persistentvolumeclaims",
    "services.nodeports",
    "services.loadbalancers",
];
const SCOPES: [&str; 7] = [
    "Terminating",
    "NotTerminating",
    "BestEffort",
    "NotBestEffort",
    "PriorityClass",
    "CrossNamespacePodAffinity",
    "VolumeAttributesClass",
];
/// Scopes that a selector can only ask for.
const PLAIN_SCOPES: [&str; 5] =
    ["Terminating", "NotTerminating", "BestEffort", "NotBestEffort", "CrossNamespacePodAffinity"];
const OPPOSITES: [[&str; 2]; 2] =
    [["BestEffort", "NotBestEffort"], ["Terminating", "NotTerminating"]];

fn validate(quota: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let (spec, path) = (&quota["spec"], root.field("spec"));
    amounts(&mut errors, &path.field("hard"), &spec["hard"]);
    let given = list(spec, "scopes");
    let (scopes, shown) = (path.field("scopes"), &spec["scopes"]);
    for scope in given.iter().filter_map(Value::as_str) {
        if !SCOPES.contains(&scope) {
            errors.invalid(&scopes, shown.clone(), "unsupported scope");
        }
        suit(&mut errors, &scopes, scope, spec, shown);
    }
    let given: BTreeSet<&str> = given.iter().filter_map(Value::as_str).collect();
    conflicts(&mut errors, &scopes, &given, shown);
    if spec.get("scopeSelector").is_some() {
        selector(&mut errors, &path.field("scopeSelector"), spec);
    }
    errors.into_vec()
}

fn selector(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let (path, whole) = (path.field("matchExpressions"), &spec["scopeSelector"]);
    let mut scopes = BTreeSet::new();
    for wanted in list(whole, "matchExpressions") {
        let (scope, operator) = (text(wanted, "scopeName"), text(wanted, "operator"));
        if !SCOPES.contains(&scope) {
            errors.invalid(&path.field("scopeName"), scope, "unsupported scope");
        }
        suit(errors, &path, scope, spec, whole);
        if PLAIN_SCOPES.contains(&scope) && operator != "Exists" {
            let why = "must be 'Exist' when scope is any of ResourceQuotaScopeTerminating, ResourceQuotaScopeNotTerminating, ResourceQuotaScopeBestEffort, ResourceQuotaScopeNotBestEffort or ResourceQuotaScopeCrossNamespacePodAffinity";
            errors.invalid(&path.field("operator"), operator, why);
        }
        let (values, none) = (path.field("values"), list(wanted, "values").is_empty());
        match operator {
            "In" | "NotIn" if none => errors.required(
                &values,
                "must be at least one value when `operator` is 'In' or 'NotIn' for scope selector",
            ),
            "Exists" | "DoesNotExist" if !none => errors.invalid(
                &values,
                wanted["values"].clone(),
                "must be no value when `operator` is 'Exist' or 'DoesNotExist' for scope selector",
            ),
            "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
            other => {
                errors.invalid(&path.field("operator"), other, "not a valid selector operator");
            }
        }
        scopes.insert(scope);
    }
    conflicts(errors, &path, &scopes, &spec["scopes"]);
}

/// What is counted must have the scope: only pods have priorities, say.
fn suit(errors: &mut Errors, path: &Path<'_>, scope: &str, spec: &Value, shown: &Value) {
    let suits = |name: &str| match scope {
        "BestEffort" => name == "pods",
        "VolumeAttributesClass" => ["persistentvolumeclaims", "requests.storage"].contains(&name),
        _ => !SCOPES.contains(&scope) || COMPUTE.contains(&name),
    };
    for name in map(spec, "hard").into_iter().flatten().map(|(name, _)| name) {
        if is_standard(name) && !suits(name) {
            errors.invalid(path, shown.clone(), "unsupported scope applied to resource");
        }
    }
}

fn conflicts(errors: &mut Errors, path: &Path<'_>, scopes: &BTreeSet<&str>, shown: &Value) {
    for pair in OPPOSITES {
        if pair.iter().all(|scope| scopes.contains(scope)) {
            errors.invalid(path, shown.clone(), "conflicting scopes");
        }
    }
}

fn is_standard(name: &str) -> bool {
    let huge = name.starts_with("hugepages-") || name.starts_with("requests.hugepages-");
    huge || COMPUTE.contains(&name) || OTHERS.contains(&name) || COUNTS.contains(&name)
}

/// Things that are whole: objects, devices.
fn is_whole(name: &str) -> bool {
    let extended = name.contains('/') && !name.contains("kubernetes.io/");
    COUNTS.contains(&name) || extended && !name.starts_with("requests.")
}

fn amounts(errors: &mut Errors, path: &Path<'_>, amounts: &Value) {
    for (name, amount) in amounts.as_object().into_iter().flatten() {
        let here = path.key(name);
        let faults = qualified_name(name);
        if !faults.is_empty() {
            errors.faults(&here, name, faults);
        } else if !name.contains('/') && !is_standard(name) {
            if name != "storage" {
                let why = "must be a standard resource type or fully qualified";
                errors.invalid(&here, name.as_str(), why);
            }
            errors.invalid(&here, name.as_str(), "must be a standard resource for quota");
        }
        let Some(quantity) = amount.as_str().and_then(Quantity::parse) else { continue };
        if quantity.is_negative() {
            errors.invalid(&here, amount.clone(), "must be greater than or equal to 0");
        }
        if is_whole(name) && quantity.milli() % 1000 != 0 {
            errors.invalid(&here, amount.clone(), "must be an integer");
        }
    }
}

fn validate_change(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let scopes = |quota: &Value| -> BTreeSet<String> {
        let scopes = list(&quota["spec"], "scopes").iter().filter_map(Value::as_str);
        scopes.map(str::to_owned).collect()
    };
    if scopes(new) != scopes(old) {
        let spec = root.field("spec");
        let shown = new["spec"]["scopes"].clone();
        errors.invalid(&spec.field("scopes"), shown, "field is immutable");
    }
    errors.into_vec()
}

fn validate_status(new: &Value, _old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let path = root.field("status");
    for key in ["hard", "used"] {
        amounts(&mut errors, &path.field(key), &new["status"][key]);
    }
    errors.into_vec()
}

static COLUMNS: Columns = Columns {
    columns: &[
        Column::NAME,
        Column::text("Request", "Use and cap of each request and count."),
        Column::text("Limit", "Use and cap of each resource limit."),
        Column::AGE,
    ],
    cells: |o, now| {
        let status = &o["status"];
        let hard = status["hard"].as_object().into_iter().flatten();
        let used = |(name, most): (&String, &Value)| {
            let used = text(&status["used"], name);
            let used = if used.is_empty() { "0" } else { used };
            format!("{name}: {used}/{}", most.as_str().unwrap_or_default())
        };
        let (limits, requests): (Vec<_>, Vec<_>) =
            hard.partition(|(name, _)| name.starts_with("limits"));
        let joined = |list: Vec<(&String, &Value)>| -> Value {
            list.into_iter().map(used).collect::<Vec<_>>().join(", ").into()
        };
        vec![name(o), joined(requests), joined(limits), age(o, now)]
    },
};
