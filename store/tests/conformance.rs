//! One suite of what [`Kv`] means, on every implementation: the embedded store, a real etcd
//! (Debian's 3.4) over the network, and the store over its own etcd face.

use std::sync::Arc;

use skiff_store::kv::{KeyRange, Kv, RangeRequest};
use skiff_store::remote::{Options, Remote};
use skiff_store::{EngineKind, Store};

use crate::etcd_support::*;

async fn remote(url: &str) -> Arc<dyn Kv> {
    let options =
        Options { endpoints: vec![url.to_owned()], watch_queue_messages: 64, ..Default::default() };
    Remote::connect(options).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_embedded_store() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = config(dir.path());
    config.watch_queue_messages = 64;
    let store = Store::open(config).await.unwrap();
    crate::suite::all(store.clone()).await;
    store.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_embedded_store_on_sled() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = config(dir.path());
    (config.watch_queue_messages, config.engine) = (64, EngineKind::Sled);
    let store = Store::open(config.clone()).await.unwrap();
    crate::suite::all(store.clone()).await;
    let (revision, all) = (
        store.revision(),
        store.range(RangeRequest::new(KeyRange::Prefix("".into()))).await.unwrap(),
    );
    store.shutdown().await;
    drop(store);
    // What it has written is read again, by either engine.
    for engine in [EngineKind::Sled, EngineKind::Segments, EngineKind::Sled] {
        config.engine = engine;
        let store = Store::open(config.clone()).await.unwrap();
        let found = store.range(RangeRequest::new(KeyRange::Prefix("".into()))).await.unwrap();
        assert_eq!((store.revision(), &found.kvs), (revision, &all.kvs), "{engine:?}");
        store.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_real_etcd() {
    let etcd = Etcd::start().await;
    crate::suite::all(remote(&etcd.url).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_stores_own_etcd_face() {
    let served = Served::plain().await;
    crate::suite::all(remote(&served.url()).await).await;
    served.stop().await;
}
