//! New authorities in the place of the old ones, while everything runs: `skiff cert rotate-ca`.
//!
//! ```text
//! begin    every server gets the new keys and signs with them; old and new are trusted;
//!          nodes and servers hear of it and get new certificates by themselves
//! finish   only the new ones are trusted
//! ```
//!
//! What is to be is one key in the store, which all servers follow; `plan` says what it means for a server's files. With
//! all that the new authority issues goes its own certificate by the old one, so that also who has heard of nothing
//! believes it until the end.

pub mod plan;

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Context;
use async_trait::async_trait;
use serde_json::json;
use skiff_apiserver::join::{Authorities, Step as Asked};
use skiff_client::{Api, Cache, ListOptions, Patch, Target, WriteOptions};
use skiff_kit::backoff::Backoff;
use skiff_kit::pki::signing::key_hash;
use skiff_kit::pki::{self, Ca};
use skiff_kit::tls::Trust;
use skiff_proto::grpc::join::ChangeAuthoritiesResponse;
use skiff_proto::model::{AUTHORITY_KEY, MACHINE_KEY, Node};
use skiff_proto::{Status, Timestamp, resource};
use skiff_store::kv::{
    Compare, DeleteRequest, KeyRange, Kv, KvError, Op, RangeRequest, Revision, TxnRequest,
    WatchMessage, WatchRequest,
};
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use crate::members::{Members, TAKEN_UP, put};
use crate::presence::{self, PREFIX as SERVERS};
use crate::settings::ServerSettings;
use plan::{Authority, Exchange, Step};

/// What servers tell each other is below it: who runs, and by which authority each signs.
const OF_SERVERS: &str = "/skiff/";
const RECORD: &str = "/skiff/authorities";
/// Their files in `<data-dir>/tls`, and whom they sign for.
const NAMES: [&str; 2] = [CLUSTER, "store-ca"];
const CLUSTER: &str = "cluster-ca";
const MISSED_ROTATION: &str = "this server missed a CA rotation or has another cluster's CA: if other servers are running, \
                               move store and tls out of the data directory and start it with --server and a token";

/// How this server takes up new authorities.
pub struct Follower {
    /// Told when the files are others.
    pub renew: Arc<Notify>,
    /// Changes once everything in this process is renewed.
    pub trust: Arc<Trust>,
    /// This start has replaced a lost key, so the last rotation may describe a CA that is gone.
    pub regenerated: bool,
    /// Has a message while this server cannot apply a rotation.
    pub problem: watch::Sender<Option<String>>,
}

