//! Ends commands that nothing waits for any more: after a timeout, a cancellation, or a restart of
//! skiff or containerd. It needs nothing special from the shim, so it works with containerd's and
//! with those of earlier releases.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use containerd_client::services::v1 as api;
use containerd_client::types::v1::Status as TaskStatus;
use skiff_kit::edge;
use skiff_kit::fair::Slots;
use tonic::{Code, Status};

use super::record::Kind;
use super::task::{KILL_PATIENCE, SIGKILL, make_private_dir};
use super::{Inner, handlers};
use crate::host::session::{self, Order, Process};
use crate::ports::ExecPurpose;

/// An exec's ID starts with its purpose, so that the next skiff knows it too.
const PREFIXES: [(ExecPurpose, &str); 3] =
    [(ExecPurpose::Client, "exec-"), (ExecPurpose::Probe, "probe-"), (ExecPurpose::Hook, "hook-")];
/// containerd waits only two seconds for a busy shim to report a state.
const STATE_ATTEMPTS: usize = 10;
/// Threads that kill commands.
static KILLING: LazyLock<Slots> = LazyLock::new(|| Slots::new(4));
/// A probe that has waited this long for a thread is killed in the quicker way.
const MAX_BACKLOG: Duration = Duration::from_secs(10);

pub(super) fn exec_id(purpose: ExecPurpose, number: impl std::fmt::Display) -> String {
    let prefix = PREFIXES.iter().find(|(other, _)| *other == purpose);
    format!("{}{number}", prefix.map_or("", |(_, prefix)| prefix))
}

fn purpose_of(exec_id: &str) -> ExecPurpose {
    let found = PREFIXES.iter().find(|(_, prefix)| exec_id.starts_with(prefix));
    found.map_or(ExecPurpose::Client, |(purpose, _)| *purpose)
}

/// The directory of a command's pipes. It is locked while it has an owner, because `skiff image`
/// connects to containerd from another process, and looks for leftovers too.
pub(super) struct ExecDir {
    pub path: PathBuf,
    _lock: File,
}

impl ExecDir {
    pub fn create(path: PathBuf) -> io::Result<Self> {
        make_private_dir(&path)?;
        let lock = File::open(&path)?;
        lock.lock()?;
        Ok(Self { path, _lock: lock })
    }

    /// Returns `None` if the directory has an owner.
    fn adopt(path: &Path) -> Option<Self> {
        // Its owner takes the lock before it creates the pipes.
        if !path.join("stdout").exists() {
            return None;
        }
        let lock = File::open(path).ok()?;
        lock.try_lock().ok()?;
        Some(Self { path: path.to_owned(), _lock: lock })
    }

    pub fn remove(self) {
        let _ = skiff_host::tree::remove(&self.path);
    }
}

impl Inner {
    pub(super) fn exec_dir(&self, id: &str, exec_id: &str) -> PathBuf {
        self.execs_dir().join(format!("{}-{exec_id}", &id[..id.len().min(12)]))
    }

    fn execs_dir(&self) -> PathBuf {
        self.config.state_dir.join("exec")
    }

    /// Kills the probes and hooks that were running when skiff or containerd stopped. The command of
    /// a client keeps running.
    pub(super) async fn remove_leftover_execs(&self) -> Result<(), Status> {
        let entries = fs::read_dir(self.execs_dir()).into_iter().flatten().flatten();
        let names: Vec<String> =
            entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
        for name in names {
            let Some((id_prefix, exec_id)) = name.split_once('-') else { continue };
            let Some(dir) = ExecDir::adopt(&self.execs_dir().join(&name)) else { continue };
            let records = self.records().await?;
            let Some(container) = records.iter().find(|kept| kept.id.starts_with(id_prefix)) else {
                dir.remove();
                continue;
            };
            if purpose_of(exec_id) == ExecPurpose::Client {
                // This fails while the command runs.
                self.delete_exec(&container.id, exec_id).await;
                dir.remove();
            } else {
                self.end_exec(&container.id, exec_id, dir).await;
            }
        }
        Ok(())
    }

