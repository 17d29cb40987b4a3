//! Command lines that must not change more than they say, and what a user with few rights gets.

use std::ffi::OsString;
use std::sync::Arc;

use serde_json::{Value, json};
use skiff_client::Target;
use skiff_client::testing::FakeApi;
use skiff_proto::Status;
use skiff_proto::resource::{CONFIG_MAPS, DAEMON_SETS, DEPLOYMENTS, EVENTS, NODES, PODS};

use crate::connect::Session;
use crate::resources::Catalog;
use crate::{Kubectl, flags};

fn config_map(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap",
           "metadata": {"name": name, "namespace": "default", "labels": {"app": name}}})
}

fn deployment(namespace: &str) -> Value {
    json!({"apiVersion": "apps/v1", "kind": "Deployment",
           "metadata": {"name": "web", "namespace": namespace}, "spec": {"replicas": 1}})
}

fn cluster() -> Arc<FakeApi> {
    let api = FakeApi::new();
    api.put(&CONFIG_MAPS, config_map("a"));
    api.put(&CONFIG_MAPS, config_map("b"));
    api.put(&DEPLOYMENTS, deployment("default"));
    api.put(&DEPLOYMENTS, deployment("shop"));
    api.put(&NODES, json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}}));
    api
}

/// The exit code, or the fault. `''` is an empty word, and `FILE` holds `manifests`.
async fn run(api: &Arc<FakeApi>, line: &str, manifests: &[Value]) -> Result<i32, String> {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let text: Vec<String> = manifests.iter().map(Value::to_string).collect();
    std::fs::write(&file, text.join("\n")).expect("writes");
    let word = |word| match word {
        "''" => OsString::new(),
        "FILE" => file.path().into(),
        word => word.into(),
    };
    let words: Vec<OsString> = ["kubectl"].into_iter().chain(line.split(' ')).map(word).collect();
    let (Kubectl { global, verb }, _) = flags::read(&words).expect(line);
    let (api, catalog) = (api.clone(), Catalog::builtin());
    let session = Session { api, catalog, namespace: "default".into(), enforced: false };
    let done = Box::pin(super::in_session(global, verb.into(), session));
    done.await.map_err(|error| error.to_string())
}

#[tokio::test]
async fn what_is_unclear_is_refused_and_changes_nothing() {
    let api = cluster();
    let all = || [&CONFIG_MAPS, &DEPLOYMENTS, &NODES].map(|resource| api.all(resource));
    let before = all();
    for (line, why) in [
        ("delete cm -l ''", "no name was specified"),
        ("delete cm -Al ''", "no name was specified"),
        ("delete cm --field-selector=", "no name was specified"),
        ("label cm -l '' x=y", "no name was specified"),
        ("scale deploy -l '' --replicas=0", "no name was specified"),
        ("drain -l ''", "name a node"),
        ("cordon pod/n1", "only [nodes]"),
        ("taint nodes -l '' a:NoExecute", "at least one resource name"),
        ("taint nodes --all -l a=b a:NoExecute", "non empty selector"),
        ("delete cm ''", "name may not be empty"),
        ("delete cm a -l app=b", "name cannot be provided"),
        ("delete cm a --all", "name cannot be provided"),
        ("delete cm/a -l app=b", "resource/name arguments"),
        ("delete cm a -A", "across all namespaces"),
        ("delete -f FILE cm a", "resource arguments as well"),
        ("delete -f FILE --field-selector metadata.name=a", "cannot be used with -f"),
        ("replace -f FILE --force --dry-run=client", "--dry-run can not be used"),
        ("replace -f FILE --force --dry-run=server", "--dry-run can not be used"),
        ("apply -f FILE -l app=none", "no objects passed to apply"),
        ("apply -f FILE --prune --all -l app=a", "cannot set --all and --selector"),
        ("apply -f FILE --force --dry-run=server", "cannot be used with --force"),
        ("scale -f FILE --local --replicas=0", "unknown flag"),
        ("logs p --since 1s --since-time 2020-01-01T00:00:00Z", "at most one of"),
        ("label cm a --local x=y", "when --local is set"),
    ] {
        let fault = run(&api, line, &[config_map("a"), config_map("b")]).await.expect_err(line);
        assert!(fault.contains(why), "{line}: {fault}");
        assert_eq!(all(), before, "{line}");
    }
    let unknown = json!({"apiVersion": "v1", "kind": "Unknown", "metadata": {"name": "a"}});
    assert!(run(&api, "replace --force -f FILE", &[config_map("a"), unknown]).await.is_err());
    assert_eq!(run(&api, "delete -f FILE", &[]).await, Ok(0));
    assert_eq!(all(), before);
}

