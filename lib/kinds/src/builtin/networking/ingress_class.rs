//! IngressClasses: who serves an Ingress.

use serde_json::Value;

use crate::builtin::shared::meta::OBJECT_META;
use crate::builtin::shared::names::{dns_label, subdomain};
use crate::columns::{Column, Columns, age, name};
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::Rules;
use crate::validation::{Errors, text};
use crate::{DefaultRoles, FieldError, Kind};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::INGRESS_CLASSES,
    kind: "IngressClass",
    singular: "ingressclass",
    namespaced: false,
    fields: &INGRESS_CLASS,
    columns: &COLUMNS,
    rules: &RULES,
    default_roles: DefaultRoles::None,
    ..Kind::DEFAULT
};

static RULES: Rules = Rules { has_generation: true, validate, validate_change, ..Rules::DEFAULT };

tables! {
    /// Names an ingress controller that Ingresses can select with ingressClassName.
    static INGRESS_CLASS = "IngressClass" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        2: object("spec", &INGRESS_CLASS_SPEC).or_empty(),
    }

    /// The controller of an IngressClass, and its settings.
    static INGRESS_CLASS_SPEC = "IngressClassSpec" {
        /// Name of the controller, as a domain-prefixed path. Immutable.
        1: string("controller"),
        /// Object that holds controller-specific settings.
        2: object("parameters", &INGRESS_CLASS_PARAMETERS),
    }

    /// Identifies the object with an ingress controller's settings.
    static INGRESS_CLASS_PARAMETERS = "IngressClassParametersReference" {
        /// API group of the object. Omit it for the core group.
        1: string("apiGroup").pointer(),
        /// Kind of the object.
        2: string("kind").required(),
        /// Name of the object.
        3: string("name").required(),
        /// Cluster (default) or Namespace.
        4: string("scope").pointer().or("Cluster"),
        /// Namespace of the object. Required for scope Namespace, and not allowed otherwise.
        5: string("namespace").pointer(),
    }
}

fn validate(class: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let (spec, path) = (&class["spec"], root.field("spec"));
    let controller = text(spec, "controller");
    controller_name(&mut errors, &path.field("controller"), controller);
    let Some(parameters) = spec.get("parameters") else { return errors.into_vec() };
    let path = path.field("parameters");
    for key in ["kind", "name"] {
        if text(parameters, key).is_empty() {
            errors.required(&path.field(key), &format!("{key} is required"));
        }
    }
    let namespace = text(parameters, "namespace");
    match text(parameters, "scope") {
        "Namespace" if namespace.is_empty() => {
            let why = "`parameters.scope` is set to 'Namespace'";
            errors.required(&path.field("namespace"), why);
        }
        "Namespace" => errors.faults(&path.field("namespace"), namespace, dns_label(namespace)),
        "Cluster" if !namespace.is_empty() => {
            let why = "`parameters.scope` is set to 'Cluster'";
            errors.forbidden(&path.field("namespace"), why);
        }
        "Cluster" => {}
        other => errors.not_supported(&path.field("scope"), other, &["Cluster", "Namespace"]),
    }
    errors.into_vec()
}

/// `example.com/ingress`: a domain and a path.
fn controller_name(errors: &mut Errors, path: &Path<'_>, name: &str) {
    const MAX_BYTES: usize = 250;
    if name.len() > MAX_BYTES {
        errors.too_long(path, MAX_BYTES);
    }
    if name.is_empty() {
        errors.required(path, "");
    } else {
        match name.split_once('/') {
            Some((domain, rest)) if !rest.is_empty() => {
                errors.faults(path, domain, subdomain(domain));
            }
            _ => errors.invalid(
                path,
                name,
                "must be a domain-prefixed path (such as \"acme.io/foo\")",
            ),
        }
    }
}

fn validate_change(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let path = root.field("spec");
    let of = |object: &Value| object["spec"].get("controller").cloned();
    errors.immutable(&path.field("controller"), of(new).as_ref(), of(old).as_ref());
    errors.into_vec()
}

const IS_DEFAULT: &str = "ingressclass.kubernetes.io/is-default-class";

static COLUMNS: Columns = Columns {
    columns: &[
        Column::NAME,
        Column::text("Controller", "Controller that is responsible for handling this class"),
        Column::text("Parameters", "A reference to a resource with additional parameters"),
        Column::AGE,
    ],
    cells: |o, now| {
        let default = o["metadata"]["annotations"][IS_DEFAULT] == "true";
        let shown = match name(o) {
            Value::String(name) if default => format!("{name} (default)").into(),
            name => name,
        };
        vec![shown, text(&o["spec"], "controller").into(), parameters(o).into(), age(o, now)]
    },
};

/// `Kind.group/name`
fn parameters(class: &Value) -> String {
    let parameters = &class["spec"]["parameters"];
    if !parameters.is_object() {
        return "<none>".to_owned();
    }
    let kind = match text(parameters, "apiGroup") {
        "" => text(parameters, "kind").to_owned(),
        group => format!("{}.{group}", text(parameters, "kind")),
    };
    format!("{kind}/{}", text(parameters, "name"))
}
