//! What namespaces may use, what containers take that do not say it, the classes of pods, and the
//! two versions of autoscalers.

use std::sync::Arc;

use serde_json::{Value, json};
use skiff_apiserver::Config;
use skiff_client::{DeleteOptions, WatchOptions};
use skiff_kinds::builtin::resource::RESOURCE_CLAIMS;
use skiff_proto::resource::{
    CONFIG_MAPS, HORIZONTAL_POD_AUTOSCALERS, LIMIT_RANGES, PERSISTENT_VOLUME_CLAIMS, PODS,
    PRIORITY_CLASSES, REPLICA_SETS, RESOURCE_QUOTAS, RUNTIME_CLASSES, SERVICES,
    VERTICAL_POD_AUTOSCALERS,
};
use skiff_proto::{Resource, Status};

use crate::support::{Server, config_map, next, one, pod, value};

const TRIES: usize = 40;
const MOST: usize = 7;

/// A quota, counted as its controller would.
async fn quota(server: &Server, hard: Value, used: Value) {
    let quota = json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "team"},
                       "spec": {"hard": hard}});
    server.create(&RESOURCE_QUOTAS, "default", quota).await.unwrap();
    count(server, hard, used).await;
}

async fn count(server: &Server, hard: Value, used: Value) {
    let target = one(&RESOURCE_QUOTAS, "team").subresource("status");
    server.merge(&target, json!({"status": {"hard": hard, "used": used}})).await.unwrap();
}

async fn used(server: &Server) -> Value {
    value(&server.api.get(&one(&RESOURCE_QUOTAS, "team")).await.unwrap())["status"]["used"].clone()
}

