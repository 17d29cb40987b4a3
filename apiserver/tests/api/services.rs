//! Services: cluster IPs and node ports that survive races, refusals and restarts.

use std::collections::HashSet;

use serde_json::{Value, json};
use skiff_apiserver::Config;
use skiff_proto::resource::{NODES, PODS, SERVICES};

use crate::support::{Server, one, pod, value};

fn service(name: &str, spec: Value) -> Value {
    let mut service =
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec});
    service["spec"]["ports"] = json!([{"port": 80}]);
    service
}

#[tokio::test]
async fn racing_services_get_different_addresses() {
    let config = Config { node_port_range: (30000, 30019), ..Config::default() };
    let server = Server::with(config).await;
    let services: Vec<Value> =
        (0..20).map(|n| service(&format!("s{n}"), json!({"type": "NodePort"}))).collect();
    let resource = SERVICES;
    let creates = services.into_iter().map(|s| server.create(&resource, "default", s));
    let mut ips = HashSet::new();
    let mut ports = HashSet::new();
    for created in futures_util::future::join_all(creates).await {
        let created = value(&created.unwrap());
        ips.insert(created["spec"]["clusterIP"].as_str().unwrap().to_owned());
        ports.insert(created["spec"]["ports"][0]["nodePort"].as_i64().unwrap());
    }
    assert_eq!((ips.len(), ports.len()), (20, 20));
    let full = server.create(&SERVICES, "default", service("s", json!({"type": "NodePort"}))).await;
    assert_eq!(
        full.unwrap_err().message,
        "Internal error occurred: failed to allocate a nodePort: range is full"
    );
    server.delete(&one(&SERVICES, "s7")).await.unwrap();
    server.create(&SERVICES, "default", service("s", json!({"type": "NodePort"}))).await.unwrap();
}

#[tokio::test]
async fn an_address_is_taken_across_restarts_until_its_service_goes() {
    let server = Server::start().await;
    let ip = json!({"clusterIP": "10.43.0.10"});
    server.create(&SERVICES, "default", service("dns", ip.clone())).await.unwrap();
    let server = server.restart(Config::default()).await;
    let refused = server.create(&SERVICES, "default", service("b", ip.clone())).await.unwrap_err();
    assert_eq!(refused.code, 422);
    assert!(
        refused
            .message
            .ends_with("failed to allocate IP 10.43.0.10: provided IP is already allocated"),
        "{refused}"
    );
    server.delete(&one(&SERVICES, "dns")).await.unwrap();
    server.create(&SERVICES, "default", service("b", ip)).await.unwrap();
}

#[tokio::test]
async fn both_protocols_of_a_port_share_a_node_port() {
    let server = Server::start().await;
    let mut dns = service("dns", json!({"type": "NodePort"}));
    dns["spec"]["ports"] = json!([{"name": "a", "port": 53}, {"name": "b", "port": 54},
        {"name": "c", "port": 53, "protocol": "UDP"}]);
    let created = value(&server.create(&SERVICES, "default", dns).await.unwrap());
    let [a, b, c] = [0, 1, 2].map(|n| &created["spec"]["ports"][n]["nodePort"]);
    assert!(a == c && a != b, "{created}");
}

#[tokio::test]
async fn an_update_takes_and_gives_back() {
    let server = Server::start().await;
    let created = server.create(&SERVICES, "default", service("a", json!({}))).await.unwrap();
    let target = one(&SERVICES, "a");
    let node_port = server.merge(&target, json!({"spec": {"type": "NodePort"}})).await.unwrap();
    let port = value(&node_port)["spec"]["ports"][0]["nodePort"].clone();
    assert!(port.as_i64().unwrap() >= 30000);
    assert_eq!(value(&node_port)["spec"]["clusterIP"], value(&created)["spec"]["clusterIP"]);
    let mut other = service("b", json!({"type": "NodePort"}));
    other["spec"]["ports"][0]["nodePort"] = port.clone();
    let refused = server.create(&SERVICES, "default", other.clone()).await.unwrap_err();
    assert!(refused.message.ends_with("provided port is already allocated"), "{refused}");
    let plain = server.merge(&target, json!({"spec": {"type": "ClusterIP"}})).await.unwrap();
    assert_eq!(value(&plain)["spec"]["ports"][0].get("nodePort"), None);
    server.create(&SERVICES, "default", other).await.unwrap();
}

