//! Probes and hooks that are interrupted leave no processes. The first process of these containers
//! is `sleep`, which reaps no orphans.

use std::time::Duration;

use skiff_kubelet::ports::{ExecIo, ExecPurpose, Phase, Runtime, RuntimeError};
use skiff_kubelet::runtime::handlers::Shim;
use skiff_kubelet::runtime::supervisor::Supervisor;
use skiff_test_support::wait::{until, until_ok};

use crate::runtime_containers::io;
use crate::support::Host;

const MAIN: &[&str] = &["sleep", "1000"];

async fn run(
    host: &Host,
    id: &str,
    purpose: ExecPurpose,
    timeout: Option<Duration>,
    script: &str,
) -> Result<i32, RuntimeError> {
    let io = ExecIo { purpose, timeout, ..io(false).0 };
    host.runtime.exec(id, &["sh", "-c", script].map(String::from), io).await
}

/// Waits until the container's `sleep` programs have exactly these arguments.
async fn wait_for_sleepers(host: &Host, id: &str, expected: &[&str]) {
    until_ok(async || {
        let listing = host.exec(id, &["ps", "-o", "args"], None).await.0;
        let mut found: Vec<&str> =
            listing.lines().filter_map(|line| line.strip_prefix("sleep ")).collect();
        found.sort_unstable();
        if found == expected { Ok(()) } else { Err(format!("not {expected:?}:\n{listing}")) }
    })
    .await;
}

/// Cancels the command once the sleepers run.
async fn cancel(host: &Host, id: &str, purpose: ExecPurpose, script: &str, sleepers: &[&str]) {
    tokio::select! {
        result = run(host, id, purpose, None, script) => panic!("{script} ended: {result:?}"),
        () = wait_for_sleepers(host, id, sleepers) => {}
    }
}

async fn wait_for_cleanup(host: &Host) {
    let count = || std::fs::read_dir(host.dir.join("run/exec")).expect("a directory").count();
    until("no exec has a directory", async || count() == 0).await;
}

async fn only_the_interrupted_command_is_killed(host: Host) {
    let (_, id) = host.run("p", MAIN).await;

    let timeout = Some(Duration::from_secs(1));
    let result = run(&host, &id, ExecPurpose::Probe, timeout, "sleep 2001 || exit 1").await;
    assert!(matches!(result, Err(RuntimeError::TimedOut)), "{result:?}");
    wait_for_cleanup(&host).await;
    let nested = "sh -c 'sleep 2002 || exit 1' || exit 1";
    cancel(&host, &id, ExecPurpose::Probe, nested, &["1000", "2002"]).await;
    wait_for_cleanup(&host).await;
    wait_for_sleepers(&host, &id, &["1000"]).await;
    let states = host.exec(&id, &["ps", "-o", "stat,pid,ppid,args"], None).await.0;
    let is_orphaned_zombie =
        |line: &str| line.starts_with('Z') && line.split_whitespace().nth(2) == Some("1");
    assert!(!states.lines().any(is_orphaned_zombie), "{states}");

    let daemon = run(&host, &id, ExecPurpose::Hook, None, "sleep 1001 >/dev/null 2>&1 &").await;
    assert!(matches!(daemon, Ok(0)), "{daemon:?}");
    // An orphan, a child with its own session, and a step that must not be followed by the next.
    let hook = "(sleep 2003 &); busybox setsid sleep 2004 & sleep 2005; : >/dev/shm/continued";
    cancel(&host, &id, ExecPurpose::Hook, hook, &["1000", "1001", "2003", "2004", "2005"]).await;
    wait_for_cleanup(&host).await;
    wait_for_sleepers(&host, &id, &["1000", "1001"]).await;
    assert_eq!(host.exec(&id, &["ls", "/dev/shm"], None).await.0, "");

    let endless = "while :; do sleep 2006; done";
    cancel(&host, &id, ExecPurpose::Probe, endless, &["1000", "1001", "2006"]).await;
    wait_for_cleanup(&host).await;
    wait_for_sleepers(&host, &id, &["1000", "1001"]).await;
    assert_eq!(host.container_state("p", &id).await.phase, Phase::Running);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_interrupted_command_is_killed_with_skiffs_shim() {
    only_the_interrupted_command_is_killed(Host::start().await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_interrupted_command_is_killed_with_containerds_shim() {
    let host = Host::start_with(|config| config.shim = Shim::Containerd).await;
    only_the_interrupted_command_is_killed(host).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_of_containerd_ends_hooks_but_not_the_commands_of_clients() {
    let mut host = Host::start().await;
    let (_, id) = host.run("p", MAIN).await;
    let supervisor = host.supervisor.take().expect("a supervisor");
    let stop = async {
        wait_for_sleepers(&host, &id, &["1000", "1001", "2001"]).await;
        supervisor.stop().await;
    };
    let (client, hook, ()) = tokio::join!(
        run(&host, &id, ExecPurpose::Client, None, "sleep 1001 || exit 1"),
        run(&host, &id, ExecPurpose::Hook, None, "sleep 2001 || exit 1"),
        stop
    );
    assert!(client.is_err() && hook.is_err(), "{client:?} {hook:?}");
    host.supervisor = Supervisor::start(Host::supervisor_config(&host.dir)).await.ok();
    host.connect_again().await;
    wait_for_sleepers(&host, &id, &["1000", "1001"]).await;
    wait_for_cleanup(&host).await;
}
