//! Writes that touch more keys than the 128 operations of one etcd transaction.

use std::collections::BTreeSet;
use std::ops::Range;

use serde_json::{Value, json};
use skiff_apiserver::Config;
use skiff_client::Target;
use skiff_proto::Object;
use skiff_proto::resource::{CONFIG_MAPS, RESOURCE_QUOTAS, SERVICES};
use skiff_store::kv::{KeyRange, RangeRequest};

use crate::support::{Server, config_map, one, value};

/// A NodePort Service with these node ports; 0 lets the server choose.
fn service(name: &str, node_ports: impl IntoIterator<Item = i64>) -> Value {
    let port =
        |(n, node_port)| json!({"name": format!("p{n}"), "port": n + 1, "nodePort": node_port});
    let ports: Vec<Value> = node_ports.into_iter().enumerate().map(port).collect();
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
           "spec": {"type": "NodePort", "ports": ports}})
}

fn node_ports(service: &Object) -> BTreeSet<i64> {
    let service = value(service);
    let ports = service["spec"]["ports"].as_array().unwrap();
    ports.iter().map(|port| port["nodePort"].as_i64().unwrap()).collect()
}

/// The node ports that the store records as allocated.
async fn allocated(server: &Server) -> BTreeSet<i64> {
    const PREFIX: &str = "/registry/ranges/servicenodeports/";
    let keys = server.kv.range(RangeRequest::new(KeyRange::Prefix(PREFIX.into()))).await.unwrap();
    let port = |key: &[u8]| std::str::from_utf8(&key[PREFIX.len()..]).unwrap().parse().unwrap();
    keys.kvs.iter().map(|kv| port(&kv.key)).collect()
}

#[tokio::test]
async fn a_service_with_many_node_ports_is_created_changed_and_deleted() {
    let server = Server::start().await;
    let target = one(&SERVICES, "big");
    for count in [124, 125, 126, 127, 130, 1000] {
        let created = server.create(&SERVICES, "default", service("big", vec![0; count])).await;
        let chosen = node_ports(&created.unwrap());
        assert_eq!((chosen.len(), allocated(&server).await), (count, chosen));
        let moved: Range<i64> = 31000..31100;
        server.merge(&target, service("big", moved.clone())).await.unwrap();
        assert_eq!(allocated(&server).await, moved.collect());
        server.merge(&target, service("big", 30000..30000 + count as i64)).await.unwrap();
        server.delete(&target).await.unwrap();
        assert_eq!(allocated(&server).await, BTreeSet::new());
    }
}

#[tokio::test]
async fn one_taken_port_among_many_allocates_nothing() {
    let server = Server::start().await;
    server.create(&SERVICES, "default", service("small", [30129])).await.unwrap();
    let rejected = server.create(&SERVICES, "default", service("big", 30000..30130)).await;
    assert_eq!(
        rejected.unwrap_err().message,
        "Service \"big\" is invalid: spec.ports[129].nodePort: Invalid value: 30129: provided port is already allocated"
    );
    assert_eq!(allocated(&server).await, BTreeSet::from([30129]));
}

#[tokio::test]
async fn racing_large_services_share_no_port() {
    let server =
        Server::with(Config { node_port_range: (30000, 30519), ..Config::default() }).await;
    let resource = SERVICES;
    let create = |n| server.create(&resource, "default", service(&format!("s{n}"), [0; 130]));
    let created = futures_util::future::join_all((0..4).map(create)).await;
    let ports: BTreeSet<i64> =
        created.into_iter().flat_map(|one| node_ports(&one.unwrap())).collect();
    assert_eq!(ports, (30000..30520).collect());
}

#[tokio::test]
async fn every_one_of_many_quotas_is_charged() {
    let server = Server::start().await;
    let hard = json!({"configmaps": "1"});
    for n in 0..130 {
        let name = format!("q{n}");
        let quota = json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": name},
                           "spec": {"hard": hard}});
        server.create(&RESOURCE_QUOTAS, "default", quota).await.unwrap();
        let status = json!({"status": {"hard": hard, "used": {"configmaps": "0"}}});
        server.merge(&one(&RESOURCE_QUOTAS, &name).subresource("status"), status).await.unwrap();
    }
    server.config_map("first", "1").await;
    let quotas =
        server.api.list(&Target::all(&RESOURCE_QUOTAS, "default"), &Default::default()).await;
    let charged =
        quotas.unwrap().items.into_iter().filter(|quota| value(quota)["status"]["used"] == hard);
    assert_eq!(charged.count(), 130);
    let second = server.create(&CONFIG_MAPS, "default", config_map("second", "1")).await;
    assert_eq!(second.unwrap_err().code, 403);
}
