//! Gateways without an address pool, against a fake API. `tests/e2e/tests/gateway` covers the features.
//!
//! Each test has fixed ports of its own, below the range of ephemeral ports.

mod access;
mod changes;
mod incremental;
mod listener_sets;
mod ports;
mod restarts;

use std::net::SocketAddr;
use std::sync::Arc;

use serde_json::{Value, json};
use skiff_client::Target;
use skiff_client::testing::{FakeApi, SERVED};
use skiff_ingress::Limits;
use skiff_proto::Resource;
use skiff_proto::model::gateway::service_name;
use skiff_proto::resource::{GATEWAYS, HTTP_ROUTES, SERVICES};
use skiff_test_support::wait::until;

use crate::fixture::{Answer, Upstream, ask, private_loopback};
use crate::tls::edge::Edge;

const OK: &str = "True Accepted";

async fn start_on(api: Arc<FakeApi>) -> Edge {
    Edge::on(api, private_loopback(), Limits::default()).await
}

/// An ingress, and the Services `blue` and `green`, whose pods respond with that name.
async fn start() -> (Edge, [Upstream; 2]) {
    let edge = start_on(FakeApi::new()).await;
    let pods = [Upstream::saying("blue").await, Upstream::saying("green").await];
    edge.service("blue", "", &[pods[0].addr]);
    edge.service("green", "", &[pods[1].addr]);
    (edge, pods)
}

fn split(name: &str) -> (&str, &str) {
    name.split_once('/').unwrap_or(("default", name))
}

/// Creates the object `[NAMESPACE/]NAME`, or changes its spec. It was created in the year `year`.
fn apply(api: &FakeApi, resource: &Resource, name: &str, year: u32, spec: Value) {
    let (namespace, name) = split(name);
    if !api.value(resource, namespace, name).is_null() {
        api.edit(&Target::one(resource, namespace, name), |object| object["spec"] = spec);
        return;
    }
    let kind = SERVED.iter().find(|served| served.resource == *resource).expect("a kind").kind;
    let created = format!("{year}-01-01T00:00:00Z");
    let metadata = json!({"namespace": namespace, "name": name, "creationTimestamp": created});
    let version = resource.api_version();
    api.put(
        resource,
        json!({"apiVersion": version, "kind": kind, "metadata": metadata, "spec": spec}),
    );
}

/// A Gateway, and the Service that the controller would create for it.
fn gateway(api: &FakeApi, name: &str, year: u32, listeners: Value) {
    apply(api, &GATEWAYS, name, year, json!({"gatewayClassName": "skiff", "listeners": listeners}));
    let uid = &api.value(&GATEWAYS, "default", name)["metadata"]["uid"];
    let service = service_name(name);
    if api.value(&SERVICES, "default", &service)["metadata"]["ownerReferences"][0]["uid"] != *uid {
        let owner = json!({"apiVersion": GATEWAYS.api_version(), "kind": "Gateway", "name": name, "uid": uid});
        let metadata = json!({"namespace": "default", "name": service, "ownerReferences": [owner]});
        api.put(&SERVICES, json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata}));
    }
}

fn listener(name: &str, protocol: &str, port: u16, hostname: &str) -> Value {
    let mut listener = json!({"name": name, "protocol": protocol, "port": port});
    if !hostname.is_empty() {
        listener["hostname"] = hostname.into();
    }
    if protocol == "HTTPS" {
        listener["tls"] = json!({"certificateRefs": [{"name": "certificate"}]});
    }
    listener
}

fn rule(path: &str, service: &str) -> Value {
    json!({"matches": [{"path": {"value": path}}], "backendRefs": [{"name": service, "port": 80}]})
}

fn route_spec(gateway: &str, hosts: &[&str], rules: Value) -> Value {
    json!({"parentRefs": [{"name": gateway}], "hostnames": hosts, "rules": rules})
}

/// An HTTPRoute that sends all requests for the hosts to a Service.
fn route(api: &FakeApi, name: &str, gateway: &str, hosts: &[&str], service: &str) {
    apply(api, &HTTP_ROUTES, name, 2020, route_spec(gateway, hosts, json!([rule("/", service)])));
}

/// `STATUS REASON: MESSAGE` of a condition of the object's status at `pointer`. Empty if it is
/// missing or out of date.
fn condition(api: &FakeApi, resource: &Resource, name: &str, pointer: &str, type_: &str) -> String {
    let object = api.value(resource, split(name).0, split(name).1);
    let all = object.pointer(&format!("/status{pointer}/conditions")).and_then(Value::as_array);
    let is_wanted = |of: &&Value| {
        of["type"] == type_ && of["observedGeneration"] == object["metadata"]["generation"]
    };
    let Some(found) = all.into_iter().flatten().find(is_wanted) else { return String::new() };
    let text = |field: &str| found[field].as_str().unwrap_or_default();
    format!("{} {}: {}", text("status"), text("reason"), text("message"))
}

/// Waits until the condition of an HTTPRoute's first parent starts with `expected`, and returns it.
async fn route_has(api: &FakeApi, name: &str, type_: &str, expected: &str) -> String {
    let read = |api: &FakeApi| condition(api, &HTTP_ROUTES, name, "/parents/0", type_);
    api.until(&format!("{name}: {type_} {expected}"), |api| read(api).starts_with(expected)).await;
    read(api)
}

async fn listener_has(api: &FakeApi, name: &str, index: usize, type_: &str, expected: &str) {
    let read =
        |api: &FakeApi| condition(api, &GATEWAYS, name, &format!("/listeners/{index}"), type_);
    let what = format!("{name}, listener {index}: {type_} {expected}");
    api.until(&what, |api| read(api).starts_with(expected)).await;
}

/// The name of the pod, or else the status code.
fn outcome(answer: Answer) -> String {
    if answer.status == 200 { answer.body } else { answer.status.to_string() }
}

async fn get(address: SocketAddr, host: &str, path: &str) -> String {
    let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
    outcome(ask(address, &request).await)
}

async fn becomes(address: SocketAddr, host: &str, expected: &str) {
    let holds = async || get(address, host, "/").await == expected;
    until(&format!("{expected} for {host}"), holds).await;
}

fn fixed_port(port: u16) -> SocketAddr {
    SocketAddr::new(private_loopback().ip(), port)
}
