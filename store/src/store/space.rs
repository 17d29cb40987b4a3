//! Space on the members' disks: what is refused while there is little, and how the cluster
//! learns of it. A quota that is used up counts as a full disk.
//!
//! ```text
//! free space     what the leader takes
//! >= minimum     everything
//! less           what frees some: deletes, compactions, revoked leases; and alarms
//! ```
//!
//! All of it only as long as the log has room, which it reserves ahead. So a disk that somebody
//! else has filled to the last byte, perhaps while the store was stopped, still takes some
//! thousand deletes, and what was deleted may be what fills the disk.
//!
//! A member whose disk is full raises the alarm NOSPACE of itself, through the log, so that
//! every member can tell; it lowers it when there is space again, and nobody has to disarm
//! it. By itself that alarm refuses nothing: one of three with a full disk costs no more than
//! one that is away. Only when the others are no majority does the leader refuse what takes
//! space, instead of leaving clients to wait for an answer that cannot come. An alarm that is
//! raised by hand refuses as etcd's does; see `mvcc::alarm`.

use std::sync::Arc;
use std::time::Duration;

use skiff_kit::clock::sleep_or_forever;
use tokio::time::Instant;

use super::forward::TIMEOUT;
use super::{Inner, Store};
use crate::command::{Command, Outcome, Proposal};
use crate::kv::{Alarm, KvError};
use crate::mvcc::alarm::{AlarmChange, RaisedAlarm};

/// No event of the kernel tells of free space, so a disk that was full is looked at again.
const RETRY: Duration = Duration::from_secs(1);

impl Inner {
    fn free_bytes(&self) -> u64 {
        self.disk.free_bytes(&self.config.data_dir).unwrap_or(u64::MAX)
    }

    /// True if the member has reported that its disk is full.
    pub(super) fn has_space_alarm(&self, member: u64) -> bool {
        self.replica
            .mvcc()
            .alarms()
            .get(Alarm::NoSpace, member)
            .is_some_and(|raised| raised.by_itself)
    }

    pub(super) fn is_full(&self) -> bool {
        self.free_bytes() < self.config.min_free_bytes || !self.wal.admit(0) || self.is_over_quota()
    }

    fn is_over_quota(&self) -> bool {
        self.config.quota_bytes.is_some_and(|quota| self.replica.mvcc().bytes() >= quota)
    }

    /// As the leader: refuses commands for which there is no room.
    pub(super) fn check_room(&self, proposal: &Proposal) -> Result<(), KvError> {
        let (free, minimum) = (self.free_bytes(), self.config.min_free_bytes);
        let fits = self.wal.admit(proposal.0.len() as u64);
        let over_quota = self.is_over_quota();
        if fits && free >= minimum && !over_quota && !self.majority_is_full() {
            return Ok(());
        }
        if free < minimum || !fits || over_quota {
            self.replica.space_wake.notify_one();
        }
        if fits && takes_no_space(proposal) {
            return Ok(());
        }
        if fits && free >= minimum {
            return Err(KvError::Alarmed(Alarm::NoSpace));
        }
        Err(KvError::NoSpace { path: self.config.data_dir.display().to_string() })
    }

    /// Whether the voters with space are too few to write anything down.
    fn majority_is_full(&self) -> bool {
        let full: Vec<u64> = {
            let mvcc = self.replica.mvcc();
            let full = mvcc.alarms().iter().filter(|raised| raised.alarm == Alarm::NoSpace);
            full.map(|raised| raised.member).collect()
        };
        if full.is_empty() {
            return false;
        }
        let mut voters = self.members();
        voters.retain(|member| !member.is_learner);
        let me = self.identity.member_id;
        let away = voters.iter().filter(|voter| voter.id != me && full.contains(&voter.id)).count();
        voters.len() - away < voters.len() / 2 + 1
    }

    async fn say(&self, change: AlarmChange) -> Result<Option<RaisedAlarm>, KvError> {
        let command = Command::Alarm(change).encode();
        let proposal = Proposal::join(1, [command.as_slice()].into_iter());
        let mut applied = self.write(proposal, Instant::now() + TIMEOUT).await?;
        match applied.answers.pop() {
            Some(Ok(Outcome::Alarm(alarm))) => Ok(alarm),
            Some(Err(error)) => Err(error),
            other => {
                Err(KvError::Internal(format!("unexpected result of an alarm request: {other:?}")))
            }
        }
    }
}

fn takes_no_space(proposal: &Proposal) -> bool {
    proposal.decode().is_ok_and(|commands| commands.iter().all(|command| !command.takes_space()))
}

impl Store {
    /// Of all members. What this one says of its own disk is as of now.
    pub fn alarms(&self) -> Vec<RaisedAlarm> {
        let own = self.inner.own_alarm();
        let mut alarms: Vec<_> = self.inner.replica.mvcc().alarms().iter().collect();
        alarms.retain(|raised| *raised != own);
        let known =
            alarms.iter().any(|raised| (raised.alarm, raised.member) == (own.alarm, own.member));
        if !known && self.inner.is_full() {
            self.inner.replica.space_wake.notify_one();
            alarms.push(own);
            alarms.sort_by_key(|raised| (raised.alarm, raised.member));
        }
        alarms
    }

    /// Raises or lowers an alarm on all members. The alarm that is raised now, or was.
    pub async fn alarm(&self, change: AlarmChange) -> Result<Option<RaisedAlarm>, KvError> {
        self.check_open()?;
        self.inner.say(change).await
    }
}

impl Inner {
    fn own_alarm(&self) -> RaisedAlarm {
        let member = self.identity.member_id;
        RaisedAlarm { member, alarm: Alarm::NoSpace, by_itself: true }
    }

    /// What the cluster does not know yet of this member's disk.
    fn news(&self, full: bool) -> Option<AlarmChange> {
        let own = self.own_alarm();
        let known = self.replica.mvcc().alarms().get(own.alarm, own.member);
        let change = |raise| Some(AlarmChange { raise, of: own });
        match known {
            None if full => change(true),
            Some(raised) if raised == own && !full => change(false),
            _ => None,
        }
    }
}

/// Keeps the cluster's knowledge of this member's disk up to date.
pub(super) async fn run(inner: Arc<Inner>) {
    loop {
        let full = inner.is_full();
        if full {
            inner.health_changed.notify_one();
        }
        let news = inner.news(full);
        let mut unknown = false;
        if let Some(change) = news {
            let path = inner.config.data_dir.display();
            match (full, inner.is_over_quota()) {
                (false, _) => tracing::warn!(%path, "space is available again"),
                (true, true) => tracing::warn!(
                    %path,
                    quota_bytes = inner.config.quota_bytes,
                    "the storage quota is exceeded: to resume writes, delete keys and \
                     compact the history, or raise the quota"
                ),
                (true, false) => tracing::warn!(%path, "the disk is full"),
            }
            if let Err(error) = inner.say(change).await {
                tracing::debug!(%error, "cannot report this member's disk space to the cluster yet");
                unknown = true;
            }
        }
        let again = (full || unknown).then_some(RETRY);
        tokio::select! {
            () = inner.replica.space_wake.notified(), if again.is_none() => {}
            () = sleep_or_forever(again) => {}
        }
    }
}