#[tokio::test]
async fn a_selector_chooses_among_manifests() {
    let (api, both) = (cluster(), [config_map("a"), config_map("b")]);
    assert_eq!(run(&api, "label -f FILE -l app=a x=y", &both).await, Ok(0));
    assert_eq!(run(&api, "delete -f FILE -l app=a", &both).await, Ok(0));
    let left = api.all(&CONFIG_MAPS);
    let labels: Vec<_> = left.iter().map(|one| &one["metadata"]["labels"]).collect();
    assert_eq!(labels, [&json!({"app": "b"})]);
}

#[tokio::test]
async fn a_rollout_is_in_the_namespace_of_its_manifest() {
    let api = cluster();
    assert_eq!(run(&api, "rollout pause -f FILE", &[deployment("shop")]).await, Ok(0));
    let is_paused = |namespace| api.value(&DEPLOYMENTS, namespace, "web")["spec"]["paused"] == true;
    assert!(is_paused("shop") && !is_paused("default"));
}

#[tokio::test]
async fn what_force_cannot_replace_is_put_back() {
    let api = cluster();
    let invalid = Status { code: 422, ..Status::internal("invalid") };
    api.fail("patch", &CONFIG_MAPS, 1, invalid.clone());
    api.fail("create", &CONFIG_MAPS, 1, invalid);
    assert_eq!(run(&api, "apply --force -f FILE", &[config_map("a")]).await, Ok(1));
    assert_eq!(api.count(&CONFIG_MAPS), 2);
}

#[tokio::test]
async fn what_is_forbidden_hides_nothing_else() {
    let api = cluster();
    for resource in [&EVENTS, &PODS] {
        api.fail("list", resource, 9, Status { code: 403, ..Status::internal("forbidden") });
    }
    assert_eq!(run(&api, "describe node n1", &[]).await, Ok(0));
    assert_eq!(run(&api, "get pods,cm -o name", &[]).await, Ok(1));
    assert_eq!(api.calls("list", &CONFIG_MAPS), 1);
}

#[tokio::test]
async fn a_pod_that_is_there_is_found_without_a_watch() {
    let api = cluster();
    let mut web = deployment("default");
    web["spec"]["selector"] = json!({"matchLabels": {"app": "web"}});
    api.put(&DEPLOYMENTS, web);
    let metadata = json!({"name": "p", "namespace": "default", "labels": {"app": "web"}});
    api.put(&PODS, json!({"metadata": metadata}));
    let fault = run(&api, "port-forward deploy/web 80", &[]).await.expect_err("it does not run");
    assert!(fault.contains("pod is not running"), "{fault}");
    assert_eq!(api.calls("watch", &PODS), 0);
}

#[tokio::test]
async fn a_disruption_budget_is_not_pruned_unasked() {
    let (api, budgets) = (cluster(), &skiff_proto::resource::POD_DISRUPTION_BUDGETS);
    let applied = json!({crate::manifest::LAST_APPLIED: "{}"});
    let metadata = json!({"name": "old", "namespace": "default", "annotations": applied});
    api.put(budgets, json!({"metadata": metadata}));
    api.put(&CONFIG_MAPS, json!({"metadata": metadata}));
    assert_eq!(run(&api, "apply -f FILE --prune --all", &[config_map("new")]).await, Ok(0));
    assert_eq!((api.count(budgets), api.count(&CONFIG_MAPS)), (1, 3));
}

