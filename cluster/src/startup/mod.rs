//! Starts a server: observes, lets `plan` decide, and carries the decision out.

mod files;
pub mod plan;
mod waiting;

use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::Context;
use futures_util::future::BoxFuture;
use skiff_client::dial::Dialer;
use skiff_client::grpc::channel;
use skiff_kit::address::is_special;
use skiff_kit::backoff::Backoff;
use skiff_kit::pki::write_private;
use skiff_kit::tls::client_config;
use skiff_proto::grpc::join::ServerRequest;
use skiff_proto::grpc::join::join_client::JoinClient;
use skiff_store::kv::{KeyRange, Kv, RangeRequest};
use skiff_store::{Identity, InitialState};
use tokio::time::{sleep, timeout};

use crate::join::{refused, retried, trusted, trusted_ca};
use crate::members::{Members, address_of, machine_key};
use crate::record::{Record, keys_marker};
use crate::settings::{SHARED_FILES, ServerSettings};
use crate::token::Token;
use crate::{epoch, presence};
pub use files::Admission;
use plan::{Decision, Flags, Observed, Peer, PeerStatus, Peers, Stop, StoreState};
pub use waiting::WaitingApi;

/// A host that is off responds to nothing, and must not delay the start for long.
const FIRST_PROBE_TIMEOUT: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// Servers that start together have a quorum by then.
const QUIET_WAIT: Duration = Duration::from_secs(3);

/// A server that may start, as far as its data directory shows.
#[derive(Clone)]
pub struct Startup {
    observed: Observed,
    decision: Decision,
    /// The record before this start.
    previous: Option<Record>,
    admission: Option<Admission>,
    regenerates_keys: bool,
}

impl Startup {
    /// Reads the data directory, and fails with a [`Stop`] before anything is written.
    pub async fn check(settings: &ServerSettings, flags: Flags) -> anyhow::Result<Self> {
        let previous = Record::load(&settings.data_dir);
        let (disk, admission) = files::inspect(settings, previous.as_ref());
        let mut observed = Observed {
            data_dir: settings.data_dir.clone(),
            version: skiff_kit::version::own().to_owned(),
            flags,
            disk,
            ..Observed::default()
        };
        if let Some(Record { name, address, .. }) = &previous {
            observed.duplicate = find_duplicate(settings, name, *address).await;
        }
        let decision = decide(&observed)?;
        let regenerates_keys = decision == Decision::Start && !observed.disk.damaged.is_empty();
        // The caller creates the missing files that this decision allows.
        observed.disk.damaged.clear();
        if decision == Decision::Create {
            // The next start must not take this one's certificates for those of a lost store.
            Record::update(&settings.data_dir, |record| record.created = false)?;
        }
        Ok(Self { observed, decision, previous, admission, regenerates_keys })
    }

    /// True if this start replaces a lost CA or key.
    pub fn regenerates_keys(&self) -> bool {
        self.regenerates_keys
    }

    pub fn must_join(&self) -> bool {
        self.decision == Decision::Join
    }

    /// `None` on the server that created or restored the cluster.
    pub fn admission(&self) -> Option<&Admission> {
        self.admission.as_ref()
    }

    /// True if the other servers have accepted this one, and its store has never started.
    pub fn is_admitted(&self) -> bool {
        self.observed.disk.store == StoreState::Admitted
    }

    /// True until the first start of a new cluster has completed.
    pub fn is_new_cluster(&self) -> bool {
        self.decision == Decision::Create
            || self.previous.as_ref().is_some_and(|last| !last.created)
    }

    /// True if this is the first start after a restore, or after an upgrade that adds the record.
    pub fn is_first_start(&self) -> bool {
        let StoreState::Member { epoch, .. } = self.observed.disk.store else {
            return self.previous.is_none();
        };
        self.previous.as_ref().is_none_or(|last| last.epoch != epoch)
    }

