//! FlowSchemas: which priority level and which flow a request belongs to.

use serde_json::Value;
use skiff_proto::value::items;

use super::{EXEMPT, FLOW_SCHEMAS, default_objects, validate_status};
use crate::builtin::shared::meta::OBJECT_META;
use crate::builtin::shared::names::{dns_label, subdomain};
use crate::columns::{Column, Columns, age, name, or};
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::{ALL_METADATA, Rules};
use crate::validation::{Errors, flag, list, number, text};
use crate::{DefaultRoles, FieldError, Kind};

pub(crate) static KIND: Kind = Kind {
    resource: FLOW_SCHEMAS,
    kind: "FlowSchema",
    singular: "flowschema",
    namespaced: false,
    subresources: &["status"],
    fields: &FLOW_SCHEMA,
    columns: &COLUMNS,
    rules: &RULES,
    default_roles: DefaultRoles::None,
    ..Kind::DEFAULT
};

static RULES: Rules = Rules {
    has_status: true,
    has_generation: true,
    status_keeps: ALL_METADATA,
    validate,
    validate_status,
    ..Rules::DEFAULT
};

tables! {
    /// Assigns matching API requests to a priority level, and divides them into flows.
    static FLOW_SCHEMA = "FlowSchema" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        2: object("spec", &SPEC).or_empty(),
        3: object("status", &STATUS).always(),
    }

    /// The requests that a FlowSchema matches, and their priority level.
    static SPEC = "FlowSchemaSpec" {
        /// Priority level of the matching requests. The FlowSchema is ignored while that level does
        /// not exist.
        1: object("priorityLevelConfiguration", &LEVEL_REFERENCE).required(),
        /// Of all FlowSchemas that match a request, the one with the lowest value applies. From 2
        /// to 10000. Defaults to 1000.
        2: int32("matchingPrecedence").or_int(1000),
        /// How requests are divided into flows. If unset, they are all one flow.
        3: object("distinguisherMethod", &DISTINGUISHER),
        /// A request matches if any of these rules does.
        4: objects("rules", &RULE),
    }

    /// Identifies a PriorityLevelConfiguration.
    static LEVEL_REFERENCE = "PriorityLevelConfigurationReference" {
        /// Name of the PriorityLevelConfiguration.
        1: string("name").required(),
    }

    /// What separates the flows of a FlowSchema.
    static DISTINGUISHER = "FlowDistinguisherMethod" {
        /// ByUser or ByNamespace.
        1: text("type", "FlowDistinguisherMethodType").required(),
    }

    /// Matches a request if one subject and one resource or non-resource rule match it.
    static RULE = "PolicyRulesWithSubjects" {
        /// Senders of the request. At least one is required.
        1: objects("subjects", &SUBJECT).required(),
        /// Requests for API objects.
        2: objects("resourceRules", &RESOURCE_RULE),
        /// Requests for other paths, such as /metrics.
        3: objects("nonResourceRules", &NON_RESOURCE_RULE),
    }

    /// A user, group or service account.
    static SUBJECT = "Subject" {
        /// User, Group or ServiceAccount. Set the field of the same name.
        1: text("kind", "SubjectKind").required(),
        /// Matches by user name.
        2: object("user", &USER),
        /// Matches by group.
        3: object("group", &GROUP),
        /// Matches service accounts of one namespace.
        4: object("serviceAccount", &SERVICE_ACCOUNT),
    }

    /// Matches a user.
    static USER = "UserSubject" {
        /// Name of the user, or * for all users.
        1: string("name").required(),
    }

    /// Matches the members of a group.
    static GROUP = "GroupSubject" {
        /// Name of the group, or * for all groups.
        1: string("name").required(),
    }

    /// Matches service accounts.
    static SERVICE_ACCOUNT = "ServiceAccountSubject" {
        /// Namespace of the service accounts.
        1: string("namespace").required(),
        /// Name of the service account, or * for all in the namespace.
        2: string("name").required(),
    }

    /// Matches requests for API objects. In each list, * matches everything and must be the only
    /// entry.
    static RESOURCE_RULE = "ResourcePolicyRule" {
        /// Verbs, such as list or update.
        1: strings("verbs").set().required(),
        /// API groups. The core group is the empty string.
        2: strings("apiGroups").set().required(),
        /// Plural resource names, with the subresource if there is one: pods, nodes/status.
        3: strings("resources").set().required(),
        /// Matches requests without a namespace, including lists across all namespaces.
        4: boolean("clusterScope"),
        /// Namespaces of the requests. Required unless clusterScope is set.
        5: strings("namespaces").set().always(),
    }

    /// Matches requests for paths that are not API objects.
    static NON_RESOURCE_RULE = "NonResourcePolicyRule" {
        /// HTTP methods in lower case, or * for all.
        1: strings("verbs").set().required(),
        /// Paths such as /healthz or /apis/*, or * for all. A path also matches those below it.
        6: strings("nonResourceURLs").set().required(),
    }

    /// The state of a FlowSchema.
    static STATUS = "FlowSchemaStatus" {
        /// Dangling is True if the priority level does not exist.
        1: objects("conditions", &CONDITION).keyed(&["type"]).merge("type"),
    }

    /// One aspect of an object's state, and whether it currently holds.
    static CONDITION = "FlowSchemaCondition" {
        /// Name of the condition.
        1: text("type", "FlowSchemaConditionType"),
        /// True, False or Unknown.
        2: text("status", "ConditionStatus"),
        /// When the condition's status last changed.
        3: time("lastTransitionTime").always(),
        /// CamelCase code that explains the status.
        4: string("reason"),
        /// Explanation of the status, for people to read.
        5: string("message"),
    }
}

