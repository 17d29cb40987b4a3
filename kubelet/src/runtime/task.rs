//! What sandboxes and containers have in common: the record in containerd, the task, its end, its removal.

use std::collections::HashMap;
use std::os::unix::fs::DirBuilderExt;
use std::pin::pin;
use std::time::{Duration, SystemTime};

use containerd_client::services::v1 as api;
use containerd_client::services::v1::snapshots as snap;
use containerd_client::types::Mount;
use containerd_client::types::v1::{Process, Status as TaskStatus};
use prost_types::{Any, FieldMask};
use tonic::{Code, Status};

use super::connection::{already_exists, ignore_not_found, is_disconnected, is_not_found};
use super::handlers::{self, Choice, Handler, Shim};
use super::record::{self, ExitRecord, Kind, LABEL_EXIT, Record};
use super::records::Kept;
use super::stalled_shim::SIGNAL_PATIENCE;
use super::state::tells;
use super::{Inner, cgroup, idmap, piped, volatile};
use crate::host::start_limit::Priority;

const RUNTIME: &str = "io.containerd.runc.v2";
const OPTIONS_TYPE: &str = "containerd.runc.v1.Options";
const SPEC_TYPE: &str = "types.containerd.io/opencontainers/runtime-spec/1/Spec";
pub(super) const SIGKILL: u32 = 9;
/// A killed process that is not gone after this hangs in the kernel.
pub(super) const KILL_PATIENCE: Duration = Duration::from_secs(20);
const RESUME_INTERVAL: Duration = Duration::from_millis(250);
/// For two minutes, which is upstream's timeout for a call to the runtime.
const RESUME_ATTEMPTS: u32 = 480;

/// `containerd.runc.v1.Options`, the fields that skiff sets.
#[derive(Clone, PartialEq, prost::Message)]
struct RuncOptions {
    /// The owner of the pipes that the shim creates.
    #[prost(uint32, tag = "4")]
    io_uid: u32,
    #[prost(uint32, tag = "5")]
    io_gid: u32,
    #[prost(string, tag = "6")]
    binary_name: String,
    #[prost(string, tag = "7")]
    root: String,
}

impl Inner {
    /// Writes the record of a new container.
    pub(super) async fn create_record(
        &self,
        id: &str,
        image: &str,
        record: &Record,
        mut spec: serde_json::Value,
        handler: &str,
        choice: Choice,
    ) -> Result<(), Status> {
        let snapshot = matches!(record.kind, Kind::Container { .. });
        let uses_crun = handler.is_empty() && choice.crun && choice.shim == Shim::Skiff;
        let handler = if uses_crun { handlers::CRUN } else { handler };
        if let Some(node) = skiff_host::rootless::current() {
            super::rootless::adapt(&mut spec, node, matches!(record.kind, Kind::Sandbox { .. }))
                .map_err(|error| Status::failed_precondition(error.to_string()))?;
        }
        let root_id = spec["linux"]["uidMappings"][0]["hostID"].as_u64();
        let root_id = root_id.and_then(|id| u32::try_from(id).ok()).unwrap_or(0);
        let is_unknown = matches!(self.config.handlers.get(handler), Some(Handler::Program(_)));
        super::labels::annotate(&mut spec, id, image, record, is_unknown);
        let (name, options) = match handlers::resolve(&self.config, handler)? {
            Handler::Program(program) => {
                let value = prost::Message::encode_to_vec(&RuncOptions {
                    io_uid: root_id,
                    io_gid: root_id,
                    binary_name: program.display().to_string(),
                    root: self.config.state_dir.join("runc").display().to_string(),
                });
                let name = match choice.shim {
                    Shim::Skiff => self.programs.shim.display().to_string(),
                    Shim::Containerd => RUNTIME.to_owned(),
                };
                (name, Some(Any { type_url: OPTIONS_TYPE.to_owned(), value }))
            }
            Handler::Shim(name) => (name, None),
        };
        let container = api::Container {
            id: id.to_owned(),
            labels: record.labels(),
            image: image.to_owned(),
            runtime: Some(api::container::Runtime { name, options }),
            spec: Some(Any {
                type_url: SPEC_TYPE.to_owned(),
                value: spec.to_string().into_bytes(),
            }),
            snapshotter: if snapshot { self.snapshotter.clone() } else { String::new() },
            snapshot_key: if snapshot { id.to_owned() } else { String::new() },
            extensions: record.extensions(),
            ..Default::default()
        };
        let request = api::CreateContainerRequest { container: Some(container) };
        let request = self.connection.request(request);
        // On its own, so that it is known here also if nobody waits for the answer any more.
        let (containers, records) = (self.connection.containers(), self.records.clone());
        let created = skiff_kit::spawn(async move {
            let created = containers.create(request).await;
            let made = created.as_ref().ok().and_then(|answer| answer.get_ref().container.as_ref());
            match made.and_then(Kept::of) {
                Some(kept) => records.put(kept),
                None => records.forget_all(),
            }
            created.map(drop)
        });
        created.await.map_err(|why| Status::internal(why.to_string()))?
    }

