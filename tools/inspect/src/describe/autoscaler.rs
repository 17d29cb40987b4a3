//! HorizontalPodAutoscalers: what is measured beside what is wanted, and what follows from it.

use serde_json::Value;
use skiff_proto::value::number;

use super::page::{Page, date, head, list};
use crate::fields::text;

pub fn autoscaler(page: &mut Page, object: &Value) {
    let (spec, status) = (&object["spec"], &object["status"]);
    let target = &spec["scaleTargetRef"];
    let kind = text(target, &["kind"]);
    head(page, object);
    let created = text(object, &["metadata", "creationTimestamp"]);
    page.field(0, "CreationTimestamp", date(created));
    page.field(0, "Reference", format!("{kind}/{}", text(target, &["name"])));
    page.field(0, "Metrics", "( current / target )");
    for (at, metric) in list(&spec["metrics"]).enumerate() {
        let current = &status["currentMetrics"][at];
        let (name, told) = self::metric(metric, current);
        page.field(1, &name, told);
    }
    let fewest = spec["minReplicas"].as_i64();
    page.field(0, "Min replicas", fewest.map_or("<unset>".to_owned(), |n| n.to_string()));
    page.field(0, "Max replicas", number(&spec["maxReplicas"]).to_string());
    if let Some(behavior) = spec["behavior"].as_object() {
        page.section(0, "Behavior");
        for (title, field) in [("Scale Up", "scaleUp"), ("Scale Down", "scaleDown")] {
            if let Some(rules) = behavior.get(field) {
                page.section(1, title);
                self::rules(page, rules);
            }
        }
    }
    let (now, wanted) = (&status["currentReplicas"], &status["desiredReplicas"]);
    let replicas = format!("{} current / {} desired", number(now), number(wanted));
    page.field(0, &format!("{kind} pods"), replicas);
    let row = |one: &Value| {
        ["type", "status", "reason", "message"].map(|key| text(one, &[key]).to_owned()).to_vec()
    };
    let conditions: Vec<_> = list(&status["conditions"]).map(row).collect();
    if !conditions.is_empty() {
        page.section(0, "Conditions");
        page.table(1, &["Type", "Status", "Reason", "Message"], &conditions);
    }
}

/// What a metric is called, and `CURRENT / TARGET`.
fn metric(metric: &Value, current: &Value) -> (String, String) {
    let field = match text(metric, &["type"]) {
        "Resource" => "resource",
        "ContainerResource" => "containerResource",
        "Pods" => "pods",
        "Object" => "object",
        "External" => "external",
        other => return (format!("<unknown metric type {other:?}>"), String::new()),
    };
    let (source, current) = (&metric[field], &current[field]["current"]);
    let name = match field {
        "resource" => format!("resource {} on pods", text(source, &["name"])),
        "containerResource" => {
            let container = text(source, &["container"]);
            format!("resource {} of container {container:?} on pods", text(source, &["name"]))
        }
        "pods" => format!("{:?} on pods", text(source, &["metric", "name"])),
        "object" => {
            let (metric, of) = (text(source, &["metric", "name"]), &source["describedObject"]);
            format!("{metric:?} on {}/{}", text(of, &["kind"]), text(of, &["name"]))
        }
        _ => format!("{:?}", text(source, &["metric", "name"])),
    };
    let target = &source["target"];
    let known = |value: &Value| value.as_str().unwrap_or("<unknown>").to_owned();
    if let Some(percent) = target["averageUtilization"].as_i64() {
        let now = match current["averageUtilization"].as_i64() {
            Some(now) => format!("{now}% ({})", known(&current["averageValue"])),
            None => "<unknown>".to_owned(),
        };
        return (format!("{name}  (as a percentage of request)"), format!("{now} / {percent}%"));
    }
    let (suffix, field) = match (field, target["averageValue"].is_string()) {
        ("object" | "external", true) => (" (target average value)", "averageValue"),
        ("object" | "external", false) => (" (target value)", "value"),
        _ => ("", "averageValue"),
    };
    (name + suffix, format!("{} / {}", known(&current[field]), known(&target[field])))
}

fn rules(page: &mut Page, rules: &Value) {
    if let Some(seconds) = rules["stabilizationWindowSeconds"].as_i64() {
        page.line(2, &format!("Stabilization Window: {seconds} seconds"));
    }
    if list(&rules["policies"]).next().is_none() {
        return;
    }
    let select = rules["selectPolicy"].as_str().unwrap_or("Max");
    page.line(2, &format!("Select Policy: {select}"));
    page.line(2, "Policies:");
    for policy in list(&rules["policies"]) {
        let (value, period) = (number(&policy["value"]), number(&policy["periodSeconds"]));
        let kind = text(policy, &["type"]);
        page.line(3, &format!("- Type: {kind}\tValue: {value}\tPeriod: {period} seconds"));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn what_is_measured_stands_beside_what_is_wanted() {
        let object = json!({
            "spec": {"scaleTargetRef": {"kind": "Deployment", "name": "web"}, "maxReplicas": 6,
                "metrics": [
                    {"type": "Resource", "resource": {"name": "cpu",
                        "target": {"type": "Utilization", "averageUtilization": 50}}},
                    {"type": "ContainerResource", "containerResource": {"name": "memory",
                        "container": "app", "target": {"type": "AverageValue", "averageValue": "1Gi"}}}],
                "behavior": {"scaleDown": {"stabilizationWindowSeconds": 60, "policies":
                    [{"type": "Pods", "value": 1, "periodSeconds": 15}]}}},
            "status": {"currentReplicas": 2, "desiredReplicas": 3, "currentMetrics": [
                {"type": "Resource", "resource": {"name": "cpu",
                    "current": {"averageUtilization": 75, "averageValue": "150m"}}}]}});
        let mut page = Page::default();
        autoscaler(&mut page, &object);
        let words = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
        let text = page.finish();
        for line in [
            "Reference:          Deployment/web",
            "Metrics:            ( current / target )",
            "  resource cpu on pods  (as a percentage of request):  75% (150m) / 50%",
            "  resource memory of container \"app\" on pods:          <unknown> / 1Gi",
            "Min replicas:  <unset>",
            "    Stabilization Window: 60 seconds",
            "      - Type: Pods  Value: 1  Period: 15 seconds",
            "Deployment pods:  2 current / 3 desired",
        ] {
            let found = text.lines().any(|known| words(known) == words(line));
            assert!(found, "{line}\nis not in\n{text}");
        }
    }
}
