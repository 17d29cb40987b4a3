//! The store's members, each of them a server of the cluster: how others come in, and how one that is gone gives up its
//! place. `plan` decides whose a name is.

mod plan;
pub mod removal;

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use skiff_apiserver::join::{Newcomer, Servers, WITNESS};
use skiff_kit::address::is_special;
use skiff_kit::backoff::Backoff;
use skiff_kit::pki::signing::{Asked, Key, Usage, key_hash};
use skiff_kit::pki::{Ca, PkiError, Request};
use skiff_kit::version;
use skiff_proto::Status;
use skiff_proto::grpc::join::{Epoch, Server, ServerResponse, server};
use skiff_store::kv::{
    Alarm, Compare, DeleteRequest, KeyRange, Kv, KvError, Op, PutRequest, RangeRequest, Revision,
    TxnRequest,
};
use skiff_store::{
    Agreement, Member, MemberError, MemberReport, PeerTls, Problem, Store, WitnessCertificate,
    serve_peers,
};
use tokio::net::TcpListener;
use tokio::sync::{Mutex, watch};
use tokio_util::sync::CancellationToken;

use crate::epoch::Signer;
use crate::settings::{SHARED_FILES, ServerSettings};
use plan::Machine;

/// The prefix of each member's key with the hash of the CA that it uses since a rotation.
pub(crate) const TAKEN_UP: &str = "/skiff/authorities-of/";

/// Beside the members the store keeps which machine each of them is.
const MACHINES: &str = "/skiff/machines/";

/// Opens the store's peer port.
pub type BindPeerPort =
    Box<dyn Fn() -> BoxFuture<'static, anyhow::Result<TcpListener>> + Send + Sync>;

pub struct Members {
    store: Arc<Store>,
    config: Arc<ServerSettings>,
    tls: PeerTls,
    bind: BindPeerPort,
    /// A server that is alone needs no port for others. Held while the members change.
    listens: Mutex<bool>,
    signer: Signer,
    /// The highest epoch that a client has proven.
    newest_epoch: watch::Sender<u64>,
    shutdown: CancellationToken,
}

/// A signing request with this machine's own key, and the hash by which other servers know that key.
pub(crate) fn machine_key(data_dir: &Path, name: &str) -> anyhow::Result<(Vec<u8>, String)> {
    let path = data_dir.join("tls/machine.key");
    // A running member registers its new key by itself.
    let key = Key::load_or_create(&path).or_else(|error| {
        tracing::warn!("replacing {}: {error}", path.display());
        let _ = std::fs::remove_file(&path);
        Key::load_or_create(&path)
    })?;
    let request = key.ask(&Request { common_name: name.to_owned(), ..Request::default() })?;
    let hash = Asked::read(&request)?.key_hash;
    Ok((request, hash))
}

pub(crate) fn put(key: Bytes, value: Bytes) -> PutRequest {
    PutRequest::new(key, value)
}

pub(crate) fn address_of(peer_url: &str) -> Option<IpAddr> {
    let place = peer_url.strip_prefix("https://")?.parse::<SocketAddr>();
    place.ok().map(|place| place.ip())
}

/// A member that has started and serves no clients.
fn is_witness(member: &Member) -> bool {
    !member.node.name.is_empty() && member.node.client_urls.is_empty()
}

/// `leader` is the one that this member follows, or 0. Without one, a member's own claim counts.
fn describe(report: MemberReport, leader: u64) -> Server {
    let MemberReport { member, response, problem, checked, agreement } = report;
    let health = response.as_ref().ok().and_then(|said| said.health);
    let claims_to_lead = checked && health.is_some_and(|health| health.leads);
    let problem = match problem {
        None => server::Problem::Unspecified,
        Some(Problem::OtherCluster) => server::Problem::OtherCluster,
        Some(Problem::OtherMember) => server::Problem::OtherMember,
        Some(Problem::DataDiffers) => server::Problem::DataDiffers,
        Some(Problem::DiskFull) => server::Problem::DiskFull,
        Some(Problem::DiskStalled) => server::Problem::DiskStalled,
        Some(Problem::Reverted) => server::Problem::Reverted,
        Some(Problem::Behind) => server::Problem::Behind,
    };
    Server {
        leads: if leader == 0 { claims_to_lead } else { member.id == leader },
        votes: !member.is_learner,
        witness: is_witness(&member),
        name: member.node.name,
        address: member.node.peer_urls.join(","),
        answers: response.is_ok(),
        version: response.map(|said| version::told(&said.version).to_owned()).unwrap_or_default(),
        problem: problem.into(),
        checked,
        compared: agreement != Agreement::Unknown,
    }
}

