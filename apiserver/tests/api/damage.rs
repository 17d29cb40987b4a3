//! What harms one object stays with it: damaged bytes in the store, and panics.

use bytes::Bytes;
use serde_json::json;
use skiff_apiserver::Config;
use skiff_apiserver::authn::User;
use skiff_client::{
    DeleteOptions, Deleted, ListOptions, Patch, Target, WatchOptions, WriteOptions,
};
use skiff_proto::FieldSelector;
use skiff_proto::resource::{CONFIG_MAPS, ENDPOINTS, NAMESPACES, NETWORK_POLICIES, PODS, SERVICES};
use skiff_store::kv::{KeyRange, Op, PutRequest, RangeRequest, TxnRequest};

use crate::support::{Server, next, one, passed_in_child, value};

/// Past the API, as a fault of the disk or another program would.
pub async fn put(server: &Server, key: &str, value: &'static [u8]) {
    let put = PutRequest {
        key: Bytes::copy_from_slice(key.as_bytes()),
        value: Bytes::from_static(value),
        lease: 0,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    };
    let txn = TxnRequest { compare: vec![], success: vec![Op::Put(put)], failure: vec![] };
    server.kv.txn(txn).await.unwrap();
}

const DAMAGED: [&[u8]; 9] = [
    b"",
    b"\xff\xfe\x00",
    b"{\"metadata\":{\"name\":\"bad\"",
    b"[]",
    b"null",
    b"\"text\"",
    b"{\"metadata\":null}",
    b"{\"metadata\":{\"name\":\"bad\",\"namespace\":\"default\",\"labels\":{\"a\":1}}}",
    // Whole, but somebody else's.
    b"{\"metadata\":{\"name\":\"other\",\"namespace\":\"default\"}}",
];

#[tokio::test]
async fn what_cannot_be_read_is_left_out_told_and_deleted() {
    let server = Server::start().await;
    server.config_map("good", "1").await;
    for damaged in DAMAGED {
        put(&server, "/registry/configmaps/default/bad", damaged).await;
        let shown = String::from_utf8_lossy(damaged);
        assert_eq!(server.names(&CONFIG_MAPS, "default", &ListOptions::default()).await, ["good"]);
        let told = server.api.get(&one(&CONFIG_MAPS, "bad")).await.unwrap_err();
        assert_eq!(told.code, 500, "{shown}");
        assert!(told.message.contains("is in the store but cannot be read"), "{shown}: {told}");
        let Deleted::Gone(gone) = server.delete(&one(&CONFIG_MAPS, "bad")).await.unwrap() else {
            panic!("nothing to wait for")
        };
        assert_eq!(gone.name(), "bad");
        assert!(server.api.get(&one(&CONFIG_MAPS, "bad")).await.unwrap_err().is_not_found());
        server.config_map("bad", "2").await;
        server.delete(&one(&CONFIG_MAPS, "bad")).await.unwrap();
    }
}

#[tokio::test]
async fn an_object_without_a_name_is_left_out() {
    let server = Server::start().await;
    server.config_map("good", "1").await;
    put(&server, "/registry/namespaces/", b"{}").await;
    put(&server, "/registry/configmaps/default/", b"{\"metadata\":{\"namespace\":\"default\"}}")
        .await;
    server.config_map("later", "1").await;
    let all = ListOptions::default();
    assert_eq!(server.names(&CONFIG_MAPS, "default", &all).await, ["good", "later"]);
    let namespaces = server.names(&skiff_proto::resource::NAMESPACES, "", &all).await;
    assert!(!namespaces.contains(&String::new()), "{namespaces:?}");
    assert!(namespaces.contains(&"default".to_owned()), "{namespaces:?}");
}

