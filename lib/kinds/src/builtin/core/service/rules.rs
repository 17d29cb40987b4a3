//! The rules of a Service.

use std::collections::HashSet;

use serde_json::{Value, json};

use super::fields::{IP_FAMILY_POLICY, SERVICE_TYPE, SESSION_AFFINITY, TRAFFIC_POLICY};
use crate::FieldError;
use crate::builtin::shared::addresses::{self, is_dual_stack, non_special};
use crate::builtin::shared::enums::PROTOCOL;
use crate::builtin::shared::meta;
use crate::builtin::shared::names::{cidr, dns_label, ip, qualified_name, subdomain};
use crate::builtin::shared::pod_spec::container::port_range;
use crate::builtin::shared::pod_spec::probe;
use crate::path::Path;
use crate::validation::{Errors, list, map, number, text};

const SOURCE_RANGES: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";

pub(crate) fn validate(service: &Value) -> Vec<FieldError> {
    let mut found = Errors::default();
    let root = Path::ROOT;
    let (spec, path) = (&service["spec"], root.field("spec"));
    let errors = &mut found;
    let kind = text(spec, "type");
    let headless = text(spec, "clusterIP") == "None";
    if kind == "ExternalName" {
        external_name(errors, &path, spec);
    } else if list(spec, "ports").is_empty() && !headless {
        errors.required(&path.field("ports"), "");
    }
    if headless && matches!(kind, "NodePort" | "LoadBalancer") {
        let why = format!("may not be set to 'None' for {kind} services");
        errors.invalid(&path.field("clusterIPs").index(0), "None", &why);
    }
    ports(errors, &path.field("ports"), spec);
    meta::labels(errors, &path.field("selector"), map(spec, "selector"));
    affinity(errors, &path, spec);
    if kind != "ExternalName" {
        cluster_ips(errors, &path, spec);
    }
    external_ips(errors, &path, spec);
    errors.one_of(&path.field("type"), kind, SERVICE_TYPE);
    port_conflicts(errors, &path.field("ports"), list(spec, "ports"), kind);
    source_ranges(errors, &path, service);
    load_balancer(errors, &path, spec);
    policies(errors, &path, spec, kind);
    found.into_vec()
}

fn external_name(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    for key in ["clusterIPs", "ipFamilies", "ipFamilyPolicy"] {
        let set = !text(spec, key).is_empty() || !list(spec, key).is_empty();
        if set {
            errors.forbidden(&path.field(key), "may not be set for ExternalName services");
        }
    }
    let name = text(spec, "externalName");
    let name = name.strip_suffix('.').unwrap_or(name);
    let path = path.field("externalName");
    if name.is_empty() {
        errors.required(&path, "");
    } else {
        errors.faults(&path, name, subdomain(name));
    }
}

fn ports(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let ports = list(spec, "ports");
    let mut names = HashSet::new();
    for (at, port) in ports.iter().enumerate() {
        let here = path.index(at);
        let name = text(port, "name");
        if name.is_empty() && ports.len() > 1 {
            errors.required(&here.field("name"), "");
        } else if !name.is_empty() {
            errors.faults(&here.field("name"), name, dns_label(name));
            if !names.insert(name) {
                errors.duplicate(&here.field("name"), name);
            }
        }
        let (value, protocol) = (number(port, "port").unwrap_or(0), text(port, "protocol"));
        port_range(errors, &here.field("port"), value);
        errors.one_of(&here.field("protocol"), protocol, PROTOCOL);
        if port.get("targetPort").is_some() {
            probe::port(errors, &here.field("targetPort"), &port["targetPort"]);
        }
        if let Some(protocol) = port.get("appProtocol").and_then(Value::as_str) {
            errors.faults(&here.field("appProtocol"), protocol, qualified_name(protocol));
        }
    }
}

