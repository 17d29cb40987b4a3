//! When a member may vote and campaign.
//!
//! Raft assumes that a member never forgets an entry. One that is reverted to an earlier copy of its
//! directory does, and its vote could then elect a leader that lacks acknowledged writes.
//!
//! | The member | Votes for |
//! |---|---|
//! | has caught up with a leader | any candidate that Raft allows |
//! | has just started | a candidate whose log is as new as that of each voter that responds |
//! | knows that it was reverted | the same, but only if all voters respond |
//!
//! It knows if its log directory is a copy, if it has no log although it has run before, or if a
//! heartbeat names an entry that it lacks: heartbeats name only entries that it has acknowledged.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::raft::AppendEntriesRequest;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, timeout};

use super::Inner;
use super::identity::{self, Identity};
use super::members::members_of;
use crate::raft::types::{LogId, TypeConfig, term_of};

/// A member with no sign of a revert votes freely after this many election timeouts. The voter with
/// the newest log may be unable to win.
const STARTUP_TIMEOUTS: u32 = 5;

/// Term and index of a log's last entry.
type LogEnd = (u64, u64);

pub(crate) struct Voting {
    state: watch::Sender<State>,
    /// Held while `State::reverted` is changed and saved.
    saving: Mutex<()>,
}

#[derive(Debug, Clone, Copy, Default)]
struct State {
    caught_up: bool,
    reverted: bool,
    survey: Option<Survey>,
    /// It cannot serve as the leader, and leaves elections to the others.
    defers: bool,
}

/// What the other voters reported last.
#[derive(Debug, Clone, Copy)]
struct Survey {
    newest: LogEnd,
    all_responded: bool,
}

impl State {
    fn allows(&self, candidate: LogEnd) -> bool {
        let is_safe =
            |survey: Survey| candidate >= survey.newest && (survey.all_responded || !self.reverted);
        self.caught_up || self.survey.is_some_and(is_safe)
    }
}

impl Voting {
    pub fn new(identity: &Identity) -> Self {
        let state = State { reverted: identity.catching_up, ..State::default() };
        Self { state: watch::Sender::new(state), saving: Mutex::default() }
    }

    pub fn is_reverted(&self) -> bool {
        self.state.borrow().reverted
    }

    /// True if accepting this request gives a member that has not caught up every committed entry.
    pub fn is_completed_by(&self, request: &AppendEntriesRequest<TypeConfig>) -> bool {
        let last = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
        // A leader knows what is committed only after it has committed an entry of its own.
        let is_current = |commit: LogId| term_of(&commit) == request.vote.leader_id.term;
        !self.state.borrow().caught_up
            && request.leader_commit.is_some_and(is_current)
            && last >= request.leader_commit
    }
}

impl Inner {
    pub(super) fn log_end(&self) -> LogEnd {
        self.wal.last().map_or((0, 0), |(index, term)| (term, index))
    }

    fn lease(&self) -> Duration {
        Duration::from_millis(self.config.leader_lease_ms())
    }

    /// Waits for the first survey after a start.
    pub(crate) async fn may_vote_for(&self, candidate: LogEnd) -> bool {
        let mut state = self.voting.state.subscribe();
        let surveyed = state.wait_for(|state| state.caught_up || state.survey.is_some());
        let _ = timeout(self.lease(), surveyed).await;
        self.voting.state.borrow().allows(candidate)
    }

    pub(super) fn defer_elections(&self, defers: bool) {
        self.update_voting(|state| state.defers = defers);
    }

    fn update_voting(&self, change: impl FnOnce(&mut State)) {
        let own = self.log_end();
        self.voting.state.send_modify(|state| {
            change(state);
            let may_campaign = state.allows(own) && !state.defers && !self.removed.is_cancelled();
            self.raft.runtime_config().elect(may_campaign);
        });
    }

