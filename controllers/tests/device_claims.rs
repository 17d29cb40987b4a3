//! Resource claims from templates, their release, and the eviction of pods from tainted devices.

use std::time::{Duration, SystemTime};

use serde_json::{Value, json};
use skiff_client::api::*;
use skiff_client::testing::FakeApi;
use skiff_controllers::Config;
use skiff_proto::Timestamp;
use skiff_proto::device_claims::FINALIZER;
use skiff_proto::resource::*;

use crate::support::{Cluster, node, object, settle};

async fn start() -> Cluster {
    let cluster = Cluster::start(0, Config::default()).await;
    node(&cluster.api, "n1");
    settle().await;
    cluster
}

fn add_pod(api: &FakeApi, name: &str, entry: Value) {
    let mut pod = object("Pod", "shop", name, json!({"nodeName": "n1", "resourceClaims": [entry]}));
    pod["metadata"]["uid"] = name.into();
    pod["status"] = json!({"phase": "Running"});
    api.put(&PODS, pod);
}

/// Does what the scheduler does with a claim.
fn allocate(api: &FakeApi, claim: &str, pods: &[&str], tolerations: Value) {
    let target = Target::one(&RESOURCE_CLAIMS, "shop", claim);
    api.edit(&target, |claim| claim["metadata"]["finalizers"] = json!([FINALIZER]));
    api.edit(&target.subresource("status"), |claim| {
        let result = json!({"request": "gpu", "driver": "a.test", "pool": "n1", "device": "a", "tolerations": tolerations});
        let users = pods.iter().map(|pod| json!({"resource": "pods", "name": pod, "uid": pod}));
        claim["status"] = json!({"allocation": {"devices": {"results": [result]}}, "reservedFor": users.collect::<Vec<_>>()});
    });
}

fn add_user(api: &FakeApi, pod: &str, claim: &str) {
    if api.value(&RESOURCE_CLAIMS, "shop", claim).is_null() {
        api.put(&RESOURCE_CLAIMS, json!({"metadata": {"namespace": "shop", "name": claim}}));
    }
    add_pod(api, pod, json!({"name": "gpu", "resourceClaimName": claim}));
}

fn finish(api: &FakeApi, pod: &str) {
    api.edit(&Target::one(&PODS, "shop", pod).subresource("status"), |pod| {
        pod["status"]["phase"] = json!("Succeeded")
    });
}

#[tokio::test(start_paused = true)]
async fn a_template_gives_each_pod_one_claim_until_the_pod_ends() {
    let Cluster { api, .. } = &start().await;
    // Until a pod needs them, only the garbage collector watches these kinds.
    for resource in [RESOURCE_SLICES, RESOURCE_CLAIMS, RESOURCE_CLAIM_TEMPLATES] {
        assert_eq!(api.calls("watch", &resource), api.calls("watch", &RUNTIME_CLASSES));
    }
    add_pod(api, "web", json!({"name": "gpu", "resourceClaimTemplateName": "gpu"}));
    settle().await;
    api.fail("patch status", &PODS, 1, skiff_proto::Status::unavailable("no leader"));
    let devices = json!({"requests": [{"name": "gpu", "exactly": {"deviceClassName": "gpu"}}]});
    let spec = json!({"metadata": {"labels": {"team": "a"}}, "spec": {"devices": devices}});
    api.put(
        &RESOURCE_CLAIM_TEMPLATES,
        json!({"metadata": {"namespace": "shop", "name": "gpu"}, "spec": spec}),
    );
    let recorded = |api: &FakeApi| {
        api.value(&PODS, "shop", "web")["status"]["resourceClaimStatuses"][0]["resourceClaimName"]
            .clone()
    };
    api.until("the claim is recorded", |api| recorded(api).is_string()).await;
    let name = recorded(api).as_str().expect("a name").to_owned();
    let claim = api.value(&RESOURCE_CLAIMS, "shop", &name);
    assert_eq!(
        (&claim["spec"]["devices"], &claim["metadata"]["labels"]["team"]),
        (&devices, &json!("a"))
    );
    assert_eq!(claim["metadata"]["ownerReferences"][0]["uid"], "web");

    allocate(api, &name, &["web"], json!([]));
    settle().await;
    assert_eq!(api.count(&RESOURCE_CLAIMS), 1);
    finish(api, "web");
    api.until("the claim is deleted", |api| api.count(&RESOURCE_CLAIMS) == 0).await;
    settle().await;
    assert_eq!(api.created(&RESOURCE_CLAIMS), 1);
}

#[tokio::test(start_paused = true)]
async fn a_shared_claim_keeps_its_devices_until_its_last_pod_ends() {
    let Cluster { api, .. } = &start().await;
    let claim = |api: &FakeApi| api.value(&RESOURCE_CLAIMS, "shop", "shared");
    let users = |api: &FakeApi| claim(api)["status"]["reservedFor"].as_array().map_or(0, Vec::len);
    add_user(api, "one", "shared");
    add_user(api, "two", "shared");
    allocate(api, "shared", &["one"], json!([]));
    api.until("a pod that was not scheduled is added", |api| users(api) == 2).await;
    api.remove(&PODS, "shop", "one");
    api.until("one is released", |api| users(api) == 1).await;
    assert!(claim(api)["status"]["allocation"].is_object());
    finish(api, "two");
    api.until("the finalizer is gone", |api| claim(api)["metadata"]["finalizers"][0].is_null())
        .await;
    assert!(claim(api)["status"]["allocation"].is_null() && claim(api).is_object());
}

#[tokio::test(start_paused = true)]
async fn a_device_taint_evicts_the_pods_that_do_not_tolerate_it() {
    let Cluster { api, .. } = &start().await;
    let toleration = json!({"key": "hot", "operator": "Exists", "effect": "NoExecute"});
    let mut brief = toleration.clone();
    brief["tolerationSeconds"] = json!(3600);
    for (name, tolerations) in
        [("none", json!([])), ("brief", json!([brief])), ("always", json!([toleration]))]
    {
        add_user(api, name, name);
        allocate(api, name, &[name], tolerations);
    }
    let taint = |age_seconds: u64| {
        let added = Timestamp::seconds(SystemTime::now() - Duration::from_secs(age_seconds));
        let device = json!({"name": "a", "taints": [{"key": "hot", "effect": "NoExecute", "timeAdded": added}]});
        let pool = json!({"name": "n1", "generation": 1, "resourceSliceCount": 1});
        let spec = json!({"driver": "a.test", "nodeName": "n1", "pool": pool, "devices": [device]});
        api.put(&RESOURCE_SLICES, json!({"metadata": {"name": "n1"}, "spec": spec}));
    };
    for (age_seconds, evicted, left) in [(0, "none", 2), (4000, "brief", 1)] {
        taint(age_seconds);
        api.until(evicted, |api| api.value(&PODS, "shop", evicted).is_null()).await;
        settle().await;
        assert_eq!(api.count(&PODS), left);
    }
}
