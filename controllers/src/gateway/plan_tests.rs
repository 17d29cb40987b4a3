use serde_json::{Value, json};
use skiff_proto::model::{INGRESS_PORTS, INGRESS_TLS_LABEL};

use super::plan::{Action, Observed, PortHistory, plan};
use crate::config::Config;
use crate::testing::entry;

fn gateway(name: &str, listeners: &[(u16, &str)]) -> Value {
    let listener = |(port, protocol): &(u16, &str)| json!({"port": port, "protocol": protocol});
    let listeners: Vec<_> = listeners.iter().map(listener).collect();
    json!({"apiVersion": "gateway.networking.k8s.io/v1", "kind": "Gateway",
        "metadata": {"name": name, "namespace": "shop", "uid": name},
        "spec": {"gatewayClassName": "skiff", "listeners": listeners}})
}

fn node(name: &str, ips: &[&str], ready: &str) -> Value {
    let addresses: Vec<_> =
        ips.iter().map(|ip| json!({"type": "InternalIP", "address": ip})).collect();
    json!({"metadata": {"name": name, "annotations": {INGRESS_PORTS: "80 443"}},
        "status": {"addresses": addresses, "conditions": [{"type": "Ready", "status": ready}]}})
}

#[derive(Default)]
struct Cluster {
    config: Config,
    gateways: Vec<Value>,
    nodes: Vec<Value>,
    /// Services and EndpointSlices.
    objects: Vec<Value>,
    revision: u64,
    port_history: PortHistory,
}

impl Cluster {
    fn with_pool(gateways: Vec<Value>) -> Self {
        let load_balancer_pool = "192.0.2.0/28".parse().expect("a pool");
        let config = Config { load_balancer_pool, ..Config::default() };
        Self { config, gateways, ..Self::default() }
    }

    fn of_kind(&self, kind: &str) -> Vec<Value> {
        self.objects.iter().filter(|object| object["kind"] == kind).cloned().collect()
    }

    fn put(&mut self, mut object: Value) {
        self.revision += 1;
        let metadata = &mut object["metadata"];
        metadata["resourceVersion"] = self.revision.to_string().into();
        if metadata["uid"].is_null() {
            metadata["uid"] = self.revision.to_string().into();
        }
        self.objects.retain(|old| old["metadata"]["uid"] != metadata["uid"]);
        self.objects.push(object);
    }

    /// Executes plans until one has no writes. Returns the reasons of that plan's warnings.
    fn settle(&mut self) -> Vec<&'static str> {
        for _ in 0..4 {
            let slices: Vec<_> = self.of_kind("EndpointSlice").into_iter().map(entry).collect();
            let services: Vec<_> = self.of_kind("Service").into_iter().map(entry).collect();
            self.port_history.observe(&services);
            let observed = Observed {
                gateways: self.gateways.iter().cloned().map(entry).collect(),
                classes: ["skiff".to_owned()].into(),
                services,
                port_history: &self.port_history,
                nodes: self.nodes.iter().cloned().map(entry).collect(),
                slices: &|_| slices.clone(),
            };
            let actions = plan(observed, &self.config);
            let (count, mut warnings) = (actions.len(), Vec::new());
            for (_, action) in actions {
                match action {
                    Action::Create(_, object) | Action::Update(_, _, object) => self.put(object),
                    Action::Delete(_, object) => {
                        self.objects.retain(|old| old["metadata"]["uid"] != object.uid());
                    }
                    Action::Warn(reason, _) => warnings.push(reason),
                }
            }
            if warnings.len() == count {
                return warnings;
            }
        }
        panic!("the plans do not converge");
    }

    fn service(&self, name: &str) -> Value {
        let mut services = self.of_kind("Service").into_iter();
        services.find(|service| service["metadata"]["name"] == name).unwrap_or_default()
    }

    fn ports(&self, service: &str) -> String {
        let service = self.service(service);
        let ports = service["spec"]["ports"].as_array().expect("ports").iter();
        let text = |port: &Value| format!("{}:{}", port["name"], port["targetPort"]);
        ports.map(text).collect::<Vec<_>>().join(" ").replace('"', "")
    }
}

