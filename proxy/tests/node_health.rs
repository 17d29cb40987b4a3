//! kube-proxy's health and metrics ports. Needs root, iproute2 and nftables.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use serde_json::json;
use skiff_client::testing::FakeApi;
use skiff_proto::resource::NODES;
use skiff_proxy::Mode;
use skiff_test_support::wait::block_until;

use crate::lab::Lab;

/// The whole response, or nothing.
pub fn get(lab: &Lab, port: u16, path: &str) -> String {
    let response = lab.node.within(|| {
        let mut stream = TcpStream::connect(("127.0.0.1", port))?;
        write!(stream, "GET {path} HTTP/1.1\r\nHost: n1\r\nConnection: close\r\n\r\n")?;
        let mut response = String::new();
        stream.read_to_string(&mut response).map(|_| response)
    });
    response.unwrap_or_default()
}

#[test]
fn load_balancers_are_told_to_leave_a_node_that_will_be_deleted() {
    let (lab, api) = (Lab::new(), FakeApi::new());
    let taken = lab.node.within(|| TcpListener::bind("0.0.0.0:10256")).unwrap();
    let _proxy = lab.start(&api, Mode::Nftables);
    drop(taken);
    let has = |path, status| get(&lab, 10256, path).split(' ').nth(1) == Some(status);
    block_until("the freed port is served", || has("/healthz", "200"));
    assert!(get(&lab, 10249, "/proxyMode").ends_with("\r\nnftables"));
    assert!(get(&lab, 10249, "/metrics").contains("sync_proxy_rules_duration_seconds_count "));

    let taints = json!([{"key": "ToBeDeletedByClusterAutoscaler", "effect": "NoSchedule"}]);
    api.put(&NODES, json!({"metadata": {"name": "n1"}, "spec": {"taints": taints}}));
    block_until("the node is not eligible", || has("/healthz", "503"));
    assert!(has("/livez", "200"));
}
