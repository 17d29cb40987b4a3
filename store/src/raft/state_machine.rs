//! The Raft library's state machine over the replica.

use std::io;
use std::sync::Arc;

use futures_util::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine, Snapshot};
use openraft::{EntryPayload, OptionalSend};
use skiff_kit::panics;

use super::log::SoleVoter;
use super::types::*;
use crate::engine::worker::EngineStopped;
use crate::engine::{EngineError, Meta};
use crate::kv::LeaseId;
use crate::mvcc::revision::Rev;
use crate::replica::Replica;
use crate::snapshot::{Header, SnapshotError, SnapshotFile, SnapshotWriter};

/// Entries applied in one round: one hold of the lock, one batch for the engine.
const ROUND_ENTRIES: usize = 64;

#[derive(Clone)]
pub struct Machine {
    replica: Arc<Replica>,
    sole_voter: SoleVoter,
    /// Takes note of how far the log goes and who the members are, and of nothing that clients wrote.
    witness: bool,
}

pub type SnapshotOf = Snapshot<Term, MemberSet, SnapshotFile>;

impl Machine {
    pub fn new(replica: Arc<Replica>, sole_voter: SoleVoter, witness: bool) -> Self {
        Self { replica, sole_voter, witness }
    }

    async fn round(&self, entries: &mut Vec<EntryResponder<TypeConfig>>) -> io::Result<()> {
        panics::drill("store", "apply");
        let mut applied = self.replica.applied();
        for (entry, _) in entries.iter() {
            applied.log_id = Some(entry.log_id);
            if let EntryPayload::Membership(members) = &entry.payload {
                applied.membership = StoredMembership::new(Some(entry.log_id), members.clone());
            }
        }
        let proposals: Vec<_> = entries
            .iter()
            .map(|(entry, _)| match &entry.payload {
                EntryPayload::Normal(proposal) if !self.witness => Some(proposal),
                _ => None,
            })
            .collect();
        let round = self.replica.apply(&proposals, applied).map_err(io::Error::other)?;
        for ((_, responder), answers) in entries.drain(..).zip(round.answers) {
            if let Some(responder) = responder {
                responder.send(answers);
            }
        }
        let written = self.replica.queue.write(round.batches);
        self.replica.stall.observe(written).await.map_err(io::Error::other)
    }
}

impl RaftStateMachine<TypeConfig> for Machine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let applied = self.replica.applied();
        Ok((applied.log_id, applied.membership))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let mut round = Vec::with_capacity(ROUND_ENTRIES);
        while let Some(entry) = entries.next().await {
            round.push(entry?);
            if round.len() >= ROUND_ENTRIES {
                self.round(&mut round).await?;
            }
        }
        if !round.is_empty() {
            self.round(&mut round).await?;
        }
        Ok(())
    }

    /// The snapshot task writes snapshots by itself, because a disk that is full must not
    /// stop Raft, and then asks for this: to take note of the file. Nothing is written here
    /// unless Raft cannot do without.
    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Builder> {
        let known = self.replica.snapshot_file().is_some();
        (known || force).then(|| Builder { replica: self.replica.clone() })
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        Builder { replica: self.replica.clone() }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotFile,
    ) -> Result<(), io::Error> {
        self.sole_voter.follow(meta.last_membership.membership());
        // Batches on their way must not land in the new content.
        self.replica.queue.barrier().await.map_err(io::Error::other)?;
        let (replica, witness) = (self.replica.clone(), self.witness);
        let install = move || match witness {
            true => replica.install(&without_records(&replica, &snapshot)?),
            false => replica.install(&snapshot),
        };
        let installed = self.replica.background.run("install snapshot", install).await;
        installed.map_err(io::Error::other)?.map_err(io::Error::other)?;
        tracing::info!(revision = self.replica.mvcc().revision(), "state rebuilt from a snapshot");
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<SnapshotOf>, io::Error> {
        loop {
            let Some(file) = self.replica.snapshot_file() else { return Ok(None) };
            match describe(file.clone()) {
                Ok(snapshot) => return Ok(Some(snapshot)),
                Err(error) => {
                    let now = self.replica.snapshot_file();
                    if now.is_none_or(|now| now.path() == file.path()) {
                        return Err(error);
                    }
                    // It has gone for a later one meanwhile.
                }
            }
        }
    }
}

/// What a witness keeps of another member's.
fn without_records(replica: &Replica, file: &SnapshotFile) -> Result<SnapshotFile, SnapshotError> {
    let applied = file.read()?.header.meta.applied;
    let (revision, compacted) = {
        let mvcc = replica.mvcc();
        (mvcc.revision(), mvcc.compacted())
    };
    let meta = Meta { revision, compacted, applied, ..Meta::default() };
    let header = Header { cluster_id: replica.cluster_id, meta, leases: Vec::new() };
    replica.snapshots.write(&header, |_| Ok(()))
}

pub struct Builder {
    replica: Arc<Replica>,
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf, io::Error> {
        let file = match self.replica.snapshot_file() {
            Some(file) => file,
            None => {
                let written = write_snapshot(&self.replica).await.map_err(io::Error::other)?;
                written.ok_or_else(|| io::Error::other("a newer snapshot superseded this one"))?
            }
        };
        describe(file)
    }
}

