//! The Raft library's network over a [`Transport`]: encodes, calls, decodes.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::OptionalSend;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::backoff::CampaignBackoff;
use super::envelope::{Envelope, Refusal, decode_answer};
use super::messages;
use super::transport::{CallError, Method, Target, Transport};
use crate::Config;
use crate::codec::DecodeError;
use crate::raft::runtime::random;
use crate::raft::state_machine::SnapshotOf;
use crate::raft::types::*;
use crate::snapshot::SnapshotFile;

/// Makes the clients of all members.
#[derive(Debug, Clone)]
pub struct Network {
    pub transport: Arc<dyn Transport>,
    pub cluster_id: u64,
    pub id: MemberId,
    /// A witness has no keys to send: who lacks more than its log holds waits for another member.
    pub witness: bool,
    /// The newest list of members, by its entry, on which another did not find this one.
    pub refused: watch::Sender<u64>,
    /// Notified when a member of another cluster responds.
    pub other_cluster: Arc<Notify>,
    /// Where members are now that have moved: Raft goes on with the clients that it has.
    moved: watch::Sender<BTreeMap<MemberId, Vec<String>>>,
    timing: Arc<Timing>,
}

/// openraft suggests timeouts of about one heartbeat interval, which a slow disk or a distant member
/// always exceeds. It accepts later responses, so these replace them.
#[derive(Debug)]
struct Timing {
    /// A later response could not renew the leader's lease.
    heartbeat_timeout: Duration,
    /// For the other calls, which wait for the member's disk.
    call_timeout: Duration,
    campaigns: Mutex<CampaignBackoff>,
}

impl Network {
    pub fn new(
        transport: Arc<dyn Transport>,
        cluster_id: u64,
        id: MemberId,
        witness: bool,
        config: &Config,
    ) -> Self {
        let election_timeout = Duration::from_millis(config.election_timeout_ms);
        let timing = Arc::new(Timing {
            heartbeat_timeout: Duration::from_millis(config.leader_lease_ms()),
            call_timeout: election_timeout,
            campaigns: Mutex::new(CampaignBackoff::new(election_timeout)),
        });
        let (refused, moved) = (watch::Sender::new(0), watch::Sender::default());
        let other_cluster = Arc::default();
        Self { transport, cluster_id, id, witness, refused, other_cluster, moved, timing }
    }

    /// Holds for all clients of this member.
    pub fn has_moved(&self, member: MemberId, urls: Vec<String>) {
        self.moved.send_modify(|moved| {
            moved.insert(member, urls);
        });
    }

    /// To call a member for anything but appends.
    pub fn peer(&self, target: MemberId, node: &MemberNode) -> Peer {
        self.append_peer(target, node, Method::AppendEntries)
    }

    fn append_peer(&self, target: MemberId, node: &MemberNode, append: Method) -> Peer {
        // It may have moved once more, while another member led.
        self.moved.send_if_modified(|moved| {
            let known = moved.get_mut(&target).filter(|urls| **urls != node.peer_urls);
            known.map(|urls| urls.clone_from(&node.peer_urls)).is_some()
        });
        Peer {
            transport: self.transport.clone(),
            refused: self.refused.clone(),
            other_cluster: self.other_cluster.clone(),
            moved: self.moved.clone(),
            envelope: Envelope { cluster_id: self.cluster_id, from: self.id, to: target },
            target: Target { id: target, name: node.name.clone(), urls: node.peer_urls.clone() },
            append,
            acknowledged: None,
            witness: self.witness,
            timing: self.timing.clone(),
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: MemberId, node: &MemberNode) -> Peer {
        self.peer(target, node)
    }

    async fn new_heartbeat_client(&mut self, target: MemberId, node: &MemberNode) -> Peer {
        self.append_peer(target, node, Method::Heartbeat)
    }
}

/// A member that is called.
pub struct Peer {
    transport: Arc<dyn Transport>,
    refused: watch::Sender<u64>,
    other_cluster: Arc<Notify>,
    moved: watch::Sender<BTreeMap<MemberId, Vec<String>>>,
    envelope: Envelope,
    target: Target,
    /// How its appends are sent.
    append: Method,
    /// The last entry that it has acknowledged to this client.
    acknowledged: Option<LogId>,
    witness: bool,
    timing: Arc<Timing>,
}

impl Peer {
    /// Where it is now.
    fn target(&self) -> Cow<'_, Target> {
        match self.moved.borrow().get(&self.target.id) {
            Some(urls) if *urls != self.target.urls => {
                Cow::Owned(Target { urls: urls.clone(), ..self.target.clone() })
            }
            _ => Cow::Borrowed(&self.target),
        }
    }