    /// Kills a command with all that it started, and deletes it. What it left in the background
    /// stays if it has already exited.
    pub(super) async fn end_exec(&self, id: &str, exec_id: &str, dir: ExecDir) {
        match self.answered(id, self.kill_session(id, exec_id)).await {
            Ok(()) => {}
            Err(status) if matches!(status.code(), Code::NotFound | Code::DeadlineExceeded) => {}
            // containerd is down. The directory stays, for `remove_leftover_execs`.
            Err(_) => return,
        }
        dir.remove();
        let tasks = self.connection.tasks();
        let kill = api::KillRequest {
            container_id: id.to_owned(),
            exec_id: exec_id.to_owned(),
            signal: SIGKILL,
            all: false,
        };
        // A command that never started cannot be killed, and would never exit.
        let killed = self.answered(id, tasks.kill(self.connection.request(kill))).await;
        if killed.is_ok() || killed.is_err_and(|status| status.code() == Code::NotFound) {
            let wait =
                api::WaitRequest { container_id: id.to_owned(), exec_id: exec_id.to_owned() };
            let exit = tasks.wait(self.connection.request(wait));
            let _ = tokio::time::timeout(KILL_PATIENCE, exit).await;
        }
        self.delete_exec(id, exec_id).await;
    }

    async fn delete_exec(&self, id: &str, exec_id: &str) {
        let request =
            api::DeleteProcessRequest { container_id: id.to_owned(), exec_id: exec_id.to_owned() };
        let tasks = self.connection.tasks();
        let _ = self.answered(id, tasks.delete_process(self.connection.request(request))).await;
    }

    async fn kill_session(&self, id: &str, exec_id: &str) -> Result<(), Status> {
        let Some(namespace) = self.namespace_of_host_container(id).await? else { return Ok(()) };
        let Some(command) = self.live_process(id, exec_id).await? else { return Ok(()) };
        let Some(main) = self.live_process(id, "").await? else { return Ok(()) };
        let Some(shim) = Process::read(main.parent) else { return Ok(()) };
        // Both are children of the shim. If the exec is still alive, it had its PID when that was read.
        if command.pid == main.pid
            || command.parent != shim.pid
            || self.live_process(id, exec_id).await?.is_none()
        {
            return Ok(());
        }
        let queued = Instant::now();
        let _slot = KILLING.acquire(&namespace).await;
        // A probe may time out thousands of times, so its zombies would add up. A hook runs once,
        // and must not continue after a step that was killed.
        let order = match purpose_of(exec_id) {
            ExecPurpose::Probe if queued.elapsed() < MAX_BACKLOG => Order::ChildrenFirst,
            _ => Order::Together,
        };
        let kill = move || session::kill(command, &[main, shim], order);
        let _ = edge::blocking("containerd", id.to_owned(), kill).await;
        Ok(())
    }

    /// The pod's namespace, unless its runtime has its own shim and may hide the processes in a sandbox.
    async fn namespace_of_host_container(&self, id: &str) -> Result<Option<String>, Status> {
        let Some(container) = self.record(id).await? else { return Ok(None) };
        let Kind::Container { sandbox_id, .. } = &container.record.kind else { return Ok(None) };
        let Some(sandbox) = self.record(sandbox_id).await? else { return Ok(None) };
        let Kind::Sandbox { handler, .. } = &sandbox.record.kind else { return Ok(None) };
        if handlers::has_own_shim(&self.config, handler) {
            return Ok(None);
        }
        Ok(Some(container.record.namespace.clone()))
    }

    /// An empty `exec_id` names the container's first process.
    async fn live_process(&self, id: &str, exec_id: &str) -> Result<Option<Process>, Status> {
        let request = api::GetRequest { container_id: id.to_owned(), exec_id: exec_id.to_owned() };
        let tasks = self.connection.tasks();
        for _ in 0..STATE_ATTEMPTS {
            match tasks.get(self.connection.request(request.clone())).await {
                Ok(response) => {
                    let task = response.into_inner().process.unwrap_or_default();
                    match task.status() {
                        TaskStatus::Unknown => {}
                        TaskStatus::Created | TaskStatus::Stopped => return Ok(None),
                        _ => return Ok(Process::read(task.pid.cast_signed())),
                    }
                }
                Err(status) if status.code() == Code::DeadlineExceeded => {}
                Err(status) => return Err(status),
            }
        }
        Err(Status::deadline_exceeded("the shim did not report the state of the process"))
    }
}
