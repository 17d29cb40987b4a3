//! kubectl against a cluster with real pods: one recorded session, with what it prints and returns.
//! skiff runs the same session under kubectl's name, over gRPC and over REST. Its output is also
//! compared with that of a current kubectl.

mod same;

use std::fmt::Write;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use skiff_e2e::cluster::{Cluster, binary};
use skiff_e2e::kubectl;

/// Commands as a user types them, each with what it answers:
///
/// ```text
/// $ kubectl get configmap a --no-headers
/// a   1   *
/// [1]           the exit code, unless it is 0
/// ```
///
/// `*` stands for any text, and `...` for any lines. A command after `@ 1.28` is for a kubectl of
/// that version and later, one after `@ -1.27` for older ones.
const SESSION: &str = include_str!("kubectl/session.txt");

/// Shell functions for the session. `start` runs kubectl in the background, `wait_lines` waits for
/// its output, and `stop` prints that output and fails if kubectl had already exited.
const PRELUDE: &str = r#"
exec 2>&1
kubectl() { "$KUBECTL" "$@"; }
start() { : >"$HOME/out"; "$KUBECTL" "$@" >>"$HOME/out" 2>/dev/null & }
wait_lines() { while sleep 0.2; kill -0 $! && [ "$(wc -l <"$HOME/out")" -lt "$1" ]; do :; done; }
stop() { cat "$HOME/out"; kill $! && { wait; } 2>/dev/null; }
"#;

struct Step {
    line: usize,
    first: u32,
    last: u32,
    command: String,
    expected: Vec<String>,
    code: i32,
}

#[test]
fn session_with_skiff_over_grpc() {
    let cluster = Cluster::with_images("kubectl");
    run_session(&cluster, [skiff_as_kubectl(&cluster)]);
}

#[test]
fn session_with_skiff_over_rest() {
    let cluster = Cluster::with_images("kubectl");
    let (minor, ours) = skiff_as_kubectl(&cluster);
    run_session(&cluster, [(minor, over_rest(&cluster, &ours))]);
}

#[test]
#[ignore = "needs a current kubectl: run ./dev test --all"]
fn session_with_a_current_kubectl() {
    run_session(&Cluster::with_images("kubectl"), [kubectl::newest()]);
}

mod release_check {
    use super::*;

    /// Debian's kubectl, and every version found that the test above does not run.
    #[test]
    #[ignore = "needs more kubectl versions: run ./dev test --release-checks"]
    fn session_with_other_kubectl_versions() {
        let mut found = kubectl::many();
        let oldest = found.pop_first().expect("Debian's kubectl");
        found.remove(&kubectl::newest().0);
        run_session(&Cluster::with_images("kubectl"), [oldest].into_iter().chain(found));
    }
}

fn skiff_as_kubectl(cluster: &Cluster) -> (u32, PathBuf) {
    let ours = cluster.path("kubectl");
    std::os::unix::fs::symlink(binary(), &ours).expect("a link");
    (kubectl::minor(&ours).expect("skiff prints a kubectl version"), ours)
}

fn run_session(cluster: &Cluster, clients: impl IntoIterator<Item = (u32, PathBuf)>) {
    let steps = steps(SESSION);
    assert!(steps.len() >= 200, "the session has only {} commands", steps.len());
    let mut failures = String::new();
    for (minor, program) in clients {
        for step in steps.iter().filter(|step| (step.first..=step.last).contains(&minor)) {
            if let Err(why) = run(cluster, &program, step) {
                // Writing to a string cannot fail.
                let program = program.display();
                let _ = writeln!(failures, "{program} 1.{minor}, line {}: {why}", step.line);
            }
        }
    }
    assert!(failures.is_empty(), "{failures}");
}

/// Skiff's client, which speaks to this server as to one of other people.
fn over_rest(cluster: &Cluster, ours: &Path) -> PathBuf {
    let folder = cluster.path("over-rest");
    std::fs::create_dir(&folder).expect("a folder");
    let program = folder.join("kubectl");
    let script = format!("#!/bin/sh\nSKIFF_REST=1 exec {} \"$@\"\n", ours.display());
    std::fs::write(&program, script).expect("writes");
    std::fs::set_permissions(&program, Permissions::from_mode(0o755)).expect("a mode");
    program
}

