//! `skiff store --witness --server URL --token T`: the third vote for two servers. It has a place among the members of
//! their store and certificates of its own, but none of the cluster's keys.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use serde::{Deserialize, Serialize};
use skiff_apiserver::join::WITNESS;
use skiff_client::dial::Dialer;
use skiff_client::grpc::{Channel, channel};
use skiff_kit::backoff::Backoff;
use skiff_kit::pki::signing::{Key, key_hash};
use skiff_kit::pki::{Identity, Request, renew_at, write_private};
use skiff_kit::tls::{Live, Trust};
use skiff_proto::Status;
use skiff_proto::grpc::join::ServerRequest;
use skiff_proto::grpc::join::join_client::JoinClient;
use skiff_store::{Config, InitialState, PeerTls, Store, serve_peers};
use tokio_util::sync::CancellationToken;

use super::{StoreArgs, answers};
use crate::agent::join::{Failure, refused, retried, trusted};
use crate::agent::renew::{self, others_trusted};
use crate::agent::towards;
use crate::port::bind;
use crate::token::Token;

const PEER_PORT: u16 = 2380;
const SEAT: &str = "seat.json";

/// In `<data-dir>/tls`, written last.
#[derive(Debug, Serialize, Deserialize)]
struct Seat {
    name: String,
    peer_url: String,
    cluster_id: u64,
    member_id: u64,
    /// Certificates, by the names that the servers give them.
    files: HashMap<String, String>,
}

/// What this process shows, and whom it believes.
struct Shown {
    to_api: Arc<Live>,
    api: Arc<Trust>,
    peers: PeerTls,
}

pub async fn run(args: &StoreArgs) -> anyhow::Result<()> {
    let dir = args.data_dir.join("tls");
    let key = Key::load_or_create(&dir.join("witness.key"))?;
    let seat = match std::fs::read(dir.join(SEAT)) {
        Ok(text) => serde_json::from_slice(&text)
            .context("parse the witness's membership file tls/seat.json")?,
        Err(_) => join(args, &dir, &key).await?,
    };
    let shown = Shown::new(&seat, &key)?;
    let address: SocketAddr = seat.peer_url.trim_start_matches("https://").parse()?;
    let config = Config {
        witness: true,
        initial_state: InitialState::Existing,
        cluster_id: Some(seat.cluster_id),
        member_id: Some(seat.member_id),
        peer_urls: vec![seat.peer_url.clone()],
        peer_tls: Some(shown.peers.clone()),
        ..Config::new(&seat.name, args.data_dir.join("store"))
    };
    let peers = bind(address, "--initial-advertise-peer-urls").await?;
    let clients = args.listen_client_urls.first().context("--listen-client-urls is empty")?;
    let clients: SocketAddr = clients.trim_start_matches("http://").parse().with_context(|| {
        format!(
            "--listen-client-urls {clients}: a witness needs a URL of the form http://ADDRESS:PORT"
        )
    })?;
    let clients = bind(clients, "--listen-client-urls").await?;
    let store = Store::open(config).await?;
    let shutdown = CancellationToken::new();
    skiff_kit::spawn(crate::server::stop_on_signal(shutdown.clone(), "stopping"));
    tracing::info!(witness = seat.name, peers = seat.peer_url, "witness started");
    crate::server::started();
    skiff_kit::spawn(crate::systemd::keep_telling(answers(&store)));
    let health = skiff_store::etcd::serve(store.clone(), clients, None, shutdown.clone());
    let ended = tokio::select! {
        served = serve_peers(&store, peers, Some(shown.peers.clone()), shutdown.clone()) => {
            served.map_err(anyhow::Error::from)
        }
        served = health => served.map_err(anyhow::Error::from),
        () = store.removed() => Err(anyhow::anyhow!(
            "this witness has been removed from the cluster: to join again, start it with a token and an empty --data-dir"
        )),
        ended = keep_fresh(&args.server, &dir, seat, &key, &shown) => ended,
    };
    shutdown.cancel();
    store.shutdown().await;
    ended
}

