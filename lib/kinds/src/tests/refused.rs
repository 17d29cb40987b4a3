//! What upstream refuses of pods and Services, rule by rule, in its words.

use serde_json::{Value, json};

use super::{kind, prepared};

/// The faults of a manifest, each with its field.
fn faults(kind_name: &str, manifest: &Value) -> Vec<String> {
    let kind = kind(kind_name);
    let object = prepared(kind, manifest);
    let errors = kind.validate_create(&object);
    errors.iter().map(|e| format!("{}: {}", e.field, e.message)).collect()
}

fn merged(mut base: Value, patch: &Value) -> Value {
    for (key, value) in patch.as_object().into_iter().flatten() {
        base[key] = value.clone();
    }
    base
}

/// One fault in a pod's spec: `expected` begins with the field below `spec`.
fn pod(patch: Value, expected: &str) {
    let spec = merged(json!({"containers": [{"name": "c", "image": "i"}]}), &patch);
    let pod = json!({"metadata": {"name": "p", "namespace": "default"}, "spec": spec});
    let mut found = faults("Pod", &pod);
    // A name is told by its shape, too; once will do.
    found.retain(|fault| !fault.contains("Invalid value: \"x.y/\": name part must consist of"));
    assert_eq!(found, [format!("spec.{expected}")], "{patch}");
}

/// The same for its one container.
fn container(patch: Value, expected: &str) {
    let container = merged(json!({"name": "c", "image": "i"}), &patch);
    pod(json!({"containers": [container]}), &format!("containers[0].{expected}"));
}

fn service(patch: Value, expected: &[&str]) {
    let spec = merged(json!({"ports": [{"port": 80}]}), &patch);
    let service = json!({"metadata": {"name": "s", "namespace": "default"}, "spec": spec});
    assert_eq!(faults("Service", &service), expected, "{patch}");
}

#[test]
fn pods_and_the_systems_they_are_for() {
    pod(json!({"os": {"name": ""}}), "os.name: Required value: cannot be empty");
    pod(
        json!({"os": {"name": "beos"}}),
        r#"os: Unsupported value: "beos": supported values: "linux", "windows""#,
    );
    let windows = json!({"name": "windows"});
    for (context, field) in [
        ("runAsUser", json!(1)),
        ("fsGroup", json!(1)),
        ("sysctls", json!([{"name": "a", "value": "1"}])),
    ] {
        pod(
            json!({"os": windows, "securityContext": {context: field}}),
            &format!("securityContext.{context}: Forbidden: cannot be set for a windows pod"),
        );
    }
    pod(
        json!({"os": windows, "hostPID": true}),
        "hostPID: Forbidden: cannot be set for a windows pod",
    );
    pod(
        json!({"os": {"name": "linux"}, "securityContext": {"windowsOptions": {}}}),
        "securityContext.windowsOptions: Forbidden: windows options cannot be set for a linux pod",
    );
    pod(
        json!({"hostUsers": false, "hostNetwork": true}),
        "hostNetwork: Forbidden: when `pod.Spec.HostUsers` is false",
    );
    let allowed = json!({"metadata": {"name": "p", "namespace": "default"},
        "spec": {"os": windows, "containers": [{"name": "c", "image": "i"}]}});
    assert_eq!(faults("Pod", &allowed), Vec::<String>::new(), "the kubelet refuses it");
}