impl Members {
    pub fn store(&self) -> Arc<Store> {
        self.store.clone()
    }

    pub fn new(
        store: Arc<Store>,
        config: Arc<ServerSettings>,
        tls: PeerTls,
        bind: BindPeerPort,
        signer: Signer,
        shutdown: &CancellationToken,
    ) -> Arc<Self> {
        store.set_epoch_proof(signer.sign(store.identity().epoch));
        let (listens, shutdown) = (Mutex::new(false), shutdown.clone());
        let newest_epoch = watch::Sender::default();
        Arc::new(Self { store, config, tls, bind, listens, signer, newest_epoch, shutdown })
    }

    pub(crate) fn settings(&self) -> &ServerSettings {
        &self.config
    }

    pub(crate) fn is_proven(&self, epoch: u64, proof: &[u8]) -> bool {
        self.signer.verify(epoch, proof)
    }

    /// Returns the epoch of a newer cluster once a client has shown it.
    pub(crate) async fn superseded(&self) -> u64 {
        let own = self.store.identity().epoch;
        let mut newest = self.newest_epoch.subscribe();
        // The sender is in `self`, so the wait cannot fail.
        newest.wait_for(|newest| *newest > own).await.map_or(own, |newest| *newest)
    }

    pub fn count(&self) -> usize {
        self.store.members().len()
    }

    /// Whether this member is in touch with a leader, and so with a majority.
    pub fn has_majority(&self) -> bool {
        self.store.status().leader != 0
    }

    /// False if this member's disk is full, or if the store rejects writes for lack of space.
    pub fn has_space(&self) -> bool {
        let mut alarms = self.store.alarms();
        alarms.retain(|raised| raised.alarm == Alarm::NoSpace);
        let is_full = |id: u64| alarms.iter().any(|raised| raised.member == id);
        let mut voters = self.store.members();
        voters.retain(|member| !member.is_learner);
        let full_voters = voters.iter().filter(|voter| is_full(voter.id)).count();
        // An alarm that was raised with etcdctl blocks writes on all members.
        alarms.iter().all(|raised| raised.by_itself)
            && !is_full(self.store.identity().member_id)
            && (full_voters == 0 || full_voters * 2 < voters.len())
    }

    /// Of those that have come up.
    pub fn names(&self) -> Vec<String> {
        let names = self.store.members().into_iter().map(|member| member.node.name);
        names.filter(|name| !name.is_empty()).collect()
    }

    /// Another one than this.
    pub fn has(&self, name: &str) -> bool {
        self.named(name).is_some()
    }

    fn named(&self, name: &str) -> Option<Member> {
        let me = self.store.identity().member_id;
        let mut members = self.store.members().into_iter();
        members.find(|member| member.id != me && member.node.name == name)
    }

    /// None: it runs, as far as can be seen.
    pub async fn remove(
        &self,
        name: &str,
        running: &[SocketAddr],
    ) -> Option<Result<(), MemberError>> {
        let member = self.named(name)?;
        let runs = |at: IpAddr| running.iter().any(|server| server.ip() == at);
        let mut addresses = member.node.peer_urls.iter().filter_map(|url| address_of(url));
        // The list is empty while this server does not know which others are running.
        if running.is_empty() || addresses.any(runs) {
            return None;
        }
        match self.store.member_remove(member.id).await {
            // Another server was faster.
            Err(MemberError::NotFound(_)) => {}
            Err(error) => return Some(Err(error)),
            Ok(()) => {}
        }
        let range = KeyRange::One(key(name));
        let forget = Op::Delete(DeleteRequest { range, prev_kv: false });
        let forget = TxnRequest { success: vec![forget], ..Default::default() };
        if let Err(error) = self.store.txn(forget).await {
            // Without its member it says nothing any more.
            tracing::debug!(server = name, %error, "cannot delete the removed server's name record");
        }
        Some(Ok(()))
    }

    pub async fn listen(&self) -> anyhow::Result<()> {
        let mut listens = self.listens.lock().await;
        if *listens {
            return Ok(());
        }
        let listener = (self.bind)().await?;
        let (store, tls, shutdown) = (self.store.clone(), self.tls.clone(), self.shutdown.clone());
        skiff_kit::spawn(async move {
            if let Err(error) = serve_peers(&store, listener, Some(tls), shutdown).await {
                tracing::error!(
                    "the store's peer listener failed, so other servers cannot reach this one: {error}"
                );
            }
        });
        *listens = true;
        Ok(())
    }

