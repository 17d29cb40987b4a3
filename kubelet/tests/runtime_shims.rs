//! What skiff's shim and containerd's have in common.

use std::time::Duration;

use nix::mount::{MntFlags, umount2};
use skiff_kubelet::ports::{ContainerConfig, ExecIo, Phase, Runtime};
use skiff_kubelet::runtime::handlers::{Handler, Shim};

use crate::runtime_containers::{a_terminal, assert_nothing_left, io};
use crate::support::{self, Host};

const POD: &str = "pod";
const SLEEP: &[&str] = &["sleep", "1000"];

macro_rules! with_each_shim {
    ($($name:ident,)*) => {$(
        mod $name {
            use super::*;

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn skiff() {
                $name(Host::start().await).await;
            }

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn containerd() {
                $name(Host::start_with(|config| config.shim = Shim::Containerd).await).await;
            }
        }
    )*};
}

with_each_shim! {
    a_shim_outlives_its_first_container_and_restarts,
    a_failed_start_leaves_the_shim_and_its_containers_running,
    containers_start_while_the_last_one_of_the_shim_exits,
    streams_reach_the_container_the_client_and_the_log,
    containerds_client_controls_a_container,
}

async fn sandbox(host: &Host) -> String {
    sandbox_with_handler(host, "").await
}

async fn sandbox_with_handler(host: &Host, handler: &str) -> String {
    let mut config = host.sandbox(POD);
    config.handler = handler.into();
    config.network_namespace = Some(support::make_network_namespace(&host.dir.join("net")));
    host.runtime.run_sandbox(&config).await.expect("a sandbox")
}

async fn create(host: &Host, sandbox: &str, name: &str, attempt: u32, command: &[&str]) -> String {
    let config = ContainerConfig { attempt, ..host.container(POD, name, command) };
    host.runtime.create_container(sandbox, &config).await.expect("a container")
}

async fn start(host: &Host, sandbox: &str, name: &str, attempt: u32, command: &[&str]) -> String {
    let id = create(host, sandbox, name, attempt, command).await;
    host.runtime.start_container(&id).await.expect("the container starts");
    id
}

/// The PID of the container's shim, which is its parent process.
async fn shim_of(host: &Host, id: &str) -> u32 {
    let pid = host.container_state(POD, id).await.pid.expect("the container runs");
    parent_of(pid)
}

pub fn parent_of(pid: u32) -> u32 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("a process");
    let parent = status.lines().find_map(|line| line.strip_prefix("PPid:"));
    parent.expect("a parent").trim().parse().expect("a PID")
}

async fn remove(host: &Host, sandbox: &str) {
    host.runtime.stop_sandbox(sandbox).await.expect("stopped");
    host.runtime.remove_sandbox(sandbox).await.expect("removed");
    umount2(&host.dir.join("net"), MntFlags::MNT_DETACH).expect("unmounted");
    assert_nothing_left(host).await;
}

async fn a_shim_outlives_its_first_container_and_restarts(mut host: Host) {
    let sandbox = sandbox(&host).await;
    let first = start(&host, &sandbox, "first", 0, SLEEP).await;
    let script = "until [ -e /dev/shm/go ]; do sleep 0.05; done; echo later; exit 7";
    let second = start(&host, &sandbox, "app", 0, &["sh", "-c", script]).await;
    let shim = shim_of(&host, &first).await;
    assert_eq!(shim_of(&host, &second).await, shim);

    host.runtime.stop_container(&first, Duration::ZERO).await.expect("stopped");
    for _ in 0..2 {
        host.runtime.remove_container(&first).await.expect("removed");
    }
    host.supervisor.take().expect("a supervisor").stop().await;
    let config = Host::supervisor_config(&host.dir);
    let restarted = skiff_kubelet::runtime::supervisor::Supervisor::start(config).await;
    host.supervisor = Some(restarted.expect("containerd starts again"));
    host.connect_again().await;

    let first = start(&host, &sandbox, "first", 1, SLEEP).await;
    assert_eq!((shim_of(&host, &first).await, shim_of(&host, &second).await), (shim, shim));
    assert_eq!(host.exec(&first, &["sh", "-c", ": > /dev/shm/go"], None).await.1, 0);
    assert_eq!(host.wait_for(POD, &second, Phase::Exited).await.exit_code, Some(7));
    host.runtime.settle(&second).await.expect("its task is deleted");
    assert_eq!(host.log(POD, "app"), ["stdout F later"]);
    remove(&host, &sandbox).await;
}

async fn a_failed_start_leaves_the_shim_and_its_containers_running(mut host: Host) {
    let sandbox = sandbox(&host).await;
    let first = start(&host, &sandbox, "first", 0, SLEEP).await;
    let second = start(&host, &sandbox, "second", 0, SLEEP).await;
    let shim = shim_of(&host, &first).await;
    let broken = create(&host, &sandbox, "broken", 0, &["no-such-program"]).await;
    host.runtime.start_container(&broken).await.expect_err("the program does not exist");
    host.runtime.remove_container(&broken).await.expect("removed");

    // A start that this process did not prepare looks for a leftover shim with the container's ID.
    host.runtime.stop_container(&first, Duration::ZERO).await.expect("stopped");
    host.connect_again().await;
    host.runtime.start_container(&first).await.expect("started again");
    assert_eq!(shim_of(&host, &second).await, shim);
    remove(&host, &sandbox).await;
}

