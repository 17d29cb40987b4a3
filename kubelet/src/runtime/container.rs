//! Containers: a snapshot of the image, a record with the specification, and a task with its logger.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use containerd_client::services::v1::snapshots as snap;
use containerd_client::types::Mount;
use containerd_client::types::v1::Status as TaskStatus;
use tonic::Status;

use super::connection::{already_exists, is_not_found};
use super::handlers::{Choice, Shim};
use super::images::Resolved;
use super::record::{self, ExitRecord, Kind, Record};
use super::spec::NamespaceSource;
use super::stalled_shim::SIGNAL_PATIENCE;
use super::{
    Inner, attach, cgroup, embedded, idmap, namespaces, piped, sandbox, setup, spec, sweep, task,
};
use crate::host::start_limit::Priority;
use crate::pod::history::USER_ANNOTATION;
use crate::ports::{ContainerConfig, RuntimeError};

/// The exit code of a container that could not be started, as upstream has it.
const START_ERROR_CODE: i32 = 128;

/// What is known between create and start.
#[derive(Clone)]
pub(super) struct Prepared {
    mounts: Vec<Mount>,
    log_path: PathBuf,
    tty: bool,
}

impl Inner {
    pub(super) async fn create_container(
        &self,
        sandbox_id: &str,
        config: &ContainerConfig,
    ) -> Result<String, RuntimeError> {
        let operation = format!(
            "create container {} of pod {}/{}",
            config.name, config.pod.namespace, config.pod.name
        );
        let failed = |status: Status| self.connection.failed(operation.clone(), &status);
        let id = record::container_id(sandbox_id, &config.name, config.attempt);
        let (shared, image) =
            tokio::join!(self.shared(sandbox_id), self.images.unpacked(&config.image));
        let ((shared, cgroup_parent), image) = (shared?, image?);
        // A repeated call must not replace the files of a container that exists.
        let has_files = setup::has_files(config, &shared);
        if has_files && self.record(&id).await.map_err(failed)?.is_some() {
            return Ok(id);
        }
        // The first container of an image shows its accounts; from then on nothing has to wait for them.
        let accounts = self.accounts.get(&config.image.id);
        let mounts = match accounts.is_none() || has_files {
            true => Some(self.prepare_snapshot(&id, &image).await.map_err(failed)?),
            false => None,
        };
        let cgroup = format!("{}/{id}", cgroup_parent.trim_end_matches('/'));
        let spec = async {
            let rootfs = mounts.as_deref().unwrap_or_default();
            let accounts = match accounts {
                Some(accounts) => accounts,
                None => self.read_accounts(&id, &config.image.id, rootfs).await?,
            };
            self.container_spec(&id, config, &shared, &cgroup, &accounts, rootfs).await
        };
        let spec = match Box::pin(spec).await {
            Ok(spec) => spec,
            Err(why) => {
                let _ = self.remove_all(&id).await;
                return Err(RuntimeError::Failed { operation, why: why.to_string() });
            }
        };
        if config.stdin {
            attach::make_stdin(&self.container_dir(&id))
                .map_err(|why| Inner::failed(operation.clone(), why))?;
        }
        let mut record = Record::container(config, sandbox_id, cgroup, &self.boot_id);
        if let Kind::Container { annotations, .. } = &mut record.kind {
            annotations.insert(USER_ANNOTATION.into(), spec["process"]["user"].to_string());
        }
        let mounts = async {
            match mounts {
                Some(mounts) => Ok(mounts),
                None => self.prepare_snapshot(&id, &image).await,
            }
        };
        let reference = &config.image.reference;
        let choice = Choice { shim: shared.shim, ..*self.choice.lock().await };
        let created = self.create_record(&id, reference, &record, spec, &shared.handler, choice);
        let (mounts, created) = tokio::join!(mounts, created);
        match (mounts, created) {
            (Ok(mounts), Ok(())) => {
                let prepared =
                    Prepared { mounts, log_path: config.log_path.clone(), tty: config.tty };
                let mut all = self.created.lock();
                all.insert(id.clone(), prepared);
                Ok(id)
            }
            // The same attempt again: it is there.
            (_, Err(status)) if already_exists(&status) => Ok(id),
            (_, Err(status)) | (Err(status), Ok(())) => {
                let _ = self.remove_all(&id).await;
                Err(failed(status))
            }
        }
    }