    /// With its specification.
    pub(super) async fn get_container(&self, id: &str) -> Result<Option<api::Container>, Status> {
        let request = self.connection.request(api::GetContainerRequest { id: id.to_owned() });
        match self.connection.containers().get(request).await {
            Ok(answer) => Ok(answer.into_inner().container),
            Err(status) if is_not_found(&status) => Ok(None),
            Err(status) => Err(status),
        }
    }

    pub(super) async fn get_task(&self, id: &str) -> Result<Option<Process>, Status> {
        let request = api::GetRequest { container_id: id.to_owned(), exec_id: String::new() };
        match self.connection.tasks().get(self.connection.request(request)).await {
            Ok(answer) => Ok(answer.into_inner().process),
            Err(status) if is_not_found(&status) => Ok(None),
            Err(status) => Err(status),
        }
    }

    /// As `get_task`, when nobody is just deleting it: calls that cross a deletion fail with words of the
    /// connection to the shim (`ttrpc: closed`), or come back without the task's state.
    pub(super) async fn look_at_task(&self, id: &str) -> Result<Option<Process>, Status> {
        match self.get_task(id).await {
            Ok(task) if task.is_none() || tells(task.as_ref()) => Ok(task),
            _ => {
                let _only = self.locks.lock(id).await;
                self.get_task(id).await
            }
        }
    }

    /// What a failed call matters when the task has ended or gone meanwhile: nothing.
    pub(super) async fn settled(&self, id: &str, result: Result<(), Status>) -> Result<(), Status> {
        let Err(status) = result else { return Ok(()) };
        let _only = self.locks.lock(id).await;
        match self.get_task(id).await? {
            None => Ok(()),
            Some(task) if task.status() == TaskStatus::Stopped => Ok(()),
            Some(_) => Err(status),
        }
    }

    /// Creates and starts the task. If containerd restarts meanwhile, the container may already be
    /// running, so the start is resumed instead of counted as a failure.
    pub(super) async fn run_task(
        &self,
        request: api::CreateTaskRequest,
        priority: Priority,
    ) -> Result<(), Status> {
        let (mut lock, mut attempts) = (None, 1..RESUME_ATTEMPTS);
        loop {
            match self.try_run_task(request.clone(), priority).await {
                Err(status) if is_disconnected(&status) && attempts.next().is_some() => {}
                result => return result,
            }
            // If the task exited and were deleted now, the next attempt would run it again.
            if lock.is_none() {
                lock = Some(self.locks.lock(&request.container_id).await);
            }
            tokio::time::sleep(RESUME_INTERVAL).await;
        }
    }

    /// Only so many at a time: the work is processor time.
    async fn try_run_task(
        &self,
        mut request: api::CreateTaskRequest,
        priority: Priority,
    ) -> Result<(), Status> {
        let id = request.container_id.clone();
        self.records.note(&id, |kept| kept.is_taskless = false);
        let shim = self.lock_shim(&id).await?;
        if let Err(status) = self.join_shim(&id).await {
            tracing::warn!(
                container = id,
                why = status.message(),
                "failed to join the pod's shim; the container gets its own"
            );
        }
        if self.shim_of(&id).await?.is_some() {
            volatile::apply(&mut request.rootfs);
        }
        let kept = self.record(&id).await?;
        let namespace = kept.as_ref().map_or("", |kept| &kept.record.namespace);
        let _permit = self.starts.acquire(namespace, priority).await;
        let tasks = self.connection.tasks();
        let created = self.begun(&id, tasks.create(self.connection.request(request))).await;
        let again = match created {
            Ok(_) => false,
            // A call that was given up on before may have come this far.
            Err(status) if already_exists(&status) => true,
            Err(status) => {
                self.start_failed.notify_one();
                return Err(status);
            }
        };
        if idmap::is_staged(&self.staging(&id))
            && let Some(task) = self.get_task(&id).await?
            && task.status() == TaskStatus::Created
            && let Err(error) = idmap::chown_stdio(task.pid)
        {
            tracing::warn!(container = id, %error, "the container cannot reopen its standard streams");
        }
        if !again || self.started(&id).is_none() {
            self.note_start(&id);
        }
        let request = api::StartRequest { container_id: id.clone(), exec_id: String::new() };
        match self.answered(&id, tasks.start(self.connection.request(request))).await {
            Ok(_) => Ok(()),
            Err(status) if is_disconnected(&status) => Err(status),
            Err(_) if again && self.has_started(&id).await? => Ok(()),
            Err(status) => {
                self.start_failed.notify_one();
                drop(shim);
                let _ = self.delete_task(&id).await;
                Err(status)
            }
        }
    }