/// Node ports first, then the Service's own, as upstream tells them.
fn port_conflicts(errors: &mut Errors, path: &Path<'_>, ports: &[Value], kind: &str) {
    let (mut taken, mut node_ports) = (HashSet::new(), HashSet::new());
    for (at, port) in ports.iter().enumerate() {
        let (here, protocol) = (path.index(at), text(port, "protocol"));
        let Some(node_port) = number(port, "nodePort").filter(|n| *n != 0) else { continue };
        let path = here.field("nodePort");
        if kind == "ClusterIP" || kind == "ExternalName" {
            let why = format!("may not be used when `type` is '{kind}'");
            errors.forbidden(&path, &why);
        } else if !node_ports.insert((protocol, node_port)) {
            errors.duplicate(&path, node_port);
        } else {
            port_range(errors, &path, node_port);
        }
    }
    for (at, port) in ports.iter().enumerate() {
        let (value, protocol) = (number(port, "port").unwrap_or(0), text(port, "protocol"));
        if !taken.insert((protocol, value)) {
            errors.duplicate(&path.index(at), json!({"port": value, "protocol": protocol}));
        }
    }
}

/// `clusterIP`, `clusterIPs`, `ipFamilies` and `ipFamilyPolicy`, as far as they can be judged
/// without knowing the cluster. Those of an ExternalName are told elsewhere.
fn cluster_ips(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let (ip_path, families_path) = (path.field("clusterIPs"), path.field("ipFamilies"));
    let (all, first) = (list(spec, "clusterIPs"), text(spec, "clusterIP"));
    let ips: Vec<&str> = all.iter().filter_map(Value::as_str).collect();
    match (first, ips.first()) {
        ("", Some(_)) => {
            errors.invalid(
                &ip_path,
                all.to_vec(),
                "must be empty when `clusterIP` is not specified",
            );
        }
        ("", None) => {}
        (_, None) => errors.required(&ip_path, ""),
        (one, Some(other)) if one != *other => {
            errors.invalid(&ip_path, all.to_vec(), "first value must match `clusterIP`");
        }
        _ => {}
    }
    let mut families = HashSet::new();
    for (at, family) in list(spec, "ipFamilies").iter().filter_map(Value::as_str).enumerate() {
        errors.one_of(&families_path.index(at), family, &["IPv4", "IPv6"]);
        if !families.insert(family) {
            errors.duplicate(&families_path.index(at), family);
        }
    }
    errors.one_of_if_said(path, spec, "ipFamilyPolicy", IP_FAMILY_POLICY);
    let mut broken = false;
    for (at, address) in ips.iter().enumerate() {
        if at == 0 && *address == "None" {
            if ips.len() > 1 {
                broken = true;
                errors.invalid(&ip_path, all.to_vec(), "'None' must be the first and only value");
            }
            continue;
        }
        let faults = ip(address);
        broken |= !faults.is_empty();
        errors.faults(&ip_path.index(at), address, faults);
    }
    if ips.len() > 2 {
        errors.invalid(&ip_path, all.to_vec(), "may only hold up to 2 values");
    }
    // Of broken addresses the families cannot be told.
    if broken || ips.is_empty() {
        return;
    }
    if ips.len() > 1 && !is_dual_stack(&ips) {
        let why = "may specify no more than one IP for each IP family";
        errors.invalid(&ip_path, all.to_vec(), why);
    }
    let families = list(spec, "ipFamilies").iter().filter_map(Value::as_str);
    for (at, (address, family)) in ips.iter().zip(families).enumerate() {
        let other = matches!((family, address.contains(':')), ("IPv4", true) | ("IPv6", false));
        if other && *address != "None" {
            let why = format!("expected an {family} value as indicated by `ipFamilies[{at}]`");
            errors.invalid(&ip_path.index(at), *address, &why);
        }
    }
}

fn external_ips(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let path = path.field("externalIPs");
    for (at, address) in list(spec, "externalIPs").iter().filter_map(Value::as_str).enumerate() {
        errors.faults(&path.index(at), address, ip(address));
        non_special(errors, &path.index(at), address);
    }
}

