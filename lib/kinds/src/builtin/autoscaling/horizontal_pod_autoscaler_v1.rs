//! HorizontalPodAutoscalers of `autoscaling/v1`, which old clients and manifests have: one share of
//! the processors, and everything else in annotations. The store keeps `autoscaling/v2`.

use serde_json::{Map, Value, json};

use super::horizontal_pod_autoscaler::{self, rules};
use crate::builtin::shared::meta::OBJECT_META;
use crate::field_table::tables;
use crate::rules::{Conversion, Rules};
use crate::{Columns, DefaultRoles, Kind, lookup};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::Resource::new("autoscaling", "v1", "horizontalpodautoscalers"),
    kind: "HorizontalPodAutoscaler",
    singular: "horizontalpodautoscaler",
    short_names: &["hpa"],
    // Once is enough for `get all`.
    namespaced: true,
    subresources: &["status"],
    fields: &HORIZONTAL_POD_AUTOSCALER_V1,
    columns: &COLUMNS,
    defaults,
    rules: &RULES,
    default_roles: DefaultRoles::ViewReadsEditWrites,
    ..Kind::DEFAULT
};

static RULES: Rules = Rules {
    has_status: true,
    first_status: || json!({"currentReplicas": 0, "desiredReplicas": 0}),
    validate: |object| {
        let mut object = object.clone();
        to_v2(&mut object);
        rules::validate(&object)
    },
    validate_new: rules::validate_new,
    validate_change: rules::validate_change,
    conversion: Some(Conversion { to_stored: to_v2, from_stored: from_v2 }),
    ..Rules::DEFAULT
};

tables! {
    /// Adjusts a workload's replica count to its resource use or to other metrics.
    static HORIZONTAL_POD_AUTOSCALER_V1 = "HorizontalPodAutoscaler" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        2: object("spec", &SPEC_V1).or_empty(),
        3: object("status", &STATUS_V1).or_empty(),
    }

    // Each version has types of its own. Here a reference has one owner, in v2 each field has its own.
    /// Identifies an object in the same namespace.
    static REFERENCE_V1 = "CrossVersionObjectReference".atomic() {
        /// Kind of the object, such as Deployment.
        1: string("kind").required(),
        /// Name of the object.
        2: string("name").required(),
        /// API group and version of the object, such as apps/v1.
        3: string("apiVersion"),
    }

    /// The workload to scale, its replica bounds and its metric targets.
    static SPEC_V1 = "HorizontalPodAutoscalerSpec" {
        /// Workload to scale. Its kind must have a scale subresource.
        1: object("scaleTargetRef", &REFERENCE_V1).required(),
        /// Lowest replica count to scale to. Defaults to 1.
        2: int32("minReplicas").pointer().or_int(1),
        /// Highest replica count to scale to.
        3: int32("maxReplicas").required().or_int(0),
        /// Target for the pods' average CPU use, as a percentage of their requests.
        4: int32("targetCPUUtilizationPercentage").pointer(),
    }

    /// The latest measurements and decision of a HorizontalPodAutoscaler.
    static STATUS_V1 = "HorizontalPodAutoscalerStatus" {
        /// The metadata.generation that this status was computed from.
        1: int64("observedGeneration").pointer(),
        /// When the autoscaler last changed the replica count.
        2: time("lastScaleTime"),
        /// Replica count that the autoscaler last observed.
        3: int32("currentReplicas").required().or_int(0),
        /// Replica count that the autoscaler last computed.
        4: int32("desiredReplicas").required().or_int(0),
        /// The pods' average CPU use, as a percentage of their requests.
        5: int32("currentCPUUtilizationPercentage").pointer(),
    }
}

const METRICS: &str = "autoscaling.alpha.kubernetes.io/metrics";
const BEHAVIOR: &str = "autoscaling.alpha.kubernetes.io/behavior";
const CURRENT_METRICS: &str = "autoscaling.alpha.kubernetes.io/current-metrics";
const CONDITIONS: &str = "autoscaling.alpha.kubernetes.io/conditions";

/// A field of v1 and its place in v2.
type Pair = (&'static str, &'static str);