fn describe(file: SnapshotFile) -> io::Result<SnapshotOf> {
    let header = file.read().map_err(io::Error::other)?.header;
    let applied = AppliedTo::decode(header.meta.applied).map_err(io::Error::other)?;
    Ok(Snapshot { meta: applied.snapshot_meta(), snapshot: file })
}

/// The state as it was when it was made, while writes go on: records are never changed, and
/// as long as it lives none are removed.
pub struct View {
    replica: Arc<Replica>,
    pub applied: AppliedTo,
    pub meta: Meta,
    leases: Vec<(LeaseId, i64)>,
}

impl View {
    pub fn new(replica: Arc<Replica>) -> Self {
        let (applied, meta, leases) = {
            // Under this lock nothing is applied, so the three agree.
            let mut mvcc = replica.mvcc_mut();
            mvcc.pin();
            let applied = replica.applied();
            let meta = Meta {
                revision: mvcc.revision(),
                compacted: mvcc.compacted(),
                digest: Default::default(),
                alarms: mvcc.alarms().clone(),
                applied: applied.encode(),
            };
            let leases = mvcc.leases().iter().map(|(id, lease)| (id, lease.ttl_seconds)).collect();
            (applied, meta, leases)
        };
        Self { replica, applied, meta, leases }
    }

    pub fn header(&self) -> Header {
        Header {
            cluster_id: self.replica.cluster_id,
            meta: self.meta.clone(),
            leases: self.leases.clone(),
        }
    }

    /// Waits until the engine has it all.
    pub async fn settle(&self) -> Result<(), EngineStopped> {
        self.replica.queue.barrier().await
    }

    /// Writes every record. Blocks; only after [`View::settle`].
    pub fn fill<W: std::io::Write>(
        &self,
        writer: &mut SnapshotWriter<W>,
    ) -> Result<(), SnapshotError> {
        let last = Rev::new(self.meta.revision, u32::MAX);
        let mut fault = None;
        self.replica.engine.scan(Rev::default(), last, &mut |rev, record| {
            fault = writer.record(rev, &record).err();
            fault.is_none()
        })?;
        fault.map_or(Ok(()), Err)
    }
}

impl Drop for View {
    fn drop(&mut self) {
        self.replica.mvcc_mut().unpin();
    }
}

/// Writes a snapshot of the state as it is now to the disk, and makes it the current one;
/// `None` if another member's, of a later state, came meanwhile.
pub async fn write_snapshot(
    replica: &Arc<Replica>,
) -> Result<Option<SnapshotFile>, SnapshotFailed> {
    let view = View::new(replica.clone());
    view.settle().await?;
    let (header, at) = (view.header(), view.applied.log_id);
    let (revision, writing) = (view.meta.revision, replica.clone());
    let written = replica.background.run("write snapshot", move || {
        let snapshots = &writing.snapshots;
        let file = snapshots.write(&header, |writer| {
            // It goes when it is read, not only when the disk has it: what has been compacted
            // stays in the engine as long.
            let view = view;
            view.fill(writer)
        })?;
        let (term, index) = at.map_or((0, 0), |id| (term_of(&id), id.index()));
        snapshots.keep(&file, term, index, |file| writing.note_snapshot(file))
    });
    let Some(file) = written.await?? else { return Ok(None) };
    // The log before it goes next. The snapshot makes up for what the engine loses, but reading
    // it all is not what a start after a crash should begin with.
    replica.queue.flush().await?;
    tracing::info!(revision, path = %file.path().display(), "snapshot written");
    Ok(Some(file))
}

#[derive(Debug, thiserror::Error)]
pub enum SnapshotFailed {
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error("snapshot: {0}")]
    Stopped(#[from] EngineStopped),
    #[error("snapshot: {0}")]
    Engine(#[from] EngineError),
    #[error("snapshot: {0}")]
    Task(#[from] tokio::task::JoinError),
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Command, Proposal};
    use crate::kv::{Op, PutRequest, TxnRequest};
    use crate::{Config, Store};

    #[tokio::test]
    async fn a_snapshot_has_the_records_of_a_round_that_is_not_finished() {
        let dir = tempfile::tempdir().expect("a directory");
        let store = Store::open(Config::new("a", dir.path().join("store"))).await.expect("opens");
        let replica = store.inner.replica.clone();
        let success = vec![Op::Put(PutRequest::new("key", "value"))];
        let command = Command::Txn(TxnRequest { success, ..Default::default() }).encode();
        let proposal = Proposal::join(1, std::iter::once(&command[..]));
        let _unfinished = replica.apply(&[Some(&proposal)], replica.applied()).expect("applies");

        let file = write_snapshot(&replica).await.expect("writes").expect("the newest");
        let record = file.read().expect("opens").next_record().expect("reads");
        assert_eq!(record.map(|(_, record)| record.key), Some("key".into()));
        store.shutdown().await;
    }
}