impl Follower {
    /// Never returns.
    pub async fn run(&self, config: &ServerSettings, kv: &dyn Kv) {
        let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(30));
        loop {
            if let Err(error) = self.follow(config, kv, &mut backoff).await {
                tracing::debug!("cannot watch for CA rotations, retrying: {error:#}");
                if !error.is::<KvError>() {
                    let message = format!("cannot apply the CA rotation: {error:#}");
                    self.problem.send_replace(Some(message));
                }
            }
            tokio::time::sleep(backoff.next()).await;
        }
    }

    /// Until the watch ends.
    async fn follow(
        &self,
        config: &ServerSettings,
        kv: &dyn Kv,
        backoff: &mut Backoff,
    ) -> anyhow::Result<()> {
        let range = KeyRange::One(RECORD.into());
        let watch = WatchRequest { range, start_revision: 0, prev_kv: false };
        let mut changes = kv.watch(watch).await?;
        loop {
            match read(kv).await? {
                (Some(exchange), _) => self.take_up(config, kv, &exchange).await?,
                (None, _) => drop(self.problem.send_replace(None)),
            }
            backoff.reset();
            loop {
                match changes.messages.recv().await {
                    Some(WatchMessage::Events { .. }) => break,
                    Some(WatchMessage::Progress { .. }) => {}
                    _ => return Ok(()),
                }
            }
        }
    }

    async fn take_up(
        &self,
        config: &ServerSettings,
        kv: &dyn Kv,
        exchange: &Exchange,
    ) -> anyhow::Result<()> {
        let dir = config.data_dir.join("tls");
        for (name, authority) in &exchange.authorities {
            let path = dir.join(format!("{name}.crt"));
            let there = std::fs::read_to_string(&path);
            let there = there.with_context(|| format!("read {}", path.display()))?;
            match authority.step(&there, exchange.both) {
                Step::Nothing => {}
                Step::Write { cert_pem, key_pem } => {
                    pki::exchange(&dir, name, &cert_pem, &key_pem)?;
                    tracing::info!(
                        ca = name,
                        previous_trusted = exchange.both,
                        "updated the CA files"
                    );
                }
                Step::Missed if self.regenerated => {
                    let record =
                        DeleteRequest { range: KeyRange::One(RECORD.into()), prev_kv: false };
                    let success = vec![Op::Delete(record)];
                    kv.txn(TxnRequest { success, ..TxnRequest::default() }).await?;
                    return Ok(());
                }
                Step::Missed => {
                    tracing::error!(ca = name, "{MISSED_ROTATION}");
                    self.problem.send_replace(Some(MISSED_ROTATION.into()));
                    return Ok(());
                }
            }
        }
        self.problem.send_replace(None);
        // Also when the files were right: the process that wrote them may have ended before it was renewed.
        let ca = Ca::load_or_create(&dir, CLUSTER)?;
        if self.trust.pem() != ca.cert_pem {
            self.renew.notify_one();
        }
        while self.trust.pem() != ca.cert_pem {
            self.trust.other_than(&self.trust.pem()).await;
        }
        let (key, hash) = (format!("{TAKEN_UP}{}", config.node_name), key_hash(&ca.cert_pem)?);
        let known = kv.range(RangeRequest::new(KeyRange::One(key.clone().into()))).await?;
        if known.kvs.first().is_none_or(|known| known.value != hash) {
            let put = Op::Put(put(key.into(), hash.into()));
            kv.txn(TxnRequest { success: vec![put], ..TxnRequest::default() }).await?;
        }
        Ok(())
    }
}

/// The hashes of the keys that signed for the cluster before the one of now.
pub async fn past(kv: &dyn Kv) -> Result<Vec<String>, KvError> {
    Ok(read(kv).await?.0.map(|exchange| exchange.past).unwrap_or_default())
}

async fn read(kv: &dyn Kv) -> Result<(Option<Exchange>, Revision), KvError> {
    let found = kv.range(RangeRequest::new(KeyRange::One(RECORD.into()))).await?;
    let Some(kv) = found.kvs.first() else { return Ok((None, 0)) };
    let exchange = serde_json::from_slice(&kv.value);
    let exchange = exchange.map_err(|error| KvError::Internal(format!("{RECORD}: {error}")))?;
    Ok((Some(exchange), kv.mod_revision))
}

/// How administrators exchange them.
pub struct Rotator {
    pub config: Arc<ServerSettings>,
    pub kv: Arc<dyn Kv>,
    /// `None` with an external datastore.
    pub members: Option<Arc<Members>>,
    /// The API as an administrator. It exists only after the API server, which needs this value.
    pub api: Box<dyn Fn() -> anyhow::Result<Arc<dyn Api>> + Send + Sync>,
}