#[test]
fn what_a_pod_claims() {
    pod(
        json!({"resourceClaims": [{"name": "a"}]}),
        r#"resourceClaims[0]: Invalid value: {"name":"a"}: must specify one of: `resourceClaimName`, `resourceClaimTemplateName`"#,
    );
    pod(
        json!({"readinessGates": [{"conditionType": "x.y/"}]}),
        "readinessGates[0].conditionType: Invalid value: \"x.y/\": name part must be non-empty",
    );
    pod(
        json!({"preemptionPolicy": "Sometimes"}),
        r#"preemptionPolicy: Unsupported value: "Sometimes": supported values: "PreemptLowerPriority", "Never""#,
    );
    pod(
        json!({"overhead": {"cpu": "-1"}}),
        "overhead.limits[cpu]: Invalid value: \"-1\": must be greater than or equal to 0",
    );
    pod(
        json!({"resources": {"requests": {"cpu": "100m"}},
               "containers": [{"name": "c", "image": "i", "resources": {"requests": {"cpu": "200m"}}}]}),
        r#"resources.requests[cpu]: Invalid value: "100m": must be greater than or equal to aggregate container requests of 200m"#,
    );
    pod(
        json!({"resources": {"limits": {"memory": "1Gi"}},
               "containers": [{"name": "c", "image": "i", "resources":
                   {"requests": {"memory": "1Mi"}, "limits": {"memory": "2Gi"}}}]}),
        r#"resources.containers[0][memory].limits: Invalid value: "2Gi": must be less than or equal to pod limits of 1Gi"#,
    );
    pod(
        json!({"resources": {"requests": {"ephemeral-storage": "1Gi"}}}),
        r#"resources.requests[ephemeral-storage]: Unsupported value: "ephemeral-storage": supported values: "cpu", "hugepages-", "memory""#,
    );
}

#[test]
fn security_contexts() {
    let context = |context: Value, expected: &str| {
        pod(json!({ "securityContext": context }), &format!("securityContext.{expected}"));
    };
    context(
        json!({"supplementalGroupsPolicy": "All"}),
        r#"supplementalGroupsPolicy: Unsupported value: "All": supported values: "Merge", "Strict""#,
    );
    context(
        json!({"sysctls": [{"name": "Net.x", "value": "1"}]}),
        r#"sysctls[0].name: Invalid value: "Net.x": must have at most 253 characters and match regex ^([a-z0-9]([-_a-z0-9]*[a-z0-9])?[\./])*[a-z0-9]([-_a-z0-9]*[a-z0-9])?$"#,
    );
    context(
        json!({"sysctls": [{"name": "a.b", "value": "1"}, {"name": "a.b", "value": "2"}]}),
        r#"sysctls[1].name: Duplicate value: "a.b""#,
    );
    context(
        json!({"appArmorProfile": {"type": "Localhost"}}),
        "appArmorProfile.localhostProfile: Required value: must be set when AppArmor type is Localhost",
    );
    pod(
        json!({"hostNetwork": true, "securityContext": {"sysctls": [{"name": "net.core.somaxconn", "value": "1"}]}}),
        r#"securityContext.sysctls[0].name: Invalid value: "net.core.somaxconn": may not be specified when 'hostNetwork' is true"#,
    );
    pod(
        json!({"shareProcessNamespace": true, "hostPID": true}),
        "securityContext.shareProcessNamespace: Invalid value: true: ShareProcessNamespace and HostPID cannot both be enabled",
    );
    container(
        json!({"securityContext": {"procMount": "Unmasked"}}),
        r#"securityContext.procMount: Invalid value: "Unmasked": `hostUsers` must be false to use `Unmasked`"#,
    );
}

