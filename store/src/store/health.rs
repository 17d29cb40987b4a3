//! Checks the members: their identity, their disks, their progress and a hash of their data.
//!
//! A check has two rounds. The first finds the member that has applied the most. In the second, each
//! member waits until it has applied as much, and hashes the keys that exist at that revision. The
//! hash comes from the in-memory index, so it reads and writes nothing on disk, and does not depend
//! on compactions, snapshots or the engine.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::time::{Instant, sleep};

use super::verdict::{Agreement, MemberReport, assess};
use super::{Inner, Store};
use crate::raft::network::said::{Health, Position, Said};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// A member that takes longer to apply what another has applied is behind.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
const FIRST_CHECK_DELAY: Duration = Duration::from_secs(5);
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

impl Store {
    /// Checks every member now. Takes at most six seconds.
    pub async fn check_members(&self) -> Vec<MemberReport> {
        self.inner.check_members().await
    }

    /// True if the last comparison found that this member's data differs from the others'.
    pub fn data_differs(&self) -> bool {
        matches!(self.inner.agreement(), Agreement::Outvoted | Agreement::Disputed)
    }

    /// False if clients should use another member. If no majority tells which data is right, the
    /// leader keeps serving.
    pub fn is_data_trusted(&self) -> bool {
        match self.inner.agreement() {
            Agreement::Unknown | Agreement::Agrees => true,
            Agreement::Disputed => self.inner.raft.is_leader(),
            Agreement::Outvoted => false,
        }
    }
}

impl Inner {
    fn agreement(&self) -> Agreement {
        *self.agreement.lock()
    }

    fn set_agreement(&self, agreement: Agreement) {
        *self.agreement.lock() = agreement;
    }

    pub(super) fn health(&self) -> Health {
        let applied = {
            // Nothing is applied while this lock is held.
            let mvcc = self.replica.mvcc();
            let index = self.replica.applied().log_id.map_or(0, |id| id.index());
            Position { index, revision: mvcc.revision() }
        };
        let member_id = self.identity.member_id;
        Health {
            member_id,
            applied,
            leads: self.leadership.current() == Some(member_id),
            witness: self.identity.witness,
            disk_full: self.is_full(),
            disk_stalled: self.wal.stall().is_stalled() || self.replica.stall.is_stalled(),
            reverted: self.voting.is_reverted(),
            outvoted: self.agreement() == Agreement::Outvoted,
            hash: None,
        }
    }

    /// This member's status once it has reached `position`, with the hash of its data there.
    pub(crate) async fn said_at(&self, position: Position) -> Said {
        let reached = self.applied(position.index, Instant::now() + CATCH_UP_TIMEOUT).await.is_ok();
        let mut hash = None;
        if reached && !self.identity.witness {
            let replica = self.replica.clone();
            let compute = move || replica.mvcc().hash_at(position.revision);
            hash = self.replica.background.run("hash", compute).await.ok().flatten();
        }
        let said = self.said();
        Said { health: said.health.map(|health| Health { hash, ..health }), ..said }
    }

    async fn check_members(&self) -> Vec<MemberReport> {
        let (members, cluster_id) = (self.members(), self.identity.cluster_id);
        let mut responses = self.ask_each(&members, None, RESPONSE_TIMEOUT).await;
        let health = |at: usize| {
            let said = responses[at].as_ref().ok().filter(|said| said.cluster_id == cluster_id)?;
            Some((at, said.health.filter(|health| health.member_id == members[at].id)?))
        };
        let current: Vec<_> = (0..members.len()).filter_map(health).collect();
        let with_data = current.iter().filter(|(_, health)| !health.witness);
        let has_leader =
            self.leadership.current().is_some() || current.iter().any(|(_, health)| health.leads);
        // Without a leader, no member can catch up.
        let target = with_data.map(|(_, health)| health.applied).max();
        let target = target.filter(|_| has_leader && members.len() > 1);
        if target.is_some() {
            let asked: Vec<_> = current.iter().map(|(at, _)| members[*at].clone()).collect();
            let hashed = self.ask_each(&asked, target, RESPONSE_TIMEOUT).await;
            for ((at, _), response) in current.iter().zip(hashed) {
                responses[*at] = response;
            }
        }
        let members = members.into_iter().zip(responses).collect();
        let reports = assess(cluster_id, members, target, |id| self.has_space_alarm(id));
        self.record_agreement(&reports);
        reports
    }

    fn record_agreement(&self, reports: &[MemberReport]) {
        let own = reports.iter().find(|report| report.member.id == self.identity.member_id);
        let own = own.map_or(Agreement::Unknown, |report| report.agreement);
        if own != Agreement::Unknown {
            self.set_agreement(own);
            self.health_changed.notify_one();
        }
    }
}

/// Compares the data periodically while there are other members, unless all agreed at this revision.
pub(super) async fn run(inner: Arc<Inner>) {
    let mut metrics = inner.raft.server_metrics();
    let (mut delay, mut agreed_at) = (FIRST_CHECK_DELAY, None);
    loop {
        while metrics.borrow_and_update().membership_config.nodes().count() <= 1 {
            inner.set_agreement(Agreement::Unknown);
            if metrics.changed().await.is_err() {
                return;
            }
        }
        sleep(delay).await;
        let revision = inner.replica.mvcc().revision();
        if agreed_at == Some(revision) || inner.leadership.current().is_none() {
            continue;
        }
        delay = CHECK_INTERVAL;
        let reports = inner.check_members().await;
        agreed_at =
            reports.iter().all(|report| report.agreement == Agreement::Agrees).then_some(revision);
        let differing = reports
            .iter()
            .filter(|report| matches!(report.agreement, Agreement::Outvoted | Agreement::Disputed));
        let names: Vec<_> = differing.map(|report| report.member.node.name.as_str()).collect();
        if !names.is_empty() {
            tracing::error!(
                members = names.join(", "),
                "the store's members have different data at the same revision: save a snapshot of \
                 each, then remove the member whose data is wrong and join it again"
            );
        }
    }
}
