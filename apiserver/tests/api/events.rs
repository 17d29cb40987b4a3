//! Events: in no cache, and never too many of them.

use futures_util::future::join_all;
use serde_json::{Value, json};
use skiff_apiserver::authn::User;
use skiff_apiserver::{Config, Core};
use skiff_client::{Api, ListOptions, Target, WatchOptions, WriteOptions};
use skiff_proto::resource::{CONFIG_MAPS, EVENTS};
use skiff_proto::{FieldSelector, Resource};
use skiff_store::kv::{KeyRange, Op, PutRequest, RangeRequest, TxnRequest};
use skiff_test_support::wait;

use crate::support::{Server, config_map, next, one, value};

fn event(name: &str, about: &str, reason: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Event", "metadata": {"name": name},
           "involvedObject": {"kind": "Pod", "namespace": "default", "name": about},
           "reason": reason, "type": "Normal"})
}

fn about(pod: &str) -> FieldSelector {
    FieldSelector::parse(&format!("involvedObject.name={pod}")).unwrap()
}

#[tokio::test]
async fn are_listed_in_pages_and_by_what_they_are_about() {
    let server = Server::start().await;
    for n in 0..5 {
        let pod = if n % 2 == 0 { "web" } else { "db" };
        server.create(&EVENTS, "default", event(&format!("e{n}"), pod, "Started")).await.unwrap();
    }
    let options = ListOptions { fields: about("web"), ..Default::default() };
    assert_eq!(server.names(&EVENTS, "default", &options).await, ["e0", "e2", "e4"]);
    assert_eq!(server.names(&EVENTS, "", &options).await, ["e0", "e2", "e4"]);
    assert!(server.names(&EVENTS, "kube-system", &options).await.is_empty());

    let target = Target::all(&EVENTS, "default");
    let (mut token, mut seen) = (String::new(), Vec::new());
    loop {
        let options = ListOptions { limit: 2, continue_token: token, ..Default::default() };
        let page = server.api.list(&target, &options).await.unwrap();
        seen.extend(page.items.iter().map(|o| o.name().to_owned()));
        token = page.continue_token;
        if token.is_empty() {
            break;
        }
        // A page is of the list as it was when the first page was read.
        let late = event(&format!("late{}", seen.len()), "web", "Killing");
        server.create(&EVENTS, "default", late).await.unwrap();
    }
    assert_eq!(seen, ["e0", "e1", "e2", "e3", "e4"]);
}

#[tokio::test]
async fn are_read_changed_and_deleted_like_any_object() {
    let server = Server::start().await;
    server.create(&EVENTS, "default", event("e", "web", "Started")).await.unwrap();
    let raised = server.merge(&one(&EVENTS, "e"), json!({"count": 2})).await.unwrap();
    assert_eq!(raised.parse::<Value>().unwrap()["count"], 2);
    let again = server.create(&EVENTS, "default", event("e", "web", "Started")).await;
    assert_eq!(again.expect_err("there already").reason, "AlreadyExists");
    server.delete(&one(&EVENTS, "e")).await.unwrap();
    let gone = server.api.get(&one(&EVENTS, "e")).await.expect_err("gone");
    assert_eq!(gone.message, "events \"e\" not found");
}

#[tokio::test]
async fn are_watched_from_the_beginning_from_a_version_and_by_selector() {
    let server = Server::start().await;
    server.create(&EVENTS, "default", event("a", "web", "Started")).await.unwrap();
    let options = WatchOptions { allow_bookmarks: true, ..Default::default() };
    let mut all = server.watch(&EVENTS, options).await.unwrap();
    assert_eq!(next(&mut all).await, "ADDED a");
    assert_eq!(next(&mut all).await, "BOOKMARK");
    let seen = server.api.get(&one(&EVENTS, "a")).await.unwrap();
    let options = WatchOptions {
        resource_version: seen.resource_version().into(),
        fields: about("web"),
        ..Default::default()
    };
    let mut web = server.watch(&EVENTS, options).await.unwrap();

    server.create(&EVENTS, "default", event("b", "db", "Started")).await.unwrap();
    server.merge(&one(&EVENTS, "a"), json!({"reason": "Killing"})).await.unwrap();
    server.delete(&one(&EVENTS, "a")).await.unwrap();
    for expected in ["ADDED b", "MODIFIED a", "DELETED a"] {
        assert_eq!(next(&mut all).await, expected);
    }
    for expected in ["MODIFIED a", "DELETED a"] {
        assert_eq!(next(&mut web).await, expected);
    }
}

/// Creates an Event whose message has this many bytes.
async fn write(api: &dyn Api, namespace: &str, name: &str, bytes: usize) {
    let mut event = event(name, "web", "Started");
    event["involvedObject"]["namespace"] = namespace.into();
    event["message"] = "x".repeat(bytes).into();
    let target = Target::all(&EVENTS, namespace);
    api.create(&target, event.to_string().into(), &WriteOptions::default()).await.unwrap();
}

/// Waits until `default` has at most this many Events, and returns their names.
async fn trimmed_to(server: &Server, most: usize) -> Vec<String> {
    wait::until("Events are deleted", async || {
        let mut request = RangeRequest::new(KeyRange::Prefix("/registry/events/default/".into()));
        request.count_only = true;
        server.kv.range(request).await.unwrap().count <= most as i64
    })
    .await;
    server.names(&EVENTS, "default", &ListOptions::default()).await
}

async fn quiet_namespace(server: &Server) -> Vec<String> {
    server.names(&EVENTS, "kube-public", &ListOptions::default()).await
}

