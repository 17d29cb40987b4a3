//! The containers of a pod or of a template.

use serde_json::Value;
use skiff_kinds::gojson;
use skiff_proto::Quantity;
use skiff_proto::value::{number, texts};

use super::page::{Page, date, list, or, shown};
use crate::fields::text;

/// `pod`: of which variables may speak; a template has none.
pub fn containers(
    page: &mut Page,
    title: &str,
    containers: &Value,
    statuses: &Value,
    pod: Option<&Value>,
) {
    let none = if list(containers).next().is_none() { " <none>" } else { "" };
    page.line(0, &format!("{title}:{none}"));
    // Below a template's title, names stand one column to the right.
    let indent = if title.starts_with(' ') { " " } else { "" };
    for container in list(containers) {
        let name = text(container, &["name"]);
        let status = list(statuses).find(|status| status["name"] == *name);
        page.section(1, &format!("{indent}{name}"));
        basics(page, container, status);
        for (title, key) in [("Command", "command"), ("Args", "args")] {
            let words = texts(&container[key]);
            if !words.is_empty() {
                page.section(2, title);
                words.iter().flat_map(|word| word.split('\n')).for_each(|line| page.line(3, line));
            }
        }
        if let Some(status) = status {
            run(page, status);
        }
        resources(page, 2, &container["resources"]);
        for (title, key) in [
            ("Liveness", "livenessProbe"),
            ("Readiness", "readinessProbe"),
            ("Startup", "startupProbe"),
        ] {
            if container[key].is_object() {
                page.field(2, title, probe(&container[key]));
            }
        }
        environment(page, container, pod);
        mounts(page, container);
    }
}

fn basics(page: &mut Page, container: &Value, status: Option<&Value>) {
    let told = |key: &str| status.map(|status| text(status, &[key]));
    if let Some(id) = told("containerID") {
        page.field(2, "Container ID", id);
    }
    page.field(2, "Image", text(container, &["image"]));
    if let Some(id) = told("imageID") {
        page.field(2, "Image ID", id);
    }
    for (title, key) in [("Port", "containerPort"), ("Host Port", "hostPort")] {
        let one = |port: &Value| {
            let shown = format!("{}/{}", number(&port[key]), text(port, &["protocol"]));
            match text(port, &["name"]) {
                "" => shown,
                name => format!("{shown} ({name})"),
            }
        };
        let ports: Vec<String> = list(&container["ports"]).map(one).collect();
        match ports.len() {
            0 | 1 => page.field_or_none(2, title, ports.join("")),
            _ => page.field(2, &format!("{title}s"), ports.join(", ")),
        }
    }
    let seccomp = text(container, &["securityContext", "seccompProfile", "type"]);
    if !seccomp.is_empty() {
        page.field(2, "SeccompProfile", seccomp);
    }
}

fn run(page: &mut Page, status: &Value) {
    state(page, "State", &status["state"]);
    if status["lastState"]["terminated"].is_object() {
        state(page, "Last State", &status["lastState"]);
    }
    page.field(2, "Ready", if status["ready"] == true { "True" } else { "False" });
    page.field(2, "Restart Count", number(&status["restartCount"]).to_string());
}

fn state(page: &mut Page, title: &str, state: &Value) {
    let (running, ended) = (&state["running"], &state["terminated"]);
    if running.is_object() {
        page.field(2, title, "Running");
        return page.field(3, "Started", date(text(running, &["startedAt"])));
    }
    let (name, detail) = match ended.is_object() {
        true => ("Terminated", ended),
        false => ("Waiting", &state["waiting"]),
    };
    page.field(2, title, name);
    for (key, field) in [("Reason", "reason"), ("Message", "message")] {
        let told = text(detail, &[field]);
        if !told.is_empty() && (field == "reason" || ended.is_object()) {
            page.field(3, key, told);
        }
    }
    if ended.is_object() {
        page.field(3, "Exit Code", number(&ended["exitCode"]).to_string());
        if number(&ended["signal"]) > 0 {
            page.field(3, "Signal", number(&ended["signal"]).to_string());
        }
        page.field(3, "Started", date(text(ended, &["startedAt"])));
        page.field(3, "Finished", date(text(ended, &["finishedAt"])));
    }
}

pub fn resources(page: &mut Page, depth: usize, resources: &Value) {
    for (title, key) in [("Limits", "limits"), ("Requests", "requests")] {
        let Some(amounts) = resources[key].as_object().filter(|all| !all.is_empty()) else {
            continue;
        };
        page.section(depth, title);
        for (name, amount) in amounts {
            page.field(depth + 1, name, quantity(amount));
        }
    }
}

pub fn quantity(amount: &Value) -> String {
    let amount = shown(amount);
    gojson::quantity(&amount).unwrap_or(amount)
}

