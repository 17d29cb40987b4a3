//! The endpoints of the built-in DNS server.

use std::time::Duration;

use serde_json::{Value, json};
use skiff_controllers::Config;
use skiff_proto::resource::{ENDPOINT_SLICES, ENDPOINTS, SERVICES};

use crate::support::{Cluster, object};

#[tokio::test(start_paused = true)]
async fn services_for_coredns_get_the_built_in_server_as_their_endpoint() {
    let cluster_dns = vec![([10, 43, 0, 10], 254).into()];
    let cluster = Cluster::start(0, Config { cluster_dns, ..Config::default() }).await;
    let (api, coredns) = (&cluster.api, json!({"k8s-app": "kube-dns"}));
    let services = [
        ("kube-system", "kube-dns", json!({}), json!(53), true),
        ("kube-system", "by-number", coredns.clone(), json!(53), true),
        ("kube-system", "by-name", coredns.clone(), json!("dns"), true),
        ("kube-system", "metrics", coredns.clone(), json!(9153), false),
        ("kube-system", "other-pods", json!({"k8s-app": "other"}), json!(53), false),
        ("shop", "other-namespace", coredns, json!(53), false),
    ];
    for (number, (namespace, name, selector, target, _)) in services.iter().enumerate() {
        let ports = json!([{"port": 53, "protocol": "UDP", "targetPort": target}]);
        let spec = json!({"clusterIP": format!("10.43.0.1{number}"), "selector": selector, "ports": ports});
        api.put(&SERVICES, object("Service", namespace, name, spec));
    }
    tokio::time::sleep(Duration::from_secs(5)).await;
    for (namespace, name, .., is_served) in services {
        let mut slices = api.all(&ENDPOINT_SLICES);
        slices.retain(|slice| slice["metadata"]["labels"]["kubernetes.io/service-name"] == name);
        let [slice] = &slices[..] else { panic!("{name}: {slices:?}") };
        let subset = &api.value(&ENDPOINTS, namespace, name)["subsets"][0];
        let expected = if is_served { json!(["10.43.0.10", 254]) } else { json!([null, null]) };
        assert_eq!(
            json!([slice["endpoints"][0]["addresses"][0], slice["ports"][0]["port"]]),
            expected,
            "{name}"
        );
        assert_eq!(
            json!([subset["addresses"][0]["ip"], subset["ports"][0]["port"]]),
            expected,
            "{name}"
        );
        assert_eq!(slice["endpoints"][0]["targetRef"], Value::Null);
    }
    cluster.end().await;
}
