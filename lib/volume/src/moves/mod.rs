//! A node's side of `skiff volume move`.
//!
//! 1. The source fences the volume, so that no container starts with it, and sets the annotation [`MOVE`].
//! 2. The target receives and verifies a copy, which it fences too.
//! 3. The command commits: one write, which requires the annotation, gives the PersistentVolume to the target.
//!
//! `<root>/moves/ID` records a fence across restarts. When its work ends for any reason, each node settles
//! the move by reading the PersistentVolume ([`plan`]). The source lifts its fence only after it has removed
//! the annotation, so a commit proves that nothing has written to the source since step 1.

mod plan;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{fs, ops};

use async_trait::async_trait;
use parking_lot::Mutex;
use serde_json::{Value, json};
use skiff_client::{Api, ListOptions, Patch, Target, WriteOptions};
use skiff_host::file::{self, Survives};
use skiff_kit::backoff::Backoff;
use skiff_kit::edge;
use skiff_proto::model::PersistentVolume;
use skiff_proto::resource::PERSISTENT_VOLUMES;
use skiff_proto::storage::{LOCAL_NODE, MOVE};
use skiff_proto::{FieldSelector, Status};
use tokio::sync::Notify;
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};

use self::plan::{Record, Step};
use crate::config::Config;
use crate::directory;
use crate::error::FolderError;
use crate::folder_record::FolderRecord;
use crate::transfer::{self, TransferError};
use crate::trash::{Trash, TrashError};
use crate::users::{FENCE, VolumesInUse};

const MAX_ID_CHARS: usize = 64;
/// A command that was just killed may still seem to be connected.
const END_TIMEOUT: Duration = Duration::from_secs(3);
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);
const RETRIES: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(10));