fn forbidden(status: &Status) -> &str {
    assert_eq!((status.code, &*status.reason), (403, "Forbidden"), "{status}");
    &status.message
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_at_once_never_get_more_than_there_is() {
    let server = Arc::new(Server::start().await);
    let hard = json!({"configmaps": MOST.to_string()});
    quota(&server, hard.clone(), json!({"configmaps": "0"})).await;
    let creates = (0..TRIES).map(|n| {
        let server = server.clone();
        tokio::spawn(async move {
            server.create(&CONFIG_MAPS, "default", config_map(&format!("m{n}"), "v")).await
        })
    });
    let results = futures_util::future::join_all(creates).await;
    let refused: Vec<Status> = results.into_iter().filter_map(|r| r.unwrap().err()).collect();
    assert_eq!(refused.len(), TRIES - MOST);
    let why =
        "exceeded quota: team, requested: configmaps=1, used: configmaps=7, limited: configmaps=7";
    for status in &refused {
        assert!(forbidden(status).ends_with(&format!("is forbidden: {why}")), "{status}");
    }
    assert_eq!(used(&server).await, json!({"configmaps": "7"}));

    let server = Arc::into_inner(server).unwrap().restart(Config::default()).await;
    let again = server.create(&CONFIG_MAPS, "default", config_map("late", "v")).await;
    assert!(forbidden(&again.unwrap_err()).ends_with(why));
    // What is refused for other reasons costs nothing.
    count(&server, hard, json!({"configmaps": "6"})).await;
    let taken = server.names(&CONFIG_MAPS, "default", &Default::default()).await.remove(0);
    let again = server.create(&CONFIG_MAPS, "default", config_map(&taken, "v")).await;
    assert_eq!(again.unwrap_err().reason, "AlreadyExists");
    assert_eq!(used(&server).await, json!({"configmaps": "6"}));
}

#[tokio::test]
async fn a_quota_bounds_cluster_ips_node_ports_and_load_balancers() {
    let server = Server::start().await;
    let hard = json!({"services": "3", "services.nodeports": "3", "services.loadbalancers": "1"});
    let used = json!({"services": "0", "services.nodeports": "0", "services.loadbalancers": "0"});
    quota(&server, hard, used).await;
    let service = |name: &str, type_: &str, ports: u16| {
        let ports: Vec<_> =
            (1..=ports).map(|n| json!({"name": format!("p{n}"), "port": n})).collect();
        json!({"metadata": {"name": name}, "spec": {"type": type_, "ports": ports}})
    };
    for (name, type_, ports, exceeded) in [
        ("a", "LoadBalancer", 1, None),
        ("b", "LoadBalancer", 1, Some("services.loadbalancers=1")),
        ("b", "NodePort", 3, Some("services.nodeports=3")),
        ("b", "NodePort", 2, None),
        ("c", "ClusterIP", 1, None),
        ("d", "ClusterIP", 1, Some("services=3")),
    ] {
        let created = server.create(&SERVICES, "default", service(name, type_, ports)).await;
        let limited =
            created.as_ref().err().and_then(|why| forbidden(why).split("limited: ").nth(1));
        assert_eq!(limited, exceeded, "{name} as {type_}");
    }
    let changed = server.merge(&one(&SERVICES, "c"), json!({"spec": {"type": "NodePort"}})).await;
    assert!(forbidden(&changed.unwrap_err()).ends_with("limited: services.nodeports=3"));
}

#[tokio::test]
async fn a_quota_bounds_the_storage_that_claims_request() {
    let server = Server::start().await;
    quota(&server, json!({"requests.storage": "3Gi"}), json!({"requests.storage": "0"})).await;
    let claim = |name: &str| {
        json!({"metadata": {"name": name}, "spec": {"accessModes": ["ReadWriteOnce"],
               "resources": {"requests": {"storage": "2Gi"}}}})
    };
    server.create(&PERSISTENT_VOLUME_CLAIMS, "default", claim("a")).await.unwrap();
    let second = server.create(&PERSISTENT_VOLUME_CLAIMS, "default", claim("b")).await;
    assert!(forbidden(&second.unwrap_err()).ends_with("limited: requests.storage=3Gi"));
}

#[tokio::test]
async fn a_quota_keeps_a_namespace_from_a_priority_class() {
    let server = Server::start().await;
    let class = json!({"metadata": {"name": "urgent"}, "value": 1000});
    server.create(&PRIORITY_CLASSES, "", class).await.unwrap();
    let scope = json!({"scopeName": "PriorityClass", "operator": "In", "values": ["urgent"]});
    let quota = json!({"metadata": {"name": "team"},
        "spec": {"hard": {"pods": "0"}, "scopeSelector": {"matchExpressions": [scope]}}});
    server.create(&RESOURCE_QUOTAS, "default", quota).await.unwrap();
    count(&server, json!({"pods": "0"}), json!({"pods": "0"})).await;
    server.pod("ordinary").await;
    let mut urgent = pod("urgent");
    urgent["spec"]["priorityClassName"] = "urgent".into();
    let rejected = server.create(&PODS, "default", urgent).await.unwrap_err();
    assert!(forbidden(&rejected).ends_with("limited: pods=0"), "{rejected}");
}

#[tokio::test]
async fn a_pod_that_enters_a_scope_is_charged_in_full() {
    let server = Server::start().await;
    let quota = json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "team"},
                       "spec": {"hard": {"pods": "1"}, "scopes": ["Terminating"]}});
    server.create(&RESOURCE_QUOTAS, "default", quota).await.unwrap();
    count(&server, json!({"pods": "1"}), json!({"pods": "0"})).await;
    server.pod("a").await;
    server.pod("b").await;
    let deadline = |seconds: u32| json!({"spec": {"activeDeadlineSeconds": seconds}});
    for seconds in [60, 30] {
        server.merge(&one(&PODS, "a"), deadline(seconds)).await.unwrap();
        assert_eq!(used(&server).await, json!({"pods": "1"}));
    }
    let rejected = server.merge(&one(&PODS, "b"), deadline(60)).await.unwrap_err();
    assert!(forbidden(&rejected).contains("exceeded quota: team"), "{rejected}");
}