#[tokio::test]
async fn too_many_events_displace_only_the_oldest_of_their_namespace() {
    let server = Server::start().await;
    write(&*server.api, "kube-public", "first", 10).await;
    let names: Vec<String> = (0..4200).map(|n| format!("e{n:05}")).collect();
    for some in names.chunks(64) {
        join_all(some.iter().map(|name| write(&*server.api, "default", name, 10))).await;
    }
    let left = trimmed_to(&server, 4095).await;
    assert!(left.ends_with(&names[1000..]) && left[0] != names[0], "{} are left", left.len());
    assert_eq!(quiet_namespace(&server).await, ["first"]);
}

#[tokio::test]
async fn large_events_displace_only_their_own_across_restarts_and_servers() {
    const BYTES: usize = 1_000_000;
    let names: Vec<String> = (0..9).map(|n| format!("e{n}")).collect();
    let server = Server::start().await;
    write(&*server.api, "kube-public", "first", 10).await;
    for name in &names[..3] {
        write(&*server.api, "default", name, BYTES).await;
    }
    let server = server.restart(Config::default()).await;
    let other = Core::with_plugins(server.kv.clone(), Config::default(), Vec::new()).await.unwrap();
    let other_api = other.as_user(User::new("admin", &["system:masters"]));
    for (name, api) in names[3..].iter().zip([&server.api, &other_api].into_iter().cycle()) {
        write(&**api, "default", name, BYTES).await;
    }
    assert_eq!(trimmed_to(&server, 7).await, names[2..]);
    assert_eq!(quiet_namespace(&server).await, ["first"]);
    other.config().shutdown.cancel();
}

/// The store ends a watch that is more than 1,024 writes behind.
#[tokio::test]
async fn a_flood_in_another_namespace_does_not_end_a_watch() {
    let server = Server::start().await;
    let mut watch = server.watch(&EVENTS, WatchOptions::default()).await.unwrap();
    for _ in 0..1200 {
        let put = Op::Put(PutRequest::new("/registry/events/busy/e", "{}"));
        server.kv.txn(TxnRequest { success: vec![put], ..TxnRequest::default() }).await.unwrap();
    }
    write(&*server.api, "default", "late", 10).await;
    assert_eq!(next(&mut watch).await, "ADDED late");
}

/// client-go's newer recorder writes to `events.k8s.io`, and people read the core group.
#[tokio::test]
async fn both_groups_show_the_same_events() {
    const V1: Resource = Resource::new("events.k8s.io", "v1", "events");
    let server = Server::start().await;
    let new = json!({
        "apiVersion": "events.k8s.io/v1", "kind": "Event", "metadata": {"name": "web.1"}, "type": "Normal",
        "eventTime": "2026-01-01T00:00:00.000000Z", "reason": "Scheduled", "action": "Binding",
        "regarding": {"kind": "Pod", "name": "web", "namespace": "default"}, "note": "to n1",
        "reportingController": "default-scheduler", "reportingInstance": "s-1",
    });
    server.create(&V1, "default", new.clone()).await.unwrap();
    let seen = value(&server.api.get(&one(&EVENTS, "web.1")).await.unwrap());
    assert_eq!((&seen["apiVersion"], &seen["message"]), (&json!("v1"), &json!("to n1")));
    assert_eq!(
        (&seen["involvedObject"]["name"], &seen["reportingComponent"]),
        (&json!("web"), &json!("default-scheduler"))
    );

    let series = json!({"count": 2, "lastObservedTime": "2026-01-01T00:01:00.000000Z"});
    let again = server.merge(&one(&V1, "web.1"), json!({"series": series})).await.unwrap();
    assert_eq!((&value(&again)["series"], &value(&again)["note"]), (&series, &json!("to n1")));
    let other = server.merge(&one(&V1, "web.1"), json!({"note": "to n2"})).await.unwrap_err();
    assert!(
        other.message.ends_with("message: Invalid value: \"to n2\": field is immutable"),
        "{other}"
    );
    let mut odd = new;
    odd["metadata"]["name"] = "web.2".into();
    odd["deprecatedCount"] = 1.into();
    let refused = server.create(&V1, "default", odd).await.unwrap_err();
    assert!(
        refused.message.ends_with("count: Invalid value: \"\": needs to be unset"),
        "{refused}"
    );
    assert_eq!(server.names(&V1, "default", &Default::default()).await, ["web.1"]);
}

#[tokio::test]
async fn the_newer_group_selects_them_by_its_own_names() {
    let server = Server::start().await;
    server.create(&EVENTS, "default", event("a", "web", "Started")).await.unwrap();
    server.create(&EVENTS, "default", event("b", "db", "Started")).await.unwrap();
    let fields = FieldSelector::parse("regarding.name=db,reason=Started").unwrap();
    let newer = Resource::new("events.k8s.io", "v1", "events");
    let options = ListOptions { fields, ..Default::default() };
    assert_eq!(server.names(&newer, "default", &options).await, ["b"]);
}

#[tokio::test]
async fn a_coredns_custom_config_map_is_reported() {
    let cluster_dns = vec![[10, 43, 0, 10].into()];
    let server = Server::with(Config { cluster_dns, ..Config::default() }).await;
    let events = Target::all(&EVENTS, "kube-system");
    let mut events = server.api.watch(&events, &WatchOptions::default()).await.unwrap();
    for name in ["coredns", "coredns-custom"] {
        server.create(&CONFIG_MAPS, "kube-system", config_map(name, "a")).await.unwrap();
    }
    assert!(next(&mut events).await.starts_with("ADDED coredns-custom."));
    let listed = server.api.list(&Target::all(&EVENTS, ""), &Default::default()).await.unwrap();
    let [event] = &listed.items[..] else { panic!("{:?}", listed.items) };
    assert_eq!(value(event)["reason"], "ConfigMapIgnored");
    assert!(value(event)["message"].as_str().unwrap().ends_with("kube-system/skiff-dns"));
}
