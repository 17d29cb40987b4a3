//! What a namespace may use.

use std::collections::BTreeSet;

use serde_json::Value;
use skiff_proto::value::texts;

use super::Related;
use super::containers::quantity;
use super::page::{Page, date, dress, list, name};
use crate::fields::text;

pub fn namespace(page: &mut Page, object: &Value, related: &Related) {
    page.field(0, "Name", text(object, &["metadata", "name"]));
    dress(page, object);
    page.field(0, "Status", text(object, &["status", "phase"]));
    let row = |one: &Value| {
        let field = |key: &str| text(one, &[key]).to_owned();
        let time = date(text(one, &["lastTransitionTime"]));
        vec![field("type"), field("status"), time, field("reason"), field("message")]
    };
    let conditions: Vec<_> = list(&object["status"]["conditions"]).map(row).collect();
    if !conditions.is_empty() {
        page.section(0, "Conditions");
        let header = ["Type", "Status", "LastTransitionTime", "Reason", "Message"];
        page.table(1, &header, &conditions);
    }
    page.line(0, "");
    match related.quotas.is_empty() {
        true => page.line(0, "No resource quota."),
        false => page.line(0, "Resource Quotas"),
    }
    for quota in &related.quotas {
        page.field(1, "Name", text(quota, &["metadata", "name"]));
        scopes(page, 1, "* ", quota);
        page.line(1, "Resource\tUsed\tHard\n  --------\t---\t---");
        used(page, 1, quota);
    }
    page.line(0, "");
    if related.limits.is_empty() {
        return page.line(0, "No LimitRange resource.");
    }
    page.line(0, "Resource Limits");
    limits(page, " ", &related.limits);
}

pub fn quota(page: &mut Page, object: &Value) {
    name(page, object);
    scopes(page, 0, " * ", object);
    page.table(0, &["Resource", "Used", "Hard"], &[]);
    used(page, 0, object);
}

fn used(page: &mut Page, depth: usize, quota: &Value) {
    let status = &quota["status"];
    for (name, hard) in status["hard"].as_object().into_iter().flatten() {
        let used = match &status["used"][name] {
            Value::Null => "0".to_owned(),
            used => quantity(used),
        };
        page.line(depth, &format!("{name}\t{used}\t{}", quantity(hard)));
    }
}

fn scopes(page: &mut Page, depth: usize, mark: &str, quota: &Value) {
    let mut scopes = texts(&quota["spec"]["scopes"]);
    if scopes.is_empty() {
        return;
    }
    scopes.sort_unstable();
    page.field(depth, "Scopes", scopes.join(", "));
    scopes.iter().filter_map(|scope| help(scope)).for_each(|help| {
        page.line(depth, &format!("{mark}{help}"));
    });
}

fn help(scope: &str) -> Option<&'static str> {
    Some(match scope {
        "Terminating" => "Counts only pods that set spec.activeDeadlineSeconds.",
        "NotTerminating" => "Counts only pods that do not set spec.activeDeadlineSeconds.",
        "BestEffort" => "Counts only pods in the BestEffort QoS class.",
        "NotBestEffort" => "Counts only pods in the Burstable or Guaranteed QoS class.",
        _ => return None,
    })
}

pub fn limit_range(page: &mut Page, object: &Value) {
    name(page, object);
    limits(page, "", std::slice::from_ref(object));
}

fn limits(page: &mut Page, space: &str, ranges: &[Value]) {
    const FIELDS: [&str; 5] = ["min", "max", "defaultRequest", "default", "maxLimitRequestRatio"];
    let header = [
        "Type",
        "Resource",
        "Min",
        "Max",
        "Default Request",
        "Default Limit",
        "Max Limit/Request Ratio",
    ];
    let dashes: Vec<String> = header.iter().map(|name| "-".repeat(name.len())).collect();
    page.line(0, &format!("{space}{}\n{space}{}", header.join("\t"), dashes.join("\t")));
    for limit in ranges.iter().flat_map(|range| list(&range["spec"]["limits"])) {
        let names = FIELDS.iter().filter_map(|field| limit[*field].as_object());
        let names: BTreeSet<&String> = names.flat_map(|amounts| amounts.keys()).collect();
        for name in names {
            let amount = |field: &str| match &limit[field][name] {
                Value::Null => "-".to_owned(),
                amount => quantity(amount),
            };
            let (kind, amounts) = (text(limit, &["type"]), FIELDS.map(amount).join("\t"));
            page.line(0, &format!("{space}{kind}\t{name}\t{amounts}"));
        }
    }
}