async fn join(args: &StoreArgs, dir: &Path, key: &Key) -> anyhow::Result<Seat> {
    let token: Token = args
        .token
        .as_deref()
        .context("a witness token is required to join: run `skiff token create --role witness` on a server")?
        .parse()?;
    let advertised = args.initial_advertise_peer_urls.first().cloned();
    let peer_url = match advertised {
        Some(url) => url,
        None => {
            let address = towards(&args.server).context("no route to the host in --server")?;
            format!("https://{}", SocketAddr::new(address, PEER_PORT))
        }
    };
    let request = ServerRequest {
        token: token.bootstrap(),
        name: args.name.clone(),
        peer_url: peer_url.clone(),
        machine: key.ask(&Request { common_name: args.name.clone(), ..Request::default() })?.into(),
    };
    let servers = args.server.join(",");
    let answer = retried(|| async {
        let dialer = trusted(&servers, &token.ca_hash, None).await?;
        let answer = JoinClient::new(channel(dialer)).server(request.clone()).await;
        let answer = answer.map_err(|status| refused(status.into()))?.into_inner();
        if answer.files.keys().any(|file| file.ends_with(".key")) {
            let why = "this is a server token, but a witness must not receive the cluster's keys: run `skiff token create \
                 --role witness`";
            return Err(Failure::Final(anyhow::anyhow!(why)));
        }
        Ok(answer)
    })
    .await?;
    let seat = Seat {
        name: args.name.clone(),
        peer_url,
        cluster_id: answer.cluster_id,
        member_id: answer.member_id,
        files: answer.files,
    };
    seat.keep(dir)?;
    Ok(seat)
}

impl Seat {
    fn keep(&self, dir: &Path) -> anyhow::Result<()> {
        let path: PathBuf = dir.join(SEAT);
        Ok(write_private(&path, serde_json::to_string_pretty(self)?.as_bytes())?)
    }

    fn file(&self, name: &str) -> anyhow::Result<&str> {
        self.files
            .get(name)
            .map(String::as_str)
            .with_context(|| format!("the witness's membership file has no {name}"))
    }

    fn identity(&self, name: &str, key: &Key) -> anyhow::Result<Identity> {
        Ok(Identity { cert_pem: self.file(name)?.to_owned(), key_pem: key.pem.clone() })
    }
}

impl Shown {
    fn new(seat: &Seat, key: &Key) -> anyhow::Result<Self> {
        Ok(Self {
            to_api: Live::new(&seat.identity("client.crt", key)?)?,
            api: Trust::new(seat.file("ca.crt")?)?,
            peers: PeerTls::new(seat.file("store-ca.crt")?, &seat.identity("peer.crt", key)?)?,
        })
    }

    fn replace(&self, seat: &Seat, key: &Key) -> anyhow::Result<()> {
        self.peers.trust.replace(seat.file("store-ca.crt")?)?;
        self.peers.identity.replace(&seat.identity("peer.crt", key)?)?;
        self.to_api.replace(&seat.identity("client.crt", key)?)?;
        Ok(self.api.replace(seat.file("ca.crt")?)?)
    }
}

/// New certificates after two thirds of the old ones' life, and when the cluster has another authority.
async fn keep_fresh(
    servers: &[String],
    dir: &Path,
    mut seat: Seat,
    key: &Key,
    shown: &Shown,
) -> anyhow::Result<()> {
    let tls = renew::Shown::client(&shown.api, &shown.to_api)?;
    let dialer = Dialer::new(&servers.join(","), tls, "").map_err(anyhow::Error::msg)?;
    let api = channel(dialer);
    let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(600));
    loop {
        let due = renew_at(seat.file("client.crt")?)?.min(renew_at(seat.file("peer.crt")?)?);
        tokio::select! {
            () = renew::due(due) => {}
            _ = others_trusted(&api, seat.file("ca.crt")?) => {}
        }
        match renewed(&api, &seat, key).await {
            Ok(files) => {
                seat.files = files;
                shown.replace(&seat, key)?;
                seat.keep(dir)?;
                let authority = key_hash(seat.file("ca.crt")?)?;
                tracing::info!(ca = authority, "renewed this witness's certificates");
                backoff.reset();
            }
            Err(error) => {
                let wait = backoff.next();
                tracing::warn!(?wait, "cannot renew certificates, retrying: {error:#}");
                tokio::time::sleep(wait).await;
            }
        }
    }
}

async fn renewed(api: &Channel, seat: &Seat, key: &Key) -> anyhow::Result<HashMap<String, String>> {
    let user = Request { common_name: format!("{WITNESS}{}", seat.name), ..Request::default() };
    let request = ServerRequest {
        token: String::new(),
        name: seat.name.clone(),
        peer_url: seat.peer_url.clone(),
        machine: key.ask(&user)?.into(),
    };
    let answer = JoinClient::new(api.clone()).server(request).await.map_err(Status::from)?;
    Ok(answer.into_inner().files)
}
