//! Ingresses: HTTP from outside to Services.

use serde_json::{Value, json};
use skiff_proto::value::items;

use crate::builtin::shared::addresses;
use crate::builtin::shared::enums::PROTOCOL;
use crate::builtin::shared::meta::OBJECT_META;
use crate::builtin::shared::names::{dns_label, port_name, subdomain, wildcard_subdomain};
use crate::builtin::shared::pod_spec::container::port_range;
use crate::builtin::shared::references::TYPED_LOCAL_OBJECT_REFERENCE;
use crate::columns::{Column, Columns, age, load_balancer, name, or};
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::Rules;
use crate::validation::{Errors, list, number, text};
use crate::{DefaultRoles, FieldError, Kind};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::INGRESSES,
    kind: "Ingress",
    singular: "ingress",
    short_names: &["ing"],
    namespaced: true,
    subresources: &["status"],
    fields: &INGRESS,
    columns: &COLUMNS,
    rules: &RULES,
    default_roles: DefaultRoles::ViewReadsEditWrites,
    ..Kind::DEFAULT
};

static RULES: Rules = Rules {
    has_status: true,
    first_status: || json!({"loadBalancer": {}}),
    has_generation: true,
    validate,
    validate_status,
    spec_warnings,
    ..Rules::DEFAULT
};

tables! {
    /// Routes external HTTP and HTTPS requests to Services by host and path.
    static INGRESS = "Ingress" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        2: object("spec", &INGRESS_SPEC).or_empty(),
        3: object("status", &INGRESS_STATUS).or_empty(),
    }

    /// The routing rules and TLS settings of an Ingress.
    static INGRESS_SPEC = "IngressSpec" {
        /// IngressClass of the controller that serves this Ingress. Defaults to the cluster's
        /// default class.
        4: string("ingressClassName").pointer(),
        /// Backend for requests that match no rule.
        1: object("defaultBackend", &INGRESS_BACKEND).pointer(),
        /// Hosts to serve over HTTPS, and their certificates.
        2: objects("tls", &INGRESS_TLS),
        /// Routing rules by host and path.
        3: objects("rules", &INGRESS_RULE),
    }

    /// The destination of a request. Set exactly one field.
    static INGRESS_BACKEND = "IngressBackend" {
        /// A Service and one of its ports.
        4: object("service", &INGRESS_SERVICE_BACKEND),
        /// Another object in the same namespace, for ingress controllers that support it.
        3: object("resource", &TYPED_LOCAL_OBJECT_REFERENCE),
    }

    /// A Service that receives requests.
    static INGRESS_SERVICE_BACKEND = "IngressServiceBackend" {
        /// Name of the Service, in the namespace of the Ingress.
        1: string("name").required(),
        /// Port of the Service.
        2: object("port", &SERVICE_BACKEND_PORT).always(),
    }

    /// Selects a Service port. Set either name or number.
    static SERVICE_BACKEND_PORT = "ServiceBackendPort".atomic() {
        /// Name of the Service port.
        1: string("name"),
        /// Number of the Service port.
        2: int32("number"),
    }

    /// A TLS certificate and the hosts that use it.
    static INGRESS_TLS = "IngressTLS" {
        /// Hostnames to serve with this certificate.
        1: strings("hosts"),
        /// Secret with the keys tls.crt and tls.key, in the namespace of the Ingress.
        2: string("secretName"),
    }

    /// The routes of one host.
    static INGRESS_RULE = "IngressRule" {
        /// Hostname to match, such as shop.example.com or *.example.com. Empty matches any host.
        1: string("host"),
        /// Paths to route for this host.
        1: object("http", &HTTP_INGRESS_RULE_VALUE).inside(2),
    }

    /// HTTP routes by path.
    static HTTP_INGRESS_RULE_VALUE = "HTTPIngressRuleValue" {
        /// Paths and their backends. If several match, the longest wins.
        1: objects("paths", &HTTP_INGRESS_PATH).required(),
    }

    /// Routes requests for a path to a backend.
    static HTTP_INGRESS_PATH = "HTTPIngressPath" {
        /// URL path to match, such as /api.
        1: string("path"),
        /// Exact matches the whole path. Prefix matches whole segments, so /api matches /api/v1 but
        /// not /apis. ImplementationSpecific depends on the controller.
        3: text("pathType", "PathType").one_of(&PATH_TYPE).pointer().always(),
        /// Destination of matching requests.
        2: object("backend", &INGRESS_BACKEND).required(),
    }

    /// The addresses at which an Ingress is served.
    static INGRESS_STATUS = "IngressStatus" {
        /// External addresses that have been assigned.
        1: object("loadBalancer", &INGRESS_LOAD_BALANCER_STATUS).or_empty(),
    }

    /// The addresses of a load balancer.
    static INGRESS_LOAD_BALANCER_STATUS = "IngressLoadBalancerStatus" {
        /// Addresses that external clients connect to.
        1: objects("ingress", &INGRESS_LOAD_BALANCER_INGRESS),
    }

    /// One address of a load balancer.
    static INGRESS_LOAD_BALANCER_INGRESS = "IngressLoadBalancerIngress" {
        /// IP address, if the load balancer has one.
        1: string("ip"),
        /// DNS name, if the load balancer has one.
        2: string("hostname"),
        /// Status of each port.
        4: objects("ports", &INGRESS_PORT_STATUS),
    }

    /// The state of one port of a load balancer.
    static INGRESS_PORT_STATUS = "IngressPortStatus" {
        /// Port number.
        1: int32("port").required(),
        /// TCP, UDP or SCTP.
        2: text("protocol", "Protocol").one_of(&PROTOCOL).required(),
        /// CamelCase code of the problem, if the port does not work.
        3: string("error").pointer(),
    }
}

