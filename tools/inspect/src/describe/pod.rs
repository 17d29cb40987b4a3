//! Pods, and the templates that they are made from.

use std::time::SystemTime;

use serde_json::Value;
use skiff_kinds::columns::since;
use skiff_proto::model::is_terminal_phase;
use skiff_proto::value::number;
use skiff_proto::{LabelSelector, Model};

use super::containers::{containers, resources};
use super::page::{Page, controller, date, dress, list, name};
use super::volumes::volumes;
use crate::fields::text;

pub fn describe(page: &mut Page, pod: &Value, now: SystemTime) {
    let (spec, status) = (&pod["spec"], &pod["status"]);
    name(page, pod);
    if let Some(priority) = spec["priority"].as_i64() {
        page.field(0, "Priority", priority.to_string());
    }
    for (title, key) in [
        ("Priority Class Name", "priorityClassName"),
        ("Runtime Class Name", "runtimeClassName"),
        ("Service Account", "serviceAccountName"),
    ] {
        given(page, title, text(spec, &[key]));
    }
    match text(spec, &["nodeName"]) {
        "" => page.field(0, "Node", "<none>"),
        node => page.field(0, "Node", format!("{node}/{}", text(status, &["hostIP"]))),
    }
    if let Some(time) = status["startTime"].as_str() {
        page.field(0, "Start Time", date(time));
    }
    dress(page, pod);
    let phase = text(status, &["phase"]);
    match text(pod, &["metadata", "deletionTimestamp"]) {
        end if !end.is_empty() && !is_terminal_phase(phase) => {
            page.field(0, "Status", format!("Terminating (lasts {})", since(end, now)));
            let grace = number(&pod["metadata"]["deletionGracePeriodSeconds"]);
            page.field(0, "Termination Grace Period", format!("{grace}s"));
        }
        _ => page.field(0, "Status", phase),
    }
    given(page, "Reason", text(status, &["reason"]));
    given(page, "Message", text(status, &["message"]));
    given(page, "SeccompProfile", text(spec, &["securityContext", "seccompProfile", "type"]));
    page.field(0, "IP", text(status, &["podIP"]));
    match list(&status["podIPs"]).next() {
        None => page.field(0, "IPs", "<none>"),
        Some(_) => {
            page.section(0, "IPs");
            list(&status["podIPs"]).for_each(|ip| page.field(1, "IP", text(ip, &["ip"])));
        }
    }
    controller(page, pod);
    given(page, "NominatedNodeName", text(status, &["nominatedNodeName"]));
    if spec["resources"].is_object() {
        page.section(0, "Resources");
        resources(page, 1, &spec["resources"]);
    }
    for (title, field, statuses) in [
        ("Init Containers", "initContainers", "initContainerStatuses"),
        ("Containers", "containers", "containerStatuses"),
        ("Ephemeral Containers", "ephemeralContainers", "ephemeralContainerStatuses"),
    ] {
        if field == "containers" || list(&spec[field]).next().is_some() {
            containers(page, title, &spec[field], &status[statuses], Some(pod));
        }
    }
    gates(page, pod);
    volumes(page, "", &spec["volumes"]);
    page.field(0, "QoS Class", text(status, &["qosClass"]));
    page.pairs("Node-Selectors", &spec["nodeSelector"]);
    tolerations(page, "Tolerations", &spec["tolerations"]);
    spread(page, "", &spec["topologySpreadConstraints"]);
}

/// Only what is there.
fn given(page: &mut Page, key: &str, value: &str) {
    if !value.is_empty() {
        page.field(0, key, value);
    }
}

fn gates(page: &mut Page, pod: &Value) {
    let conditions = &pod["status"]["conditions"];
    if list(&pod["spec"]["readinessGates"]).next().is_some() {
        page.section(0, "Readiness Gates");
        page.line(1, "Type\tStatus");
        for gate in list(&pod["spec"]["readinessGates"]) {
            let kind = text(gate, &["conditionType"]);
            let found = list(conditions).find(|one| one["type"] == *kind);
            let status = found.map_or("<none>", |one| text(one, &["status"]));
            page.line(1, &format!("{kind} \t{status} "));
        }
    }
    if list(conditions).next().is_some() {
        page.section(0, "Conditions");
        page.line(1, "Type\tStatus");
        for one in list(conditions) {
            page.line(1, &format!("{} \t{} ", text(one, &["type"]), text(one, &["status"])));
        }
    }
}

pub fn template(page: &mut Page, template: &Value) {
    let (metadata, spec) = (&template["metadata"], &template["spec"]);
    page.section(0, "Pod Template");
    page.pairs("  Labels", &metadata["labels"]);
    if metadata["annotations"].as_object().is_some_and(|all| !all.is_empty()) {
        page.annotations("  Annotations", &metadata["annotations"]);
    }
    given(page, "  Service Account", text(spec, &["serviceAccountName"]));
    if list(&spec["initContainers"]).next().is_some() {
        containers(page, "  Init Containers", &spec["initContainers"], &Value::Null, None);
    }
    containers(page, "  Containers", &spec["containers"], &Value::Null, None);
    volumes(page, "  ", &spec["volumes"]);
    spread(page, "  ", &spec["topologySpreadConstraints"]);
    given(page, "  Priority Class Name", text(spec, &["priorityClassName"]));
    page.pairs("  Node-Selectors", &spec["nodeSelector"]);
    tolerations(page, "  Tolerations", &spec["tolerations"]);
}

fn tolerations(page: &mut Page, title: &str, tolerations: &Value) {
    let mut sorted: Vec<&Value> = list(tolerations).collect();
    sorted.sort_by_key(|one| text(one, &["key"]));
    let one = |one: &Value| {
        let field = |key: &str| text(one, &[key]);
        let mut line = field("key").to_owned();
        for (mark, value) in [('=', field("value")), (':', field("effect"))] {
            if !value.is_empty() {
                line.push(mark);
                line.push_str(value);
            }
        }
        if field("operator") == "Exists" && field("value").is_empty() {
            line.push_str(if line.is_empty() { "op=Exists" } else { " op=Exists" });
        }
        if let Some(seconds) = one["tolerationSeconds"].as_i64() {
            line.push_str(&format!(" for {seconds}s"));
        }
        line
    };
    page.list(title, sorted.into_iter().map(one));
}

fn spread(page: &mut Page, space: &str, constraints: &Value) {
    let mut sorted: Vec<&Value> = list(constraints).collect();
    sorted.sort_by_key(|one| text(one, &["topologyKey"]));
    let one = |one: &Value| {
        let field = |key: &str| text(one, &[key]);
        let of = match &one["labelSelector"] {
            Value::Null => String::new(),
            chosen => format!(" for selector {}", selector(chosen)),
        };
        let (key, else_) = (field("topologyKey"), field("whenUnsatisfiable"));
        format!("{key}:{else_} when max skew {} is exceeded{of}", number(&one["maxSkew"]))
    };
    if !sorted.is_empty() {
        page.list(&format!("{space}Topology Spread Constraints"), sorted.into_iter().map(one));
    }
}

/// `a=b,c in (d,e)`; `<none>`: everything.
pub fn selector(selector: &Value) -> String {
    let parsed = LabelSelector::from_value(selector).unwrap_or_default();
    match parsed.compile().map(|selector| selector.to_string()) {
        Ok(text) if text.is_empty() => "<none>".to_owned(),
        Ok(text) => text,
        Err(_) => "<error>".to_owned(),
    }
}
