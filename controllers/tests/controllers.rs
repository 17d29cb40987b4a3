//! All controllers together against an API: from a Deployment to endpoints, through
//! rollouts and removals, with watches that are late.

use std::time::Duration;

use serde_json::{Value, json};
use skiff_client::api::*;
use skiff_client::testing::{FakeApi, SERVED};
use skiff_controllers::Config;
use skiff_proto::{Resource, Status, Timestamp, resource};

use crate::support::{Cluster, node, object};

fn deployment(replicas: i32) -> Value {
    object(
        "Deployment",
        "shop",
        "web",
        json!({
            "replicas": replicas, "progressDeadlineSeconds": 600, "revisionHistoryLimit": 10,
            "selector": {"matchLabels": {"app": "web"}},
            "template": {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "c", "image": "v1"}]}}
        }),
    )
}

fn web() -> Target {
    Target::one(&resource::DEPLOYMENTS, "shop", "web")
}

fn available(api: &FakeApi) -> i64 {
    let deployments = api.all(&resource::DEPLOYMENTS);
    deployments[0]["status"]["availableReplicas"].as_i64().unwrap_or(0)
}

fn is_done(api: &FakeApi, image: &str) -> bool {
    let pods = api.all(&resource::PODS);
    let of = |pod: &Value| pod["spec"]["containers"][0]["image"] == image;
    pods.iter().all(of)
        && progressing(api) == "NewReplicaSetAvailable"
        && pods.len() as i64 == available(api)
}

fn progressing(api: &FakeApi) -> String {
    let deployments = api.all(&resource::DEPLOYMENTS);
    let conditions = deployments[0]["status"]["conditions"].as_array().cloned().unwrap_or_default();
    let found = conditions.iter().find(|c| c["type"] == "Progressing");
    found.map(|c| c["reason"].as_str().unwrap_or_default().to_owned()).unwrap_or_default()
}

fn addresses(api: &FakeApi) -> usize {
    let slices = api.all(&resource::ENDPOINT_SLICES);
    slices.iter().map(|slice| slice["endpoints"].as_array().map_or(0, Vec::len)).sum()
}