#[async_trait]
impl Authorities for Rotator {
    async fn change(&self, step: Asked) -> Result<ChangeAuthoritiesResponse, Status> {
        let kv = self.kv.clone();
        let later = |error: KvError| Status::unavailable(error.to_string());
        let (exchange, since) = read(&*kv).await.map_err(later)?;
        let under_way = exchange.as_ref().filter(|exchange| exchange.both);
        let next = match (step, under_way) {
            (Asked::Unspecified, _) | (Asked::Begin, Some(_)) => None,
            (Asked::Begin, None) => {
                let behind = self.behind(&*kv, exchange.as_ref()).await?;
                refuse_for(&behind, "the previous CA rotation has not reached")?;
                Some(self.begin(exchange.as_ref()).map_err(Status::internal)?)
            }
            (Asked::Finish, None) => {
                let why = "no CA rotation is in progress: to start one, remove --finish";
                return Err(Status::bad_request(why));
            }
            (Asked::Finish, Some(exchange)) => {
                let behind = self.behind(&*kv, Some(exchange)).await?;
                refuse_for(&behind, "finishing the CA rotation would lock out")?;
                self.mark_older_backups(exchange).await?;
                Some(exchange.clone().finished())
            }
        };
        if let Some(next) = &next {
            self.write(&*kv, next, since).await?;
        }
        self.answer(&*kv, next.or(exchange)).await
    }

    async fn progress(&self, behind: &[String]) -> Result<ChangeAuthoritiesResponse, Status> {
        let kv = self.kv.clone();
        let range = KeyRange::Prefix(OF_SERVERS.into());
        let watch = WatchRequest { range, start_revision: 0, prev_kv: false };
        let mut servers =
            kv.watch(watch).await.map_err(|error| Status::unavailable(error.to_string()))?;
        let (told, stop) = (Arc::new(Notify::new()), CancellationToken::new());
        let (tell, _stops) = (told.clone(), stop.clone().drop_guard());
        let _nodes = Cache::projected(self.api()?, &resource::NODES, |_| Ok(()))
            .on_change(move |_| tell.notify_one())
            .start(&stop);
        loop {
            let answer = self.change(Asked::Unspecified).await?;
            if answer.behind != behind {
                return Ok(answer);
            }
            tokio::select! {
                () = told.notified() => {}
                message = servers.messages.recv() => if message.is_none() {
                    return Err(Status::unavailable("the store is shutting down"));
                }
            }
        }
    }
}

fn refuse_for(behind: &[String], what: &str) -> Result<(), Status> {
    if behind.is_empty() {
        return Ok(());
    }
    Err(Status::bad_request(format!("{what} {}", behind.join("; "))))
}

impl Rotator {
    fn api(&self) -> Result<Arc<dyn Api>, Status> {
        (self.api)().map_err(Status::internal)
    }

    fn authority(&self, name: &str) -> Result<Ca, pki::PkiError> {
        Ca::load_or_create(&self.config.data_dir.join("tls"), name)
    }

    fn begin(&self, last: Option<&Exchange>) -> anyhow::Result<Exchange> {
        let now = SystemTime::now();
        let since = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs() as i64;
        let mut past = last.map(|last| last.past.clone()).unwrap_or_default();
        past.push(key_hash(&self.authority(CLUSTER)?.cert_pem)?);
        let names = if self.config.external_datastore { &NAMES[..1] } else { &NAMES[..] };
        let authorities = names.iter().map(|name| {
            let ca = self.authority(name)?;
            let next = ca.successor(&format!("{name}@{since}"), now)?;
            Ok(((*name).to_owned(), Authority::new(ca.cert_pem, next)))
        });
        let authorities = authorities.collect::<anyhow::Result<_>>()?;
        tracing::info!("started a CA rotation; the previous CAs are still trusted");
        Ok(Exchange { since, both: true, authorities, past })
    }

    /// Backups from before the rotation have only the previous CAs. `skiff status` reads this key
    /// of their record, and warns about them.
    async fn mark_older_backups(&self, exchange: &Exchange) -> Result<(), Status> {
        let since = UNIX_EPOCH + Duration::from_secs(exchange.since.unsigned_abs());
        let data = json!({"data": {"ca-rotation": Timestamp::seconds(since).to_string()}});
        let patch = Patch::Merge(data.to_string().into());
        let target = Target::one(&resource::CONFIG_MAPS, "kube-system", "skiff-backups");
        match self.api()?.patch(&target, patch, &WriteOptions::default()).await {
            Err(status) if !status.is_not_found() => Err(status),
            _ => Ok(()),
        }
    }

