//! Keeps a pod's files consistent during a backup: runs its hooks, and freezes it in between.
//!
//! The kubelet does this, and not the command, so that the pod resumes however the command ends.
//! `<root>/backup-holds/UID` records how to resume it in case the kubelet is killed.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io};

use futures_util::future::join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use skiff_client::event::Recorder;
use skiff_proto::model::Pod;
use skiff_proto::node::volumes::HoldReply;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::freezer;
use super::settings::{Hook, Settings, SettingsError};
use crate::config::Config;
use crate::pod::reference::{about_pod, pod_cgroup};
use crate::ports::{Phase, Runtime, RuntimeError};
use crate::probe::ask;

/// Longer than any probe that was running when its pod was frozen.
const REMEMBER_THAW: Duration = Duration::from_secs(3600);

#[derive(Debug, thiserror::Error)]
pub enum HoldError {
    #[error(transparent)]
    Settings(#[from] SettingsError),
    #[error("another backup is using the pod")]
    Busy,
    #[error("the hook's container {0:?} is not running")]
    NoContainer(String),
    #[error("the container of the pre-hook exited during the backup")]
    Exited,
    #[error("the {0} exited with status {1}: {2:?}")]
    HookFailed(&'static str, i32, String),
    #[error(
        "the {0} did not finish within {1:?}: raise its timeout, such as skiff.dev/backup-hook-timeout"
    )]
    HookTimeout(&'static str, Duration),
    #[error("the {0} cannot run: {1}")]
    HookExec(&'static str, RuntimeError),
    #[error("cannot freeze the pod: {0}")]
    Freeze(io::Error),
    #[error(
        "the pod was thawed after {0:?}, before the copy was complete: raise skiff.dev/backup-freeze-timeout"
    )]
    FreezeTimeout(Duration),
    #[error("the pod or its node was stopped during the backup")]
    Stopped,
    #[error("the backup was interrupted")]
    Abandoned,
    #[error("write {}: {}", .0.display(), .1)]
    Record(PathBuf, io::Error),
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
}

pub struct Holds {
    runtime: Arc<dyn Runtime>,
    config: Arc<Config>,
    recorder: Recorder,
    shutdown: CancellationToken,
    state: Mutex<State>,
    /// A start has ended, or a pod was thawed.
    changed: Notify,
}

/// By pod UID.
#[derive(Default)]
struct State {
    active: BTreeMap<String, Active>,
    thawed: BTreeMap<String, Instant>,
    /// Has a pod once for each of its containers that is being started.
    starting: Vec<String>,
}

/// A pod cannot be frozen while this exists.
pub struct StartPermit<'a> {
    holds: &'a Holds,
    uid: &'a str,
}

impl Drop for StartPermit<'_> {
    fn drop(&mut self) {
        let starting = &mut self.holds.state.lock().starting;
        if let Some(position) = starting.iter().position(|uid| uid == self.uid) {
            starting.swap_remove(position);
        }
        self.holds.changed.notify_waiters();
    }
}

#[derive(Clone, Default)]
struct Active {
    /// Chosen by the command.
    id: String,
    released: CancellationToken,
    stopped: CancellationToken,
    is_frozen: bool,
}

impl Holds {
    pub fn new(
        runtime: Arc<dyn Runtime>,
        config: Arc<Config>,
        recorder: Recorder,
        shutdown: CancellationToken,
    ) -> Self {
        Self {
            runtime,
            config,
            recorder,
            shutdown,
            state: Mutex::default(),
            changed: Notify::new(),
        }
    }

    /// Waits while the pod is frozen. The freezer alone would miss a pod that has no process yet.
    pub async fn permit_start<'a>(&'a self, uid: &'a str) -> StartPermit<'a> {
        self.wait_until(|state| {
            let is_free = state.active.get(uid).is_none_or(|hold| !hold.is_frozen);
            state.starting.extend(is_free.then(|| uid.to_owned()));
            is_free
        })
        .await;
        StartPermit { holds: self, uid }
    }

    async fn wait_until(&self, condition: impl Fn(&mut State) -> bool) {
        loop {
            let changed = self.changed.notified();
            if condition(&mut self.state.lock()) {
                return;
            }
            changed.await;
        }
    }

