//! skiff's shim while it, containerd or the OCI runtime fails.

use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use skiff_kubelet::ports::{ExecIo, Phase, Runtime};
use skiff_kubelet::runtime::handlers::Handler;
use skiff_kubelet::runtime::supervisor::Supervisor;
use skiff_test_support::wait::until;

use crate::runtime_containers::{assert_nothing_left, io};
use crate::runtime_restart::install;
use crate::runtime_shims::parent_of;
use crate::support::Host;

const SLEEP: &[&str] = &["sleep", "1000"];

fn signal(pid: u32, signal: Signal) {
    kill(Pid::from_raw(pid as i32), signal).expect("the process exists");
}

async fn pid_of(host: &Host, pod: &str, id: &str) -> u32 {
    host.container_state(pod, id).await.pid.expect("the container runs")
}

fn command_of(pid: u32) -> String {
    std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default()
}

async fn wait_for_exit(pid: u32) {
    until("the process exits", async || command_of(pid).is_empty()).await;
}

/// A node whose crun is a script that runs runc.
async fn host_with_crun(script: &str) -> Host {
    Host::start_with(|config| {
        let program = config.state_dir.with_file_name("crun");
        install(&program, script);
        config.handlers = [("crun".into(), Handler::Program(program))].into();
        config.prefers_crun = true;
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hung_or_killed_shim_affects_only_its_own_pod() {
    let host = Host::start().await;
    let (victim, victim_id) = host.run("victim", SLEEP).await;
    let pid = pid_of(&host, "victim", &victim_id).await;
    let bundle = host.dir.join("s/io.containerd.runtime.v2.task/skiff").join(&victim_id);
    let address = std::fs::read_to_string(bundle.join("address")).expect("an address");
    signal(parent_of(pid), Signal::SIGSTOP);
    let (other, other_id) = host.run("other", SLEEP).await;

    signal(parent_of(pid), Signal::SIGKILL);
    wait_for_exit(pid).await;
    assert_eq!(host.exec(&other_id, &["echo", "alive"], None).await.0, "alive\n");
    assert!(!std::path::Path::new(&address["unix://".len()..]).exists());
    for sandbox in [victim, other] {
        host.runtime.remove_sandbox(&sandbox).await.expect("removes");
    }
    assert_nothing_left(&host).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_exit_while_containerd_is_down_keeps_its_code_and_log() {
    let mut host = Host::start().await;
    let script = "trap 'echo last; exit 9' TERM; echo first; sleep 1000 & wait";
    let (_, id) = host.run("p", &["sh", "-c", script]).await;
    host.wait_for_log("p", |log| !log.is_empty()).await;
    let pid = pid_of(&host, "p", &id).await;
    host.supervisor.take().expect("a supervisor").stop().await;
    signal(pid, Signal::SIGTERM);
    wait_for_exit(pid).await;
    // containerd needs the shim's program to load the task.
    std::fs::rename(host.dir.join("data"), host.dir.join("moved")).expect("renames");

    host.supervisor = Supervisor::start(Host::supervisor_config(&host.dir)).await.ok();
    host.connect_again().await;
    assert_eq!(host.wait_for("p", &id, Phase::Exited).await.exit_code, Some(9));
    host.wait_for_log("p", |log| log == ["stdout F first", "stdout F last"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_container_runs_once_if_containerd_is_killed_during_its_start() {
    // The runtime's command is its seventh argument.
    let script =
        r#"! rm $0.$7 2>/dev/null || kill -9 $(cat ${0%/*}/s/containerd.pid); exec runc "$@""#;
    let host = host_with_crun(script).await;
    let mut config = host.sandbox("p");
    config.handler = "crun".into();
    let sandbox = host.runtime.run_sandbox(&config).await.expect("a sandbox");
    for command in ["create", "start"] {
        let trigger = host.dir.join(format!("crun.{command}"));
        std::fs::write(&trigger, "").expect("writes");
        let config = host.container("p", command, &["sh", "-c", "echo ran; exit 5"]);
        let id = host.runtime.create_container(&sandbox, &config).await.expect("a container");
        host.runtime.start_container(&id).await.expect("starts");
        assert!(!trigger.exists());
        assert_eq!(host.wait_for("p", &id, Phase::Exited).await.exit_code, Some(5));
        host.runtime.settle(&id).await.expect("its task is deleted");
        assert_eq!(host.log("p", command), ["stdout F ran"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_container_without_its_own_pid_namespace_leaves_no_process() {
    let host = Host::start().await;
    let command = ["sh", "-c", "sleep 1000 & echo $!"];
    host.run_with("p", &command, |sandbox, _| sandbox.host_pid = true).await;
    let log = host.wait_for_log("p", |log| !log.is_empty()).await;
    wait_for_exit(log[0]["stdout F ".len()..].parse().expect("a PID")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shim_does_not_delay_the_shutdown_of_the_host() {
    let mut host = Host::start().await;
    host.runtime.run_sandbox(&host.sandbox("p")).await.expect("a sandbox");
    let pause = host.runtime.state().await.expect("a state").0[0].pid.expect("runs");
    let shim = parent_of(pause);
    signal(shim, Signal::SIGTERM);
    host.supervisor.take().expect("a supervisor").stop().await;
    assert_eq!(parent_of(pause), shim);
    signal(pause, Signal::SIGTERM);
    wait_for_exit(shim).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn crun_is_preferred_only_if_it_passes_the_health_check() {
    // The second one lacks recursive read-only mounts.
    for (condition, is_used) in
        [("true", true), ("[ $7 != create ] || ! grep -qw rro config.json", false)]
    {
        let host =
            host_with_crun(&format!(r#"echo "$@" >>$0.log; {condition} && exec runc "$@""#)).await;
        let mut health = host.runtime.health("node", &format!("/{}/pods", host.name));
        let (_, id) = host.run("p", SLEEP).await;
        assert_eq!(*health.wait_for(Option::is_some).await.expect("checks"), Some(Ok(())));
        let calls = std::fs::read_to_string(host.dir.join("crun.log")).unwrap_or_default();
        assert_eq!(calls.contains(&id), is_used);
        std::fs::remove_file(host.dir.join("crun")).expect("uninstalls");
        host.runtime.remove_container(&id).await.expect("removes");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_runtime_whose_containers_cannot_send_signals_is_not_used() {
    // It keeps the specification, and removes `kill` from the seccomp profile.
    let script = r#"[ $7 != create ] || { cp config.json $0.json; sed -i 's/"kill",//' config.json; }
        echo "$@" >>$0.log; exec runc "$@" "#;
    let host = host_with_crun(script).await;
    let mut health = host.runtime.health("node", &format!("/{}/pods", host.name));
    let (_, id) = host.run("p", SLEEP).await;
    assert_eq!(*health.wait_for(Option::is_some).await.expect("checks"), Some(Ok(())));
    let calls = std::fs::read_to_string(host.dir.join("crun.log")).expect("crun was tried");
    assert!(!calls.contains(&id), "{calls}");

    let spec = std::fs::read(host.dir.join("crun.json")).expect("a specification");
    let spec: serde_json::Value = serde_json::from_slice(&spec).expect("JSON");
    assert_eq!(spec["process"]["noNewPrivileges"], true);
    assert!(spec["linux"]["resources"]["memory"]["limit"].is_i64(), "{spec}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_external_containerd_that_cannot_run_the_shim_uses_its_own() {
    let host = Host::start_with(|config| config.is_external = true).await;
    let shim = host.dir.join("data/runtime/containerd-shim-skiff-v2");
    std::fs::rename(&shim, shim.with_extension("real")).expect("renames");
    install(&shim, &format!(r#"[ $PPID = {} ] && exec $0.real "$@""#, std::process::id()));
    let _health = host.runtime.health("node", &format!("/{}/pods", host.name));
    let (_, id) = host.run("p", &["sh", "-c", "echo hi; exec sleep 1000"]).await;
    host.wait_for_log("p", |log| log == ["stdout F hi"]).await;
    let shim = command_of(parent_of(pid_of(&host, "p", &id).await));
    assert!(shim.contains("containerd-shim-runc-v2"), "{shim}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_input_of_an_exec_ends_when_containerd_stops() {
    let mut host = Host::start().await;
    let (_, id) = host.run("p", SLEEP).await;
    let ((io, mut output, _), (input, stdin)) = (io(false), tokio::sync::mpsc::channel(1));
    input.try_send("first".into()).expect("sends");
    let command = ["sh", "-c", "cat; echo ended >/proc/1/fd/1"].map(str::to_owned);
    let exec = host.runtime.exec(&id, &command, ExecIo { stdin: Some(stdin), ..io });
    let stop = async {
        output.recv().await.expect("the command runs");
        host.supervisor.take().expect("a supervisor").stop().await;
    };
    tokio::join!(exec, stop).0.expect_err("containerd is gone");
    host.supervisor = Supervisor::start(Host::supervisor_config(&host.dir)).await.ok();
    host.wait_for_log("p", |log| log == ["stdout F ended"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_container_keeps_writing_if_an_attached_client_does_not_read() {
    let host = Host::start().await;
    let command = ["sh", "-c", "read line; dd if=/dev/zero bs=1M count=4 2>&1; echo done"];
    let (_, id) = host.run_with("p", &command, |_, container| container.stdin = true).await;
    let ((io, _unread, _), (input, stdin)) = (io(false), tokio::sync::mpsc::channel(1));
    input.try_send("start\n".into()).expect("sends");
    tokio::select! {
        ended = host.runtime.attach(&id, ExecIo { stdin: Some(stdin), ..io }) => panic!("{ended:?}"),
        state = host.wait_for("p", &id, Phase::Exited) => assert_eq!(state.exit_code, Some(0)),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_that_attach_and_leave_do_not_grow_the_shim() {
    let host = Host::start().await;
    let (_, id) = host.run_with("p", SLEEP, |_, _| {}).await;
    let shim = parent_of(pid_of(&host, "p", &id).await);
    let kibibytes_after = async |clients: usize| {
        let mut attached = 0;
        for _ in 0..clients {
            let (io, _output, _) = io(false);
            let session = host.runtime.attach(&id, io);
            // A client is rejected while four earlier ones are still leaving.
            match tokio::time::timeout(Duration::from_millis(10), session).await {
                Ok(_) => tokio::time::sleep(Duration::from_millis(100)).await,
                Err(_) => attached += 1,
            }
        }
        assert!(attached > clients / 2, "only {attached} of {clients} clients attached");
        let status = std::fs::read_to_string(format!("/proc/{shim}/status")).expect("the shim");
        let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).expect("RssAnon");
        line.trim().trim_end_matches(" kB").parse::<u64>().expect("a number")
    };
    let before = kibibytes_after(20).await;
    let after = kibibytes_after(300).await;
    assert!(after <= before + 100, "from {before} to {after} KiB");
}
