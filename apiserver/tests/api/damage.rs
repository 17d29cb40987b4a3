//! What harms one object stays with it: damaged bytes in the store, and panics.

use bytes::Bytes;
use serde_json::json;
use skiff_apiserver::Config;
use skiff_client::{DeleteOptions, Deleted, ListOptions, Target, WatchOptions};
use skiff_proto::resource::{CONFIG_MAPS, ENDPOINTS, NAMESPACES, SERVICES};
use skiff_store::kv::{Op, PutRequest, TxnRequest};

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
    put(&server, "/registry/namespaces/kube-public", b"{}").await;
    let server = server.restart(Config::default()).await;
    assert_eq!(server.names(&CONFIG_MAPS, "default", &ListOptions::default()).await, ["good"]);
    let told = server.api.get(&one(&CONFIG_MAPS, "bad0")).await.unwrap_err();
    assert_eq!(told.code, 500);
    // What the server makes itself it has made anew.
    server.api.get(&Target::one(&NAMESPACES, "", "kube-public")).await.unwrap();
    // With a collection goes what no list shows.
    let all = Target::all(&CONFIG_MAPS, "default");
    let (every, options) = (ListOptions::default(), DeleteOptions::default());
    server.api.delete_collection(&all, &every, &options).await.unwrap();
    let gone = server.api.get(&one(&CONFIG_MAPS, "bad0")).await.unwrap_err();
    assert!(gone.is_not_found(), "{gone}");
}

#[tokio::test]
async fn a_watch_sees_a_damaged_object_go() {
    let server = Server::start().await;
    let mut watch = server.watch(&CONFIG_MAPS, WatchOptions::default()).await.unwrap();
    server.config_map("bad", "1").await;
    put(&server, "/registry/configmaps/default/bad", b"{").await;
    server.config_map("good", "1").await;
    for expected in ["ADDED bad", "DELETED bad", "ADDED good"] {
        assert_eq!(next(&mut watch).await, expected);
    }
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
