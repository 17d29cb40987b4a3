//! Services.

pub(crate) mod fields;
pub(crate) mod rules;

use serde_json::{Map, Value, json};
use skiff_proto::value::items;

use self::fields::SERVICE;
use self::rules::has_health_check;
use crate::builtin::shared::meta::NameRule;
use crate::columns::{Column, Columns, age, count, load_balancer, name, or, pairs};
use crate::defaults::text_or;
use crate::rules::{Rules, put};
use crate::validation::{list, number, text};
use crate::{DefaultRoles, Kind};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::SERVICES,
    kind: "Service",
    singular: "service",
    short_names: &["svc"],
    categories: &["all"],
    namespaced: true,
    subresources: &["status", "proxy"],
    fields: &SERVICE,
    columns: &COLUMNS,
    defaults,
    short_lived: false,
    rules: &RULES,
    default_roles: DefaultRoles::ViewReadsEditWrites,
    selectable: &["spec.clusterIP", "spec.type"],
};

static RULES: Rules = Rules {
    name: NameRule::Label,
    has_status: true,
    first_status: || json!({"loadBalancer": {}}),
    prepare_create: same_cluster_ips,
    prepare_update,
    prepare_status: |new, _| default_ip_modes(new),
    validate: rules::validate,
    validate_change: rules::validate_change,
    validate_status: rules::validate_status,
    warnings,
    ..Rules::DEFAULT
};

const HEALTH_CHECK: &str = "healthCheckNodePort";

fn default_ip_modes(service: &mut Value) {
    if service["spec"]["type"] != "LoadBalancer" {
        return;
    }
    let ingress = service.pointer_mut("/status/loadBalancer/ingress").and_then(Value::as_array_mut);
    for entry in ingress.into_iter().flatten().filter_map(Value::as_object_mut) {
        if entry.contains_key("ip") {
            entry.entry("ipMode").or_insert_with(|| json!("VIP"));
        }
    }
}

fn defaults(object: &mut Value) {
    let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) else { return };
    let kind = spec.get("type").and_then(Value::as_str).unwrap_or("ClusterIP").to_owned();
    affinity(spec);
    for port in spec.get_mut("ports").and_then(Value::as_array_mut).into_iter().flatten() {
        let Some(port) = port.as_object_mut() else { continue };
        let unset = port.get("targetPort").is_none_or(|t| *t == json!(0) || *t == json!(""));
        if let Some(number) = port.get("port").cloned().filter(|_| unset) {
            port.insert("targetPort".to_owned(), number);
        }
    }
    if kind == "ExternalName" {
        spec.remove("internalTrafficPolicy");
    } else {
        spec.entry("internalTrafficPolicy").or_insert(json!("Cluster"));
    }
    let external = spec.get("externalIPs").and_then(Value::as_array).is_some_and(|l| !l.is_empty());
    if kind == "NodePort" || kind == "LoadBalancer" || (kind == "ClusterIP" && external) {
        text_or(spec, "externalTrafficPolicy", "Cluster");
    }
    if kind == "LoadBalancer" {
        spec.entry("allocateLoadBalancerNodePorts").or_insert(Value::Bool(true));
    }
}

/// The time-out belongs to affinity by client address, and only to it.
fn affinity(spec: &mut Map<String, Value>) {
    if spec.get("sessionAffinity").and_then(Value::as_str) != Some("ClientIP") {
        spec.remove("sessionAffinityConfig");
        return;
    }
    let config = spec.entry("sessionAffinityConfig").or_insert_with(|| json!({}));
    let client = config.as_object_mut().map(|c| c.entry("clientIP").or_insert_with(|| json!({})));
    if let Some(client) = client.and_then(Value::as_object_mut) {
        client.entry("timeoutSeconds").or_insert_with(|| json!(10800));
    }
}

/// `clusterIP` is the first of `clusterIPs`; whoever writes one means both.
fn same_cluster_ips(service: &mut Value) {
    let ip = text(&service["spec"], "clusterIP").to_owned();
    let first = list(&service["spec"], "clusterIPs").first().cloned();
    match (ip.as_str(), first) {
        ("", Some(first)) => service["spec"]["clusterIP"] = first,
        ("", None) => {}
        (ip, None) => service["spec"]["clusterIPs"] = json!([ip]),
        _ => {}
    }
}

