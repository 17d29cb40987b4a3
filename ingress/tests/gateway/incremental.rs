//! After random changes, an ingress has the same routes and statuses as one that has just started.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use skiff_client::testing::random::Random;
use skiff_proto::resource::{
    BACKEND_TLS_POLICIES, CONFIG_MAPS, ENDPOINT_SLICES, GATEWAY_CLASSES, GRPC_ROUTES, INGRESSES,
    NAMESPACES, REFERENCE_GRANTS, SECRETS,
};

use super::*;
use crate::fixture::PATIENCE;

const SEEDS: u64 = 2;
const ROUNDS: usize = 40;
const GROUP: &str = "gateway.networking.k8s.io";
const HOSTNAMES: [&str; 4] = ["", "*.test", "a.test", "b.test"];
const WITH_STATUS: [Resource; 4] = [GATEWAYS, HTTP_ROUTES, GRPC_ROUTES, BACKEND_TLS_POLICIES];

fn random_gateway(api: &FakeApi, random: &mut Random, name: &str, year: u32) {
    let listeners = ["one", "two"].map(|name| {
        let (protocol, port) = *random.pick(&[("HTTP", 80), ("HTTP", 80), ("HTTPS", 443)]);
        let mut listener = listener(name, protocol, port, random.pick::<&str>(&HOSTNAMES));
        let from = random.pick(&["Same", "All", "All", "Selector"]);
        let selector = json!({"matchLabels": {"team": "blue"}});
        listener["allowedRoutes"] = json!({"namespaces": {"from": from, "selector": selector}});
        listener
    });
    gateway(api, name, year, json!(listeners));
}

fn random_route(random: &mut Random) -> Value {
    let rules = [0, 1].map(|_| {
        let mut rule =
            rule(random.pick::<&str>(&["/", "/x"]), random.pick::<&str>(&["blue", "green"]));
        rule["backendRefs"][0]["namespace"] = "default".into();
        if random.below(6) == 0 {
            rule["timeouts"] = json!({"request": "invalid"});
        }
        rule
    });
    let mut parent = json!({"namespace": "default", "name": random.pick(&["east", "west"])});
    if random.below(3) == 0 {
        parent["sectionName"] = "one".into();
    }
    let hosts = Vec::from_iter(HOSTNAMES[1..].iter().filter(|_| random.below(3) == 0));
    json!({"parentRefs": [parent], "hostnames": hosts, "rules": rules})
}

/// Creates, changes or deletes one object.
fn change(edge: &Edge, pods: &[Upstream; 2], random: &mut Random) {
    let (api, year) = (&*edge.api, 2000 + random.below(3) as u32);
    let (resource, name) = match random.below(16) {
        0..=1 => (GATEWAYS, *random.pick(&["east", "west"])),
        2..=7 => (HTTP_ROUTES, *random.pick(&["a", "b", "c", "kube-public/a", "kube-public/b"])),
        8 => (GRPC_ROUTES, "a"),
        9 => (SERVICES, *random.pick(&["blue", "green"])),
        10 => (REFERENCE_GRANTS, "public"),
        11 => (INGRESSES, "blue"),
        12 => (SECRETS, "certificate"),
        13 => (BACKEND_TLS_POLICIES, "green"),
        14 => (CONFIG_MAPS, "ca"),
        _ => (NAMESPACES, "kube-public"),
    };
    if resource != NAMESPACES && random.below(4) == 0 {
        return api.remove(&resource, split(name).0, split(name).1);
    }
    let put = |spec: Value| apply(api, &resource, name, year, spec);
    match &*resource.plural {
        "gateways" => random_gateway(api, random, name, year),
        "httproutes" => put(random_route(random)),
        "grpcroutes" => put(route_spec(
            "east",
            &["a.test"],
            json!([{"backendRefs": [{"name": "blue", "port": 80}]}]),
        )),
        "services" => edge.service(name, "", &[pods[usize::from(name == "green")].addr]),
        "ingresses" => edge.ingress(name, &[*random.pick(&HOSTNAMES)], "/", json!([]), json!({})),
        "referencegrants" => put(json!({
            "from": [{"group": GROUP, "kind": "HTTPRoute", "namespace": "kube-public"}],
            "to": [{"group": "", "kind": "Service", "name": random.pick(&["blue", "green"])}],
        })),
        "backendtlspolicies" => put(json!({
            "targetRefs": [{"group": "", "kind": "Service", "name": name}],
            "validation": {"hostname": "pod.test", "caCertificateRefs": [{"group": "", "kind": "ConfigMap", "name": "ca"}]},
        })),
        "secrets" => {
            let identity = edge.issue("*.test", Duration::from_secs(3600));
            edge.secret(name, &identity.cert_pem, &identity.key_pem);
        }
        "configmaps" => {
            let (metadata, data) = (
                json!({"namespace": "default", "name": name}),
                json!({"ca.crt": edge.public.cert_pem}),
            );
            api.put(&resource, json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data}));
        }
        _ => {
            let labels = json!({"team": random.pick(&["blue", "red"])});
            api.edit(&Target::one(&resource, "", name), |object| {
                object["metadata"]["labels"] = labels
            });
        }
    }
}

