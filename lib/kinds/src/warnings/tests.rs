//! The texts are upstream's, as its own tests and its users' terminals have them.

use serde_json::{Value, json};

fn of(kind: &str, object: &Value, is_new: bool) -> Vec<String> {
    let kind = crate::kinds().iter().find(|known| known.kind == kind).expect("a kind");
    (kind.rules.spec_warnings)(object, is_new)
}

/// Of a pod with this spec, and of a Deployment that makes such pods.
fn of_pods(metadata: Value, spec: Value) -> Vec<String> {
    let pod = json!({"metadata": metadata, "spec": spec});
    let alone = of("Pod", &pod, true);
    let made = json!({"metadata": {"name": "web"}, "spec": {"template": pod}});
    let below = of("Deployment", &made, false);
    let moved = |warning: &String| match warning.starts_with("volume ") {
        true => warning.clone(),
        false => {
            format!("spec.template.{}", warning.replace(" spec.", " spec.template.spec."))
        }
    };
    assert_eq!(alone.iter().map(moved).collect::<Vec<_>>(), below);
    alone
}

fn check(spec: Value, expected: &[&str]) {
    assert_eq!(of_pods(json!({"name": "web"}), spec), expected);
}

#[test]
fn an_ordinary_pod_is_told_nothing() {
    let env = json!([{"name": "P", "value": "/a"}, {"name": "P", "value": "$(P):/b"}]);
    let ports = json!([{"name": "dns", "containerPort": 53, "protocol": "UDP"},
                       {"name": "dns-tcp", "containerPort": 53, "protocol": "TCP"}]);
    let container = json!({"name": "c", "env": env, "ports": ports,
                           "resources": {"limits": {"memory": "64Mi", "cpu": "100m"}}});
    check(json!({"nodeSelector": {"kubernetes.io/os": "linux"}, "containers": [container]}), &[]);
}

#[test]
fn what_is_deprecated_is_told_with_what_to_use() {
    check(
        json!({"nodeSelector": {"beta.kubernetes.io/os": "linux"}, "volumes": [{"name": "v", "gitRepo": {}}]}),
        &[
            r#"spec.nodeSelector[beta.kubernetes.io/os]: deprecated since v1.14; use "kubernetes.io/os" instead"#,
            "spec.volumes[0].gitRepo: deprecated in v1.11",
        ],
    );
    let annotations = json!({"scheduler.alpha.kubernetes.io/critical-pod": "",
        "seccomp.security.alpha.kubernetes.io/pod": "runtime/default",
        "container.apparmor.security.beta.kubernetes.io/c": "runtime/default"});
    let spec = json!({"containers": [{"name": "c"}]});
    assert_eq!(
        of_pods(json!({"name": "web", "annotations": annotations}), spec),
        [
            r#"metadata.annotations[scheduler.alpha.kubernetes.io/critical-pod]: non-functional in v1.16+; use the "priorityClassName" field instead"#,
            r#"metadata.annotations[seccomp.security.alpha.kubernetes.io/pod]: non-functional in v1.27+; use the "seccompProfile" field instead"#,
            r#"metadata.annotations[container.apparmor.security.beta.kubernetes.io/c]: deprecated since v1.30; use the "appArmorProfile" field instead"#,
        ]
    );
}

#[test]
fn slips_are_told() {
    let port = |name: &str| json!({"name": name, "containerPort": 80, "protocol": "TCP"});
    check(
        json!({"containers": [
            {"name": "a", "ports": [port("http")], "resources": {"limits": {"memory": "500m"}}},
            {"name": "b", "ports": [port("http")],
             "env": [{"name": "X", "value": "1"}, {"name": "X", "value": "2"}]},
        ], "affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [{}]}}}),
        &[
            r#"spec.containers[0].resources.limits[memory]: fractional byte value "500m" is invalid, must be an integer"#,
            r#"spec.containers[1].env[1]: hides previous definition of "X", which may be dropped when using apply"#,
            "spec.containers[1].ports[0]: duplicate port definition with spec.containers[0].ports[0]",
            r#"spec.containers[1].ports[0]: duplicate port name "http" with spec.containers[0].ports[0], services and probes that select ports by name will use spec.containers[0].ports[0]"#,
            "spec.affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution[0].labelSelector: a null labelSelector results in matching no pod",
        ],
    );
}

#[test]
fn files_of_a_volume_that_lie_over_each_other_are_told() {
    let items =
        json!([{"key": "a", "path": "x"}, {"key": "b", "path": "x/y"}, {"key": "c", "path": "xy"}]);
    check(
        json!({"volumes": [{"name": "v", "configMap": {"name": "m", "items": items}}]}),
        &[r#"volume "v" (ConfigMap "m"): overlapping paths: "x/y" with "x""#],
    );
    let sources = json!([{"configMap": {"name": "m", "items": [{"key": "a", "path": "token"}]}},
                         {"serviceAccountToken": {"path": "token"}}]);
    check(
        json!({"volumes": [{"name": "v", "projected": {"sources": sources}}]}),
        &[
            r#"volume "v" (Projected): overlapping paths: "token" (ServiceAccountToken) with "token" (ConfigMap "m")"#,
        ],
    );
}

#[test]
fn config_maps_of_other_dns_servers_point_to_skiff_dns() {
    for (namespace, name, count) in [
        ("kube-system", "coredns-custom", 1),
        ("kube-system", "kube-dns", 1),
        ("kube-system", "skiff-dns", 0),
        ("default", "coredns", 0),
    ] {
        let object = json!({"metadata": {"namespace": namespace, "name": name}});
        let warnings = of("ConfigMap", &object, true);
        assert_eq!(warnings.len(), count, "{namespace}/{name}");
        assert!(warnings.iter().all(|warning| warning.ends_with("kube-system/skiff-dns")));
    }
}

#[test]
fn names_and_classes() {
    let job = json!({"metadata": {"name": "certgen-v1.25.0"}});
    let told = "metadata.name: this is used in Pod names and hostnames, which can result in surprising behavior; a DNS label is recommended: [must not contain dots]";
    assert_eq!(of("Job", &job, true), [told]);
    assert!(of("Job", &job, false).is_empty());
    let mut ingress =
        json!({"metadata": {"annotations": {"kubernetes.io/ingress.class": "nginx"}}, "spec": {}});
    assert_eq!(
        of("Ingress", &ingress, true),
        [
            r#"annotation "kubernetes.io/ingress.class" is deprecated, please use 'spec.ingressClassName' instead"#
        ]
    );
    ingress["spec"]["ingressClassName"] = json!("nginx");
    assert!(of("Ingress", &ingress, true).is_empty());
}