#[tokio::test]
async fn wait_sees_the_first_object_of_a_selector_come() {
    let api = cluster();
    let early = run(&api, "wait cm -l app=z --for=create --timeout=10ms", &[]).await;
    assert_eq!(early, Err("timed out waiting for the condition".into()));
    let comes = async {
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        api.put(&CONFIG_MAPS, config_map("z"));
    };
    assert_eq!(tokio::join!(run(&api, "wait pods,cm -l app=z --for=create", &[]), comes).0, Ok(0));
}

#[tokio::test]
async fn wait_requires_every_condition() {
    let api = cluster();
    let wait = "wait cm/a --timeout=0 --for=create --for=jsonpath={.metadata.name}";
    for (values, code) in [("=a", 0), ("=b", 1), ("=b --for=create", 1)] {
        assert_eq!(run(&api, &format!("{wait}{values}"), &[]).await, Ok(code), "{values}");
    }
}

#[tokio::test]
async fn a_client_dry_run_of_apply_merges_with_the_live_object() {
    let api = cluster();
    api.edit(&Target::one(&CONFIG_MAPS, "default", "a"), |map| map["data"] = json!({"live": "1"}));
    let before = api.all(&CONFIG_MAPS);
    let mut manifest = config_map("a");
    manifest["data"] = json!({"new": "2"});
    // The template fails unless the printed object has both keys.
    let line = "apply -f FILE --dry-run=client --allow-missing-template-keys=false -o jsonpath={.data.live}{.data.new}";
    assert_eq!(run(&api, line, &[manifest]).await, Ok(0));
    assert_eq!(api.all(&CONFIG_MAPS), before);
}

#[tokio::test]
async fn taint_retries_when_the_node_changes_meanwhile() {
    let api = cluster();
    api.fail("patch", &NODES, 1, Status::modified(&NODES, "n1"));
    assert_eq!(run(&api, "taint node n1 a:NoSchedule", &[]).await, Ok(0));
    assert_eq!(api.value(&NODES, "", "n1")["spec"]["taints"][0]["key"], "a");
}

/// A pod on the node `n1` whose controller has the kind DaemonSet.
fn daemon_pod(name: &str, api_version: &str) -> Value {
    let owner = json!({"apiVersion": api_version, "kind": "DaemonSet", "name": name, "uid": name,
                       "controller": true});
    json!({"metadata": {"name": name, "namespace": "default", "ownerReferences": [owner]},
           "spec": {"nodeName": "n1"}})
}

#[tokio::test]
async fn drain_leaves_only_pods_of_existing_daemon_sets() {
    let api = cluster();
    api.put(&DAEMON_SETS, json!({"metadata": {"name": "managed", "namespace": "default"}}));
    api.put(&PODS, daemon_pod("managed", "apps/v1"));
    api.put(&PODS, daemon_pod("orphan", "apps/v1"));
    api.put(&PODS, daemon_pod("custom", "example.org/v1"));
    let drain = "drain n1 --ignore-daemonsets --disable-eviction --grace-period=0";
    assert_eq!((run(&api, drain, &[]).await, api.count(&PODS)), (Ok(1), 3));
    assert_eq!(run(&api, &format!("{drain} --force"), &[]).await, Ok(0));
    let left = api.all(&PODS);
    assert_eq!(left.iter().map(crate::output::name).collect::<Vec<_>>(), ["managed"]);
}

#[tokio::test]
async fn drain_stops_waiting_for_a_pod_that_does_not_terminate() {
    let api = cluster();
    let mut stuck = daemon_pod("stuck", "example.org/v1");
    stuck["metadata"]["ownerReferences"][0]["kind"] = json!("Custom");
    stuck["metadata"]["finalizers"] = json!(["example.org/hold"]);
    api.put(&PODS, stuck);
    let drain = "drain n1 --disable-eviction --grace-period=0 --skip-wait-for-delete-timeout=1";
    assert_eq!(run(&api, &format!("{drain} --timeout=20s"), &[]).await, Ok(0));
    assert!(api.value(&PODS, "default", "stuck")["metadata"]["deletionTimestamp"].is_string());
}