#[tokio::test]
async fn a_start_over_damaged_objects_serves_the_others() {
    let server = Server::start().await;
    server.config_map("good", "1").await;
    for (n, damaged) in DAMAGED.into_iter().enumerate() {
        for resource in ["configmaps", "pods", "services/specs", "serviceaccounts"] {
            put(&server, &format!("/registry/{resource}/default/bad{n}"), damaged).await;
        }
        put(&server, &format!("/registry/namespaces/bad{n}"), damaged).await;
    }
    let server = server.restart(Config::default()).await;
    assert_eq!(server.names(&CONFIG_MAPS, "default", &ListOptions::default()).await, ["good"]);
    let told = server.api.get(&one(&CONFIG_MAPS, "bad0")).await.unwrap_err();
    assert_eq!(told.code, 500);
    // With a collection goes what no list shows.
    let all = Target::all(&CONFIG_MAPS, "default");
    let (every, options) = (ListOptions::default(), DeleteOptions::default());
    server.api.delete_collection(&all, &every, &options).await.unwrap();
    let gone = server.api.get(&one(&CONFIG_MAPS, "bad0")).await.unwrap_err();
    assert!(gone.is_not_found(), "{gone}");
}

#[tokio::test]
async fn a_watch_sees_a_damaged_object_go_only_when_it_is_deleted() {
    let server = Server::start().await;
    let mut watch = server.watch(&CONFIG_MAPS, WatchOptions::default()).await.unwrap();
    server.config_map("bad", "1").await;
    put(&server, "/registry/configmaps/default/bad", b"{").await;
    server.config_map("good", "1").await;
    let listed = server.names(&CONFIG_MAPS, "default", &ListOptions::default()).await;
    assert_eq!(listed, ["bad", "good"]);
    assert_eq!(server.api.get(&one(&CONFIG_MAPS, "bad")).await.unwrap_err().code, 500);
    server.delete(&one(&CONFIG_MAPS, "bad")).await.unwrap();
    for expected in ["ADDED bad", "ADDED good", "DELETED bad"] {
        assert_eq!(next(&mut watch).await, expected);
    }
}

#[tokio::test]
async fn no_unreadable_object_is_replaced() {
    const PROTOBUF: &[u8] = b"k8s\0\n\x0f";
    let config = || Config { advertise: Some(([10, 0, 0, 1].into(), 6443)), ..Config::default() };
    let keys = [
        "namespaces/kube-public",
        "services/default/kubernetes",
        "endpoints/default/kubernetes",
        "endpointslices.discovery.k8s.io/default/kubernetes",
        "storageclasses.storage.k8s.io/skiff-local",
        "priorityclasses.scheduling.k8s.io/system-node-critical",
        "clusterroles.rbac.authorization.k8s.io/view",
        "configmaps/default/bad",
    ];
    let keys = keys.map(|key| format!("/registry/{key}"));
    let server = Server::with(config()).await;
    let before = server.config_map("bad", "1").await;
    for key in &keys {
        put(&server, key, PROTOBUF).await;
    }
    let check = async |server: &Server| {
        server.core.ready().await.unwrap();
        let (bad, object) = (one(&CONFIG_MAPS, "bad"), crate::support::config_map("bad", "2"));
        server.create(&CONFIG_MAPS, "default", object.clone()).await.unwrap_err();
        assert_eq!(server.update(&bad, object.clone()).await.unwrap_err().code, 500);
        let apply = Patch::Apply { json: object.to_string().into(), force: true };
        let options = WriteOptions { field_manager: "test".into(), ..WriteOptions::default() };
        assert_eq!(server.api.patch(&bad, apply, &options).await.unwrap_err().code, 500);
        let resource_version = before.resource_version().to_owned();
        let options = DeleteOptions { resource_version, ..DeleteOptions::default() };
        assert!(server.api.delete(&bad, &options).await.unwrap_err().is_conflict());
        let in_namespace = server.create(&CONFIG_MAPS, "kube-public", object).await.unwrap_err();
        assert!(in_namespace.message.contains("cannot be read"), "{in_namespace}");
        for key in &keys {
            let stored = server.kv.range(RangeRequest::new(KeyRange::One(key.clone().into())));
            assert_eq!(stored.await.unwrap().kvs[0].value, PROTOBUF, "{key}");
        }
    };
    check(&server).await;
    let server = server.restart(config()).await;
    check(&server).await;

    // A default object comes back once it has been deleted.
    let public = Target::one(&NAMESPACES, "", "kube-public");
    let mut watch = server.api.watch(&public, &WatchOptions::default()).await.unwrap();
    server.delete(&public).await.unwrap();
    assert_eq!(next(&mut watch).await, "ADDED kube-public");
}

