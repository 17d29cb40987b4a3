//! HorizontalPodAutoscalers: how many pods there are, by what they use.

pub(crate) mod fields;
pub(crate) mod rules;

use serde_json::{Value, json};
use skiff_proto::value::items;

use self::fields::HORIZONTAL_POD_AUTOSCALER;
use crate::columns::{Column, Columns, age, count, name};
use crate::rules::Rules;
use crate::validation::text;
use crate::{DefaultRoles, Kind};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::HORIZONTAL_POD_AUTOSCALERS,
    kind: "HorizontalPodAutoscaler",
    singular: "horizontalpodautoscaler",
    short_names: &["hpa"],
    categories: &["all"],
    namespaced: true,
    subresources: &["status"],
    fields: &HORIZONTAL_POD_AUTOSCALER,
    columns: &COLUMNS,
    defaults,
    rules: &RULES,
    default_roles: DefaultRoles::ViewReadsEditWrites,
    ..Kind::DEFAULT
};

static RULES: Rules = Rules {
    has_status: true,
    first_status: || json!({"desiredReplicas": 0}),
    validate: rules::validate,
    validate_new: rules::validate_new,
    validate_change: rules::validate_change,
    validate_status: rules::validate_status,
    ..Rules::DEFAULT
};

/// Without a metric it is the processor time, at four fifths of what the pods ask for. Of a
/// behavior that says something, the rest is filled in.
fn defaults(autoscaler: &mut Value) {
    let Some(spec) = autoscaler.get_mut("spec").and_then(Value::as_object_mut) else { return };
    if spec.get("metrics").and_then(Value::as_array).is_none_or(Vec::is_empty) {
        let target = json!({"type": "Utilization", "averageUtilization": 80});
        let metric = json!({"type": "Resource", "resource": {"name": "cpu", "target": target}});
        spec.insert("metrics".to_owned(), json!([metric]));
    }
    let Some(behavior) = spec.get_mut("behavior").and_then(Value::as_object_mut) else { return };
    let double = json!({"type": "Percent", "value": 100, "periodSeconds": 15});
    let four = json!({"type": "Pods", "value": 4, "periodSeconds": 15});
    let up =
        json!({"stabilizationWindowSeconds": 0, "selectPolicy": "Max", "policies": [four, double]});
    let down = json!({"selectPolicy": "Max", "policies": [double]});
    for (direction, rules) in [("scaleUp", up), ("scaleDown", down)] {
        let given = behavior.entry(direction).or_insert_with(|| json!({}));
        let Some(given) = given.as_object_mut() else { continue };
        for (key, rule) in rules.as_object().into_iter().flatten() {
            given.entry(key.as_str()).or_insert_with(|| rule.clone());
        }
    }
}

/// More metrics are only counted.
const SHOWN: usize = 2;

pub(crate) static COLUMNS: Columns = Columns {
    columns: &[
        Column::NAME,
        Column::text("Reference", "Workload that is scaled."),
        Column::text("Targets", "Current value and target of each metric."),
        Column::text("MinPods", "Minimum replica count."),
        Column::text("MaxPods", "Maximum replica count."),
        Column::integer("Replicas", "Current number of pods."),
        Column::AGE,
    ],
    cells: |o, now| {
        let (spec, status) = (&o["spec"], &o["status"]);
        let target = &spec["scaleTargetRef"];
        let least = spec["minReplicas"].as_i64().map_or("<unset>".to_owned(), |n| n.to_string());
        vec![
            name(o),
            format!("{}/{}", text(target, "kind"), text(target, "name")).into(),
            targets(&spec["metrics"], &status["currentMetrics"]).into(),
            least.into(),
            count(&spec["maxReplicas"]).to_string().into(),
            count(&status["currentReplicas"]).into(),
            age(o, now),
        ]
    },
};

fn targets(metrics: &Value, statuses: &Value) -> String {
    let all: Vec<String> = items(metrics)
        .iter()
        .enumerate()
        .map(|(at, metric)| target(metric, &statuses[at]))
        .collect();
    match all.len() {
        0 => "<none>".to_owned(),
        n if n > SHOWN => format!("{} + {} more...", all[..SHOWN].join(", "), n - SHOWN),
        _ => all.join(", "),
    }
}

/// `cpu: 40%/80%`
fn target(metric: &Value, status: &Value) -> String {
    let field = match text(metric, "type") {
        "Resource" => "resource",
        "ContainerResource" => "containerResource",
        "Pods" => "pods",
        "Object" => "object",
        "External" => "external",
        _ => return "<unknown type>".to_owned(),
    };
    let (source, current) = (&metric[field], &status[field]["current"]);
    let wanted = &source["target"];
    let told = |value: &Value, unit: &str| match value {
        Value::Null => "<unknown>".to_owned(),
        Value::String(text) => format!("{text}{unit}"),
        number => format!("{number}{unit}"),
    };
    let value = if wanted.get("averageValue").is_some() {
        let average = if matches!(field, "object" | "external") { " (avg)" } else { "" };
        let now = told(&current["averageValue"], "");
        format!("{now}/{}{average}", told(&wanted["averageValue"], ""))
    } else if field == "resource" || field == "containerResource" {
        let now = told(&current["averageUtilization"], "%");
        let wanted = match &wanted["averageUtilization"] {
            Value::Null => "<auto>".to_owned(),
            share => format!("{share}%"),
        };
        format!("{now}/{wanted}")
    } else {
        format!("{}/{}", told(&current["value"], ""), told(&wanted["value"], ""))
    };
    match field {
        "resource" | "containerResource" => format!("{}: {value}", text(source, "name")),
        _ => value,
    }
}