    /// What the container gets from its sandbox, and the pod's cgroup.
    async fn shared(&self, sandbox_id: &str) -> Result<(spec::Shared, String), RuntimeError> {
        let failed = |status: Status| {
            self.connection.failed(format!("inspect sandbox {sandbox_id}"), &status)
        };
        let gone = || RuntimeError::NotFound { kind: "sandbox", id: sandbox_id.to_owned() };
        let dir = self.container_dir(sandbox_id);
        // A sandbox that pins its namespaces has no task to ask for.
        let task = async {
            if namespaces::are_pinned(&dir) { Ok(None) } else { self.get_task(sandbox_id).await }
        };
        let (kept, task) = tokio::join!(self.record(sandbox_id), task);
        let kept = kept.map_err(failed)?.ok_or_else(gone)?;
        let Kind::Sandbox {
            network_namespace,
            user_namespace,
            cgroup_parent,
            host_ipc,
            host_pid,
            share_process_namespace,
            hostname,
            handler,
            shim,
        } = kept.record.kind.clone()
        else {
            return Err(gone());
        };
        let task = task.map_err(failed)?.filter(|task| task.status() == TaskStatus::Running);
        let namespaces = match task {
            Some(task) => NamespaceSource::Process(task.pid),
            None if namespaces::are_pinned(&dir) => NamespaceSource::Pinned(dir),
            None => {
                return Err(Inner::failed(
                    format!("inspect sandbox {sandbox_id}"),
                    "it is not running",
                ));
            }
        };
        let shm = match host_ipc {
            true => PathBuf::from("/dev/shm"),
            false => sandbox::shm_of(&self.container_dir(sandbox_id)),
        };
        let shared = spec::Shared {
            sandbox_id: sandbox_id.to_owned(),
            namespaces,
            network_namespace,
            user_namespace,
            cgroup: cgroup::features(&cgroup_parent),
            hostname,
            host_pid,
            host_ipc,
            share_process_namespace,
            shm,
            handler,
            shim,
        };
        Ok((shared, cgroup_parent))
    }

    async fn prepare_snapshot(
        &self,
        id: &str,
        image: &Arc<Resolved>,
    ) -> Result<Vec<Mount>, Status> {
        match self.try_prepare(id, image).await {
            Err(status) if already_exists(&status) => self.snapshot_mounts(id).await,
            Err(status) if is_not_found(&status) => {
                self.images.unpack_again(image).await?;
                self.try_prepare(id, image).await
            }
            other => other,
        }
    }

    async fn try_prepare(&self, id: &str, image: &Resolved) -> Result<Vec<Mount>, Status> {
        // Until the container's record names it, the label keeps it from the collector.
        let now = prost_types::Timestamp::from(SystemTime::now()).to_string();
        let labels = HashMap::from([
            ("containerd.io/gc.root".to_owned(), now),
            (sweep::LABEL_SNAPSHOT.to_owned(), "container".to_owned()),
        ]);
        let request = snap::PrepareSnapshotRequest {
            snapshotter: self.snapshotter.clone(),
            key: id.to_owned(),
            parent: image.chain_ids.last().cloned().unwrap_or_default(),
            labels,
        };
        let answer = self.connection.snapshots().prepare(self.connection.request(request)).await?;
        Ok(answer.into_inner().mounts)
    }

    pub(super) async fn snapshot_mounts(&self, id: &str) -> Result<Vec<Mount>, Status> {
        let request =
            snap::MountsRequest { snapshotter: self.snapshotter.clone(), key: id.to_owned() };
        let answer = self.connection.snapshots().mounts(self.connection.request(request)).await?;
        Ok(answer.into_inner().mounts)
    }