async fn containers_start_while_the_last_one_of_the_shim_exits(host: Host) {
    let sandbox = sandbox(&host).await;
    let crash_loop = async |name: &str, script: &str| {
        for attempt in 0..10 {
            let id = start(&host, &sandbox, name, attempt, &["sh", "-c", script]).await;
            assert_eq!(host.wait_for(POD, &id, Phase::Exited).await.exit_code, Some(3));
            host.runtime.settle(&id).await.expect("its task is deleted");
        }
        assert_eq!(host.log(POD, name), ["stdout F ran"; 10]);
    };
    tokio::join!(
        crash_loop("a", "echo ran; exit 3"),
        crash_loop("b", "echo ran; sleep 0.03; exit 3")
    );
    remove(&host, &sandbox).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn containers_of_another_runtime_have_their_own_shims() {
    let host = Host::start_with(|config| {
        config.shim = Shim::Containerd;
        config.handlers = [("youki".to_owned(), Handler::Program("/usr/sbin/runc".into()))].into();
    })
    .await;
    let sandbox = sandbox_with_handler(&host, "youki").await;
    let first = start(&host, &sandbox, "first", 0, SLEEP).await;
    let second = start(&host, &sandbox, "second", 0, SLEEP).await;
    assert_ne!(shim_of(&host, &first).await, shim_of(&host, &second).await);
    remove(&host, &sandbox).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handler_can_be_a_containerd_runtime_type() {
    let handler = ("typed".to_owned(), Handler::Shim("io.containerd.runc.v2".into()));
    let host = Host::start_with(|config| config.handlers = [handler].into()).await;
    let (sandbox, _) = host.run_with("p", &["echo", "hi"], |s, _| s.handler = "typed".into()).await;
    host.wait_for_log("p", |log| log == ["stdout F hi"]).await;
    host.runtime.remove_sandbox(&sandbox).await.expect("removes");
}

async fn streams_reach_the_container_the_client_and_the_log(host: Host) {
    for (pod, tty) in [("pipes", false), ("terminal", true)] {
        let command = ["sh", "-c", "read line; echo got $line >/dev/stderr; exit 4"];
        let (sandbox, id) =
            host.run_with(pod, &command, |_, c| (c.stdin, c.tty) = (true, tty)).await;
        a_terminal(&host, &id).await;
        let input = "x".repeat(300_000);
        assert!(host.exec(&id, &["cat"], Some(&input)).await == (input, 0));
        let (root, _) = host.exec(&id, &["grep", " / ", "/proc/mounts"], None).await;
        assert!(root.contains("volatile"), "{root}");
        let (status, _) = host.exec(&id, &["grep", "SigBlk", "/proc/1/status"], None).await;
        assert_eq!(status, "SigBlk:\t0000000000000000\n");

        let ((io, mut output, _), (input, stdin)) = (io(tty), tokio::sync::mpsc::channel(1));
        input.try_send("this\n".into()).expect("sends");
        let io = ExecIo { stdin: Some(stdin), stderr: io.stdout.clone(), ..io };
        host.runtime.attach(&id, io).await.expect("attaches");
        let output: Vec<u8> = std::iter::from_fn(|| output.try_recv().ok()).flatten().collect();
        assert!(String::from_utf8_lossy(&output).contains("got this"), "{output:?}");
        let expected = if tty { "stdout F got this" } else { "stderr F got this" };
        assert_eq!(host.log(pod, "app").pop().as_deref(), Some(expected));
        assert_eq!(host.container_state(pod, &id).await.exit_code, Some(4));
        host.runtime.remove_sandbox(&sandbox).await.expect("removes");
    }
    assert_nothing_left(&host).await;
}

async fn containerds_client_controls_a_container(host: Host) {
    check_with_ctr(&host).await;
}

/// Covers the calls and events that the kubelet does not use.
pub async fn check_with_ctr(host: &Host) {
    use tokio::io::{AsyncBufReadExt, BufReader};

    let ctr = |args: &[&str]| {
        let mut command = tokio::process::Command::new("ctr");
        command.arg("--address").arg(host.dir.join("s/containerd.sock"));
        command.args(["--namespace", "skiff"]).args(args).kill_on_drop(true);
        command
    };
    let mut events = ctr(&["events"]).stdout(std::process::Stdio::piped()).spawn().expect("runs");
    let mut events = BufReader::new(events.stdout.as_mut().expect("a pipe")).lines();
    let (sandbox, id) =
        host.run_with("ctr", SLEEP, |_, c| c.resources.memory_limit_bytes = Some(32 << 20)).await;
    let pid = host.container_state("ctr", &id).await.pid.expect("runs").to_string();
    for (verb, expected) in
        [("pause", ""), ("list", "PAUSED"), ("resume", ""), ("ps", &pid), ("metrics", "33554432")]
    {
        let output = ctr(&["tasks", verb, &id]).output().await.expect("runs");
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && text.contains(expected), "{verb}: {output:?}");
    }
    let hog = ["dd", "if=/dev/zero", "of=/dev/null", "bs=100M", "count=1"];
    ctr(&["tasks", "exec", "--exec-id=hog", "--fifo-dir"])
        .arg(&host.dir)
        .arg(&id)
        .args(hog)
        .output()
        .await
        .expect("runs");
    let is_oom = |line: String| line.contains("/tasks/oom") && line.contains(&id);
    let oom =
        async { while !is_oom(events.next_line().await.expect("reads").expect("an event")) {} };
    tokio::time::timeout(Duration::from_secs(60), oom).await.expect("an OOM event");
    host.runtime.remove_sandbox(&sandbox).await.expect("removes");
}