fn steps(session: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    let (mut first, mut last) = (0, u32::MAX);
    for (at, line) in session.lines().enumerate() {
        let minor = |text: &str| text.trim().strip_prefix("1.").and_then(|n| n.parse().ok());
        if let Some(command) = line.strip_prefix("$ ") {
            let (command, expected) = (command.to_owned(), Vec::new());
            steps.push(Step { line: at + 1, first, last, command, expected, code: 0 });
            (first, last) = (0, u32::MAX);
        } else if let Some(version) = line.strip_prefix("@ -") {
            last = minor(version).expect("a version");
        } else if let Some(version) = line.strip_prefix("@ ") {
            first = minor(version).expect("a version");
        } else if let Some(step) = steps.last_mut().filter(|_| !line.starts_with('#')) {
            let code = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')?.parse().ok());
            match code {
                Some(code) => step.code = code,
                None if line.is_empty() => {}
                None => step.expected.push(line.to_owned()),
            }
        }
    }
    steps
}

fn run(cluster: &Cluster, program: &Path, step: &Step) -> Result<(), String> {
    let script = format!("{PRELUDE}\n{}", step.command);
    let mut shell = cluster.host.command("timeout");
    // A command that hangs fails with exit code 124, and the test reports which one it was.
    shell.args(["180", "bash", "-c", &script]).env("KUBECONFIG", cluster.path("kubeconfig"));
    shell.env("HOME", cluster.dir.path()).env("KUBECTL", program);
    let done = shell.output().map_err(|error| format!("bash does not start: {error}"))?;
    let text = String::from_utf8_lossy(&done.stdout);
    // The server's first, empty message may come before kubectl has the stream that it is for.
    let said = |line: &&str| !line.is_empty() && !line.contains("Unknown stream id");
    let lines: Vec<&str> = text.lines().map(str::trim_end).filter(said).collect();
    let code = done.status.code().unwrap_or(-1);
    if code == step.code && agree(&step.expected, &lines) {
        return Ok(());
    }
    let (command, expected) = (&step.command, step.expected.join("\n"));
    Err(format!("$ {command}\n{text}[{code}]\n--- expected\n{expected}\n[{}]\n", step.code))
}

fn agree(expected: &[String], lines: &[&str]) -> bool {
    match expected.split_first() {
        None => lines.is_empty(),
        Some((any, rest)) if any == "..." => (0..=lines.len()).any(|n| agree(rest, &lines[n..])),
        Some((pattern, rest)) => {
            lines.first().is_some_and(|line| fits(pattern, line)) && agree(rest, &lines[1..])
        }
    }
}

/// Whether the pattern's parts between its stars stand in the text, one after the other.
fn fits(pattern: &str, text: &str) -> bool {
    match pattern.split_once('*') {
        None => pattern == text,
        Some((head, rest)) => text.strip_prefix(head).is_some_and(|text| {
            text.char_indices().any(|(at, _)| fits(rest, &text[at..])) || fits(rest, "")
        }),
    }
}

#[test]
#[ignore = "needs a current kubectl: run ./dev test --all"]
fn skiff_answers_as_kubectl_does() {
    compare(&Cluster::start("same"), include_str!("kubectl/same.txt"));
}

#[test]
#[ignore = "needs a current kubectl: run ./dev test --all"]
fn skiff_changes_objects_as_kubectl_does() {
    let cluster = Cluster::start_with("changes", &["--disable-agent"]);
    compare(&cluster, include_str!("kubectl/changes.txt"));
}

#[test]
#[ignore = "needs a current kubectl: run ./dev test --all"]
fn skiff_waits_as_kubectl_does() {
    compare(&Cluster::start_with("wait", &["--disable-agent"]), include_str!("kubectl/wait.txt"));
}

#[test]
#[ignore = "needs a current kubectl: run ./dev test --all"]
fn skiff_reads_files_and_prints_values_as_kubectl_does() {
    let cluster = Cluster::start_with("formats", &["--disable-agent"]);
    compare(&cluster, include_str!("kubectl/formats.txt"));
}

fn compare(cluster: &Cluster, commands: &str) {
    let (minor, program) = kubectl::newest();
    assert!(minor >= same::OLDEST, "kubectl 1.{minor} is too old to compare with");
    let differences = same::compare(cluster, minor, &program, commands);
    assert!(differences.is_empty(), "kubectl 1.{minor}:\n{differences}");
}

#[test]
fn patterns() {
    for (pattern, text, expected) in [
        ("a", "a", true),
        ("a*", "a", true),
        ("a*c", "abbc", true),
        ("a*c", "abbcd", false),
        ("*b*", "abc", true),
        ("a", "b", false),
    ] {
        assert_eq!(fits(pattern, text), expected, "{pattern} {text}");
    }
    let expected = ["a", "...", "z"].map(str::to_owned);
    assert!(agree(&expected, &["a", "b", "c", "z"]) && agree(&expected, &["a", "z"]));
    assert!(!agree(&expected, &["a", "b"]));
}