/// From where a load balancer may be reached: a field, or an annotation of old.
fn source_ranges(errors: &mut Errors, path: &Path<'_>, service: &Value) {
    let spec = &service["spec"];
    let balanced = text(spec, "type") == "LoadBalancer";
    let why = "may only be used when `type` is 'LoadBalancer'";
    let ranges = list(spec, "loadBalancerSourceRanges");
    if !ranges.is_empty() {
        // Upstream writes this one with a capital.
        let path = path.field("LoadBalancerSourceRanges");
        if !balanced {
            errors.forbidden(&path, why);
        }
        for (at, range) in ranges.iter().filter_map(Value::as_str).enumerate() {
            errors.faults(&path.index(at), range.trim(), cidr(range.trim()));
        }
        return;
    }
    let annotations = &service["metadata"]["annotations"];
    let Some(ranges) = annotations.get(SOURCE_RANGES).and_then(Value::as_str) else { return };
    let root = Path::ROOT;
    let (metadata, annotations) = (root.field("metadata"), "annotations");
    let path = metadata.field(annotations);
    let path = path.key(SOURCE_RANGES);
    if !balanced {
        errors.forbidden(&path, why);
    }
    for range in ranges.trim().split(',').map(str::trim).filter(|_| !ranges.trim().is_empty()) {
        errors.faults(&path, range, cidr(range));
    }
}

fn affinity(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let affinity = text(spec, "sessionAffinity");
    errors.one_of(&path.field("sessionAffinity"), affinity, SESSION_AFFINITY);
    let (config, path) = (spec.get("sessionAffinityConfig"), path.field("sessionAffinityConfig"));
    if affinity == "None" && config.is_some() {
        errors.forbidden(&path, "must not be set when session affinity is None");
    }
    if affinity != "ClientIP" {
        return;
    }
    let missing = "when session affinity type is ClientIP";
    let Some(config) = config else { return errors.required(&path, missing) };
    let client_path = path.field("clientIP");
    let Some(client) = config.get("clientIP") else {
        return errors.required(&client_path, missing);
    };
    let path = client_path.field("timeoutSeconds");
    match number(client, "timeoutSeconds") {
        None => errors.required(&path, missing),
        Some(1..=86400) => {}
        Some(seconds) => {
            errors.invalid(&path, seconds, "must be greater than 0 and less than 86400");
        }
    }
}

/// What only a load balancer has.
fn load_balancer(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let why = "may only be used when `type` is 'LoadBalancer'";
    if text(spec, "type") != "LoadBalancer" {
        if spec.get("allocateLoadBalancerNodePorts").is_some() {
            errors.forbidden(&path.field("allocateLoadBalancerNodePorts"), why);
        }
        if spec.get("loadBalancerClass").is_some() {
            errors.forbidden(&path.field("loadBalancerClass"), why);
        }
    } else if let Some(class) = spec.get("loadBalancerClass").and_then(Value::as_str) {
        errors.faults(&path.field("loadBalancerClass"), class, qualified_name(class));
    }
}

fn health_check(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let Some(port) = number(spec, "healthCheckNodePort").filter(|port| *port != 0) else { return };
    let path = path.field("healthCheckNodePort");
    if has_health_check(spec) {
        port_range(errors, &path, port);
    } else {
        let why =
            "may only be set when `type` is 'LoadBalancer' and `externalTrafficPolicy` is 'Local'";
        errors.invalid(&path, port, why);
    }
}

/// Whether load balancers ask each node if it has endpoints.
pub(crate) fn has_health_check(spec: &Value) -> bool {
    text(spec, "type") == "LoadBalancer" && text(spec, "externalTrafficPolicy") == "Local"
}