#[derive(Debug, thiserror::Error)]
pub enum MoveError {
    #[error("the ID of a move must have 1 to {MAX_ID_CHARS} letters and digits")]
    InvalidId,
    #[error("another move of the volume is in progress: try again when it has finished")]
    Busy,
    #[error("it has not finished cleaning up after a move, and keeps trying: {0}")]
    Unsettled(String),
    #[error("the move was interrupted")]
    Interrupted,
    #[error("the PersistentVolume was deleted")]
    Deleted,
    #[error("the source node has not ended the move")]
    WaitingForSource,
    #[error("the pods that have the volume are still terminating")]
    WaitingForPods,
    #[error("{} already exists: move or remove that directory", .0.display())]
    Exists(PathBuf),
    #[error("{0} {path}: {2}", path = .1.display())]
    File(&'static str, PathBuf, io::Error),
    #[error(transparent)]
    Folder(#[from] FolderError),
    #[error(transparent)]
    Transfer(#[from] TransferError),
    #[error(transparent)]
    Trash(#[from] TrashError),
    #[error(transparent)]
    Archive(#[from] skiff_archive::Error),
    #[error("{0}")]
    Api(Box<Status>),
    #[error(transparent)]
    Decode(#[from] serde_json::Error),
    #[error(transparent)]
    Thread(#[from] io::Error),
}

impl From<Status> for MoveError {
    fn from(status: Status) -> Self {
        Self::Api(Box::new(status))
    }
}

type Result<T> = std::result::Result<T, MoveError>;

/// What runs on this node and uses its volumes.
#[async_trait]
pub trait Workloads: Send + Sync {
    /// Has the users of a volume that is now on another node start again there.
    async fn relocate(&self, volume: &PersistentVolume) -> Result<()>;
}

pub struct Moves {
    api: Arc<dyn Api>,
    config: Arc<Config>,
    volumes_in_use: Arc<VolumesInUse>,
    workloads: Arc<dyn Workloads>,
    trash: Arc<Trash>,
    shutdown: CancellationToken,
    /// By the name of the volume.
    active: Mutex<BTreeMap<String, Arc<State>>>,
}

#[derive(Default)]
pub struct State {
    id: String,
    /// Set once the volume is fenced.
    record: OnceLock<Record>,
    /// The command is still there, or wants the move settled now.
    pub contacted: Notify,
    /// The command has ended the move.
    pub released: CancellationToken,
    work_ended: CancellationToken,
    settled: CancellationToken,
    last_error: Mutex<String>,
}

/// This node's work for a move. Dropping it settles the move.
pub struct Session {
    state: Arc<State>,
    _end_work: DropGuard,
}

impl ops::Deref for Session {
    type Target = State;

    fn deref(&self) -> &State {
        &self.state
    }
}

impl Moves {
    /// Fences and settles the moves of an earlier kubelet. Call it before any pod is synced. Blocking.
    pub fn restore(
        api: Arc<dyn Api>,
        config: Arc<Config>,
        volumes_in_use: Arc<VolumesInUse>,
        workloads: Arc<dyn Workloads>,
        trash: Arc<Trash>,
        shutdown: CancellationToken,
    ) -> Arc<Self> {
        let active = Mutex::default();
        let moves =
            Arc::new(Self { api, config, volumes_in_use, workloads, trash, shutdown, active });
        for entry in fs::read_dir(moves.records_dir()).into_iter().flatten().flatten() {
            let restore = || -> Result<()> {
                let record: Record = serde_json::from_slice(&fs::read(entry.path())?)?;
                let session = moves.register(&record.volume.metadata.name, &record.id)?;
                moves.fence(&session, record);
                Ok(())
            };
            if entry.path().extension().is_some() {
                // A temporary file.
                let _ = file::remove(&entry.path());
            } else if let Err(error) = restore() {
                tracing::warn!("cannot read {}: {error}", entry.path().display());
            }
        }
        moves
    }

    /// Waits until this node has settled an earlier move of the volume.
    pub async fn wait_idle(&self, volume: &str) -> Result<()> {
        let Some(state) = self.active.lock().get(volume).cloned() else { return Ok(()) };
        timeout(END_TIMEOUT, state.work_ended.cancelled()).await.map_err(|_| MoveError::Busy)?;
        state.wait_settled().await
    }

    pub fn find(&self, volume: &str, id: &str) -> Option<Arc<State>> {
        self.active.lock().get(volume).filter(|state| state.id == id).cloned()
    }

    /// Fences a volume of this node. The caller must then stop the containers that have it.
    pub async fn begin_as_source(
        self: &Arc<Self>,
        name: &str,
        id: &str,
    ) -> Result<(Arc<Session>, PersistentVolume)> {
        let session = Arc::new(self.register(name, id)?);
        let volume = self.current(name).await?.ok_or(MoveError::Deleted)?;
        directory::folder(&volume, &self.config)?;
        let record = Record { id: id.to_owned(), is_source: true, volume: volume.clone() };
        let held = session.clone();
        self.on_disk(move |moves| moves.save(&held, record)).await?;
        self.patch(name, json!({"uid": volume.metadata.uid, "annotations": {MOVE: id}})).await?;
        Ok((session, volume))
    }

    /// Also returns the volume as it will be on this node.
    pub async fn begin_as_target(
        self: &Arc<Self>,
        name: &str,
        id: &str,
    ) -> Result<(Session, PersistentVolume)> {
        let session = self.register(name, id)?;
        let volume = self.current(name).await?.ok_or(MoveError::Deleted)?;
        match volume.metadata.annotations.get(MOVE) {
            Some(open) if open == id => Ok((session, self.relabel(volume))),
            _ => Err(MoveError::Interrupted),
        }
    }

    /// The directory to copy, or `None` if no pod has used the volume yet. Blocking.
    pub fn source_dir(&self, volume: &PersistentVolume) -> Result<Option<PathBuf>> {
        Ok(transfer::source(&self.config, volume)?)
    }

    /// Fails unless this node can take the volume with `bytes` of data. Blocking.
    pub fn check_target(&self, volume: PersistentVolume, bytes: u64) -> Result<()> {
        let dir = self.unused_dir(&self.relabel(volume))?;
        Ok(self.trash.reserve(file::parent(&dir), bytes)?)
    }

    /// Unpacks an archive, reads it back from the disk, and only then gives it the volume's name.
    /// `on_unpacked` returns false to give up. Blocking.
    pub fn receive(
        &self,
        session: &Session,
        volume: &PersistentVolume,
        archive: &mut dyn Read,
        on_unpacked: impl FnOnce() -> bool,
    ) -> Result<()> {
        let dir = self.unused_dir(volume)?;
        self.trash.with_staging(file::parent(&dir), |staging| {
            let staged = staging.join("volume");
            let digest = skiff_archive::unpack(archive, &staged)?;
            if !on_unpacked() {
                return Err(MoveError::Interrupted);
            }
            skiff_archive::sync(staging)?;
            skiff_archive::verify(&staged, digest)?;
            // Another volume with the same `pathPattern` may have taken the name meanwhile.
            self.unused_dir(volume)?;
            let id = session.id.clone();
            self.save(session, Record { id, is_source: false, volume: volume.clone() })?;
            fs::rename(&staged, &dir)
                .and_then(|()| file::sync_entry(&dir))
                .and_then(|()| FolderRecord::read(&self.config, volume, &dir)?.write())
                .map_err(|error| MoveError::File("move the copy to", dir.clone(), error))
        })
    }

    pub async fn on_disk<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let moves = self.clone();
        edge::blocking("kubelet-volume", "move".to_owned(), move || work(&moves)).await?
    }

    fn records_dir(&self) -> PathBuf {
        self.config.root_dir.join("moves")
    }

    fn relabel(&self, mut volume: PersistentVolume) -> PersistentVolume {
        volume.metadata.labels.insert(LOCAL_NODE.to_owned(), self.config.node_name.clone());
        volume
    }

    fn unused_dir(&self, volume: &PersistentVolume) -> Result<PathBuf> {
        let dir = directory::mounted_folder(volume, &self.config)?;
        if dir.symlink_metadata().is_ok() { Err(MoveError::Exists(dir)) } else { Ok(dir) }
    }

    fn register(self: &Arc<Self>, volume: &str, id: &str) -> Result<Session> {
        if !(1..=MAX_ID_CHARS).contains(&id.len()) || !id.bytes().all(|c| c.is_ascii_alphanumeric())
        {
            return Err(MoveError::InvalidId);
        }
        let state = Arc::new(State { id: id.to_owned(), ..State::default() });
        if !Arc::ptr_eq(
            self.active.lock().entry(volume.to_owned()).or_insert(state.clone()),
            &state,
        ) {
            return Err(MoveError::Busy);
        }
        let settle = self.clone().settle(volume.to_owned(), state.clone());
        skiff_kit::spawn(self.shutdown.clone().run_until_cancelled_owned(settle));
        Ok(Session { _end_work: state.work_ended.clone().drop_guard(), state })
    }

    fn fence(&self, session: &Session, record: Record) {
        self.volumes_in_use.fence(&record.volume.metadata.name);
        session.record.get_or_init(|| record);
    }

    /// Blocking.
    fn save(&self, session: &Session, record: Record) -> Result<()> {
        let (path, json) = (self.records_dir().join(&record.id), serde_json::to_vec(&record)?);
        self.fence(session, record);
        file::create_dir_all(&self.records_dir())
            .and_then(|()| file::replace(&path, &json, 0o600, Survives::PowerCut))
            .map_err(|error| MoveError::File("write", path, error))
    }

    async fn settle(self: Arc<Self>, volume: String, state: Arc<State>) {
        state.work_ended.cancelled().await;
        let mut retries = RETRIES;
        while let Some(record) = state.record.get()
            && let Err(error) = self.try_settle(record).await
        {
            let error = error.to_string();
            if *state.last_error.lock() != error {
                tracing::info!(volume, "waiting to finish a move: {error}");
                *state.last_error.lock() = error;
            }
            if timeout(retries.next(), state.contacted.notified()).await.is_ok() {
                retries.reset();
            }
        }
        self.volumes_in_use.unfence(&volume);
        self.active.lock().remove(&volume);
        state.settled.cancel();
    }

    async fn try_settle(self: &Arc<Self>, record: &Record) -> Result<()> {
        let name = &record.volume.metadata.name;
        let current = self.current(name).await?;
        let has_users = self.volumes_in_use.with_users(name, |all| all.iter().any(|u| u != FENCE));
        let step = plan::settle(record, current.as_ref(), has_users);
        match step {
            Step::Abort => {
                let version = current.map(|volume| volume.metadata.resource_version);
                self.patch(name, json!({"resourceVersion": version, "annotations": {MOVE: null}}))
                    .await?;
            }
            Step::WaitForSource => return Err(MoveError::WaitingForSource),
            Step::Relocate => {
                self.workloads.relocate(&record.volume).await?;
                return Err(MoveError::WaitingForPods);
            }
            // Pods that were scheduled here during the move have not mounted the volume.
            Step::Discard if record.is_source => self.workloads.relocate(&record.volume).await?,
            Step::Discard | Step::Keep => {}
        }
        let record = record.clone();
        self.on_disk(move |moves| moves.finish(&record, step)).await?;
        tracing::info!(volume = name, ?step, "finished a move");
        Ok(())
    }

    /// Blocking.
    fn finish(&self, Record { id, volume, .. }: &Record, step: Step) -> Result<()> {
        if step == Step::Discard {
            let dir = directory::mounted_folder(volume, &self.config)?;
            let failed = |error| MoveError::File("update the record of", dir.clone(), error);
            let owner = FolderRecord::read(&self.config, volume, &dir).map_err(failed)?;
            if owner.is_own() {
                self.trash.put_moved(volume, &dir)?;
                owner.remove().map_err(failed)?;
            }
        }
        // A record that came back after a power cut would fence the volume until a server responds.
        let path = self.records_dir().join(id);
        match file::remove(&path).and_then(|()| file::sync_entry(&path)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(MoveError::File("remove", path, error))
            }
            _ => Ok(()),
        }
    }

    /// A list, because an agent answers a `get` from its offline cache while no server responds.
    async fn current(&self, name: &str) -> Result<Option<PersistentVolume>> {
        let fields = FieldSelector::equal("metadata.name", name);
        let options = ListOptions { fields, ..ListOptions::default() };
        let list = self.api.list(&Target::all(&PERSISTENT_VOLUMES, ""), &options).await?;
        Ok(list.items.first().map(|volume| volume.parse()).transpose()?)
    }

    async fn patch(&self, name: &str, metadata: Value) -> Result<()> {
        let patch = Patch::Merge(json!({"metadata": metadata}).to_string().into());
        let target = Target::one(&PERSISTENT_VOLUMES, "", name);
        self.api.patch(&target, patch, &WriteOptions::default()).await?;
        Ok(())
    }
}

impl State {
    pub async fn wait_settled(&self) -> Result<()> {
        self.contacted.notify_one();
        let settled = timeout(SETTLE_TIMEOUT, self.settled.cancelled()).await;
        settled.map_err(|_| {
            let error = Some(self.last_error.lock().clone()).filter(|error| !error.is_empty());
            MoveError::Unsettled(error.unwrap_or_else(|| "it is still working".to_owned()))
        })
    }
}