const MAX_PRECEDENCE: i64 = 10_000;
const DISTINGUISHERS: &[&str] = &["ByNamespace", "ByUser"];
const VERBS: &[&str] =
    &["create", "delete", "deletecollection", "get", "list", "patch", "proxy", "update", "watch"];
/// Each kind of subject, with the field that describes it.
const SUBJECT_KINDS: [(&str, &str); 3] =
    [("ServiceAccount", "serviceAccount"), ("User", "user"), ("Group", "group")];

fn validate(schema: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let (name, spec, path) =
        (text(&schema["metadata"], "name"), &schema["spec"], root.field("spec"));
    let precedence = number(spec, "matchingPrecedence").unwrap_or(0);
    let fault = match precedence {
        ..=0 => Some("must be a positive value"),
        1 if name != EXEMPT => Some("only the schema named 'exempt' may have matchingPrecedence 1"),
        1..=MAX_PRECEDENCE => None,
        _ => Some("must not be greater than 10000"),
    };
    if let Some(fault) = fault {
        errors.invalid(&path.field("matchingPrecedence"), precedence, fault);
    }
    if let Some(method) = spec.get("distinguisherMethod")
        && !DISTINGUISHERS.contains(&text(method, "type"))
    {
        let here = path.field("distinguisherMethod");
        errors.not_supported_as(&here.field("type"), method, DISTINGUISHERS);
    }
    let level_path = path.field("priorityLevelConfiguration");
    match text(&spec["priorityLevelConfiguration"], "name") {
        "" => errors.required(&level_path.field("name"), "must reference a priority level"),
        level => errors.faults(&level_path.field("name"), level, subdomain(level)),
    }
    for (at, rule) in list(spec, "rules").iter().enumerate() {
        validate_rule(&mut errors, &path.field("rules").index(at), rule);
    }
    let fixed = default_objects::mandatory(name, default_objects::flow_schemas);
    if fixed.is_some_and(|fixed| fixed != *spec) {
        let why = format!("spec of '{name}' must equal the fixed value");
        errors.invalid(&path, spec.clone(), &why);
    }
    errors.into_vec()
}

fn validate_rule(errors: &mut Errors, path: &Path<'_>, rule: &Value) {
    let subjects = list(rule, "subjects");
    if subjects.is_empty() {
        errors.required(&path.field("subjects"), "subjects must contain at least one value");
    }
    for (at, subject) in subjects.iter().enumerate() {
        validate_subject(errors, &path.field("subjects").index(at), subject);
    }
    let (resources, others) = (list(rule, "resourceRules"), list(rule, "nonResourceRules"));
    if resources.is_empty() && others.is_empty() {
        let why = "at least one of resourceRules and nonResourceRules has to be non-empty";
        errors.required(path, why);
    }
    for (at, rule) in resources.iter().enumerate() {
        validate_resource_rule(errors, &path.field("resourceRules").index(at), rule);
    }
    for (at, rule) in others.iter().enumerate() {
        validate_non_resource_rule(errors, &path.field("nonResourceRules").index(at), rule);
    }
}

fn validate_subject(errors: &mut Errors, path: &Path<'_>, subject: &Value) {
    let kind = text(subject, "kind");
    let Some((_, key)) = SUBJECT_KINDS.into_iter().find(|(known, _)| *known == kind) else {
        errors.not_supported(&path.field("kind"), kind, &["Group", "ServiceAccount", "User"]);
        return;
    };
    let here = path.field(key);
    if let Some(details) = subject.get(key) {
        let is_account = kind == "ServiceAccount";
        match text(details, "name") {
            "" => errors.required(&here.field("name"), ""),
            name if is_account && name != "*" => {
                errors.faults(&here.field("name"), name, subdomain(name));
            }
            _ => {}
        }
        let namespace_path = here.field("namespace");
        match text(details, "namespace") {
            _ if !is_account => {}
            "" => errors.required(&namespace_path, "must specify namespace for service account"),
            namespace => errors.faults(&namespace_path, namespace, dns_label(namespace)),
        }
    } else {
        errors.required(&here, &format!("{key} is required when subject kind is '{kind}'"));
    }
    for (other, key) in SUBJECT_KINDS {
        if other != kind && subject.get(key).is_some() {
            let why = format!("{key} is forbidden when subject kind is not '{other}'");
            errors.forbidden(&path.field(key), &why);
        }
    }
}