    async fn has_started(&self, id: &str) -> Result<bool, Status> {
        Ok(self
            .get_task(id)
            .await?
            .is_some_and(|task| matches!(task.status(), TaskStatus::Running | TaskStatus::Stopped)))
    }

    /// containerd does not keep when a task started; a file that lives as long as the boot does.
    fn note_start(&self, id: &str) {
        let dir = self.container_dir(id);
        let time = record::nanos(SystemTime::now()).to_string();
        let written =
            make_private_dir(&dir).and_then(|()| std::fs::write(dir.join("started"), time));
        if let Err(why) = written {
            tracing::warn!(container = id, error = %why, "failed to record the container's start time");
        }
    }

    pub(super) fn started(&self, id: &str) -> Option<SystemTime> {
        let text = std::fs::read_to_string(self.container_dir(id).join("started")).ok()?;
        text.trim().parse().ok().map(record::from_nanos)
    }

    pub(super) async fn kill(&self, id: &str, signal: u32) -> Result<(), Status> {
        let request = api::KillRequest {
            container_id: id.to_owned(),
            exec_id: String::new(),
            signal,
            all: false,
        };
        let tasks = self.connection.tasks();
        let result = self.answered(id, tasks.kill(self.connection.request(request))).await;
        match ignore_not_found(result) {
            // Created, never started: there is nothing to signal.
            Err(status) if status.code() == Code::FailedPrecondition && signal != SIGKILL => Ok(()),
            other => other,
        }
    }

    /// Until the first process has ended; no task is an end, too.
    pub(super) async fn wait(&self, id: &str) -> Result<(), Status> {
        let request = api::WaitRequest { container_id: id.to_owned(), exec_id: String::new() };
        ignore_not_found(self.connection.tasks().wait(self.connection.request(request)).await)
    }

    /// Whether it ended in time.
    pub(super) async fn wait_for(&self, id: &str, patience: Duration) -> Result<bool, Status> {
        match tokio::time::timeout(patience, self.wait(id)).await {
            Ok(result) => result.map(|()| true),
            Err(_) => Ok(false),
        }
    }

    pub(super) async fn kill_and_wait(&self, id: &str) -> Result<(), Status> {
        let mut killed = pin!(self.kill(id, SIGKILL));
        match tokio::time::timeout(SIGNAL_PATIENCE, &mut killed).await {
            Ok(killed) => killed?,
            Err(_) => {
                self.kill_processes(id).await;
                killed.await?;
            }
        }
        match self.wait_for(id, KILL_PATIENCE).await? {
            true => Ok(()),
            false => Err(Status::deadline_exceeded(
                "still running 20 s after SIGKILL: the process is stuck in the kernel",
            )),
        }
    }

    /// Keeps how an ended task ended, then lets the task go with its logger. Containers that still run are left.
    pub(super) async fn reap(&self, id: &str) -> Result<(), Status> {
        let _only = self.locks.lock(id).await;
        if self.is_taskless(id) {
            return Ok(());
        }
        let Some(task) = self.get_task(id).await? else { return Ok(()) };
        if task.status() != TaskStatus::Stopped {
            return Ok(());
        }
        if let Some(kept) = self.record(id).await?
            && kept.exit.is_none()
        {
            self.write_exit(id, &self.exit_of(id, &kept.record, &task)).await?;
        }
        self.delete_task(id).await?;
        piped::wait_for_logger(&self.container_dir(id)).await;
        Ok(())
    }

    pub(super) fn exit_of(&self, id: &str, record: &Record, task: &Process) -> ExitRecord {
        let oom = match &record.kind {
            Kind::Container { cgroup, .. } => cgroup::oom_killed(cgroup),
            Kind::Sandbox { .. } => false,
        };
        let finished = record::time(task.exited_at.as_ref()).unwrap_or_else(SystemTime::now);
        ExitRecord {
            code: i32::try_from(task.exit_status).unwrap_or(255),
            started: self.started(id).map(record::nanos),
            finished: record::nanos(finished),
            oom,
        }
    }

