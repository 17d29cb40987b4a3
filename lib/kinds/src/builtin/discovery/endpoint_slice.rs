//! EndpointSlices: where the pods of a Service are.

use std::collections::HashSet;

use serde_json::Value;
use skiff_proto::value::items;

use crate::builtin::core::endpoints::application;
use crate::builtin::shared::addresses::non_special;
use crate::builtin::shared::enums::PROTOCOL;
use crate::builtin::shared::meta::OBJECT_META;
use crate::builtin::shared::names::{dns_label, ip, subdomain};
use crate::builtin::shared::pod_spec::container::port_range;
use crate::builtin::shared::references::OBJECT_REFERENCE;
use crate::columns::{Column, Columns, age, name, shortened};
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::{Rules, entries};
use crate::validation::{Errors, list, number, text};
use crate::{DefaultRoles, FieldError, Kind};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::ENDPOINT_SLICES,
    kind: "EndpointSlice",
    singular: "endpointslice",
    namespaced: true,
    fields: &ENDPOINT_SLICE,
    columns: &COLUMNS,
    rules: &RULES,
    default_roles: DefaultRoles::ViewReads,
    ..Kind::DEFAULT
};

static RULES: Rules = Rules {
    has_generation: true,
    metadata_bumps_generation: |new, old| entries(new, "labels").ne(entries(old, "labels")),
    validate,
    validate_change,
    ..Rules::DEFAULT
};

tables! {
    /// A group of endpoints of the Service named in the label kubernetes.io/service-name.
    static ENDPOINT_SLICE = "EndpointSlice" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        /// Type of all addresses in the slice: IPv4, IPv6 or FQDN. Immutable.
        4: text("addressType", "AddressType").one_of(&ADDRESS_TYPE).required(),
        /// Backends in this slice.
        2: objects("endpoints", &ENDPOINT).required(),
        /// Ports available on each endpoint.
        3: objects("ports", &ENDPOINT_SLICE_PORT).required(),
    }

    /// One backend of a Service, usually a pod.
    static ENDPOINT = "Endpoint" {
        /// Addresses of the endpoint. Only the first is used.
        1: strings("addresses").set().required(),
        /// Whether the endpoint is ready, serving or terminating.
        2: object("conditions", &ENDPOINT_CONDITIONS).or_empty(),
        /// Name of the endpoint in the DNS records of a headless Service.
        3: string("hostname").pointer(),
        /// Object that provides the endpoint, usually a pod.
        4: object("targetRef", &OBJECT_REFERENCE),
        /// Deprecated. Use nodeName and zone.
        5: string_map("deprecatedTopology"),
        /// Node that the endpoint runs on.
        6: string("nodeName").pointer(),
        /// Zone that the endpoint runs in.
        7: string("zone").pointer(),
        /// Zones or nodes whose traffic should prefer this endpoint.
        8: object("hints", &ENDPOINT_HINTS),
    }

    /// The state of an endpoint.
    static ENDPOINT_CONDITIONS = "EndpointConditions" {
        /// Whether the endpoint should get new connections, normally because it is serving and not
        /// terminating. Unset means true.
        1: boolean("ready").pointer(),
        /// Whether the endpoint can handle traffic, even while it is terminating.
        2: boolean("serving").pointer(),
        /// Whether the endpoint's pod is being deleted.
        3: boolean("terminating").pointer(),
    }

    /// Routing hints, set from the Service's trafficDistribution.
    static ENDPOINT_HINTS = "EndpointHints" {
        /// Zones whose traffic should prefer this endpoint.
        1: objects("forZones", &FOR_ZONE),
        /// Nodes whose traffic should prefer this endpoint.
        2: objects("forNodes", &FOR_NODE),
    }

    /// A zone in a routing hint.
    static FOR_ZONE = "ForZone" {
        /// Name of the zone.
        1: string("name").required(),
    }

    /// A node in a routing hint.
    static FOR_NODE = "ForNode" {
        /// Name of the node.
        1: string("name").required(),
    }

    /// A port of a Service's endpoints.
    static ENDPOINT_SLICE_PORT = "EndpointPort".atomic() {
        /// Name of the corresponding Service port.
        1: string("name").pointer().or(""),
        /// TCP (default), UDP or SCTP.
        2: text("protocol", "Protocol").one_of(&PROTOCOL).pointer().or("TCP"),
        /// Port number on the endpoints.
        3: int32("port").pointer(),
        /// Application protocol, as a hint for proxies, such as kubernetes.io/h2c.
        4: string("appProtocol").pointer(),
    }
}

const ADDRESS_TYPE: &[&str] = &["FQDN", "IPv4", "IPv6"];
const SLICE_MAX_ENDPOINTS: usize = 1000;
const SLICE_MAX_PORTS: usize = 20_000;
const SLICE_MAX_ADDRESSES: usize = 100;