#[tokio::test]
async fn an_incomplete_list_fails_if_its_reader_would_act_on_the_gap() {
    let server = Server::start().await;
    put(&server, "/registry/pods/default/bad", b"{").await;
    put(&server, "/registry/networkpolicies.networking.k8s.io/default/bad", b"{").await;
    let (pods, policies) = (Target::all(&PODS, ""), Target::all(&NETWORK_POLICIES, ""));
    let with = |path, value| ListOptions {
        fields: FieldSelector::equal(path, value),
        ..ListOptions::default()
    };
    let everything = ListOptions::default();
    let enforcer = server.core.as_user(User::new("system:network-policy", &["system:masters"]));
    for listed in [
        server.api.list(&pods, &with("spec.nodeName", "n1")).await,
        server.api.list(&pods, &with("metadata.name", "bad")).await,
        enforcer.list(&policies, &everything).await,
    ] {
        let error = listed.unwrap_err();
        assert!(error.message.contains("cannot be read: default/bad;"), "{error}");
    }
    server.api.list(&pods, &with("metadata.name", "good")).await.unwrap();
    server.api.list(&policies, &everything).await.unwrap();

    let user = User::new("admin", &["system:masters"]);
    let context = std::sync::Arc::new(skiff_apiserver::context::RequestContext::new(user.into()));
    server.core.request_api(context.clone(), None).list(&pods, &everything).await.unwrap();
    assert!(context.take_warnings()[0].contains("default/bad"));

    server.delete(&one(&PODS, "bad")).await.unwrap();
    server.api.list(&pods, &with("spec.nodeName", "n1")).await.unwrap();
}

#[tokio::test]
async fn a_damaged_service_gives_its_addresses_back() {
    let server = Server::start().await;
    let spec = json!({"clusterIP": "10.43.0.10", "ports": [{"port": 80}]});
    let service = |name: &str| json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec});
    server.create(&SERVICES, "default", service("a")).await.unwrap();
    put(&server, "/registry/services/default/a", b"damaged").await;
    assert_eq!(server.create(&SERVICES, "default", service("b")).await.unwrap_err().code, 422);
    server.delete(&one(&SERVICES, "a")).await.unwrap();
    let created = server.create(&SERVICES, "default", service("b")).await.unwrap();
    assert_eq!(value(&created)["spec"]["clusterIP"], "10.43.0.10");
}

/// The watch cache may still have the version from before the damage.
#[tokio::test]
async fn an_object_can_be_deleted_right_after_it_is_damaged() {
    let server = Server::start().await;
    for _ in 0..20 {
        server.config_map("a", "1").await;
        assert_eq!(server.names(&CONFIG_MAPS, "default", &ListOptions::default()).await, ["a"]);
        let target = one(&CONFIG_MAPS, "a");
        let damage = put(&server, "/registry/configmaps/default/a", b"damaged");
        // The delete reads the cache first, and its write comes after the damage.
        let ((), deleted) = tokio::join!(biased; damage, server.delete(&target));
        deleted.unwrap();
        assert!(server.api.get(&target).await.unwrap_err().is_not_found());
    }
}