fn copy_without_statuses(api: &FakeApi) -> Arc<FakeApi> {
    let copy = FakeApi::new();
    let others = [
        NAMESPACES,
        GATEWAY_CLASSES,
        REFERENCE_GRANTS,
        SERVICES,
        ENDPOINT_SLICES,
        INGRESSES,
        SECRETS,
        CONFIG_MAPS,
    ];
    for resource in others.iter().chain(&WITH_STATUS) {
        for mut object in api.all(resource) {
            object.as_object_mut().expect("an object").remove("status");
            copy.put(resource, object);
        }
    }
    copy
}

/// Lists the values in a status, regardless of their order and times.
fn flatten(path: &str, value: &Value, lines: &mut BTreeSet<String>) {
    match value {
        Value::Null => {}
        Value::Object(fields) => {
            for (name, value) in fields.iter().filter(|(name, _)| *name != "lastTransitionTime") {
                flatten(&format!("{path}.{name}"), value, lines);
            }
        }
        Value::Array(items) => {
            for item in items {
                let key =
                    ["/type", "/name", "/ancestorRef/name"].iter().find_map(|at| item.pointer(at));
                flatten(&format!("{path}[{}]", key.unwrap_or(&Value::Null)), item, lines);
            }
        }
        _ => _ = lines.insert(format!("{path} = {value}")),
    }
}

async fn observe(edge: &Edge) -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    for resource in &WITH_STATUS {
        for object in edge.api.all(resource) {
            let (namespace, name) = (&object["metadata"]["namespace"], &object["metadata"]["name"]);
            flatten(
                &format!("{} {namespace}/{name}", resource.plural),
                &object["status"],
                &mut lines,
            );
        }
    }
    for host in ["a.test", "b.test", "c.test", "example"] {
        for path in ["/", "/x"] {
            lines.insert(format!("GET {host}{path} = {}", get(edge.http, host, path).await));
        }
    }
    lines
}

#[tokio::test]
async fn incremental_updates_equal_a_fresh_start() {
    let mut seen = BTreeSet::new();
    for seed in 0..SEEDS {
        let ((edge, pods), mut random) = (start().await, Random::new(seed));
        edge.api.until("the class", |api| api.count(&GATEWAY_CLASSES) == 1).await;
        random_gateway(&edge.api, &mut random, "east", 2001);
        for round in 0..ROUNDS {
            (0..=random.below(3)).for_each(|_| change(&edge, &pods, &mut random));
            let (fresh, start) = (start_on(copy_without_statuses(&edge.api)).await, Instant::now());
            loop {
                tokio::time::sleep(Duration::from_millis(20) + start.elapsed() / 4).await;
                let (found, expected) = (observe(&edge).await, observe(&fresh).await);
                if found == expected {
                    seen.extend(
                        found.iter().filter_map(|line| Some(line.rsplit_once(" = ")?.1.to_owned())),
                    );
                    break;
                }
                assert!(
                    start.elapsed() < PATIENCE,
                    "seed {seed}, round {round}: found {:#?}, expected {:#?}",
                    found.difference(&expected).collect::<Vec<_>>(),
                    expected.difference(&found).collect::<Vec<_>>(),
                );
            }
            fresh.stop().await;
        }
        edge.stop().await;
    }
    for value in ["blue", "green", "404", "500", "\"HostnameConflict\"", "\"RefNotPermitted\""] {
        assert!(seen.contains(value), "the changes never led to {value}");
    }
}
