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
use skiff_client::grpc::Channel;
use skiff_kit::backoff::Backoff;
use skiff_kit::pki::signing::{Key, key_hash};
use skiff_kit::pki::{Identity, Request, write_private};
use skiff_kit::tls::{Live, Trust};
use skiff_proto::Status;
use skiff_proto::grpc::join::ServerRequest;
use skiff_proto::grpc::join::join_client::JoinClient;
use skiff_store::{Config, InitialState, PeerTls, Store};

use crate::expired::{Rejected, Renewal, is_current};
use crate::join::{Failure, failed, refused, retried, towards, trusted, trusted_ca};
use crate::node::renew::{self, others_trusted};
use crate::record::keys_marker;
use crate::token::Token;

const PEER_PORT: u16 = 2380;
const SEAT: &str = "seat.json";
const KEY: &str = "witness.key";
const REJOIN: &str =
    "Start it with --token and a new token from `skiff token create --role witness`";

#[derive(Debug, thiserror::Error)]
#[error("{0}: to join again, start it with a token and an empty --data-dir")]
pub struct Excluded(&'static str);

pub struct WitnessSettings {
    pub data_dir: PathBuf,
    pub name: String,
    pub servers: Vec<String>,
    pub token: Option<String>,
    pub peer_url: Option<String>,
}

/// In `<data-dir>/tls`, written last.
#[derive(Debug, Serialize, Deserialize)]
struct Seat {
    name: String,
    peer_url: String,
    cluster_id: u64,
    member_id: u64,
    #[serde(default)]
    epoch: u64,
    #[serde(default)]
    epoch_proof: Vec<u8>,
    /// True until its store has been created.
    #[serde(default)]
    is_new: bool,
    /// Certificates, by the names that the servers give them.
    files: HashMap<String, String>,
}

/// What this process shows, and whom it believes.
struct Shown {
    to_api: Arc<Live>,
    api: Arc<Trust>,
    peers: PeerTls,
}

/// A witness that has a place in a cluster.
pub struct Witness {
    servers: Vec<String>,
    data_dir: PathBuf,
    seat: Seat,
    key: Key,
    shown: Shown,
}

impl Witness {
    /// Loads the membership. If there is none, or it is unusable, joins with the token.
    pub async fn load_or_join(settings: WitnessSettings) -> anyhow::Result<Self> {
        let (dir, store) = (settings.data_dir.join("tls"), settings.data_dir.join("store"));
        // Joining empties the store.
        anyhow::ensure!(
            !dir.join("cluster-ca.key").exists() && !keys_marker(&settings.data_dir).exists(),
            "{} is the data directory of a server, so nothing was changed: give the witness its own --data-dir",
            settings.data_dir.display()
        );
        let mut stored = load(&dir, &store);
        if let Ok(Some(seat)) = &mut stored
            && let Err(error) = renew_if_expired(&settings.servers, &dir, seat).await
        {
            stored = Err(error);
        }
        let stored = match stored {
            Err(fault) if settings.token.is_none() => anyhow::bail!("{fault:#}. {REJOIN}"),
            stored => {
                stored.inspect_err(|fault| tracing::warn!("{fault:#}; rejoining with the token"))
            }
        };
        let key = Key::load_or_create(&dir.join(KEY)).with_context(|| {
            format!(
                "remove this witness with `skiff member remove`, and delete {}",
                settings.data_dir.display()
            )
        })?;
        let seat = match stored {
            Ok(Some(seat)) => seat,
            Ok(None) | Err(_) => {
                let seat = join(&settings, &key).await?;
                // The servers have a quorum, and have replaced the member that this log belongs to.
                if store.exists() {
                    for entry in std::fs::read_dir(&store)? {
                        let path = entry?.path();
                        let removed = skiff_host::tree::remove(&path);
                        removed.with_context(|| format!("remove {}", path.display()))?;
                    }
                }
                seat.keep(&dir)?;
                seat
            }
        };
        let shown = Shown::new(&seat, &key)?;
        Ok(Self { servers: settings.servers, data_dir: settings.data_dir, seat, key, shown })
    }

    pub fn name(&self) -> &str {
        &self.seat.name
    }

    pub fn peer_address(&self) -> anyhow::Result<SocketAddr> {
        Ok(self.seat.peer_url.trim_start_matches("https://").parse()?)
    }

    pub fn peer_tls(&self) -> PeerTls {
        self.shown.peers.clone()
    }

    pub async fn open_store(&mut self) -> anyhow::Result<Arc<Store>> {
        let seat = &mut self.seat;
        let config = Config {
            witness: true,
            initial_state: InitialState::Existing,
            cluster_id: Some(seat.cluster_id),
            member_id: Some(seat.member_id),
            epoch: seat.epoch,
            peer_urls: vec![seat.peer_url.clone()],
            peer_tls: Some(self.shown.peers.clone()),
            ..Config::new(&seat.name, self.data_dir.join("store"))
        };
        let store = Store::open(config).await?;
        store.set_epoch_proof(seat.epoch_proof.clone().into());
        if std::mem::take(&mut seat.is_new) {
            seat.keep(&self.data_dir.join("tls"))?;
        }
        Ok(store)
    }

    /// Renews the certificates, and returns when this witness must stop.
    pub async fn run(self, store: &Store) -> anyhow::Error {
        let dir = self.data_dir.join("tls");
        tokio::select! {
            Err(error) = keep_fresh(&self.servers, &dir, self.seat, &self.key, &self.shown) => error,
            () = store.removed() => Excluded("this witness has been removed from the cluster").into(),
            () = superseded(store) => Excluded("a restore or a recovery has replaced this witness's cluster").into(),
        }
    }
}

/// `None` before the first join. An error says why the stored membership cannot be used.
fn load(dir: &Path, store: &Path) -> anyhow::Result<Option<Seat>> {
    let (path, member) = (dir.join(SEAT), store.join("member"));
    if !path.exists() && !member.exists() {
        return Ok(None);
    }
    let read = || anyhow::Ok(serde_json::from_slice::<Seat>(&std::fs::read(&path)?)?);
    let seat = read().with_context(|| format!("{} is missing or damaged", path.display()))?;
    let key = dir.join(KEY);
    anyhow::ensure!(
        key.exists(),
        "{} is missing: remove this witness with `skiff member remove`",
        key.display()
    );
    Shown::new(&seat, &Key::load_or_create(&key)?).with_context(|| {
        format!(
            "{} is not this witness's key: remove the witness with `skiff member remove`",
            key.display()
        )
    })?;
    // Without its log, it must not vote as the member that it was.
    anyhow::ensure!(seat.is_new || member.exists(), "{} is missing", member.display());
    Ok(Some(seat))
}

/// Waits for a server with a quorum. Until then, no other member would accept this one.
async fn renew_if_expired(servers: &[String], dir: &Path, seat: &mut Seat) -> anyhow::Result<()> {
    if seat.is_current()? {
        return Ok(());
    }
    let key = Key::load_or_create(&dir.join(KEY))?;
    seat.files = retried(|| renew_expired(servers, dir, seat, &key)).await?;
    seat.keep(dir)
}

async fn renew_expired(
    servers: &[String],
    dir: &Path,
    seat: &Seat,
    key: &Key,
) -> Result<HashMap<String, String>, Failure> {
    let renewal = Renewal {
        servers: &servers.join(","),
        ca_hash: &key_hash(seat.file("ca.crt").map_err(failed)?).map_err(failed)?,
        identity: &seat.identity("client.crt", key).map_err(failed)?,
        reset: dir.join(SEAT).display().to_string(),
    };
    let request = seat.renewal(key).map_err(failed)?;
    let call = |mut client: JoinClient<Channel>, expired| async move {
        client.server(ServerRequest { expired: Some(expired), ..request }).await
    };
    let response = renewal.attempt(skiff_client::grpc::channel, call).await?;
    tracing::info!("renewed this witness's expired certificates");
    Ok(response.files)
}

/// Returns when a member of a newer cluster responds at the address of one of this cluster's.
async fn superseded(store: &Store) {
    loop {
        store.met_other_cluster().await;
        let mut responses = store.ask_members().await.into_iter().filter_map(|(_, said)| said.ok());
        let own = store.identity();
        if responses.any(|said| said.cluster_id != own.cluster_id && said.epoch > own.epoch) {
            return;
        }
        tokio::time::sleep(Duration::from_secs(10)).await;
    }
}

async fn join(args: &WitnessSettings, key: &Key) -> anyhow::Result<Seat> {
    let token: Token = args
        .token
        .as_deref()
        .context("a witness token is required to join: run `skiff token create --role witness` on a server")?
        .parse()?;
    let peer_url = match args.peer_url.clone() {
        Some(url) => url,
        None => {
            let address = towards(&args.servers).context("no route to the host in --server")?;
            format!("https://{}", SocketAddr::new(address, PEER_PORT))
        }
    };
    let request = ServerRequest {
        token: token.bootstrap(),
        name: args.name.clone(),
        peer_url: peer_url.clone(),
        machine: key.ask(&Request { common_name: args.name.clone(), ..Request::default() })?.into(),
        // A user's own secret serves all roles. Other server tokens are rejected below.
        witness: token.ca_hash.is_none(),
        expired: None,
    };
    let servers = args.servers.join(",");
    let answer = retried(|| async {
        let dialer = trusted(&servers, &trusted_ca(&servers, &token).await?, None).await?;
        let answer = JoinClient::new(skiff_client::grpc::channel(dialer)).server(request.clone()).await;
        let answer = answer.map_err(|status| refused(status.into()))?.into_inner();
        if answer.files.keys().any(|file| file.ends_with(".key")) {
            let why = "this is a server token, but a witness must not receive the cluster's keys: run `skiff token create \
                 --role witness`";
            return Err(Failure::Final(anyhow::anyhow!(why)));
        }
        Ok(answer)
    })
    .await?;
    let epoch = answer.epoch.unwrap_or_default();
    Ok(Seat {
        name: args.name.clone(),
        peer_url,
        cluster_id: answer.cluster_id,
        member_id: answer.member_id,
        epoch: epoch.number,
        epoch_proof: epoch.proof.into(),
        is_new: true,
        files: answer.files,
    })
}

impl Seat {
    fn is_current(&self) -> anyhow::Result<bool> {
        Ok(is_current(self.file("client.crt")?) && is_current(self.file("peer.crt")?))
    }

    fn renewal(&self, key: &Key) -> anyhow::Result<ServerRequest> {
        let user = Request { common_name: format!("{WITNESS}{}", self.name), ..Request::default() };
        Ok(ServerRequest {
            name: self.name.clone(),
            peer_url: self.peer_url.clone(),
            machine: key.ask(&user)?.into(),
            witness: true,
            ..ServerRequest::default()
        })
    }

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
    let tls = renew::NodeCertificates::client(&shown.api, &shown.to_api)?;
    let dialer = Dialer::new(&servers.join(","), tls, "").map_err(anyhow::Error::msg)?;
    let api = skiff_client::grpc::channel(dialer);
    let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
    loop {
        tokio::select! {
            () = renew::due(seat.file("client.crt")?) => {}
            _ = others_trusted(&api, seat.file("ca.crt")?) => {}
        }
        let outcome = if seat.is_current()? {
            renewed(&api, &seat, key).await
        } else {
            renew_expired(servers, dir, &seat, key).await.map_err(anyhow::Error::from)
        };
        match outcome {
            Ok(files) => {
                seat.files = files;
                shown.replace(&seat, key)?;
                seat.keep(dir)?;
                let authority = key_hash(seat.file("ca.crt")?)?;
                tracing::info!(ca = authority, "renewed this witness's certificates");
                backoff.reset();
            }
            Err(error) if error.is::<Rejected>() => anyhow::bail!("{error}. {REJOIN}"),
            Err(error) => {
                let wait = backoff.next();
                tracing::warn!(?wait, "cannot renew certificates, retrying: {error:#}");
                skiff_kit::clock::sleep_or_step(wait).await;
            }
        }
    }
}

async fn renewed(api: &Channel, seat: &Seat, key: &Key) -> anyhow::Result<HashMap<String, String>> {
    let request = seat.renewal(key)?;
    let answer = JoinClient::new(api.clone()).server(request).await.map_err(Status::from)?;
    Ok(answer.into_inner().files)
}
