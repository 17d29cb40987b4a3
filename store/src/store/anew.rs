//! `--force-new-cluster`: a cluster whose majority is lost for good goes on with one of its members.
//!
//! A last entry in that member's log names it as the only one. Raft counts by the newest list of members, so this one
//! then elects itself, and all that its log has is committed: whatever was acknowledged, unless it was behind. The
//! cluster has another id from then on, so that members of before disturb nobody if they come back.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use openraft::EntryPayload;

use super::identity::{self, Identity, io_error};
use super::others::{ask, target};
use super::{Inner, OpenError, snapshotter};
use crate::config::Config;
use crate::kv::Revision;
use crate::raft::log::LogStore;
use crate::raft::network::transport::Transport;
use crate::raft::runtime::random;
use crate::raft::types::{MemberId, MemberSet, log_id, term_of};
use crate::replica::Replica;
use crate::wal::disk::Disk;

/// More revisions than the lost members can have written without this one.
const REVISION_GAP: Revision = 1_000_000_000;

/// Who this member is in the new cluster; none is wanted, or it was made at a start before.
pub(super) fn identity(config: &Config, known: &Identity) -> Option<Identity> {
    let wanted = config.force_new_cluster && !known.forced;
    wanted.then(|| Identity {
        cluster_id: random(),
        epoch: config.epoch.max(known.epoch),
        left_others: true,
        forced: true,
        raise_revision: config.epoch > 0 || known.raise_revision,
        ..known.clone()
    })
}

/// Before Raft starts.
pub(super) async fn leave_others(
    config: &Config,
    identity: &Identity,
    log: &LogStore,
    replica: &Replica,
    disk: &dyn Disk,
    transport: &dyn Transport,
) -> Result<(), OpenError> {
    let path = config.data_dir.join("log");
    let applied = replica.applied();
    let members = log.members(&applied).map_err(io_error("read", &path))?;
    let me = identity.member_id;
    check(me, identity, &members)?;
    all_are_gone(me, &members, transport).await?;
    let last = [applied.log_id, log.last()].into_iter().flatten().max();
    if last > log.last() {
        // A snapshot stands for what this log had not synced.
        last.into_iter().for_each(|last| log.begin_after(last));
    }
    let node = members.get_node(&me).cloned().unwrap_or_default();
    let alone = MemberSet::from(BTreeMap::from([(me, node)]));
    let (term, index) = last.map_or((0, 0), |last| (term_of(&last), last.index() + 1));
    let payload = EntryPayload::Membership(alone);
    log.add(openraft::Entry { log_id: log_id(term, index), payload })
        .await
        .map_err(io_error("write", &path))?;
    // Last: a start that did not get so far begins again.
    identity::save(disk, &config.data_dir, identity)?;
    let left = members.nodes().filter(|(id, _)| **id != me).map(|(_, node)| node.name.as_str());
    let left = left.collect::<Vec<_>>().join(", ");
    tracing::warn!(
        left,
        "forced a new cluster with this member as its only member; its data is kept"
    );
    Ok(())
}

/// Raises the revision above any that the lost members can have served, and compacts all history.
/// Runs after the log is applied and before any client is served. A start that is interrupted
/// raises it again.
pub(super) async fn raise_revision(inner: &mut Inner) -> Result<(), OpenError> {
    let failed =
        |error: &dyn std::fmt::Display| OpenError::Anew(format!("raise the revision: {error}"));
    let replica = &inner.replica;
    let epoch = Revision::try_from(inner.identity.epoch).map_err(|error| failed(&error))?;
    let revision = epoch.max(replica.mvcc().revision().saturating_add(REVISION_GAP));
    replica.mvcc_mut().finish_load(revision, revision);
    replica.watchers().restart(revision);
    let applied = replica.applied();
    let round = replica.apply(&[], applied.clone()).map_err(|error| failed(&error))?;
    replica.queue.write(round.batches).await.map_err(|error| failed(&error))?;
    // No entry describes this step, so members that join must get the snapshot and not the log.
    snapshotter::compact_log(inner).await.map_err(|error| failed(&error))?;
    let wait = inner.raft.wait(Some(std::time::Duration::from_secs(30)));
    let purged = wait.metrics(|metrics| metrics.purged >= applied.log_id, "the log is purged");
    purged.await.map_err(|error| failed(&error))?;
    let log = LogStore::new(inner.wal.clone(), inner.sole_voter.clone());
    log.sync().await.map_err(|error| failed(&error))?;
    inner.identity.raise_revision = false;
    tracing::info!(revision, "raised the revision and compacted the history");
    identity::save(&*inner.disk, &inner.config.data_dir, &inner.identity)
}

fn check(me: MemberId, identity: &Identity, members: &MemberSet) -> Result<(), OpenError> {
    let why = match members.voter_ids().any(|id| id == me) {
        true if !identity.witness => return Ok(()),
        true => "this member is a witness and has no data: choose another member",
        false => {
            "this member is a learner, so it may lack acknowledged writes: choose another member"
        }
    };
    Err(OpenError::Anew(why.to_owned()))
}

/// Two parts of a cluster that both went on would each have writes of their own.
async fn all_are_gone(
    me: MemberId,
    members: &MemberSet,
    transport: &dyn Transport,
) -> Result<(), OpenError> {
    let others = members.nodes().filter(|(id, _)| **id != me);
    let asked = others.map(|(id, node)| async move {
        let target = target(*id, node);
        ask(transport, &target, None).await.ok().map(|said| (node.name.clone(), target, said.last))
    });
    let Some((name, at, (term, index))) = join_all(asked).await.into_iter().flatten().next() else {
        return Ok(());
    };
    Err(OpenError::Anew(format!(
        "{name} is still running, as {at}. If a majority of the members can run, start this \
         one without --force-new-cluster, and no data is lost. Otherwise stop all members \
         except the one with the newest log ({name}: term {term}, entry {index}), and use \
         --force-new-cluster on that one"
    )))
}
