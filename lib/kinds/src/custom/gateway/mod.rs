//! The Gateway API's kinds, which are served without a CRD. A stored CRD of the same name replaces
//! a kind's built-in definition.
//!
//! The names and columns are here. The schemas are in the YAML files, and each is parsed when the
//! first object of its kind is read or written.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock, OnceLock};

use serde_json::{Value, json};
use skiff_proto::model::gateway::GROUP;

use super::build::build;
use super::definition::{Definition, apply_defaults};
use super::schema::Type;
use super::version::Schema;
use crate::DefaultRoles;
use crate::validation::{flag, list, map, text};

const COMMON: &str = include_str!("common.yaml");
const GATEWAYS: &str = include_str!("gateway.yaml");
const ROUTES: &str = include_str!("routes.yaml");
const POLICIES: &str = include_str!("policies.yaml");

/// Every kind is stored in this version. skiff's components read it, except for ReferenceGrants.
const STORAGE_VERSION: &str = "v1";
const WITH_BETA: &[&str] = &[STORAGE_VERSION, "v1beta1"];

const AGE: (&str, &str) = ("Age", ".metadata.creationTimestamp");
const DESCRIPTION: (&str, &str) = ("Description", ".spec.description");
const HOSTNAMES: (&str, &str) = ("Hostnames", ".spec.hostnames");

#[derive(Debug)]
pub struct GatewayKind {
    kind: &'static str,
    pub plural: &'static str,
    short_names: &'static [&'static str],
    versions: &'static [&'static str],
    namespaced: bool,
    pub has_status: bool,
    pub default_roles: DefaultRoles,
    /// Each has a name and a JSONPath.
    columns: &'static [(&'static str, &'static str)],
    /// The YAML text that has the schema under the kind's name.
    file: &'static str,
}

const DEFAULT: GatewayKind = GatewayKind {
    kind: "",
    plural: "",
    short_names: &[],
    versions: &[STORAGE_VERSION],
    namespaced: true,
    has_status: true,
    default_roles: DefaultRoles::ViewReadsEditWrites,
    columns: &[AGE],
    file: ROUTES,
};