#[test]
fn containers() {
    container(
        json!({"resizePolicy": [{"resourceName": "gpu", "restartPolicy": "NotRequired"}]}),
        r#"resizePolicy: Unsupported value: "gpu": supported values: "cpu", "memory""#,
    );
    container(
        json!({"volumeDevices": [{"name": "x", "devicePath": "/dev/x"}]}),
        r#"volumeDevices[0].name: Not found: "x""#,
    );
    container(
        json!({"ports": [{"containerPort": 80, "hostPort": 80, "hostIP": "here"}]}),
        r#"ports[0].hostIP: Invalid value: "here": must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)"#,
    );
    container(
        json!({"env": [{"name": "A", "valueFrom": {"resourceFieldRef": {"resource": "limits.cpu", "divisor": "2"}}}]}),
        r#"env[0].valueFrom.resourceFieldRef.divisor: Invalid value: "limits.cpu": only divisor's values 1m and 1 are supported with the cpu resource"#,
    );
    container(
        json!({"lifecycle": {"preStop": {"sleep": {"seconds": 31}}}}),
        "lifecycle.preStop.sleep: Invalid value: 31: must be non-negative and less than terminationGracePeriodSeconds (30)",
    );
    pod(
        json!({"volumes": [{"name": "v", "image": {"reference": "r"}}],
               "containers": [{"name": "c", "image": "i", "volumeMounts": [
                   {"name": "v", "mountPath": "/a", "subPath": "a"},
                   {"name": "v", "mountPath": "/v", "subPath": "../a"}]}]}),
        r#"containers[0].volumeMounts[1].subPath: Invalid value: "../a": must not contain '..'"#,
    );
    pod(
        json!({"volumes": [{"name": "v"}],
               "containers": [{"name": "c", "image": "i", "volumeMounts": [
                   {"name": "v", "mountPath": "/v", "recursiveReadOnly": "Enabled"}]}]}),
        "containers[0].volumeMounts[0].recursiveReadOnly: Forbidden: may only be specified when readOnly is true",
    );
    pod(
        json!({"volumes": [{"name": "v", "nfs": {"server": "s", "path": "srv"}}]}),
        r#"volumes[0].nfs.path: Invalid value: "srv": must be an absolute path"#,
    );
    pod(
        json!({"ephemeralContainers": [{"name": "e", "image": "i"}]}),
        "ephemeralContainers: Forbidden: cannot be set on create",
    );
    pod(
        json!({"nodeName": "n", "schedulingGates": [{"name": "a"}]}),
        "nodeName: Forbidden: cannot be set until all schedulingGates have been cleared",
    );
}

#[test]
fn where_pods_may_run() {
    let spread = |keys: Value, expected: &str| {
        pod(
            json!({"topologySpreadConstraints": [merged(
                json!({"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule"}), &keys)]}),
            &format!("topologySpreadConstraints[0].matchLabelKeys{expected}"),
        );
    };
    spread(
        json!({"matchLabelKeys": ["a"]}),
        ": Forbidden: must not be specified when labelSelector is not set",
    );
    spread(
        json!({"matchLabelKeys": ["a"], "labelSelector": {"matchLabels": {"a": "b"}}}),
        r#"[0]: Invalid value: "a": exists in both matchLabelKeys and labelSelector"#,
    );
    pod(
        json!({"affinity": {"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [
            {"topologyKey": "zone", "labelSelector": {}, "matchLabelKeys": ["a"], "mismatchLabelKeys": ["a"]}]}}}),
        r#"affinity.podAffinity.requiredDuringSchedulingIgnoredDuringExecution[0].matchLabelKeys[0]: Invalid value: "a": exists in both matchLabelKeys and mismatchLabelKeys"#,
    );
    let many = "x".repeat(60);
    let searches: Vec<String> = (0..32).map(|n| format!("{many}.{many}{n:02}")).collect();
    let shown = json!(searches);
    pod(
        json!({"dnsConfig": {"searches": searches}}),
        &format!(
            "dnsConfig.searches: Invalid value: {shown}: must not have more than 2048 characters (including spaces) in the search list"
        ),
    );
    let fine = json!({"metadata": {"name": "p", "namespace": "default"}, "spec": {
        "containers": [{"name": "c", "image": "i"}],
        "dnsConfig": {"searches": [".", "_tcp.a_b.c."]}}});
    assert_eq!(faults("Pod", &fine), Vec::<String>::new());
}

