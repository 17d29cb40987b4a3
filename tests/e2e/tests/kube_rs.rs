//! kube-rs, with which operators in Rust are written, against a cluster with real pods: each part
//! of the library as its own documents use it.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{AsyncBufReadExt, StreamExt, TryStreamExt};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Pod};
use kube::api::{
    AttachParams, DeleteParams, EvictParams, ListParams, LogParams, Patch, PatchParams, PostParams,
    WatchEvent, WatchParams,
};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::core::{DynamicObject, GroupVersionKind, PartialObjectMeta};
use kube::runtime::controller::{Action, Controller};
use kube::runtime::wait::{await_condition, conditions};
use kube::runtime::{WatchStreamExt, reflector, watcher};
use kube::{Api, Client, Config, Discovery, Error, Resource, ResourceExt};
use serde_json::{Value, json};
use skiff_e2e::cluster::Cluster;
use skiff_e2e::images::WEB_1;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::Runtime;
use tokio::time::timeout;

const SOON: Duration = Duration::from_secs(120);
const NAMESPACE: &str = "operators";

/// By the kubeconfig that the server has written, and from another host.
async fn client(cluster: &Cluster) -> Client {
    let kubeconfig = Kubeconfig::read_from(cluster.path("kubeconfig")).expect("a kubeconfig");
    let options = KubeConfigOptions::default();
    let mut config = Config::from_custom_kubeconfig(kubeconfig, &options).await.expect("it reads");
    let url = format!("https://{}:6443", cluster.host.address);
    config.cluster_url = url.parse().expect("a URL");
    Client::try_from(config).expect("a client")
}

fn typed<K: serde::de::DeserializeOwned>(object: Value) -> K {
    serde_json::from_value(object).expect("an object of its type")
}

fn config_map(name: &str, data: Value) -> ConfigMap {
    let labels = json!({"made-by": "kube-rs"});
    typed(json!({"metadata": {"name": name, "labels": labels}, "data": data}))
}