    /// Obtains a place in the store of `servers`, their shared flags and the cluster's keys.
    pub async fn join(
        &mut self,
        settings: &ServerSettings,
        servers: &str,
        token: &Token,
    ) -> anyhow::Result<()> {
        let data_dir = &settings.data_dir;
        let request = ServerRequest {
            token: token.bootstrap(),
            name: settings.node_name.clone(),
            peer_url: settings.peer_url(),
            machine: machine_key(data_dir, &settings.node_name)?.0.into(),
            witness: false,
            expired: None,
        };
        let response = retried(|| async {
            let dialer = trusted(servers, &trusted_ca(servers, token).await?, None).await?;
            let response = JoinClient::new(channel(dialer)).server(request.clone()).await;
            Ok(response.map_err(|status| refused(status.into()))?.into_inner())
        })
        .await?;
        let epoch = response.epoch.map_or(0, |epoch| epoch.number);
        anyhow::ensure!(
            epoch >= self.observed.disk.newest_epoch,
            "{servers} is older than a restored cluster that this server has seen. Set --server to a server of that \
             cluster, or run `{}` to join this one",
            skiff_command::erase_node()
        );
        for name in SHARED_FILES {
            let text = response.files.get(name);
            let text = text.with_context(|| format!("the server did not send {name}"))?;
            write_private(&settings.tls_dir().join(name), text.as_bytes())?;
        }
        let admission = Admission {
            settings: response.settings.into_iter().collect(),
            cluster_id: response.cluster_id,
            member_id: response.member_id,
            epoch,
        };
        Record::update(data_dir, |record| *record = Record::default())?;
        // Written last. Without it, the next start joins again and replaces this member.
        let text = serde_json::to_string_pretty(&admission)?;
        write_private(&Admission::path(data_dir), text.as_bytes())?;
        tracing::info!(server = settings.node_name, address = %settings.node_ip, "joined the other servers");
        self.observed.disk = plan::Disk { store: StoreState::Admitted, ..Default::default() };
        (self.decision, self.admission) = (Decision::Start, Some(admission));
        Ok(())
    }

    /// Sets the identity of the embedded store.
    pub fn configure(&self, store: &mut skiff_store::Config) -> anyhow::Result<()> {
        let disk = &self.observed.disk;
        if let Some(admission) = &self.admission {
            store.initial_state = InitialState::Existing;
            (store.cluster_id, store.member_id) =
                (Some(admission.cluster_id), Some(admission.member_id));
            store.epoch = admission.epoch;
        } else if disk.store == StoreState::Empty {
            store.cluster_id = Some(epoch::random_cluster_id()?);
        }
        store.force_new_cluster = self.observed.flags.force_new_cluster;
        if let (true, StoreState::Member { epoch, .. }) = (store.force_new_cluster, disk.store) {
            store.epoch = epoch::next(SystemTime::now(), [epoch, disk.newest_epoch]);
        }
        Ok(())
    }

