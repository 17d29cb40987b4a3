//! A witness: a member that votes and keeps a log, but no keys. With it two machines that have the data go on when any
//! one of the three is lost.
//!
//! What was acknowledged is in the logs of two of the three. If the member that led is lost, the other one with data may
//! lack entries that only the witness has. Then the witness leads for a moment: it sends them, and gives the lead away
//! as soon as the other has them all. It never answers a client, and never sends a snapshot, which would be an empty one.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;

use super::Inner;
use super::members::{Member, MemberError};
use crate::config::Config;
use crate::raft::types::MemberId;

/// Of its log, for the member that comes back just when the other one is lost.
const KEEP_ENTRIES: u64 = 10_000;

/// Clients find nothing here, and are not sent here.
pub(super) fn settings(mut config: Config) -> Config {
    if config.witness {
        config.client_urls.clear();
        config.snapshot_keep_entries = config.snapshot_keep_entries.max(KEEP_ENTRIES);
    }
    config
}

/// Where clients are served there are data: one such voter has to stay.
pub(super) fn check_removal(members: &[Member], removed: MemberId) -> Result<(), MemberError> {
    let keeps = |member: &Member| {
        !member.is_learner && member.id != removed && !member.node.client_urls.is_empty()
    };
    let had = members.iter().any(|member| !member.node.client_urls.is_empty());
    match had && !members.iter().any(keeps) {
        true => Err(MemberError::TooFewStarted),
        false => Ok(()),
    }
}

/// Gives the lead away whenever this member has it.
pub(super) async fn run(inner: Arc<Inner>) {
    let mut server = inner.raft.server_metrics();
    let mut all = inner.raft.metrics();
    loop {
        server.borrow_and_update();
        all.borrow_and_update();
        let leads = inner.raft.is_leader();
        if leads && let Some(heir) = heir(&inner) {
            tracing::info!(to = format!("{heir:x}"), "this witness is transferring leadership");
            if inner.raft.trigger().transfer_leader(heir).await.is_err() {
                return;
            }
            // Asked again if the other has not taken it.
            let taken = async { while inner.raft.is_leader() && server.changed().await.is_ok() {} };
            let patience = Duration::from_millis(inner.config.election_timeout_ms);
            let _ = tokio::time::timeout(patience, taken).await;
            continue;
        }
        tokio::select! {
            biased;
            changed = server.changed() => if changed.is_err() { return },
            changed = all.changed(), if leads => if changed.is_err() { return },
        }
    }
}

/// A voter that has all of the log.
fn heir(inner: &Inner) -> Option<MemberId> {
    let metrics = inner.raft.metrics();
    let metrics = metrics.borrow_watched();
    let has_all = |id: &MemberId| {
        let matched = metrics.replication.as_ref()?.get(id)?.as_ref()?;
        Some(Some(matched.index()) == metrics.last_log_index)
    };
    let mut voters = metrics.membership_config.voter_ids();
    voters.find(|id| *id != inner.identity.member_id && has_all(id) == Some(true))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::types::MemberNode;

    #[test]
    fn the_last_member_with_data_stays() {
        let member = |id: u64, serves: bool| {
            let client_urls = if serves { vec!["http://c:2379".to_owned()] } else { Vec::new() };
            let (name, peer_urls) = (format!("m{id}"), vec![format!("http://m{id}:2380")]);
            let node = MemberNode { name, peer_urls, client_urls, promote: false };
            Member { id, node, is_learner: false }
        };
        let (a, b, witness) = (member(1, true), member(2, true), member(3, false));
        assert_eq!(check_removal(&[a.clone(), b, witness.clone()], 1), Ok(()));
        assert_eq!(check_removal(&[a.clone(), witness.clone()], 3), Ok(()));
        assert_eq!(check_removal(&[a, witness], 1), Err(MemberError::TooFewStarted));
    }
}