const PATH_TYPE: &[&str] = &["Exact", "ImplementationSpecific", "Prefix"];
/// What a path may not hold: such segments would be resolved differently along the way.
const FORBIDDEN_IN_PATH: [&str; 6] = ["//", "/./", "/../", "%2f", "%2F", "\\"];
const FORBIDDEN_AT_END: [&str; 2] = ["/..", "/."];

fn validate(ingress: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let (spec, path) = (&ingress["spec"], root.field("spec"));
    let (rules, default) = (list(spec, "rules"), spec.get("defaultBackend"));
    if rules.is_empty() && default.is_none() {
        let why = "either `defaultBackend` or `rules` must be specified";
        errors.invalid(&path, spec["rules"].clone(), why);
    }
    if let Some(default) = default {
        backend(&mut errors, &path.field("defaultBackend"), default);
    }
    let rules_path = path.field("rules");
    for (at, rule) in rules.iter().enumerate() {
        validate_rule(&mut errors, &rules_path.index(at), rule);
    }
    let tls_path = path.field("tls");
    for (at, tls) in list(spec, "tls").iter().enumerate() {
        let here = tls_path.index(at);
        let hosts = here.field("hosts");
        for (at, name) in list(tls, "hosts").iter().filter_map(Value::as_str).enumerate() {
            host(&mut errors, &hosts.index(at), name);
        }
        let secret = text(tls, "secretName");
        if !secret.is_empty() {
            errors.faults(&here.field("secretName"), secret, subdomain(secret));
        }
    }
    if let Some(class) = spec.get("ingressClassName").and_then(Value::as_str) {
        errors.faults(&path.field("ingressClassName"), class, subdomain(class));
    }
    errors.into_vec()
}

fn validate_status(new: &Value, _old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let path = root.field("status");
    let balancer = &new["status"]["loadBalancer"];
    addresses::load_balancer(&mut errors, &path.field("loadBalancer"), balancer);
    errors.into_vec()
}

fn host(errors: &mut Errors, path: &Path<'_>, name: &str) {
    let check = if name.contains('*') { wildcard_subdomain } else { subdomain };
    errors.faults(path, name, check(name));
}

fn validate_rule(errors: &mut Errors, path: &Path<'_>, rule: &Value) {
    let name = text(rule, "host");
    if !name.is_empty() {
        if name.parse::<std::net::IpAddr>().is_ok() {
            errors.invalid(&path.field("host"), name, "must be a DNS name, not an IP address");
        } else {
            host(errors, &path.field("host"), name);
        }
    }
    let Some(http) = rule.get("http") else { return };
    let path = path.field("http");
    let path = path.field("paths");
    if list(http, "paths").is_empty() {
        errors.required(&path, "");
    }
    for (at, each) in list(http, "paths").iter().enumerate() {
        let here = path.index(at);
        http_path(errors, &here, each);
        backend(errors, &here.field("backend"), &each["backend"]);
    }
}

