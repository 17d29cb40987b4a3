//! Services, and where they lead.

use serde_json::Value;
use skiff_kinds::columns::pairs;
use skiff_proto::model::TracedTraffic;
use skiff_proto::value::{number, texts};

use super::Related;
use super::page::{Page, head, list, or, shown};
use crate::fields::text;

/// Of addresses in one line.
const MAX_ENDPOINTS: usize = 3;

/// What went to the endpoints of a Service.
#[derive(Default)]
pub struct Traffic {
    pub counted: Vec<TracedTraffic>,
    /// Which nodes did not say, and why.
    pub unknown: Vec<String>,
}

pub fn service(page: &mut Page, object: &Value, related: &Related) {
    let spec = &object["spec"];
    head(page, object);
    page.field(0, "Selector", pairs(&spec["selector"]));
    page.field(0, "Type", text(spec, &["type"]));
    given(page, "IP Family Policy", text(spec, &["ipFamilyPolicy"]));
    page.field_or_none(0, "IP Families", texts(&spec["ipFamilies"]).join(","));
    page.field(0, "IP", text(spec, &["clusterIP"]));
    page.field_or_none(0, "IPs", texts(&spec["clusterIPs"]).join(","));
    given(page, "External IPs", &texts(&spec["externalIPs"]).join(","));
    given(page, "Desired LoadBalancer IP", text(spec, &["loadBalancerIP"]));
    given(page, "External Name", text(spec, &["externalName"]));
    given(page, "LoadBalancer Ingress", &balancer(&object["status"]["loadBalancer"]));
    for port in list(&spec["ports"]) {
        let (name, protocol) = (text(port, &["name"]), text(port, &["protocol"]));
        let told = or(name, "<unset>");
        page.field(0, "Port", format!("{told}\t{}/{protocol}", number(&port["port"])));
        page.field(0, "TargetPort", format!("{}/{protocol}", shown(&port["targetPort"])));
        given(page, "AppProtocol", text(port, &["appProtocol"]));
        if number(&port["nodePort"]) > 0 {
            let node_port = number(&port["nodePort"]);
            page.field(0, "NodePort", format!("{told}\t{node_port}/{protocol}"));
        }
        page.field(0, "Endpoints", addresses(&related.slices, name));
    }
    page.field(0, "Session Affinity", text(spec, &["sessionAffinity"]));
    given(page, "External Traffic Policy", text(spec, &["externalTrafficPolicy"]));
    given(page, "Internal Traffic Policy", text(spec, &["internalTrafficPolicy"]));
    if number(&spec["healthCheckNodePort"]) > 0 {
        let port = number(&spec["healthCheckNodePort"]).to_string();
        page.field(0, "HealthCheck NodePort", port);
    }
    given(page, "LoadBalancer Source Ranges", &texts(&spec["loadBalancerSourceRanges"]).join(","));
    given(page, "Traffic Distribution", text(spec, &["trafficDistribution"]));
    traffic(page, &related.traffic);
}

fn traffic(page: &mut Page, traffic: &Traffic) {
    if traffic.counted.is_empty() && traffic.unknown.is_empty() {
        return;
    }
    page.section(0, "Traffic");
    let counted = |count: Option<u64>| count.map_or("-".to_owned(), |count| count.to_string());
    let row = |one: &TracedTraffic| {
        let port = or(&one.port, "<unset>").to_owned();
        let connections = one.connections.to_string();
        vec![port, one.endpoint.clone(), connections, counted(one.packets), counted(one.bytes)]
    };
    let rows: Vec<_> = traffic.counted.iter().map(row).collect();
    if !rows.is_empty() {
        page.table(1, &["Port", "Endpoint", "Connections", "Packets", "Bytes"], &rows);
    }
    for why in &traffic.unknown {
        page.line(1, &format!("Not all is known: {why}"));
    }
}

/// Only what is there.
fn given(page: &mut Page, key: &str, value: &str) {
    if !value.is_empty() {
        page.field(0, key, value);
    }
}

