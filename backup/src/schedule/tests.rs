//! Rounds of the schedule against a real store. A second directory stands in for the bucket.

use skiff_client::testing::FakeApi;
use skiff_store::kv::{Kv, Op, PutRequest, TxnRequest};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::*;
use crate::status::tests::entries;

struct Server {
    saver: Saver,
    api: Arc<FakeApi>,
    endpoint: String,
    dir: tempfile::TempDir,
    _stop: DropGuard,
}

fn settings(dir: &Path, endpoint: &str) -> Settings {
    let store = remote::Options { endpoints: vec![endpoint.to_owned()], ..Default::default() };
    Settings {
        node: "n1".into(),
        data_dir: dir.to_owned(),
        store: Box::new(move || Ok(store.clone())),
        schedule: Schedule::parse("@daily").expect("valid"),
        dir: dir.join("snapshots"),
        keep: 2,
        passphrase_file: None,
        upload: None,
    }
}

impl Server {
    async fn start() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        skiff_kit::pki::write_private(&dir.path().join("tls/ca.key"), b"key").expect("writes");
        let store = Store::open(skiff_store::Config::new("n1", dir.path().join("store"))).await;
        let (store, stop) = (store.expect("opens"), CancellationToken::new());
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let endpoint = format!("http://{}", listener.local_addr().expect("an address"));
        tokio::spawn(skiff_store::etcd::serve(store.clone(), listener, None, stop.clone()));
        let saver = Saver {
            settings: settings(dir.path(), &endpoint),
            store,
            state: State::starting_now(),
            problem: Default::default(),
        };
        Self { saver, api: FakeApi::new(), endpoint, dir, _stop: stop.drop_guard() }
    }

    async fn put(&self, key: &str, value: &str) {
        let put = PutRequest {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            lease: 0,
            prev_kv: false,
            ignore_value: false,
            ignore_lease: false,
        };
        let request = TxnRequest { success: vec![Op::Put(put)], ..Default::default() };
        self.saver.store.txn(request).await.expect("writes");
    }

    async fn round(&mut self, mut is_due: bool) -> bool {
        self.saver.round(&*self.api, &mut is_due).await
    }

    /// The revisions of the snapshots in a subdirectory.
    fn revisions(&self, dir: &str) -> Vec<i64> {
        let names = list(&Target::Directory(self.dir.path().join(dir))).expect("lists");
        let mut revisions: Vec<_> = names.iter().map(|name| name.revision).collect();
        revisions.sort_unstable();
        revisions
    }

    async fn kinds(&self) -> Vec<Kind> {
        entries(&*self.api).await.iter().map(|entry| entry.kind).collect()
    }

    async fn stop(self) {
        self.saver.store.shutdown().await;
    }
}