#[test]
fn kube_rs_is_at_home() {
    let mut cluster = Cluster::with_images("kube-rs");
    let runtime = Runtime::new().expect("a runtime");
    let client = runtime.block_on(async {
        let client = client(&cluster).await;
        let namespaces: Api<Namespace> = Api::all(client.clone());
        let namespace = typed(json!({"metadata": {"name": NAMESPACE}}));
        namespaces.create(&PostParams::default(), &namespace).await.expect("a namespace");
        discovery(&client).await;
        objects(&client).await;
        pages(&client).await;
        metadata_alone(&client).await;
        server_side_apply(&client).await;
        controller(&client).await;
        pods(&client).await;
        client
    });

    // A reflector outlives the server that it follows.
    let maps: Api<ConfigMap> = Api::namespaced(client, NAMESPACE);
    let (reader, writer) = reflector::store();
    let follow = watcher(maps.clone(), watcher::Config::default().labels("made-by=kube-rs"));
    let following =
        runtime.spawn(reflector(writer, follow).default_backoff().for_each(|_| async {}));
    runtime.block_on(async {
        timeout(SOON, reader.wait_until_ready()).await.expect("in time").expect("a first list");
    });
    cluster.kill_server();
    cluster.start_server();
    cluster.wait_ready();
    runtime.block_on(async {
        let made = maps.create(&PostParams::default(), &config_map("after", json!({}))).await;
        made.expect("the client finds the new server");
        let seen = async {
            while !reader.state().iter().any(|map| map.name_any() == "after") {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(SOON, seen).await.expect("the reflector sees what came after the restart");
        // What was before the restart is remembered no more: whoever asks for it lists again.
        assert_eq!(refusal(&maps, "1").await, 410);
    });
    following.abort();
}

/// With what code a watch from this version ends. A watcher lists again only if an event says so.
async fn refusal(maps: &Api<ConfigMap>, version: &str) -> u16 {
    let stream = maps.watch(&WatchParams::default(), version).await.expect("a stream");
    match timeout(SOON, pin!(stream).next()).await.expect("an event") {
        Some(Ok(WatchEvent::Error(status)) | Err(Error::Api(status))) => status.code,
        other => panic!("this version should be too old: {other:?}"),
    }
}

async fn discovery(client: &Client) {
    let found = Discovery::new(client.clone()).run().await.expect("discovers");
    let deployment = GroupVersionKind::gvk("apps", "v1", "Deployment");
    let (resource, about) = found.resolve_gvk(&deployment).expect("deployments are served");
    assert_eq!(resource.plural, "deployments");
    assert!(
        about.supports_operation("patch")
            && about.subresources.iter().any(|(r, _)| r.plural == "scale")
    );
    let version = client.apiserver_version().await.expect("a version");
    assert_eq!(version.major, "1");
    // Kinds that the program does not know are trees.
    let all: Api<DynamicObject> = Api::all_with(client.clone(), &resource);
    assert!(all.list(&ListParams::default()).await.expect("lists").items.is_empty());
}

async fn objects(client: &Client) {
    let all: Api<Deployment> = Api::namespaced(client.clone(), NAMESPACE);
    let labels = json!({"app": "idle"});
    let wanted: Deployment = typed(json!({"metadata": {"name": "idle"}, "spec": {
        "replicas": 0, "selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels},
            "spec": {"containers": [{"name": "main", "image": WEB_1}]}}}}));
    let made = all.create(&PostParams::default(), &wanted).await.expect("creates");
    let strategy = made.spec.as_ref().and_then(|spec| spec.strategy.clone()).expect("defaults");
    assert_eq!(strategy.type_.as_deref(), Some("RollingUpdate"));

    let again = all.create(&PostParams::default(), &wanted).await;
    assert!(matches!(again, Err(Error::Api(status)) if status.is_already_exists()));
    let none = all.get_opt("none").await.expect("an answer");
    assert!(none.is_none());

    let patch = Patch::Merge(json!({"metadata": {"labels": {"tier": "back"}}}));
    let patched = all.patch("idle", &PatchParams::default(), &patch).await.expect("patches");
    assert_eq!(patched.labels()["tier"], "back");
    let stale = all.replace("idle", &PostParams::default(), &made).await;
    assert!(matches!(stale, Err(Error::Api(status)) if status.is_conflict()));
    // The controller writes meanwhile.
    let replaced = loop {
        let mut newest = all.get("idle").await.expect("reads");
        newest.labels_mut().insert("tier".into(), "front".into());
        match all.replace("idle", &PostParams::default(), &newest).await {
            Err(Error::Api(status)) if status.is_conflict() => {}
            done => break done.expect("replaces"),
        }
    };
    assert_eq!(replaced.labels()["tier"], "front");

    let scale = Patch::Merge(json!({"spec": {"replicas": 0}}));
    let scale = all.patch_scale("idle", &PatchParams::default(), &scale).await.expect("scales");
    assert_eq!(scale.spec.and_then(|spec| spec.replicas).unwrap_or(0), 0);
    let uid = replaced.uid().expect("a uid");
    all.delete("idle", &DeleteParams::default()).await.expect("deletes");
    let gone = await_condition(all.clone(), "idle", conditions::is_deleted(&uid));
    timeout(SOON, gone).await.expect("in time").expect("follows");
}

async fn pages(client: &Client) {
    let all: Api<ConfigMap> = Api::namespaced(client.clone(), NAMESPACE);
    for number in 0..7 {
        let map = config_map(&format!("page-{number}"), json!({"n": number.to_string()}));
        all.create(&PostParams::default(), &map).await.expect("creates");
    }
    let mut params = ListParams::default().labels("made-by=kube-rs").limit(3);
    let mut sizes = Vec::new();
    loop {
        let page = all.list(&params).await.expect("lists");
        sizes.push(page.items.len());
        match page.metadata.continue_.filter(|token| !token.is_empty()) {
            Some(token) => params = params.continue_token(&token),
            None => break,
        }
    }
    assert_eq!(sizes, [3, 3, 1]);
    let meta = all.get_metadata("page-3").await.expect("metadata alone");
    assert_eq!(meta.labels()["made-by"], "kube-rs");
    let some = ListParams::default().fields("metadata.name=page-3");
    all.delete_collection(&DeleteParams::default(), &some).await.expect("deletes");
    let left = all.list(&ListParams::default().labels("made-by=kube-rs")).await.expect("lists");
    assert_eq!(left.items.len(), 6);
}

/// `PartialObjectMetadata`, by which controllers follow kinds whose content they do not need.
async fn metadata_alone(client: &Client) {
    let all: Api<ConfigMap> = Api::namespaced(client.clone(), NAMESPACE);
    let partial: Api<PartialObjectMeta<ConfigMap>> = Api::namespaced(client.clone(), NAMESPACE);
    // The library would read a whole object just as well: the kind tells what was sent.
    let told = |one: &PartialObjectMeta<ConfigMap>| {
        format!("{} {}", one.types.as_ref().map_or("", |types| &types.kind), one.name_any())
    };
    let expected = "PartialObjectMetadata page-1";
    assert_eq!(told(&partial.get("page-1").await.expect("reads")), expected);
    let named = "metadata.name=page-1";
    let list = partial.list(&ListParams::default().fields(named)).await.expect("lists");
    assert_eq!(list.types.kind, "PartialObjectMetadataList");
    assert_eq!(list.iter().map(told).collect::<Vec<_>>(), [expected]);

    let version = list.metadata.resource_version.expect("a version");
    let events = partial.watch(&WatchParams::default().fields(named), &version).await;
    let patch = Patch::Merge(json!({"data": {"n": "changed"}}));
    all.patch("page-1", &PatchParams::default(), &patch).await.expect("patches");
    match timeout(SOON, pin!(events.expect("a stream")).next()).await.expect("an event") {
        Some(Ok(WatchEvent::Modified(one))) => assert_eq!(told(&one), expected),
        other => panic!("page-1 was changed: {other:?}"),
    }
}

async fn server_side_apply(client: &Client) {
    let all: Api<ConfigMap> = Api::namespaced(client.clone(), NAMESPACE);
    let config = |data: Value| {
        Patch::Apply(
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "applied"}, "data": data}),
        )
    };
    let one = PatchParams::apply("one");
    let applied = all.patch("applied", &one, &config(json!({"a": "1", "b": "1"}))).await;
    assert_eq!(applied.expect("applies").managed_fields()[0].manager.as_deref(), Some("one"));
    let other = PatchParams::apply("other");
    let refused = all.patch("applied", &other, &config(json!({"a": "2"}))).await;
    assert!(matches!(refused, Err(Error::Api(status)) if status.is_conflict()));
    let taken = all.patch("applied", &other.force(), &config(json!({"a": "2"}))).await;
    let data = taken.expect("takes").data.expect("data");
    assert_eq!(data, BTreeMap::from([("a".into(), "2".into()), ("b".into(), "1".into())]));
    // What nobody wants any more goes.
    let less = all.patch("applied", &one, &config(json!({}))).await.expect("applies");
    assert_eq!(less.data.expect("data"), BTreeMap::from([("a".into(), "2".into())]));
}