fn balancer(status: &Value) -> String {
    let one = |one: &Value| match (text(one, &["ip"]), text(one, &["ipMode"])) {
        ("", _) => text(one, &["hostname"]).to_owned(),
        (ip, "") => ip.to_owned(),
        (ip, mode) => format!("{ip} ({mode})"),
    };
    list(&status["ingress"]).map(one).collect::<Vec<_>>().join(", ")
}

/// The first endpoints of a port that are ready, and how many more there are.
pub fn addresses(slices: &[Value], port_name: &str) -> String {
    if slices.is_empty() {
        return "<none>".to_owned();
    }
    let mut found = Vec::new();
    for slice in slices {
        let ready = || list(&slice["endpoints"]).filter(|one| one["conditions"]["ready"] != false);
        let address = |one: &Value| shown(&one["addresses"][0]);
        if list(&slice["ports"]).next().is_none() {
            found.extend(ready().map(address));
        }
        for port in list(&slice["ports"]).filter(|port| text(port, &["name"]) == port_name) {
            found.extend(ready().map(address).map(|ip| match ip.contains(':') {
                true => format!("[{ip}]:{}", number(&port["port"])),
                false => format!("{ip}:{}", number(&port["port"])),
            }));
        }
    }
    match found.len().saturating_sub(MAX_ENDPOINTS) {
        0 => found.join(","),
        more => format!("{} + {more} more...", found[..MAX_ENDPOINTS].join(",")),
    }
}

pub fn endpoints(page: &mut Page, object: &Value) {
    head(page, object);
    page.section(0, "Subsets");
    for subset in list(&object["subsets"]) {
        for (title, key) in [("Addresses", "addresses"), ("NotReadyAddresses", "notReadyAddresses")]
        {
            let ips: Vec<&str> = list(&subset[key]).map(|one| text(one, &["ip"])).collect();
            page.field_or_none(1, title, ips.join(","));
        }
        ports(page, 1, &subset["ports"]);
        page.line(0, "");
    }
}

fn ports(page: &mut Page, depth: usize, ports: &Value) {
    let row = |port: &Value| {
        let name = or(text(port, &["name"]), "<unset>").to_owned();
        let number = port["port"].as_i64().map_or("<unset>".to_owned(), |port| port.to_string());
        vec![name, number, text(port, &["protocol"]).to_owned()]
    };
    let rows: Vec<_> = list(ports).map(row).collect();
    if !rows.is_empty() {
        page.section(depth, "Ports");
        page.table(depth + 1, &["Name", "Port", "Protocol"], &rows);
    }
}

pub fn slice(page: &mut Page, object: &Value) {
    head(page, object);
    page.field(0, "AddressType", text(object, &["addressType"]));
    match list(&object["ports"]).next() {
        None => page.line(0, "Ports: <unset>"),
        Some(_) => ports(page, 0, &object["ports"]),
    }
    if list(&object["endpoints"]).next().is_none() {
        return page.line(0, "Endpoints: <none>");
    }
    page.section(0, "Endpoints");
    for endpoint in list(&object["endpoints"]) {
        let addresses = texts(&endpoint["addresses"]).join(", ");
        page.field_or_none(1, "- Addresses", addresses);
        page.section(2, "Conditions");
        let ready = endpoint["conditions"]["ready"].as_bool().map(|ready| ready.to_string());
        page.field(3, "Ready", ready.as_deref().unwrap_or("<unset>"));
        let or_unset = |key: &str| endpoint[key].as_str().unwrap_or("<unset>");
        page.field(2, "Hostname", or_unset("hostname"));
        let of = &endpoint["targetRef"];
        if of.is_object() {
            let (kind, name) = (text(of, &["kind"]), text(of, &["name"]));
            page.field(2, "TargetRef", format!("{kind}/{name}"));
        }
        page.field(2, "NodeName", or_unset("nodeName"));
        page.field(2, "Zone", or_unset("zone"));
    }
}