/// What was allocated stays where the client says nothing of it.
fn prepare_update(new: &mut Value, old: &Value) {
    if has_cluster_ip(new) && has_cluster_ip(old) {
        // The first address alone says nothing of the second one, either.
        let first = text(&new["spec"], "clusterIP");
        let same = first.is_empty() || first == text(&old["spec"], "clusterIP");
        if same && list(&new["spec"], "clusterIPs").is_empty() {
            for key in ["clusterIP", "clusterIPs"] {
                put(&mut new["spec"], key, old["spec"].get(key).cloned());
            }
        }
        if list(&new["spec"], "ipFamilies").is_empty() {
            put(&mut new["spec"], "ipFamilies", old["spec"].get("ipFamilies").cloned());
        }
        if text(&new["spec"], "ipFamilyPolicy").is_empty() {
            put(&mut new["spec"], "ipFamilyPolicy", old["spec"].get("ipFamilyPolicy").cloned());
        }
    }
    if allocates_node_ports(new) && allocates_node_ports(old) {
        keep_node_ports(new, old);
    }
    let said = number(&new["spec"], HEALTH_CHECK).unwrap_or(0) != 0;
    if has_health_check(&new["spec"]) && has_health_check(&old["spec"]) && !said {
        put(&mut new["spec"], HEALTH_CHECK, old["spec"].get(HEALTH_CHECK).cloned());
    }
    drop_type_dependent(new, old);
    let same = |key: &str| new["spec"].get(key) == old["spec"].get(key);
    if !same("clusterIP") && same("clusterIPs") && !text(&new["spec"], "clusterIP").is_empty() {
        put(&mut new["spec"], "clusterIPs", None);
    }
    same_cluster_ips(new);
}

fn type_of(service: &Value) -> &str {
    text(&service["spec"], "type")
}

fn has_cluster_ip(service: &Value) -> bool {
    type_of(service) != "ExternalName"
}

fn has_node_ports(service: &Value) -> bool {
    matches!(type_of(service), "NodePort" | "LoadBalancer")
}

fn allocates_node_ports(service: &Value) -> bool {
    let is_off = service["spec"]["allocateLoadBalancerNodePorts"] == false;
    type_of(service) == "NodePort" || (type_of(service) == "LoadBalancer" && !is_off)
}

/// Clears what only the old type could have, where the client left it as it was: so a change of
/// the type alone is enough. Upstream: `dropTypeDependentFields`.
fn drop_type_dependent(new: &mut Value, old: &Value) {
    let external = |service: &Value| {
        let by_address =
            type_of(service) == "ClusterIP" && !list(&service["spec"], "externalIPs").is_empty();
        has_node_ports(service) || by_address
    };
    let balanced = |service: &Value| type_of(service) == "LoadBalancer";
    let mut dropped: Vec<&str> = Vec::new();
    if has_cluster_ip(old) && !has_cluster_ip(new) {
        dropped.extend(["clusterIP", "clusterIPs", "ipFamilies", "ipFamilyPolicy"]);
    }
    if external(old) && !external(new) {
        dropped.push("externalTrafficPolicy");
    }
    if balanced(old) && !balanced(new) {
        dropped.extend(["allocateLoadBalancerNodePorts", "loadBalancerClass"]);
        if let Some(addresses) = new.pointer_mut("/status/loadBalancer") {
            *addresses = json!({});
        }
    }
    if has_health_check(&old["spec"]) && !has_health_check(&new["spec"]) {
        dropped.push(HEALTH_CHECK);
    }
    if has_node_ports(old) && !has_node_ports(new) && !adds_node_ports(new, old) {
        let ports = new.pointer_mut("/spec/ports").and_then(Value::as_array_mut);
        ports.into_iter().flatten().for_each(|port| put(port, "nodePort", None));
    }
    for field in dropped {
        if new["spec"].get(field) == old["spec"].get(field) {
            put(&mut new["spec"], field, None);
        }
    }
}

fn node_ports(service: &Value) -> Vec<i64> {
    let ports = list(&service["spec"], "ports").iter();
    ports.filter_map(|port| number(port, "nodePort")).filter(|port| *port != 0).collect()
}

