//! What the controllers do when an object is deleted, or is about to be.

use std::time::{Duration, SystemTime};

use serde_json::{Value, json};
use skiff_client::api::*;
use skiff_client::testing::FakeApi;
use skiff_controllers::Config;
use skiff_proto::resource::{PERSISTENT_VOLUME_CLAIMS as CLAIMS, *};
use skiff_proto::{Resource, Timestamp};

use crate::support::{Cluster, node, object, settle};

async fn start() -> Cluster {
    let cluster = Cluster::start(0, Config::default()).await;
    node(&cluster.api, "n1");
    settle().await;
    cluster
}

async fn delete(api: &FakeApi, resource: &Resource, namespace: &str, name: &str) {
    let target = Target::one(resource, namespace, name);
    api.delete(&target, &DeleteOptions::default()).await.expect("deleted");
    settle().await;
}

fn with_template(kind: &str, mut spec: Value) -> Value {
    let labels = json!({"app": "web"});
    spec["selector"] = json!({"matchLabels": labels});
    spec["template"] = json!({
        "metadata": {"labels": labels},
        "spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "web"}]},
    });
    object(kind, "shop", "web", spec)
}

fn pod(name: &str, status: Value) -> Value {
    let mut pod = object("Pod", "shop", name, json!({"nodeName": "n1"}));
    pod["status"] = status;
    pod
}

