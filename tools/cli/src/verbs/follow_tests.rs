//! Following objects that are older than the changes that the server still has.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use serde_json::{Value, json};
use skiff_client::testing::FakeApi;
use skiff_client::{Api, DeleteOptions, ResourceInfo, Target};
use skiff_proto::{Resource, resource};

use super::{Selection, delete, rollout, wait};
use crate::connect::Session;
use crate::resources::{Asked, Catalog};

fn info(resource: &Resource, kind: &str) -> ResourceInfo {
    ResourceInfo { resource: resource.clone(), ..crate::columns::tests::info(kind) }
}

fn session(api: &Arc<FakeApi>) -> Session {
    let infos = vec![info(&resource::PODS, "Pod"), info(&resource::DEPLOYMENTS, "Deployment")];
    Session {
        api: api.clone(),
        catalog: Catalog::new(infos),
        namespace: "default".into(),
        enforced: false,
    }
}

/// A cluster in which much has happened since the object was written.
fn old(resource: &Resource, object: Value) -> Arc<FakeApi> {
    let api = FakeApi::new();
    api.put(resource, object);
    for n in 0..3 {
        api.put(
            &resource::CONFIG_MAPS,
            json!({"metadata": {"name": format!("c{n}"), "namespace": "default"}}),
        );
    }
    api.compact();
    api
}

fn pod(name: &str) -> Value {
    json!({"metadata": {"name": name, "namespace": "default", "finalizers": ["example.com/held"]},
           "spec": {"containers": [{"name": "c", "image": "i"}]}})
}

/// Runs `work` until it blocks on a watch of `resource`, then makes the change that must end it.
async fn ended_by<T>(
    api: &FakeApi,
    resource: &Resource,
    work: impl Future<Output = T>,
    change: impl FnOnce(),
) -> T {
    let mut work = pin!(work);
    let steps = async {
        while api.calls("watch", resource) == 0 {
            assert!(work.as_mut().now_or_never().is_none(), "it ended before the change");
            tokio::task::yield_now().await;
        }
        change();
        work.await
    };
    // Only so that a hang fails the test.
    tokio::time::timeout(Duration::from_secs(20), steps).await.expect("it does not end")
}

#[tokio::test]
async fn wait_sees_an_old_object_change() {
    let api = old(&resource::PODS, pod("a"));
    let (session, target) = (session(&api), Target::one(&resource::PODS, "default", "a"));
    let goal = wait::Goal::parse("jsonpath={.status.phase}=Running").expect("a goal");
    let change = || {
        api.edit(&target, |pod| pod["metadata"]["finalizers"] = json!([]));
        let mut running = pod("a");
        running["status"] = json!({"phase": "Running"});
        api.put(&resource::PODS, running);
    };
    let seen = ended_by(&api, &resource::PODS, wait::one(&session, &target, &goal), change).await;
    seen.expect("the change is seen");
}

#[tokio::test]
async fn wait_says_in_the_servers_words_what_is_missing() {
    let api = FakeApi::new();
    let session = session(&api);
    let target = Target::one(&resource::PODS, "default", "nope");
    let goal = |text: &str| wait::Goal::parse(text).expect("a goal");
    let missing = wait::one(&session, &target, &goal("condition=Ready")).await;
    let said = missing.expect_err("there is no such pod").to_string();
    assert!(said.starts_with("Error from server (NotFound): pods \"nope\""), "{said}");
    wait::one(&session, &target, &goal("delete")).await.expect("it is gone");
}

#[tokio::test]
async fn delete_waits_for_what_is_old_by_then() {
    let api = old(&resource::PODS, pod("a"));
    let (session, target) = (session(&api), Target::one(&resource::PODS, "default", "a"));
    api.delete(&target, &DeleteOptions::default()).await.expect("the delete is taken");
    let object = api.get(&target).await.expect("its finalizer holds it");
    api.put(&resource::CONFIG_MAPS, json!({"metadata": {"name": "more", "namespace": "default"}}));
    api.compact();
    let going = delete::gone(&session, &target, &object);
    let gone =
        ended_by(&api, &resource::PODS, going, || api.remove(&resource::PODS, "default", "a"))
            .await;
    gone.expect("it is gone");
}

#[tokio::test]
async fn a_rollout_that_began_long_ago_is_followed() {
    let deployment = |done: i64| {
        json!({"metadata": {"name": "web", "namespace": "default", "generation": 1},
            "spec": {"replicas": 1, "selector": {"matchLabels": {"a": "b"}}, "template": {}},
            "status": {"observedGeneration": 1, "replicas": done, "updatedReplicas": done,
                       "availableReplicas": done, "readyReplicas": done}})
    };
    let api = old(&resource::DEPLOYMENTS, deployment(0));
    let session = session(&api);
    let finish = || drop(api.put(&resource::DEPLOYMENTS, deployment(1)));
    let info = info(&resource::DEPLOYMENTS, "Deployment");
    let web = rollout::Workload { info, namespace: "default".into(), name: "web".into() };
    let followed =
        ended_by(&api, &resource::DEPLOYMENTS, web.status(&session, true, 0), finish).await;
    followed.expect("the rollout is followed to its end");
}

#[tokio::test]
async fn a_missing_name_hides_no_other() {
    let api = old(&resource::PODS, pod("a"));
    let session = session(&api);
    let asked = |names: &[&str]| Asked {
        info: info(&resource::PODS, "Pod"),
        names: names.iter().map(|name| (*name).to_owned()).collect(),
    };
    let found = session.fetch_found(&asked(&["nope", "a"]), &Selection::default()).await;
    let (found, missing) = found.expect("the server answers");
    assert_eq!(found.iter().map(|o| o.name()).collect::<Vec<_>>(), ["a"]);
    assert_eq!(missing.len(), 1);
    assert!(missing[0].to_string().contains("NotFound"), "{}", missing[0]);
}
