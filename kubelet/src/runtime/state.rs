//! What the runtime has now: containerd's records with what its tasks say, as sandboxes and containers.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::SystemTime;

use containerd_client::services::v1 as api;
use containerd_client::types::v1::{Process, Status as TaskStatus};
use tonic::Status;

use super::record::{self, ExitRecord, Kind, Record};
use super::records::Kept;
use super::{Inner, namespaces};
use crate::ports::{ContainerState, Phase, RuntimeError, SandboxState};

/// The exit code of containers whose end nobody saw, as upstream has it.
const UNKNOWN_CODE: i32 = 255;

/// What is known of one container or sandbox.
#[derive(Debug, Clone, Default)]
struct Known {
    task: Option<Process>,
    exit: Option<ExitRecord>,
    started: Option<SystemTime>,
    /// Made before the host was started the last time.
    other_boot: bool,
    /// A sandbox without a process that holds its namespaces.
    pinned: bool,
}

impl Known {
    fn phase(&self) -> Phase {
        match (&self.task, &self.exit) {
            (_, Some(_)) => Phase::Exited,
            (Some(task), None) => match task.status() {
                TaskStatus::Created => Phase::Created,
                TaskStatus::Running | TaskStatus::Paused | TaskStatus::Pausing => Phase::Running,
                TaskStatus::Stopped => Phase::Exited,
                TaskStatus::Unknown => Phase::Unknown,
            },
            (None, None) if self.pinned => Phase::Running,
            (None, None) if self.other_boot || self.started.is_some() => Phase::Exited,
            (None, None) => Phase::Created,
        }
    }

    /// It had been started, no task says how it is, and no end is on record: that may just be being written.
    fn doubtful(&self) -> bool {
        !tells(self.task.as_ref()) && self.exit.is_none() && self.started.is_some()
    }

    fn pid(&self) -> Option<u32> {
        let task = self.task.as_ref().filter(|_| self.phase() == Phase::Running)?;
        (task.pid > 0).then_some(task.pid)
    }
}

/// Whether it is a task that says how it is. While one is being deleted containerd answers that it is unknown.
pub(super) fn tells(task: Option<&Process>) -> bool {
    task.is_some_and(|task| task.status() != TaskStatus::Unknown)
}

impl Inner {
    pub(super) async fn state(
        &self,
        pod_uid: Option<&str>,
    ) -> Result<(Vec<SandboxState>, Vec<ContainerState>), RuntimeError> {
        let failed = |status: Status| self.connection.failed("list containers", &status);
        let looked = match pod_uid {
            Some(uid) => self.look_at_pod(uid).await.map_err(failed)?,
            None => self.look_at_all().await.map_err(failed)?,
        };
        let (mut sandboxes, mut containers) = (Vec::new(), Vec::new());
        for (mut kept, mut known) in looked {
            if known.doubtful() {
                let Some(again) = self.look_again(&kept.id).await.map_err(failed)? else {
                    continue;
                };
                (kept, known) = again;
            }
            match &kept.record.kind {
                Kind::Sandbox { .. } => sandboxes.push(sandbox_state(&kept, &known)),
                Kind::Container { .. } => {
                    let exit = self.exit_known(&kept.id, &kept.record, &known);
                    containers.extend(container_state(&kept, &known, exit.as_ref(), self.up_since));
                }
            }
        }
        Ok((sandboxes, containers))
    }

    pub(super) async fn recorded_state(
        &self,
        pid_of: Option<&str>,
    ) -> Result<(Vec<SandboxState>, Vec<ContainerState>), RuntimeError> {
        let failed = |status: Status| self.connection.failed("list containers", &status);
        let (mut sandboxes, mut containers) = (Vec::new(), Vec::new());
        for kept in self.records().await.map_err(failed)? {
            let task = match self.inventory_entry(&kept).phase {
                Phase::Running if pid_of == Some(kept.id.as_str()) => {
                    self.look_at_task(&kept.id).await.map_err(failed)?
                }
                Phase::Running if !kept.is_sandbox() || !kept.is_taskless => {
                    Some(Process { status: TaskStatus::Running.into(), ..Default::default() })
                }
                _ => None,
            };
            let known = self.known(&kept, task);
            let exit = self.exit_known(&kept.id, &kept.record, &known);
            sandboxes.extend(kept.is_sandbox().then(|| sandbox_state(&kept, &known)));
            containers.extend(container_state(&kept, &known, exit.as_ref(), self.up_since));
        }
        Ok((sandboxes, containers))
    }

