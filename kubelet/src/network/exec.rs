//! Calls a plugin: the configuration on its standard input, the result or an error on its standard output.

use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde::Deserialize;
use serde_json::Value;
use skiff_kit::bounded;
use skiff_kit::panics::{self, Panicked};
use tokio::io::AsyncWriteExt;
use tokio::process::{Child, Command};

use super::Answer;
use super::plan::Call;

/// A plugin may wait for a lock or an address; it may not hang.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Results are some hundred bytes; a chain of many plugins with many routes has kilobytes.
const RESULT_MAX_BYTES: usize = 1 << 20;
/// Of what it says beside, which is told where it gives no error of its own.
const STDERR_MAX_BYTES: usize = 16 << 10;
/// Of its own error, in events and in the status.
const ERROR_MAX_BYTES: usize = 4 << 10;

#[derive(Debug, Default, Deserialize)]
struct PluginError {
    #[serde(default)]
    code: u32,
    #[serde(default)]
    msg: String,
    #[serde(default)]
    details: String,
}

pub(super) fn find(dirs: &[PathBuf], kind: &str) -> Option<PathBuf> {
    let runs = |path: &PathBuf| {
        path.metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
    };
    dirs.iter().map(|dir| dir.join(kind)).find(runs)
}

/// Why a plugin gave no answer.
#[derive(Debug, thiserror::Error)]
pub(super) enum CallError {
    #[error(
        "plugin {kind} is not in {dirs}; on Debian: apt-get install containernetworking-plugins"
    )]
    Missing { kind: String, dirs: String },
    #[error("plugin type={kind:?} {command} failed: {why}")]
    Failed { kind: String, command: &'static str, why: PluginFailure },
}

#[derive(Debug, thiserror::Error)]
pub(super) enum PluginFailure {
    #[error("start {program}: {why}")]
    Start { program: String, why: io::Error },
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("timed out after {} s", TIMEOUT.as_secs())]
    Timeout,
    #[error("its result has more than {RESULT_MAX_BYTES} bytes")]
    TooLong,
    #[error("its result is not JSON: {0}")]
    NotJson(#[from] serde_json::Error),
    #[error(transparent)]
    Panicked(#[from] Panicked),
    /// In its own words.
    #[error("{0}")]
    Said(String),
}

pub(super) fn missing(dirs: &[PathBuf], kind: &str) -> CallError {
    let dirs: Vec<String> = dirs.iter().map(|dir| dir.display().to_string()).collect();
    CallError::Missing { kind: kind.to_owned(), dirs: dirs.join(", ") }
}

fn failed(call: &Call, why: PluginFailure) -> CallError {
    CallError::Failed { kind: call.kind.clone(), command: call.command, why }
}

/// The plugin's result; `None` where it gives none, as for DEL.
pub(super) async fn run(dirs: &[PathBuf], call: &Call) -> Result<Option<Value>, CallError> {
    let program = find(dirs, &call.kind).ok_or_else(|| missing(dirs, &call.kind))?;
    let running = tokio::time::timeout(TIMEOUT, talk(&program, dirs, call));
    running.await.unwrap_or(Err(PluginFailure::Timeout)).map_err(|why| failed(call, why))
}

/// As `run`, without a program. On a thread of its own: the call enters network namespaces, and a worker of the async
/// runtime must never leave the host's.
pub(super) async fn run_here(answer: Answer, call: &Call) -> Result<Option<Value>, CallError> {
    answer_here(answer, call).await.map_err(|why| failed(call, why))
}

async fn answer_here(answer: Answer, call: &Call) -> Result<Option<Value>, PluginFailure> {
    let (environment, input) = (call.environment.clone(), call.input.to_string());
    let work = move || panics::catch(|| answer(&environment, input.as_bytes()));
    let answered = tokio::time::timeout(TIMEOUT, crate::host::thread::run(&call.kind, work)).await;
    match answered.map_err(|_| PluginFailure::Timeout)?? {
        Ok(Ok(result)) => Ok(result.filter(|_| call.command != "DEL")),
        Ok(Err(error)) => Err(PluginFailure::Said(words(error.to_string().as_bytes(), b"", ""))),
        Err(panicked) => {
            panicked.tell("cni", format_args!("{} {}", call.kind, call.command));
            Err(panicked.into())
        }
    }
}

/// When dropped before the plugin has finished, also kills what it started, such as its IPAM plugin.
struct ProcessGroup(Child);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        // The child has an ID until it is reaped, so no other group can have that ID.
        if let Some(id) = self.0.id() {
            let _ = killpg(Pid::from_raw(id.cast_signed()), Signal::SIGKILL);
        }
    }
}

