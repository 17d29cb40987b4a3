//! What upstream refuses of StatefulSets, DaemonSets and their like, in its words.

use serde_json::{Value, json};

use super::{kind, prepared};

fn object(kind: &str, patch: &Value) -> Value {
    let template = json!({"metadata": {"labels": {"app": "web"}},
                          "spec": {"containers": [{"name": "web", "image": "nginx"}]}});
    let selector = match kind {
        "ReplicationController" => json!({"app": "web"}),
        _ => json!({"matchLabels": {"app": "web"}}),
    };
    let mut spec = json!({"selector": selector, "template": template});
    for (key, value) in patch.as_object().into_iter().flatten() {
        spec[key] = value.clone();
    }
    json!({"metadata": {"name": "web", "namespace": "default"}, "spec": spec})
}

/// The faults of an object whose spec has these fields, too.
fn refused(name: &str, patch: Value, expected: &[&str]) {
    let kind = kind(name);
    let errors = kind.validate_create(&prepared(kind, &object(name, &patch)));
    let told: Vec<String> = errors.iter().map(|e| format!("{}: {}", e.field, e.message)).collect();
    assert_eq!(told, expected, "{patch}");
}

#[test]
fn stateful_sets() {
    let set = |patch, expected: &[&str]| refused("StatefulSet", patch, expected);
    set(
        json!({"podManagementPolicy": "Any", "serviceName": "a.b", "ordinals": {"start": -1}}),
        &[
            r#"spec.podManagementPolicy: Invalid value: "Any": must be 'OrderedReady' or 'Parallel'"#,
            "spec.ordinals.start: Invalid value: -1: must be greater than or equal to 0",
            r#"spec.serviceName: Invalid value: "a.b": must not contain dots"#,
        ],
    );
    set(
        json!({"updateStrategy": {"type": "OnDelete", "rollingUpdate": {"partition": 1}}}),
        &[
            r#"spec.updateStrategy.rollingUpdate: Invalid value: {"partition":1}: only allowed for updateStrategy 'RollingUpdate'"#,
        ],
    );
    set(
        json!({"updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": 0}}}),
        &["spec.updateStrategy.rollingUpdate.maxUnavailable: Invalid value: 0: cannot be 0"],
    );
    set(
        json!({"volumeClaimTemplates": [{"metadata": {"name": "data"}}]}),
        &[
            "spec.volumeClaimTemplates[0].spec.accessModes: Required value: at least 1 access mode is required",
            "spec.volumeClaimTemplates[0].spec.resources[storage]: Required value",
        ],
    );
    // A claim is a volume to mount.
    let container = json!({"name": "web", "image": "nginx",
                           "volumeMounts": [{"name": "data", "mountPath": "/data"}]});
    let template = json!({"metadata": {"labels": {"app": "web"}},
                          "spec": {"subdomain": "web", "containers": [container]}});
    let claim = json!({"metadata": {"name": "data"}, "spec": {
        "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
    set(json!({"template": template, "volumeClaimTemplates": [claim]}), &[]);
    set(
        json!({"template": template}),
        &[r#"spec.template.spec.containers[0].volumeMounts[0].name: Not found: "data""#],
    );
}

#[test]
fn what_stays_of_a_stateful_set() {
    let kind = kind("StatefulSet");
    let old = prepared(kind, &object("StatefulSet", &json!({"serviceName": "web"})));
    let patch = json!({"serviceName": "db", "replicas": 5, "minReadySeconds": 3});
    let new = prepared(kind, &object("StatefulSet", &patch));
    let errors = kind.validate_update(&new, &old);
    let told: Vec<String> = errors.iter().map(|e| format!("{}: {}", e.field, e.message)).collect();
    assert_eq!(told, [r#"spec.serviceName: Invalid value: "db": field is immutable"#]);
}

#[test]
fn daemon_sets() {
    let set = |patch, expected: &[&str]| refused("DaemonSet", patch, expected);
    let rolling = |unavailable: Value, surge: Value| {
        let rolling = json!({"maxUnavailable": unavailable, "maxSurge": surge});
        json!({"updateStrategy": {"type": "RollingUpdate", "rollingUpdate": rolling}})
    };
    let path = "spec.updateStrategy.rollingUpdate";
    set(rolling(json!(0), json!("10%")), &[]);
    set(
        rolling(json!(1), json!(1)),
        &[&format!(
            "{path}.maxSurge: Invalid value: 1: may not be set when maxUnavailable is non-zero"
        )],
    );
    set(
        rolling(json!("0%"), json!(0)),
        &[&format!("{path}.maxUnavailable: Required value: cannot be 0 when maxSurge is 0")],
    );
    set(
        json!({"updateStrategy": {"type": "Recreate"}}),
        &[
            r#"spec.updateStrategy: Unsupported value: {"type":"Recreate"}: supported values: "RollingUpdate", "OnDelete""#,
        ],
    );
    set(
        json!({"selector": {}}),
        &["spec.selector: Invalid value: {}: empty selector is invalid for daemonset"],
    );
}

#[test]
fn replication_controllers_and_revisions() {
    refused(
        "ReplicationController",
        json!({"selector": {"app": "db"}, "replicas": -1}),
        &[
            "spec.replicas: Invalid value: -1: must be greater than or equal to 0",
            r#"spec.template.metadata.labels: Invalid value: {"app":"web"}: `selector` does not match template `labels`"#,
        ],
    );
    let revision = kind("ControllerRevision");
    let metadata = json!({"name": "web-1", "namespace": "default"});
    let of = |data: Value| {
        prepared(revision, &json!({"metadata": metadata, "data": data, "revision": 1}))
    };
    let told = |data| -> Vec<String> {
        let errors = revision.validate_create(&of(data));
        errors.iter().map(|e| format!("{}: {}", e.field, e.message)).collect()
    };
    assert_eq!(told(json!({"spec": {}})), Vec::<String>::new());
    assert_eq!(told(json!("x")), ["data: Required value: data must be a valid JSON object"]);
    let changed = revision.validate_update(&of(json!({"a": 1})), &of(json!({"a": 2})));
    assert_eq!(changed[0].message, r#"Invalid value: {"a":1}: field is immutable"#);
}