    /// Tasks first: an end is recorded before its task goes. Nothing is taken for known here: whoever looks at all looks
    /// for what the others have missed.
    async fn look_at_all(&self) -> Result<Vec<(Arc<Kept>, Known)>, Status> {
        let request = self.connection.request(api::ListTasksRequest::default());
        let tasks = self.connection.tasks().list(request).await?.into_inner().tasks;
        let mut tasks: HashMap<String, Process> =
            tasks.into_iter().map(|task| (task.id.clone(), task)).collect();
        let looked = self.read_records().await?.into_iter().map(|kept| {
            let known = self.known(&kept, tasks.remove(&kept.id));
            (kept, known)
        });
        Ok(looked.collect())
    }

    async fn look_at_pod(&self, uid: &str) -> Result<Vec<(Arc<Kept>, Known)>, Status> {
        let mut records = self.records().await?;
        records.retain(|kept| kept.record.uid == uid);
        let looks = records.into_iter().map(|kept| async move {
            let task = match kept.exit.is_some() || kept.is_taskless || self.is_pinned(&kept) {
                true => None,
                false => self.look_at_task(&kept.id).await?,
            };
            let known = self.known(&kept, task);
            Ok((kept, known))
        });
        futures_util::future::try_join_all(looks).await
    }

    /// Nothing when it was removed meanwhile.
    async fn look_again(&self, id: &str) -> Result<Option<(Arc<Kept>, Known)>, Status> {
        let task = self.look_at_task(id).await?;
        let found = self.read_record(id).await?;
        Ok(found.map(|kept| {
            let known = self.known(&kept, task);
            (kept, known)
        }))
    }

    fn known(&self, kept: &Kept, task: Option<Process>) -> Known {
        let started = self.started(&kept.id);
        Known {
            task,
            exit: kept.exit.clone(),
            started,
            other_boot: self.predates_boot(kept, started),
            pinned: self.is_pinned(kept),
        }
    }

    /// True if the host restarted after this was created. A soft reboot, or a restart of a container that runs
    /// skiff, keeps the kernel's boot ID. It still empties the run directory, which has the start times and a
    /// directory for each sandbox.
    pub(super) fn predates_boot(&self, kept: &Kept, started: Option<SystemTime>) -> bool {
        kept.record.boot_id != self.boot_id
            || match &kept.record.kind {
                Kind::Container { sandbox_id, .. } => {
                    started.is_none() && !self.container_dir(sandbox_id).exists()
                }
                Kind::Sandbox { .. } => false,
            }
    }

    fn is_pinned(&self, kept: &Kept) -> bool {
        kept.is_sandbox() && namespaces::are_pinned(&self.container_dir(&kept.id))
    }

    fn exit_known(&self, id: &str, record: &Record, known: &Known) -> Option<ExitRecord> {
        match (&known.exit, &known.task) {
            (Some(exit), _) => Some(exit.clone()),
            (None, Some(task)) if task.status() == TaskStatus::Stopped => {
                Some(self.exit_of(id, record, task))
            }
            _ => None,
        }
    }
}

fn sandbox_state(kept: &Kept, known: &Known) -> SandboxState {
    let network_namespace = match &kept.record.kind {
        Kind::Sandbox { network_namespace, .. } => network_namespace.clone(),
        Kind::Container { .. } => None,
    };
    SandboxState {
        id: kept.id.clone(),
        pod: kept.record.pod(),
        attempt: kept.record.attempt,
        phase: known.phase(),
        created_at: kept.created_at,
        network_namespace,
        pid: known.pid(),
    }
}