/// What is said of a metric, by its field.
const WANTED: [(&str, &[Pair]); 5] = [
    (
        "resource",
        &[
            ("name", "name"),
            ("targetAverageUtilization", "target.averageUtilization"),
            ("targetAverageValue", "target.averageValue"),
        ],
    ),
    (
        "containerResource",
        &[
            ("name", "name"),
            ("container", "container"),
            ("targetAverageUtilization", "target.averageUtilization"),
            ("targetAverageValue", "target.averageValue"),
        ],
    ),
    (
        "pods",
        &[
            ("metricName", "metric.name"),
            ("selector", "metric.selector"),
            ("targetAverageValue", "target.averageValue"),
        ],
    ),
    (
        "object",
        &[
            ("target", "describedObject"),
            ("metricName", "metric.name"),
            ("selector", "metric.selector"),
            ("targetValue", "target.value"),
            ("averageValue", "target.averageValue"),
        ],
    ),
    (
        "external",
        &[
            ("metricName", "metric.name"),
            ("metricSelector", "metric.selector"),
            ("targetValue", "target.value"),
            ("targetAverageValue", "target.averageValue"),
        ],
    ),
];
/// The same of what a metric is now.
const CURRENT: [(&str, &[Pair]); 5] = [
    (
        "resource",
        &[
            ("name", "name"),
            ("currentAverageUtilization", "current.averageUtilization"),
            ("currentAverageValue", "current.averageValue"),
        ],
    ),
    (
        "containerResource",
        &[
            ("name", "name"),
            ("container", "container"),
            ("currentAverageUtilization", "current.averageUtilization"),
            ("currentAverageValue", "current.averageValue"),
        ],
    ),
    (
        "pods",
        &[
            ("metricName", "metric.name"),
            ("selector", "metric.selector"),
            ("currentAverageValue", "current.averageValue"),
        ],
    ),
    (
        "object",
        &[
            ("target", "describedObject"),
            ("metricName", "metric.name"),
            ("selector", "metric.selector"),
            ("currentValue", "current.value"),
            ("averageValue", "current.averageValue"),
        ],
    ),
    (
        "external",
        &[
            ("metricName", "metric.name"),
            ("metricSelector", "metric.selector"),
            ("currentValue", "current.value"),
            ("currentAverageValue", "current.averageValue"),
        ],
    ),
];

/// As v1 shows what the store has.
fn from_v2(object: &mut Value) {
    object["apiVersion"] = "autoscaling/v1".into();
    let metrics = take(&mut object["spec"], "metrics");
    let (cpu, others): (Vec<Value>, Vec<Value>) =
        elements(metrics).into_iter().partition(|metric| cpu_share(metric, "target").is_some());
    if let Some(share) = cpu.first().and_then(|metric| cpu_share(metric, "target")) {
        object["spec"]["targetCPUUtilizationPercentage"] = share;
    }
    annotate(object, METRICS, renamed(&others, &WANTED, false));
    let behavior = take(&mut object["spec"], "behavior");
    annotate(object, BEHAVIOR, behavior.unwrap_or_default());
    if object.get("status").is_none() {
        return;
    }
    // Required in v1: generated clients, such as Python's, refuse a status without them.
    for count in ["currentReplicas", "desiredReplicas"] {
        if object["status"][count].is_null() {
            object["status"][count] = 0.into();
        }
    }
    let current = elements(take(&mut object["status"], "currentMetrics"));
    if let Some(share) = current.iter().find_map(|metric| cpu_share(metric, "current")) {
        object["status"]["currentCPUUtilizationPercentage"] = share;
    }
    annotate(object, CURRENT_METRICS, renamed(&current, &CURRENT, false));
    let conditions = take(&mut object["status"], "conditions");
    annotate(object, CONDITIONS, conditions.unwrap_or_default());
}

/// As the store keeps what v1 shows.
fn to_v2(object: &mut Value) {
    object["apiVersion"] = "autoscaling/v2".into();
    let mut metrics = renamed(&elements(said(object, METRICS)), &WANTED, true);
    if let Some(share) = take(&mut object["spec"], "targetCPUUtilizationPercentage") {
        let target = json!({"type": "Utilization", "averageUtilization": share});
        let cpu = json!({"type": "Resource", "resource": {"name": "cpu", "target": target}});
        if let Some(metrics) = metrics.as_array_mut() {
            metrics.push(cpu);
        }
    }
    put(&mut object["spec"], "metrics", metrics);
    let behavior = said(object, BEHAVIOR).unwrap_or_default();
    put(&mut object["spec"], "behavior", behavior);
    // v2 leaves this zero out.
    if object.pointer("/status/currentReplicas") == Some(&json!(0)) {
        take(&mut object["status"], "currentReplicas");
    }
    let mut current = renamed(&elements(said(object, CURRENT_METRICS)), &CURRENT, true);
    let conditions = said(object, CONDITIONS).unwrap_or_default();
    if object.get("status").is_some() {
        if let Some(percent) = take(&mut object["status"], "currentCPUUtilizationPercentage")
            && let Some(metrics) = current.as_array_mut()
        {
            set_current_cpu(metrics, percent);
        }
        put(&mut object["status"], "currentMetrics", current);
        put(&mut object["status"], "conditions", conditions);
    }
}

/// v2 has the CPU utilization only among its current metrics.
fn set_current_cpu(metrics: &mut Vec<Value>, percent: Value) {
    match metrics.iter_mut().find(|metric| cpu_share(metric, "current").is_some()) {
        Some(cpu) => cpu["resource"]["current"]["averageUtilization"] = percent,
        None => {
            let resource = json!({"name": "cpu", "current": {"averageUtilization": percent}});
            metrics.push(json!({"type": "Resource", "resource": resource}));
        }
    }
}

/// Without any metric it is the processor time.
fn defaults(object: &mut Value) {
    let annotations = &object["metadata"]["annotations"];
    let says_more = annotations.get(METRICS).is_some();
    let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) else { return };
    if !says_more {
        spec.entry("targetCPUUtilizationPercentage").or_insert_with(|| json!(80));
    }
}

