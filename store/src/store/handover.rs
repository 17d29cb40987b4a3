//! A member whose disk is full or stalled, or whose data is wrong, hands leadership to another.
//!
//! It keeps leading if no other member can, so that reads and deletes continue. For the same reason
//! it only delays its own campaigns: it may have the only complete log.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use skiff_kit::clock::sleep_or_forever;
use tokio::time::{Instant, timeout};

use super::Inner;
use super::members::{Member, READY_LAG};
use crate::raft::network::said::Said;

/// How many election timeouts the other members get to elect one of themselves.
const DEFERRED_TIMEOUTS: u32 = 3;

impl Inner {
    fn election_timeout(&self) -> Duration {
        Duration::from_millis(self.config.election_timeout_ms)
    }

    /// True if a write that finds no space here should be sent to the next leader. It does not wait
    /// for the transfer: a follower gives up on a forwarded write when the leader changes.
    pub(super) fn expects_successor(&self) -> bool {
        if !self.raft.is_leader() {
            return true;
        }
        let expects = self.is_full()
            && !self.no_successor.load(Ordering::Relaxed)
            && !self.candidates().is_empty();
        if expects {
            self.health_changed.notify_one();
        }
        expects
    }

    async fn hand_over(&self) {
        let successor = self.successor().await;
        self.no_successor.store(successor.is_none(), Ordering::Relaxed);
        let Some(successor) = successor else { return };
        tracing::warn!(
            to = successor.node.name,
            "transferring leadership, because this member's disk is full or stalled, or its data differs"
        );
        if self.raft.trigger().transfer_leader(successor.id).await.is_ok() {
            let moved = self.leadership.moved(self.identity.member_id);
            let _ = timeout(self.election_timeout(), moved).await;
        }
    }

    /// The other voters that have data and have not reported a full disk.
    fn candidates(&self) -> Vec<Member> {
        let mut voters = self.members();
        // A witness has no client URLs.
        voters.retain(|member| {
            member.id != self.identity.member_id
                && !member.is_learner
                && !member.node.client_urls.is_empty()
                && !self.has_space_alarm(member.id)
        });
        voters
    }

    /// Of the candidates that can lead, the one with the newest log.
    async fn successor(&self) -> Option<Member> {
        let voters = self.candidates();
        let limit = Duration::from_millis(self.config.leader_lease_ms());
        let (_, own_index) = self.log_end();
        let can_lead = |said: &Said| {
            said.cluster_id == self.identity.cluster_id
                && said.last.1 + READY_LAG >= own_index
                && said.health.is_none_or(|health| health.can_lead() && !health.reverted)
        };
        let responses = self.ask_each(&voters, None, limit).await;
        let candidates = voters.into_iter().zip(responses);
        let candidates =
            candidates.filter_map(|(voter, said)| Some((voter, said.ok().filter(can_lead)?)));
        candidates.max_by_key(|(_, said)| said.last).map(|(voter, _)| voter)
    }
}

pub(super) async fn run(inner: Arc<Inner>) {
    let me = inner.identity.member_id;
    let mut leader = inner.leadership.watch();
    let mut last_followed = Instant::now();
    loop {
        let current = *leader.borrow_and_update();
        let is_unfit = !inner.sole_voter.is_only() && !inner.health().can_lead();
        if current.is_some_and(|id| id != me) {
            last_followed = Instant::now();
        }
        let others_may_win = last_followed.elapsed() < inner.election_timeout() * DEFERRED_TIMEOUTS;
        inner.defer_elections(is_unfit && others_may_win);
        if is_unfit && current == Some(me) {
            inner.hand_over().await;
        } else {
            inner.no_successor.store(false, Ordering::Relaxed);
        }
        tokio::select! {
            biased;
            changed = leader.changed() => if changed.is_err() { return },
            () = inner.health_changed.notified() => {}
            () = inner.wal.stall().stalled() => {}
            () = inner.replica.stall.stalled() => {}
            () = sleep_or_forever(is_unfit.then(|| inner.election_timeout())) => {}
        }
    }
}