fn adds_node_ports(new: &Value, old: &Value) -> bool {
    let before = node_ports(old);
    node_ports(new).iter().any(|port| !before.contains(port))
}

/// A port is known by its name, so its number may change. Upstream: `patchAllocatedValues`.
fn keep_node_ports(new: &mut Value, old: &Value) {
    let given = node_ports(new);
    let Some(ports) = new.pointer_mut("/spec/ports").and_then(Value::as_array_mut) else { return };
    let without = |port: &&mut Value| number(port, "nodePort").unwrap_or(0) == 0;
    for port in ports.iter_mut().filter(without) {
        let same = |other: &&Value| text(other, "name") == text(port, "name");
        let before = list(&old["spec"], "ports").iter().find(same);
        let kept = before.and_then(|port| number(port, "nodePort"));
        if let Some(kept) = kept.filter(|kept| !given.contains(kept)) {
            port["nodePort"] = kept.into();
        }
    }
}

fn warnings(service: &Value, _old: Option<&Value>) -> Vec<String> {
    let said = |key, value: &str| text(&service["spec"], key) == value;
    let (is_headless, is_name) = (said("clusterIP", "None"), said("type", "ExternalName"));
    let has_ips = !list(&service["spec"], "externalIPs").is_empty();
    let warnings = [
        (
            is_headless && !said("loadBalancerIP", ""),
            "loadBalancerIP is ignored for headless services",
        ),
        (is_headless && has_ips, "externalIPs is ignored for headless services"),
        (
            is_headless && said("sessionAffinity", "ClientIP"),
            "SessionAffinity is ignored for headless services",
        ),
        (
            has_ips && !is_headless && !is_name,
            "externalIPs is deprecated and may no longer be implemented in some clusters",
        ),
        (has_ips && is_name, r#"externalIPs is ignored when spec.type is "ExternalName""#),
        (
            !is_name && !said("externalName", ""),
            r#"externalName is ignored when spec.type is not "ExternalName""#,
        ),
        (
            said("trafficDistribution", "PreferClose"),
            r#"trafficDistribution: "PreferClose" is deprecated; use "PreferSameZone""#,
        ),
    ];
    warnings
        .iter()
        .filter(|(applies, _)| *applies)
        .map(|(_, text)| format!("spec.{text}"))
        .collect()
}

static COLUMNS: Columns = Columns {
    columns: &[
        Column::NAME,
        Column::text("Type", "How the service is exposed."),
        Column::text("Cluster-IP", "The address within the cluster, or None."),
        Column::text("External-IP", "The addresses for traffic from outside."),
        Column::text("Port(s)", "The ports, with their node ports."),
        Column::AGE,
        Column::text("Selector", "Which pods get the traffic.").wide(),
    ],
    cells: |o, now| {
        let spec = &o["spec"];
        vec![
            name(o),
            text(spec, "type").into(),
            or(text(spec, "clusterIP"), "<none>").into(),
            external_ip(o).into(),
            or(&ports(spec), "<none>").into(),
            age(o, now),
            pairs(&spec["selector"]).into(),
        ]
    },
};

fn external_ip(service: &Value) -> String {
    let spec = &service["spec"];
    let balancer = match text(spec, "type") {
        "ExternalName" => return text(spec, "externalName").to_owned(),
        "LoadBalancer" => Some(load_balancer(service)),
        _ => None,
    };
    let none = if balancer.is_some() { "<pending>" } else { "<none>" };
    let external = items(&spec["externalIPs"]).iter().filter_map(Value::as_str);
    let ips: Vec<&str> = balancer.iter().map(String::as_str).chain(external).collect();
    or(&ips.into_iter().filter(|ip| !ip.is_empty()).collect::<Vec<_>>().join(","), none)
}

/// `80/TCP,443:30443/TCP`
fn ports(spec: &Value) -> String {
    let port = |port: &Value| {
        let (number, protocol) = (count(&port["port"]), or(text(port, "protocol"), "TCP"));
        match count(&port["nodePort"]) {
            0 => format!("{number}/{protocol}"),
            node_port => format!("{number}:{node_port}/{protocol}"),
        }
    };
    items(&spec["ports"]).iter().map(port).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_of_the_type_alone_is_enough() {
        let old = json!({"spec": {"type": "LoadBalancer", "externalTrafficPolicy": "Cluster",
                                  "loadBalancerClass": "a", "sessionAffinity": "None",
                                  "clusterIP": "10.43.0.7", "clusterIPs": ["10.43.0.7"],
                                  "ports": [{"port": 80, "nodePort": 30080}]}});
        let mut new = old.clone();
        new["spec"]["type"] = json!("ClusterIP");
        new["spec"]["loadBalancerClass"] = json!("b");
        prepare_update(&mut new, &old);
        // What the client changed itself stays, for validation to refuse.
        assert_eq!(
            new["spec"],
            json!({"type": "ClusterIP", "loadBalancerClass": "b", "sessionAffinity": "None",
                   "clusterIP": "10.43.0.7", "clusterIPs": ["10.43.0.7"], "ports": [{"port": 80}]})
        );
        let mut named = new.clone();
        named["spec"]["type"] = json!("ExternalName");
        prepare_update(&mut named, &new);
        assert_eq!(named["spec"].get("clusterIP").or(named["spec"].get("clusterIPs")), None);
        // A node port that is new is the client's own.
        let mut added = old.clone();
        added["spec"]["type"] = json!("ClusterIP");
        added["spec"]["ports"] = json!([{"port": 81, "nodePort": 30081}]);
        prepare_update(&mut added, &old);
        assert_eq!(added["spec"]["ports"][0]["nodePort"], 30081);
    }

    #[test]
    fn a_node_port_stays_with_the_name_of_its_port() {
        let service = |ports: Value| json!({"spec": {"type": "NodePort", "ports": ports}});
        let old = service(json!([{"name": "a", "port": 80, "nodePort": 30080}]));
        let mut moved = service(json!([{"name": "a", "port": 81}]));
        prepare_update(&mut moved, &old);
        assert_eq!(node_ports(&moved), [30080]);
        let mut taken = service(
            json!([{"name": "a", "port": 80}, {"name": "b", "port": 81, "nodePort": 30080}]),
        );
        prepare_update(&mut taken, &old);
        assert_eq!(taken["spec"]["ports"][0].get("nodePort"), None);
    }

    #[test]
    fn a_health_check_stays_while_it_is_needed() {
        let old = json!({"spec": {"type": "LoadBalancer", "externalTrafficPolicy": "Local",
                                  "healthCheckNodePort": 30001}});
        let mut new = json!({"spec": {"type": "LoadBalancer", "externalTrafficPolicy": "Local"}});
        prepare_update(&mut new, &old);
        assert_eq!(new, old);
        new["spec"]["externalTrafficPolicy"] = json!("Cluster");
        prepare_update(&mut new, &old);
        assert_eq!(new["spec"].get("healthCheckNodePort"), None);
    }

    #[test]
    fn a_patch_of_one_address_means_both_fields() {
        let old = json!({"spec": {"clusterIP": "10.43.0.7", "clusterIPs": ["10.43.0.7"]}});
        let mut new = json!({"spec": {"clusterIP": "10.43.0.8", "clusterIPs": ["10.43.0.7"]}});
        prepare_update(&mut new, &old);
        assert_eq!(new["spec"]["clusterIPs"], json!(["10.43.0.8"]));
    }

    #[test]
    fn what_was_allocated_stays() {
        let old = json!({"spec": {"type": "NodePort", "clusterIP": "10.43.0.7",
            "clusterIPs": ["10.43.0.7"],
            "ports": [{"name": "a", "port": 80, "protocol": "TCP", "nodePort": 30080}]}});
        let mut new = json!({"spec": {"type": "NodePort", "ports": [
            {"name": "a", "port": 80, "protocol": "TCP"}, {"name": "b", "port": 81, "protocol": "TCP"}]}});
        prepare_update(&mut new, &old);
        assert_eq!(
            new["spec"],
            json!({"type": "NodePort", "clusterIP": "10.43.0.7", "clusterIPs": ["10.43.0.7"],
                "ports": [{"name": "a", "port": 80, "protocol": "TCP", "nodePort": 30080},
                          {"name": "b", "port": 81, "protocol": "TCP"}]})
        );
    }
}