    /// Saved before the leader learns of it, because the leader reports it only once.
    pub(crate) async fn mark_reverted(&self) {
        let _saving = self.voting.saving.lock().await;
        if !self.voting.is_reverted() {
            tracing::warn!(
                "this member has lost entries that it had acknowledged, as after a revert to a VM \
                 snapshot; it does not vote until it has caught up"
            );
            self.update_voting(|state| {
                *state = State { reverted: true, defers: state.defers, ..State::default() }
            });
            self.save_catching_up(true).await;
        }
    }

    pub(crate) async fn mark_caught_up(&self) {
        let _saving = self.voting.saving.lock().await;
        let was_reverted = self.voting.is_reverted();
        self.update_voting(|state| (state.caught_up, state.reverted) = (true, false));
        if was_reverted {
            tracing::info!("this member has caught up with the cluster");
            self.save_catching_up(false).await;
        }
    }

    async fn save_catching_up(&self, catching_up: bool) {
        let identity = Identity { catching_up, ..self.identity.clone() };
        let (disk, directory) = (self.disk.clone(), self.config.data_dir.clone());
        let save = move || identity::save(&*disk, &directory, &identity);
        if let Ok(Err(error)) = self.replica.background.run("save identity", save).await {
            tracing::warn!(%error, "cannot record whether this member has caught up");
        }
    }
}

pub(super) async fn run(inner: Arc<Inner>) {
    let mut state = inner.voting.state.subscribe();
    while state.wait_for(|state| !state.caught_up).await.is_ok() {
        tokio::select! {
            biased;
            _ = async { state.wait_for(|state| state.caught_up).await.is_ok() } => {}
            () = survey(&inner) => inner.mark_caught_up().await,
        }
    }
}

/// Queries the other voters repeatedly. Returns when this member leads, or has waited long enough.
async fn survey(inner: &Inner) {
    let (me, cluster_id) = (inner.identity.member_id, inner.identity.cluster_id);
    let election_timeout = Duration::from_millis(inner.config.election_timeout_ms);
    let deadline = Instant::now() + election_timeout * STARTUP_TIMEOUTS;
    let mut newer_members = None;
    while !inner.raft.is_leader() && (inner.voting.is_reverted() || Instant::now() < deadline) {
        let own_members = inner.raft.server_metrics().borrow_watched().membership_config.clone();
        let mut voters = members_of(newer_members.as_ref().unwrap_or(own_members.membership()));
        voters.retain(|member| !member.is_learner && member.id != me);
        let responses = inner.ask_each(&voters, None, inner.lease()).await;
        let responses: Vec<_> =
            responses.into_iter().flatten().filter(|said| said.cluster_id == cluster_id).collect();
        let own = inner.log_end();
        let newest = responses.iter().max_by_key(|said| said.last).filter(|said| said.last > own);
        let mut all_responded = !voters.is_empty() && responses.len() == voters.len();
        if let Some(newest) = newest {
            // This member's own list may be out of date.
            let was_asked = |id| id == me || voters.iter().any(|voter| voter.id == id);
            all_responded &= newest.members.voter_ids().all(was_asked);
            newer_members = Some(newest.members.clone());
            // A member publishes its client URLs after it has joined.
            let has_run =
                newest.members.get_node(&me).is_some_and(|node| !node.client_urls.is_empty());
            if has_run && own == (0, 0) {
                inner.mark_reverted().await;
            }
        }
        let survey = Survey { newest: newest.map_or((0, 0), |said| said.last), all_responded };
        inner.update_voting(|state| state.survey = Some(survey));
        tokio::time::sleep(inner.lease()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reverted_member_votes_only_if_all_voters_respond() {
        let state = |reverted, all_responded| State {
            reverted,
            survey: Some(Survey { newest: (2, 10), all_responded }),
            ..State::default()
        };
        assert!(!State::default().allows((9, 99)));
        assert!(state(false, false).allows((2, 10)));
        assert!(!state(false, false).allows((2, 9)));
        assert!(!state(true, false).allows((9, 99)));
        assert!(state(true, true).allows((2, 10)));
        assert!(!state(true, true).allows((1, 99)));
        assert!(State { caught_up: true, ..State::default() }.allows((0, 0)));
    }
}
