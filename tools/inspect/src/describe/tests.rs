use serde_json::json;
use skiff_proto::model::TracedTraffic;

use super::*;

fn described(object: Value, related: Related) -> String {
    let now = skiff_proto::Timestamp::parse("2024-01-01T01:00:00Z").expect("a time");
    describe(&object, &related, now.system_time())
}

#[test]
fn a_config_map_and_what_happened_to_it() {
    let object = json!({"kind": "ConfigMap", "metadata": {"name": "a", "namespace": "n", "labels": {"x": "1", "y": "2"}},
        "data": {"k": "v"}});
    let event = json!({"type": "Normal", "reason": "Made", "message": "made it\n", "lastTimestamp": "2024-01-01T00:59:00Z",
        "firstTimestamp": "2024-01-01T00:00:00Z", "count": 3, "source": {"component": "test"}});
    let related = Related { events: Some(vec![event]), ..Default::default() };
    assert_eq!(
        described(object, related),
        "Name:         a\n\
         Namespace:    n\n\
         Labels:       x=1\n\
         \x20             y=2\n\
         Annotations:  <none>\n\
         \n\
         Data\n\
         ====\n\
         k:\n\
         ----\n\
         v\n\
         \n\
         \n\
         BinaryData\n\
         ====\n\
         \n\
         Events:\n\
         \x20 Type    Reason  Age                From  Message\n\
         \x20 ----    ------  ----               ----  -------\n\
         \x20 Normal  Made    60s (x3 over 60m)  test  made it\n"
    );
}

#[test]
fn a_service_tells_its_traffic_and_who_did_not_say() {
    let object =
        json!({"kind": "Service", "metadata": {"name": "web", "namespace": "n"}, "spec": {}});
    let one = TracedTraffic {
        endpoint: "10.0.0.1:8080".into(),
        connections: 3,
        packets: Some(12),
        ..Default::default()
    };
    let traffic = Traffic { counted: vec![one], unknown: vec!["node b does not answer".into()] };
    let text = described(object, Related { traffic, ..Default::default() });
    let expect = "Traffic:\n\
         \x20 Port     Endpoint       Connections  Packets  Bytes\n\
         \x20 ----     --------       -----------  -------  -----\n\
         \x20 <unset>  10.0.0.1:8080  3            12       -\n\
         \x20 Not all is known: node b does not answer\n";
    assert!(text.ends_with(expect), "{text}");
}

#[test]
fn a_service_says_where_it_leads_and_where_it_is() {
    let object = json!({"kind": "Service", "metadata": {"name": "web", "namespace": "n"},
        "spec": {"type": "LoadBalancer", "clusterIP": "10.43.0.9", "selector": {"app": "web"},
                 "ports": [{"port": 80, "targetPort": "http", "protocol": "TCP", "nodePort": 30080}]},
        "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.7", "ipMode": "VIP"}, {"hostname": "lb.test"}]}}});
    let endpoint = |ip: &str| json!({"addresses": [ip]});
    let endpoints = ["10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4"].map(endpoint);
    let slice = json!({"ports": [{"name": "", "port": 8080}], "endpoints": endpoints});
    let text = described(object, Related { slices: vec![slice], ..Default::default() });
    for line in [
        "LoadBalancer Ingress:  192.0.2.7 (VIP), lb.test",
        "Port:                  <unset>  80/TCP",
        "TargetPort:            http/TCP",
        "NodePort:              <unset>  30080/TCP",
        "Endpoints:             10.0.0.1:8080,10.0.0.2:8080,10.0.0.3:8080 + 1 more...",
    ] {
        assert!(text.lines().any(|known| known == line), "{line}\nis not in\n{text}");
    }
}

#[test]
fn a_pod_with_its_containers_and_volumes() {
    let object = json!({"kind": "Pod", "metadata": {"name": "p", "namespace": "n", "labels": {"app": "p"}},
        "spec": {"nodeName": "n1", "nodeSelector": {}, "tolerations": [
                    {"key": "node.kubernetes.io/not-ready", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 300}],
            "volumes": [{"name": "v", "emptyDir": {}}],
            "containers": [{"name": "c", "image": "i", "command": ["sh", "-c"],
                "ports": [{"containerPort": 80, "protocol": "TCP"}],
                "resources": {"limits": {"cpu": "0.5"}},
                "env": [{"name": "A", "valueFrom": {"fieldRef": {"apiVersion": "v1", "fieldPath": "metadata.name"}}},
                        {"name": "M", "valueFrom": {"resourceFieldRef": {"resource": "limits.cpu"}}}],
                "volumeMounts": [{"name": "v", "mountPath": "/v"}]}]},
        "status": {"phase": "Running", "hostIP": "10.0.0.1", "podIP": "10.42.0.2", "podIPs": [{"ip": "10.42.0.2"}],
            "qosClass": "Burstable",
            "containerStatuses": [{"name": "c", "containerID": "containerd://x", "imageID": "y", "ready": true,
                "restartCount": 1, "state": {"running": {"startedAt": "2024-01-01T00:00:00Z"}}}]}});
    let text = described(object, Related::default());
    let lines = [
        "Node:             n1/10.0.0.1",
        "Containers:",
        "  c:",
        "    Container ID:  containerd://x",
        "    Port:          80/TCP",
        "    Host Port:     0/TCP",
        "    State:          Running",
        "      Started:      Mon, 01 Jan 2024 00:00:00 +0000",
        "      cpu:  500m",
        "      A:   p (v1:metadata.name)",
        "      M:   1 (limits.cpu)",
        "      /v from v (rw)",
        "    SizeLimit:  <unset>",
        "Tolerations:     node.kubernetes.io/not-ready:NoExecute op=Exists for 300s",
    ];
    let words = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
    for line in lines {
        let found = text.lines().any(|known| words(known) == words(line));
        assert!(found, "{line}\nis not in\n{text}");
    }
}