pub fn probe(probe: &Value) -> String {
    let field = |key: &str| number(&probe[key]);
    let attributes = format!(
        "delay={}s timeout={}s period={}s successThreshold={} failureThreshold={}",
        field("initialDelaySeconds"),
        field("timeoutSeconds"),
        field("periodSeconds"),
        field("successThreshold"),
        field("failureThreshold")
    );
    let (get, tcp, grpc) = (&probe["httpGet"], &probe["tcpSocket"], &probe["grpc"]);
    let how = if probe["exec"].is_object() {
        format!("exec [{}]", texts(&probe["exec"]["command"]).join(" "))
    } else if get.is_object() {
        let host = match text(get, &["host"]) {
            host if host.contains(':') => format!("[{host}]"),
            host => host.to_owned(),
        };
        let scheme = text(get, &["scheme"]).to_lowercase();
        format!("http-get {scheme}://{host}:{}{}", shown(&get["port"]), text(get, &["path"]))
    } else if tcp.is_object() {
        format!("tcp-socket {}:{}", text(tcp, &["host"]), shown(&tcp["port"]))
    } else if grpc.is_object() {
        format!("grpc <pod>:{} {}", number(&grpc["port"]), text(grpc, &["service"]))
    } else {
        "unknown".to_owned()
    };
    format!("{how} {attributes}")
}

fn environment(page: &mut Page, container: &Value, pod: Option<&Value>) {
    if list(&container["envFrom"]).next().is_some() {
        page.section(2, "Environment Variables from");
    }
    for from in list(&container["envFrom"]) {
        let (kind, source) = match from["configMapRef"].is_object() {
            true => ("ConfigMap", &from["configMapRef"]),
            false => ("Secret", &from["secretRef"]),
        };
        let with = match text(from, &["prefix"]) {
            "" => String::new(),
            prefix => format!(" with prefix '{prefix}'"),
        };
        let optional = source["optional"] == true;
        let name = text(source, &["name"]);
        page.line(3, &format!("{name}\t{kind}{with}\tOptional: {optional}"));
    }
    if list(&container["env"]).next().is_none() {
        return page.field(2, "Environment", "<none>");
    }
    page.section(2, "Environment");
    for variable in list(&container["env"]) {
        let (name, from) = (text(variable, &["name"]), &variable["valueFrom"]);
        if from.is_object() {
            page.field(3, name, source(container, from, pod));
            continue;
        }
        let mut lines = text(variable, &["value"]).split('\n');
        page.field(3, name, lines.next().unwrap_or_default());
        lines.for_each(|line| page.line(3, &format!("\t{line}")));
    }
}

fn source(container: &Value, from: &Value, pod: Option<&Value>) -> String {
    for (field, place) in [("secretKeyRef", "in secret"), ("configMapKeyRef", "of config map")] {
        let of = &from[field];
        if of.is_object() {
            let (key, name) = (text(of, &["key"]), text(of, &["name"]));
            let optional = of["optional"] == true;
            return format!("<set to the key '{key}' {place} '{name}'>\tOptional: {optional}");
        }
    }
    let field = &from["fieldRef"];
    if field.is_object() {
        let path = text(field, &["fieldPath"]);
        let value = pod.map(|pod| value(pod, path)).unwrap_or_default();
        return format!("{value} ({}:{path})", text(field, &["apiVersion"]));
    }
    let resource = &from["resourceFieldRef"];
    format!("{} ({})", amount(container, resource), text(resource, &["resource"]))
}

/// kubectl knows a pod's name and namespace; other fields have no value there.
fn value(pod: &Value, path: &str) -> String {
    match path {
        "metadata.name" | "metadata.namespace" => {
            text(pod, &path.split('.').collect::<Vec<_>>()).to_owned()
        }
        _ => String::new(),
    }
}

/// `limits.memory` in units of the divisor, a part of one as a whole one.
fn amount(container: &Value, from: &Value) -> String {
    let name = text(from, &["resource"]);
    let parsed = |value: &Value| Quantity::parse(&shown(value)).filter(|amount| !amount.is_zero());
    let amount =
        name.split_once('.').and_then(|(list, name)| parsed(&container["resources"][list][name]));
    let one = Quantity::from_value(1).nanos();
    let divisor = parsed(&from["divisor"]).map_or(one, |divisor| divisor.nanos());
    match amount.map_or(0, |amount| amount.nanos().saturating_add(divisor - 1) / divisor) {
        0 if matches!(name, "limits.cpu" | "limits.memory") => "node allocatable".to_owned(),
        number => number.to_string(),
    }
}

fn mounts(page: &mut Page, container: &Value) {
    let mut mounts: Vec<&Value> = list(&container["volumeMounts"]).collect();
    mounts.sort_by_key(|mount| text(mount, &["mountPath"]));
    match mounts.is_empty() {
        true => page.field(2, "Mounts", "<none>"),
        false => page.section(2, "Mounts"),
    }
    for mount in mounts {
        let mode = if mount["readOnly"] == true { "ro" } else { "rw" };
        let part = match text(mount, &["subPath"]) {
            "" => String::new(),
            path => format!(",path={path:?}"),
        };
        let (path, name) = (text(mount, &["mountPath"]), text(mount, &["name"]));
        page.line(3, &format!("{path} from {name} ({mode}{part})"));
    }
    if list(&container["volumeDevices"]).next().is_some() {
        page.section(2, "Devices");
    }
    for device in list(&container["volumeDevices"]) {
        let path = or(text(device, &["devicePath"]), "<none>");
        page.line(3, &format!("{path} from {}", text(device, &["name"])));
    }
}