#[test]
fn annotations_with_a_meaning() {
    let annotated = |key: &str, value: &str| {
        json!({"metadata": {"name": "p", "namespace": "default", "annotations": {key: value}},
               "spec": {"containers": [{"name": "c", "image": "i"}]}})
    };
    let cost = "controller.kubernetes.io/pod-deletion-cost";
    for (value, good) in [
        ("7", true),
        ("-7", true),
        ("0", true),
        ("+7", false),
        ("07", false),
        ("x", false),
        ("2147483648", false),
    ] {
        let found = faults("Pod", &annotated(cost, value));
        assert_eq!(found.is_empty(), good, "{found:?}");
    }
    assert_eq!(
        faults("Pod", &annotated("kubernetes.io/config.mirror", "x")),
        [
            r#"metadata.annotations[kubernetes.io/config.mirror]: Invalid value: "x": must set spec.nodeName if mirror pod annotation is set"#
        ]
    );
}

#[test]
fn addresses_of_services() {
    for (address, why) in [
        ("127.0.0.1", "may not be in the loopback range (127.0.0.0/8, ::1/128)"),
        ("0.0.0.0", "may not be unspecified (0.0.0.0)"),
        ("169.254.1.1", "may not be in the link-local range (169.254.0.0/16, fe80::/10)"),
        ("224.0.0.7", "may not be in the link-local multicast range (224.0.0.0/24, ff02::/10)"),
        ("::1", "may not be in the loopback range (127.0.0.0/8, ::1/128)"),
        ("fe80::1", "may not be in the link-local range (169.254.0.0/16, fe80::/10)"),
        ("here", "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)"),
    ] {
        let expected = format!("spec.externalIPs[0]: Invalid value: {address:?}: {why}");
        service(json!({"externalIPs": [address]}), &[&expected]);
    }
    service(json!({"externalIPs": ["192.0.2.1"]}), &[]);
    service(
        json!({"loadBalancerSourceRanges": ["10.0.0.0/8"]}),
        &[
            "spec.LoadBalancerSourceRanges: Forbidden: may only be used when `type` is 'LoadBalancer'",
        ],
    );
    service(
        json!({"type": "LoadBalancer", "loadBalancerSourceRanges": [" 10.0.0.0/8 ", "x"]}),
        &[
            r#"spec.LoadBalancerSourceRanges[1]: Invalid value: "x": must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)"#,
        ],
    );
    service(
        json!({"clusterIP": "10.0.0.1", "clusterIPs": ["10.0.0.1", "10.0.0.2"]}),
        &[
            r#"spec.clusterIPs: Invalid value: ["10.0.0.1","10.0.0.2"]: may specify no more than one IP for each IP family"#,
        ],
    );
    service(
        json!({"clusterIP": "None", "clusterIPs": ["None", "10.0.0.2"]}),
        &[
            r#"spec.clusterIPs: Invalid value: ["None","10.0.0.2"]: 'None' must be the first and only value"#,
        ],
    );
    service(
        json!({"ipFamilies": ["IPv4", "IPv4"]}),
        &[r#"spec.ipFamilies[1]: Duplicate value: "IPv4""#],
    );
    service(
        json!({"clusterIP": "10.0.0.1", "clusterIPs": ["10.0.0.1"], "ipFamilies": ["IPv6"]}),
        &[
            r#"spec.clusterIPs[0]: Invalid value: "10.0.0.1": expected an IPv6 value as indicated by `ipFamilies[0]`"#,
        ],
    );
}

#[test]
fn the_rest_of_services() {
    service(
        json!({"sessionAffinity": "ClientIP", "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": 86401}}}),
        &[
            "spec.sessionAffinityConfig.clientIP.timeoutSeconds: Invalid value: 86401: must be greater than 0 and less than 86400",
        ],
    );
    service(
        json!({"allocateLoadBalancerNodePorts": true}),
        &[
            "spec.allocateLoadBalancerNodePorts: Forbidden: may only be used when `type` is 'LoadBalancer'",
        ],
    );
    service(
        json!({"loadBalancerClass": "a/b"}),
        &["spec.loadBalancerClass: Forbidden: may only be used when `type` is 'LoadBalancer'"],
    );
    service(
        json!({"healthCheckNodePort": 30000}),
        &[
            "spec.healthCheckNodePort: Invalid value: 30000: may only be set when `type` is 'LoadBalancer' and `externalTrafficPolicy` is 'Local'",
        ],
    );
    service(
        json!({"type": "ExternalName", "externalName": "a.b", "ipFamilies": ["IPv4"]}),
        &["spec.ipFamilies: Forbidden: may not be set for ExternalName services"],
    );
    service(
        json!({"ports": [{"port": 80, "appProtocol": "a b"}]}),
        &[
            "spec.ports[0].appProtocol: Invalid value: \"a b\": name part must consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyName',  or 'my.name',  or '123-abc', regex used for validation is '([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]')",
        ],
    );
}

