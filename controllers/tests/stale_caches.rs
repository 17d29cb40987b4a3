//! Caches that show objects in the wrong order, or skip changes in a relist.

use std::time::Duration;

use serde_json::{Value, json};
use skiff_client::api::*;
use skiff_client::testing::FakeApi;
use skiff_controllers::Config;
use skiff_proto::Resource;
use skiff_proto::resource::{PERSISTENT_VOLUME_CLAIMS as CLAIMS, *};

use crate::support::{Cluster, node, object, settle};

const LAG_MS: u64 = 10;

async fn start() -> Cluster {
    let cluster = Cluster::start(LAG_MS, Config::default()).await;
    node(&cluster.api, "n1");
    settle().await;
    cluster
}

/// The controllers then act on the earlier writes before their caches show the later ones.
async fn half_a_lag() {
    tokio::time::sleep(Duration::from_millis(LAG_MS / 2)).await;
}

/// The caches of a resource see nothing until `hold(None)`, and then list it again.
async fn freeze(api: &FakeApi, resource: &Resource) {
    api.hold(Some(resource));
    node(api, "n2");
    api.compact();
    settle().await;
}

fn workload(kind: &str, replicas: u32) -> Value {
    let labels = json!({"app": "web"});
    let pod = json!({"containers": [{"name": "c", "image": "web"}]});
    let spec = json!({
        "replicas": replicas, "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": pod},
    });
    object(kind, "shop", "web", spec)
}

fn set_with_claims(replicas: u32) -> Value {
    let mut set = workload("StatefulSet", replicas);
    set["spec"]["volumeClaimTemplates"] = json!([{"metadata": {"name": "data"}, "spec": {}}]);
    set["spec"]["persistentVolumeClaimRetentionPolicy"] =
        json!({"whenScaled": "Delete", "whenDeleted": "Delete"});
    set
}

fn claim(spec: Value) -> Value {
    object("PersistentVolumeClaim", "shop", "data-web-0", spec)
}

fn terminating_claim(finalizer: &str) -> Value {
    let mut claim = claim(json!({}));
    claim["metadata"]["finalizers"] = json!([finalizer]);
    claim["metadata"]["deletionTimestamp"] = json!("2024-01-01T00:00:00Z");
    claim
}

fn pod(volumes: Value) -> Value {
    let spec = json!({"nodeName": "n1", "containers": [{"name": "c"}], "volumes": volumes});
    object("Pod", "shop", "web-0", spec)
}

async fn adopts_an_unseen_orphan(kind: &str, owners: &Resource, dependents: &Resource) {
    let first = start().await;
    first.api.put(owners, workload(kind, 0));
    settle().await;
    let mut orphan = first.api.all(dependents).remove(0);
    orphan["metadata"]["ownerReferences"] = json!([]);

    let second = start().await;
    let owner = second.api.put(owners, workload(kind, 0));
    half_a_lag().await;
    second.api.put(dependents, orphan);
    settle().await;
    let [adopted] = &second.api.all(dependents)[..] else { panic!("it made a new revision") };
    assert_eq!(adopted["metadata"]["ownerReferences"][0]["uid"], owner.uid());
    let status = &second.api.value(owners, "shop", "web")["status"];
    assert_eq!(status["collisionCount"].as_i64().unwrap_or(0), 0);
}

#[tokio::test(start_paused = true)]
async fn an_unseen_orphaned_replica_set_is_no_hash_collision() {
    adopts_an_unseen_orphan("Deployment", &DEPLOYMENTS, &REPLICA_SETS).await;
}

#[tokio::test(start_paused = true)]
async fn an_unseen_orphaned_revision_is_no_hash_collision() {
    adopts_an_unseen_orphan("StatefulSet", &STATEFUL_SETS, &CONTROLLER_REVISIONS).await;
}

#[tokio::test(start_paused = true)]
async fn a_stateful_set_waits_for_an_unseen_claim_to_be_deleted() {
    let Cluster { api, .. } = &start().await;
    api.put(&STATEFUL_SETS, set_with_claims(1));
    half_a_lag().await;
    api.put(&CLAIMS, terminating_claim("example.com/hold"));
    settle().await;
    assert_eq!(api.created(&PODS), 0);
    api.remove(&CLAIMS, "shop", "data-web-0");
    api.until("the pod is created", |api| api.count(&PODS) == 1).await;
}

