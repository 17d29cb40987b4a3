//! Events: in no cache, and never too many of them.

use futures_util::future::join_all;
use serde_json::{Value, json};
use skiff_apiserver::Config;
use skiff_client::{ListOptions, Target, WatchOptions};
use skiff_proto::resource::{CONFIG_MAPS, EVENTS};
use skiff_proto::{FieldSelector, Resource};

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

#[tokio::test]
async fn the_oldest_go_when_there_are_too_many() {
    let server = Server::start().await;
    const WRITTEN: usize = 9 * 512;
    let names: Vec<String> = (0..WRITTEN).map(|n| format!("e{n:05}")).collect();
    for some in names.chunks(64) {
        let writes = some.iter().map(async |name| {
            server.create(&EVENTS, "default", event(name, "web", "Started")).await
        });
        for written in join_all(writes).await {
            written.unwrap();
        }
    }
    let left = server.names(&EVENTS, "default", &ListOptions::default()).await;
    assert!(left.len() <= 8 * 512, "{} are left", left.len());
    // Those of one lease go together, and the ones that were written at its ends may be in either.
    let newest = &names[WRITTEN - 7 * 512..];
    assert!(newest.iter().all(|name| left.contains(name)), "the newest stay");
}

#[tokio::test]
async fn the_oldest_go_when_they_take_too_many_bytes() {
    let server = Server::start().await;
    let names: Vec<String> = (0..45).map(|n| format!("e{n:02}")).collect();
    for name in &names {
        let mut large = event(name, "web", "Started");
        large["metadata"]["annotations"] = json!({"text": "x".repeat(200 << 10)});
        server.create(&EVENTS, "default", large).await.unwrap();
    }
    // Five fill a lease of 1 MiB, and eight leases are kept.
    assert_eq!(server.names(&EVENTS, "default", &ListOptions::default()).await, names[5..]);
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
