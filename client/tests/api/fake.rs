//! The fake API server keeps its word, and what is built on the `Api` does on it what it
//! should.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use serde_json::{Value, json};
use skiff_client::cache::Entry;
use skiff_client::event::Recorder;
use skiff_client::testing::{FakeApi, suite};
use skiff_client::{Api, Cache, ListOptions, Target, WatchOptions};
use skiff_proto::{Object, ObjectReference, resource};
use tokio_util::sync::CancellationToken;

fn account(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ServiceAccount",
            "metadata": {"name": name, "namespace": "default"}})
}

#[tokio::test]
async fn it_passes_the_suite_of_the_real_server() {
    suite::run(FakeApi::new()).await;
}

#[tokio::test]
async fn other_tasks_run_while_a_cache_reads_a_large_list() {
    let api = FakeApi::new();
    (0..500).for_each(|n| drop(api.put(&resource::SERVICE_ACCOUNTS, account(&format!("a{n}")))));
    let cache = Cache::projected(api, &resource::SERVICE_ACCOUNTS, |_| Ok(()))
        .start(&CancellationToken::new());
    while cache.is_empty() {
        tokio::task::yield_now().await;
    }
    assert!(cache.len() < 500 && !cache.is_synced());
    cache.synced().await;
    assert_eq!(cache.len(), 500);
}

#[tokio::test(start_paused = true)]
async fn an_optional_cache_is_empty_while_its_resource_is_not_served() {
    let (api, accounts) = (FakeApi::new(), &resource::SERVICE_ACCOUNTS);
    let missing = || skiff_proto::Status::not_found(accounts, "");
    api.put(accounts, account("a"));
    api.fail("list", accounts, 3, missing());
    api.fail("watch", accounts, 1, missing());
    let (sender, mut changes) = tokio::sync::mpsc::unbounded_channel();
    let cache = Cache::projected(api.clone(), accounts, |_| Ok(()))
        .optional()
        .on_change(move |change| sender.send(change.new.is_some()).expect("the test listens"))
        .start(&CancellationToken::new());
    cache.synced().await;
    assert!(cache.is_empty());
    for exists in [true, false, true] {
        assert_eq!(changes.recv().await, Some(exists));
    }
}

#[tokio::test]
async fn watchers_that_hear_late_miss_nothing() {
    suite::run(FakeApi::late(Duration::from_millis(2))).await;
}

#[tokio::test]
async fn forgotten_history_is_told() {
    let api = FakeApi::new();
    let all = Target::all(&resource::NAMESPACES, "");
    let listed = api.list(&all, &ListOptions::default()).await.expect("lists");
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "x"}});
    api.put(&resource::NAMESPACES, namespace);
    api.compact();
    let options =
        WatchOptions { resource_version: listed.resource_version, ..WatchOptions::default() };
    let refused = api.watch(&all, &options).await.err().expect("too old");
    assert!(refused.is_expired(), "{refused}");
}

fn pod(name: &str) -> ObjectReference {
    ObjectReference {
        kind: "Pod".into(),
        namespace: "default".into(),
        name: name.into(),
        uid: format!("uid-{name}"),
        ..ObjectReference::default()
    }
}

/// The events about a pod: message and count, in the order of their creation.
fn told(api: &FakeApi, about: &str) -> Vec<(String, i64)> {
    let events = api.all(&resource::EVENTS);
    let mut of: Vec<&Value> =
        events.iter().filter(|e| e["involvedObject"]["name"] == about).collect();
    of.sort_by_key(|event| event["metadata"]["name"].as_str().map(str::to_owned));
    let text = |event: &&Value| event["message"].as_str().unwrap_or_default().to_owned();
    of.iter().map(|event| (text(event), event["count"].as_i64().unwrap_or(0))).collect()
}

/// An event about another object, written behind all that were recorded before.
async fn settle(api: &FakeApi, recorder: &Recorder) {
    recorder.normal(&pod("last"), "Done", "m");
    api.until("all are written", |api| !told(api, "last").is_empty()).await;
}

#[tokio::test]
async fn an_event_that_repeats_is_counted_up_to_its_objects_burst() {
    let api = FakeApi::new();
    let recorder = Recorder::new(api.clone(), "kubelet", "n1");
    for _ in 0..40 {
        recorder.warning(&pod("web"), "BackOff", "Back-off restarting failed container");
    }
    settle(&api, &recorder).await;
    assert_eq!(told(&api, "web"), [("Back-off restarting failed container".to_owned(), 25)]);
}

#[tokio::test]
async fn a_flood_in_one_namespace_neither_drops_nor_delays_the_events_of_another() {
    let api = FakeApi::new();
    let recorder = Recorder::new(api.clone(), "kubelet", "n1");
    for n in 0..2000 {
        let about =
            ObjectReference { namespace: "kube-system".into(), ..pod(&format!("flood-{n}")) };
        recorder.normal(&about, "Killing", "m");
    }
    recorder.warning(&pod("web"), "Failed", "m");
    drop(recorder);
    api.until("the queue is written", |api| api.all(&resource::EVENTS).len() == 1024).await;
    let mut events = api.all(&resource::EVENTS);
    events.sort_by_key(|event| {
        event["metadata"]["resourceVersion"].as_str().and_then(|text| text.parse::<u64>().ok())
    });
    let position = events.iter().position(|event| event["involvedObject"]["name"] == "web");
    assert!(position.is_some_and(|position| position < 64), "written at {position:?}");
}