#[tokio::test]
async fn pods_must_say_what_a_quota_counts() {
    let server = Server::start().await;
    let hard = json!({"requests.cpu": "1", "pods": "5"});
    quota(&server, hard, json!({"requests.cpu": "0", "pods": "0"})).await;
    let silent = server.create(&PODS, "default", pod("a")).await.unwrap_err();
    assert_eq!(
        forbidden(&silent),
        "pods \"a\" is forbidden: failed quota: team: must specify requests.cpu for: c"
    );
    let mut range = json!({"apiVersion": "v1", "kind": "LimitRange", "metadata": {"name": "usual"},
        "spec": {"limits": [{"type": "Container", "defaultRequest": {"cpu": "600m"},
                             "max": {"cpu": "800m"}}]}});
    range["spec"]["limits"][0]["default"] = json!({"cpu": "700m"});
    server.create(&LIMIT_RANGES, "default", range).await.unwrap();
    let made = server.pod("a").await;
    let made = value(&made);
    assert_eq!(
        made["spec"]["containers"][0]["resources"],
        json!({"requests": {"cpu": "600m"}, "limits": {"cpu": "700m"}})
    );
    assert_eq!(made["status"]["qosClass"], "Burstable");
    assert_eq!(
        made["metadata"]["annotations"]["kubernetes.io/limit-ranger"],
        "LimitRanger plugin set: cpu request for container c; cpu limit for container c"
    );
    assert_eq!(used(&server).await, json!({"pods": "1", "requests.cpu": "600m"}));
    let second = server.create(&PODS, "default", pod("b")).await.unwrap_err();
    assert_eq!(
        forbidden(&second),
        "pods \"b\" is forbidden: exceeded quota: team, requested: requests.cpu=600m, used: requests.cpu=600m, limited: requests.cpu=1"
    );
    let mut large = pod("large");
    large["spec"]["containers"][0]["resources"] = json!({"limits": {"cpu": "2"}});
    let large = server.create(&PODS, "default", large).await.unwrap_err();
    assert_eq!(
        forbidden(&large),
        "pods \"large\" is forbidden: maximum cpu usage per Container is 800m, but limit is 2"
    );
}

#[tokio::test]
async fn a_pods_class_says_how_important_it_is() {
    let server = Server::start().await;
    let mut classes = server.watch(&PRIORITY_CLASSES, WatchOptions::default()).await.unwrap();
    let mut first = [next(&mut classes).await, next(&mut classes).await];
    first.sort();
    assert_eq!(first, ["ADDED system-cluster-critical", "ADDED system-node-critical"]);
    let of_class = |name: &str, class: &str| {
        let mut pod = pod(name);
        pod["spec"]["priorityClassName"] = class.into();
        pod
    };
    let critical = of_class("critical", "system-node-critical");
    let critical = value(&server.create(&PODS, "default", critical).await.unwrap());
    assert_eq!(
        (&critical["spec"]["priority"], &critical["spec"]["preemptionPolicy"]),
        (&json!(2_000_001_000), &json!("PreemptLowerPriority"))
    );
    let plain = server.pod("plain").await;
    assert_eq!(value(&plain)["spec"]["priority"], 0);
    let unknown = server.create(&PODS, "default", of_class("x", "nope")).await.unwrap_err();
    assert_eq!(
        forbidden(&unknown),
        "pods \"x\" is forbidden: no PriorityClass with name nope was found"
    );
    let usual = json!({"apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass",
        "metadata": {"name": "usual"}, "value": 7, "globalDefault": true,
        "preemptionPolicy": "Never"});
    server.create(&PRIORITY_CLASSES, "", usual).await.unwrap();
    let usual = server.pod("usual").await;
    let spec = &value(&usual)["spec"];
    assert_eq!(
        [&spec["priority"], &spec["preemptionPolicy"], &spec["priorityClassName"]],
        [&json!(7), &json!("Never"), &json!("usual")]
    );
    // Nobody loses the classes that the system needs.
    let target = one(&PRIORITY_CLASSES, "system-node-critical");
    let deleted = server.api.delete(&target, &DeleteOptions::default()).await;
    assert_eq!(
        forbidden(&deleted.unwrap_err()),
        "priorityclasses.scheduling.k8s.io \"system-node-critical\" is forbidden: this is a system priority class and cannot be deleted"
    );
}