/// They are in no cache.
#[tokio::test]
async fn damaged_endpoints_go_as_well() {
    let server = Server::start().await;
    let good = json!({"apiVersion": "v1", "kind": "Endpoints", "metadata": {"name": "good"}});
    server.create(&ENDPOINTS, "default", good).await.unwrap();
    let every = ListOptions::default();
    for damaged in DAMAGED {
        put(&server, "/registry/endpoints/default/bad", damaged).await;
        assert_eq!(server.names(&ENDPOINTS, "default", &every).await, ["good"]);
        assert!(matches!(server.delete(&one(&ENDPOINTS, "bad")).await, Ok(Deleted::Gone(_))));
        assert!(server.api.get(&one(&ENDPOINTS, "bad")).await.unwrap_err().is_not_found());
    }
    put(&server, "/registry/endpoints/default/bad", DAMAGED[0]).await;
    let all = Target::all(&ENDPOINTS, "default");
    server.api.delete_collection(&all, &every, &DeleteOptions::default()).await.unwrap();
    assert!(server.api.get(&one(&ENDPOINTS, "bad")).await.unwrap_err().is_not_found());
}

#[tokio::test]
async fn a_panic_in_a_request_affects_one_object() {
    if passed_in_child("SKIFF_DRILL_PANIC", "apiserver:configmaps/default/bad") {
        return;
    }
    let server = Server::start().await;
    server.config_map("good", "1").await;
    let before = skiff_kit::panics::count();
    let bad = one(&CONFIG_MAPS, "bad");
    let object = crate::support::config_map("bad", "1");
    let failures = [
        server.create(&CONFIG_MAPS, "default", object.clone()).await.unwrap_err(),
        server.update(&bad, object).await.unwrap_err(),
        server.merge(&bad, json!({})).await.unwrap_err(),
        server.api.get(&bad).await.unwrap_err(),
        server.delete(&bad).await.unwrap_err(),
    ];
    for failure in &failures {
        assert_eq!((failure.code, failure.reason.as_str()), (500, "InternalError"));
        assert!(failure.message.contains("panic"), "{failure}");
    }
    assert!(failures[3].message.contains("get configmaps/default/bad"), "{}", failures[3]);
    assert_eq!(skiff_kit::panics::count() - before, 5);
    assert_eq!(server.names(&CONFIG_MAPS, "default", &ListOptions::default()).await, ["good"]);
}

#[tokio::test]
async fn a_panic_in_the_watch_cache_affects_one_object() {
    if passed_in_child("SKIFF_DRILL_PANIC", "apiserver-cache:configmaps/default/bad") {
        return;
    }
    let server = Server::start().await;
    const OBJECT: &[u8] =
        b"{\"kind\":\"ConfigMap\",\"metadata\":{\"name\":\"bad\",\"namespace\":\"default\"}}";
    server.config_map("good", "1").await;
    put(&server, "/registry/configmaps/default/bad", OBJECT).await;
    assert_eq!(server.names(&CONFIG_MAPS, "default", &ListOptions::default()).await, ["good"]);
    // A start fills the cache anew, over the same object.
    let server = server.restart(Config::default()).await;
    assert_eq!(server.names(&CONFIG_MAPS, "default", &ListOptions::default()).await, ["good"]);
    let told = server.api.get(&one(&CONFIG_MAPS, "bad")).await.unwrap_err();
    assert!(told.message.contains("drill"), "{told}");
    server.delete(&one(&CONFIG_MAPS, "bad")).await.unwrap();
}

#[tokio::test]
async fn a_panic_in_a_watch_affects_one_object() {
    if passed_in_child("SKIFF_DRILL_PANIC", "apiserver-watch:configmaps/default/bad") {
        return;
    }
    let server = Server::start().await;
    let mut watch = server.watch(&CONFIG_MAPS, WatchOptions::default()).await.unwrap();
    server.config_map("good", "1").await;
    assert_eq!(next(&mut watch).await, "ADDED good");
    server.config_map("bad", "1").await;
    assert_eq!(next(&mut watch).await, "ERROR Expired 410");
    // Written all the same, and a new watch begins with it and goes on.
    let mut watch = server.watch(&CONFIG_MAPS, WatchOptions::default()).await.unwrap();
    for expected in ["ADDED bad", "ADDED good"] {
        assert_eq!(next(&mut watch).await, expected);
    }
    server.config_map("more", "1").await;
    assert_eq!(next(&mut watch).await, "ADDED more");
}