/// Faults of a status alone.
fn status(kind_name: &str, object: Value, expected: &[&str]) {
    let errors = kind(kind_name).validate_status_update(&object, &object);
    let found: Vec<String> = errors.iter().map(|e| format!("{}: {}", e.field, e.message)).collect();
    assert_eq!(found, expected);
}

#[test]
fn addresses_in_statuses() {
    status(
        "Ingress",
        json!({"status": {"loadBalancer": {"ingress": [{"ip": "x", "hostname": "10.0.0.1"}]}}}),
        &[
            r#"status.loadBalancer.ingress[0].ip: Invalid value: "x": must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)"#,
            r#"status.loadBalancer.ingress[0].hostname: Invalid value: "10.0.0.1": must be a DNS name, not an IP address"#,
        ],
    );
    status(
        "Service",
        json!({"spec": {"type": "ClusterIP"}, "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}}}),
        &[
            "status.loadBalancer.ingress: Forbidden: may only be used when `spec.type` is 'LoadBalancer'",
        ],
    );
    status(
        "Pod",
        json!({"status": {"podIPs": [{"ip": "10.0.0.1"}, {"ip": "10.0.0.2"}], "hostIP": "a", "hostIPs": [{"ip": "192.0.2.1"}]}}),
        &[
            r#"status.podIPs: Invalid value: [{"ip":"10.0.0.1"},{"ip":"10.0.0.2"}]: may specify no more than one IP for each IP family"#,
            r#"status.hostIPs[0].ip: Invalid value: "192.0.2.1": must be equal to `hostIP`"#,
        ],
    );
    let address = json!({"type": "InternalIP", "address": "192.0.2.1"});
    status(
        "Node",
        json!({"status": {"addresses": [address, address]}}),
        &[r#"status.addresses[1]: Duplicate value: {"address":"192.0.2.1","type":"InternalIP"}"#],
    );
}

#[test]
fn counts_in_statuses() {
    status(
        "Deployment",
        json!({"status": {"replicas": -1, "readyReplicas": 2, "availableReplicas": 3}}),
        &[
            "status.replicas: Invalid value: -1: must be greater than or equal to 0",
            "status.updatedReplicas: Invalid value: 0: cannot be greater than status.replicas",
            "status.readyReplicas: Invalid value: 2: cannot be greater than status.replicas",
            "status.availableReplicas: Invalid value: 3: cannot be greater than status.replicas",
            "status.availableReplicas: Invalid value: 3: cannot be greater than readyReplicas",
        ],
    );
    for kind in ["Deployment", "ReplicaSet", "ReplicationController", "StatefulSet"] {
        let counts = json!({"replicas": 3, "readyReplicas": 2, "availableReplicas": 1});
        status(kind, json!({"status": counts}), &[]);
    }
    status(
        "DaemonSet",
        json!({"status": {"numberReady": -1}}),
        &["status.numberReady: Invalid value: -1: must be greater than or equal to 0"],
    );
    let (old, new) = (json!({"status": {"collisionCount": 2}}), json!({"status": {}}));
    let errors = kind("Deployment").validate_status_update(&new, &old);
    assert_eq!(errors[0].message, "Invalid value: 0: cannot be decremented");
}