    /// Writes down that this member's name is this machine's, unless that is known.
    pub async fn keep_name(&self) {
        let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(600));
        while let Err(error) = self.write_name().await {
            tracing::debug!("cannot register this server's name yet: {error:#}");
            tokio::time::sleep(backoff.next()).await;
        }
    }

    async fn write_name(&self) -> anyhow::Result<()> {
        let name = &self.config.node_name;
        let (_, key) = machine_key(&self.config.data_dir, name)?;
        let own = Machine { key, member: self.store.identity().member_id };
        let (known, revision) = self.machine(name).await?;
        if known.as_ref() != Some(&own) && !self.write_machine(name, &own, revision).await? {
            anyhow::bail!("the record was modified concurrently");
        }
        Ok(())
    }

    /// Which machine has the name, and since when that is written.
    async fn machine(&self, name: &str) -> Result<(Option<Machine>, Revision), KvError> {
        let found = self.store.range(RangeRequest::new(KeyRange::One(key(name)))).await?;
        let Some(kv) = found.kvs.first() else { return Ok((None, 0)) };
        Ok((serde_json::from_slice(&kv.value).ok(), kv.mod_revision))
    }

    /// False: it has been written since that revision.
    async fn write_machine(
        &self,
        name: &str,
        machine: &Machine,
        since: Revision,
    ) -> Result<bool, KvError> {
        let text = serde_json::to_vec(machine).map_err(|e| KvError::Internal(e.to_string()))?;
        let unchanged = Compare::unchanged(key(name), since);
        let put = PutRequest::new(key(name), text);
        let write = TxnRequest {
            compare: vec![unchanged],
            success: vec![Op::Put(put)],
            failure: Vec::new(),
        };
        Ok(self.store.txn(write).await?.succeeded)
    }

    /// Tells the others where this member is, if that has changed.
    pub async fn keep_address(&self) {
        let own = vec![self.config.peer_url()];
        let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));
        while self.me().is_some_and(|me| me.node.peer_urls != own) {
            match self.store.member_update(self.store.identity().member_id, own.clone()).await {
                Ok(()) => {
                    return tracing::info!(url = own[0], "updated this server's peer URL");
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot update this server's peer URL, retrying")
                }
            }
            tokio::time::sleep(backoff.next()).await;
        }
    }

    fn me(&self) -> Option<Member> {
        let id = self.store.identity().member_id;
        self.store.members().into_iter().find(|member| member.id == id)
    }

    fn files(&self) -> anyhow::Result<HashMap<String, String>> {
        let dir = self.config.data_dir.join("tls");
        let read = |name: &str| {
            let path = dir.join(name);
            let text = std::fs::read_to_string(&path);
            Ok((name.to_owned(), text.with_context(|| format!("read {}", path.display()))?))
        };
        SHARED_FILES.into_iter().map(read).collect()
    }
}

fn key(name: &str) -> Bytes {
    Bytes::from(format!("{MACHINES}{name}"))
}

#[async_trait]
impl Servers for Members {
    async fn add(&self, asked: Newcomer<'_>) -> Result<ServerResponse, Status> {
        if is_special(self.config.node_ip) {
            let own = self.config.node_ip;
            return Err(Status::bad_request(format!(
                "the existing server's address {own} is not reachable from other hosts: restart it with --node-ip"
            )));
        }
        self.listen().await.map_err(|error| Status::internal(format!("{error:#}")))?;
        let _only = self.listens.lock().await;
        let own = vec![self.config.peer_url()];
        if let Some(me) = self.me().filter(|me| me.node.peer_urls != own) {
            self.store.member_update(me.id, own).await.map_err(|error| refused(&error))?;
        }
        let later = |error: KvError| Status::unavailable(error.to_string());
        let (known, since) = self.machine(asked.name).await.map_err(later)?;
        let me = self.store.identity().member_id;
        for before in plan::before(&self.store.members(), me, known.as_ref(), &asked)? {
            tracing::info!(
                server = asked.name,
                "replacing a stale store member with the joining server"
            );
            self.store.member_remove(before).await.map_err(|error| refused(&error))?;
        }
        let added = self.store.member_add(vec![asked.peer_url.to_owned()], false).await;
        let member = added.map_err(|error| refused(&error))?;
        let machine = Machine { key: asked.key.to_owned(), member };
        match self.write_machine(asked.name, &machine, since).await {
            Ok(true) => {}
            written => {
                // Another machine has got the name from another server, or nobody knows: this one asks again.
                self.store.member_remove(member).await.map_err(|error| refused(&error))?;
                let why = written.map_or_else(
                    |error| error.to_string(),
                    |_| "the record was modified concurrently".into(),
                );
                return Err(Status::unavailable(format!(
                    "cannot register the server name {}: {why}",
                    asked.name
                )));
            }
        }
        Ok(ServerResponse {
            settings: self.config.shared.clone().into_iter().collect(),
            files: self.files().map_err(|error| Status::internal(format!("{error:#}")))?,
            cluster_id: self.store.identity().cluster_id,
            member_id: member,
            epoch: Some(self.exchange_epochs(None)),
        })
    }