#[tokio::test]
async fn ten_similar_events_become_one() {
    let api = FakeApi::new();
    let recorder = Recorder::new(api.clone(), "kubelet", "n1");
    for n in 1..=12 {
        recorder.warning(&pod("web"), "Failed", format!("message {n}"));
    }
    settle(&api, &recorder).await;
    let told = told(&api, "web");
    assert_eq!(told.len(), 10, "{told:?}");
    assert!(told.iter().take(9).all(|(_, count)| *count == 1), "{told:?}");
    assert_eq!(told[9], ("(combined from similar events): message 12".to_owned(), 3));
}

#[tokio::test]
async fn an_event_that_is_gone_is_made_anew() {
    let api = FakeApi::new();
    let recorder = Recorder::new(api.clone(), "kubelet", "n1");
    recorder.normal(&pod("web"), "Killing", "m");
    settle(&api, &recorder).await;
    let event = api.all(&resource::EVENTS).into_iter().find(|e| e["reason"] == "Killing");
    let name = event.expect("there")["metadata"]["name"].as_str().expect("named").to_owned();
    api.remove(&resource::EVENTS, "default", &name);
    recorder.normal(&pod("web"), "Killing", "m");
    api.until("told again", |api| told(api, "web") == [("m".to_owned(), 2)]).await;
}

#[tokio::test]
async fn what_is_settled_is_read_again_when_somebody_asks() {
    let api = FakeApi::new();
    for name in ["open", "settled"] {
        let account = json!({"apiVersion": "v1", "kind": "ServiceAccount",
            "metadata": {"name": name, "namespace": "default"}});
        api.put(&resource::SERVICE_ACCOUNTS, account);
    }
    let (reads, count) =
        (Arc::new(AtomicUsize::new(0)), |reads: &AtomicUsize| reads.swap(0, SeqCst));
    let counted = reads.clone();
    let read = move |object: &Arc<Object>| {
        counted.fetch_add(1, SeqCst);
        Ok(object.name().to_owned())
    };
    let (sender, mut heard) = tokio::sync::mpsc::unbounded_channel();
    let cache = Cache::projected(api.clone(), &resource::SERVICE_ACCOUNTS, read)
        .unread_when(|name| name == "settled")
        .on_change(move |change| {
            let value = |entry: Option<&Entry<String>>| entry.map(|entry| entry.value.to_string());
            sender.send((value(change.old), value(change.new))).expect("the test listens");
        })
        .start(&CancellationToken::new());
    cache.synced().await;
    assert_eq!(count(&reads), 2);
    let get = |name: &str| cache.get("default", name).map(|entry| entry.value.to_string());
    assert_eq!((get("open"), count(&reads)), (Some("open".into()), 0));
    assert_eq!((get("settled"), count(&reads)), (Some("settled".into()), 1));
    assert_eq!((cache.list().len(), count(&reads)), (2, 1));
    assert_eq!((cache.filter(|entry| *entry.value == "settled").len(), count(&reads)), (1, 1));
    api.remove(&resource::SERVICE_ACCOUNTS, "default", "settled");
    let (open, settled) = (Some("open".to_owned()), Some("settled".to_owned()));
    let told = [heard.recv().await, heard.recv().await, heard.recv().await];
    assert!(told.contains(&Some((None, open))) && told.contains(&Some((None, settled.clone()))));
    assert_eq!(told[2], Some((settled, None)));
}

/// A panic over one object is told, and the others go on.
mod panics_are_survived {
    use skiff_kit::panics;

    use super::*;

    fn name(object: &Arc<Object>) -> Result<String, serde_json::Error> {
        assert_ne!(object.labels().get("broken").map(String::as_str), Some("yes"), "cannot read");
        Ok(object.name().to_owned())
    }

    #[tokio::test]
    async fn a_reader_and_a_handler_of_a_cache() {
        let api = FakeApi::new();
        let mut bad = account("bad");
        bad["metadata"]["labels"] = json!({"broken": "yes"});
        api.put(&resource::SERVICE_ACCOUNTS, bad);
        api.put(&resource::SERVICE_ACCOUNTS, account("first"));
        let (sender, mut heard) = tokio::sync::mpsc::unbounded_channel();
        let before = panics::count();
        let cache = Cache::projected(api.clone(), &resource::SERVICE_ACCOUNTS, name)
            .on_change(|change| assert_ne!(change.key.name, "first", "cannot handle"))
            .on_change(move |change| {
                sender.send(change.key.name.clone()).expect("the test listens");
            })
            .start(&CancellationToken::new());
        cache.synced().await;
        let has = |name: &str| cache.get("default", name).is_some();
        assert!(has("first") && !has("bad"));
        assert_eq!(heard.recv().await.as_deref(), Some("first"));
        api.put(&resource::SERVICE_ACCOUNTS, account("second"));
        assert_eq!(heard.recv().await.as_deref(), Some("second"));
        assert!(panics::count() >= before + 2, "counted");
        // It is mended.
        let bad = Target::one(&resource::SERVICE_ACCOUNTS, "default", "bad");
        api.edit(&bad, |account| account["metadata"]["labels"] = json!({}));
        assert_eq!(heard.recv().await.as_deref(), Some("bad"));
        // It cannot be read again: what was known of it stays.
        api.edit(&bad, |account| account["metadata"]["labels"] = json!({"broken": "yes"}));
        api.put(&resource::SERVICE_ACCOUNTS, account("third"));
        assert_eq!(heard.recv().await.as_deref(), Some("third"));
        assert!(has("bad"));
    }
}