    pub(super) async fn start_container(&self, id: &str) -> Result<(), RuntimeError> {
        let failed =
            |status: &Status| self.connection.failed(format!("start container {id}"), status);
        let prepared = self.created.lock().remove(id);
        let prepared = match prepared {
            Some(prepared) => prepared,
            None => {
                self.end_lost_shim(id).await;
                self.prepared_again(id).await?
            }
        };
        if let Some(dir) = prepared.log_path.parent() {
            std::fs::create_dir_all(dir).map_err(|why| {
                Inner::failed(format!("create the log directory {}", dir.display()), why)
            })?;
        }
        let (max_bytes, max_files) = (self.config.log_max_bytes, self.config.log_max_files);
        let dir = self.container_dir(id);
        let (program, log) = (&self.programs.shim, &prepared.log_path);
        let staging = self.staging(id);
        let rootfs = match idmap::is_staged(&staging) {
            true => idmap::staged_rootfs(&staging, prepared.mounts),
            false => prepared.mounts,
        };
        let mut request = self.task_request(id, rootfs);
        let stdin = attach::stdin_of(&dir);
        let mut logger = None;
        let needs_pipes = match self.shim_of(id).await.unwrap_or_default() {
            Some(Shim::Skiff) => false,
            // A containerd that cannot run skiff's shim cannot run it as a logger either.
            Some(Shim::Containerd) => {
                stdin.is_some() || self.choice.lock().await.shim != self.config.shim
            }
            None => true,
        };
        if needs_pipes {
            logger = piped::start_logger(program, &dir, log, (max_bytes, max_files), prepared.tty)
                .map_err(|why| Inner::failed(format!("start the logger of container {id}"), why))?;
            request.stdout = dir.join("stdout").display().to_string();
            request.stderr = dir.join("stderr").display().to_string();
        } else {
            request.stdout = embedded::log_uri(program, log, &dir, max_bytes, max_files);
            request.stderr = request.stdout.clone();
        }
        if prepared.tty {
            request.stderr.clear();
        }
        request.stdin = stdin.map(|path| path.display().to_string()).unwrap_or_default();
        request.terminal = prepared.tty;
        let started = self.run_task(request, Priority::High).await;
        // Staged mounts would keep the pod's volumes busy.
        if let Err(error) = staging.remove() {
            tracing::warn!(container = id, %error, "failed to remove the container's staged mounts");
        }
        let Err(status) = started else { return Ok(()) };
        // Nobody will ever write to it.
        logger.into_iter().for_each(|mut logger| drop(logger.start_kill()));
        let now = record::nanos(SystemTime::now());
        let exit = ExitRecord { code: START_ERROR_CODE, started: None, finished: now, oom: false };
        if let Err(status) = self.write_exit(id, &exit).await {
            tracing::warn!(
                container = id,
                why = status.message(),
                "failed to record the container's start failure"
            );
        }
        Err(failed(&status))
    }

    /// After a restart of skiff between create and start.
    async fn prepared_again(&self, id: &str) -> Result<Prepared, RuntimeError> {
        let failed =
            |status: Status| self.connection.failed(format!("start container {id}"), &status);
        let gone = || RuntimeError::NotFound { kind: "container", id: id.to_owned() };
        let kept = self.record(id).await.map_err(failed)?.ok_or_else(gone)?;
        let Kind::Container { log_path, tty, .. } = &kept.record.kind else { return Err(gone()) };
        let mounts = self.snapshot_mounts(id).await.map_err(failed)?;
        Ok(Prepared { mounts, log_path: log_path.clone(), tty: *tty })
    }

    pub(super) async fn stop_container(
        &self,
        id: &str,
        grace: Duration,
    ) -> Result<(), RuntimeError> {
        let failed =
            |status: Status| self.connection.failed(format!("stop container {id}"), &status);
        let Some(kept) = self.record(id).await.map_err(failed)? else { return Ok(()) };
        let signal = match &kept.record.kind {
            Kind::Container { stop_signal, .. } => task::signal_number(stop_signal),
            Kind::Sandbox { .. } => task::SIGKILL,
        };
        let result = self.stop_task(id, signal, grace).await;
        self.settled(id, result).await.map_err(failed)?;
        self.reap(id).await.map_err(failed)
    }

    async fn stop_task(&self, id: &str, signal: u32, grace: Duration) -> Result<(), Status> {
        if !grace.is_zero() {
            // A shim that does not even pass on the signal gains the container no time.
            let sent =
                tokio::time::timeout(grace.max(SIGNAL_PATIENCE), self.kill(id, signal)).await;
            if sent.ok().transpose()?.is_some() && self.wait_for(id, grace).await? {
                return Ok(());
            }
        }
        self.kill_and_wait(id).await
    }

    /// With its task an ended container's logger goes, and not before it has written everything.
    pub(super) async fn settle(&self, id: &str) -> Result<(), RuntimeError> {
        let result = self.reap(id).await;
        result.map_err(|status| {
            self.connection.failed(format!("clean up exited container {id}"), &status)
        })
    }

    pub(super) async fn remove_container(&self, id: &str) -> Result<(), RuntimeError> {
        let known = self.created.lock().remove(id);
        let maybe_interrupted = known.is_none() && self.started(id).is_none();
        // The shim of a container that is already removed may belong to the rest of its pod.
        if maybe_interrupted && matches!(self.record(id).await, Ok(Some(_))) {
            self.end_lost_shim(id).await;
        }
        let result = self.remove_all(id).await;
        result.map_err(|status| self.connection.failed(format!("remove container {id}"), &status))
    }
}