fn container_state(
    kept: &Kept,
    known: &Known,
    exit: Option<&ExitRecord>,
    up_since: SystemTime,
) -> Option<ContainerState> {
    let Kind::Container { name, sandbox_id, image_id, log_path, annotations, .. } =
        &kept.record.kind
    else {
        return None;
    };
    let phase = known.phase();
    let started_at =
        known.started.or_else(|| exit.and_then(|exit| exit.started).map(record::from_nanos));
    let lost = phase == Phase::Exited && exit.is_none();
    // A reboot leaves neither time. A container starts right after it is created, and has ended by the
    // time that the host is back.
    let ended_with_host = lost && known.other_boot;
    let started_at = started_at.or(ended_with_host.then_some(kept.created_at));
    let host_was_back = ended_with_host.then(|| up_since.max(started_at.unwrap_or(up_since)));
    Some(ContainerState {
        id: kept.id.clone(),
        sandbox_id: sandbox_id.clone(),
        pod: kept.record.pod(),
        name: name.clone(),
        attempt: kept.record.attempt,
        phase,
        image: kept.image.clone(),
        image_id: image_id.clone(),
        created_at: kept.created_at,
        started_at,
        finished_at: exit.map(|exit| record::from_nanos(exit.finished)).or(host_was_back),
        exit_code: exit.map(|exit| exit.code).or(lost.then_some(UNKNOWN_CODE)),
        // containerd gives 128 + the signal as the code, and no more.
        signal: None,
        oom_killed: exit.is_some_and(|exit| exit.oom),
        ended_with_host,
        pid: known.pid(),
        log_path: log_path.clone(),
        annotations: annotations.clone(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pod::history::{BACKOFF_ANNOTATION, Exit};

    fn known(status: Option<TaskStatus>, exit: bool, started: bool, other_boot: bool) -> Known {
        Known {
            task: status.map(|status| Process {
                status: status as i32,
                pid: 7,
                ..Default::default()
            }),
            exit: exit.then_some(ExitRecord { code: 3, started: None, finished: 1, oom: false }),
            started: started.then_some(SystemTime::UNIX_EPOCH),
            other_boot,
            pinned: false,
        }
    }

    #[test]
    fn phases() {
        use TaskStatus::{Created, Paused, Running, Stopped};
        assert_eq!(known(None, false, false, false).phase(), Phase::Created);
        assert_eq!(known(Some(Created), false, false, false).phase(), Phase::Created);
        assert_eq!(known(Some(Running), false, true, false).phase(), Phase::Running);
        assert_eq!(known(Some(Paused), false, true, false).phase(), Phase::Running);
        assert_eq!(known(Some(Stopped), false, true, false).phase(), Phase::Exited);
        assert_eq!(known(None, true, true, false).phase(), Phase::Exited);
        assert_eq!(known(None, false, false, true).phase(), Phase::Exited, "the host was rebooted");
        assert_eq!(known(None, false, true, false).phase(), Phase::Exited, "its shim was killed");
    }

    /// Taken for one that never ran it would be removed and started again.
    #[test]
    fn what_may_just_have_ended_is_looked_at_again() {
        assert!(known(None, false, true, false).doubtful());
        assert!(known(Some(TaskStatus::Unknown), false, true, false).doubtful());
        assert!(!known(Some(TaskStatus::Unknown), true, true, false).doubtful());
        assert!(!known(Some(TaskStatus::Stopped), false, true, false).doubtful());
        assert!(!known(None, false, false, false).doubtful(), "never started");
    }

    #[test]
    fn only_a_running_one_has_a_pid() {
        assert_eq!(known(Some(TaskStatus::Running), false, true, false).pid(), Some(7));
        assert_eq!(known(Some(TaskStatus::Stopped), false, true, false).pid(), None);
    }

    #[test]
    fn an_end_that_nobody_saw_has_upstreams_code_and_the_time_of_the_boot() {
        let kind = Kind::Container {
            name: "app".into(),
            sandbox_id: "s".into(),
            image_id: "i".into(),
            log_path: "/l".into(),
            stop_signal: String::new(),
            cgroup: "/c".into(),
            tty: false,
            stdin_once: false,
            annotations: [(BACKOFF_ANNOTATION.to_owned(), "80".to_owned())].into(),
        };
        let record = Record {
            namespace: "n".into(),
            name: "p".into(),
            uid: "u".into(),
            attempt: 0,
            boot_id: "b".into(),
            kind,
        };
        let (id, image, created_at) = ("c".into(), "i".into(), SystemTime::UNIX_EPOCH);
        let kept = Kept { id, record, image, created_at, exit: None, is_taskless: false };
        let back = created_at + std::time::Duration::from_secs(180);
        let state = container_state(&kept, &known(None, false, false, true), None, back);
        let exit = Exit::of(&state.expect("a container"), "").expect("it has ended");
        assert_eq!((exit.exit_code, exit.reason.as_str()), (UNKNOWN_CODE, "Unknown"));
        assert_eq!((exit.started_at, exit.finished_at), (Some(created_at), back));
        assert_eq!(exit.next_start(), back, "no back-off after a reboot");
    }
}
