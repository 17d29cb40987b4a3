//! The REST face, by the client that speaks it to any Kubernetes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use skiff_apiserver::Config;
use skiff_apiserver::config::FlowLimits;
use skiff_client::grpc::Said;
use skiff_client::rest::Rest;
use skiff_client::{Api, ListOptions, ResourceInfo, RestApi, Target, WatchOptions};
use skiff_proto::resource::{CONFIG_MAPS, PODS};

use crate::grpc::TlsServer;
use crate::support::{config_map, next, one};

async fn face() -> (TlsServer, Arc<RestApi>) {
    let face = TlsServer::with(Config::default()).await;
    let endpoint = face.endpoint("admin", Some("system:masters"));
    let api = RestApi::new(&endpoint, &Said::default()).unwrap();
    (face, api)
}

#[tokio::test]
async fn rest_does_what_the_fake_does() {
    let (_face, api) = face().await;
    skiff_client::testing::suite::run(api).await;
}

#[tokio::test]
async fn rest_agrees_with_the_api_itself() {
    let (face, api) = face().await;
    let local = &face.server.api;
    let target = Target::all(&CONFIG_MAPS, "default");
    let mut watch = api.watch(&target, &WatchOptions::default()).await.unwrap();
    for n in 0..30 {
        let name = format!("c{n:02}");
        face.server.create(&CONFIG_MAPS, "default", config_map(&name, "x")).await.unwrap();
        assert_eq!(next(&mut watch).await, format!("ADDED {name}"));
    }
    let page = ListOptions { limit: 10, ..ListOptions::default() };
    let (page, same) =
        (api.list(&target, &page).await.unwrap(), local.list(&target, &page).await.unwrap());
    let names = |list: &skiff_client::List| -> Vec<String> {
        list.items.iter().map(|object| object.name().to_owned()).collect()
    };
    assert_eq!((names(&page), page.remaining_item_count), (names(&same), Some(20)));
    assert_eq!(page.items[0].index, same.items[0].index);
    let any = ListOptions { limit: 10, resource_version: "0".into(), ..ListOptions::default() };
    let all = api.list(&target, &any).await.unwrap();
    assert_eq!((all.items.len(), all.continue_token.as_str()), (30, ""));
    let missing = one(&CONFIG_MAPS, "none");
    assert_eq!(api.get(&missing).await.unwrap_err(), local.get(&missing).await.unwrap_err());
    let logs = api.logs(&one(&PODS, "none"), &Default::default()).await;
    assert!(logs.err().unwrap().is_not_found());
}

#[tokio::test]
async fn rest_tells_the_same_kinds() {
    let (face, api) = face().await;
    let told = |mut kinds: Vec<ResourceInfo>| {
        kinds.sort_by_key(|kind| format!("{:?}", kind.resource));
        for kind in &mut kinds {
            kind.verbs.sort();
            kind.subresources.sort();
            kind.columns.clear();
        }
        kinds
    };
    let (ours, theirs) = (api.discover().await.unwrap(), face.server.api.discover().await.unwrap());
    let names = |kinds: &[ResourceInfo]| -> Vec<String> {
        kinds.iter().map(|kind| kind.resource.group_resource().to_string()).collect()
    };
    let (ours, theirs) = (told(ours), told(theirs));
    assert_eq!(names(&ours), names(&theirs));
    for (our, their) in ours.iter().zip(&theirs) {
        let known = (&our.kind, &our.singular, &our.short_names, our.namespaced);
        assert_eq!(known, (&their.kind, &their.singular, &their.short_names, their.namespaced));
    }
}

fn admin(face: &TlsServer) -> Rest {
    Rest::new(&face.endpoint("admin", Some("system:masters")), &Said::default()).unwrap()
}

/// A user who may do everything, but is not exempt from flow control.
async fn limited_to(running_per_user: usize) -> (TlsServer, Rest, &'static str) {
    let user = "system:kube-controller-manager";
    let flow_control =
        FlowLimits { running_per_user, waiting_per_user: 0, ..FlowLimits::default() };
    let face = TlsServer::with(Config { flow_control, ..Config::default() }).await;
    let rest = Rest::new(&face.endpoint(user, None), &Said::default()).unwrap();
    (face, rest, user)
}

#[tokio::test]
async fn who_has_no_share_left_cannot_talk_past_it() {
    let (_face, rest, _) = limited_to(0).await;
    for (method, path, code) in [
        ("GET", "/api/v1/pods?follow=1", 429),
        ("GET", "/api/v1/pods?watch=1", 429),
        ("GET", "/api/v1/namespaces/proxy/pods", 429),
        ("POST", "/api/v1/namespaces/default/pods?watch=1", 429),
        ("GET", "/api/v1/namespaces/default/pods/none/proxy/", 404),
    ] {
        let answer = rest.send(method, path, "", Bytes::new()).await.unwrap();
        assert_eq!(answer.code, code, "{method} {path}");
    }
}