fn validate(object: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let kind = text(object, "addressType");
    let path = root.field("addressType");
    if kind.is_empty() {
        errors.required(&path, "");
    } else {
        errors.one_of(&path, kind, ADDRESS_TYPE);
    }
    slice_endpoints(&mut errors, &root.field("endpoints"), list(object, "endpoints"), kind);
    slice_ports(&mut errors, &root.field("ports"), list(object, "ports"));
    errors.into_vec()
}

fn slice_endpoints(errors: &mut Errors, path: &Path<'_>, endpoints: &[Value], kind: &str) {
    if endpoints.len() > SLICE_MAX_ENDPOINTS {
        errors.too_many(path, endpoints.len(), SLICE_MAX_ENDPOINTS);
        return;
    }
    for (at, endpoint) in endpoints.iter().enumerate() {
        let here = path.index(at);
        let addresses = list(endpoint, "addresses");
        let places = here.field("addresses");
        if addresses.is_empty() {
            errors.required(&places, "must contain at least 1 address");
        } else if addresses.len() > SLICE_MAX_ADDRESSES {
            errors.too_many(&places, addresses.len(), SLICE_MAX_ADDRESSES);
        }
        for (at, address) in addresses.iter().filter_map(Value::as_str).enumerate() {
            slice_address(errors, &places.index(at), address, kind);
        }
        if let Some(node) = endpoint.get("nodeName").and_then(Value::as_str) {
            errors.faults(&here.field("nodeName"), node, subdomain(node));
        }
        if let Some(name) = endpoint.get("hostname").and_then(Value::as_str) {
            errors.faults(&here.field("hostname"), name, dns_label(name));
        }
    }
}

fn slice_address(errors: &mut Errors, path: &Path<'_>, address: &str, kind: &str) {
    use std::net::IpAddr;
    match kind {
        "FQDN" => errors.faults(path, address, subdomain(address.trim_end_matches('.'))),
        "IPv4" | "IPv6" => match (kind, address.parse::<IpAddr>()) {
            ("IPv4", Ok(IpAddr::V4(_))) | ("IPv6", Ok(IpAddr::V6(_))) => {
                non_special(errors, path, address);
            }
            (_, Err(_)) => errors.faults(path, address, ip(address)),
            ("IPv4", _) => errors.invalid(path, address, "must be an IPv4 address"),
            _ => errors.invalid(path, address, "must be an IPv6 address"),
        },
        _ => {}
    }
}

fn slice_ports(errors: &mut Errors, path: &Path<'_>, ports: &[Value]) {
    if ports.len() > SLICE_MAX_PORTS {
        errors.too_many(path, ports.len(), SLICE_MAX_PORTS);
        return;
    }
    let mut names = HashSet::new();
    for (at, port) in ports.iter().enumerate() {
        let here = path.index(at);
        let name = text(port, "name");
        if !name.is_empty() {
            let faults = dns_label(name);
            errors.faults(&here.field("name"), name, faults);
        }
        if !names.insert(name) {
            errors.duplicate(&here.field("name"), name);
        }
        errors.one_of(&here.field("protocol"), text(port, "protocol"), PROTOCOL);
        if let Some(number) = number(port, "port") {
            port_range(errors, &here.field("port"), number);
        }
        application(errors, &here, port);
    }
}

fn validate_change(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let path = root.field("addressType");
    errors.immutable(&path, new.get("addressType"), old.get("addressType"));
    errors.into_vec()
}

static COLUMNS: Columns = Columns {
    columns: &[
        Column::NAME,
        Column::text("AddressType", "Whether its endpoints are IPv4, IPv6 or FQDN."),
        Column::text("Ports", "The ports of every endpoint."),
        Column::text("Endpoints", "Addresses of the endpoints."),
        Column::AGE,
    ],
    cells: |o, now| {
        let ports: Vec<String> = items(&o["ports"]).iter().map(port).collect();
        let addresses =
            items(&o["endpoints"]).iter().flat_map(|endpoint| items(&endpoint["addresses"]));
        let addresses: Vec<String> =
            addresses.filter_map(Value::as_str).map(str::to_owned).collect();
        vec![
            name(o),
            text(o, "addressType").into(),
            shortened(&ports, "<unset>").into(),
            shortened(&addresses, "<unset>").into(),
            age(o, now),
        ]
    },
};

fn port(port: &Value) -> String {
    match (port["port"].as_i64(), text(port, "name")) {
        (Some(number), _) => number.to_string(),
        (None, "") => "*".to_owned(),
        (None, name) => name.to_owned(),
    }
}
