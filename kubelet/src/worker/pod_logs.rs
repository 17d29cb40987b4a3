//! Removes the logs of pods. Those of a deleted pod stay for a while, so that a log collector can
//! find and read them. After that, only their ends remain, in `LastLogs`.
//!
//! Other kubelets may share the log directory. A symlink in `deleted-logs`, named by the pod's UID,
//! records which logs this node still has to remove. One task does that for all pods, in batches.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use parking_lot::Mutex;
use skiff_kit::clock::sleep_or_forever;
use skiff_kit::edge;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::exit_record::ExitRecord;
use super::log_links;
use crate::config::Config;
use crate::host::last_logs::LastLogs;
use crate::ports::PodRef;

/// Each batch reads the directories of the symlinks and of `LastLogs` once.
const BATCH_PODS: usize = 64;
/// How long expired logs wait for others to fill their batch.
const BATCH_DELAY: Duration = Duration::from_secs(1);

pub struct PodLogs {
    config: Arc<Config>,
    /// Finished pods that were deleted, and still have their exit record.
    deleted: Mutex<Vec<PodRef>>,
    /// When each pod's logs expire, by UID, the earliest first.
    expiries: Mutex<VecDeque<(Instant, String)>>,
    wake: Notify,
    /// A pod that comes back with the same UID waits until its old logs are removed.
    removing: Mutex<()>,
}

impl PodLogs {
    /// Continues with the logs that an earlier process has not removed. Blocking.
    pub fn restore(config: Arc<Config>) -> Arc<Self> {
        let logs = Self {
            config,
            deleted: Mutex::default(),
            expiries: Mutex::default(),
            wake: Notify::new(),
            removing: Mutex::default(),
        };
        for uid in logs.recorded_uids() {
            logs.start_timer(uid);
        }
        Arc::new(logs)
    }

    /// Removes a deleted pod's exit record now, and its logs when they expire.
    pub async fn expire(self: &Arc<Self>, pod: &PodRef) -> io::Result<()> {
        let (logs, deleted) = (self.clone(), pod.clone());
        let record = move || logs.record_deletion(&deleted);
        edge::blocking("kubelet-logs", pod.to_string(), record).await.flatten()
    }

    /// Like `expire`, but in the background.
    pub(super) fn expire_later(&self, pod: PodRef) {
        self.deleted.lock().push(pod);
        self.wake.notify_one();
    }

    /// Calls `expire` for the finished pods that were deleted while the kubelet was not running.
    pub async fn expire_unknown(self: &Arc<Self>, is_known: impl Fn(&str) -> bool) {
        let mut uids = self.blocking(|logs| ExitRecord::uids(&logs.config)).await;
        uids.retain(|uid| !is_known(uid));
        self.blocking(move |logs| {
            for uid in uids {
                let pod = ExitRecord::read(&logs.config, &uid).map(|record| record.pod);
                logs.record_deletion_or_warn(&PodRef { uid, ..pod.unwrap_or_default() });
            }
        })
        .await;
    }

    pub async fn expire_forever(self: &Arc<Self>) {
        let delay = BATCH_DELAY.min(self.config.deleted_log_retention);
        loop {
            let deleted = std::mem::take(&mut *self.deleted.lock());
            if !deleted.is_empty() {
                self.blocking(move |logs| {
                    deleted.iter().for_each(|pod| logs.record_deletion_or_warn(pod));
                })
                .await;
            }
            let expired = self.take_expired(delay);
            if !expired.is_empty() {
                self.blocking(move |logs| logs.remove_recorded(&expired, true)).await;
                continue;
            }
            let next = self.expiries.lock().front().map(|(time, _)| *time + delay);
            let wait = next.map(|time| time.saturating_duration_since(Instant::now()));
            tokio::select! {
                () = self.wake.notified() => {}
                () = sleep_or_forever(wait) => {}
            }
        }
    }

    /// Removes the logs that a deleted pod with this UID has left.
    pub(super) async fn remove_previous(self: &Arc<Self>, uid: &str) {
        if self.record(uid).is_symlink() {
            let uids = [uid.to_owned()];
            self.blocking(move |logs| logs.remove_recorded(&uids, false)).await;
        }
    }

