//! The store of a server: its own, which may grow to several members, or an etcd cluster elsewhere.

use std::sync::Arc;

use anyhow::Context;
use skiff_backup::schedule;
use skiff_backup::volumes::rename::finish_restore;
use skiff_cluster::certificates::LiveCertificates;
use skiff_cluster::epoch::Signer;
use skiff_cluster::members::{BindPeerPort, Members};
use skiff_cluster::settings::ServerSettings;
use skiff_cluster::startup::plan::Stop;
use skiff_cluster::startup::{Startup, WaitingApi};
use skiff_cluster::{datastore, port};
use skiff_kit::graph::Context as Part;
use skiff_kit::tls::{ClientAuth, live_server_config};
use skiff_store::kv::Kv;
use skiff_store::remote::Remote;
use skiff_store::{PeerTls, Store};
use tokio::sync::watch;

use super::access::{Access, Component, component};
use crate::config::Datastore;
use crate::config::control_plane::Embedded;

/// What the store provides to other components.
#[derive(Clone)]
pub struct Storage {
    pub kv: Arc<dyn Kv>,
    /// `None` with an external etcd.
    pub members: Option<Arc<Members>>,
}

impl Storage {
    pub fn embedded(&self) -> Option<Arc<Store>> {
        self.members.as_ref().map(|members| members.store())
    }
}

pub fn embedded(
    config: Arc<Embedded>,
    certificates: LiveCertificates,
    tokens_key_pem: &str,
    startup: Startup,
) -> Component<(), Storage> {
    let signer = Signer::new(tokens_key_pem);
    component(|(), part| async move {
        let ServerSettings { data_dir, node_name, .. } = &*config.settings;
        let peers = certificates.store_peers.clone();
        let mut settings = settings(&config, peers.clone());
        startup.configure(&mut settings)?;
        let had_data = schedule::has_data(data_dir);
        let store = match Store::open(settings).await {
            Err(skiff_store::OpenError::Removed { .. }) => return Err(Stop::Removed.into()),
            opened => opened?,
        };
        let tls = live_server_config(
            certificates.store_server,
            peers.trust.clone(),
            ClientAuth::Required,
        )?;
        let bind = bind_peer_port(config.clone());
        let members = Members::new(
            store.clone(),
            config.settings.clone(),
            peers,
            bind,
            signer,
            &part.shutdown,
        );
        // Former members learn from this port that they were left behind.
        if startup.admission().is_some() || members.count() > 1 || store.identity().left_others {
            members.listen().await?;
        }
        let listener = port::take(&config.dirs, config.client, "--store-listen-port").await?;
        let api_tls =
            live_server_config(certificates.apiserver, certificates.cluster, ClientAuth::Optional)?;
        let waiting_api = WaitingApi { address: config.api, tls: Arc::new(api_tls) };
        let (quorum, has_quorum) = tokio::sync::oneshot::channel();
        let on_quorum = Box::new(move || quorum.send(()).unwrap_or_default());
        let supervised = startup.supervise(&members, waiting_api, on_quorum);
        let ready = part.ready_with(Storage { kv: store.clone(), members: Some(members.clone()) });
        // No other component starts before this snapshot is complete.
        let started = async {
            if has_quorum.await.is_ok() {
                skiff_backup::identity::refresh(&store, data_dir).await;
                if let Some(settings) = config.snapshots() {
                    schedule::save_before_upgrade(settings, store.clone(), had_data).await;
                }
                finish_restore(&*store, data_dir, node_name).await?;
                ready();
            }
            std::future::pending::<anyhow::Result<()>>().await
        };
        let serving =
            skiff_store::etcd::serve(store.clone(), listener, Some(Arc::new(tls)), part.shutdown);
        let served = tokio::select! {
            served = serving => served.map_err(anyhow::Error::from),
            () = store.removed() => Err(Stop::Removed.into()),
            error = supervised => Err(error),
            failed = started => failed,
        };
        drop(members);
        store.shutdown().await;
        served
    })
}

fn bind_peer_port(config: Arc<Embedded>) -> BindPeerPort {
    Box::new(move || {
        let config = config.clone();
        Box::pin(async move { port::take(&config.dirs, config.peer, "--store-peer-port").await })
    })
}

fn settings(config: &Embedded, tls: PeerTls) -> skiff_store::Config {
    skiff_store::Config {
        // The API server reads from its own caches, and these would stay when a load is over.
        recent_bytes: 256 << 10,
        log_cache_bytes: 256 << 10,
        // A segment is read whole to be cleaned. Those of a large store are larger by themselves.
        engine_segment_bytes: 1 << 20,
        engine: config.engine,
        peer_urls: vec![config.settings.peer_url()],
        peer_tls: Some(tls),
        ..skiff_store::Config::new(&config.settings.node_name, config.dirs.data_dir.join("store"))
    }
    .scaled_to_disk()
}

/// An etcd cluster in the embedded store's place. It has its own clients and certificates,
/// so no etcd face is served here.
pub fn external(
    datastore: Datastore,
    settings: Arc<ServerSettings>,
    startup: Startup,
) -> Component<(), Storage> {
    component(|(), part| async move {
        let endpoints = datastore.endpoints.join(",");
        if settings.data_dir.join("store").exists() {
            tracing::warn!(
                endpoints,
                "--datastore-endpoint is set; ignoring the existing data of the embedded store"
            );
        }
        let kv = Remote::connect(datastore.options()?).await?;
        let check = async {
            let contents = datastore::check(&*kv).await?;
            startup.check_datastore(&settings, &*kv).await?;
            if contents == datastore::Contents::Empty {
                datastore::claim(&*kv).await;
            }
            anyhow::Ok(())
        };
        let checked = part.shutdown.run_until_cancelled(check).await;
        let Some(()) = checked.transpose()? else { return Ok(()) };
        tracing::info!(endpoints, "using an external datastore");
        part.ready_with(Storage { kv: kv.clone(), members: None })();
        let reverted = part.shutdown.run_until_cancelled(datastore::reverted(&*kv)).await;
        reverted.map_or(Ok(()), |reverted| Err(reverted.into()))
    })
}

/// The snapshots and backups that a server makes by itself.
pub fn snapshots(
    config: Arc<Embedded>,
    problem: watch::Sender<Option<String>>,
) -> Component<(Storage, Access)> {
    component(|(storage, api): (Storage, Access), part: Part| async move {
        let store = storage.embedded().context("snapshots need the embedded store")?;
        part.ready()();
        let backups = config.backups();
        let node = (config.settings.node_name.clone(), backups.is_some());
        let data_dir = config.settings.data_dir.clone();
        let snapshots = schedule::run(
            config.snapshots(),
            node,
            data_dir,
            store.clone(),
            api.as_admin(),
            problem,
        );
        let backups =
            backups.map(|settings| schedule::backups::run(settings, store, api.as_admin()));
        let running = futures_util::future::join_all([snapshots].into_iter().chain(backups));
        part.shutdown.run_until_cancelled(running).await;
        Ok(())
    })
}