#[tokio::test]
async fn a_pod_has_the_overhead_of_its_runtime() {
    let server = Server::start().await;
    let mut asked = pod("a");
    asked["spec"]["runtimeClassName"] = "sandboxed".into();
    let missing = server.create(&PODS, "default", asked.clone()).await.unwrap_err();
    assert_eq!(
        forbidden(&missing),
        "pods \"a\" is forbidden: pod rejected: RuntimeClass \"sandboxed\" not found"
    );
    let class = json!({"apiVersion": "node.k8s.io/v1", "kind": "RuntimeClass",
        "metadata": {"name": "sandboxed"}, "handler": "crun",
        "overhead": {"podFixed": {"memory": "64Mi"}}});
    server.create(&RUNTIME_CLASSES, "", class).await.unwrap();
    let made = value(&server.create(&PODS, "default", asked).await.unwrap());
    assert_eq!(made["spec"]["overhead"], json!({"memory": "64Mi"}));
}

#[tokio::test]
async fn autoscalers_of_both_versions_are_the_same_objects() {
    const V1: Resource = Resource::new("autoscaling", "v1", "horizontalpodautoscalers");
    let (old, new) = (one(&V1, "web"), one(&HORIZONTAL_POD_AUTOSCALERS, "web"));
    let server = Server::start().await;
    let reference = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"});
    let made = json!({"apiVersion": "autoscaling/v1", "kind": "HorizontalPodAutoscaler",
        "metadata": {"name": "web"}, "spec":
            {"scaleTargetRef": reference, "maxReplicas": 4, "targetCPUUtilizationPercentage": 50}});
    server.create(&V1, "default", made).await.unwrap();
    let seen = value(&server.api.get(&new).await.unwrap());
    assert_eq!(seen["apiVersion"], "autoscaling/v2");
    let target = json!({"type": "Utilization", "averageUtilization": 50});
    let cpu = json!({"type": "Resource", "resource": {"name": "cpu", "target": target}});
    assert_eq!(seen["spec"]["metrics"], json!([cpu]));
    server.merge(&new, json!({"spec": {"maxReplicas": 6}})).await.unwrap();
    let share = json!({"spec": {"targetCPUUtilizationPercentage": 70}});
    let changed = value(&server.merge(&old, share).await.unwrap());
    assert_eq!(
        changed["spec"],
        json!({"scaleTargetRef": reference, "minReplicas": 1, "maxReplicas": 6,
               "targetCPUUtilizationPercentage": 70})
    );
    assert_eq!(server.names(&V1, "default", &Default::default()).await, ["web"]);
    server.delete(&new).await.unwrap();
    assert!(server.api.get(&old).await.unwrap_err().is_not_found());
}

/// More for a pod that runs is more of its namespace, too.
#[tokio::test]
async fn a_resize_is_measured_like_a_new_pod() {
    let server = Server::start().await;
    quota(&server, json!({"requests.cpu": "1"}), json!({"requests.cpu": "0"})).await;
    let mut small = pod("a");
    small["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": "200m"}});
    let name = small["spec"]["containers"][0]["name"].clone();
    server.create(&PODS, "default", small).await.unwrap();
    assert_eq!(used(&server).await, json!({"requests.cpu": "200m"}));
    let apart = one(&PODS, "a").subresource("resize");
    let resize = async |cpu: &str| {
        let container = json!({"name": name, "resources": {"requests": {"cpu": cpu}}});
        let patch = json!({"spec": {"containers": [container]}}).to_string();
        let patch = skiff_client::Patch::Strategic(patch.into());
        server.api.patch(&apart, patch, &Default::default()).await
    };
    let resized = value(&resize("900m").await.unwrap().object);
    assert_eq!(resized["metadata"]["generation"], 2);
    assert_eq!(used(&server).await, json!({"requests.cpu": "900m"}));
    let refused = resize("1100m").await.unwrap_err();
    assert!(forbidden(&refused).contains("exceeded quota: team, requested: requests.cpu=200m"));
    let range = json!({"apiVersion": "v1", "kind": "LimitRange", "metadata": {"name": "r"},
        "spec": {"limits": [{"type": "Container", "min": {"cpu": "500m"}}]}});
    server.create(&LIMIT_RANGES, "default", range).await.unwrap();
    let refused = resize("100m").await.unwrap_err();
    assert!(forbidden(&refused).contains("minimum cpu usage per Container is 500m"));
}