    /// Decides again, with the contents of an external datastore.
    pub async fn check_datastore(
        &self,
        settings: &ServerSettings,
        kv: &dyn Kv,
    ) -> anyhow::Result<()> {
        let any_object = RangeRequest {
            limit: 1,
            keys_only: true,
            ..RangeRequest::new(KeyRange::Prefix("/registry/".into()))
        };
        let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));
        let (objects, registered) = loop {
            let address = presence::address_of(kv, &settings.node_name);
            match tokio::try_join!(kv.range(any_object.clone()), address) {
                Ok(found) => break found,
                Err(error) => tracing::warn!(%error, "the store is unavailable, retrying"),
            }
            sleep(backoff.next()).await;
        };
        let mut observed = self.observed.clone();
        observed.disk.store = StoreState::External { is_empty: Some(objects.kvs.is_empty()) };
        observed.duplicate = find_duplicate(settings, &settings.node_name, registered).await;
        decide(&observed)?;
        Ok(())
    }

    /// Calls `ready` once the embedded store has a quorum, and returns when this server must stop.
    /// While it waits, `api` tells clients why. Boxed: see "Build time" in ARCHITECTURE.md.
    pub fn supervise<'a>(
        &'a self,
        members: &'a Arc<Members>,
        api: WaitingApi,
        ready: Box<dyn FnOnce() + Send>,
    ) -> BoxFuture<'a, anyhow::Error> {
        Box::pin(async move {
            let run = async {
                // Before this server tells the others its address, which a clone must not do.
                self.consult(members, Peers::default(), FIRST_PROBE_TIMEOUT).await?;
                if self.admission.is_some() || members.count() > 1 {
                    self.wait_for_quorum(members, api).await?;
                }
                if members.count() == 1 {
                    unregister_others(members).await;
                }
                ready();
                let register = async {
                    members.keep_name().await;
                    members.keep_address().await;
                    Ok(())
                };
                let (never, ()) = tokio::try_join!(self.watch_peers(members), register)?;
                Ok::<Infallible, anyhow::Error>(never)
            };
            let error = tokio::select! {
                Err(error) = run => error,
                epoch = members.superseded() => Stop::Superseded { epoch }.into(),
            };
            if let Some(Stop::Superseded { epoch }) = error.downcast_ref() {
                save(members.settings(), |record| record.newest_epoch = *epoch);
            }
            error
        })
    }

    async fn wait_for_quorum(&self, members: &Arc<Members>, api: WaitingApi) -> anyhow::Result<()> {
        let store = members.store();
        let quorum = async {
            let mut backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));
            while store.range(RangeRequest::new(KeyRange::One("/".into()))).await.is_err() {
                sleep(backoff.next()).await;
            }
        };
        let report = async {
            let (mut backoff, mut last) =
                (Backoff::new(QUIET_WAIT, Duration::from_secs(60)), Vec::new());
            loop {
                let _ = timeout(backoff.next(), async {
                    store.met_other_cluster().await;
                    sleep(FIRST_PROBE_TIMEOUT).await;
                })
                .await;
                let decision = self.consult(members, Peers::default(), PROBE_TIMEOUT).await?;
                if let Decision::Wait { unreachable } = decision
                    && unreachable != last
                {
                    tracing::warn!(
                        "waiting for quorum; unreachable servers: {}. Start them, or run `skiff server \
                         --force-new-cluster` if they are permanently lost",
                        unreachable.join(", ")
                    );
                    last = unreachable;
                }
            }
        };
        let meanwhile = async {
            // The leader cannot reach a server that has moved until it has the new address.
            let serve = async {
                sleep(QUIET_WAIT).await;
                api.serve(members.clone()).await
            };
            tokio::join!(members.keep_address(), serve).1
        };
        tokio::select! {
            () = quorum => {}
            Err::<Infallible, Stop>(stop) = report => return Err(stop.into()),
            never = meanwhile => match never {},
        }
        // Members that started at the same time did not respond before.
        let peers = Peers { has_quorum: true, ..Peers::default() };
        self.consult(members, peers, FIRST_PROBE_TIMEOUT).await?;
        Ok(())
    }

    async fn watch_peers(&self, members: &Members) -> anyhow::Result<Infallible> {
        let mut backoff = Backoff::new(FIRST_PROBE_TIMEOUT, Duration::from_secs(10));
        loop {
            members.store().met_other_cluster().await;
            let peers = Peers { is_serving: true, ..Peers::default() };
            self.consult(members, peers, PROBE_TIMEOUT).await?;
            sleep(backoff.next()).await;
        }
    }

    /// Decides again, with what the other members report.
    async fn consult(
        &self,
        members: &Members,
        mut peers: Peers,
        limit: Duration,
    ) -> Result<Decision, Stop> {
        let (store, settings) = (members.store(), members.settings());
        let me = store.identity();
        let mut own_addresses = Vec::new();
        for (member, response) in store.ask_members_within(limit).await {
            let response = response.ok();
            let same_cluster = response.iter().filter(|said| said.cluster_id == me.cluster_id);
            let own_entries = same_cluster.filter_map(|said| said.members.get_node(&me.member_id));
            let urls = own_entries.flat_map(|node| &node.peer_urls);
            own_addresses.extend(urls.filter_map(|url| address_of(url)));
            if member.id == me.member_id {
                continue;
            }
            let name = match member.node.name.as_str() {
                "" => member.node.peer_urls.join(","),
                name => name.to_owned(),
            };
            let status = response.map(|said| PeerStatus {
                cluster_id: said.cluster_id,
                epoch: said.epoch,
                is_proven: members.is_proven(said.epoch, &said.epoch_proof),
                version: said.version,
            });
            peers.members.push(Peer { name, status });
        }
        own_addresses.dedup();
        let addresses = own_addresses.into_iter().map(|ip| SocketAddr::new(ip, settings.api_port));
        let mut observed = self.observed.clone();
        observed.duplicate = find_duplicate(settings, &settings.node_name, addresses).await;
        observed.disk.store = StoreState::Member {
            cluster_id: me.cluster_id,
            epoch: me.epoch,
            joined: self.admission.is_some(),
            forced: me.forced,
        };
        observed.peers = Some(peers);
        decide(&observed)
    }

    /// Records that the server has started. `member` is `None` with an external datastore.
    pub fn complete(&self, settings: &ServerSettings, member: Option<&Identity>) {
        let epoch = member.map_or(0, |member| member.epoch);
        let marker = keys_marker(&settings.data_dir);
        if member.is_some()
            && !marker.exists()
            && let Err(error) = write_private(&marker, b"")
        {
            tracing::debug!("the next start tries again: {error}");
        }
        save(settings, |record| {
            *record = Record {
                created: true,
                external_datastore: settings.external_datastore,
                joined: self.admission.as_ref().and(member).map(|member| member.cluster_id),
                name: settings.node_name.clone(),
                address: Some(settings.api_address()),
                epoch,
                newest_epoch: record.newest_epoch.max(epoch),
            };
        });
    }
}

