//! A panic in a call or a stream of the etcd face ends that alone; one in a part that the store
//! cannot go on without ends the process, with words. The panics are drills, and their place
//! comes by the environment, so each test runs itself again as a process of its own.

use std::io;
use std::process::Output;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use skiff_proto::grpc::etcdserverpb as pb;
use skiff_store::{Ports, Store};
use tonic::Code;
use tonic::transport::Channel;

use crate::etcd_support::stream::{Stream, keys, on};
use crate::etcd_support::*;
use crate::support::hooked::{HookedDisk, Hooks};
use crate::support::process::this_test;

/// Runs the calling test again with the drill. Returns `None` in that child process.
fn run_with(drill: &str) -> Option<Output> {
    const DRILL: &str = "SKIFF_DRILL_PANIC";
    let is_child = std::env::var(DRILL).is_ok_and(|set| set == drill);
    (!is_child).then(|| this_test().env(DRILL, drill).output().unwrap())
}

/// True in the parent, once the child has passed. False in the child, which runs the test's body.
fn passed_in_child(drill: &str) -> bool {
    let Some(output) = run_with(drill) else { return false };
    let (out, err) = text(&output);
    assert!(output.status.success() && out.contains(" 1 passed"), "{out}{err}");
    true
}

async fn channel(served: &Served) -> Channel {
    Channel::from_shared(served.url()).unwrap().connect().await.unwrap()
}

async fn put(channel: &Channel, key: &'static str) -> i64 {
    let mut client = pb::kv_client::KvClient::new(channel.clone());
    let request = pb::PutRequest { key: key.into(), ..Default::default() };
    client.put(request).await.unwrap().into_inner().header.unwrap().revision
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_that_panics_is_answered_and_its_connection_goes_on() {
    if passed_in_child("etcd:/etcdserverpb.KV/Compact") {
        return;
    }
    let served = Served::plain().await;
    let channel = channel(&served).await;
    let mut client = pb::kv_client::KvClient::new(channel.clone());
    put(&channel, "k").await;
    let refused = client.compact(pb::CompactionRequest::default()).await.unwrap_err();
    assert_eq!(refused.code(), Code::Internal);
    assert!(refused.message().contains("drill: etcd at"), "{refused}");
    put(&channel, "k").await;
    served.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fast_path_call_that_panics_is_answered_too() {
    if passed_in_child("etcd:/etcdserverpb.KV/Range") {
        return;
    }
    let served = Served::plain().await;
    let channel = channel(&served).await;
    let mut client = pb::kv_client::KvClient::new(channel.clone());
    let range = pb::RangeRequest { key: "k".into(), ..Default::default() };
    assert_eq!(client.range(range).await.unwrap_err().code(), Code::Internal);
    put(&channel, "k").await;
    served.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_of_watches_that_panics_ends_and_the_others_go_on() {
    if passed_in_child("etcd-watch:bad") {
        return;
    }
    let served = Served::plain().await;
    let channel = channel(&served).await;
    let mut good = Stream::open_on(channel.clone()).await;
    good.create(on("a")).await;
    let mut bad = Stream::open_on(channel.clone()).await;
    let ended = bad.create_refused(on("bad")).await;
    assert_eq!(ended.code(), Code::Internal);
    let revision = put(&channel, "a").await;
    assert_eq!(keys(&good.events(1).await), [format!("PUT a@{revision}")]);
    assert_eq!(skiff_kit::panics::count(), 1);
    served.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_that_panics_ends_its_stream_alone() {
    if passed_in_child("etcd-lease:7") {
        return;
    }
    let served = Served::plain().await;
    let channel = channel(&served).await;
    let mut client = pb::lease_client::LeaseClient::new(channel.clone());
    for id in [7, 8] {
        client.lease_grant(pb::LeaseGrantRequest { id, ttl: 60 }).await.unwrap();
    }
    let mut alive = async |id| {
        let requests = tokio_stream::once(pb::LeaseKeepAliveRequest { id });
        client.lease_keep_alive(requests).await.unwrap().into_inner().message().await
    };
    assert_eq!(alive(7).await.unwrap_err().code(), Code::Internal);
    assert_eq!(alive(8).await.unwrap().unwrap().ttl, 60);
    served.stop().await;
}

async fn without_one_of_its_parts_the_process_ends_with_words(part: &str) {
    let Some(output) = run_with(&format!("store:{part}")) else { return write_to_a_store().await };
    let (out, err) = text(&output);
    assert_eq!(output.status.code(), Some(101), "{part}: {out}{err}");
    let said = "The process exits because the store cannot run without this component. All \
                acknowledged writes are on disk. Restart the process.";
    assert!(err.contains(said), "{part}: {err}");
    assert!(err.contains(&format!("drill: store at {part}")), "{part}: {err}");
    // The test itself did not come to its end.
    assert!(!out.contains("test result"), "{part}: {out}");
}

cases!(async without_one_of_its_parts_the_process_ends_with_words:
    apply("apply"), batch("batch"), log("log"), engine("engine"),
);

async fn write_to_a_store() {
    let served = Served::plain().await;
    put(&channel(&served).await, "k").await;
    served.store.defragment().await.unwrap();
    served.stop().await;
}

/// A disk that fails from some moment on.
#[derive(Default)]
struct Broken(AtomicBool);

impl Hooks for Broken {
    fn before_write(&self) -> io::Result<()> {
        if self.0.load(Ordering::Relaxed) {
            Err(io::Error::other("it is worn out"))
        } else {
            Ok(())
        }
    }
}

/// Nothing that could be asked of such a member would be answered, so it is not to stay.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_whose_disk_fails_stops_serving_and_says_why() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Arc::new(Broken::default());
    let ports = Ports { disk: Arc::new(HookedDisk(disk.clone())), ..Ports::default() };
    let store = Store::open_on(crate::support::config(dir.path()), ports).await.unwrap();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let serving =
        tokio::spawn(skiff_store::etcd::serve(store.clone(), listener, None, Default::default()));
    let channel = Channel::from_shared(url).unwrap().connect().await.unwrap();
    put(&channel, "k").await;
    disk.0.store(true, Ordering::Relaxed);
    let mut client = pb::kv_client::KvClient::new(channel.clone());
    let refused = client.put(pb::PutRequest { key: "k".into(), ..Default::default() }).await;
    assert!(refused.is_err(), "{refused:?}");
    let ended = tokio::time::timeout(PATIENCE, serving).await.expect("it ends").unwrap();
    let said = ended.unwrap_err().to_string();
    assert!(said.contains("the store failed") && said.contains("it is worn out"), "{said}");
    store.shutdown().await;
}