    fn unreachable(&self, error: impl std::fmt::Display) -> Unreachable<TypeConfig> {
        Unreachable::from_string(format!("{}: {error}", self.target()))
    }

    fn may_campaign(&self, term: u64) -> bool {
        let mut campaigns = self.timing.campaigns.lock();
        campaigns.allows(term, Instant::now(), random())
    }

    fn opened<T>(
        &self,
        answer: Bytes,
        decode: impl FnOnce(Bytes) -> Result<T, DecodeError>,
    ) -> Result<T, Unreachable<TypeConfig>> {
        let body = decode_answer(answer).map_err(|error| self.unreachable(error))?;
        let body = body.map_err(|refusal| {
            self.note(&refusal);
            self.unreachable(refusal)
        })?;
        decode(body).map_err(|error| self.unreachable(error))
    }

    fn note(&self, refusal: &Refusal) {
        if let Refusal::WrongCluster(_) = refusal {
            self.other_cluster.notify_one();
        }
        if let Refusal::NotMember(index) = refusal {
            self.refused.send_if_modified(|known| {
                let newer = *index > *known;
                *known = (*known).max(*index);
                newer
            });
        }
    }

    /// One call that is not Raft's, and the body of its answer.
    pub async fn ask(
        &self,
        method: Method,
        body: &[u8],
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        let message = self.envelope.wrap(body);
        let target = self.target();
        let answer = self.transport.call(&target, method, message, timeout).await?;
        let to = || target.to_string();
        let body = decode_answer(answer)
            .map_err(|error| CallError::Lost { to: to(), cause: error.to_string() })?;
        body.map_err(|refusal| {
            self.note(&refusal);
            CallError::NotSent { to: to(), cause: refusal.to_string() }
        })
    }

    /// Sends one of Raft's calls, and decodes the response.
    async fn call<T>(
        &self,
        method: Method,
        body: Bytes,
        decode: impl FnOnce(Bytes) -> Result<T, DecodeError>,
    ) -> Result<T, RPCError<TypeConfig>> {
        let message = self.envelope.wrap(&body);
        let target = self.target();
        let timeout = match method {
            Method::Heartbeat => self.timing.heartbeat_timeout,
            _ => self.timing.call_timeout,
        };
        let answer = self.transport.call(&target, method, message, timeout).await;
        let answer = answer.map_err(|error| Unreachable::new(&error))?;
        self.opened(answer, decode).map_err(RPCError::Unreachable)
    }
}

impl RaftNetworkV2<TypeConfig> for Peer {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        let (previous, last) = (rpc.prev_log_id, rpc.entries.last().map(|entry| entry.log_id));
        let decode = |answer| messages::decode_appended(answer, previous, last);
        let vote = rpc.vote;
        let result = self.call(self.append, messages::encode_append(rpc), decode).await?;
        match result {
            Ok(matched) => self.acknowledged = matched,
            Err(AppendError::Conflict { .. })
                if self.acknowledged.is_some() && self.append != Method::Heartbeat =>
            {
                // It may have been reverted. Only a heartbeat tells it so, and Raft is about to
                // forget what it had acknowledged.
                let prev_log_id = self.acknowledged;
                let heartbeat = AppendEntriesRequest {
                    vote,
                    prev_log_id,
                    entries: Vec::new(),
                    leader_commit: None,
                };
                self.call(Method::Heartbeat, messages::encode_append(heartbeat), Ok).await?;
                self.acknowledged = None;
            }
            Err(_) => {}
        }
        Ok(result)
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let body = messages::encode_vote_request(&rpc, false);
        self.call(Method::Vote, body, messages::decode_voted).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        if !self.may_campaign(rpc.vote.leader_id.term) {
            return Err(self.unreachable("waiting for the previous election to end").into());
        }
        let body = messages::encode_vote_request(&rpc, true);
        self.call(Method::Vote, body, messages::decode_voted).await
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let body = messages::encode_transfer(&req);
        self.call(Method::TransferLeader, body, messages::decode_transferred).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        if self.witness {
            let why = "a witness has no snapshot to send";
            return Err(StreamingError::Unreachable(self.unreachable(why)));
        }
        let applied = AppliedTo {
            log_id: snapshot.meta.last_log_id,
            membership: snapshot.meta.last_membership.clone(),
        };
        let header = self.envelope.wrap(&messages::encode_snapshot_header(&vote, &applied));
        let target = self.target();
        let answer = tokio::select! {
            biased;
            answer = self.transport.send_snapshot(&target, header, snapshot.snapshot) => answer,
            closed = cancel => return Err(StreamingError::Closed(closed)),
        };
        let answer =
            answer.map_err(|error| StreamingError::Unreachable(Unreachable::new(&error)))?;
        self.opened(answer, messages::decode_installed).map_err(StreamingError::Unreachable)
    }
}