    pub(super) async fn write_exit(&self, id: &str, exit: &ExitRecord) -> Result<(), Status> {
        if self.is_powering_off.load(std::sync::atomic::Ordering::Relaxed)
            || self.interrupted_file(id).exists()
        {
            self.records.note(id, |kept| kept.exit = Some(exit.clone()));
            return Ok(());
        }
        let value = serde_json::to_string(exit).map_err(|e| Status::internal(e.to_string()))?;
        let container = api::Container {
            id: id.to_owned(),
            labels: HashMap::from([(LABEL_EXIT.to_owned(), value)]),
            ..Default::default()
        };
        let paths = vec![format!("labels.{LABEL_EXIT}")];
        let request = api::UpdateContainerRequest {
            container: Some(container),
            update_mask: Some(FieldMask { paths }),
        };
        let result = self.connection.containers().update(self.connection.request(request)).await;
        match result {
            Ok(_) => self.records.note(id, |kept| kept.exit = Some(exit.clone())),
            Err(status) if is_not_found(&status) => self.records.remove(id),
            Err(status) => return Err(status),
        }
        Ok(())
    }

    pub(super) fn is_taskless(&self, id: &str) -> bool {
        self.records.get(id).is_some_and(|kept| kept.is_taskless)
    }

    async fn delete_task(&self, id: &str) -> Result<(), Status> {
        if self.is_taskless(id) {
            return Ok(());
        }
        let _shim = self.lock_shim(id).await?;
        let request = api::DeleteTaskRequest { container_id: id.to_owned() };
        let tasks = self.connection.tasks();
        let deleted = self.answered(id, tasks.delete(self.connection.request(request))).await;
        ignore_not_found(deleted)?;
        self.records.note(id, |kept| kept.is_taskless = true);
        Ok(())
    }

    /// Everything of one container: task, record, snapshot, files.
    pub(super) async fn remove_all(&self, id: &str) -> Result<(), Status> {
        let _only = self.locks.lock(id).await;
        // Refused while it runs, with a code that depends on containerd's version.
        if self.delete_task(id).await.is_err() {
            self.kill_and_wait(id).await?;
            self.delete_task(id).await?;
        }
        // A start that was given up leaves no task, but may leave what it hung on.
        self.kill_processes(id).await;
        let is_sandbox = self.records.get(id).is_some_and(|kept| kept.is_sandbox());
        let request = api::DeleteContainerRequest { id: id.to_owned() };
        ignore_not_found(
            self.connection.containers().delete(self.connection.request(request)).await,
        )?;
        self.forget(id);
        // Sandboxes have none.
        if !is_sandbox {
            self.remove_snapshot(id).await?;
        }
        skiff_host::tree::remove(&self.container_dir(id))
            .map_err(|why| Status::internal(why.to_string()))
    }

    /// The container's other files go first: after a crash, they are found by the snapshot.
    pub(super) async fn remove_snapshot(&self, id: &str) -> Result<(), Status> {
        let removed = self.remove_files(id).await;
        removed.map_err(|why| Status::internal(format!("remove the container's files: {why}")))?;
        let (snapshotter, key) = (self.snapshotter.clone(), id.to_owned());
        let request = self.connection.request(snap::RemoveSnapshotRequest { snapshotter, key });
        ignore_not_found(self.connection.snapshots().remove(request).await)
    }

    pub(super) fn task_request(&self, id: &str, rootfs: Vec<Mount>) -> api::CreateTaskRequest {
        api::CreateTaskRequest { container_id: id.to_owned(), rootfs, ..Default::default() }
    }
}

/// Only root looks in: pipes and shared memory of pods lie there.
pub(super) fn make_private_dir(dir: &std::path::Path) -> std::io::Result<()> {
    std::fs::DirBuilder::new().recursive(true).mode(0o711).create(dir)
}

/// `SIGTERM`, `TERM` or `15`; what cannot be read is the default of all runtimes.
pub(super) fn signal_number(text: &str) -> u32 {
    const SIGTERM: u32 = 15;
    let name = text.trim().to_ascii_uppercase();
    if let Ok(number) = name.parse() {
        return number;
    }
    let name = if name.starts_with("SIG") { name } else { format!("SIG{name}") };
    if let Some(offset) =
        name.strip_prefix("SIGRTMIN+").and_then(|offset| offset.parse::<u32>().ok())
    {
        return 34 + offset;
    }
    name.parse::<nix::sys::signal::Signal>().map_or(SIGTERM, |signal| signal as u32)
}

#[cfg(test)]
mod tests {
    use super::signal_number;

    #[test]
    fn signals_have_names_and_numbers() {
        assert_eq!(signal_number(""), 15);
        assert_eq!(signal_number("SIGQUIT"), 3);
        assert_eq!(signal_number("hup"), 1);
        assert_eq!(signal_number("9"), 9);
        assert_eq!(signal_number("SIGRTMIN+3"), 37);
        assert_eq!(signal_number("SIGNOPE"), 15);
    }
}