    /// Removes the logs of all deleted and finished pods now.
    pub async fn remove_all(self: &Arc<Self>) {
        self.blocking(|logs| {
            logs.remove_recorded(&logs.recorded_uids(), false);
            let is_finished = |dir: &PathBuf| {
                let uid = dir.file_name().and_then(|name| name.to_str()?.rsplit_once('_'));
                uid.is_some_and(|(_, uid)| ExitRecord::exists(&logs.config, uid))
            };
            let entries = fs::read_dir(&logs.config.log_dir).into_iter().flatten().flatten();
            let finished: Vec<_> = entries.map(|entry| entry.path()).filter(is_finished).collect();
            if let Err(error) = remove_dirs(&finished) {
                tracing::warn!(%error, "failed to remove the logs of a finished pod");
            }
        })
        .await;
    }

    /// A panic is logged, and yields the default.
    async fn blocking<T: Default + Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> T {
        let logs = self.clone();
        let done = edge::blocking("kubelet-logs", "deleted pods".into(), move || work(&logs));
        done.await.unwrap_or_default()
    }

    fn record(&self, uid: &str) -> PathBuf {
        self.config.root_dir.join("deleted-logs").join(uid)
    }

    fn recorded_uids(&self) -> Vec<String> {
        let records = fs::read_dir(self.record("")).into_iter().flatten().flatten();
        records.filter_map(|record| record.file_name().into_string().ok()).collect()
    }

    fn start_timer(&self, uid: String) {
        self.expiries.lock().push_back((Instant::now() + self.config.deleted_log_retention, uid));
        self.wake.notify_one();
    }

    /// The next batch, once its first pod has been expired for `delay`.
    fn take_expired(&self, delay: Duration) -> Vec<String> {
        let now = Instant::now();
        let mut expiries = self.expiries.lock();
        if expiries.front().is_none_or(|(time, _)| *time + delay > now) {
            return Vec::new();
        }
        let count = expiries.iter().take(BATCH_PODS).filter(|(time, _)| *time <= now).count();
        let expired = expiries.drain(..count).map(|(_, uid)| uid).collect();
        if expiries.is_empty() {
            expiries.shrink_to_fit();
        }
        expired
    }

    /// If the symlink cannot be created, as on a full disk, removes the logs at once. Blocking.
    fn record_deletion(&self, pod: &PodRef) -> io::Result<()> {
        let logs = self.config.pod_log_dir(pod);
        let record = self.record(&pod.uid);
        let create = || {
            fs::create_dir_all(skiff_host::file::parent(&record))?;
            std::os::unix::fs::symlink(&logs, &record)
        };
        if logs.exists() && (record.is_symlink() || create().is_ok()) {
            self.start_timer(pod.uid.clone());
        } else {
            remove_dirs(&[logs])?;
        }
        ExitRecord::remove(&self.config, &pod.uid)
    }

    /// The next start of the kubelet tries again.
    fn record_deletion_or_warn(&self, pod: &PodRef) {
        if let Err(error) = self.record_deletion(pod) {
            tracing::warn!(%pod, %error, "failed to clean up after a deleted pod");
        }
    }

    /// Tries once. A record that stayed would remove the new logs of a pod that has come back.
    /// Blocking.
    fn remove_recorded(&self, uids: &[String], keeps_ends: bool) {
        let _removing = self.removing.lock();
        let dirs: Vec<_> =
            uids.iter().filter_map(|uid| fs::read_link(self.record(uid)).ok()).collect();
        if keeps_ends && let Err(error) = LastLogs::of(&self.config.root_dir).save(&dirs) {
            tracing::debug!(%error, "failed to keep the ends of a deleted pod's logs");
        }
        let mut result = remove_dirs(&dirs);
        for uid in uids {
            result = result.and(skiff_host::file::remove(&self.record(uid)));
        }
        if let Err(error) = result {
            tracing::warn!(%error, "failed to remove the logs of a deleted pod");
        }
    }
}

/// Removes the log directories of pods, and the symlinks into them. A failure stops no other
/// removal. Blocking.
pub(super) fn remove_dirs(dirs: &[PathBuf]) -> io::Result<()> {
    log_links::remove(dirs);
    let remove = |dir: &Path| match skiff_host::tree::remove(dir) {
        Err(why) if why.kind() != ErrorKind::InvalidFilename => {
            Err(io::Error::new(why.kind(), format!("{}: {why}", dir.display())))
        }
        _ => Ok(()),
    };
    let mut result = Ok(());
    for dir in dirs {
        result = result.and(remove(dir));
    }
    result
}