fn policies(errors: &mut Errors, path: &Path<'_>, spec: &Value, kind: &str) {
    let (external, external_path) =
        (text(spec, "externalTrafficPolicy"), path.field("externalTrafficPolicy"));
    let external_ips = !list(spec, "externalIPs").is_empty();
    let exposed =
        matches!(kind, "NodePort" | "LoadBalancer") || (kind == "ClusterIP" && external_ips);
    match external {
        "" => {}
        _ if !exposed => {
            let why = "may only be set for externally-accessible services";
            errors.invalid(&external_path, external, why);
        }
        external => errors.one_of(&external_path, external, TRAFFIC_POLICY),
    }
    health_check(errors, path, spec);
    errors.one_of_if_said(path, spec, "internalTrafficPolicy", TRAFFIC_POLICY);
    let distributions = ["PreferClose", "PreferSameZone", "PreferSameNode"];
    errors.one_of_if_said(path, spec, "trafficDistribution", &distributions);
}

pub(crate) fn validate_status(new: &Value, _old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let path = root.field("status");
    let path = path.field("loadBalancer");
    let balancer = &new["status"]["loadBalancer"];
    if text(&new["spec"], "type") != "LoadBalancer" && !list(balancer, "ingress").is_empty() {
        let why = "may only be used when `spec.type` is 'LoadBalancer'";
        errors.forbidden(&path.field("ingress"), why);
    } else {
        addresses::load_balancer(&mut errors, &path, balancer);
    }
    errors.into_vec()
}

/// The cluster's addresses and their families stay as long as the service has them.
pub(crate) fn validate_change(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let path = root.field("spec");
    let (new, old) = (&new["spec"], &old["spec"]);
    if [new, old].iter().any(|spec| text(spec, "type") == "ExternalName") {
        return Vec::new();
    }
    let headless = [new, old].map(|spec| text(spec, "clusterIP") == "None");
    if headless != [true, true] {
        kept(&mut errors, &path, "clusterIPs", new, old);
    }
    if headless == [false, false] {
        kept(&mut errors, &path, "ipFamilies", new, old);
    }
    let class = |spec: &Value| spec.get("loadBalancerClass").cloned();
    let balanced = |spec: &Value| text(spec, "type") == "LoadBalancer";
    if balanced(old) && balanced(new) && class(new) != class(old) {
        let why = "may not change once set";
        let shown = class(new).unwrap_or(Value::Null);
        errors.invalid(&path.field("loadBalancerClass"), shown, why);
    }
    let health_check = |spec: &Value| number(spec, "healthCheckNodePort").unwrap_or(0);
    if has_health_check(old)
        && has_health_check(new)
        && health_check(old) != 0
        && health_check(new) != health_check(old)
    {
        errors.forbidden(&path.field("healthCheckNodePort"), "field is immutable");
    }
    errors.into_vec()
}

/// The first of a list stays; a second may come, and go if the policy says so.
fn kept(errors: &mut Errors, path: &Path<'_>, key: &str, new: &Value, old: &Value) {
    let (after, before) = (list(new, key), list(old, key));
    let here = path.field(key);
    let changed = before.iter().zip(after).enumerate().find(|(_, (old, new))| old != new);
    if let Some((at, _)) = changed {
        errors.invalid(&here.index(at), after.to_vec(), "may not change once set");
    } else if after.is_empty() && !before.is_empty() {
        let what = if key == "clusterIPs" { "clusterIP" } else { "ipFamily" };
        let why = format!("primary {what} can not be unset");
        errors.invalid(&here.index(0), after.to_vec(), &why);
    } else if after.len() < before.len() && text(new, "ipFamilyPolicy") != "SingleStack" {
        let what = if key == "clusterIPs" { "cluster IP" } else { "IP family" };
        let why = format!("must be 'SingleStack' to release the secondary {what}");
        errors.invalid(&path.field("ipFamilyPolicy"), text(new, "ipFamilyPolicy"), &why);
    }
}
