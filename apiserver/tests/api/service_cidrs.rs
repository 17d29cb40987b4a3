//! ServiceCIDRs extend the range of cluster IPs, and IPAddresses reserve addresses in it.

use serde_json::{Value, json};
use skiff_apiserver::Config;
use skiff_client::{ListOptions, Target, WatchOptions};
use skiff_proto::Status;
use skiff_proto::resource::{IP_ADDRESSES, SERVICE_CIDRS, SERVICES};

use crate::support::{Server, next, one, until, value};

const API_VERSION: &str = "networking.k8s.io/v1";

fn config(service_cidr: &str) -> Config {
    Config { service_cidr: service_cidr.parse().unwrap(), ..Config::default() }
}

/// Returns the cluster IP.
async fn create_service(server: &Server, name: &str, mut spec: Value) -> Result<String, Status> {
    spec["ports"] = json!([{"port": 80}]);
    let service =
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec});
    let created = server.create(&SERVICES, "default", service).await?;
    Ok(value(&created)["spec"]["clusterIP"].as_str().unwrap().to_owned())
}

async fn add_range(server: &Server, name: &str, cidr: &str) {
    let object = json!({"apiVersion": API_VERSION, "kind": "ServiceCIDR",
        "metadata": {"name": name}, "spec": {"cidrs": [cidr]}});
    server.create(&SERVICE_CIDRS, "", object).await.unwrap();
}

async fn ready(server: &Server, name: &str, status: &str) -> Value {
    until(server, &SERVICE_CIDRS, name, |o| o["status"]["conditions"][0]["status"] == status).await
}

fn reservation(ip: &str) -> Value {
    json!({"apiVersion": API_VERSION, "kind": "IPAddress", "metadata": {"name": ip},
        "spec": {"parentRef": {"group": "example.com", "resource": "gateways", "name": "edge"}}})
}

#[tokio::test]
async fn a_range_must_not_overlap_the_pod_cidr() {
    let cluster_cidr = Some("10.42.0.0/16".parse().unwrap());
    let server = Server::with(Config { cluster_cidr, ..Config::default() }).await;
    for cidr in ["10.42.5.0/24", "10.40.0.0/14"] {
        let object = json!({"apiVersion": API_VERSION, "kind": "ServiceCIDR",
            "metadata": {"name": "more"}, "spec": {"cidrs": [cidr]}});
        let rejected = server.create(&SERVICE_CIDRS, "", object).await.unwrap_err();
        assert!(rejected.message.contains("overlaps the pod CIDR 10.42.0.0/16"), "{rejected}");
    }
    add_range(&server, "more", "10.44.0.0/16").await;
}

#[tokio::test]
async fn an_added_range_is_used_once_the_first_is_full() {
    let server = Server::with(config("10.43.0.0/28")).await;
    for host in 1..14 {
        server.create(&IP_ADDRESSES, "", reservation(&format!("10.43.0.{host}"))).await.unwrap();
    }
    assert_eq!(create_service(&server, "last", json!({})).await.unwrap(), "10.43.0.14");
    let full = create_service(&server, "next", json!({})).await.unwrap_err();
    assert!(full.message.ends_with("range is full"), "{full}");

    add_range(&server, "more", "10.50.0.0/30").await;
    let requested = create_service(&server, "requested", json!({"clusterIP": "10.50.0.1"})).await;
    assert_eq!(requested.unwrap(), "10.50.0.1");
    assert_eq!(create_service(&server, "next", json!({})).await.unwrap(), "10.50.0.2");
    let hijack = json!({"clusterIP": "None", "externalIPs": ["10.50.0.2"]});
    let rejected = create_service(&server, "hijack", hijack).await.unwrap_err();
    assert!(rejected.message.ends_with("may not be an address of the cluster's Services"));
}

