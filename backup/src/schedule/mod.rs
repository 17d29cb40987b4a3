//! The snapshots that a server takes by itself: on a schedule, and before an upgraded binary first writes.
//!
//! Each server saves its own, to a directory and from there to a bucket.

pub mod backups;
mod changes;
mod deadline;
mod plan;
#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::future::BoxFuture;
use skiff_client::Api;
use skiff_cluster::encryption::files::KeyDirectory;
use skiff_kit::backoff::Backoff;
use skiff_kit::clock::until_outside;
use skiff_proto::schedule::Schedule;
use skiff_proto::status::with_causes;
use skiff_proto::{Status, Timestamp};
use skiff_store::kv::KvError;
use skiff_store::{SnapshotStatus, Store, remote};
use tokio::sync::watch;

use self::changes::Digest;
use self::deadline::Task;
use self::plan::{Previous, START_DELAY_SECONDS};
use crate::sealed::{self, Passphrase};
use crate::snapshot::name::{Name, Reason};
use crate::snapshot::state::{Last, State};
use crate::snapshot::{self, SnapshotError, Source, blocking, retention};
use crate::status::{self, Entry, Job, Kind};
use crate::target::Target;
use crate::{catalog, identity};

const FIRST_RETRY: Duration = Duration::from_secs(15);
const LAST_RETRY: Duration = Duration::from_secs(3600);
const MAX_WAIT_SECONDS: i64 = 365 * 86_400;

/// Reads a setting's files each time that it is needed, so that replacing them takes no restart.
pub type Reload<T> = Box<dyn Fn() -> Result<T, String> + Send + Sync>;

pub struct Settings {
    pub node: String,
    pub data_dir: PathBuf,
    pub store: Reload<remote::Options>,
    pub schedule: Schedule,
    pub dir: PathBuf,
    pub keep: usize,
    pub passphrase_file: Option<PathBuf>,
    /// Where to upload the snapshots, and how many to keep there.
    pub upload: Option<(Reload<Target>, usize)>,
}

#[derive(Debug, thiserror::Error)]
enum ScheduleError {
    #[error("{0}")]
    Setting(String),
    #[error(
        "{} has {free_mib} MiB free, and a snapshot needs {required_mib} MiB to leave a reserve: free up space, or \
         set --snapshot-dir",
        dir.display()
    )]
    NoSpace { dir: PathBuf, free_mib: u64, required_mib: u64 },
    #[error("read the store: {0}")]
    Store(#[from] KvError),
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
}

/// Call it before the store opens, which creates this file.
pub fn has_data(data_dir: &Path) -> bool {
    data_dir.join("store/member").exists()
}

/// Takes a snapshot if the store has data, and another release ran on it last. The store must be serving its clients.
/// A failure is logged, and does not prevent the start.
pub fn save_before_upgrade(
    settings: Settings,
    store: Arc<Store>,
    has_data: bool,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let (stored, own) = (State::load(&settings.data_dir), State::starting_now());
        if stored.as_ref().is_some_and(|stored| stored.version == own.version) {
            return;
        }
        let state = State { version: own.version.clone(), ..stored.unwrap_or(own) };
        let saver = Saver { settings, store, state, problem: watch::Sender::default() };
        let saved = async {
            saver.save(Reason::Upgrade).await?;
            saver.rotate_directory().await
        };
        if has_data && let Err(error) = saved.await {
            tracing::error!("cannot take a snapshot before the upgrade: {}", describe(&error));
        }
        saver.state.save(&saver.settings.data_dir);
    })
}

/// Follows the schedule, and never returns. Without `settings`, it only removes outdated status entries.
/// `problem` has a message while snapshots fail.
pub fn run(
    settings: Option<Settings>,
    (node, has_backups): (String, bool),
    data_dir: PathBuf,
    store: Arc<Store>,
    api: Arc<dyn Api>,
    problem: watch::Sender<Option<String>>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        // At once, so that a restored cluster does not claim the backups of the original.
        let is_off = settings.is_none();
        let tidy = |entries: &mut Vec<Entry>| {
            remove_outdated(entries, &store, &node, &data_dir);
            entries.retain(|entry| !(is_off && entry.is_failure(&node, None)));
            entries.retain(|entry| {
                has_backups || !entry.is_failure(&node, Some(Job::ScheduledBackup))
            });
        };
        let mut backoff = Backoff::new(FIRST_RETRY, LAST_RETRY);
        let remove_stale = || async {
            catalog::publish_restored(&*api, &data_dir).await?;
            status::update(&*api, &tidy).await?;
            if is_off {
                deadline::record(&*api, &store, &node, Task::Snapshot, None).await?;
            }
            if !has_backups {
                deadline::record(&*api, &store, &node, Task::Backup, None).await?;
            }
            Ok::<_, Status>(())
        };
        while remove_stale().await.is_err() && is_off {
            tokio::time::sleep(backoff.next()).await;
        }
        let Some(settings) = settings else { return std::future::pending().await };
        let state = State::load(&settings.data_dir).unwrap_or_else(State::starting_now);
        Saver { settings, store, state, problem }.follow_schedule(&*api).await
    })
}

