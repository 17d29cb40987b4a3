//! Ends envtest's programs with the test process that started them.
//!
//! envtest gives each program its own process group. So nothing stops them if the test panics, times
//! out, or is interrupted or killed.

use std::path::Path;

use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::Signal;
use nix::unistd::{Pid, getsid};
use tokio::signal::unix::{SignalKind, signal};

use super::apiserver::variable;

/// The name of a directory that envtest creates for one program, and deletes when it stops that.
const TEMPORARY_PREFIX: &str = "k8s_test_framework_";

/// Runs `program`, whose files are in `dir`. If a test started this process, it also returns when
/// that test has ended, and then deletes `dir` if envtest would have. Call it on the main thread.
pub async fn run_while_test_runs(
    dir: &Path,
    program: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    let parent = Pid::parent();
    let is_temporary =
        dir.file_name().is_some_and(|name| name.to_string_lossy().starts_with(TEMPORARY_PREFIX));
    // A script may start the program in the background, and exit.
    if !(is_temporary || is_go_test(parent)) || !variable("SKIFF_ENVTEST_KEEP").is_empty() {
        return program.await;
    }
    let mut thread_exits = signal(SignalKind::user_defined2())?;
    set_pdeathsig(Signal::SIGUSR2)?;
    let was_adopted = was_adopted(parent);
    let is_orphan = || was_adopted || Pid::parent() != parent;
    // The signal comes whenever the parent's thread exits. Only the last one changes the parent.
    let test_ends = async { while !is_orphan() && thread_exits.recv().await.is_some() {} };
    let outcome = tokio::select! {
        biased;
        () = test_ends => Ok(()),
        outcome = program => outcome,
    };
    if is_temporary && is_orphan() {
        // The store's threads may add a file during the first attempt.
        skiff_host::tree::remove(dir).or_else(|_| skiff_host::tree::remove(dir))?;
    }
    outcome
}

/// `go test` names its binaries PACKAGE.test, and passes them flags such as `-test.timeout`.
fn is_go_test(process: Pid) -> bool {
    let command = std::fs::read(format!("/proc/{process}/cmdline")).unwrap_or_default();
    let mut words = command.split(|byte| *byte == 0);
    words.next().is_some_and(|program| program.ends_with(b".test"))
        || words.any(|word| word.starts_with(b"-test."))
}

/// True if the test ended before this process could note its ID. A child is in the session of the
/// process that started it, unless it leads its own.
fn was_adopted(parent: Pid) -> bool {
    getsid(None)
        .is_ok_and(|own| own != Pid::this() && getsid(Some(parent)).is_ok_and(|of| of != own))
}