fn http_path(errors: &mut Errors, path: &Path<'_>, rule: &Value) {
    let (value, here) = (text(rule, "path"), path.field("path"));
    let kind = rule.get("pathType").and_then(Value::as_str);
    match kind {
        None => {
            errors.required(&path.field("pathType"), "pathType must be specified");
        }
        Some("Exact" | "Prefix") => {
            if !value.starts_with('/') {
                errors.invalid(&here, value, "must be an absolute path");
            }
            if !value.is_empty() {
                for bad in FORBIDDEN_IN_PATH.iter().filter(|bad| value.contains(**bad)) {
                    errors.invalid(&here, value, &format!("must not contain '{bad}'"));
                }
                for bad in FORBIDDEN_AT_END.iter().filter(|bad| value.ends_with(**bad)) {
                    errors.invalid(&here, value, &format!("cannot end with '{bad}'"));
                }
            }
        }
        Some("ImplementationSpecific") => {
            if !value.is_empty() && !value.starts_with('/') {
                errors.invalid(&here, value, "must be an absolute path");
            }
        }
        Some(other) => {
            errors.not_supported(&path.field("pathType"), other, PATH_TYPE);
        }
    }
}

fn backend(errors: &mut Errors, path: &Path<'_>, backend: &Value) {
    match (backend.get("service"), backend.get("resource")) {
        (Some(_), Some(_)) => {
            errors.invalid(path, "", "cannot set both resource and service backends");
        }
        (None, None) => errors.invalid(path, "", "resource or service backend is required"),
        (None, Some(resource)) => {
            let path = path.field("resource");
            for key in ["kind", "name"] {
                if text(resource, key).is_empty() {
                    errors.required(&path.field(key), "");
                }
            }
        }
        (Some(service), None) => service_backend(errors, path, service),
    }
}

fn service_backend(errors: &mut Errors, backend: &Path<'_>, service: &Value) {
    let path = backend.field("service");
    let name = text(service, "name");
    if name.is_empty() {
        errors.required(&path.field("name"), "");
    } else {
        errors.faults(&path.field("name"), name, dns_label(name));
    }
    let (port, port_path) = (&service["port"], path.field("port"));
    let (name, number) = (text(port, "name"), number(port, "number").unwrap_or(0));
    match (name, number) {
        ("", 0) => errors.required(backend, "port name or number is required"),
        ("", number) => port_range(errors, &port_path.field("number"), number),
        (name, 0) => errors.faults(&port_path.field("name"), name, port_name(name)),
        _ => errors.invalid(backend, "", "cannot set both port name & port number"),
    }
}

fn spec_warnings(ingress: &Value, is_new: bool) -> Vec<String> {
    const CLASS: &str = "kubernetes.io/ingress.class";
    let annotated = ingress["metadata"]["annotations"].get(CLASS).is_some();
    let named = ingress["spec"].get("ingressClassName").is_some();
    Vec::from_iter((is_new && annotated && !named).then(|| {
        format!("annotation {CLASS:?} is deprecated, please use 'spec.ingressClassName' instead")
    }))
}

static COLUMNS: Columns = Columns {
    columns: &[
        Column::NAME,
        Column::text("Class", "The IngressClass that says which controller serves it."),
        Column::text("Hosts", "Hosts that the rules match."),
        Column::text("Address", "Address of the load balancer."),
        Column::text("Ports", "80, and 443 if TLS is configured."),
        Column::AGE,
    ],
    cells: |o, now| {
        let tls = items(&o["spec"]["tls"]).iter().next().is_some();
        vec![
            name(o),
            or(text(&o["spec"], "ingressClassName"), "<none>").into(),
            hosts(&o["spec"]["rules"]).into(),
            load_balancer(o).into(),
            if tls { "80, 443" } else { "80" }.into(),
            age(o, now),
        ]
    },
};

/// Of the first three rules the hosts, and how many rules there are beyond.
fn hosts(rules: &Value) -> String {
    let all = items(rules).len();
    let first = items(rules).iter().take(3).map(|rule| text(rule, "host"));
    match first.filter(|host| !host.is_empty()).collect::<Vec<_>>().join(",") {
        hosts if hosts.is_empty() => "*".to_owned(),
        hosts if all > 3 => format!("{hosts} + {} more...", all - 3),
        hosts => hosts,
    }
}