/// Removes the entries of another cluster ID, and what was on servers that have left.
fn remove_outdated(entries: &mut Vec<Entry>, store: &Store, node: &str, data_dir: &Path) {
    let cluster = format!("{:x}", identity::of(data_dir, store.identity().cluster_id));
    let members = store.members();
    let is_server =
        |name: &str| name == node || members.iter().any(|member| member.node.name == name);
    entries.retain(|entry| {
        entry.cluster.as_ref().is_none_or(|id| *id == cluster)
            && (entry.off_host || entry.kind == Kind::Volumes || is_server(&entry.node))
    });
}

fn now() -> i64 {
    Timestamp::seconds(SystemTime::now()).unix()
}

fn describe(error: &dyn std::error::Error) -> String {
    with_causes(&error.to_string(), error.source())
}

struct Saver {
    settings: Settings,
    store: Arc<Store>,
    state: State,
    problem: watch::Sender<Option<String>>,
}

impl Saver {
    async fn follow_schedule(mut self, api: &dyn Api) {
        let (schedule, previous) = (self.settings.schedule.clone(), self.previous().await);
        let mut backoff = Backoff::new(FIRST_RETRY, LAST_RETRY);
        let mut from = now();
        let mut save_at = plan::first_save(&schedule, previous, self.state.time, from);
        let is_missed = save_at <= from + START_DELAY_SECONDS;
        // After a failure, the first round records it.
        self.record_deadline(api, save_at, is_missed).await;
        // The first round resumes an upload that failed before the start, and corrects the status.
        let (mut retry_at, mut is_due) = (from + START_DELAY_SECONDS, false);
        loop {
            let at = |seconds: i64| UNIX_EPOCH + Duration::from_secs(seconds.max(0).unsigned_abs());
            until_outside(at(from)..at(save_at.min(retry_at).min(from + MAX_WAIT_SECONDS))).await;
            let is_set_back = now() < from;
            let is_scheduled = now() >= save_at;
            is_due |= is_scheduled;
            let succeeded = !is_set_back && self.round(api, &mut is_due).await;
            let is_set_back = is_set_back || now() < from;
            from = now();
            if is_scheduled || is_set_back {
                save_at = plan::next_save(&schedule, self.state.time, from);
            }
            let is_recorded = self.record_deadline(api, save_at, false).await;
            retry_at = if succeeded && is_recorded {
                backoff.reset();
                i64::MAX
            } else {
                from + backoff.next().as_secs() as i64
            };
        }
    }

    /// Returns false if that has to be retried.
    async fn record_deadline(&self, api: &dyn Api, save_at: i64, is_missed: bool) -> bool {
        let Settings { node, schedule, .. } = &self.settings;
        let task = if is_missed { Task::MissedSnapshot } else { Task::Snapshot };
        let time = plan::deadline(schedule, save_at, plan::MAX_SNAPSHOT_SECONDS);
        deadline::record(api, &self.store, node, task, Some(time)).await.is_ok()
    }

    /// Saves if that is due, uploads, and reports. Returns false if a step has to be retried.
    ///
    /// The retry of an upload takes no new snapshot, which would rotate out the older ones within hours.
    async fn round(&mut self, api: &dyn Api, is_due: &mut bool) -> bool {
        identity::refresh(&self.store, &self.settings.data_dir).await;
        let saved = if *is_due { self.save_if_changed().await } else { Ok(()) };
        *is_due = saved.is_err();
        let newest = self.rotate_directory().await;
        let uploaded = match &newest {
            Ok(newest) => self.upload(newest.clone()).await,
            Err(_) => Ok(None),
        };
        let errors = [saved.as_ref().err(), newest.as_ref().err(), uploaded.as_ref().err()];
        let error = errors.into_iter().flatten().next().map(|error| describe(error));
        if let Some(error) = &error {
            tracing::error!("scheduled snapshot failed, and will be retried: {error}");
        }
        let problem = error.as_ref().map(|error| format!("a scheduled snapshot failed: {error}"));
        self.problem.send_replace(problem);
        let (newest, uploaded) = (newest.ok().flatten(), uploaded.ok().flatten());
        let reported = self.report(api, newest, uploaded, error.as_deref()).await;
        if let Err(status) = &reported {
            tracing::warn!("cannot record the state of the snapshots, and will retry: {status}");
        }
        error.is_none() && reported.is_ok()
    }

