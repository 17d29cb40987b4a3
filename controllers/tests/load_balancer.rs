//! The built-in load balancer beside another one.

use std::time::Duration;

use serde_json::{Value, json};
use skiff_client::Target;
use skiff_controllers::Config;
use skiff_proto::resource::{EVENTS, NODES, SERVICES};

use crate::support::{Cluster, object};

const EXTERNAL: &str = "skiff.dev/external-load-balancer";

#[tokio::test(start_paused = true)]
async fn a_service_is_left_to_a_controller_that_keeps_changing_its_address() {
    // Without a pool of its own, MetalLB removes the address.
    for (pool, own, other) in [
        (None, "192.0.2.1", Some("192.0.2.99")),
        (None, "192.0.2.1", None),
        (Some("192.0.2.8-192.0.2.9"), "192.0.2.8", Some("192.0.2.99")),
    ] {
        let config = || Config {
            load_balancer_pool: pool.map(|pool| pool.parse().expect("a pool")).unwrap_or_default(),
            ..Config::default()
        };
        let cluster = Cluster::start(20, config()).await;
        let api = cluster.api.clone();
        let mut node = object("Node", "", "n1", json!({}));
        node["status"] = json!({"conditions": [{"type": "Ready", "status": "True"}],
            "addresses": [{"type": "InternalIP", "address": "192.0.2.1"}]});
        api.put(&NODES, node);
        let spec = json!({"type": "LoadBalancer", "ipFamilies": ["IPv4"], "ports": [{"port": 81}]});
        let create = || api.put(&SERVICES, object("Service", "shop", "web", spec.clone()));
        let target = Target::of(&SERVICES, &create());
        let expect = async |address: Option<&str>, conflicts: usize| {
            tokio::time::sleep(Duration::from_secs(2)).await;
            let service = api.value(&SERVICES, "shop", "web");
            assert_eq!(service["status"]["loadBalancer"]["ingress"][0]["ip"].as_str(), address);
            let mut events = api.all(&EVENTS);
            events.retain(|event| event["reason"] == "LoadBalancerConflict");
            assert_eq!(events.len(), conflicts);
        };
        expect(Some(own), 0).await;
        // A new Service of the same name is not a conflict.
        api.remove(&SERVICES, "shop", "web");
        create();
        expect(Some(own), 0).await;

        let ingress: Vec<Value> = other.iter().map(|ip| json!({"ip": ip})).collect();
        for (address, conflicts) in [(Some(own), 1), (other, 2)] {
            api.edit(&target.clone().subresource("status"), |service| {
                service["status"]["loadBalancer"]["ingress"] = json!(ingress);
            });
            expect(address, conflicts).await;
        }
        cluster.end().await;
        // The fake drops annotations from a status update. An end-to-end test covers that write.
        api.edit(&target, |service| service["metadata"]["annotations"][EXTERNAL] = "true".into());
        let cluster = Cluster::start_on(api.clone(), config()).await;
        expect(other, 2).await;
        api.edit(&target, |service| service["metadata"]["annotations"] = json!({}));
        expect(Some(own), 2).await;
        cluster.end().await;
    }
}