/// The Deployment that owns the pod's ReplicaSet is what the autoscaler is about.
#[tokio::test]
async fn a_new_pod_asks_for_what_is_recommended_for_its_workload() {
    let server = Server::start().await;
    let own = |kind: &str, name: &str, uid: &str| json!([{"apiVersion": "apps/v1", "kind": kind, "name": name, "uid": uid, "controller": true}]);
    let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": pod("x")["spec"]});
    let set = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet",
        "metadata": {"name": "web-1", "ownerReferences": own("Deployment", "web", "d")},
        "spec": {"selector": {"matchLabels": {"a": "b"}}, "template": template}});
    let set = server.create(&REPLICA_SETS, "default", set).await.unwrap();
    let container = pod("x")["spec"]["containers"][0]["name"].clone();
    let autoscaler = json!({"apiVersion": "autoscaling.k8s.io/v1", "kind": "VerticalPodAutoscaler",
        "metadata": {"name": "web"}, "spec": {"updatePolicy": {"updateMode": "Initial"},
            "targetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"}}});
    server.create(&VERTICAL_POD_AUTOSCALERS, "default", autoscaler).await.unwrap();
    let status = json!({"status": {"recommendation": {"containerRecommendations": [
        {"containerName": container, "target": {"cpu": "123m"}}]}}});
    let target = one(&VERTICAL_POD_AUTOSCALERS, "web").subresource("status");
    server.merge(&target, status).await.unwrap();
    for (name, uid, expected) in [("a", set.uid(), json!("123m")), ("b", "other", Value::Null)] {
        let mut made = pod(name);
        made["metadata"]["ownerReferences"] = own("ReplicaSet", "web-1", uid);
        let made = value(&server.create(&PODS, "default", made).await.unwrap());
        let asked = &made["spec"]["containers"][0]["resources"]["requests"]["cpu"];
        assert_eq!(*asked, expected, "{name}");
    }
}

#[tokio::test]
async fn a_resource_claim_is_charged_its_devices_by_class() {
    const GPUS: &str = "gpu.deviceclass.resource.k8s.io/devices";
    const NICS: &str = "nic.deviceclass.resource.k8s.io/devices";
    const CLAIMS: &str = "count/resourceclaims.resource.k8s.io";
    let server = Server::start().await;
    let hard = json!({GPUS: "7", NICS: "99", CLAIMS: "9"});
    quota(&server, hard, json!({GPUS: "0", NICS: "0", CLAIMS: "0"})).await;
    let requests = json!([
        {"name": "a", "exactly": {"deviceClassName": "gpu"}},
        {"name": "b", "firstAvailable": [
            {"name": "two", "deviceClassName": "gpu", "count": 2},
            {"name": "three", "deviceClassName": "gpu", "count": 3},
            {"name": "all", "deviceClassName": "nic", "allocationMode": "All"},
        ]},
    ]);
    let claim = |name: &str| {
        json!({"apiVersion": "resource.k8s.io/v1", "kind": "ResourceClaim",
            "metadata": {"name": name}, "spec": {"devices": {"requests": requests}}})
    };
    server.create(&RESOURCE_CLAIMS, "default", claim("first")).await.unwrap();
    assert_eq!(used(&server).await, json!({GPUS: "4", NICS: "32", CLAIMS: "1"}));
    let rejected = server.create(&RESOURCE_CLAIMS, "default", claim("second")).await.unwrap_err();
    assert!(forbidden(&rejected).ends_with(&format!("used: {GPUS}=4, limited: {GPUS}=7")));
}
