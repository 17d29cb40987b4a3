//! What a request to resize a pod may ask for, and upstream's words where it may not.

use serde_json::{Value, json};

use super::{kind, prepared};
use crate::{resized_pod, validate_resize};

fn pod(resources: Value) -> Value {
    prepared(
        kind("Pod"),
        &json!({"metadata": {"name": "p", "namespace": "n"}, "spec": {
            "initContainers": [{"name": "i", "image": "i", "resources": {"requests": {"cpu": "1"}}},
                {"name": "side", "image": "i", "restartPolicy": "Always"}],
            "containers": [{"name": "c", "image": "i", "resources": resources}]}}),
    )
}

fn small() -> Value {
    json!({"requests": {"cpu": "100m", "example.com/a": "1"}, "limits": {"cpu": "1", "example.com/a": "1"}})
}

/// `edit` is what the request changes; `expect` what is wrong with it.
#[track_caller]
fn check(edit: impl Fn(&mut Value), expect: &[&str]) {
    let old = pod(small());
    let mut new = old.clone();
    edit(&mut new);
    let errors = validate_resize(&resized_pod(&new, &old), &old);
    let told: Vec<String> =
        errors.iter().map(|error| format!("{}: {}", error.field, error.message)).collect();
    assert_eq!(told, expect);
}

#[test]
fn processor_and_memory_may_change_and_the_rest_stays() {
    check(
        |pod| {
            pod["spec"]["containers"][0]["resources"]["requests"]["cpu"] = "200m".into();
            pod["spec"]["containers"][0]["resources"]["limits"]["memory"] = "1Gi".into();
            pod["spec"]["containers"][0]["image"] = "other".into();
        },
        &[],
    );
    let old = pod(small());
    let mut new = old.clone();
    new["spec"]["containers"][0]["image"] = "other".into();
    new["spec"]["nodeName"] = "elsewhere".into();
    assert_eq!(resized_pod(&new, &old), old, "it is not what was asked about");
}

#[test]
fn what_is_refused_and_in_which_words() {
    check(
        |pod| pod["spec"]["containers"][0]["resources"]["requests"] = json!({"cpu": "100m"}),
        &["spec.containers[0].resources.requests: Forbidden: resource requests cannot be removed"],
    );
    check(
        |pod| {
            let resources = &mut pod["spec"]["containers"][0]["resources"];
            resources["requests"]["example.com/a"] = "2".into();
            resources["limits"]["example.com/a"] = "2".into();
        },
        &[
            "spec: Forbidden: only cpu and memory resources are mutable",
            "spec: Forbidden: only cpu and memory resources are mutable",
        ],
    );
    check(
        |pod| {
            pod["spec"]["initContainers"][0]["resources"] = json!({"requests": {"cpu": "2"}});
        },
        &[],
    );
    check(
        |pod| pod["spec"]["containers"][0]["resources"]["requests"]["cpu"] = "2".into(),
        &[
            r#"spec.containers[0].resources.requests: Invalid value: "2": must be less than or equal to cpu limit of 1"#,
        ],
    );
    check(
        |pod| {
            let more = pod["spec"]["containers"][0].clone();
            pod["spec"]["containers"].as_array_mut().expect("containers").push(more);
            pod["spec"]["containers"][1]["name"] = "d".into();
        },
        &["spec.containers: Forbidden: containers may not be added or removed on resize"],
    );
}

#[test]
fn the_quality_of_service_and_the_node_have_a_say() {
    let old = pod(json!({}));
    let mut old = old;
    old["spec"]["initContainers"] = json!([]);
    let mut new = old.clone();
    new["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": "1"}});
    let errors = validate_resize(&resized_pod(&new, &old), &old);
    assert_eq!(
        errors[0].message,
        r#"Invalid value: "Burstable": Pod QOS Class may not change as a result of resizing"#
    );
    let mut old = pod(small());
    old["status"] = json!({"containerStatuses": [{"name": "c", "state": {"running": {}}}]});
    let errors = validate_resize(&old, &old);
    assert_eq!(errors[0].message, "Forbidden: Pod running on node without support for resize");
    old["metadata"]["annotations"] = json!({"kubernetes.io/config.mirror": "x"});
    let errors = validate_resize(&old, &old);
    assert_eq!(errors[0].message, "Forbidden: static pods cannot be resized");
}

#[test]
fn pod_level_resources_are_resized_if_the_kubelet_supports_it() {
    let mut old = pod(small());
    old["spec"]["resources"] = json!({"requests": {"cpu": "2"}});
    let errors = |old: &Value, requests: Value| {
        let mut new = old.clone();
        new["spec"]["resources"]["requests"] = requests;
        assert_eq!(resized_pod(&new, old), new);
        validate_resize(&new, old).into_iter().map(|error| error.message).collect::<String>()
    };
    assert_eq!(errors(&old, json!({"cpu": "3"})), "");
    assert!(errors(&old, json!({})).contains("pod-level resource requests cannot be removed"));
    old["status"]["containerStatuses"] = json!([{"state": {"running": {}}, "resources": {}}]);
    assert!(errors(&old, json!({"cpu": "3"})).contains("without support for resize"));
    old["status"]["resources"] = old["spec"]["resources"].clone();
    assert_eq!(errors(&old, json!({"cpu": "3"})), "");
}