/// Gives each ConfigMap that asks for it a copy, and mends the copy.
async fn copy(map: Arc<ConfigMap>, client: Arc<Client>) -> Result<Action, Error> {
    let all: Api<ConfigMap> = Api::namespaced((*client).clone(), NAMESPACE);
    let name = format!("{}-copy", map.name_any());
    let owner = map.controller_owner_ref(&());
    let wanted = json!({"apiVersion": "v1", "kind": "ConfigMap", "data": map.data,
        "metadata": {"name": name, "ownerReferences": [owner]}});
    all.patch(&name, &PatchParams::apply("copier").force(), &Patch::Apply(wanted)).await?;
    Ok(Action::await_change())
}

async fn controller(client: &Client) {
    let all: Api<ConfigMap> = Api::namespaced(client.clone(), NAMESPACE);
    let asking = watcher::Config::default().labels("copy=yes");
    let running = Controller::new(all.clone(), asking)
        .owns(all.clone(), watcher::Config::default())
        .run(copy, |_, _, _| Action::requeue(Duration::from_secs(1)), Arc::new(client.clone()))
        .for_each(|_| async {});
    let running = tokio::spawn(running);
    let original: ConfigMap = typed(json!({"data": {"k": "v"},
        "metadata": {"name": "original", "labels": {"copy": "yes"}}}));
    all.create(&PostParams::default(), &original).await.expect("creates");
    let copied = |map: Option<&ConfigMap>| {
        let data = map.and_then(|map| map.data.as_ref());
        data.is_some_and(|data| data.get("k").is_some_and(|value| value == "v"))
    };
    let until = |what: &'static str| {
        let done = await_condition(all.clone(), "original-copy", copied);
        async move { timeout(SOON, done).await.expect(what).expect(what) }
    };
    until("a copy").await;
    let broken = Patch::Merge(json!({"data": {"k": "broken"}}));
    all.patch("original-copy", &PatchParams::default(), &broken).await.expect("patches");
    until("the copy is mended").await;
    // The copy belongs to it, and goes with it.
    let copy = all.get("original-copy").await.expect("the copy").uid().expect("a uid");
    all.delete("original", &DeleteParams::default()).await.expect("deletes");
    let gone = await_condition(all.clone(), "original-copy", conditions::is_deleted(&copy));
    timeout(SOON, gone).await.expect("the copy goes").expect("follows");
    running.abort();
}