#[tokio::test]
async fn nobody_takes_what_the_cluster_listens_on() {
    let sockets = vec![
        ("the API server".to_owned(), "0.0.0.0:6443".parse().unwrap()),
        ("the ingress".to_owned(), "0.0.0.0:80".parse().unwrap()),
    ];
    let advertise = Some(("192.0.2.7".parse().unwrap(), 6443));
    let server = Server::with(Config { advertise, sockets, ..Config::default() }).await;
    for (name, address) in [("n1", "192.0.2.7"), ("n2", "192.0.2.8")] {
        let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}, "status": {
            "addresses": [{"type": "InternalIP", "address": address}],
            "daemonEndpoints": {"kubeletEndpoint": {"Port": 10250}}}});
        server.create(&NODES, "", node).await.unwrap();
    }
    let at = |name: &str, ip: &str, port: u16| {
        let spec = json!({"externalIPs": [ip]});
        let mut service = service(name, spec);
        service["spec"]["ports"] = json!([{"port": port}]);
        service
    };
    for (ip, port, why) in [
        ("192.0.2.7", 6443, "port 6443 at this address is reserved for the API server"),
        ("192.0.2.7", 80, "port 80 at this address is reserved for the ingress"),
        ("192.0.2.8", 10250, "port 10250 at this address is reserved for the kubelet of n2"),
        (
            "10.43.0.1",
            443,
            "port 443 at this address is reserved for the Service default/kubernetes",
        ),
        ("127.0.0.1", 6443, "may not be in the loopback range"),
        ("0.0.0.0", 6443, "may not be unspecified (0.0.0.0)"),
        ("169.254.169.254", 80, "may not be in the link-local range"),
        ("224.0.0.1", 80, "may not be in the link-local multicast range"),
    ] {
        let refused = server.create(&SERVICES, "default", at("x", ip, port)).await.unwrap_err();
        assert_eq!(refused.code, 422, "{refused}");
        assert!(refused.message.contains(why), "{ip}:{port}: {refused}");
    }
    // An update must not either, and other ports of the same addresses are free.
    server.create(&SERVICES, "default", at("x", "192.0.2.7", 8080)).await.unwrap();
    let patch = json!({"spec": {"ports": [{"port": 6443}]}});
    let refused = server.merge(&one(&SERVICES, "x"), patch).await.unwrap_err();
    assert!(refused.message.contains("reserved for the API server"), "{refused}");

    // A pod with such a hostPort goes to another node, whoever chooses it.
    let mut greedy = pod("greedy");
    greedy["spec"]["containers"][0]["ports"] = json!([{"containerPort": 80, "hostPort": 6443}]);
    server.create(&PODS, "default", greedy.clone()).await.unwrap();
    let why = r#"pods "greedy" is forbidden: hostPort 6443 is reserved for the API server on node n1; choose another port or another node"#;
    let refused = server.bind("greedy", "n1").await.unwrap_err();
    assert_eq!((refused.code, refused.message.as_str()), (403, why));
    server.bind("greedy", "n2").await.unwrap();
    greedy["metadata"]["name"] = json!("placed");
    greedy["spec"]["nodeName"] = json!("n1");
    let refused = server.create(&PODS, "default", greedy).await.unwrap_err();
    assert_eq!(refused.message, why.replace("greedy", "placed"));
}

#[tokio::test]
async fn families_that_the_cluster_has_not_are_refused() {
    let server = Server::start().await;
    for (spec, why) in [
        (
            json!({"ipFamilies": ["IPv6"]}),
            r#"Service "x" is invalid: spec.ipFamilies[0]: Invalid value: "IPv6": not configured on this cluster"#,
        ),
        (
            json!({"ipFamilyPolicy": "RequireDualStack"}),
            r#"Service "x" is invalid: spec.ipFamilyPolicy: Invalid value: "RequireDualStack": this cluster is not configured for dual-stack services"#,
        ),
    ] {
        let refused = server.create(&SERVICES, "default", service("x", spec)).await.unwrap_err();
        assert_eq!((refused.code, refused.message.as_str()), (422, why));
    }
    let headless = service("x", json!({"clusterIP": "None"}));
    let created = value(&server.create(&SERVICES, "default", headless).await.unwrap());
    assert_eq!(created["spec"]["ipFamilies"], json!(["IPv4", "IPv6"]));
    assert_eq!(created["spec"]["ipFamilyPolicy"], "RequireDualStack");
    let patch = json!({"metadata": {"labels": {"a": "b"}}});
    server.merge(&one(&SERVICES, "x"), patch).await.unwrap();
}

/// "[sig-network] [Feature:IPv6DualStack] should create service with ipv4,v6 cluster ip", and its relatives.
#[tokio::test]
async fn a_cluster_of_two_families_gives_one_or_both() {
    let service_cidr = "10.43.0.0/16,fd43::/112".parse().unwrap();
    let server = Server::with(Config { service_cidr, ..Config::default() }).await;
    for (name, spec, families) in [
        ("plain", json!({}), json!(["IPv4"])),
        ("single", json!({"ipFamilyPolicy": "SingleStack"}), json!(["IPv4"])),
        ("v4", json!({"ipFamilies": ["IPv4"]}), json!(["IPv4"])),
        ("v6", json!({"ipFamilies": ["IPv6"]}), json!(["IPv6"])),
        ("prefers", json!({"ipFamilyPolicy": "PreferDualStack"}), json!(["IPv4", "IPv6"])),
        (
            "v4-v6",
            json!({"ipFamilyPolicy": "RequireDualStack", "ipFamilies": ["IPv4", "IPv6"]}),
            json!(["IPv4", "IPv6"]),
        ),
        (
            "v6-v4",
            json!({"ipFamilyPolicy": "RequireDualStack", "ipFamilies": ["IPv6", "IPv4"]}),
            json!(["IPv6", "IPv4"]),
        ),
    ] {
        let created = server.create(&SERVICES, "default", service(name, spec)).await.unwrap();
        let spec = &value(&created)["spec"];
        assert_eq!(spec["ipFamilies"], families, "{name}");
        let ips: Vec<&str> =
            spec["clusterIPs"].as_array().unwrap().iter().filter_map(Value::as_str).collect();
        let of = |ip: &&str| if ip.contains(':') { "IPv6" } else { "IPv4" };
        assert_eq!(json!(ips.iter().map(of).collect::<Vec<_>>()), families, "{name}: {ips:?}");
        assert_eq!(spec["clusterIP"], ips[0]);
    }
}