pub static KINDS: [GatewayKind; 10] = [
    GatewayKind {
        kind: "GatewayClass",
        plural: "gatewayclasses",
        short_names: &["gc"],
        versions: WITH_BETA,
        namespaced: false,
        default_roles: DefaultRoles::None,
        columns: &[
            ("Controller", ".spec.controllerName"),
            ("Accepted", r#".status.conditions[?(@.type=="Accepted")].status"#),
            AGE,
            DESCRIPTION,
        ],
        file: include_str!("gateway_class.yaml"),
        ..DEFAULT
    },
    GatewayKind {
        kind: "Gateway",
        plural: "gateways",
        short_names: &["gtw"],
        versions: WITH_BETA,
        // A Gateway opens ports on the nodes.
        default_roles: DefaultRoles::ViewReads,
        columns: &[
            ("Class", ".spec.gatewayClassName"),
            ("Address", ".status.addresses[*].value"),
            ("Programmed", r#".status.conditions[?(@.type=="Programmed")].status"#),
            AGE,
        ],
        file: GATEWAYS,
        ..DEFAULT
    },
    GatewayKind {
        kind: "ListenerSet",
        plural: "listenersets",
        short_names: &["lset"],
        // It opens ports too.
        default_roles: DefaultRoles::ViewReads,
        columns: &[
            ("Accepted", r#".status.conditions[?(@.type=="Accepted")].status"#),
            ("Programmed", r#".status.conditions[?(@.type=="Programmed")].status"#),
            AGE,
        ],
        file: GATEWAYS,
        ..DEFAULT
    },
    GatewayKind {
        kind: "HTTPRoute",
        plural: "httproutes",
        versions: WITH_BETA,
        columns: &[HOSTNAMES, AGE],
        ..DEFAULT
    },
    GatewayKind { kind: "GRPCRoute", plural: "grpcroutes", columns: &[HOSTNAMES, AGE], ..DEFAULT },
    GatewayKind { kind: "TLSRoute", plural: "tlsroutes", ..DEFAULT },
    GatewayKind { kind: "TCPRoute", plural: "tcproutes", ..DEFAULT },
    GatewayKind { kind: "UDPRoute", plural: "udproutes", ..DEFAULT },
    GatewayKind {
        kind: "ReferenceGrant",
        plural: "referencegrants",
        short_names: &["refgrant"],
        versions: WITH_BETA,
        has_status: false,
        file: POLICIES,
        ..DEFAULT
    },
    GatewayKind {
        kind: "BackendTLSPolicy",
        plural: "backendtlspolicies",
        short_names: &["btlspolicy"],
        file: POLICIES,
        ..DEFAULT
    },
];

impl GatewayKind {
    /// The kind that the CRD of this name would replace.
    pub fn of_crd(name: &str) -> Option<&'static Self> {
        let (plural, group) = name.split_once('.').filter(|_| crate::has_add_ons())?;
        KINDS.iter().find(|kind| group == GROUP && kind.plural == plural)
    }

    /// The OpenAPI schema of all versions. The tests ensure that the text parses.
    pub(crate) fn schema(&self) -> Value {
        // YAML is slow to parse, so each file's schemas are kept as JSON after their first use.
        static SCHEMAS: [OnceLock<String>; KINDS.len()] = [const { OnceLock::new() }; KINDS.len()];
        let all = || KINDS.iter().zip(&SCHEMAS);
        let own = || all().find(|(kind, _)| kind.kind == self.kind)?.1.get();
        if own().is_none() {
            let document =
                crate::tree::from_yaml_1_2(&[COMMON, self.file].concat()).unwrap_or_default();
            for (kind, json) in all().filter(|(kind, _)| kind.file == self.file) {
                json.get_or_init(|| document[kind.kind].to_string());
            }
        }
        own().and_then(|json| serde_json::from_str(json).ok()).unwrap_or_default()
    }

    /// The kind as a CRD without schemas.
    fn crd(&self) -> Value {
        let column = |&(name, path): &(&str, &str)| {
            let type_ = if name == AGE.0 { "date" } else { "string" };
            let priority = u8::from(name == DESCRIPTION.0);
            json!({"name": name, "jsonPath": path, "type": type_, "priority": priority})
        };
        let version = |name: &&str| {
            json!({
                "name": name, "served": true, "storage": *name == STORAGE_VERSION,
                "subresources": if self.has_status { json!({"status": {}}) } else { json!({}) },
                "additionalPrinterColumns": Value::from_iter(self.columns.iter().map(column)),
            })
        };
        let mut crd = json!({
            "metadata": {"name": format!("{}.{GROUP}", self.plural)},
            "spec": {
                "group": GROUP,
                "scope": if self.namespaced { "Namespaced" } else { "Cluster" },
                "names": {
                    "kind": self.kind, "plural": self.plural,
                    "shortNames": self.short_names, "categories": ["gateway-api"],
                },
                "versions": Value::from_iter(self.versions.iter().map(version)),
            },
        });
        apply_defaults(&mut crd);
        crd
    }
}

/// The type that the versions of a kind share.
#[derive(Debug)]
pub(super) struct LazyType {
    kind: &'static GatewayKind,
    built: OnceLock<Arc<Type>>,
}

impl LazyType {
    pub(super) fn get(&self) -> &Arc<Type> {
        self.built.get_or_init(|| build(&self.kind.schema()))
    }
}

pub(crate) fn definitions() -> &'static [Arc<Definition>] {
    static DEFINITIONS: LazyLock<Vec<Arc<Definition>>> =
        LazyLock::new(|| KINDS.iter().map(define).map(Arc::new).collect());
    if crate::has_add_ons() { DEFINITIONS.as_slice() } else { &[] }
}

fn define(kind: &'static GatewayKind) -> Definition {
    let type_ = Arc::new(LazyType { kind, built: OnceLock::new() });
    let definition = Definition::load_with(&kind.crd(), &mut |_| Schema::Lazy(type_.clone()));
    Definition { established: true, built_in: Some(kind), ..definition }
}

/// Warns about what a cluster loses when this CRD replaces a built-in definition.
pub(super) fn replacement_warnings(crd: &Value) -> Vec<String> {
    let Some(kind) = GatewayKind::of_crd(text(&crd["metadata"], "name")) else { return Vec::new() };
    let subject = format!("this CRD replaces skiff's built-in {}", kind.kind);
    let versions = list(&crd["spec"], "versions");
    let mut warnings = Vec::new();
    let grants = skiff_proto::resource::REFERENCE_GRANTS;
    let read = if kind.plural == grants.plural { &*grants.version } else { STORAGE_VERSION };
    if !versions.iter().any(|v| text(v, "name") == read && flag(v, "served")) {
        warnings.push(format!(
            "{subject} and does not serve {read}, which skiff's ingress reads; install a newer release of the Gateway API"
        ));
    }
    let mut missing = BTreeSet::new();
    if let Some(stored) = versions.iter().find(|version| flag(version, "storage")) {
        let spec = &stored["schema"]["openAPIV3Schema"]["properties"]["spec"];
        find_missing(&kind.schema()["properties"]["spec"], spec, "spec", &mut missing);
    }
    if !missing.is_empty() {
        let fields = Vec::from_iter(missing).join(", ");
        warnings.push(format!(
            "{subject} and lacks these fields, which are dropped from existing objects too: {fields}"
        ));
    }
    warnings
}

/// Collects the paths of the fields that `ours` has and `theirs` would prune.
fn find_missing(ours: &Value, theirs: &Value, path: &str, missing: &mut BTreeSet<String>) {
    if flag(theirs, "x-kubernetes-preserve-unknown-fields") {
        return;
    }
    if let Some(items) = ours.get("items") {
        find_missing(items, &theirs["items"], &format!("{path}[]"), missing);
    }
    for (name, field) in map(ours, "properties").into_iter().flatten() {
        let path = format!("{path}.{name}");
        match theirs["properties"].get(name) {
            Some(other) => find_missing(field, other, &path, missing),
            None => drop(missing.insert(path)),
        }
    }
}
