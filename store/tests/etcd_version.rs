//! What the version that the etcd face says promises beyond 3.4, each tried by a client of it;
//! beside PyPI's 3.5 where that has it already.

use std::time::{Duration, Instant};

use pb::watch_request::RequestUnion;
use skiff_proto::grpc::etcdserverpb as pb;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::etcd_support::stream::{Stream, keys, on};
use crate::etcd_support::*;

async fn channel(url: &str) -> Channel {
    Channel::from_shared(url.to_owned()).unwrap().connect().await.unwrap()
}

async fn put(served: &Served, key: &'static str) -> i64 {
    let mut client = pb::kv_client::KvClient::new(channel(&served.url()).await);
    let request = pb::PutRequest { key: key.into(), ..Default::default() };
    client.put(request).await.unwrap().into_inner().header.unwrap().revision
}

fn progress() -> RequestUnion {
    RequestUnion::ProgressRequest(pb::WatchProgressRequest {})
}

/// Code and body of a plain HTTP request.
async fn page(address: std::net::SocketAddr, method: &str, path: &str) -> (u16, String) {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let mut stream = tokio::net::TcpStream::connect(address).await.unwrap();
    let request = format!("{method} {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
}

/// Today's API server takes a store for one that answers progress requests from 3.5.13 on.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_api_server_reads_that_progress_can_be_asked_for() {
    let served = Served::plain().await;
    let mut client = pb::maintenance_client::MaintenanceClient::new(channel(&served.url()).await);
    let status = client.status(pb::StatusRequest {}).await.unwrap().into_inner();
    let numbers = status.version.split('+').next().unwrap();
    let numbers: Vec<u64> = numbers.split('.').map(|number| number.parse().unwrap()).collect();
    assert!(numbers[..2] == [3, 5] && numbers[2] >= 13, "{}", status.version);
    let (_, version) = page(served.address, "GET", "/version").await;
    let version: serde_json::Value = serde_json::from_str(&version).unwrap();
    assert_eq!(version["etcdserver"], status.version);
    assert_eq!(version["etcdcluster"], "3.5.0");
    served.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn progress_is_answered_behind_events_and_only_when_there_is_some() {
    let served = Served::plain().await;
    let mut stream = Stream::open(&served).await;
    // Nothing is watched: etcd says nothing either.
    stream.send(progress()).await;
    let created = stream.create(on("a")).await;
    assert!(created.created, "{created:?}");
    // A watch without events answers.
    stream.send(progress()).await;
    let told = stream.next().await;
    assert_eq!((told.watch_id, told.events.len()), (-1, 0), "{told:?}");
    assert_eq!(told.header.unwrap().revision, 1);
    // Events first, whatever was asked meanwhile.
    for round in 0..50 {
        let revision = put(&served, "a").await;
        stream.send(progress()).await;
        let event = stream.next().await;
        assert_eq!(keys(&event.events), [format!("PUT a@{revision}")], "round {round}");
        let told = stream.next().await;
        assert_eq!((told.watch_id, told.header.unwrap().revision), (-1, revision));
    }
    // One that waits for a revision to come has no progress yet, and holds the answer back.
    let future = pb::WatchCreateRequest { start_revision: 10_000, ..on("b") };
    let future = stream.create(future).await;
    assert!(future.created && !future.canceled, "{future:?}");
    stream.send(progress()).await;
    let revision = put(&served, "a").await;
    let event = stream.next().await;
    assert_eq!(keys(&event.events), [format!("PUT a@{revision}")]);
    let cancel = pb::WatchCancelRequest { watch_id: future.watch_id };
    stream.send(RequestUnion::CancelRequest(cancel)).await;
    let mut canceled = stream.next().await;
    if canceled.watch_id == -1 {
        // What was asked before is answered now that nobody holds it back.
        canceled = stream.next().await;
    }
    assert!(canceled.canceled, "{canceled:?}");
    served.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_from_below_zero_is_refused_and_the_others_go_on() {
    let served = Served::plain().await;
    let mut stream = Stream::open(&served).await;
    stream.create(on("a")).await;
    let refused = stream.create(pb::WatchCreateRequest { start_revision: -1, ..on("b") }).await;
    assert!(refused.created && refused.canceled && refused.watch_id == -1, "{refused:?}");
    let why = "etcdserver: mvcc: required revision has been compacted";
    assert_eq!((refused.cancel_reason.as_str(), refused.compact_revision), (why, 0));
    put(&served, "a").await;
    assert_eq!(stream.events(1).await.len(), 1);
    served.stop().await;
}

/// How long after its beginning a quiet watch hears of progress.
async fn first_progress(url: &str) -> Duration {
    let mut client = pb::watch_client::WatchClient::connect(url.to_owned()).await.unwrap();
    let create = pb::WatchCreateRequest { progress_notify: true, ..on("quiet") };
    let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = tokio_stream::StreamExt::chain(
        tokio_stream::once(create),
        tokio_stream::pending::<pb::WatchRequest>(),
    );
    let begun = Instant::now();
    let mut responses = client.watch(requests).await.unwrap().into_inner();
    assert!(responses.message().await.unwrap().unwrap().created);
    let told = tokio::time::timeout(PATIENCE, responses.message()).await.unwrap();
    let told = told.unwrap().unwrap();
    assert!(told.events.is_empty() && !told.canceled && told.watch_id == 0, "{told:?}");
    begun.elapsed()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quiet_watch_hears_of_progress_after_one_interval() {
    let interval = Duration::from_secs(8);
    let flag = "--experimental-watch-progress-notify-interval=8s";
    let etcd = Etcd::of(Release::Distro, &[flag]).await;
    let served = Served::with(|config| config.watch_progress_interval = interval).await;
    let (url, theirs) = (served.url(), etcd.url.clone());
    let (ours, theirs) = tokio::join!(first_progress(&url), first_progress(&theirs));
    for (who, took) in [("skiff", ours), ("etcd", theirs)] {
        assert!(took >= interval * 9 / 10 && took < interval * 19 / 10, "{who}: {took:?}");
    }
    served.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_that_had_events_waits_a_quiet_interval_longer() {
    let interval = Duration::from_secs(5);
    let served = Served::with(|config| config.watch_progress_interval = interval).await;
    let mut stream = Stream::open(&served).await;
    let begun = Instant::now();
    stream.create(pb::WatchCreateRequest { progress_notify: true, ..on("a") }).await;
    let revision = put(&served, "a").await;
    assert_eq!(stream.next().await.events.len(), 1);
    let told = stream.next().await;
    assert_eq!((told.events.len(), told.header.unwrap().revision), (0, revision));
    assert!(begun.elapsed() >= interval * 19 / 10, "{:?}", begun.elapsed());
    served.stop().await;
}

fn text<T: std::fmt::Debug>(answer: Result<tonic::Response<T>, Status>) -> String {
    match answer {
        Ok(response) => format!("{:?}", response.into_inner()),
        Err(status) => format!("{:?}: {}", status.code(), status.message()),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_new_in_its_services_is_answered_as_etcd_does() {
    let (etcd, served) = (Etcd::of(Release::Distro, &[]).await, Served::plain().await);
    let mut answers = Vec::new();
    for url in [etcd.url.clone(), served.url()] {
        let channel = channel(&url).await;
        let mut auth = pb::auth_client::AuthClient::new(channel.clone());
        let mut maintenance = pb::maintenance_client::MaintenanceClient::new(channel.clone());
        let mut cluster = pb::cluster_client::ClusterClient::new(channel);
        let status = auth.auth_status(pb::AuthStatusRequest {}).await.unwrap().into_inner();
        let mut told = vec![format!("{} {}", status.enabled, status.auth_revision)];
        for (action, version) in [
            (0, ""),
            (0, "x"),
            (0, "2.0.0"),
            (0, "3.5.0"),
            (1, "3.x"),
            (1, "9.9.9"),
            (2, ""),
            (7, ""),
        ] {
            let request = pb::DowngradeRequest { action, version: version.to_owned() };
            told.push(text(maintenance.downgrade(request).await));
        }
        let list = cluster.member_list(pb::MemberListRequest { linearizable: true }).await;
        told.push(format!("{}", list.unwrap().into_inner().members.len()));
        answers.push(told);
    }
    assert_eq!(answers[1], answers[0], "skiff, then etcd");
    // An etcd could go down to 3.4; this store's files are its own.
    let mut maintenance =
        pb::maintenance_client::MaintenanceClient::new(channel(&served.url()).await);
    let request = pb::DowngradeRequest { action: 1, version: "3.4.0".into() };
    let refused = maintenance.downgrade(request).await.unwrap_err();
    let text = "etcdserver: invalid downgrade target version";
    assert_eq!((refused.code(), refused.message()), (Code::InvalidArgument, text));
    served.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn probes_and_metrics_have_a_listener_of_their_own() {
    let served = Served::plain().await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let monitors = listener.local_addr().unwrap();
    let serving = tokio::spawn(skiff_store::etcd::serve_metrics(
        served.store.clone(),
        listener,
        None,
        served.shutdown.clone(),
    ));
    for address in [served.address, monitors] {
        let ok = (200, "ok\n".to_owned());
        for path in ["/livez", "/readyz", "/livez/serializable_read", "/readyz/data_corruption"] {
            assert_eq!(page(address, "GET", path).await, ok, "{path}");
        }
        let verbose = page(address, "GET", "/readyz?verbose&exclude=linearizable_read").await;
        let all = "[+]data_corruption ok\n[+]serializable_read ok\n[+]non_learner ok\nok\n";
        assert_eq!(verbose, (200, all.to_owned()));
        let health = page(address, "GET", "/health").await;
        assert_eq!(health, (200, r#"{"health":"true","reason":""}"#.to_owned()));
        assert_eq!(page(address, "POST", "/health").await.0, 405);
        let (code, metrics) = page(address, "GET", "/metrics").await;
        assert!(code == 200 && metrics.contains("etcd_server_has_leader 1"), "{metrics}");
    }
    // Nothing else is there.
    assert_eq!(page(monitors, "GET", "/").await.0, 404);
    let mut client = pb::kv_client::KvClient::new(channel(&format!("http://{monitors}")).await);
    let refused = client.range(pb::RangeRequest { key: "a".into(), ..Default::default() }).await;
    assert!(refused.is_err());

    let mut client = pb::maintenance_client::MaintenanceClient::new(channel(&served.url()).await);
    let corrupt = pb::AlarmRequest { action: 1, member_id: 7, alarm: 2 };
    client.alarm(corrupt).await.unwrap();
    let (code, told) = page(monitors, "GET", "/readyz").await;
    assert_eq!(code, 503);
    assert!(told.contains("[-]data_corruption failed: alarm activated: CORRUPT\n"), "{told}");
    assert_eq!(page(monitors, "GET", "/readyz?exclude=data_corruption").await.0, 200);
    assert_eq!(page(monitors, "GET", "/livez").await.0, 200);
    let (code, told) = page(monitors, "GET", "/health").await;
    assert_eq!((code, told.contains("ALARM CORRUPT")), (503, true), "{told}");
    served.stop().await;
    serving.await.unwrap().unwrap();
}