async fn talk(
    program: &Path,
    dirs: &[PathBuf],
    call: &Call,
) -> Result<Option<Value>, PluginFailure> {
    let dirs: Vec<String> = dirs.iter().map(|dir| dir.display().to_string()).collect();
    let child = Command::new(program)
        .envs(call.environment.iter().map(|(name, value)| (*name, value)))
        .env("CNI_PATH", dirs.join(":"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0)
        .kill_on_drop(true)
        .spawn()
        .map_err(|why| PluginFailure::Start { program: program.display().to_string(), why })?;
    let mut group = ProcessGroup(child);
    let child = &mut group.0;
    let (stdin, stdout, stderr) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
    let (Some(mut stdin), Some(stdout), Some(stderr)) = (stdin, stdout, stderr) else {
        return Err(io::Error::other("it has no standard input and output").into());
    };
    let write = async move {
        // A plugin that ends before it has read everything has its reasons, and says them.
        let _ = stdin.write_all(call.input.to_string().as_bytes()).await;
    };
    let ((), stdout, stderr) = tokio::join!(
        write,
        bounded::drain(stdout, RESULT_MAX_BYTES),
        bounded::drain(stderr, STDERR_MAX_BYTES)
    );
    let status = child.wait().await?;
    let ((stdout, too_long), (stderr, _)) = (stdout?, stderr?);
    if status.success() {
        let text = stdout.trim_ascii();
        if text.is_empty() || call.command == "DEL" {
            return Ok(None);
        }
        if too_long {
            return Err(PluginFailure::TooLong);
        }
        return Ok(Some(serde_json::from_slice(text)?));
    }
    let words = words(&stdout, &stderr, &status.to_string());
    Err(PluginFailure::Said(bounded::beginning(&words, ERROR_MAX_BYTES).to_owned()))
}

fn words(stdout: &[u8], stderr: &[u8], status: &str) -> String {
    let error: PluginError = serde_json::from_slice(stdout.trim_ascii()).unwrap_or_default();
    let details =
        if error.details.is_empty() { String::new() } else { format!("; {}", error.details) };
    match error.msg.is_empty() {
        false => format!("{}{details} (code {})", error.msg, error.code),
        true => {
            let said = String::from_utf8_lossy(stderr);
            format!("netplugin failed with no error message: {status} {}", said.trim())
                .trim_end()
                .to_owned()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_have_the_plugins_words() {
        let json =
            br#"{"cniVersion":"1.0.0","code":11,"msg":"no addresses","details":"range full"}"#;
        assert_eq!(words(json, b"", "exit status: 1"), "no addresses; range full (code 11)");
        assert_eq!(
            words(b"", b"panic\n", "exit status: 2"),
            "netplugin failed with no error message: exit status: 2 panic"
        );
    }

    #[tokio::test]
    async fn an_endless_plugin_is_cut_off() {
        let dir = tempfile::tempdir().expect("a folder");
        let plugin = |name: &str, script: &str| {
            let path = dir.path().join(name);
            std::fs::write(&path, format!("#!/bin/sh\n{script}\n")).expect("a program");
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755))
                .expect("a mode");
        };
        plugin("long", "head -c 3000000 /dev/zero; head -c 3000000 /dev/zero >&2");
        plugin("angry", "head -c 3000000 /dev/zero | tr '\\0' x >&2; exit 1");
        let call = |kind: &str| Call {
            kind: kind.into(),
            command: "ADD",
            environment: Vec::new(),
            input: Value::String("x".repeat(1 << 20)),
        };
        let dirs = [dir.path().to_owned()];
        let why = run(&dirs, &call("long")).await.expect_err("too long").to_string();
        assert!(why.ends_with("its result has more than 1048576 bytes"), "{why}");
        let why = run(&dirs, &call("angry")).await.expect_err("failed").to_string();
        assert!(why.len() < ERROR_MAX_BYTES + 100 && why.contains("xxx"), "{}", why.len());
    }

    #[tokio::test]
    async fn a_cancelled_call_kills_the_child_that_holds_the_plugins_output() {
        use tokio::io::AsyncReadExt;

        let dir = tempfile::tempdir().expect("a directory");
        let fifo = dir.path().join("fifo");
        nix::unistd::mkfifo(&fifo, nix::sys::stat::Mode::S_IRWXU).expect("a FIFO");
        // The shell reads the input as a script: a JSON string with a command substitution.
        let script = format!("$(sleep 300 3>{} >&2 &)", fifo.display());
        let call = Call {
            kind: "sh".into(),
            command: "ADD",
            environment: Vec::new(),
            input: Value::String(script),
        };
        let dirs = ["/bin".into()];
        // Opening the FIFO returns when the child has opened it too.
        let mut child = tokio::select! {
            result = run(&dirs, &call) => panic!("the call ended: {result:?}"),
            opened = tokio::fs::File::open(&fifo) => opened.expect("opens"),
        };
        let end = tokio::time::timeout(TIMEOUT, child.read(&mut [0])).await.map(Result::ok);
        assert_eq!(end, Ok(Some(0)));
    }

    #[tokio::test]
    async fn a_missing_plugin_says_where_it_was_looked_for() {
        let call = Call {
            kind: "nope".into(),
            command: "ADD",
            environment: Vec::new(),
            input: Value::Null,
        };
        let why = run(&["/none".into()], &call).await.expect_err("not there");
        assert_eq!(
            why.to_string(),
            "plugin nope is not in /none; on Debian: apt-get install containernetworking-plugins"
        );
    }
}