#[tokio::test(start_paused = true)]
async fn an_attributes_class_stays_while_a_claim_or_a_volume_uses_it() {
    let Cluster { api, .. } = &start().await;
    let classes = &VOLUME_ATTRIBUTES_CLASSES;
    let uses = json!({"volumeAttributesClassName": "gold"});
    for (users, kind, namespace) in
        [(&CLAIMS, "PersistentVolumeClaim", "shop"), (&PERSISTENT_VOLUMES, "PersistentVolume", "")]
    {
        api.put(classes, json!({"metadata": {"name": "gold"}}));
        api.put(users, object(kind, namespace, "data", uses.clone()));
        settle().await;
        delete(api, classes, "", "gold").await;
        assert_eq!(api.count(classes), 1, "{kind}");
        api.remove(users, namespace, "data");
        api.until("the class is deleted", |api| api.count(classes) == 0).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_claim_does_not_bind_to_a_named_volume_that_is_deleted_or_has_other_attributes() {
    let Cluster { api, .. } = &start().await;
    for name in ["deleted", "other", "good"] {
        let mut volume = object("PersistentVolume", "", name, json!({}));
        if name == "deleted" {
            volume["metadata"]["finalizers"] = json!(["example.com/hold"]);
            volume["metadata"]["deletionTimestamp"] = json!("2024-01-01T00:00:00Z");
        } else if name == "other" {
            volume["spec"]["volumeAttributesClassName"] = json!("gold");
        }
        api.put(&PERSISTENT_VOLUMES, volume);
        let spec = json!({"volumeName": name});
        api.put(&CLAIMS, object("PersistentVolumeClaim", "shop", name, spec));
        settle().await;
        let is_reserved = api.value(&PERSISTENT_VOLUMES, "", name)["spec"]["claimRef"].is_object();
        assert_eq!(is_reserved, name == "good", "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn endpoints_are_deleted_with_a_service_that_has_no_selector() {
    let Cluster { api, .. } = &start().await;
    for name in ["db", "alone"] {
        api.put(&ENDPOINTS, json!({"metadata": {"name": name, "namespace": "shop"}}));
    }
    api.put(&SERVICES, object("Service", "shop", "db", json!({})));
    settle().await;
    assert_eq!(api.count(&ENDPOINTS), 2);
    delete(api, &SERVICES, "shop", "db").await;
    let [left] = &api.all(&ENDPOINTS)[..] else { panic!("one is left") };
    assert_eq!(left["metadata"]["name"], "alone");
}

#[tokio::test(start_paused = true)]
async fn a_deleted_pod_without_a_node_fails() {
    let Cluster { api, .. } = &start().await;
    let mut pod = object("Pod", "shop", "web", json!({}));
    pod["metadata"]["finalizers"] = json!(["example.com/hold"]);
    pod["metadata"]["deletionTimestamp"] = json!("2024-01-01T00:00:00Z");
    api.put(&PODS, pod);
    api.until("the pod fails", |api| api.all(&PODS)[0]["status"]["phase"] == "Failed").await;
}

#[tokio::test(start_paused = true)]
async fn a_disruption_that_did_not_happen_is_withdrawn() {
    let Cluster { api, .. } = &start().await;
    for (name, reason, age, expected) in [
        ("old", "PreemptionByScheduler", 121, "False"),
        ("new", "PreemptionByScheduler", 0, "True"),
        ("stopping", "TerminationByKubelet", 121, "True"),
    ] {
        let since = Timestamp::seconds(SystemTime::now() - Duration::from_secs(age));
        let condition = json!({
            "type": "DisruptionTarget", "status": "True", "reason": reason, "lastTransitionTime": since,
        });
        api.put(&PODS, pod(name, json!({"phase": "Running", "conditions": [condition]})));
        settle().await;
        let pod = api.value(&PODS, "shop", name);
        assert_eq!(pod["status"]["conditions"][0]["status"], expected, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_backs_off_although_its_failed_pod_is_gone() {
    let Cluster { api, .. } = &start().await;
    api.put(&JOBS, with_template("Job", json!({"parallelism": 1, "backoffLimit": 6})));
    settle().await;
    let name = api.all(&PODS)[0]["metadata"]["name"].as_str().expect("a name").to_owned();
    delete(api, &PODS, "shop", &name).await;
    assert_eq!(api.all(&JOBS)[0]["status"]["failed"], 1);
    assert_eq!((api.count(&PODS), api.created(&PODS)), (0, 1));
}

#[tokio::test(start_paused = true)]
async fn a_job_counts_a_finished_pod_that_it_adopts() {
    let Cluster { api, .. } = &start().await;
    let mut finished = pod("earlier", json!({"phase": "Succeeded"}));
    finished["metadata"]["labels"] = json!({"app": "web"});
    api.put(&PODS, finished);
    settle().await;
    api.put(&JOBS, with_template("Job", json!({"parallelism": 1, "completions": 1})));
    api.until("the pod is counted", |api| api.all(&JOBS)[0]["status"]["succeeded"] == 1).await;
    assert_eq!(api.created(&PODS), 1, "only the earlier pod");
}

#[tokio::test(start_paused = true)]
async fn an_old_claim_delays_only_its_own_pod_of_a_parallel_set() {
    let Cluster { api, .. } = &start().await;
    let mut claim = object("PersistentVolumeClaim", "shop", "data-web-0", json!({}));
    claim["metadata"]["finalizers"] = json!(["example.com/hold"]);
    claim["metadata"]["deletionTimestamp"] = json!("2024-01-01T00:00:00Z");
    api.put(&CLAIMS, claim);
    let spec = json!({
        "replicas": 3, "podManagementPolicy": "Parallel",
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": {}}],
    });
    api.put(&STATEFUL_SETS, with_template("StatefulSet", spec));
    settle().await;
    let names = Vec::from_iter(api.all(&PODS).iter().map(|pod| pod["metadata"]["name"].clone()));
    assert_eq!(names, ["web-1", "web-2"]);
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_was_taken_out_of_a_set_does_not_own_its_claim() {
    let Cluster { api, .. } = &start().await;
    api.put(&CLAIMS, object("PersistentVolumeClaim", "shop", "data-web-0", json!({})));
    api.put(&PODS, pod("web-0", json!({"phase": "Running"})));
    let spec = json!({
        "replicas": 0, "persistentVolumeClaimRetentionPolicy": {"whenScaled": "Delete"},
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": {}}],
    });
    api.put(&STATEFUL_SETS, with_template("StatefulSet", spec));
    settle().await;
    delete(api, &PODS, "shop", "web-0").await;
    assert_eq!(api.count(&CLAIMS), 1);
}

#[tokio::test(start_paused = true)]
async fn a_static_csi_volume_stays_released_for_its_provisioner() {
    let Cluster { api, .. } = &start().await;
    let spec = json!({
        "claimRef": {"namespace": "shop", "name": "gone", "uid": "gone"},
        "persistentVolumeReclaimPolicy": "Delete", "csi": {"driver": "a.test", "volumeHandle": "1"},
    });
    api.put(&PERSISTENT_VOLUMES, object("PersistentVolume", "", "disk", spec));
    settle().await;
    assert_eq!(api.all(&PERSISTENT_VOLUMES)[0]["status"]["phase"], "Released");
}

/// On the real clock, by which the controller waits before it empties a namespace.
#[tokio::test]
async fn an_empty_namespace_that_a_finalizer_keeps_reports_no_content() {
    let Cluster { api, .. } = &Cluster::start(0, Config::default()).await;
    node(api, "n1");
    let mut held = pod("web", json!({"phase": "Running"}));
    held["metadata"]["finalizers"] = json!(["example.com/hold"]);
    api.put(&PODS, held);
    api.edit(&Target::one(&NAMESPACES, "", "shop"), |namespace| {
        namespace["metadata"]["finalizers"] = json!(["example.com/hold"]);
        namespace["spec"]["finalizers"] = json!(["kubernetes"]);
    });
    let has_problem = |api: &FakeApi| {
        let namespace = api.value(&NAMESPACES, "", "shop");
        let mut conditions = namespace["status"]["conditions"].as_array().into_iter().flatten();
        conditions.any(|condition| condition["status"] == "True")
    };
    let shop = Target::one(&NAMESPACES, "", "shop");
    api.delete(&shop, &DeleteOptions::default()).await.expect("deleted");
    api.until("the pod is reported", has_problem).await;
    api.remove(&PODS, "shop", "web");
    api.until("the conditions are cleared", |api| !has_problem(api)).await;
}

#[tokio::test(start_paused = true)]
async fn claims_and_volumes_get_their_protection_back() {
    let Cluster { api, .. } = &start().await;
    api.put(&CLAIMS, object("PersistentVolumeClaim", "shop", "data", json!({})));
    api.put(&PERSISTENT_VOLUMES, object("PersistentVolume", "", "disk", json!({})));
    settle().await;
    let finalizers = |resource: &Resource| api.all(resource)[0]["metadata"]["finalizers"].clone();
    assert_eq!(finalizers(&CLAIMS), json!(["kubernetes.io/pvc-protection"]));
    assert_eq!(finalizers(&PERSISTENT_VOLUMES), json!(["kubernetes.io/pv-protection"]));
}

/// A pod on `n1`, and its claim, which is bound to the CSI volume `disk`.
async fn attach_a_volume(api: &FakeApi) {
    let claim = object("PersistentVolumeClaim", "shop", "data", json!({"volumeName": "disk"}));
    api.put(&CLAIMS, claim);
    let spec = json!({"csi": {"driver": "a.test", "volumeHandle": "1"}});
    api.put(&PERSISTENT_VOLUMES, object("PersistentVolume", "", "disk", spec));
    put_user(api);
    settle().await;
    assert_eq!(api.count(&VOLUME_ATTACHMENTS), 1);
}

fn put_user(api: &FakeApi) {
    let mut user = pod("web", json!({"phase": "Running"}));
    user["spec"]["volumes"] =
        json!([{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]);
    api.put(&PODS, user);
}

#[tokio::test(start_paused = true)]
async fn a_mounted_volume_stays_attached_without_its_persistent_volume() {
    let Cluster { api, .. } = &start().await;
    attach_a_volume(api).await;
    let set_in_use = |volumes: Value| {
        api.edit(&Target::one(&NODES, "", "n1").subresource("status"), |node| {
            node["status"]["volumesInUse"] = volumes
        });
    };
    set_in_use(json!(["kubernetes.io/csi/a.test^1"]));
    api.remove(&PERSISTENT_VOLUMES, "", "disk");
    settle().await;
    assert_eq!(api.count(&VOLUME_ATTACHMENTS), 1);
    set_in_use(json!(["kubernetes.io/csi/a.test^2"]));
    api.until("the volume is detached", |api| api.count(&VOLUME_ATTACHMENTS) == 0).await;
}

#[tokio::test(start_paused = true)]
async fn a_released_volume_is_not_attached_for_a_new_claim_of_the_same_name() {
    let Cluster { api, .. } = &start().await;
    attach_a_volume(api).await;
    api.remove(&PODS, "shop", "web");
    api.remove(&CLAIMS, "shop", "data");
    settle().await;
    api.put(&CLAIMS, object("PersistentVolumeClaim", "shop", "data", json!({})));
    put_user(api);
    settle().await;
    let volume = Target::one(&PERSISTENT_VOLUMES, "", "disk");
    api.edit(&volume, |volume| volume["metadata"]["labels"] = json!({"touched": "yes"}));
    settle().await;
    assert_eq!(api.count(&VOLUME_ATTACHMENTS), 0);
}

#[tokio::test(start_paused = true)]
async fn a_pod_gets_its_ephemeral_claim_when_a_claim_of_that_name_is_deleted() {
    let Cluster { api, .. } = &start().await;
    api.put(&CLAIMS, object("PersistentVolumeClaim", "shop", "web-v", json!({})));
    settle().await;
    let mut user = pod("web", json!({"phase": "Running"}));
    user["spec"]["volumes"] =
        json!([{"name": "v", "ephemeral": {"volumeClaimTemplate": {"spec": {}}}}]);
    api.put(&PODS, user);
    settle().await;
    api.remove(&CLAIMS, "shop", "web-v");
    api.until("the claim is created", |api| api.count(&CLAIMS) == 1).await;
}

#[tokio::test(start_paused = true)]
async fn quota_is_released_although_another_resource_cannot_be_listed() {
    let Cluster { api, .. } = &start().await;
    api.put(&PODS, pod("web", json!({"phase": "Running"})));
    api.put(&LIMIT_RANGES, object("LimitRange", "shop", "limits", json!({})));
    let spec = json!({"hard": {"pods": "5", "count/limitranges": "5"}});
    api.put(&RESOURCE_QUOTAS, object("ResourceQuota", "shop", "team", spec));
    settle().await;
    api.fail("list", &LIMIT_RANGES, usize::MAX, skiff_proto::Status::internal("no webhook"));
    api.remove(&PODS, "shop", "web");
    settle().await;
    let used = &api.all(&RESOURCE_QUOTAS)[0]["status"]["used"];
    assert_eq!(*used, json!({"pods": "0", "count/limitranges": "1"}));
}

#[tokio::test(start_paused = true)]
async fn a_new_schedule_does_not_start_a_job_at_once() {
    let Cluster { api, .. } = &start().await;
    let spec = json!({"schedule": "@every 900000h", "jobTemplate": {"spec": {"suspend": true}}});
    let mut cron_job = object("CronJob", "shop", "report", spec);
    cron_job["status"] = json!({"lastScheduleTime": "2024-01-01T00:00:00Z"});
    api.put(&CRON_JOBS, cron_job);
    settle().await;
    api.edit(&Target::one(&CRON_JOBS, "shop", "report"), |cron_job| {
        cron_job["spec"]["schedule"] = json!("0 0 1 1 *");
        cron_job["metadata"]["generation"] = json!(2);
    });
    settle().await;
    assert_eq!(api.created(&JOBS), 0);
}

/// Reports the node's `Ready` condition with a new heartbeat.
fn report(api: &FakeApi, name: &str, status: &str, second: i64) {
    api.edit(&Target::one(&NODES, "", name).subresource("status"), |node| {
        let beat = Timestamp::from_unix(second);
        node["status"]["conditions"] =
            json!([{"type": "Ready", "status": status, "lastHeartbeatTime": beat}]);
    });
}

fn pod_that_tolerates(seconds: u32) -> Value {
    let mut pod = pod("web", json!({"phase": "Running"}));
    pod["spec"]["tolerations"] = json!([{"operator": "Exists", "tolerationSeconds": seconds}]);
    pod
}

#[tokio::test(start_paused = true)]
async fn a_pod_is_evicted_from_a_node_that_alternates_between_not_ready_and_unreachable() {
    let Cluster { api, .. } = &start().await;
    node(api, "n2");
    api.put(&PODS, pod_that_tolerates(20));
    for step in 0..30 {
        report(api, "n1", if step % 2 == 0 { "False" } else { "Unknown" }, step);
        report(api, "n2", "True", step);
        settle().await;
    }
    assert_eq!(api.count(&PODS), 0);
}

#[tokio::test(start_paused = true)]
async fn an_excluded_node_does_not_show_that_the_cluster_is_reachable() {
    let Cluster { api, .. } = &start().await;
    node(api, "n2");
    let set_labels = |labels: Value| {
        api.edit(&Target::one(&NODES, "", "n2"), |node| node["metadata"]["labels"] = labels);
    };
    set_labels(json!({"node.kubernetes.io/exclude-disruption": ""}));
    api.put(&PODS, pod_that_tolerates(0));
    for step in 0..30 {
        report(api, "n1", "False", step);
        report(api, "n2", "True", step);
        settle().await;
    }
    assert_eq!(api.count(&PODS), 1);
    set_labels(json!({}));
    api.until("the pod is evicted", |api| api.count(&PODS) == 0).await;
}
