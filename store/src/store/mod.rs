//! The store: a member that runs.

mod anew;
mod batch;
mod compactor;
mod forward;
mod handover;
mod health;
mod identity;
mod join;
mod kv_impl;
mod leadership;
mod lease;
mod members;
mod open;
mod others;
mod reads;
mod removal;
mod restore;
mod snapshotter;
mod space;
mod status;
mod verdict;
mod voting;
mod watch;
mod witness;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use openraft::Raft;
use openraft::async_runtime::watch::WatchReceiver as _;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

pub use self::identity::Identity;
pub use self::members::{Member, MemberError};
pub use self::restore::{RestoreOptions, SnapshotStatus};
pub use self::status::{HashKv, Status};
pub use self::verdict::{Agreement, MemberReport, Problem};
pub use self::watch::WatchHandle;

use self::batch::Proposer;
use self::leadership::Leadership;
use self::reads::Reads;
use self::voting::Voting;
use crate::config::{Config, ConfigError};
use crate::engine::EngineError;
use crate::raft::executor::Executor;
use crate::raft::log::SoleVoter;
use crate::raft::network::peer::Network;
use crate::raft::network::said::Said;
use crate::raft::state_machine::Machine;
use crate::raft::types::TypeConfig;
use crate::replica::Replica;
use crate::snapshot::SnapshotError;
use crate::wal::disk::{Disk, Lock};
use crate::wal::{WAY_OUT, Wal, WalError};

pub(crate) type RaftHandle = Raft<TypeConfig, Machine>;

/// Why a store cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("store: {operation} {path}: {source}")]
    Io { operation: &'static str, path: PathBuf, source: io::Error },
    #[error(
        "store: {path} is locked: another process uses this data directory; stop it or choose another --data-dir"
    )]
    Locked { path: PathBuf },
    #[error("store: cannot use the member identity in {path}: {fault}")]
    Identity { path: PathBuf, fault: String },
    #[error(
        "store: {path} is missing, empty or damaged, but this member has run before. {WAY_OUT}"
    )]
    Missing { path: PathBuf },
    #[error(
        "store: {path} has format {format}, which is newer than this release supports ({supported}). \
         Nothing was changed. Run a newer skiff, or restore a snapshot from this release into an empty directory"
    )]
    NewerFormat { path: PathBuf, format: u32, supported: u32 },
    #[error("store: {0}")]
    Log(#[from] WalError),
    #[error("store: {0}")]
    Snapshot(#[from] SnapshotError),
    #[error(
        "store: no space left to open {path}: free up space and start again; nothing was changed"
    )]
    NoSpace { path: PathBuf },
    #[error("{path}: {source}")]
    Backup { path: PathBuf, source: SnapshotError },
    #[error("store: {path} already contains a member: restore into an empty directory")]
    NotEmpty { path: PathBuf },
    #[error("store: rebuild the engine in {path}: {source}")]
    Engine { path: PathBuf, source: EngineError },
    #[error(
        "store: the snapshot in {path} is missing or damaged, and the engine cannot replace it: \
         the log starts only after entry {purged}. {WAY_OUT}"
    )]
    Lost { path: PathBuf, purged: u64 },
    #[error(
        "store: the member in {path} has been removed from its cluster: to join again, add it as a new member and start it with an empty store directory"
    )]
    Removed { path: PathBuf },
    #[error("store: cannot force a new cluster: {0}")]
    Anew(String),
    #[error("store: join the cluster: {0}")]
    Join(String),
    #[error("store: start Raft: {0}")]
    Raft(String),
}

/// What the parts of a running store share.
pub(crate) struct Inner {
    pub config: Config,
    pub identity: Identity,
    pub replica: Arc<Replica>,
    pub raft: RaftHandle,
    pub wal: Arc<Wal>,
    pub disk: Arc<dyn Disk>,
    pub sole_voter: SoleVoter,
    pub network: Network,
    pub leadership: Leadership,
    pub reads: Reads,
    /// None once the store is being closed.
    proposer: Mutex<Option<Proposer>>,
    /// Cancelled when this member has been removed from the cluster.
    pub removed: CancellationToken,
    pub lease_clock: Mutex<crate::mvcc::lease::LeaseClock>,
    /// The term in which this member leads and keeps the clock.
    pub lease_term: AtomicU64,
    pub started: tokio::time::Instant,
    /// Held by the leader during a change of members: Raft takes one at a time, and it is planned
    /// on the members that the one before left.
    pub changing: tokio::sync::Mutex<()>,
    pub epoch_proof: std::sync::OnceLock<bytes::Bytes>,
    pub voting: Voting,
    /// The result of the last comparison of this member's data.
    agreement: Mutex<Agreement>,
    /// Notified when this member may have become unable to lead.
    health_changed: tokio::sync::Notify,
    /// The last attempt to hand over leadership found no member that could take it.
    no_successor: AtomicBool,
}

skiff_proto::thread_safe!(Inner {
    config,
    identity,
    replica,
    raft,
    wal,
    disk,
    sole_voter,
    network,
    leadership,
    reads,
    proposer,
    removed,
    lease_clock,
    lease_term,
    started,
    changing,
    epoch_proof,
    voting,
    agreement,
    health_changed,
    no_successor
});

impl Inner {
    /// What this member says of itself.
    pub(crate) fn said(&self) -> Said {
        let members = self.raft.server_metrics().borrow_watched().membership_config.clone();
        Said {
            cluster_id: self.identity.cluster_id,
            members: members.membership().clone(),
            version: skiff_kit::version::own().to_owned(),
            last: self.log_end(),
            epoch: self.identity.epoch,
            epoch_proof: self.epoch_proof.get().cloned().unwrap_or_default(),
            health: Some(self.health()),
        }
    }

    pub(crate) fn proposer(&self) -> Option<Proposer> {
        self.proposer.lock().clone()
    }
}

/// A running member. Implements [`crate::kv::Kv`].
pub struct Store {
    pub(crate) inner: Arc<Inner>,
    tasks: Mutex<Vec<tokio::task::JoinHandle<()>>>,
    batcher: Mutex<Option<tokio::task::JoinHandle<()>>>,
    log_writer: Mutex<Option<tokio::task::JoinHandle<()>>>,
    engine_thread: Mutex<Option<std::thread::JoinHandle<()>>>,
    /// Ends before the lock is given up.
    executor: Arc<Executor>,
    _lock: Lock,
}