    /// Prepares the pod, reports `held`, and resumes the pod when the hold is released or the client
    /// is `gone`. `Ok` means that the pod was held until the release. Do not drop the future.
    /// `report` also gets each warning.
    pub async fn hold(
        &self,
        pod: &Pod,
        id: &str,
        report: &(dyn Fn(HoldReply) + Sync),
        gone: impl Future<Output = ()>,
    ) -> Result<(), HoldError> {
        let (uid, hold) = (&pod.metadata.uid, Active { id: id.to_owned(), ..Active::default() });
        match self.state.lock().active.entry(uid.clone()) {
            std::collections::btree_map::Entry::Vacant(entry) => entry.insert(hold.clone()),
            _ => return Err(HoldError::Busy),
        };
        let ended = async {
            tokio::select! {
                biased;
                () = hold.stopped.cancelled() => Err(HoldError::Stopped),
                () = self.shutdown.cancelled() => Err(HoldError::Stopped),
                () = hold.released.cancelled() => Ok(()),
                () = gone => Err(HoldError::Abandoned),
            }
        };
        let result = self.run(pod, report, ended).await;
        self.state.lock().active.remove(uid);
        // A hook's output may contain secrets, so only the command gets the error.
        if let Err(error) = &result {
            let message = match error {
                HoldError::Settings(error) => format!("The pod cannot be backed up: {error}"),
                _ => "The hooks or the freeze of a backup failed, or the backup was interrupted"
                    .into(),
            };
            self.recorder.warning(&about_pod(pod), "BackupFailed", message);
        }
        result
    }

    async fn run(
        &self,
        pod: &Pod,
        report: &(dyn Fn(HoldReply) + Sync),
        ended: impl Future<Output = Result<(), HoldError>>,
    ) -> Result<(), HoldError> {
        let (uid, settings) = (&pod.metadata.uid, Settings::parse(&pod.metadata.annotations)?);
        let unless_optional = |hook: &Option<Hook>, result: Result<(), HoldError>| match result {
            Err(error) if hook.as_ref().is_some_and(|hook| hook.is_optional) => {
                report(HoldReply::Warning(error.to_string()));
                Ok(())
            }
            result => result,
        };
        let (cgroup, path) =
            (pod_cgroup(&self.config, pod), records_dir(&self.config.root_dir).join(uid));
        let frozen_cgroup = settings.freeze.map(|_| cgroup.clone());
        let mut record = Record { frozen_cgroup, container_id: String::new(), post_hook: None };
        let mut pre_container = None;
        let held = async {
            let prepared = async {
                let Some(hook) = &settings.post_hook else { return Ok(()) };
                record.container_id = self.wait_for_container(pod, hook).await?;
                record.post_hook = Some(hook.clone());
                Ok(())
            };
            unless_optional(&settings.post_hook, prepared.await)?;
            fs::create_dir_all(records_dir(&self.config.root_dir))
                .and_then(|()| fs::write(&path, serde_json::to_vec(&record)?))
                .map_err(|error| HoldError::Record(path.clone(), error))?;
            let prepared = async {
                let Some(hook) = &settings.pre_hook else { return Ok(()) };
                let id = self.wait_for_container(pod, hook).await?;
                run_hook(&*self.runtime, &id, "pre-hook", Some(hook)).await?;
                pre_container = Some(id);
                Ok(())
            };
            unless_optional(&settings.pre_hook, prepared.await)?;
            let Some(timeout) = settings.freeze else {
                report(HoldReply::Held);
                return std::future::pending().await;
            };
            self.set_frozen(uid, true);
            self.wait_until(|state| !state.starting.contains(uid)).await;
            if !self.running(uid).await?.is_empty() {
                freezer::freeze(&cgroup).await.map_err(HoldError::Freeze)?;
            }
            report(HoldReply::Held);
            tokio::time::sleep(timeout).await;
            Err(HoldError::FreezeTimeout(timeout))
        };
        let result = tokio::select! {
            result = held => result,
            result = ended => result,
        };
        if record.frozen_cgroup.is_some() {
            freezer::thaw(&cgroup);
            self.set_frozen(uid, false);
        }
        // What a pre-hook has done, such as taking a lock, ends with its container.
        let lasted = match pre_container {
            Some(id) => self.running(uid).await.and_then(|running| {
                running.values().any(|other| *other == id).then_some(()).ok_or(HoldError::Exited)
            }),
            None => Ok(()),
        };
        let (id, hook) = (&record.container_id, record.post_hook.as_ref());
        let resumed = run_hook(&*self.runtime, id, "post-hook", hook).await;
        let _ = fs::remove_file(path);
        result
            .and(unless_optional(&settings.pre_hook, lasted))
            .and(unless_optional(&settings.post_hook, resumed))
    }