fn empty(api: &FakeApi, kinds: &[&Resource]) -> bool {
    kinds.iter().all(|resource| api.count(resource) == 0)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_deployment_comes_rolls_scales_and_goes() {
    // Late watches: nothing may be made twice because a cache does not show it yet.
    let cluster = Cluster::start(3, Config::default()).await;
    let api = &cluster.api;
    node(api, "n1");
    let service = json!({"clusterIP": "10.43.0.9", "selector": {"app": "web"}, "ports": [{"port": 80, "targetPort": 8080}]});
    api.put(&resource::SERVICES, object("Service", "shop", "web", service));
    api.put(&resource::DEPLOYMENTS, deployment(5));
    api.until("five pods run", |api| available(api) == 5 && is_done(api, "v1")).await;
    assert_eq!(api.created(&resource::REPLICA_SETS), 1);
    assert_eq!(api.created(&resource::PODS), 5);
    api.until("five addresses", |api| addresses(api) == 5).await;
    api.until("endpoints follow", |api| {
        let of_web = api.all(&resource::ENDPOINTS);
        of_web
            .first()
            .is_some_and(|e| e["subsets"][0]["addresses"].as_array().map_or(0, Vec::len) == 5)
    })
    .await;

    api.edit(&web(), |d| d["spec"]["template"]["spec"]["containers"][0]["image"] = "v2".into());
    api.until("the new image everywhere", |api| is_done(api, "v2") && available(api) == 5).await;
    assert_eq!(api.created(&resource::PODS), 10);
    assert_eq!(
        api.all(&resource::DEPLOYMENTS)[0]["metadata"]["annotations"]["deployment.kubernetes.io/revision"],
        "2"
    );

    api.edit(&web(), |d| d["spec"]["replicas"] = 2.into());
    api.until("two pods", |api| api.count(&resource::PODS) == 2 && available(api) == 2).await;
    api.until("two addresses", |api| addresses(api) == 2).await;

    api.delete(&web(), &DeleteOptions::default()).await.expect("deleted");
    let derived = [&resource::DEPLOYMENTS, &resource::REPLICA_SETS, &resource::PODS];
    api.until("all of it is gone", |api| empty(api, &derived)).await;
    let service = Target::one(&resource::SERVICES, "shop", "web");
    api.delete(&service, &DeleteOptions::default()).await.expect("deleted");
    let derived = [&resource::ENDPOINT_SLICES, &resource::ENDPOINTS];
    api.until("its endpoints are gone", |api| empty(api, &derived)).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn events_tell_what_was_done() {
    let cluster = Cluster::start(0, Config::default()).await;
    let api = &cluster.api;
    api.put(&resource::DEPLOYMENTS, deployment(1));
    api.until("one pod runs", |api| is_done(api, "v1") && available(api) == 1).await;
    let set =
        api.all(&resource::REPLICA_SETS)[0]["metadata"]["name"].as_str().expect("named").to_owned();
    let pod = api.all(&resource::PODS)[0]["metadata"]["name"].as_str().expect("named").to_owned();
    assert!(pod.starts_with(&format!("{set}-")), "{pod}");
    let told = |api: &FakeApi, reason: &str, message: &str| {
        api.all(&resource::EVENTS).iter().any(|e| e["reason"] == reason && e["message"] == message)
    };
    let scaled = format!("Scaled up replica set {set} from 0 to 1");
    api.until("the scaling is told", |api| told(api, "ScalingReplicaSet", &scaled)).await;
    let created = format!("Created pod: {pod}");
    api.until("the creation is told", |api| told(api, "SuccessfulCreate", &created)).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn pods_are_adopted_released_and_replaced() {
    let cluster = Cluster::start(1, Config::default()).await;
    let api = &cluster.api;
    node(api, "n1");
    let mut orphan = object("Pod", "shop", "orphan", json!({"containers": []}));
    orphan["metadata"]["labels"] = json!({"app": "web"});
    api.put(&resource::PODS, orphan);
    // An endpoint tells that the controllers have seen the pod.
    let service = json!({"clusterIP": "None", "selector": {"app": "web"}});
    api.put(&resource::SERVICES, object("Service", "shop", "web", service));
    api.until("the orphan is seen", |api| addresses(api) == 1).await;
    let mut set = object("ReplicaSet", "shop", "web", deployment(2)["spec"].clone());
    set["spec"]["replicas"] = 2.into();
    api.put(&resource::REPLICA_SETS, set);
    let ready = |api: &FakeApi| api.all(&resource::REPLICA_SETS)[0]["status"]["readyReplicas"] == 2;
    api.until("two pods, one adopted", |api| {
        api.all(&resource::REPLICA_SETS)[0]["status"]["readyReplicas"] == 2
    })
    .await;
    assert_eq!(api.count(&resource::PODS), 2);
    let orphan = Target::one(&resource::PODS, "shop", "orphan");
    api.edit(&orphan, |pod| pod["metadata"]["labels"] = json!({"app": "debug"}));
    api.until("another takes its place", |api| api.count(&resource::PODS) == 3 && ready(api)).await;
    let released = api.get(&orphan).await.expect("it stays");
    assert!(released.index.metadata.owner_references.is_empty());
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn an_owner_in_another_namespace_is_absent_except_for_an_object_from_before_the_upgrade() {
    let api = FakeApi::late(Duration::from_millis(1));
    api.put(&resource::NAMESPACES, object("Namespace", "", "kube-system", json!({})));
    let owner =
        api.put(&resource::CONFIG_MAPS, object("ConfigMap", "kube-system", "owner", json!({})));
    let dependent = |name: &str| {
        let mut dependent = object("ConfigMap", "shop", name, json!({}));
        dependent["metadata"]["ownerReferences"] =
            json!([{"apiVersion": "v1", "kind": "ConfigMap", "name": "owner", "uid": owner.uid()}]);
        dependent
    };
    let exists = |api: &FakeApi, name| !api.value(&resource::CONFIG_MAPS, "shop", name).is_null();
    api.put(&resource::CONFIG_MAPS, dependent("earlier"));
    let cluster = Cluster::start_on(api.clone(), Config::default()).await;
    api.until("the Event", |api| {
        api.all(&resource::EVENTS).iter().any(|event| event["reason"] == "OwnerRefInvalidNamespace")
    })
    .await;
    // Creation times are whole seconds.
    tokio::time::sleep(Duration::from_millis(1100)).await;
    api.put(&resource::CONFIG_MAPS, dependent("later"));
    api.until("the later one is collected", |api| !exists(api, "later")).await;
    assert!(exists(&api, "earlier"));
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn the_slices_of_a_service_that_a_finalizer_holds_follow_its_pods() {
    let cluster = Cluster::start(1, Config::default()).await;
    let api = &cluster.api;
    node(api, "n1");
    let spec = json!({"clusterIP": "10.43.0.9", "selector": {"app": "web"}, "ports": [{"port": 80, "targetPort": 8080}]});
    let mut service = object("Service", "shop", "web", spec);
    service["metadata"]["finalizers"] = json!(["example.test/hold"]);
    api.put(&resource::SERVICES, service);
    api.put(&resource::DEPLOYMENTS, deployment(2));
    api.until("two addresses", |api| addresses(api) == 2).await;
    let service = Target::one(&resource::SERVICES, "shop", "web");
    api.delete(&service, &DeleteOptions::default()).await.expect("deleted");
    api.edit(&web(), |deployment| deployment["spec"]["replicas"] = 1.into());
    api.until("one address", |api| addresses(api) == 1).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn foreground_goes_last_and_orphans_stay() {
    let cluster = Cluster::start(1, Config::default()).await;
    let api = &cluster.api;
    node(api, "n1");
    api.put(&resource::DEPLOYMENTS, deployment(3));
    api.until("three pods run", |api| is_done(api, "v1") && available(api) == 3).await;
    let how = |propagation| DeleteOptions { propagation, ..DeleteOptions::default() };
    api.delete(&web(), &how(Propagation::Orphan)).await.expect("deleted");
    api.until("the Deployment is gone", |api| empty(api, &[&resource::DEPLOYMENTS])).await;
    let set = api.all(&resource::REPLICA_SETS)[0].clone();
    assert_eq!(set["metadata"]["ownerReferences"], json!([]));
    assert_eq!(api.count(&resource::PODS), 3);
    let name = set["metadata"]["name"].as_str().expect("named");
    let set = Target::one(&resource::REPLICA_SETS, "shop", name);
    let uids = || api.all(&resource::PODS).into_iter().map(|pod| pod["metadata"]["uid"].clone());
    let before: Vec<_> = uids().collect();
    api.delete(&set, &how(Propagation::Foreground)).await.expect("deleted");
    api.until("the set is gone", |api| empty(api, &[&resource::REPLICA_SETS])).await;
    assert!(uids().all(|uid| !before.contains(&uid)), "its pods went before it");
    // The controller can replace a pod before its cache shows the set's deletion.
    api.until("no pod is left", |api| empty(api, &[&resource::PODS])).await;
    cluster.end().await;
}

fn root_ca() -> tokio::sync::watch::Receiver<String> {
    tokio::sync::watch::channel("pem".to_owned()).1
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_namespace_is_emptied_and_removed() {
    let config = Config { root_ca_pem: Some(root_ca()), ..Config::default() };
    let cluster = Cluster::start(1, config).await;
    let api = &cluster.api;
    node(api, "n1");
    let there = |api: &FakeApi, resource: &Resource, name: &str| {
        !api.value(resource, "shop", name).is_null()
    };
    api.until("it has its account and CA", |api| {
        there(api, &resource::SERVICE_ACCOUNTS, "default")
            && there(api, &resource::CONFIG_MAPS, "kube-root-ca.crt")
    })
    .await;
    api.put(&resource::DEPLOYMENTS, deployment(3));
    api.until("three pods run", |api| is_done(api, "v1") && available(api) == 3).await;
    let account = Target::one(&resource::SERVICE_ACCOUNTS, "shop", "default");
    api.delete(&account, &DeleteOptions::default()).await.expect("deleted");
    api.until("it is given back", |api| there(api, &resource::SERVICE_ACCOUNTS, "default")).await;
    let shop = Target::one(&resource::NAMESPACES, "", "shop");
    let asked = std::time::Instant::now();
    api.delete(&shop, &DeleteOptions::default()).await.expect("deleted");
    api.until("its objects go", |api| api.all(&resource::DEPLOYMENTS).is_empty()).await;
    assert!(asked.elapsed() > Duration::from_secs(3), "who deletes them one by one has time");
    api.until("it is gone", |api| api.value(&resource::NAMESPACES, "", "shop").is_null()).await;
    for served in SERVED.iter().filter(|served| served.namespaced) {
        let of_shop = |o: &Value| o["metadata"]["namespace"] == "shop";
        assert!(!api.all(&served.resource).iter().any(of_shop), "{}", served.resource);
    }
    // It has no Secret that a list shows, but one may be damaged.
    assert!(api.calls("deletecollection", &resource::SECRETS) > 0);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_silent_node_loses_its_pods_to_another() {
    let config = Config { node_monitor_grace: Duration::from_secs(5), ..Config::default() };
    let cluster = Cluster::start(0, config).await;
    let api = &cluster.api;
    for name in ["n1", "n2"] {
        node(api, name);
    }
    api.until("both have a network", |api| {
        let nodes = api.all(&resource::NODES);
        nodes.iter().all(|n| n["spec"]["podCIDR"].is_string())
    })
    .await;
    let cidrs: Vec<Value> =
        api.all(&resource::NODES).iter().map(|n| n["spec"]["podCIDR"].clone()).collect();
    assert_eq!(cidrs, ["10.42.0.0/24", "10.42.1.0/24"]);
    let mut pod = object("Pod", "shop", "lost", json!({"nodeName": "n1", "containers": []}));
    pod["status"] =
        json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]});
    api.put(&resource::PODS, pod);
    // Only n2 renews its Lease.
    let lease = Target::one(&resource::LEASES, "kube-node-lease", "n2");
    api.put(&resource::LEASES, object("Lease", "kube-node-lease", "n2", json!({})));
    let (renewing, stop) = (api.clone(), cluster.stop.clone());
    let renewals = tokio::spawn(async move {
        while !stop.is_cancelled() {
            let now = json!(Timestamp::micros(std::time::SystemTime::now()));
            renewing.edit(&lease, |l| l["spec"]["renewTime"] = now);
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    });
    let node = |api: &FakeApi, name: &str| {
        api.all(&resource::NODES)
            .into_iter()
            .find(|n| n["metadata"]["name"] == name)
            .expect("there")
    };
    api.until("n1 is tainted", |api| {
        node(api, "n1")["spec"]["taints"].as_array().map_or(0, Vec::len) == 2
    })
    .await;
    assert_eq!(node(api, "n1")["status"]["conditions"][0]["reason"], "NodeStatusUnknown");
    assert_eq!(node(api, "n2")["status"]["conditions"][0]["status"], "True");
    api.until("the pod is evicted", |api| empty(api, &[&resource::PODS])).await;
    // It speaks again.
    let n1 = Target::one(&resource::NODES, "", "n1").subresource("status");
    api.edit(&n1, |n| n["status"] = json!({"conditions": [{"type": "Ready", "status": "True", "lastHeartbeatTime": "2024-01-01T00:00:00Z"}]}));
    api.until("n1 is free of taints", |api| {
        node(api, "n1")["spec"]["taints"].as_array().is_none_or(Vec::is_empty)
    })
    .await;
    cluster.stop.cancel();
    renewals.await.expect("ends");
    cluster.end().await;
}

/// A single server renews its Lease rarely. The Node that it had before a rename has such a Lease too.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_long_lease_extends_the_grace_of_the_in_process_node_only() {
    let config = Config {
        node_monitor_grace: Duration::from_secs(5),
        in_process_node: Some("rare".into()),
        ..Config::default()
    };
    let cluster = Cluster::start(0, config).await;
    let api = &cluster.api;
    let now = json!(Timestamp::micros(std::time::SystemTime::now()));
    for (name, seconds) in [("rare", 3600), ("silent", 1), ("renamed", 3600)] {
        let mut lease = object("Lease", "kube-node-lease", name, json!({}));
        lease["spec"] = json!({"renewTime": now, "leaseDurationSeconds": seconds});
        api.put(&resource::LEASES, lease);
        node(api, name);
    }
    let reason = |api: &FakeApi, name: &str| {
        let nodes = api.all(&resource::NODES);
        let node = nodes.iter().find(|n| n["metadata"]["name"] == name).expect("there");
        node["status"]["conditions"][0]["reason"].clone()
    };
    api.until("one is silent", |api| reason(api, "silent") == "NodeStatusUnknown").await;
    api.until("the old Node is silent", |api| reason(api, "renamed") == "NodeStatusUnknown").await;
    assert_ne!(reason(api, "rare"), "NodeStatusUnknown");
    // It takes back what it said.
    let lease = Target::one(&resource::LEASES, "kube-node-lease", "rare");
    api.edit(&lease, |l| l["spec"]["leaseDurationSeconds"] = json!(1));
    api.until("so is the other", |api| reason(api, "rare") == "NodeStatusUnknown").await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn the_oldest_of_too_many_ended_pods_go() {
    let config = Config { terminated_pod_gc_threshold: 2, ..Config::default() };
    let cluster = Cluster::start(0, config).await;
    for (name, phase, year) in [
        ("runs", "Running", 2001),
        ("new", "Failed", 2004),
        ("old", "Failed", 2002),
        ("done", "Succeeded", 2003),
    ] {
        let mut pod = object("Pod", "shop", name, json!({"containers": []}));
        pod["metadata"]["creationTimestamp"] = json!(format!("{year}-01-01T00:00:00Z"));
        pod["status"] = json!({"phase": phase});
        cluster.api.put(&resource::PODS, pod);
    }
    cluster
        .api
        .until("the oldest is gone", |api| api.value(&resource::PODS, "shop", "old").is_null())
        .await;
    assert_eq!(cluster.api.count(&resource::PODS), 3);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn pods_of_a_removed_node_go() {
    let config = Config { pod_gc_quarantine: Duration::from_millis(50), ..Config::default() };
    let cluster = Cluster::start(0, config).await;
    let api = &cluster.api;
    node(api, "n1");
    let mut pod = object("Pod", "shop", "left", json!({"nodeName": "n1", "containers": []}));
    pod["status"] = json!({"phase": "Running"});
    api.put(&resource::PODS, pod);
    let n1 = Target::one(&resource::NODES, "", "n1");
    api.delete(&n1, &DeleteOptions::default()).await.expect("deleted");
    api.until("its pod is gone", |api| empty(api, &[&resource::PODS])).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_namespace_made_anew_has_its_account_and_ca_again() {
    let config = Config { root_ca_pem: Some(root_ca()), ..Config::default() };
    let cluster = Cluster::start(1, config).await;
    let api = &cluster.api;
    let complete = |api: &FakeApi| {
        let there = |resource: &Resource, name: &str| !api.value(resource, "shop", name).is_null();
        there(&resource::SERVICE_ACCOUNTS, "default")
            && there(&resource::CONFIG_MAPS, "kube-root-ca.crt")
    };
    api.until("it has its account and CA", complete).await;
    let shop = Target::one(&resource::NAMESPACES, "", "shop");
    for _ in 0..3 {
        api.delete(&shop, &DeleteOptions::default()).await.expect("deleted");
        api.until("it is gone", |api| api.value(&resource::NAMESPACES, "", "shop").is_null()).await;
        assert!(!complete(api));
        api.put(&resource::NAMESPACES, object("Namespace", "", "shop", json!({})));
        api.until("it has them again", complete).await;
    }
    cluster.end().await;
}

#[tokio::test(start_paused = true)]
async fn a_namespace_gets_its_service_account_while_config_maps_are_rejected() {
    let config = Config { root_ca_pem: Some(root_ca()), ..Config::default() };
    let cluster = Cluster::start(1, config).await;
    let api = &cluster.api;
    api.fail("create", &resource::CONFIG_MAPS, usize::MAX, Status::internal("a webhook failed"));
    api.put(&resource::NAMESPACES, object("Namespace", "", "guarded", json!({})));
    api.until("it has a ServiceAccount", |api| {
        !api.value(&resource::SERVICE_ACCOUNTS, "guarded", "default").is_null()
    })
    .await;
    assert!(api.value(&resource::CONFIG_MAPS, "guarded", "kube-root-ca.crt").is_null());
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_rejected_pod_deletion_does_not_stop_the_other_evictions() {
    let cluster = Cluster::start(0, Config::default()).await;
    let api = &cluster.api;
    node(api, "n1");
    for name in ["a", "b"] {
        api.put(
            &resource::PODS,
            object("Pod", "shop", name, json!({"nodeName": "n1", "containers": []})),
        );
    }
    api.fail("delete", &resource::PODS, usize::MAX, Status::internal("a webhook failed"));
    let taints = json!([{"key": "broken", "effect": "NoExecute"}]);
    api.edit(&Target::one(&resource::NODES, "", "n1"), |node| node["spec"]["taints"] = taints);
    api.until("the eviction of both pods has started", |api| {
        let marked = |pod: &&Value| pod["status"].to_string().contains("DeletionByTaintManager");
        api.all(&resource::PODS).iter().filter(marked).count() == 2
    })
    .await;
    cluster.end().await;
}

/// A Service without a selector, and Endpoints that somebody wrote.
#[tokio::test(start_paused = true)]
async fn endpoints_by_hand_are_mirrored() {
    let cluster = Cluster::start(2, Config::default()).await;
    let api = &cluster.api;
    let service = json!({"clusterIP": "10.43.0.9", "ports": [{"port": 5432}]});
    api.put(&resource::SERVICES, object("Service", "shop", "db", service));
    let by_hand = |ips: &[&str]| {
        let addresses: Vec<Value> = ips.iter().map(|ip| json!({"ip": ip})).collect();
        let mut endpoints = object("Endpoints", "shop", "db", json!({}));
        endpoints["subsets"] =
            json!([{"addresses": addresses, "ports": [{"port": 5432, "protocol": "TCP"}]}]);
        endpoints
    };
    let mirrored = |api: &FakeApi| -> Vec<String> {
        let slices = api.all(&resource::ENDPOINT_SLICES);
        let text = |slice: &Value| {
            let each = slice["endpoints"].as_array().into_iter().flatten();
            let ips: Vec<&str> = each.filter_map(|e| e["addresses"][0].as_str()).collect();
            ips.join(",")
        };
        let mut all: Vec<String> = slices.iter().map(text).collect();
        all.sort();
        all
    };
    api.put(&resource::ENDPOINTS, by_hand(&["10.9.0.1", "fd00::1"]));
    api.until("they are mirrored", |api| mirrored(api) == ["10.9.0.1", "fd00::1"]).await;
    let db = Target::one(&resource::ENDPOINTS, "shop", "db");
    api.edit(&db, |endpoints| {
        endpoints["subsets"] = by_hand(&["10.9.0.2", "10.9.0.1"])["subsets"].take()
    });
    api.until("they follow", |api| mirrored(api) == ["10.9.0.1,10.9.0.2"]).await;
    let slice = api.all(&resource::ENDPOINT_SLICES)[0].clone();
    let name = slice["metadata"]["name"].as_str().expect("named").to_owned();
    assert_eq!(api.writes(&resource::ENDPOINT_SLICES, &name), 2, "created and changed once");
    api.remove(&resource::ENDPOINT_SLICES, "shop", &name);
    api.until("it is made again", |api| mirrored(api) == ["10.9.0.1,10.9.0.2"]).await;
    let service = Target::one(&resource::SERVICES, "shop", "db");
    api.edit(&service, |service| service["spec"]["selector"] = json!({"app": "db"}));
    api.until("the pods' own take their place", |api| mirrored(api) == [""]).await;
    api.edit(&service, |service| {
        service["spec"].as_object_mut().expect("an object").remove("selector");
    });
    api.delete(&db, &DeleteOptions::default()).await.expect("deleted");
    api.put(&resource::ENDPOINTS, by_hand(&["10.9.0.3"]));
    api.until("mirrored again", |api| mirrored(api).contains(&"10.9.0.3".to_owned())).await;
    api.delete(&service, &DeleteOptions::default()).await.expect("deleted");
    api.until("they go with the Service", |api| mirrored(api).is_empty()).await;
    cluster.end().await;
}

/// A pod is seen not ready and ready soon after: the slice is written for the latter.
#[tokio::test(start_paused = true)]
async fn endpoints_are_written_once_for_each_change_of_readiness() {
    let cluster = Cluster::start(0, Config::default()).await;
    let api = &cluster.api;
    let service =
        json!({"clusterIP": "10.43.0.9", "selector": {"app": "web"}, "ports": [{"port": 80}]});
    api.put(&resource::SERVICES, object("Service", "shop", "web", service));
    api.until("an empty slice", |api| api.count(&resource::ENDPOINT_SLICES) == 1).await;
    api.until("empty endpoints", |api| api.count(&resource::ENDPOINTS) == 1).await;
    // The clock is paused, so this returns only when the controllers are idle.
    let settle = || tokio::time::sleep(Duration::from_millis(100));
    settle().await;
    let state = |phase: &str, ready: &str| json!({"phase": phase, "podIP": "10.42.0.7", "conditions": [{"type": "Ready", "status": ready}]});
    let mut pod = object("Pod", "shop", "web", json!({"nodeName": "n1", "containers": []}));
    pod["metadata"]["labels"] = json!({"app": "web"});
    pod["metadata"]["finalizers"] = json!(["example.com/hold"]);
    pod["status"] = state("Running", "False");
    api.put(&resource::PODS, pod);
    settle().await;
    let pod = Target::one(&resource::PODS, "shop", "web");
    let status = pod.clone().subresource("status");
    api.edit(&status, |pod| pod["status"] = state("Running", "True"));
    let slices = |api: &FakeApi| {
        let name =
            |slice: &Value| slice["metadata"]["name"].as_str().unwrap_or_default().to_owned();
        let all = api.all(&resource::ENDPOINT_SLICES);
        all.iter().map(|slice| api.writes(&resource::ENDPOINT_SLICES, &name(slice))).sum::<usize>()
    };
    api.until("it takes traffic", |api| addresses(api) == 1).await;
    api.until("and the older form says so", |api| {
        api.value(&resource::ENDPOINTS, "shop", "web")["subsets"][0]["addresses"].is_array()
    })
    .await;
    assert_eq!((slices(api), api.writes(&resource::ENDPOINTS, "web")), (2, 2));
    cluster.end().await;
}

/// Sixty pods that become ready one after the other: the slice and the Endpoints are written for
/// many of them at once, and end up with all of them.
#[tokio::test(start_paused = true)]
async fn large_endpoints_are_written_for_many_changes_at_once() {
    const PODS: usize = 60;
    let cluster = Cluster::start(0, Config::default()).await;
    let api = &cluster.api;
    let service =
        json!({"clusterIP": "10.43.0.9", "selector": {"app": "many"}, "ports": [{"port": 80}]});
    api.put(&resource::SERVICES, object("Service", "shop", "many", service));
    let state = |number: usize, ready: &str| {
        json!({"phase": "Running", "podIP": format!("10.42.1.{number}"),
            "conditions": [{"type": "Ready", "status": ready}]})
    };
    let name = |number: usize| format!("many-{number}");
    for number in 0..PODS {
        let mut pod =
            object("Pod", "shop", &name(number), json!({"nodeName": "n1", "containers": []}));
        pod["metadata"]["labels"] = json!({"app": "many"});
        pod["status"] = state(number, "False");
        api.put(&resource::PODS, pod);
    }
    for number in 0..PODS {
        let status = Target::one(&resource::PODS, "shop", &name(number)).subresource("status");
        api.edit(&status, |pod| pod["status"] = state(number, "True"));
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    let ready = |api: &FakeApi| {
        let slices = api.all(&resource::ENDPOINT_SLICES);
        let endpoints =
            slices.iter().flat_map(|slice| slice["endpoints"].as_array().into_iter().flatten());
        endpoints.filter(|endpoint| endpoint["conditions"]["ready"] == true).count()
    };
    api.until("all take traffic", |api| ready(api) == PODS).await;
    api.until("and the older form says so", |api| {
        let endpoints = api.value(&resource::ENDPOINTS, "shop", "many");
        endpoints["subsets"][0]["addresses"].as_array().map_or(0, Vec::len) == PODS
    })
    .await;
    let slice = api.all(&resource::ENDPOINT_SLICES)[0]["metadata"]["name"].clone();
    let slices = api.writes(&resource::ENDPOINT_SLICES, slice.as_str().expect("named"));
    let endpoints = api.writes(&resource::ENDPOINTS, "many");
    assert!(slices <= PODS / 4 && endpoints <= PODS / 4, "{slices} and {endpoints} writes");
    cluster.end().await;
}

#[tokio::test]
async fn quota_usage_follows_objects_between_scopes() {
    let cluster = Cluster::start(0, Config::default()).await;
    let api = &cluster.api;
    let (claims, quotas) = (&resource::PERSISTENT_VOLUME_CLAIMS, &resource::RESOURCE_QUOTAS);
    node(api, "n1");
    let mut pod = object("Pod", "shop", "a", json!({"nodeName": "n1"}));
    pod["status"] = json!({"phase": "Running"});
    // The fake does not count a pod's generations.
    pod["metadata"]["generation"] = 2.into();
    api.put(&resource::PODS, pod);
    let volume = json!({"volumeAttributesClassName": "gold", "claimRef": {"namespace": "shop", "name": "a"}});
    api.put(&resource::PERSISTENT_VOLUMES, object("PersistentVolume", "", "v", volume));
    // Only the class that binding copies from the volume puts this claim in the scope.
    api.put(claims, object("PersistentVolumeClaim", "shop", "a", json!({"volumeName": "v"})));
    let scopes = [("pods", "NotTerminating"), ("persistentvolumeclaims", "VolumeAttributesClass")];
    let uses = async |name: &str, count: &str| {
        api.until(name, |api| api.value(quotas, "shop", name)["status"]["used"][name] == count)
            .await;
    };
    for (name, scope) in scopes {
        let spec = json!({"hard": {name: "1"}, "scopes": [scope]});
        let mut quota = object("ResourceQuota", "shop", name, spec);
        // With its limits in the status, a quota gets no delayed recount.
        quota["status"] = json!({"hard": {name: "1"}});
        api.put(quotas, quota);
        uses(name, "1").await;
    }
    api.edit(&Target::one(&resource::PODS, "shop", "a"), |pod| {
        pod["spec"]["activeDeadlineSeconds"] = 60.into();
    });
    uses("pods", "0").await;
    api.edit(&Target::one(claims, "shop", "a").subresource("status"), |claim| {
        claim["status"]["currentVolumeAttributesClassName"] = "".into();
    });
    uses("persistentvolumeclaims", "0").await;
    cluster.end().await;
}

#[tokio::test(start_paused = true)]
async fn an_iscsi_volume_moves_only_after_its_node_has_released_it() {
    let cluster = Cluster::start(5, Config::default()).await;
    let (api, attachments) = (&cluster.api, &resource::VOLUME_ATTACHMENTS);
    let volume = json!({"iscsi": {"targetPortal": "p", "iqn": "q", "lun": 0},
        "accessModes": ["ReadWriteOnce"], "claimRef": {"namespace": "shop", "name": "c"}});
    api.put(&resource::PERSISTENT_VOLUMES, object("PersistentVolume", "", "v", volume));
    let claim = object("PersistentVolumeClaim", "shop", "c", json!({"volumeName": "v"}));
    api.put(&resource::PERSISTENT_VOLUME_CLAIMS, claim);
    let is_only_on = async |node: &str| {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let all = api.all(attachments).into_iter().filter(|a| a["status"]["attached"] == true);
        assert_eq!(all.map(|a| a["spec"]["nodeName"].clone()).collect::<Vec<_>>(), [node]);
    };
    let set_in_use = |volumes: Value| {
        let status = Target::one(&resource::NODES, "", "n1").subresource("status");
        api.edit(&status, |node| node["status"]["volumesInUse"] = volumes.clone());
    };
    for name in ["n1", "n2"] {
        node(api, name);
        let spec = json!({"nodeName": name, "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]});
        api.put(&resource::PODS, object("Pod", "shop", name, spec));
        is_only_on("n1").await;
    }
    set_in_use(json!(["kubernetes.io/iscsi/p:q:0"]));
    api.remove(&resource::PODS, "shop", "n1");
    let name = api.all(attachments)[0]["metadata"]["name"].clone();
    let attachment = Target::one(attachments, "", name.as_str().expect("a name"));
    api.delete(&attachment, &DeleteOptions::default()).await.expect("deletes");
    is_only_on("n1").await;
    set_in_use(json!([]));
    is_only_on("n2").await;
    cluster.end().await;
}
