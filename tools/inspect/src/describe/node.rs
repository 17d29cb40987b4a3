//! Nodes, with their pods and what these ask for.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use serde_json::Value;
use skiff_kinds::columns::since;
use skiff_proto::Quantity;
use skiff_proto::value::texts;

use super::Related;
use super::containers::quantity;
use super::page::{Page, date, dress, list, shown};
use crate::fields::{has_ended, text};

const ROLE: &str = "node-role.kubernetes.io/";
/// What every node has, in kubectl's order.
const STANDARD: [&str; 3] = ["cpu", "memory", "ephemeral-storage"];

type Amounts = BTreeMap<String, Quantity>;

pub fn describe(page: &mut Page, node: &Value, related: &Related, now: SystemTime) {
    let (spec, status) = (&node["spec"], &node["status"]);
    page.field(0, "Name", text(node, &["metadata", "name"]));
    page.field_or_none(0, "Roles", roles(&node["metadata"]["labels"]));
    dress(page, node);
    let created = text(node, &["metadata", "creationTimestamp"]);
    page.field(0, "CreationTimestamp", date(created));
    let mut taints: Vec<&Value> = list(&spec["taints"]).collect();
    taints.sort_by_key(|taint| (text(taint, &["effect"]), text(taint, &["key"])));
    page.list("Taints", taints.into_iter().map(taint));
    page.field(0, "Unschedulable", (spec["unschedulable"] == true).to_string());
    if let Some(lease) = &related.lease {
        page.section(0, "Lease");
        let told = |key: &str| lease["spec"][key].as_str();
        page.field(1, "HolderIdentity", told("holderIdentity").unwrap_or("<unset>"));
        for (title, key) in [("AcquireTime", "acquireTime"), ("RenewTime", "renewTime")] {
            page.field(1, title, told(key).map_or("<unset>".to_owned(), date));
        }
    }
    conditions(page, &status["conditions"]);
    page.section(0, "Addresses");
    for address in list(&status["addresses"]) {
        page.field(1, text(address, &["type"]), text(address, &["address"]));
    }
    for (title, key) in [("Capacity", "capacity"), ("Allocatable", "allocatable")] {
        if let Some(amounts) = status[key].as_object().filter(|amounts| !amounts.is_empty()) {
            page.section(0, title);
            amounts.iter().for_each(|(name, amount)| page.field(1, name, quantity(amount)));
        }
    }
    system(page, &status["nodeInfo"]);
    for (title, told) in [
        ("PodCIDR", text(spec, &["podCIDR"]).to_owned()),
        ("PodCIDRs", texts(&spec["podCIDRs"]).join(",")),
        ("ProviderID", text(spec, &["providerID"]).to_owned()),
    ] {
        if !told.is_empty() {
            page.field(0, title, told);
        }
    }
    let running = |pod: &&Value| !has_ended(pod);
    let pods: Vec<&Value> = related.pods.iter().filter(running).collect();
    match related.refused {
        Some(_) => page.field(0, "Pods", "not authorized"),
        None => self::pods(page, status, &pods, now),
    }
}

fn roles(labels: &Value) -> String {
    let labels = labels.as_object().into_iter().flatten();
    let role = |(key, value): (&String, &Value)| match key.strip_prefix(ROLE) {
        Some(role) => Some(role.to_owned()),
        None if key == "kubernetes.io/role" => Some(shown(value)),
        None => None,
    };
    let roles: BTreeSet<String> = labels.filter_map(role).filter(|role| !role.is_empty()).collect();
    roles.into_iter().collect::<Vec<_>>().join(",")
}

fn taint(taint: &Value) -> String {
    let field = |key: &str| text(taint, &[key]);
    match (field("value"), field("effect")) {
        ("", "") => field("key").to_owned(),
        ("", effect) => format!("{}:{effect}", field("key")),
        (value, effect) => format!("{}={value}:{effect}", field("key")),
    }
}

fn conditions(page: &mut Page, conditions: &Value) {
    let row = |one: &Value| {
        let field = |key: &str| text(one, &[key]).to_owned();
        let time = |key: &str| date(text(one, &[key])) + " ";
        vec![
            field("type") + " ",
            field("status") + " ",
            time("lastHeartbeatTime"),
            time("lastTransitionTime"),
            field("reason") + " ",
            field("message"),
        ]
    };
    let rows: Vec<_> = list(conditions).map(row).collect();
    if !rows.is_empty() {
        page.section(0, "Conditions");
        let header =
            ["Type", "Status", "LastHeartbeatTime", "LastTransitionTime", "Reason", "Message"];
        page.table(1, &header, &rows);
    }
}

fn system(page: &mut Page, info: &Value) {
    page.section(0, "System Info");
    for (title, key) in [
        ("Machine ID", "machineID"),
        ("System UUID", "systemUUID"),
        ("Boot ID", "bootID"),
        ("Kernel Version", "kernelVersion"),
        ("OS Image", "osImage"),
        ("Operating System", "operatingSystem"),
        ("Architecture", "architecture"),
        ("Container Runtime Version", "containerRuntimeVersion"),
        ("Kubelet Version", "kubeletVersion"),
    ] {
        page.field(1, title, text(info, &[key]));
    }
}

