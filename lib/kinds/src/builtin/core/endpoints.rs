//! Endpoints: the older form of EndpointSlices.

use serde_json::Value;
use skiff_proto::value::items;

use crate::builtin::shared::addresses::non_special;
use crate::builtin::shared::enums::PROTOCOL;
use crate::builtin::shared::meta::OBJECT_META;
use crate::builtin::shared::names::{self, dns_label, qualified_name, subdomain};
use crate::builtin::shared::pod_spec::container::port_range;
use crate::builtin::shared::references::OBJECT_REFERENCE;
use crate::columns::{Column, Columns, age, count, name, shortened};
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::Rules;
use crate::validation::{Errors, list, number, text};
use crate::{DefaultRoles, FieldError, Kind};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::ENDPOINTS,
    kind: "Endpoints",
    singular: "endpoints",
    short_names: &["ep"],
    namespaced: true,
    fields: &ENDPOINTS,
    columns: &COLUMNS,
    rules: &RULES,
    default_roles: DefaultRoles::ViewReads,
    ..Kind::DEFAULT
};

static RULES: Rules = Rules { validate, ..Rules::DEFAULT };

tables! {
    /// The addresses behind the Service of the same name. Deprecated in favor of EndpointSlice.
    static ENDPOINTS = "Endpoints" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        /// Groups of addresses that have the same ports.
        2: objects("subsets", &ENDPOINT_SUBSET),
    }

    /// Addresses that have the same ports.
    static ENDPOINT_SUBSET = "EndpointSubset" {
        /// Addresses that are ready for traffic.
        1: objects("addresses", &ENDPOINT_ADDRESS),
        /// Addresses that are not ready for traffic.
        2: objects("notReadyAddresses", &ENDPOINT_ADDRESS),
        /// Ports available at each address.
        3: objects("ports", &ENDPOINT_PORT),
    }

    /// One backend of a Service, usually a pod.
    static ENDPOINT_ADDRESS = "EndpointAddress".atomic() {
        /// IP address of the endpoint.
        1: string("ip").required(),
        /// Name of the endpoint in the DNS records of a headless Service.
        3: string("hostname"),
        /// Node that the endpoint runs on.
        4: string("nodeName").pointer(),
        /// Object that provides the endpoint, usually a pod.
        2: object("targetRef", &OBJECT_REFERENCE),
    }

    /// A port of a Service's endpoints.
    static ENDPOINT_PORT = "EndpointPort".atomic() {
        /// Name of the corresponding Service port.
        1: string("name"),
        /// Port number on the endpoints.
        2: int32("port").required(),
        /// TCP (default), UDP or SCTP.
        3: text("protocol", "Protocol").one_of(&PROTOCOL).or("TCP"),
        /// Application protocol, as a hint for proxies, such as kubernetes.io/h2c.
        4: string("appProtocol").pointer(),
    }
}

fn validate(object: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let path = root.field("subsets");
    for (at, subset) in list(object, "subsets").iter().enumerate() {
        let here = path.index(at);
        let ready = list(subset, "addresses");
        let not_ready = list(subset, "notReadyAddresses");
        if ready.is_empty() && not_ready.is_empty() {
            errors.required(&here, "must specify `addresses` or `notReadyAddresses`");
        }
        for (key, addresses) in [("addresses", ready), ("notReadyAddresses", not_ready)] {
            let path = here.field(key);
            for (at, address) in addresses.iter().enumerate() {
                endpoint_address(&mut errors, &path.index(at), address);
            }
        }
        let ports = list(subset, "ports");
        let path = here.field("ports");
        for (at, port) in ports.iter().enumerate() {
            endpoint_port(&mut errors, &path.index(at), port, ports.len() > 1);
        }
    }
    errors.into_vec()
}

fn endpoint_address(errors: &mut Errors, path: &Path<'_>, address: &Value) {
    let ip = text(address, "ip");
    let faults = names::ip(ip);
    let valid = faults.is_empty();
    errors.faults(&path.field("ip"), ip, faults);
    let hostname = text(address, "hostname");
    if !hostname.is_empty() {
        errors.faults(&path.field("hostname"), hostname, dns_label(hostname));
    }
    if let Some(node) = address.get("nodeName").and_then(Value::as_str) {
        errors.faults(&path.field("nodeName"), node, subdomain(node));
    }
    if valid {
        non_special(errors, &path.field("ip"), ip);
    } else {
        errors.invalid(&path.field("ip"), ip, "must be a valid IP address");
    }
}

fn endpoint_port(errors: &mut Errors, path: &Path<'_>, port: &Value, named: bool) {
    let name = text(port, "name");
    if name.is_empty() && named {
        errors.required(&path.field("name"), "");
    } else if !name.is_empty() {
        errors.faults(&path.field("name"), name, dns_label(name));
    }
    port_range(errors, &path.field("port"), number(port, "port").unwrap_or(0));
    errors.one_of(&path.field("protocol"), text(port, "protocol"), PROTOCOL);
    application(errors, path, port);
}

pub(crate) fn application(errors: &mut Errors, path: &Path<'_>, port: &Value) {
    if let Some(protocol) = port.get("appProtocol").and_then(Value::as_str) {
        errors.faults(&path.field("appProtocol"), protocol, qualified_name(protocol));
    }
}

static COLUMNS: Columns = Columns {
    columns: &[
        Column::NAME,
        Column::text("Endpoints", "Ready addresses and their ports."),
        Column::AGE,
    ],
    cells: |o, now| vec![name(o), shortened(&endpoints(o), "<none>").into(), age(o, now)],
};

fn endpoints(endpoints: &Value) -> Vec<String> {
    let mut pairs = Vec::new();
    for subset in items(&endpoints["subsets"]) {
        let addresses = || items(&subset["addresses"]).iter().map(|address| text(address, "ip"));
        if items(&subset["ports"]).iter().next().is_none() {
            pairs.extend(addresses().map(str::to_owned));
        }
        for port in items(&subset["ports"]).iter().map(|port| count(&port["port"])) {
            let joined = |ip: &str| match ip.contains(':') {
                true => format!("[{ip}]:{port}"),
                false => format!("{ip}:{port}"),
            };
            pairs.extend(addresses().map(joined));
        }
    }
    pairs
}
