//! Shims that a container keeps from answering. runc begins each program as `runc init`, which reads the container's
//! `/etc/passwd`. If that is a named pipe it waits for ever, and meanwhile the shim answers nothing about the
//! container: not how it is, and no signal. So no call waits for a shim without an end.

use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use tokio::time::timeout;
use tonic::Status;

use super::record::Kind;
use super::{Inner, accounts, cgroup};

/// Between two looks at a container whose shim does not answer.
const LOOK_PAUSE: Duration = Duration::from_secs(10);
/// Two minutes, as upstream waits for a runtime.
const LOOKS_MAX: u32 = 12;
/// For a shim to pass on a signal.
pub(super) const SIGNAL_PATIENCE: Duration = Duration::from_secs(5);
const STUCK: &str = "the runtime hung before the process started, and was killed: /etc/passwd or /etc/group in the container is not a regular file";

impl Inner {
    /// The answer to a call about this container. What is in its way is killed; the container's programs go on.
    pub(super) async fn answered<T>(
        &self,
        id: &str,
        call: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        self.watched(id, call).await.0
    }

    /// The same for a call that begins a program. runc takes it for a success when that was killed.
    pub(super) async fn begun<T>(
        &self,
        id: &str,
        call: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        match self.watched(id, call).await {
            (_, true) => Err(Status::deadline_exceeded(STUCK)),
            (answer, false) => answer,
        }
    }

    /// With whether something had to be killed.
    async fn watched<T>(
        &self,
        id: &str,
        call: impl Future<Output = Result<T, Status>>,
    ) -> (Result<T, Status>, bool) {
        let (mut call, mut before, mut was_stuck) = (pin!(call), Vec::new(), false);
        for look in 1..=LOOKS_MAX {
            if let Ok(answer) = timeout(LOOK_PAUSE, &mut call).await {
                return (answer, was_stuck);
            }
            let mut starting = self.processes(id).await;
            starting.retain(|pid| is_starting(*pid));
            for &pid in starting.iter().filter(|pid| before.contains(*pid)) {
                // Time alone proves nothing: runc runs under the container's CPU limit.
                if accounts::has_special_file(Path::new(&format!("/proc/{pid}/root"))) {
                    tracing::warn!(container = id, pid, "{STUCK}");
                    cgroup::kill(pid);
                    was_stuck = true;
                } else if look == LOOKS_MAX {
                    tracing::warn!(
                        container = id,
                        pid,
                        "killing a process that did not start in time"
                    );
                    cgroup::kill(pid);
                }
            }
            before = starting;
        }
        let waited = LOOK_PAUSE * LOOKS_MAX;
        let why = format!("its shim did not respond within {waited:?}");
        (Err(Status::deadline_exceeded(why)), was_stuck)
    }

    /// Kills all that is in the container's own cgroup, without its shim.
    pub(super) async fn kill_processes(&self, id: &str) {
        let processes = self.processes(id).await;
        if !processes.is_empty() {
            let count = processes.len();
            tracing::warn!(
                container = id,
                count,
                "killing container processes that the shim did not stop"
            );
        }
        processes.into_iter().for_each(cgroup::kill);
    }

    async fn processes(&self, id: &str) -> Vec<i32> {
        let Ok(Some(kept)) = self.record(id).await else { return Vec::new() };
        match &kept.record.kind {
            Kind::Container { cgroup, .. } => cgroup::processes(cgroup),
            Kind::Sandbox { cgroup_parent, .. } => {
                cgroup::processes(&format!("{cgroup_parent}/{id}"))
            }
        }
    }
}

/// Until it becomes the program, runc is named `runc:[2:INIT]`, and crun keeps its command line.
fn is_starting(pid: i32) -> bool {
    let read = |file| std::fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default();
    read("comm").starts_with("runc:[") || read("cmdline").contains("crun\0--root\0")
}