#[tokio::test(start_paused = true)]
async fn a_scale_down_deletes_an_unseen_claim() {
    let Cluster { api, .. } = &start().await;
    api.put(&STATEFUL_SETS, set_with_claims(1));
    settle().await;
    api.remove(&CLAIMS, "shop", "data-web-0");
    settle().await;
    assert_eq!(api.count(&CLAIMS), 0);
    // A backlog of events keeps the claim out of the cache until the pod is gone.
    for _ in 0..10 {
        api.put(&CLAIMS, object("PersistentVolumeClaim", "shop", "other", json!({})));
        api.remove(&CLAIMS, "shop", "other");
    }
    api.put(&CLAIMS, claim(json!({})));
    api.put(&STATEFUL_SETS, set_with_claims(0));
    api.until("the claim is deleted", |api| api.count(&CLAIMS) == 0).await;
}

#[tokio::test(start_paused = true)]
async fn a_stateful_set_corrects_a_late_change_of_a_claims_owner() {
    let Cluster { api, .. } = &start().await;
    let set = api.put(&STATEFUL_SETS, set_with_claims(1));
    settle().await;
    let target = Target::one(&CLAIMS, "shop", "data-web-0");
    api.edit(&target, |claim| claim["metadata"]["ownerReferences"] = json!([]));
    settle().await;
    assert_eq!(api.all(&CLAIMS)[0]["metadata"]["ownerReferences"][0]["uid"], set.uid());
}

#[tokio::test(start_paused = true)]
async fn a_claim_is_freed_when_a_relist_replaces_its_pod() {
    let Cluster { api, .. } = &start().await;
    let volume = json!({"name": "data", "persistentVolumeClaim": {"claimName": "data-web-0"}});
    api.put(&PODS, pod(json!([volume])));
    settle().await;
    api.put(&CLAIMS, terminating_claim("kubernetes.io/pvc-protection"));
    settle().await;
    assert_eq!(api.count(&CLAIMS), 1);
    api.remove(&PODS, "shop", "web-0");
    api.put(&PODS, pod(json!([])));
    api.compact();
    settle().await;
    assert_eq!(api.count(&CLAIMS), 0);
}

#[tokio::test(start_paused = true)]
async fn a_volume_is_released_although_no_list_showed_its_claim() {
    let Cluster { api, .. } = &start().await;
    freeze(api, &CLAIMS).await;
    let claim = api.put(&CLAIMS, claim(json!({"volumeName": "v"})));
    let reference = json!({"namespace": "shop", "name": claim.name(), "uid": claim.uid()});
    let spec = json!({"claimRef": reference, "persistentVolumeReclaimPolicy": "Retain"});
    api.put(&PERSISTENT_VOLUMES, object("PersistentVolume", "", "v", spec));
    settle().await;
    api.remove(&CLAIMS, "shop", claim.name());
    api.hold(None);
    api.until("the volume is released", |api| {
        api.value(&PERSISTENT_VOLUMES, "", "v")["status"]["phase"] == "Released"
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_cron_job_forgets_an_active_job_that_no_list_showed() {
    let Cluster { api, .. } = &start().await;
    freeze(api, &JOBS).await;
    let mut job = object("Job", "shop", "run", json!({}));
    job["metadata"]["ownerReferences"] = json!([{
        "apiVersion": "batch/v1", "kind": "CronJob", "name": "cron", "uid": "c", "controller": true,
    }]);
    let job = api.put(&JOBS, job);
    let spec = json!({"schedule": "* * * * *", "suspend": true});
    let mut cron_job = object("CronJob", "shop", "cron", spec);
    cron_job["status"] =
        json!({"active": [{"namespace": "shop", "name": "run", "uid": job.uid()}]});
    cron_job["metadata"]["uid"] = json!("c");
    api.put(&CRON_JOBS, cron_job);
    settle().await;
    let is_active = |api: &FakeApi| api.all(&CRON_JOBS)[0]["status"]["active"][0].is_object();
    assert!(is_active(api));
    api.remove(&JOBS, "shop", "run");
    api.hold(None);
    api.until("the Job is forgotten", |api| !is_active(api)).await;
}
