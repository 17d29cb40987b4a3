//! Asking other members who they are: without a leader, and without knowing whether they are of this cluster.

use std::time::Duration;

use futures_util::future::join_all;

use super::members::Member;
use super::{Inner, Store};
use crate::codec::Encoder;
use crate::raft::network::envelope::{Envelope, decode_answer};
use crate::raft::network::said::{Position, Said};
use crate::raft::network::transport::{Method, Target, Transport};
use crate::raft::types::{MemberId, MemberNode};

/// For one of them to answer.
const PATIENCE: Duration = Duration::from_secs(5);

pub(super) fn target(id: MemberId, node: &MemberNode) -> Target {
    Target { id, name: node.name.clone(), urls: node.peer_urls.clone() }
}

/// With a position, the member also hashes its data there. Older releases ignore it.
pub(super) async fn ask(
    transport: &dyn Transport,
    target: &Target,
    position: Option<Position>,
) -> Result<Said, String> {
    let mut body = Encoder::default();
    if let Some(position) = position {
        position.encode(&mut body);
    }
    let message = Envelope { cluster_id: 0, from: 0, to: 0 }.wrap(&body.finish());
    let answer = transport.call(target, Method::Members, message, PATIENCE).await;
    let answer = answer.map_err(|error| error.to_string())?;
    let body = decode_answer(answer).map_err(|error| format!("{target}: {error}"))?;
    let body = body.map_err(|refusal| format!("{target}: {refusal}"))?;
    Said::decode(body).map_err(|error| format!("{target}: {error}"))
}

impl Store {
    /// What each of the members says of itself, or why it says nothing. Takes five seconds at most.
    pub async fn ask_members(&self) -> Vec<(Member, Result<Said, String>)> {
        self.ask_members_within(PATIENCE).await
    }

    /// Sets the bytes that this member reports with its epoch. The store does not interpret them.
    pub fn set_epoch_proof(&self, proof: bytes::Bytes) {
        self.inner.epoch_proof.get_or_init(|| proof);
    }

    /// Returns when a member of another cluster has responded at the address of one of this cluster's.
    pub async fn met_other_cluster(&self) {
        self.inner.network.other_cluster.notified().await;
    }

    /// Like `ask_members`, with another time limit.
    pub async fn ask_members_within(&self, limit: Duration) -> Vec<(Member, Result<Said, String>)> {
        let members = self.members();
        let responses = self.inner.ask_each(&members, None, limit).await;
        members.into_iter().zip(responses).collect()
    }
}

impl Inner {
    /// The responses are in the order of `members`, which may include this one.
    pub(super) async fn ask_each(
        &self,
        members: &[Member],
        position: Option<Position>,
        limit: Duration,
    ) -> Vec<Result<Said, String>> {
        let mut requests = Vec::new();
        for member in members {
            let target = target(member.id, &member.node);
            requests.push(async move {
                match (target.id == self.identity.member_id, position) {
                    (true, None) => Ok(self.said()),
                    (true, Some(position)) => Ok(self.said_at(position).await),
                    (false, _) => {
                        let request = ask(&*self.network.transport, &target, position);
                        let response = tokio::time::timeout(limit, request).await;
                        response.unwrap_or_else(|_| Err(format!("{target}: no response")))
                    }
                }
            });
        }
        join_all(requests).await
    }
}