fn pods(page: &mut Page, status: &Value, pods: &[&Value], now: SystemTime) {
    let there = if status["allocatable"].is_object() { "allocatable" } else { "capacity" };
    let there = amounts(&status[there]);
    page.field(0, "Non-terminated Pods", format!("({} in total)", pods.len()));
    page.line(
        1,
        "Namespace\tName\t\tCPU Requests\tCPU Limits\tMemory Requests\tMemory Limits\tAge",
    );
    page.line(
        1,
        "---------\t----\t\t------------\t----------\t---------------\t-------------\t---",
    );
    let (mut asked, mut most) = (Amounts::new(), Amounts::new());
    for pod in pods {
        let (requests, limits) = (of_pod(pod, "requests"), of_pod(pod, "limits"));
        let shares: Vec<String> = ["cpu", "memory"]
            .iter()
            .flat_map(|name| [share(&requests, &there, name), share(&limits, &there, name)])
            .collect();
        let field = |key: &str| text(pod, &["metadata", key]);
        let age = since(field("creationTimestamp"), now);
        let (namespace, name) = (field("namespace"), field("name"));
        page.line(1, &format!("{namespace}\t{name}\t\t{}\t{age}", shares.join("\t")));
        add(&mut asked, &requests);
        add(&mut most, &limits);
    }
    page.section(0, "Allocated resources");
    page.line(1, "(Total limits may be over 100 percent, i.e., overcommitted.)");
    page.table(1, &["Resource", "Requests", "Limits"], &[]);
    let is_huge = |name: &&String| name.starts_with("hugepages-");
    let others = there.keys().filter(|name| !STANDARD.contains(&name.as_str()) && *name != "pods");
    let (huge, own): (Vec<&String>, Vec<&String>) = others.partition(is_huge);
    for name in STANDARD.iter().copied().chain(huge.into_iter().map(String::as_str)) {
        let (asked, most) = (share(&asked, &there, name), share(&most, &there, name));
        page.line(1, &format!("{name}\t{asked}\t{most}"));
    }
    for name in own {
        let amount = |of: &Amounts| of.get(name).cloned().unwrap_or_default();
        page.line(1, &format!("{name}\t{}\t{}", amount(&asked), amount(&most)));
    }
}

fn amounts(map: &Value) -> Amounts {
    let amounts = map.as_object().into_iter().flatten();
    amounts
        .filter_map(|(name, amount)| Some((name.clone(), Quantity::parse(&shown(amount))?)))
        .collect()
}

fn add(to: &mut Amounts, more: &Amounts) {
    for (name, amount) in more {
        let now = to.entry(name.clone()).or_default();
        *now = now.plus(amount);
    }
}

/// What a pod has or may have at once. Containers that begin before the others count while they
/// run: alone, or, if they stay, from then on.
fn of_pod(pod: &Value, key: &str) -> Amounts {
    let spec = &pod["spec"];
    let of = |container: &Value| amounts(&container["resources"][key]);
    let (mut staying, mut peak) = (Amounts::new(), Amounts::new());
    for container in list(&spec["initContainers"]) {
        let mut with = staying.clone();
        add(&mut with, &of(container));
        for (name, amount) in &with {
            let now = peak.entry(name.clone()).or_default();
            *now = now.clone().max(amount.clone());
        }
        if container["restartPolicy"] == "Always" {
            staying = with;
        }
    }
    let mut total = staying;
    list(&spec["containers"]).for_each(|container| add(&mut total, &of(container)));
    for (name, amount) in peak {
        let now = total.entry(name).or_default();
        *now = now.clone().max(amount);
    }
    total.extend(of(spec));
    add(&mut total, &amounts(&spec["overhead"]));
    total
}

/// `500m (25%)`
fn share(of: &Amounts, there: &Amounts, name: &str) -> String {
    let amount = of.get(name).cloned().unwrap_or_default();
    let whole = there.get(name).map_or(0, Quantity::nanos);
    let percent = if whole == 0 { 0 } else { amount.nanos().saturating_mul(100) / whole };
    format!("{amount} ({percent}%)")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn what_a_pod_needs_at_once() {
        let container = |cpu: &str| json!({"resources": {"requests": {"cpu": cpu}}});
        let mut sidecar = container("100m");
        sidecar["restartPolicy"] = "Always".into();
        let pod = |init: Vec<Value>| {
            json!({"spec": {"initContainers": init, "containers": [container("1"), container("500m")],
                            "overhead": {"cpu": "10m"}}})
        };
        let cpu = |pod: Value| of_pod(&pod, "requests")["cpu"].to_string();
        assert_eq!(cpu(pod(vec![])), "1510m");
        assert_eq!(cpu(pod(vec![sidecar.clone()])), "1610m");
        assert_eq!(cpu(pod(vec![sidecar, container("2")])), "2110m");
    }
}
