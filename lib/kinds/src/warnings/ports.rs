//! Ports of a pod's containers: they share one address.

use std::collections::BTreeMap;

use serde_json::Value;

use super::pod::containers;
use crate::path::Path;
use crate::validation::{list, number, text};

struct Port<'a> {
    at: String,
    host_port: i64,
    host_ip: &'a str,
}

pub(super) fn warn(out: &mut Vec<String>, spec_path: &Path<'_>, spec: &Value) {
    let mut same: BTreeMap<(i64, &str), Vec<Port<'_>>> = BTreeMap::new();
    let mut names: BTreeMap<&str, String> = BTreeMap::new();
    // Upstream tells of all clashing numbers first.
    let mut of_names = Vec::new();
    for (list_name, at, container) in containers(spec) {
        let lists = spec_path.field(list_name);
        let own = lists.index(at);
        let ports = own.field("ports");
        for (at, port) in list(container, "ports").iter().enumerate() {
            let at = ports.index(at).to_string();
            let (name, protocol) = (text(port, "name"), text(port, "protocol"));
            let container_port = number(port, "containerPort").unwrap_or(0);
            let host_port = number(port, "hostPort").unwrap_or(0);
            let port = Port { at: at.clone(), host_port, host_ip: text(port, "hostIP") };
            if !port.host_ip.is_empty() && host_port == 0 {
                out.push(format!(
                    "{at}: hostIP set without hostPort: {{Name:{name} HostPort:0 ContainerPort:{container_port} Protocol:{protocol} HostIP:{}}}",
                    port.host_ip
                ));
            }
            let others = same.entry((container_port, protocol)).or_default();
            let clashes = others.iter().filter_map(|other| Some((clash(&port, other)?, other)));
            out.extend(clashes.map(|(how, other)| format!("{at}: {how} with {}", other.at)));
            others.push(port);
            match names.get(name) {
                _ if name.is_empty() => {}
                Some(first) => of_names.push(format!(
                    "{at}: duplicate port name {name:?} with {first}, services and probes that select ports by name will use {first}"
                )),
                None => drop(names.insert(name, at)),
            }
        }
    }
    out.append(&mut of_names);
}

/// What two definitions of one container port are to each other, if not simply two.
fn clash(one: &Port<'_>, other: &Port<'_>) -> Option<&'static str> {
    if (one.host_ip, one.host_port) == (other.host_ip, other.host_port) {
        Some("duplicate port definition")
    } else if one.host_port == 0 || other.host_port == 0 {
        Some("overlapping port definition")
    } else if one.host_port == other.host_port && one.host_ip.is_empty() != other.host_ip.is_empty()
    {
        Some("dangerously ambiguous port definition")
    } else {
        None
    }
}