#[tokio::test]
async fn an_idle_cluster_gets_no_new_snapshot() {
    let mut server = Server::start().await;
    server.put("/registry/nodes/n1", r#"{"status": 1}"#).await;
    assert!(server.round(true).await);
    let (first, writes) = (
        server.revisions("snapshots"),
        server.api.calls("update", &skiff_proto::resource::CONFIG_MAPS),
    );
    server.put("/registry/nodes/n1", r#"{"status": 2}"#).await;
    server.put("/registry/leases.coordination.k8s.io/kube-node-lease/n1", "renewed").await;
    server.put(status::STORE_KEY, "recorded").await;
    server.saver.state = State::load(server.dir.path()).expect("a restart keeps the state");
    assert!(server.round(true).await);
    assert_eq!(server.revisions("snapshots"), first);
    assert_eq!(server.api.calls("update", &skiff_proto::resource::CONFIG_MAPS), writes);

    for (key, value) in [
        ("/registry/nodes/n1", r#"{"spec": 1}"#),
        ("/registry/configmaps/a/b", ""),
        ("/skiff/revoked/a", ""),
    ] {
        server.put(key, value).await;
        assert!(server.round(true).await);
        let newest = server.saver.store.revision();
        assert!(matches!(server.revisions("snapshots")[..], [_, last] if last == newest), "{key}");
    }
    std::fs::remove_dir_all(server.dir.path().join("snapshots")).expect("removes");
    assert!(server.round(false).await);
    assert_eq!(server.kinds().await, [], "a snapshot that is gone is not reported");
    assert!(server.round(true).await);
    assert_eq!(server.revisions("snapshots").len(), 1);

    server.saver.state.time += 86_400;
    server.put(status::STORE_KEY, "recorded").await;
    assert!(server.round(true).await);
    assert_eq!(server.revisions("snapshots").len(), 2, "a snapshot from the future is replaced");
    server.stop().await;
}

#[tokio::test]
async fn a_failed_upload_is_reported_and_retried_without_a_new_snapshot() {
    let mut server = Server::start().await;
    let (passphrase, bucket) =
        (server.dir.path().join("passphrase"), server.dir.path().join("bucket"));
    let target = Target::Directory(bucket.clone());
    server.saver.settings.passphrase_file = Some(passphrase.clone());
    server.saver.settings.upload = Some((Box::new(move || Ok(target.clone())), 1));
    let mut is_due = true;
    assert!(!server.saver.round(&*server.api, &mut is_due).await && is_due);
    assert_eq!(server.kinds().await, [Kind::Failure]);

    std::fs::write(&passphrase, "secret").expect("writes");
    std::fs::write(&bucket, "not a directory").expect("writes");
    assert!(!server.saver.round(&*server.api, &mut is_due).await && !is_due);
    assert_eq!(server.kinds().await, [Kind::Failure, Kind::Scheduled]);
    let first = server.revisions("snapshots");

    server.put("/registry/configmaps/a/b", "").await;
    std::fs::remove_file(&bucket).expect("removes");
    assert!(server.round(false).await);
    assert_eq!((server.revisions("snapshots"), server.revisions("bucket")), (first.clone(), first));
    assert_eq!(server.kinds().await, [Kind::Scheduled]);
    assert!(server.round(true).await);
    assert_eq!(server.revisions("bucket"), [server.saver.store.revision()]);
    server.stop().await;
}

#[tokio::test]
async fn an_upgrade_gets_one_snapshot_which_the_schedule_leaves() {
    let mut server = Server::start().await;
    for _ in 0..2 {
        let settings = settings(server.dir.path(), &server.endpoint);
        save_before_upgrade(settings, server.saver.store.clone(), has_data(server.dir.path()))
            .await;
        server.put("/registry/configmaps/a/b", "").await;
    }
    let upgrade = server.revisions("snapshots");
    assert_eq!(upgrade.len(), 1);
    for _ in 0..3 {
        server.put("/registry/configmaps/a/b", "").await;
        assert!(server.round(true).await);
    }
    let all = server.revisions("snapshots");
    assert_eq!((all.len(), all[0]), (3, upgrade[0]));
    server.stop().await;
}

#[tokio::test]
async fn the_backups_of_another_cluster_or_a_former_server_are_not_reported() {
    let mut server = Server::start().await;
    let (own, target) = (server.saver.store.identity().cluster_id, Target::Directory("/a".into()));
    for (kind, node, cluster_id) in [
        (Kind::Manual, "n1", Some(own ^ 1)),
        (Kind::Failure, "removed", Some(own)),
        (Kind::Volumes, "agent", None),
    ] {
        let entry = Entry::new(kind, node, cluster_id, &target, "file");
        status::record(&*server.api, entry).await.expect("records");
    }
    assert!(server.round(false).await);
    assert_eq!(server.kinds().await, [Kind::Volumes]);
    server.stop().await;
}

#[test]
fn a_snapshot_that_would_fill_the_disk_is_not_started() {
    let dir = std::env::temp_dir().join("does/not/exist");
    assert!(matches!(check_space(&dir, u64::MAX / 2), Err(ScheduleError::NoSpace { .. })));
    assert_eq!(crate::target::required_bytes(1, 200), 11);
}

#[tokio::test]
async fn a_restart_does_not_postpone_the_deadline_of_a_missed_snapshot() {
    let server = Server::start().await;
    let api = &*server.api;
    let store = &*server.saver.store;
    let deadlines = || async {
        let found = parking_lot::Mutex::new(Vec::new());
        let copy = |data: &mut std::collections::BTreeMap<String, String>| {
            *found.lock() = data.iter().map(|(key, time)| format!("{key} {time}")).collect();
        };
        status::update_data(api, &copy).await.expect("reads");
        found.into_inner()
    };
    deadline::record(api, store, "removed", Task::Backup, Some(0)).await.expect("records");
    assert!(server.saver.record_deadline(api, 0, false).await);
    assert!(server.saver.record_deadline(api, 86_400, true).await);
    assert_eq!(deadlines().await, ["n1.overdue.snapshot 1970-01-01T01:00:00Z"]);
    assert_eq!(server.kinds().await, [], "a deadline is no backup");
    assert!(server.saver.record_deadline(api, 86_400, false).await);
    assert_eq!(deadlines().await, ["n1.overdue.snapshot 1970-01-02T01:00:00Z"]);
    deadline::record(api, store, "n1", Task::Snapshot, None).await.expect("removes");
    assert_eq!(deadlines().await, [""; 0]);
    server.stop().await;
}
