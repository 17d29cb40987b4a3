//! A server, and a cleanup, of what another process has: refused before anything is touched.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Output};

fn skiff(verb: &[&str], dir: &Path) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_skiff"));
    command.args(verb);
    for (flag, name) in [
        ("--run-dir", "run"),
        ("--data-dir", "data"),
        ("--log-dir", "logs"),
        ("--write-kubeconfig", "kubeconfig"),
    ] {
        command.arg(flag).arg(dir.join(name));
    }
    command.arg("--disable-agent").output().expect("skiff starts")
}

#[test]
fn what_another_server_has_is_named_and_left_alone() {
    let dir = tempfile::tempdir().expect("a folder");
    let run = dir.path().join("run");
    std::fs::create_dir(&run).expect("makes");
    std::fs::create_dir(dir.path().join("data")).expect("makes");
    let mut lock = File::create_new(run.join("server.lock")).expect("makes");
    let pid = std::process::id();
    write!(lock, "pid={pid}\ncommand=skiff server\ndata-dir=/of/the/other\n").expect("writes");
    lock.lock().expect("nobody has it");
    for verb in [&["server"][..], &["cleanup", "--data"]] {
        let output = skiff(verb, dir.path());
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(!output.status.success(), "{verb:?}: {said}");
        let run = run.display();
        for part in [
            format!(
                "another skiff is using the run directory {run}: process {pid} (skiff server) with the data \
                 directory /of/the/other"
            ),
            "Stop it first".to_owned(),
            "--run-dir".to_owned(),
        ] {
            assert!(said.contains(&part), "{verb:?}: {part} not in {said}");
        }
        let mut left: Vec<_> = std::fs::read_dir(dir.path().join("data")).expect("reads").collect();
        left.extend(std::fs::read_dir(dir.path().join("logs")).into_iter().flatten());
        assert!(left.is_empty(), "{verb:?} left {left:?}");
        assert!(!dir.path().join("kubeconfig").exists());
    }
    drop(lock);
    let output = skiff(&["cleanup", "--data"], dir.path());
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{said}");
    assert!(!dir.path().join("run").exists() && !dir.path().join("data").exists());
}