fn validate_resource_rule(errors: &mut Errors, path: &Path<'_>, rule: &Value) {
    validate_verbs(errors, path, rule);
    for (key, noun) in [("apiGroups", "api group"), ("resources", "resource")] {
        if list(rule, key).is_empty() {
            let why = format!("resource rules must supply at least one {noun}");
            errors.required(&path.field(key), &why);
        }
        unless_wildcard(errors, &path.field(key), &rule[key], &format!("{noun}s"));
    }
    let here = path.field("namespaces");
    if list(rule, "namespaces").is_empty() && !flag(rule, "clusterScope") {
        let why = "resource rules that are not cluster scoped must supply at least one namespace";
        errors.required(&here, why);
    }
    let namespaces = unless_wildcard(errors, &here, &rule["namespaces"], "namespaces");
    for (at, namespace) in namespaces.into_iter().enumerate() {
        for fault in dns_label(namespace) {
            let why = format!("each member of this list must be '*' or a DNS-1123 label; {fault}");
            errors.invalid(&here.index(at), namespace, &why);
        }
    }
}

fn validate_non_resource_rule(errors: &mut Errors, path: &Path<'_>, rule: &Value) {
    validate_verbs(errors, path, rule);
    let here = path.field("nonResourceURLs");
    if list(rule, "nonResourceURLs").is_empty() {
        errors.required(&here, "nonResourceURLs must contain at least one value");
    }
    let urls = unless_wildcard(errors, &here, &rule["nonResourceURLs"], "non-resource URLs");
    for (at, url) in urls.into_iter().enumerate() {
        let fault = match url {
            "" => "must not be empty",
            _ if !url.starts_with('/') => "must start with slash",
            _ if url.contains(' ') => "must not contain white-space",
            _ if url.contains("//") => "must not contain double slash",
            _ if url.strip_suffix("/*").unwrap_or(url).contains('*') => {
                "wildcard can only do suffix matching"
            }
            _ => continue,
        };
        errors.invalid(&here.index(at), url, fault);
    }
}

fn validate_verbs(errors: &mut Errors, path: &Path<'_>, rule: &Value) {
    let here = path.field("verbs");
    if list(rule, "verbs").is_empty() {
        errors.required(&here, "verbs must contain at least one value");
    }
    let verbs = unless_wildcard(errors, &here, &rule["verbs"], "verbs");
    if !verbs.iter().all(|verb| VERBS.contains(verb)) {
        errors.not_supported_as(&here, &rule["verbs"], VERBS);
    }
}

/// The entries of a list, or none if it has `*`, which must then be its only entry.
fn unless_wildcard<'a>(
    errors: &mut Errors,
    path: &Path<'_>,
    list: &'a Value,
    nouns: &str,
) -> Vec<&'a str> {
    let entries: Vec<&str> = items(list).iter().filter_map(Value::as_str).collect();
    if !entries.contains(&"*") {
        return entries;
    }
    if entries.len() > 1 {
        let why = format!("if '*' is present, must not specify other {nouns}");
        errors.invalid(path, list.clone(), &why);
    }
    Vec::new()
}

static COLUMNS: Columns = Columns {
    columns: &[
        Column::NAME,
        Column::text("PriorityLevel", "Priority level of the matching requests."),
        Column::text("MatchingPrecedence", "The matching FlowSchema with the lowest applies."),
        Column::text("DistinguisherMethod", "How requests are divided into flows."),
        Column::AGE,
        Column::text("MissingPL", "Whether the priority level is missing."),
    ],
    cells: |schema, now| {
        let spec = &schema["spec"];
        let dangling =
            items(&schema["status"]["conditions"]).iter().find(|c| c["type"] == "Dangling");
        vec![
            name(schema),
            text(&spec["priorityLevelConfiguration"], "name").into(),
            number(spec, "matchingPrecedence").unwrap_or(0).into(),
            or(text(&spec["distinguisherMethod"], "type"), "<none>").into(),
            age(schema, now),
            dangling.map_or("?", |condition| text(condition, "status")).into(),
        ]
    },
};