async fn pods(client: &Client) {
    let all: Api<Pod> = Api::namespaced(client.clone(), NAMESPACE);
    let pod: Pod = typed(json!({"metadata": {"name": "web", "labels": {"app": "web"}}, "spec": {
        "terminationGracePeriodSeconds": 1, "containers": [{"name": "main", "image": WEB_1}]}}));
    all.create(&PostParams::default(), &pod).await.expect("creates");
    let runs = await_condition(all.clone(), "web", conditions::is_pod_running());
    timeout(SOON, runs).await.expect("a running pod").expect("follows");

    let follow = LogParams { follow: true, ..LogParams::default() };
    let log = all.log_stream("web", &follow).await.expect("a log");
    let first = timeout(SOON, log.lines().try_next()).await.expect("in time").expect("reads");
    assert!(first.expect("a line").starts_with("serving version 1 on 8080"));

    let streams = AttachParams::default().stdin(true).stdout(true).stderr(true);
    let script = ["sh", "-c", "read line; echo got $line; echo oops >&2; exit 3"];
    let mut running = all.exec("web", script, &streams).await.expect("runs");
    let status = running.take_status().expect("a status");
    let mut stdin = running.stdin().expect("stdin");
    stdin.write_all(b"hello\n").await.expect("writes");
    let (mut said, mut faults) = (String::new(), String::new());
    running.stdout().expect("stdout").read_to_string(&mut said).await.expect("reads");
    running.stderr().expect("stderr").read_to_string(&mut faults).await.expect("reads");
    assert_eq!((said.as_str(), faults.as_str()), ("got hello\n", "oops\n"));
    let status = status.await.expect("how it ended");
    assert_eq!(status.reason.as_deref(), Some("NonZeroExitCode"));

    let attached = all.attach("web", &AttachParams::default()).await.expect("attaches");
    attached.abort();

    let mut forwarded = all.portforward("web", &[8080]).await.expect("forwards");
    let mut stream = forwarded.take_stream(8080).expect("a stream");
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n").await.expect("asks");
    let mut page = String::new();
    timeout(SOON, stream.read_to_string(&mut page)).await.expect("in time").expect("reads");
    assert!(page.contains("200 OK") && page.contains("version 1"), "{page}");
    drop(stream);

    let uid = all.get("web").await.expect("the pod").uid().expect("a uid");
    all.evict("web", &EvictParams::default()).await.expect("evicts");
    let gone = await_condition(all.clone(), "web", conditions::is_deleted(&uid));
    timeout(SOON, gone).await.expect("the pod goes").expect("follows");
}
