//! Services whose addresses belong to other nodes. Needs root and iproute2.

use serde_json::json;
use skiff_client::testing::FakeApi;
use skiff_proto::resource::NODES;
use skiff_proxy::Mode;
use skiff_test_support::wait::block_until;

use crate::lab::Lab;
use crate::plan::{service, slice};
use crate::ways::{TARGET, apply};

#[test]
fn the_relay_does_not_take_the_address_of_another_node() {
    let (lab, api) = (Lab::new(), FakeApi::new());
    let add_node = |name: &str, address: &str| {
        let status = json!({"addresses": [{"type": "InternalIP", "address": address}]});
        let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}, "status": status});
        api.put(&NODES, node);
    };
    add_node("n1", "192.0.2.1");
    add_node("n2", "192.0.2.2");
    let spec = json!({"type": "LoadBalancer", "clusterIP": "10.43.0.10", "externalIPs": ["192.0.2.3"],
        "ports": [{"name": "http", "port": 8088}]});
    let mut web = service("web", spec);
    web["status"] =
        json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}, {"ip": "192.0.2.2"}]}});
    apply(&api, &[web, slice("web", TARGET, &["10.42.0.5@n1"])]);
    let _proxy = lab.start(&api, Mode::Userspace);
    let has = |address| lab.node.run("ip address show lo").contains(address);
    assert!(!has("192.0.2.2") && has("192.0.2.3"));
    assert!(lab.client.ask("192.0.2.1:8088").unwrap().starts_with("one"));

    add_node("n3", "192.0.2.3");
    block_until("the new node's address is released", || !has("192.0.2.3"));
}