#[tokio::test]
async fn a_deleted_range_stays_until_its_services_are_gone() {
    let server = Server::start().await;
    add_range(&server, "more", "10.50.0.0/24").await;
    let added = ready(&server, "more", "True").await;
    assert_eq!(
        added["metadata"]["finalizers"],
        json!(["networking.k8s.io/service-cidr-finalizer"])
    );
    create_service(&server, "web", json!({"clusterIP": "10.50.0.7"})).await.unwrap();

    let target = Target::one(&SERVICE_CIDRS, "", "more");
    server.delete(&target).await.unwrap();
    ready(&server, "more", "False").await;
    let late = create_service(&server, "late", json!({"clusterIP": "10.50.0.8"})).await;
    assert!(late.unwrap_err().message.ends_with("The range of valid IPs is 10.43.0.0/16"));
    server.merge(&one(&SERVICES, "web"), json!({"spec": {"selector": {"a": "b"}}})).await.unwrap();

    let mut events = server.api.watch(&target, &WatchOptions::default()).await.unwrap();
    assert_eq!(next(&mut events).await, "ADDED more");
    server.delete(&one(&SERVICES, "web")).await.unwrap();
    assert_eq!(next(&mut events).await, "DELETED more");
}

#[tokio::test]
async fn the_default_range_survives_a_restart_and_follows_the_flag() {
    let server = Server::start().await;
    let before = ready(&server, "kubernetes", "True").await;
    let server = server.restart(Config::default()).await;
    add_range(&server, "more", "10.50.0.0/24").await;
    ready(&server, "more", "True").await;
    let status = Target::one(&SERVICE_CIDRS, "", "kubernetes").subresource("status");
    assert_eq!(value(&server.api.get(&status).await.unwrap()), before);

    let mut server = server;
    for flag in ["10.43.0.0/16,fd43::/112", "10.42.0.0/15"] {
        server = server.restart(config(flag)).await;
        let cidrs: Value = flag.split(',').collect();
        until(&server, &SERVICE_CIDRS, "kubernetes", |o| o["spec"]["cidrs"] == cidrs).await;
    }
}

#[tokio::test]
async fn an_address_belongs_to_a_service_or_to_a_reservation() {
    let server = Server::start().await;
    let all = Target::all(&IP_ADDRESSES, "");
    let resource_version =
        server.api.list(&all, &ListOptions::default()).await.unwrap().resource_version;
    let since = WatchOptions { resource_version, ..WatchOptions::default() };
    let mut events = server.api.watch(&all, &since).await.unwrap();
    let (target, spec) =
        (Target::one(&IP_ADDRESSES, "", "10.43.0.7"), json!({"clusterIP": "10.43.0.7"}));
    let label = json!({"metadata": {"labels": {"team": "a"}}});

    server.create(&IP_ADDRESSES, "", reservation("10.43.0.7")).await.unwrap();
    server.merge(&target, label.clone()).await.unwrap();
    let taken = create_service(&server, "web", spec.clone()).await.unwrap_err();
    assert!(taken.message.ends_with("provided IP is already allocated"), "{taken}");
    server.delete(&target).await.unwrap();
    create_service(&server, "web", spec).await.unwrap();

    let address = value(&server.api.get(&target).await.unwrap());
    let parent = json!({"resource": "services", "namespace": "default", "name": "web"});
    assert_eq!(address["spec"]["parentRef"], parent);
    assert_eq!(server.names(&IP_ADDRESSES, "", &ListOptions::default()).await, ["10.43.0.7"]);
    let again = server.create(&IP_ADDRESSES, "", reservation("10.43.0.7")).await;
    assert!(again.unwrap_err().is_already_exists());
    assert_eq!(server.merge(&target, label).await.unwrap_err().code, 403);
    assert_eq!(server.delete(&target).await.unwrap_err().code, 403);
    let mut forged = reservation("10.43.0.8");
    forged["metadata"]["labels"] = address["metadata"]["labels"].clone();
    assert_eq!(server.create(&IP_ADDRESSES, "", forged).await.unwrap_err().code, 403);

    server.delete(&one(&SERVICES, "web")).await.unwrap();
    for change in ["ADDED", "MODIFIED", "DELETED", "ADDED", "DELETED"] {
        assert_eq!(next(&mut events).await, format!("{change} 10.43.0.7"));
    }
}