    fn cluster_id(&self) -> u64 {
        identity::of(&self.settings.data_dir, self.store.identity().cluster_id)
    }

    fn directory(&self) -> Target {
        Target::Directory(self.settings.dir.clone())
    }

    /// This server's snapshots of this cluster in the directory.
    async fn stored(&self) -> Result<Vec<Name>, ScheduleError> {
        let (directory, data_dir) = (self.directory(), self.settings.data_dir.clone());
        let mut names = blocking(move || {
            directory.require_mounted(&data_dir)?;
            list(&directory)
        })
        .await?;
        let cluster_id = self.cluster_id();
        let revision = self.store.revision();
        names.retain(|name| {
            name.node == Name::node(&self.settings.node)
                && name.cluster_id == Some(cluster_id)
                && name.revision <= revision
                && name.reason != Reason::Manual
        });
        Ok(names)
    }

    /// Returns the newest snapshot, and deletes those that it replaces.
    async fn rotate_directory(&self) -> Result<Option<Name>, ScheduleError> {
        let last = self.state.last.as_ref().and_then(|last| Name::parse(&last.name));
        let names = self.stored().await?.into_iter();
        let newest = names.max_by_key(|name| (name.revision, Some(name) == last.as_ref()));
        let (Some(newest), directory, keep) = (newest, self.directory(), self.settings.keep) else {
            return Ok(None);
        };
        let work = move || rotate(&directory, &newest, &list(&directory)?, keep).map(|()| newest);
        Ok(Some(blocking(work).await?))
    }

    async fn previous(&self) -> Previous {
        let Some(last) = &self.state.last else {
            // A mistake in the bucket's settings should show at once.
            return if self.settings.upload.is_some() {
                Previous::Unusable
            } else {
                Previous::None
            };
        };
        let stored = self.stored().await.unwrap_or_default();
        let exists = stored.iter().any(|name| name.to_string() == last.name);
        if exists && last.settings == self.settings_digest() {
            Previous::Current
        } else {
            Previous::Unusable
        }
    }

    /// Has the passphrase file's time instead of the passphrase, whose digest could be guessed quickly.
    fn settings_digest(&self) -> String {
        let file = self.settings.passphrase_file.as_ref();
        let modified = file.and_then(|file| file.metadata().ok()?.modified().ok());
        let modified = modified.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        let mut digest = Digest::new();
        digest.add(file.map_or(&[][..], |file| file.as_os_str().as_encoded_bytes()));
        digest.add(modified.unwrap_or_default().as_nanos().to_le_bytes());
        digest.finish()
    }

    async fn save_if_changed(&mut self) -> Result<(), ScheduleError> {
        // The digest comes first, so a write during the snapshot counts as a later change.
        let (mut digest, data_dir) = (Digest::new(), &self.settings.data_dir);
        digest.add_store(&*self.store).await?;
        snapshot::tls_files(data_dir)?.iter().for_each(|file| digest.add(&file.content));
        digest
            .add(std::fs::read(skiff_cluster::saved_settings::path(data_dir)).unwrap_or_default());
        KeyDirectory::new(data_dir).ids().iter().for_each(|id| digest.add(id));
        let (contents, settings) = (digest.finish(), self.settings_digest());
        // A snapshot from the future is replaced, so that the status can show an age.
        if self.state.last.as_ref().is_some_and(|last| last.contents == contents)
            && self.state.time <= now()
            && self.previous().await == Previous::Current
        {
            return Ok(());
        }
        let name = self.save(Reason::Scheduled).await?;
        self.state.time = now();
        self.state.last = Some(Last { name, contents, settings });
        self.state.save(&self.settings.data_dir);
        Ok(())
    }

