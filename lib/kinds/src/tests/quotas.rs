//! Quotas, limits, classes and autoscalers: their defaults, and what upstream refuses in its words.

use serde_json::{Value, json};

use super::{kind, prepared};

/// The faults of a manifest, each with its field.
#[track_caller]
fn check(kind_name: &str, fields: Value, expected: &[&str]) {
    let (kind, mut manifest) = (kind(kind_name), fields);
    manifest["metadata"] = json!({"name": "x"});
    if kind.namespaced {
        manifest["metadata"]["namespace"] = "default".into();
    }
    let errors = kind.validate_create(&prepared(kind, &manifest));
    let faults: Vec<String> =
        errors.iter().map(|e| format!("{}: {}", e.field, e.message)).collect();
    assert_eq!(faults, expected, "{manifest}");
}

#[test]
fn quotas() {
    let quota = |hard: Value, scopes: Value| json!({"spec": {"hard": hard, "scopes": scopes}});
    let all = json!([]);
    check(
        "ResourceQuota",
        quota(
            json!({"pods": "5", "count/deployments.apps": "2", "requests.storage": "1Gi",
                   "fast.storageclass.storage.k8s.io/requests.storage": "1Gi"}),
            all.clone(),
        ),
        &[],
    );
    check(
        "ResourceQuota",
        quota(json!({"pods": "-1"}), all.clone()),
        &[r#"spec.hard[pods]: Invalid value: "-1": must be greater than or equal to 0"#],
    );
    check(
        "ResourceQuota",
        quota(json!({"pods": "500m"}), all),
        &[r#"spec.hard[pods]: Invalid value: "500m": must be an integer"#],
    );
    check(
        "ResourceQuota",
        quota(json!({"pods": "1"}), json!(["BestEffort", "NotBestEffort"])),
        &[r#"spec.scopes: Invalid value: ["BestEffort","NotBestEffort"]: conflicting scopes"#],
    );
    check(
        "ResourceQuota",
        quota(json!({"requests.cpu": "1"}), json!(["BestEffort"])),
        &[r#"spec.scopes: Invalid value: ["BestEffort"]: unsupported scope applied to resource"#],
    );
}

#[test]
fn limits() {
    let range = |limit: Value| json!({"spec": {"limits": [limit]}});
    let kind = kind("LimitRange");
    let manifest = range(json!({"type": "Container", "max": {"cpu": "1"}, "min": {"cpu": "100m"}}));
    let limit = &prepared(kind, &manifest)["spec"]["limits"][0];
    assert_eq!(
        (&limit["default"], &limit["defaultRequest"]),
        (&json!({"cpu": "1"}), &json!({"cpu": "1"})),
        "what may be is what is given"
    );
    check(
        "LimitRange",
        range(json!({"type": "Pod", "max": {"cpu": "1"}, "min": {"cpu": "2"}})),
        &[
            r#"spec.limits[0].min[cpu]: Invalid value: "2": min value 2 is greater than max value 1"#,
        ],
    );
    check(
        "LimitRange",
        range(json!({"type": "PersistentVolumeClaim", "max": {"cpu": "1"}})),
        &[
            "spec.limits[0].limits: Required value: either minimum or maximum storage value is required, but neither was provided",
        ],
    );
}

#[test]
fn classes() {
    check(
        "PriorityClass",
        json!({"value": 2_000_000_000}),
        &["value: Forbidden: maximum allowed value of a user defined priority is 1000000000"],
    );
    let class = prepared(kind("PriorityClass"), &json!({"value": 5}));
    assert_eq!(class["preemptionPolicy"], "PreemptLowerPriority");
    check("RuntimeClass", json!({"handler": "runc"}), &[]);
    let errors = kind("RuntimeClass").validate_create(&json!({"handler": "Run C"}));
    assert!(errors.iter().any(|e| e.field == "handler"), "{errors:?}");
}

#[test]
fn autoscalers() {
    let spec = |patch: Value| {
        let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"});
        let mut spec = json!({"scaleTargetRef": target, "maxReplicas": 3});
        for (key, value) in patch.as_object().into_iter().flatten() {
            spec[key] = value.clone();
        }
        json!({"spec": spec})
    };
    let cpu = |percent: i64| {
        json!([{"type": "Resource", "resource": {"name": "cpu", "target":
            {"type": "Utilization", "averageUtilization": percent}}}])
    };
    let defaults = prepared(kind("HorizontalPodAutoscaler"), &spec(json!({})));
    assert_eq!(
        (&defaults["spec"]["minReplicas"], &defaults["spec"]["metrics"]),
        (&json!(1), &cpu(80))
    );
    check(
        "HorizontalPodAutoscaler",
        spec(json!({"minReplicas": 5})),
        &["spec.maxReplicas: Invalid value: 3: must be greater than or equal to `minReplicas`"],
    );
    check(
        "HorizontalPodAutoscaler",
        spec(json!({"metrics": cpu(0)})),
        &[
            "spec.metrics[0].resource.target.averageUtilization: Invalid value: 0: must be greater than 0",
        ],
    );
    let of = |version: &str, kind: &str| {
        let target = json!({"apiVersion": version, "kind": kind, "name": "web"});
        spec(json!({"scaleTargetRef": target}))
    };
    check(
        "HorizontalPodAutoscaler",
        of("v1", "Deployment"),
        &[
            r#"spec.scaleTargetRef.apiVersion: Invalid value: "v1": apiVersion must specify API group"#,
        ],
    );
    check("HorizontalPodAutoscaler", of("v1", "ReplicationController"), &[]);
}
