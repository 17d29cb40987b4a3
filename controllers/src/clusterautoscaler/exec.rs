//! The provider that runs the node group command, with limits on its time and output.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;
use parking_lot::Mutex;
use skiff_proto::Model;
use skiff_proto::model::Node;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::process::{Child, Command};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::ports::Provider;

const TIMEOUT: Duration = Duration::from_secs(300);
/// How long to wait for output after the exit. A background process may keep the pipes open.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(1);
/// For each stream. The rest is read and discarded, so that the program does not block.
const OUTPUT_MAX_BYTES: usize = 256 << 10;
const ERROR_MAX_CHARS: usize = 500;

pub struct Exec {
    command: PathBuf,
}

impl Exec {
    pub fn new(command: PathBuf) -> Self {
        Self { command }
    }

    async fn call(&self, arguments: &[&str]) -> Result<Vec<u8>, String> {
        let call = format!("{} {}", self.command.display(), arguments.join(" "));
        let mut command = Command::new(&self.command);
        command.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let child = command.process_group(0).spawn();
        let mut tree = ProcessTree(child.map_err(|error| format!("{call}: {error}"))?);
        let (stdout, stderr) =
            (Output::read(tree.0.stdout.take()), Output::read(tree.0.stderr.take()));
        let failure = match timeout(TIMEOUT, tree.0.wait()).await {
            Ok(Ok(status)) if status.success() => return Ok(stdout.finish().await),
            Ok(Ok(status)) => status.to_string(),
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("killed after {TIMEOUT:?}"),
        };
        drop(tree);
        let stderr = stderr.finish().await;
        let stderr: String =
            String::from_utf8_lossy(&stderr).trim().chars().take(ERROR_MAX_CHARS).collect();
        Err(format!("{call}: {failure}: {stderr}").trim_end_matches([':', ' ']).to_owned())
    }
}

/// When dropped while the program runs, kills its process group and its descendants.
struct ProcessTree(Child);

impl Drop for ProcessTree {
    fn drop(&mut self) {
        let Some(root) = self.0.id().map(|id| Pid::from_raw(id as i32)) else { return };
        // Stopped processes start no others, and keep their children.
        let mut tree = BTreeSet::new();
        let mut found = vec![root];
        while !found.is_empty() {
            for pid in found {
                let _ = kill(pid, Signal::SIGSTOP);
                tree.insert(pid);
            }
            let children =
                parents().filter(|(pid, parent)| tree.contains(parent) && !tree.contains(pid));
            found = children.map(|(pid, _)| pid).collect();
        }
        let _ = killpg(root, Signal::SIGKILL);
        for pid in tree {
            let _ = kill(pid, Signal::SIGKILL);
        }
    }
}

/// Each process with its parent.
fn parents() -> impl Iterator<Item = (Pid, Pid)> {
    std::fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(|entry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        let stat = std::fs::read_to_string(entry.path().join("stat")).ok()?;
        let parent = stat.rsplit_once(')')?.1.split_whitespace().nth(1)?.parse().ok()?;
        Some((Pid::from_raw(pid), Pid::from_raw(parent)))
    })
}

/// The start of a stream. It is read to its end, so that a background process gets no SIGPIPE.
struct Output {
    bytes: Arc<Mutex<Vec<u8>>>,
    reader: JoinHandle<()>,
}

impl Output {
    fn read(stream: Option<impl AsyncRead + Unpin + Send + 'static>) -> Self {
        let bytes = Arc::new(Mutex::new(Vec::new()));
        let shared = bytes.clone();
        let reader = skiff_kit::spawn(async move {
            let (Some(mut stream), mut chunk) = (stream, [0; 4096]) else { return };
            while let Ok(length @ 1..) = stream.read(&mut chunk).await {
                let mut bytes = shared.lock();
                let kept = length.min(OUTPUT_MAX_BYTES - bytes.len());
                bytes.extend_from_slice(&chunk[..kept]);
            }
        });
        Self { bytes, reader }
    }

    async fn finish(self) -> Vec<u8> {
        let _ = timeout(OUTPUT_TIMEOUT, self.reader).await;
        self.bytes.lock().clone()
    }
}

impl Provider for Exec {
    fn grow<'a>(&'a self, group: &'a str, size: usize) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move { self.call(&["grow", group, &size.to_string()]).await.map(drop) })
    }

    fn remove<'a>(&'a self, group: &'a str, node: &'a str) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move { self.call(&["remove", group, node]).await.map(drop) })
    }

    fn template<'a>(&'a self, group: &'a str) -> BoxFuture<'a, Result<Node, String>> {
        Box::pin(async move {
            Node::from_json(&self.call(&["template", group]).await?).map_err(|error| {
                let command = self.command.display();
                format!("{command} template {group} did not print a valid Node: {error}")
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a script with `sh`. A file that was just written could fail to run with ETXTBSY.
    async fn shell(script: &str) -> Result<Vec<u8>, String> {
        Exec::new("/bin/sh".into()).call(&["-c", script]).await
    }

    #[tokio::test]
    async fn errors_name_the_call_and_quote_the_standard_error() {
        let error = shell("head -c 1000000 /dev/zero; echo no quota >&2; exit 3").await;
        let error = error.expect_err("it fails");
        assert!(error.ends_with("exit status: 3: no quota"), "{error}");
        let error = Exec::new("/nonexistent".into()).grow("workers", 7).await.expect_err("fails");
        assert!(error.starts_with("/nonexistent grow workers 7: No such file"), "{error}");
        let error = Exec::new("echo".into()).template("workers").await.expect_err("not JSON");
        assert!(error.contains("did not print a valid Node"), "{error}");
    }

    #[tokio::test]
    async fn output_is_limited() {
        let output = shell("head -c 1000000 /dev/zero").await.expect("succeeds");
        assert_eq!(output.len(), OUTPUT_MAX_BYTES);
    }

    fn is_running(pid: &str) -> bool {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"));
        stat.is_ok_and(|stat| !stat.contains(") Z "))
    }

    #[tokio::test]
    async fn a_background_process_outlives_a_successful_call_and_does_not_delay_it() {
        let output = shell("sleep 400 & echo $!").await.expect("succeeds");
        let pid = String::from_utf8(output).expect("text").trim().to_owned();
        assert!(is_running(&pid));
        kill(Pid::from_raw(pid.parse().expect("a number")), Signal::SIGKILL).expect("kills");
    }

    #[tokio::test]
    async fn the_timeout_kills_orphans_and_children_in_other_process_groups() {
        let dir = tempfile::tempdir().expect("a directory");
        let script = format!(
            "cd {}; (sleep 400 & echo $! >orphan); echo waiting for the cloud >&2
             setsid sh -c 'echo $$ $PPID $(cat orphan) >new; mv new pids; exec sleep 400' & wait",
            dir.path().display()
        );
        let call = tokio::spawn(async move { shell(&script).await });
        let pids = loop {
            tokio::time::sleep(Duration::from_millis(10)).await;
            if let Ok(pids) = std::fs::read_to_string(dir.path().join("pids")) {
                break pids;
            }
        };
        assert_eq!(pids.split_whitespace().filter(|pid| is_running(pid)).count(), 3);
        tokio::time::pause();
        tokio::time::advance(TIMEOUT).await;
        tokio::time::resume();
        let error = call.await.expect("no panic").expect_err("it times out");
        assert!(error.ends_with("killed after 300s: waiting for the cloud"), "{error}");
        let killed = async {
            while pids.split_whitespace().any(is_running) {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(Duration::from_secs(60), killed).await.expect("all processes end");
    }
}
