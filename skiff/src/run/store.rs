//! `skiff store`: the store alone, as its own process, with etcd's flag names.

use std::path::PathBuf;
use std::sync::Arc;

use skiff_cluster::port::bind;
use skiff_kit::pki::Identity;
use skiff_kit::tls::{ClientAuth, Live, Trust, live_server_config};
use skiff_store::flags::{Settings, StoreArgs, Tls};
use skiff_store::kv::{KeyRange, Kv, RangeRequest};
use skiff_store::{IdentityFiles, Store};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::witness;

pub async fn run(args: StoreArgs, ports: skiff_store::Ports) -> anyhow::Result<()> {
    skiff_kit::telemetry::init(args.log_filter());
    for warning in args.foreign.warnings() {
        tracing::warn!("{warning}");
    }
    skiff_host::disk::Disks::of(&args.data_dir).check(&args.data_dir)?;
    skiff_store::Store::check_format(&args.data_dir)?;
    skiff_cluster::privacy::protect_data_dir(&args.data_dir);
    if !args.server.is_empty() {
        return witness::run(&args).await;
    }
    let Settings { config, clients, peers, metrics, client_tls } = args.settings()?;
    let _expiring = super::expiry::of_store(&args);
    let client_tls = client_tls.as_ref().map(|tls| rustls_config(tls, &args)).transpose()?;
    if let Some(tls) = &config.peer_tls {
        follow_files(&args.peer_cert_file, &args.peer_key_file, &tls.identity);
    }
    let mut client_listeners = Vec::new();
    for listen in clients {
        let listener = bind(listen.address, "--listen-client-urls").await?;
        client_listeners.push((listener, client_tls.clone().filter(|_| listen.secure)));
    }
    let mut metrics_listeners = Vec::new();
    for listen in metrics {
        let listener = bind(listen.address, "--listen-metrics-urls").await?;
        metrics_listeners.push((listener, client_tls.clone().filter(|_| listen.secure)));
    }
    let mut peer_listeners = Vec::new();
    for listen in peers {
        let listener = bind(listen.address, "--listen-peer-urls").await?;
        peer_listeners.push((listener, config.peer_tls.clone().filter(|_| listen.secure)));
    }
    let store = Store::open_on(config, ports).await?;
    let shutdown = CancellationToken::new();
    skiff_kit::spawn(super::signals::stop_on_signal(shutdown.clone(), "stopping"));
    let mut serving = JoinSet::new();
    for (listener, tls) in peer_listeners {
        let (store, shutdown) = (store.clone(), shutdown.clone());
        serving.spawn(async move {
            skiff_store::serve_peers(&store, listener, tls, shutdown)
                .await
                .map_err(anyhow::Error::from)
        });
    }
    for (listener, tls) in client_listeners {
        let served = skiff_store::etcd::serve(store.clone(), listener, tls, shutdown.clone());
        serving.spawn(async move { served.await.map_err(anyhow::Error::from) });
    }
    for (listener, tls) in metrics_listeners {
        let (store, shutdown) = (store.clone(), shutdown.clone());
        let served = skiff_store::etcd::serve_metrics(store, listener, tls, shutdown);
        serving.spawn(async move { served.await.map_err(anyhow::Error::from) });
    }
    crate::systemd::started();
    skiff_kit::spawn(crate::systemd::keep_telling(answers(&store)));
    let removed = tokio::select! {
        () = store.removed() => true,
        result = all(&mut serving) => {
            result?;
            false
        }
    };
    shutdown.cancel();
    all(&mut serving).await?;
    store.shutdown().await;
    anyhow::ensure!(
        !removed,
        "this member has been removed from the cluster: to join again, add it as a new member \
         and start it with an empty --data-dir"
    );
    Ok(())
}

/// A read through Raft. That there is no leader is an answer, too.
pub(super) fn answers(store: &Arc<Store>) -> crate::systemd::Alive {
    let store = Arc::downgrade(store);
    Box::new(move || {
        let store = store.upgrade();
        Box::pin(async move {
            if let Some(store) = store {
                let _ = store.range(RangeRequest::new(KeyRange::One("health".into()))).await;
            }
        })
    })
}

async fn all(serving: &mut JoinSet<anyhow::Result<()>>) -> anyhow::Result<()> {
    while let Some(served) = serving.join_next().await {
        served??;
    }
    Ok(())
}

fn rustls_config(tls: &Tls, args: &StoreArgs) -> anyhow::Result<Arc<rustls::ServerConfig>> {
    let identity = Identity { cert_pem: tls.cert_pem.clone(), key_pem: tls.key_pem.clone() };
    let identity = Live::new(&identity)?;
    follow_files(&args.cert_file, &args.key_file, &identity);
    Ok(Arc::new(live_server_config(identity, Trust::new(&tls.ca_pem)?, ClientAuth::Required)?))
}

fn follow_files(certificate: &Option<PathBuf>, key: &Option<PathBuf>, identity: &Arc<Live>) {
    if let Some((certificate, key)) = certificate.clone().zip(key.clone()) {
        skiff_kit::spawn(IdentityFiles { certificate, key }.follow(identity.clone()));
    }
}