#[tokio::test]
async fn watches_that_have_begun_take_nothing_of_a_share() {
    let (face, rest, user) = limited_to(1).await;
    let grpc = face.api(user, None).await;
    let first = rest.send("GET", "/api/v1/pods?watch=1", "", Bytes::new()).await.unwrap();
    assert_eq!(first.code, 200);
    let _second = grpc.watch(&Target::all(&PODS, ""), &WatchOptions::default()).await.unwrap();
    rest.get("/api/v1/pods").await.unwrap();
}

#[tokio::test]
async fn reads_that_may_be_stale_say_so() {
    let majority = Arc::new(AtomicBool::new(true));
    let known = majority.clone();
    let has_majority = Some(Arc::new(move || known.load(Ordering::Relaxed)) as _);
    let face = TlsServer::with(Config { has_majority, ..Config::default() }).await;
    let rest = admin(&face);
    for (has_majority, query, warns) in [
        (true, "resourceVersion=0", false),
        (false, "resourceVersion=0", true),
        (false, "resourceVersion=1", true),
        (false, "resourceVersion=0&watch=1", true),
        // The store has answered this one.
        (false, "", false),
    ] {
        majority.store(has_majority, Ordering::Relaxed);
        let path = format!("/api/v1/pods?{query}");
        let answer = rest.send("GET", &path, "", Bytes::new()).await.unwrap();
        let warned = answer.warnings.iter().any(|warning| warning.contains("may be stale"));
        assert_eq!((answer.code, warned), (200, warns), "{query}, majority: {has_majority}");
    }
}

#[tokio::test]
async fn metrics_count_the_requests_of_both_faces() {
    let face = TlsServer::with(Config::default()).await;
    let (rest, grpc) = (admin(&face), face.api("admin", Some("system:masters")).await);
    for path in ["/api/v1/pods", "/api/v1/namespaces/a/pods", "/healthz"] {
        rest.get(path).await.unwrap();
    }
    for path in ["/apis/invented/v1/invented", "/api/v1/nodes/a/invented", "/invented"] {
        rest.get(path).await.unwrap_err();
    }
    grpc.list(&Target::all(&PODS, ""), &ListOptions::default()).await.unwrap();
    grpc.get(&one(&PODS, "none").subresource("status")).await.unwrap_err();
    let text = String::from_utf8(rest.get("/metrics").await.unwrap().to_vec()).unwrap();
    for line in [
        r#"apiserver_request_total{code="200",face="rest",group="",resource="pods",scope="cluster",subresource="",verb="LIST",version="v1"} 1"#,
        r#"apiserver_request_total{code="200",face="rest",group="",resource="pods",scope="namespace",subresource="",verb="LIST",version="v1"} 1"#,
        r#"apiserver_request_total{code="200",face="rest",group="",resource="",scope="",subresource="/healthz",verb="GET",version=""} 1"#,
        r#"apiserver_request_total{code="404",face="rest",group="",resource="",scope="",subresource="",verb="LIST",version=""} 1"#,
        r#"apiserver_request_total{code="404",face="grpc",group="",resource="pods",scope="resource",subresource="status",verb="GET",version="v1"} 1"#,
        r#"apiserver_request_duration_seconds_count{face="grpc",group="",resource="pods",scope="cluster",subresource="",verb="LIST",version="v1"} 1"#,
        r#"apiserver_request_sli_duration_seconds_count{face="grpc",group="",resource="pods",scope="cluster",subresource="",verb="LIST",version="v1"} 1"#,
        r#"apiserver_request_terminations_total{code="429"} 0"#,
        r#"apiserver_client_certificate_expiration_seconds_bucket{le="0"} 0"#,
        r#"skiff_apiserver_cache_objects{resource="pods"} 0"#,
    ] {
        assert!(text.lines().any(|told| told == line), "{line} in:\n{text}");
    }
    assert!(!text.contains("invented"), "{text}");
}

#[tokio::test]
async fn get_checks_the_resource_version() {
    let tls = TlsServer::with(Config::default()).await;
    let current = tls.server.config_map("a", "1").await;
    let admin = admin(&tls);
    let stranger = Rest::new(&tls.endpoint("jane", None), &Said::default()).unwrap();
    let cases = [
        (&admin, "/a?resourceVersion=0".to_owned(), 200),
        (&admin, format!("/a?resourceVersion={}", current.resource_version()), 200),
        (&admin, "/a?resourceVersion=999999".to_owned(), 504),
        (&admin, "/none?resourceVersion=999999".to_owned(), 504),
        (&admin, "/none?resourceVersion=1".to_owned(), 404),
        (&admin, "/a?resourceVersion=x".to_owned(), 400),
        (&stranger, "/a?resourceVersion=999999".to_owned(), 403),
    ];
    let requests = cases.iter().map(|(rest, path, code)| async move {
        let path = format!("/api/v1/namespaces/default/configmaps{path}");
        assert_eq!(rest.send("GET", &path, "", Bytes::new()).await.unwrap().code, *code, "{path}");
    });
    futures_util::future::join_all(requests).await;
}

#[tokio::test]
async fn delete_collection_validates_its_list_options() {
    let tls = TlsServer::with(Config::default()).await;
    let path = "/api/v1/namespaces/default/configmaps?resourceVersionMatch=Exact";
    assert_eq!(admin(&tls).send("DELETE", path, "", Bytes::new()).await.unwrap().code, 422);
}