#[test]
fn without_a_pool_the_target_ports_are_those_of_the_nodes() {
    let listeners =
        [(80, "HTTP"), (443, "HTTPS"), (443, "TLS"), (443, "UDP"), (53, "TCP"), (53, "UDP")];
    let config = Config { ingress_http_port: 8080, ingress_https_port: 8443, ..Config::default() };
    let gateways = vec![gateway("web", &listeners)];
    let mut cluster = Cluster { config, gateways, ..Cluster::default() };
    assert!(cluster.settle().is_empty());
    assert_eq!(
        cluster.ports("web-skiff"),
        "tcp-53:53 udp-53:53 tcp-80:8080 tcp-443:8443 udp-443:443"
    );
    let service = cluster.service("web-skiff");
    assert_eq!(service["spec"]["type"], "ClusterIP");
    assert_eq!(service["metadata"]["ownerReferences"][0]["uid"], "web");
}

#[test]
fn target_ports_are_unique_and_stable() {
    let mut cluster = Cluster::with_pool(vec![gateway("b", &[(80, "HTTP"), (443, "HTTPS")])]);
    cluster.put(json!({"kind": "Service", "spec": {"ports": [{"port": 1, "nodePort": 61001}]}}));
    cluster.settle();
    assert_eq!(cluster.ports("b-skiff"), "tcp-80:61000 tcp-443:61002");

    cluster.gateways =
        vec![gateway("a", &[(80, "HTTP")]), gateway("b", &[(53, "UDP"), (443, "HTTPS")])];
    cluster.settle();
    let expected = ["tcp-80:61003", "udp-53:61004 tcp-443:61002"];
    assert_eq!([cluster.ports("a-skiff"), cluster.ports("b-skiff")], expected);

    for (edited, next) in [(61002, "tcp-80:61005"), (22, "tcp-80:61006")] {
        let mut service = cluster.service("a-skiff");
        service["spec"]["ports"][0]["targetPort"] = edited.into();
        cluster.put(service);
        cluster.settle();
        assert_eq!(cluster.ports("a-skiff"), next);
        assert_eq!(cluster.ports("b-skiff"), expected[1]);
    }
}

#[test]
fn the_port_of_a_deleted_gateway_is_reused_last() {
    let mut cluster = Cluster::with_pool(vec![gateway("orphaned", &[(80, "HTTP")])]);
    let used = (61003..=65535).map(|port| (String::new(), ([0, 0, 0, 0], port).into()));
    cluster.config.listening = used.collect();
    cluster.settle();
    // A new leader has no history.
    cluster.port_history = PortHistory::default();
    for (name, port) in [("a", 61001), ("b", 61002), ("c", 61001), ("d", 61002)] {
        cluster.objects.retain(|object| object["metadata"]["name"] == "orphaned-skiff");
        cluster.gateways = vec![gateway(name, &[(80, "HTTP")])];
        cluster.settle();
        assert_eq!(cluster.ports(&format!("{name}-skiff")), format!("tcp-80:{port}"));
    }
}

#[test]
fn a_gateway_without_a_free_port_gets_a_warning() {
    let mut cluster = Cluster::with_pool(vec![gateway("web", &[(80, "HTTP"), (81, "HTTP")])]);
    let used = (61001..=65535).map(|port| (String::new(), ([0, 0, 0, 0], port).into()));
    cluster.config.listening = used.collect();
    // A Service with a forged owner cannot take the last port.
    let forged = json!([{"kind": "Gateway", "name": "web", "uid": "web", "controller": true}]);
    cluster.put(json!({"kind": "Service", "spec": {"ports": [{"port": 1, "targetPort": 61000}]},
        "metadata": {"name": "web-skiff", "namespace": "other", "ownerReferences": forged}}));
    assert_eq!(cluster.settle(), ["NoFreePort"]);
    cluster.objects.retain(|object| object["metadata"]["namespace"] != "other");
    assert_eq!(cluster.ports("web-skiff"), "tcp-80:61000");
}