fn decide(observed: &Observed) -> Result<Decision, Stop> {
    match plan::decide(observed) {
        Decision::Stop(stop) => Err(stop),
        decision => Ok(decision),
    }
}

/// A restored or recovered store still lists the servers of its former cluster. Until their leases
/// expired, they would be endpoints of the API, and one of them would count as the leader.
async fn unregister_others(members: &Members) {
    let (store, name) = (members.store(), &members.settings().node_name);
    let registered =
        store.range(RangeRequest::new(KeyRange::Prefix(presence::PREFIX.into()))).await;
    for server in registered.map(|found| found.kvs).unwrap_or_default() {
        if presence::name(&server.key).as_ref() != Some(name)
            && let Err(error) = store.lease_revoke(server.lease).await
        {
            tracing::debug!(%error, "cannot unregister a former server; its lease will expire");
        }
    }
}

/// A full disk must not prevent a start.
fn save(settings: &ServerSettings, change: impl FnOnce(&mut Record)) {
    if let Err(error) = Record::update(&settings.data_dir, change) {
        tracing::warn!("cannot update this server's record; the next start tries again: {error}");
    }
}

/// The first of these earlier addresses at which another host serves this cluster's API as `name`.
async fn find_duplicate(
    settings: &ServerSettings,
    name: &str,
    addresses: impl IntoIterator<Item = SocketAddr>,
) -> Option<SocketAddr> {
    // A name that --tls-san adds is in the certificates of the other servers too.
    let listed = settings.api_names.0.iter().filter(|listed| *listed == name).count();
    if listed > usize::from(name == settings.node_name) {
        return None;
    }
    let is_own =
        |ip: IpAddr| ip == settings.node_ip || is_special(ip) || UdpSocket::bind((ip, 0)).is_ok();
    let addresses: Vec<_> = addresses.into_iter().filter(|address| !is_own(address.ip())).collect();
    for address in addresses {
        let ca_pem = std::fs::read_to_string(settings.tls_dir().join("cluster-ca.crt")).ok()?;
        let tls = client_config(&ca_pem, None).ok()?;
        let dialer = Dialer::new(&format!("https://{address}"), tls, name).ok()?;
        if timeout(FIRST_PROBE_TIMEOUT, dialer.dial()).await.is_ok_and(|dialed| dialed.is_ok()) {
            return Some(address);
        }
    }
    None
}

#[cfg(test)]
mod tests;
