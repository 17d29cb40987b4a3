//! Components are turned off and on again in a cluster that has run.

use skiff_e2e::cluster::Cluster;
use skiff_e2e::traffic::Target;
use skiff_e2e::{TIMEOUT, eventually};

const POOL: &str = "--load-balancer-pool=192.0.2.240-192.0.2.241";
const OBJECTS: &str = "{apiVersion: v1, kind: Service, metadata: {name: balanced}, spec: {type: LoadBalancer, ports: [{port: 81}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge},
  spec: {gatewayClassName: skiff, listeners: [{name: http, protocol: HTTP, port: 8000}]}}";

/// For each thing that a component makes: the arguments of `get`, and a field that is empty without it.
const TRACES: [(&str, &str); 7] = [
    ("service kube-dns -n kube-system", "{.metadata.name}"),
    ("ingressclass skiff", "{.metadata.name}"),
    ("gatewayclass skiff", "{.metadata.name}"),
    ("ingress edge", "{.status.loadBalancer.ingress}"),
    ("gateway edge", r#"{.status.conditions[?(@.status=="True")].type}"#),
    ("service balanced", "{.status.loadBalancer.ingress}"),
    ("configmap skiff-load-balancer -n kube-system", "{.data}"),
];

fn wait_traces(cluster: &Cluster, are_wanted: bool) {
    for (object, field) in TRACES {
        let output = format!("--output=jsonpath={field}");
        let mut args = vec!["get", "--ignore-not-found", &output];
        args.extend(object.split(' '));
        eventually(&format!("{object} {field}, wanted: {are_wanted}"), TIMEOUT, || {
            let found = cluster.skiff(&args);
            if found.is_empty() != are_wanted { Ok(()) } else { Err(found) }
        });
    }
}

fn restart(cluster: &mut Cluster, flags: &[&str]) {
    cluster.stop_server();
    cluster.extra = flags.iter().map(|flag| (*flag).to_owned()).collect();
    cluster.start_server();
    cluster.wait_ready();
}

#[test]
fn a_disabled_component_leaves_nothing_behind_and_comes_back() {
    let mut cluster = Cluster::start_with("disabled", &[POOL]);
    let target = Target { netns: cluster.host.name.clone(), address: cluster.host.address.clone() };
    cluster.apply(&target.start_backend());
    cluster.apply(OBJECTS);
    wait_traces(&cluster, true);

    restart(&mut cluster, &[POOL, "--disable=dns,ingress,loadbalancer,proxy,network-policy"]);
    wait_traces(&cluster, false);
    eventually("no rules of the disabled components", TIMEOUT, || {
        let state = cluster.host.network_state();
        let is_left = ["skiff-proxy", "skiff-dns", "skiff-announcer", "skiff-restart"]
            .iter()
            .any(|table| state.contains(table));
        if is_left { Err(state) } else { Ok(()) }
    });
    assert!(cluster.try_skiff(&["status"]).status.success());

    restart(&mut cluster, &[POOL]);
    wait_traces(&cluster, true);
    eventually("the route and the name", TIMEOUT, || target.check());
}