    /// Saves a snapshot to the directory, and returns its name.
    async fn save(&self, reason: Reason) -> Result<String, ScheduleError> {
        let Settings { node, data_dir, dir, passphrase_file, .. } = &self.settings;
        let passphrase = passphrase_file.as_deref().map(Passphrase::read).transpose();
        let passphrase = passphrase.map_err(SnapshotError::from)?;
        let bytes = self.store.status().db_bytes_in_use;
        match passphrase {
            // Its unencrypted copy is in the data directory, which is usually on the same disk.
            Some(_) => check_space(dir, 2 * bytes).and_then(|()| check_space(data_dir, bytes))?,
            None => check_space(dir, bytes)?,
        }
        let store = (self.settings.store)().map_err(ScheduleError::Setting)?;
        let source = Source { data_dir: data_dir.clone(), store, store_only: false };
        let name = |status: &SnapshotStatus| Name::new(node, reason, status, data_dir).to_string();
        let directory = self.directory();
        let saved = snapshot::save(&source, &directory, &name, passphrase.as_ref()).await?;
        let file = directory.location(&saved.name);
        tracing::info!(%file, "snapshot saved");
        saved.warnings.iter().for_each(|warning| tracing::warn!(%file, "{warning}"));
        Ok(saved.name)
    }

    /// Copies the snapshot to the bucket unless it is there. Returns the bucket if it now has the snapshot.
    async fn upload(&self, newest: Option<Name>) -> Result<Option<Target>, ScheduleError> {
        let Some((bucket, keep)) = &self.settings.upload else { return Ok(None) };
        let (bucket, keep) = (bucket().map_err(ScheduleError::Setting)?, *keep);
        let (Some(newest), directory) = (newest, self.directory()) else { return Ok(None) };
        let upload = move || {
            let (name, names) = (newest.to_string(), list(&bucket)?);
            if !names.contains(&newest) {
                let input = directory.open(&name)?;
                let (bytes, (is_encrypted, mut input)) = (input.bytes, sealed::detect(input)?);
                if !is_encrypted {
                    // It is from before the passphrase was set, and its replacement is due.
                    return Ok(None);
                }
                let mut out = bucket.create(&name, bytes)?;
                io::copy(&mut input, &mut out)?;
                out.commit()?;
                tracing::info!(file = %bucket.location(&name), "snapshot uploaded");
            }
            match rotate(&bucket, &newest, &names, keep) {
                Err(SnapshotError::Target(error))
                    if error.cause.kind() == io::ErrorKind::PermissionDenied =>
                {
                    tracing::info!("older snapshots stay in the bucket: {error}");
                }
                rotated => rotated?,
            }
            Ok(Some(bucket))
        };
        Ok(blocking(upload).await?)
    }

    async fn report(
        &self,
        api: &dyn Api,
        newest: Option<Name>,
        bucket: Option<Target>,
        error: Option<&str>,
    ) -> Result<(), Status> {
        let node = &self.settings.node;
        let cluster_id = Some(self.cluster_id());
        let directory = self.directory();
        let entry = |target: &Target, name: &Name| Entry {
            time: name.time_text(),
            ..Entry::new(Kind::Scheduled, node, cluster_id, target, &name.to_string())
        };
        let targets = [Some(&directory), bucket.as_ref()].into_iter().flatten();
        let backups: Vec<_> =
            targets.filter_map(|target| Some(entry(target, newest.as_ref()?))).collect();
        let change = |entries: &mut Vec<Entry>| {
            remove_outdated(entries, &self.store, node, &self.settings.data_dir);
            status::set_failure(entries, (node, cluster_id), None, error);
            // An earlier upload still counts while the bucket fails.
            entries.retain(|entry| {
                entry.off_host || entry.node != *node || entry.kind != Kind::Scheduled
            });
            entries.extend(backups.iter().cloned());
        };
        status::update(api, &change).await
    }
}

fn list(target: &Target) -> Result<Vec<Name>, SnapshotError> {
    Ok(target.list()?.iter().filter_map(|entry| Name::parse(&entry.name)).collect())
}

fn rotate(
    target: &Target,
    newest: &Name,
    names: &[Name],
    keep: usize,
) -> Result<(), SnapshotError> {
    let replaced = retention::replaced_by(newest, names, keep);
    Ok(replaced.iter().try_for_each(|name| target.delete(&name.to_string()))?)
}

fn check_space(dir: &Path, snapshot_bytes: u64) -> Result<(), ScheduleError> {
    let stat = dir.ancestors().find_map(|dir| nix::sys::statvfs::statvfs(dir).ok());
    let Some(stat) = stat.filter(|stat| stat.blocks() > 0) else { return Ok(()) };
    let free = stat.blocks_available() * stat.fragment_size();
    let required =
        crate::target::required_bytes(snapshot_bytes, stat.blocks() * stat.fragment_size());
    if free >= required {
        return Ok(());
    }
    let (free_mib, required_mib) = (free >> 20, required.div_ceil(1 << 20));
    Err(ScheduleError::NoSpace { dir: dir.to_owned(), free_mib, required_mib })
}