/// The share of the processors that a metric of v2 is about, if it is.
fn cpu_share(metric: &Value, side: &str) -> Option<Value> {
    let resource = metric.get("resource").filter(|resource| resource["name"] == "cpu")?;
    resource.get(side)?.get("averageUtilization").cloned()
}

fn renamed(metrics: &[Value], fields: &[(&str, &[Pair])], to_v2: bool) -> Value {
    let one = |metric: &Value| {
        let mut new = json!({"type": metric["type"]});
        for (field, pairs) in fields {
            let Some(old) = metric.get(*field) else { continue };
            let mut said = json!({});
            for (v1, v2) in *pairs {
                let (from, to) = if to_v2 { (v1, v2) } else { (v2, v1) };
                if let Some(value) = lookup(old, from) {
                    let place = to.split('.').fold(&mut said, |place, key| &mut place[key]);
                    *place = value.clone();
                }
            }
            if let Some(target) = said.get_mut("target").filter(|_| to_v2) {
                target["type"] = type_of(target).into();
            }
            new[*field] = said;
        }
        new
    };
    metrics.iter().map(one).collect()
}

fn type_of(target: &Value) -> &'static str {
    if target.get("averageUtilization").is_some() {
        "Utilization"
    } else if target.get("averageValue").is_some() {
        "AverageValue"
    } else {
        "Value"
    }
}

/// What an annotation says, which then goes. Nobody has to write them, so one that is broken
/// says nothing.
fn said(object: &mut Value, annotation: &str) -> Option<Value> {
    let annotations = object["metadata"].get_mut("annotations")?;
    let text = take(annotations, annotation)?;
    if annotations.as_object().is_some_and(Map::is_empty) {
        take(&mut object["metadata"], "annotations");
    }
    serde_json::from_str(text.as_str()?).ok()
}

fn annotate(object: &mut Value, annotation: &str, value: Value) {
    if !is_nothing(&value) {
        object["metadata"]["annotations"][annotation] = value.to_string().into();
    }
}

fn elements(list: Option<Value>) -> Vec<Value> {
    match list {
        Some(Value::Array(elements)) => elements,
        _ => Vec::new(),
    }
}

fn take(from: &mut Value, key: &str) -> Option<Value> {
    from.as_object_mut()?.remove(key)
}

fn put(into: &mut Value, key: &str, value: Value) {
    if !is_nothing(&value) {
        into[key] = value;
    }
}

fn is_nothing(value: &Value) -> bool {
    value.is_null() || value.as_array().is_some_and(Vec::is_empty)
}

static COLUMNS: Columns = Columns {
    columns: horizontal_pod_autoscaler::COLUMNS.columns,
    cells: |object, now| {
        let mut object = object.clone();
        to_v2(&mut object);
        (horizontal_pod_autoscaler::COLUMNS.cells)(&object, now)
    },
};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_lost_on_the_way_there_and_back() {
        let cpu = json!({"type": "Resource", "resource": {"name": "cpu",
            "target": {"type": "Utilization", "averageUtilization": 50}}});
        let others = json!([
            {"type": "Resource", "resource": {"name": "memory",
                "target": {"type": "AverageValue", "averageValue": "1Gi"}}},
            {"type": "Object", "object": {"describedObject": {"kind": "Ingress", "name": "web"},
                "metric": {"name": "hits"}, "target": {"type": "Value", "value": "5"}}},
            {"type": "External", "external": {"metric": {"name": "queue", "selector": {}},
                "target": {"type": "AverageValue", "averageValue": "3"}}},
        ]);
        let mut metrics = others.as_array().expect("a list").clone();
        metrics.push(cpu);
        let current = json!([{"type": "Resource", "resource": {"name": "cpu",
            "current": {"averageUtilization": 20, "averageValue": "20m"}}}]);
        let v2 = json!({
            "apiVersion": "autoscaling/v2", "metadata": {"name": "web"},
            "spec": {"maxReplicas": 3, "metrics": metrics, "behavior": {"scaleDown": {}}},
            "status": {"desiredReplicas": 1, "currentMetrics": current,
                       "conditions": [{"type": "AbleToScale", "status": "True"}]}});
        let mut object = v2.clone();
        from_v2(&mut object);
        assert_eq!(
            (&object["spec"], &object["status"]),
            (
                &json!({"maxReplicas": 3, "targetCPUUtilizationPercentage": 50}),
                &json!({"currentReplicas": 0, "desiredReplicas": 1, "currentCPUUtilizationPercentage": 20})
            )
        );
        let metrics = object["metadata"]["annotations"][METRICS].as_str().expect("a text");
        let metrics: Value = serde_json::from_str(metrics).expect("JSON");
        assert_eq!(metrics[0]["resource"], json!({"name": "memory", "targetAverageValue": "1Gi"}));
        to_v2(&mut object);
        assert_eq!(object, v2);
    }
}
