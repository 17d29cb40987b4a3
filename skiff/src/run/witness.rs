//! `skiff store --witness --server URL --token T`: the third vote for two servers.

use std::net::SocketAddr;

use anyhow::Context;
use skiff_cluster::port::bind;
use skiff_cluster::witness::{Witness, WitnessSettings};
use skiff_store::flags::StoreArgs;
use skiff_store::serve_peers;
use tokio_util::sync::CancellationToken;

use super::store::answers;
use crate::config::groups::JoinArgs;

pub async fn run(args: &StoreArgs) -> anyhow::Result<()> {
    let settings = WitnessSettings {
        data_dir: args.data_dir.clone(),
        name: args.name.clone(),
        servers: args.server.clone(),
        token: JoinArgs { token: args.token.clone(), token_file: args.token_file.clone() }
            .token()?,
        peer_url: args.initial_advertise_peer_urls.first().cloned(),
    };
    let mut witness = Witness::load_or_join(settings).await?;
    let address = witness.peer_address()?;
    let peers = bind(address, "--initial-advertise-peer-urls").await?;
    let clients = args.listen_client_urls.first().context("--listen-client-urls is empty")?;
    let clients: SocketAddr = clients.trim_start_matches("http://").parse().with_context(|| {
        format!(
            "--listen-client-urls {clients}: a witness needs a URL of the form http://ADDRESS:PORT"
        )
    })?;
    let clients = bind(clients, "--listen-client-urls").await?;
    let store = witness.open_store().await?;
    let shutdown = CancellationToken::new();
    skiff_kit::spawn(super::signals::stop_on_signal(shutdown.clone(), "stopping"));
    tracing::info!(
        witness = witness.name(),
        peers = format!("https://{address}"),
        "witness started"
    );
    crate::systemd::started();
    skiff_kit::spawn(crate::systemd::keep_telling(answers(&store)));
    let health = skiff_store::etcd::serve(store.clone(), clients, None, shutdown.clone());
    let ended = tokio::select! {
        served = serve_peers(&store, peers, Some(witness.peer_tls()), shutdown.clone()) => {
            served.map_err(anyhow::Error::from)
        }
        served = health => served.map_err(anyhow::Error::from),
        error = witness.run(&store) => Err(error),
    };
    shutdown.cancel();
    store.shutdown().await;
    ended
}