#[test]
fn metadata_follows_the_gateway_and_other_keys_are_preserved() {
    let mut web = gateway("web", &[(80, "HTTP")]);
    web["spec"]["infrastructure"] = json!({"labels": {"team": "a"}, "annotations": {"note": "b"}});
    web["spec"]["addresses"] = json!([{"value": "192.0.2.7"}, {"type": "IPAddress"},
        {"type": "Hostname", "value": "a.test"}, {"type": "IPAddress", "value": "192.0.2.8"},
        {"value": "2001:db8::7"}]);
    let mut cluster = Cluster::with_pool(vec![web]);
    assert_eq!(cluster.settle(), ["AddressesIgnored"]);
    let mut service = cluster.service("web-skiff");
    let metadata = &mut service["metadata"];
    assert_eq!(metadata["labels"]["team"], "a");
    assert_eq!(metadata["annotations"]["note"], "b");
    assert_eq!(metadata["annotations"]["metallb.io/loadBalancerIPs"], "192.0.2.7,2001:db8::7");

    metadata["labels"]["other"] = "c".into();
    cluster.put(service);
    cluster.gateways = vec![gateway("web", &[(80, "HTTP")])];
    cluster.settle();
    let (service, label) = (cluster.service("web-skiff"), "gateway.networking.k8s.io/gateway-name");
    assert_eq!(service["metadata"]["labels"], json!({label: "web", "other": "c"}));
    assert_eq!(service["metadata"]["annotations"], json!({"skiff.dev/managed-labels": label}));
}

#[test]
fn the_endpoints_are_the_nodes_with_an_ingress() {
    let mut cluster = Cluster::with_pool(vec![gateway("web", &[(80, "HTTP")])]);
    let mut without_ingress = node("n3", &["10.0.0.3"], "True");
    without_ingress["metadata"]["annotations"] = json!({});
    let dual_stack = node("n1", &["10.0.0.1", "fd00::1"], "True");
    cluster.nodes = vec![node("n2", &["10.0.0.2"], "False"), dual_stack, without_ingress];
    cluster.settle();
    let mut service = cluster.service("web-skiff");
    service["spec"]["ipFamilies"] = json!(["IPv4", "IPv6"]);
    cluster.put(service);
    cluster.settle();
    let endpoint = |node: &str, ip: &str, ready: bool| {
        json!({"addresses": [ip], "nodeName": node,
            "conditions": {"ready": ready, "serving": ready, "terminating": false}})
    };
    let endpoints = |cluster: &Cluster| -> Value {
        cluster.of_kind("EndpointSlice").iter().map(|slice| slice["endpoints"].clone()).collect()
    };
    let ipv4 = [endpoint("n1", "10.0.0.1", true), endpoint("n2", "10.0.0.2", false)];
    assert_eq!(endpoints(&cluster), json!([ipv4, [endpoint("n1", "fd00::1", true)]]));
    let ports = json!([{"name": "tcp-80", "protocol": "TCP", "port": 61000}]);
    assert_eq!(cluster.of_kind("EndpointSlice")[0]["ports"], ports);

    cluster.nodes = vec![node("n2", &["10.0.0.2"], "True")];
    cluster.nodes[0]["metadata"]["labels"] = json!({INGRESS_TLS_LABEL: "false"});
    cluster.settle();
    assert_eq!(endpoints(&cluster), json!([[endpoint("n2", "10.0.0.2", true)]]));

    cluster.gateways[0]["spec"]["listeners"][0]["tls"] =
        json!({"certificateRefs": [{"name": "a"}]});
    cluster.settle();
    assert_eq!(endpoints(&cluster), json!([]), "the node cannot read the certificate");
}

#[test]
fn only_the_gateways_own_service_is_changed_or_deleted() {
    let mut cluster = Cluster::with_pool(["a", "b"].map(|n| gateway(n, &[(80, "HTTP")])).into());
    cluster.put(json!({"kind": "Service", "metadata": {"name": "a-skiff", "namespace": "shop"}}));
    let foreign = cluster.service("a-skiff");
    assert_eq!(cluster.settle(), ["ServiceConflict"]);
    assert_eq!(cluster.objects.len(), 2);
    for gateway in &mut cluster.gateways {
        gateway["spec"]["gatewayClassName"] = "other".into();
    }
    assert!(cluster.settle().is_empty());
    assert_eq!(cluster.objects, [foreign]);
}