    /// The IDs of the pod's running containers, by name.
    async fn running(&self, uid: &str) -> Result<BTreeMap<String, String>, HoldError> {
        let (_, containers) = self.runtime.pod_state(uid).await?;
        let running = containers.into_iter().filter(|container| container.phase == Phase::Running);
        Ok(running.map(|container| (container.name, container.id)).collect())
    }

    /// Returns the ID of the hook's container. One that is between restarts gets the hook's timeout to start.
    async fn wait_for_container(&self, pod: &Pod, hook: &Hook) -> Result<String, HoldError> {
        let first = || pod.spec.containers.first().map(|container| container.name.clone());
        let name = hook.container.clone().or_else(first).unwrap_or_default();
        let started = async {
            loop {
                let changed = self.changed.notified();
                if let Some(id) = self.running(&pod.metadata.uid).await?.remove(&name) {
                    return Ok(id);
                }
                changed.await;
            }
        };
        let started = tokio::time::timeout(hook.timeout, started).await;
        started.unwrap_or(Err(HoldError::NoContainer(name)))
    }

    /// Finishes the holds of an earlier kubelet. Call it before any new hold: it thaws the pods at
    /// once, and the future runs their post-hooks. None of those waits for another.
    pub fn resume_all(self: Arc<Self>) -> impl Future<Output = ()> {
        let records = thaw_all(&self.config.root_dir);
        for (path, _) in &records {
            let _ = fs::remove_file(path);
        }
        async move {
            let runtime = &*self.runtime;
            let mut hooks = Vec::new();
            for (_, record) in records {
                hooks.push(async move {
                    let hook = record.post_hook.as_ref();
                    if run_hook(runtime, &record.container_id, "post-hook", hook).await.is_err() {
                        let container = record.container_id;
                        tracing::warn!(container, "the post-hook of an interrupted backup failed");
                    }
                });
            }
            join_all(hooks).await;
        }
    }

    /// Ends the hold with this ID, if it still exists.
    pub fn release(&self, id: &str) {
        self.state
            .lock()
            .active
            .values()
            .filter(|hold| hold.id == id)
            .for_each(|h| h.released.cancel());
    }

    /// Fails the pod's hold, because a frozen process does not respond to signals.
    pub fn pod_stops(&self, uid: &str) {
        self.state.lock().active.get(uid).iter().for_each(|hold| hold.stopped.cancel());
    }

    /// True if the pod was frozen at any time from `start` until now.
    pub fn frozen_since(&self, uid: &str, start: Instant) -> bool {
        let state = self.state.lock();
        state.active.get(uid).is_some_and(|hold| hold.is_frozen)
            || state.thawed.get(uid).is_some_and(|thawed| *thawed >= start)
    }

    fn set_frozen(&self, uid: &str, is_frozen: bool) {
        let mut state = self.state.lock();
        state.active.entry(uid.to_owned()).and_modify(|hold| hold.is_frozen = is_frozen);
        state.thawed.retain(|_, thawed| thawed.elapsed() < REMEMBER_THAW);
        state.thawed.insert(uid.to_owned(), Instant::now());
        self.changed.notify_waiters();
    }
}

/// How to resume a pod.
#[derive(Serialize, Deserialize)]
pub struct Record {
    frozen_cgroup: Option<String>,
    container_id: String,
    post_hook: Option<Hook>,
}

fn records_dir(root_dir: &Path) -> PathBuf {
    root_dir.join("backup-holds")
}

async fn run_hook(
    runtime: &dyn Runtime,
    container_id: &str,
    name: &'static str,
    hook: Option<&Hook>,
) -> Result<(), HoldError> {
    let Some(Hook { command, timeout, .. }) = hook else { return Ok(()) };
    let run = ask::exec(runtime, container_id, command, None);
    match tokio::time::timeout(*timeout, run).await {
        Ok(Ok((0, _))) => Ok(()),
        Ok(Ok((status, output))) => Err(HoldError::HookFailed(name, status, output)),
        Ok(Err(error)) => Err(HoldError::HookExec(name, error)),
        Err(_) => Err(HoldError::HookTimeout(name, *timeout)),
    }
}

/// Thaws every pod that a backup has frozen, and returns the records of the unfinished holds.
pub fn thaw_all(root_dir: &Path) -> Vec<(PathBuf, Record)> {
    let files = fs::read_dir(records_dir(root_dir)).into_iter().flatten().flatten();
    let thaw = |file: fs::DirEntry| {
        let record: Record = serde_json::from_slice(&fs::read(file.path()).ok()?).ok()?;
        record.frozen_cgroup.iter().for_each(|cgroup| freezer::thaw(cgroup));
        Some((file.path(), record))
    };
    files.filter_map(thaw).collect()
}