    async fn write(&self, kv: &dyn Kv, next: &Exchange, since: Revision) -> Result<(), Status> {
        let text = serde_json::to_vec(next).map_err(Status::internal)?;
        let unchanged = Compare::unchanged(RECORD.into(), since);
        let put = Op::Put(put(RECORD.into(), text.into()));
        let write = TxnRequest { compare: vec![unchanged], success: vec![put], failure: vec![] };
        match kv.txn(write).await {
            Ok(written) if written.succeeded => Ok(()),
            Ok(_) => Err(Status::unavailable(
                "another request changed the CA rotation at the same time; try again",
            )),
            Err(error) => Err(Status::unavailable(error.to_string())),
        }
    }

    async fn answer(
        &self,
        kv: &dyn Kv,
        exchange: Option<Exchange>,
    ) -> Result<ChangeAuthoritiesResponse, Status> {
        let Some(exchange) = exchange else {
            let ca = self.authority(CLUSTER).map_err(Status::internal)?;
            let signs = key_hash(&ca.cert_pem).map_err(Status::internal)?;
            return Ok(ChangeAuthoritiesResponse { signs, ..Default::default() });
        };
        let before = exchange.past.last().filter(|_| exchange.both);
        Ok(ChangeAuthoritiesResponse {
            signs: signs(&exchange)?,
            before: before.cloned().unwrap_or_default(),
            since: exchange.since,
            behind: self.behind(kv, Some(&exchange)).await?,
        })
    }

    /// Machines that have not taken up the new authorities, each with what to do.
    async fn behind(
        &self,
        kv: &dyn Kv,
        exchange: Option<&Exchange>,
    ) -> Result<Vec<String>, Status> {
        let Some(exchange) = exchange else { return Ok(Vec::new()) };
        let signs = signs(exchange)?;
        let range =
            |prefix: &'static str| kv.range(RangeRequest::new(KeyRange::Prefix(prefix.into())));
        let later = |error: KvError| Status::unavailable(error.to_string());
        let (known, running) = (range(TAKEN_UP), range(SERVERS));
        let (known, running) = tokio::try_join!(known, running).map_err(later)?;
        let members = self.members.as_ref();
        let mut servers = members.map(|members| members.names()).unwrap_or_default();
        servers.extend(running.kvs.iter().filter_map(|kv| presence::name(&kv.key)));
        servers.sort();
        servers.dedup();
        let has = |server: &String| {
            let key = format!("{TAKEN_UP}{server}");
            known.kvs.iter().any(|kv| kv.key == key && kv.value == signs)
        };
        servers.retain(|server| !has(server));
        let mut behind: Vec<String> =
            servers.into_iter().map(|name| late("server", "member remove", &name)).collect();
        let nodes =
            self.api()?.list(&Target::all(&resource::NODES, ""), &ListOptions::default()).await?;
        for node in nodes.items.iter().filter_map(|node| node.parse::<Node>().ok()) {
            let said = |key| node.metadata.annotations.get(key).map(String::as_str);
            let joined = said(MACHINE_KEY).is_some_and(|key| !key.is_empty());
            if joined && said(AUTHORITY_KEY) != Some(&signs) {
                behind.push(late("node", "delete node", &node.metadata.name));
            }
        }
        Ok(behind)
    }
}

fn late(what: &str, removal: &str, name: &str) -> String {
    format!(
        "{what} {name}, which has no certificate from the new CA yet: start it, or run `skiff {removal} {name}` if \
         it is permanently lost"
    )
}

fn signs(exchange: &Exchange) -> Result<String, Status> {
    let cluster = exchange.authorities.get(CLUSTER);
    let cluster =
        cluster.ok_or_else(|| Status::internal(format!("{RECORD} has no entry for {CLUSTER}")))?;
    key_hash(&cluster.cert_pem).map_err(Status::internal)
}
