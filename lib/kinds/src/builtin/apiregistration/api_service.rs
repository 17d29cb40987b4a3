//! APIServices: groups that another API server serves, such as the metrics that autoscalers ask for.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use skiff_proto::value::items;

use crate::builtin::shared::meta::{NameRule, OBJECT_META};
use crate::builtin::shared::names::{dns_1035_label, subdomain};
use crate::columns::{Column, Columns, age, name};
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::{ALL_METADATA, Rules};
use crate::validation::{Errors, flag, list, number, text};
use crate::{DefaultRoles, FieldError, Kind};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::API_SERVICES,
    kind: "APIService",
    singular: "apiservice",
    categories: &["api-extensions"],
    namespaced: false,
    subresources: &["status"],
    fields: &API_SERVICE,
    columns: &COLUMNS,
    rules: &RULES,
    default_roles: DefaultRoles::None,
    ..Kind::DEFAULT
};

static RULES: Rules = Rules {
    name: NameRule::PathSegment,
    has_status: true,
    status_keeps: ALL_METADATA,
    validate,
    validate_status,
    ..Rules::DEFAULT
};

tables! {
    /// Registers an API group version, and the extension API server that serves it.
    static API_SERVICE = "APIService" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        2: object("spec", &SPEC).always(),
        3: object("status", &STATUS).always(),
    }

    /// The group version, and how to reach its server.
    static SPEC = "APIServiceSpec" {
        /// Service of the extension API server. If unset, the main API server serves the group
        /// version.
        1: object("service", &SERVICE_REFERENCE),
        /// API group, such as custom.metrics.k8s.io.
        2: string("group"),
        /// API version, such as v1beta1.
        3: string("version"),
        /// Do not verify the extension API server's certificate. Prefer caBundle.
        4: boolean("insecureSkipTLSVerify"),
        /// CA certificates that verify the extension API server, in PEM format, base64-encoded.
        5: bytes("caBundle"),
        /// Order of the group in discovery, highest first. The largest value among the group's
        /// versions applies.
        7: int32("groupPriorityMinimum").required(),
        /// Order of the version within its group, highest first.
        8: int32("versionPriority").required(),
    }

    /// Identifies a port of a Service.
    static SERVICE_REFERENCE = "ServiceReference" {
        /// Namespace of the Service.
        1: string("namespace"),
        /// Name of the Service.
        2: string("name"),
        /// Port of the Service. Defaults to 443.
        3: int32("port").pointer().or_int(443),
    }

    /// The availability of an APIService.
    static STATUS = "APIServiceStatus" {
        /// Available reports whether the server responds, and if not, why.
        1: objects("conditions", &CONDITION).keyed(&["type"]).merge("type"),
    }

    /// One aspect of an object's state, and whether it currently holds.
    static CONDITION = "APIServiceCondition" {
        /// Name of the condition.
        1: text("type", "APIServiceConditionType").required(),
        /// True, False or Unknown.
        2: text("status", "ConditionStatus").required(),
        /// When the condition's status last changed.
        3: time("lastTransitionTime").always(),
        /// CamelCase code that explains the status.
        4: string("reason"),
        /// Explanation of the status, for people to read.
        5: string("message"),
    }
}

const MAX_GROUP_PRIORITY: i64 = 20_000;
const MAX_VERSION_PRIORITY: i64 = 1000;

fn validate(service: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let (spec, path) = (&service["spec"], root.field("spec"));
    let (group, version) = (text(spec, "group"), text(spec, "version"));
    let (name, wanted) = (text(&service["metadata"], "name"), format!("{version}.{group}"));
    if name != wanted {
        let why = format!("must be `spec.version+\".\"+spec.group`: {wanted:?}");
        errors.invalid(&root.field("metadata").field("name"), name, &why);
    }
    match group {
        "" if version != "v1" => {
            let why = "only v1 may have an empty group and it better be legacy kube";
            errors.required(&path.field("group"), why);
        }
        "" => {}
        group => errors.faults(&path.field("group"), group, subdomain(group)),
    }
    errors.faults(&path.field("version"), version, dns_1035_label(version));
    for (key, most) in
        [("groupPriorityMinimum", MAX_GROUP_PRIORITY), ("versionPriority", MAX_VERSION_PRIORITY)]
    {
        let priority = number(spec, key).unwrap_or(0);
        if !(1..=most).contains(&priority) {
            let why = format!("must be positive and less than {most}");
            errors.invalid(&path.field(key), priority, &why);
        }
    }
    let (bundle, unverified) = (text(spec, "caBundle"), flag(spec, "insecureSkipTLSVerify"));
    let unverified_path = path.field("insecureSkipTLSVerify");
    let Some(reference) = spec.get("service") else {
        if !bundle.is_empty() {
            let why = "local APIServices may not have a caBundle";
            let bytes = STANDARD.decode(bundle).map_or(0, |pem| pem.len());
            errors.invalid(&path.field("caBundle"), format!("{bytes} bytes"), why);
        }
        if unverified {
            let why = "local APIServices may not have insecureSkipTLSVerify";
            errors.invalid(&unverified_path, true, why);
        }
        return errors.into_vec();
    };
    let place = path.field("service");
    for key in ["namespace", "name"] {
        if text(reference, key).is_empty() {
            errors.required(&place.field(key), "");
        }
    }
    let port = number(reference, "port").unwrap_or(0);
    if !(1..=65535).contains(&port) {
        let why = "port is not valid: must be between 1 and 65535, inclusive";
        errors.invalid(&place.field("port"), port, why);
    }
    if unverified && !bundle.is_empty() {
        errors.invalid(&unverified_path, true, "may not be true if caBundle is present");
    }
    errors.into_vec()
}

fn validate_status(new: &Value, _old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let (status, conditions) = (root.field("status"), list(&new["status"], "conditions"));
    let path = status.field("conditions");
    for (at, condition) in conditions.iter().enumerate() {
        let known = ["True", "False", "Unknown"];
        errors.one_of(&path.index(at).field("status"), text(condition, "status"), &known);
    }
    errors.into_vec()
}

static COLUMNS: Columns = Columns {
    columns: &[
        Column::NAME,
        Column::text("Service", "Service that serves the API, or Local."),
        Column::text("Available", "Whether the API is available."),
        Column::AGE,
    ],
    cells: |o, now| vec![name(o), service(&o["spec"]).into(), available(o).into(), age(o, now)],
};

fn service(spec: &Value) -> String {
    match spec.get("service") {
        Some(service) => format!("{}/{}", text(service, "namespace"), text(service, "name")),
        None => "Local".to_owned(),
    }
}

/// `True`, `False (MissingEndpoints)`
fn available(object: &Value) -> String {
    let conditions = &mut items(&object["status"]["conditions"]).iter();
    match conditions.find(|condition| condition["type"] == "Available") {
        Some(condition) if condition["status"] == "True" => "True".to_owned(),
        Some(condition) => format!("{} ({})", text(condition, "status"), text(condition, "reason")),
        None => "Unknown".to_owned(),
    }
}