#[tokio::test]
async fn the_second_address_goes_with_the_second_family() {
    let service_cidr = "10.43.0.0/16,fd43::/112".parse().unwrap();
    let server = Server::with(Config { service_cidr, ..Config::default() }).await;
    let both =
        json!({"ipFamilyPolicy": "RequireDualStack", "clusterIPs": ["10.43.0.9", "fd43::9"]});
    server.create(&SERVICES, "default", service("a", both)).await.unwrap();
    let other = service("b", json!({"clusterIP": "fd43::9"}));
    let refused = server.create(&SERVICES, "default", other.clone()).await.unwrap_err();
    assert!(refused.message.ends_with("provided IP is already allocated"), "{refused}");
    let target = one(&SERVICES, "a");
    let fewer = json!({"spec": {"clusterIPs": ["10.43.0.9"]}});
    let refused = server.merge(&target, fewer).await.unwrap_err();
    assert!(
        refused.message.contains("must be 'SingleStack' to release the secondary cluster IP"),
        "{refused}"
    );
    let policy = |name: &str| json!({"spec": {"ipFamilyPolicy": name}});
    let single = value(&server.merge(&target, policy("SingleStack")).await.unwrap());
    assert_eq!(single["spec"]["clusterIPs"], json!(["10.43.0.9"]));
    assert_eq!(single["spec"]["ipFamilies"], json!(["IPv4"]));
    server.create(&SERVICES, "default", other).await.unwrap();
    let again = value(&server.merge(&target, policy("PreferDualStack")).await.unwrap());
    assert_eq!(again["spec"]["clusterIPs"].as_array().unwrap().len(), 2);
    assert_ne!(again["spec"]["clusterIPs"][1], "fd43::9");
}

#[tokio::test]
async fn an_update_creates_a_service_but_brings_none_back() {
    let server = Server::start().await;
    let target = one(&SERVICES, "s");
    let spec = json!({"selector": {"app": "a"}});
    let made = server.update(&target, service("s", spec.clone())).await.unwrap();
    server.delete(&target).await.unwrap();
    let mut read = service("s", spec);
    read["metadata"]["resourceVersion"] = json!(made.resource_version());
    let gone = server.update(&target, read).await.unwrap_err();
    assert_eq!(gone.message, r#"services "s" not found"#);
}

#[tokio::test]
async fn a_dry_run_is_told_what_is_taken() {
    let server = Server::start().await;
    let first = value(&server.create(&SERVICES, "default", service("a", json!({}))).await.unwrap());
    let second = service("b", json!({"clusterIP": first["spec"]["clusterIP"]})).to_string();
    let all = skiff_client::Target::all(&SERVICES, "default");
    let dry = skiff_client::WriteOptions { dry_run: true, ..Default::default() };
    assert_eq!(server.api.create(&all, second.into(), &dry).await.unwrap_err().code, 422);
}

#[tokio::test]
async fn a_load_balancer_gives_up_its_node_ports() {
    let server = Server::start().await;
    let balancer = service("web", json!({"type": "LoadBalancer"}));
    let created = server.create(&SERVICES, "default", balancer).await.unwrap();
    assert!(value(&created)["spec"]["ports"][0]["nodePort"].is_number());
    let patch = json!({"spec": {"allocateLoadBalancerNodePorts": false, "ports": [{"port": 80}]}});
    let updated = server.merge(&one(&SERVICES, "web"), patch).await.unwrap();
    assert_eq!(value(&updated)["spec"]["ports"][0]["nodePort"], Value::Null);
}

#[tokio::test]
async fn an_external_name_has_no_internal_traffic_policy() {
    let server = Server::start().await;
    server.create(&SERVICES, "default", service("web", json!({}))).await.unwrap();
    let patch = json!({"spec": {"type": "ExternalName", "externalName": "a.test"}});
    let updated = server.merge(&one(&SERVICES, "web"), patch).await.unwrap();
    assert_eq!(value(&updated)["spec"]["internalTrafficPolicy"], Value::Null);
}
