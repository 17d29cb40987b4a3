//! The store of a server: its own, which may grow to several members, or an etcd cluster elsewhere.

use std::sync::Arc;

use skiff_kit::graph::Graph;
use skiff_kit::tls::{ClientAuth, Live, live_server_config};
use skiff_store::remote::Remote;
use skiff_store::{InitialState, PeerTls, Store};

use super::members::{Members, peer_url};
use super::{Wiring, others};
use crate::config::{Datastore, ServerConfig};
use crate::port;

/// What a server brings that has joined others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Seat {
    pub cluster_id: u64,
    pub member_id: u64,
}

/// By which the store shows itself.
pub struct Identities {
    /// To clients on this machine.
    pub clients: Arc<Live>,
    /// To the other servers' stores.
    pub peers: PeerTls,
}

pub(super) fn add_store(graph: &mut Graph, wiring: Wiring, shows: Identities, seat: Option<Seat>) {
    let Wiring { config, shared, .. } = wiring;
    graph.add("store", &[], move |part| async move {
        let Identities { clients, peers } = shows;
        let trust = peers.trust.clone();
        let store = Store::open(settings(&config, peers.clone(), seat)).await?;
        let several = seat.is_some() || store.members().len() > 1;
        let members = Members::new(store.clone(), config.clone(), peers, &part.shutdown);
        // Those that were left behind hear what has become of them.
        if several || store.identity().left_others {
            members.listen().await?;
        }
        let listener = port::take(&config, config.store_client, "--store-listen-port").await?;
        let tls = live_server_config(clients, trust, ClientAuth::Required)?;
        shared.store.set(store.clone()).ok();
        shared.members.set(members.clone()).ok();
        let ready = part.ready();
        let led = async {
            if several {
                // Who leads does not find a server that has moved, until that one has told where it is.
                let told = async {
                    members.keep_address().await;
                    std::future::pending::<()>().await;
                };
                tokio::select! {
                    led = others::until_led(&store) => led?,
                    () = told => {}
                }
            }
            ready();
            let known = async {
                members.keep_name().await;
                members.keep_address().await;
                std::future::pending::<anyhow::Result<()>>().await
            };
            // Also one that is not needed for a majority has something to say.
            tokio::try_join!(others::look(&store), known).map(drop)
        };
        let serving =
            skiff_store::etcd::serve(store.clone(), listener, Some(Arc::new(tls)), part.shutdown);
        let served = tokio::select! {
            served = serving => served.map_err(anyhow::Error::from),
            () = store.removed() => Err(anyhow::anyhow!(
                "this server has been removed from the cluster: to rejoin, move store and tls out of the data \
                 directory and start it with --server and a token"
            )),
            led = led => led,
        };
        drop(members);
        store.shutdown().await;
        served
    });
}

fn settings(config: &ServerConfig, tls: PeerTls, seat: Option<Seat>) -> skiff_store::Config {
    let mut settings = skiff_store::Config {
        // The API server reads from its own caches, and these would stay when a load is over.
        recent_bytes: 256 << 10,
        log_cache_bytes: 256 << 10,
        // A segment is read whole to be cleaned. Those of a large store are larger by themselves.
        engine_segment_bytes: 1 << 20,
        engine: config.store_engine,
        peer_urls: vec![peer_url(config)],
        peer_tls: Some(tls),
        force_new_cluster: config.force_new_cluster,
        ..skiff_store::Config::new(&config.node_name, config.data_dir.join("store"))
    };
    if let Some(Seat { cluster_id, member_id }) = seat {
        settings.initial_state = InitialState::Existing;
        (settings.cluster_id, settings.member_id) = (Some(cluster_id), Some(member_id));
    }
    settings
}

/// An etcd cluster in the embedded store's place. It has its own clients and certificates,
/// so no etcd face is served here.
pub fn add_datastore(graph: &mut Graph, wiring: Wiring, datastore: Datastore) {
    let Wiring { config, shared, .. } = wiring;
    graph.add("store", &[], move |part| async move {
        let endpoints = datastore.endpoints.join(",");
        if config.data_dir.join("store").exists() {
            tracing::warn!(
                endpoints,
                "--datastore-endpoint is set; ignoring the existing data of the embedded store"
            );
        }
        shared.store.set(Remote::connect(datastore.options()?).await?).ok();
        tracing::info!(endpoints, "using an external datastore");
        part.ready()();
        part.shutdown.cancelled().await;
        Ok(())
    });
}