    async fn vouch(
        &self,
        name: &str,
        address: IpAddr,
        asked: &Asked,
    ) -> Result<HashMap<String, String>, Status> {
        // The certificate grants a vote, so it is issued only for the member's own key and address.
        let (known, _) =
            self.machine(name).await.map_err(|why| Status::unavailable(why.to_string()))?;
        let id = known.filter(|known| known.key == asked.key_hash).map(|known| known.member);
        let member = self.store.members().into_iter().find(|member| {
            let urls = &member.node.peer_urls;
            Some(member.id) == id && urls.iter().any(|url| address_of(url) == Some(address))
        });
        let Some(member) = member else {
            let why = format!(
                "the store has no member {name} with this key at {address}: join it with a token"
            );
            return Err(Status::new(skiff_proto::status::reason::FORBIDDEN, why));
        };
        let dir = self.config.data_dir.join("tls");
        let sign = |authority: &str, user: String, usage: Usage| {
            let ca = Ca::load_or_create(&dir, authority)?;
            let (dns_names, ips) = (vec![name.to_owned()], vec![address]);
            let names = Request { common_name: user, organization: None, dns_names, ips };
            let signed = ca.sign(asked, &names, usage, self.config.signing_duration)?;
            Ok::<_, PkiError>((ca.cert_pem, signed))
        };
        let (ca, client) = sign("cluster-ca", format!("{WITNESS}{name}"), Usage::Client)
            .map_err(Status::internal)?;
        let (store_ca, peer) =
            sign("store-ca", WitnessCertificate::common_name(member.id), Usage::Both)
                .map_err(Status::internal)?;
        let authority = key_hash(&ca).map_err(Status::internal)?;
        // As a server says it of itself: see `ca_rotation`.
        let put = Op::Put(put(format!("{TAKEN_UP}{name}").into(), authority.into()));
        let noted = TxnRequest { success: vec![put], ..TxnRequest::default() };
        self.store.txn(noted).await.map_err(|error| Status::unavailable(error.to_string()))?;
        let files = [("ca.crt", ca), ("client.crt", client), ("store-ca.crt", store_ca)];
        let files = files.into_iter().chain([("peer.crt", peer)]);
        Ok(files.map(|(file, text)| (file.to_owned(), text)).collect())
    }

    async fn seen(&self) -> Vec<Server> {
        let reports = self.store.check_members().await;
        let leader = self.store.status().leader;
        let mut seen: Vec<Server> =
            reports.into_iter().map(|report| describe(report, leader)).collect();
        seen.sort_by(|a, b| a.name.cmp(&b.name));
        seen
    }

    fn exchange_epochs(&self, seen: Option<&Epoch>) -> Epoch {
        let own = self.store.identity();
        if let Some(seen) = seen.filter(|seen| seen.cluster_id != own.cluster_id)
            && self.is_proven(seen.number, &seen.proof)
        {
            self.newest_epoch.send_modify(|newest| *newest = seen.number.max(*newest));
        }
        Epoch { cluster_id: own.cluster_id, number: own.epoch, proof: self.signer.sign(own.epoch) }
    }

    fn places(&self) -> (Vec<String>, Vec<IpAddr>) {
        let members = self.store.members();
        let names = members.iter().map(|member| member.node.name.clone());
        // A witness serves no API, and may share its address with a node.
        let servers = members.iter().filter(|member| !is_witness(member));
        let urls = servers.flat_map(|member| &member.node.peer_urls);
        let addresses = urls.filter_map(|url| address_of(url)).filter(|at| !is_special(*at));
        (names.filter(|name| !name.is_empty()).collect(), addresses.collect())
    }
}

/// The joining server tries again what may be better later.
fn refused(error: &MemberError) -> Status {
    match error {
        MemberError::Unhealthy | MemberError::TooFewStarted => Status::unavailable(format!(
            "{error}: start the servers that are down, or remove those that are permanently lost (skiff delete node \
             NAME)"
        )),
        error => Status::unavailable(format!("cannot change the store's membership now: {error}")),
    }
}
