//! Runs runc, or another OCI runtime with its command line, for one container.

use std::cell::Cell;
use std::process::{Command, Stdio};
use std::rc::Rc;
use std::time::Instant;
use std::{fs, io};

use crate::children::{Child, Children};
use crate::error::{Code, Context, Result};
use crate::protobuf::Fields;
use crate::{json, sys};

/// In the bundle while the runtime may have the container. A later release must be able to read it.
pub const OPTIONS_FILE: &str = "options.pb";

/// `containerd.runc.v1.Options`
pub struct Options {
    pub program: String,
    /// The user and group that own the pipes.
    pub io_owner: (u32, u32),
    pub create_flags: Vec<&'static str>,
    root: String,
    systemd_cgroup: bool,
}

impl Options {
    pub fn parse(encoded: &[u8], namespace: &str) -> Result<Self> {
        let fields = Fields::parse(encoded)?;
        if !fields.bytes(3).is_empty() {
            return Err(Code::InvalidArgument.error("skiff's shim does not support ShimCgroup"));
        }
        let text = |tag| Some(fields.text(tag)).filter(|text| !text.is_empty());
        let flags = [(1, "--no-pivot"), (2, "--no-new-keyring")].into_iter();
        Ok(Self {
            program: text(6).unwrap_or_else(|| "runc".into()),
            io_owner: (fields.number(4) as u32, fields.number(5) as u32),
            create_flags: flags
                .filter_map(|(tag, flag)| fields.flag(tag).then_some(flag))
                .collect(),
            root: format!("{}/{namespace}", text(7).as_deref().unwrap_or("/run/containerd/runc")),
            systemd_cgroup: fields.flag(9),
        })
    }

    /// True if the PID that the runtime reports is the container's own process. With a sandboxed
    /// runtime, only the runtime can deliver signals.
    pub fn is_native(&self) -> bool {
        matches!(self.program.rsplit('/').next(), Some("runc" | "crun"))
    }
}

/// A path that is removed when this is dropped.
pub struct TempPath(pub String);

impl TempPath {
    pub fn new(prefix: &str) -> Self {
        thread_local!(static COUNT: Cell<u64> = const { Cell::new(0) });
        Self(format!("{prefix}-{}-{}", std::process::id(), COUNT.replace(COUNT.get() + 1)))
    }
}

impl Drop for TempPath {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

pub struct OciRuntime {
    pub id: String,
    pub bundle: String,
    pub options: Options,
    pub children: Rc<Children>,
}

impl OciRuntime {
    pub fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.bundle)
    }

    pub fn temp_file(&self, content: &[u8]) -> Result<TempPath> {
        let path = TempPath::new(&self.path("input"));
        fs::write(&path.0, content).context("write to the bundle").map(|()| path)
    }

    pub async fn run(&self, args: &[&str]) -> Result<()> {
        self.run_with(args, [(); 3].map(|()| Stdio::null())).await
    }

    /// Runs `create` or `exec`, and returns the process that it leaves behind.
    pub async fn launch(&self, args: &[&str], stdio: [Stdio; 3]) -> Result<Rc<Child>> {
        let (_launching, since) = (self.children.launching.enter(), Instant::now());
        let pid_file = TempPath::new(&self.path("pid"));
        self.run_with(&[args, &["--pid-file", &pid_file.0, &self.id]].concat(), stdio).await?;
        match fs::read_to_string(&pid_file.0).context("read the PID file")?.trim().parse::<i32>() {
            Ok(pid @ 1..) => Ok(self.children.adopt(pid as u32, since)),
            _ => Err(Code::Unknown.error("the OCI runtime wrote an invalid PID file")),
        }
    }

    /// Kills and removes the container. It is not an error if there is none.
    pub async fn delete(&self) -> Result<()> {
        /// runc and crun have no exit code for this.
        const NO_CONTAINER: &str = "does not exist";
        match self.run(&["delete", "--force", &self.id]).await {
            // A pod must remain deletable after its runtime is uninstalled.
            Err(error) if error.code == Code::FailedPrecondition => {}
            Err(error) if !error.message.contains(NO_CONTAINER) => return Err(error),
            _ => _ = fs::remove_file(self.path(OPTIONS_FILE)),
        }
        Ok(())
    }

    async fn run_with(&self, args: &[&str], [stdin, stdout, stderr]: [Stdio; 3]) -> Result<()> {
        let Options { program, root, systemd_cgroup, .. } = &self.options;
        let (log, since) = (TempPath::new(&self.path("log")), Instant::now());
        let operation = format!("OCI runtime {} failed", args[0]);
        let mut command = Command::new(program);
        command.args(["--root", root]).args(systemd_cgroup.then_some("--systemd-cgroup"));
        // containerd removes the bundle of a task that it gives up on.
        if fs::exists(&self.bundle).unwrap_or(false) {
            command.args(["--log", &log.0, "--log-format", "json"]).current_dir(&self.bundle);
        }
        // With this variable, runc waits until the container reports that it is ready.
        command.args(args).env_remove("NOTIFY_SOCKET").stdin(stdin).stdout(stdout).stderr(stderr);
        let pid = match sys::spawn(&mut command) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let message = format!("{operation}: {program} is not installed");
                return Err(Code::FailedPrecondition.error(message));
            }
            spawned => spawned.context(&format!("{operation}: run {program}"))?,
        };
        drop(command);
        let code = self.children.adopt(pid, since).wait().await.code;
        if code == 0 {
            return Ok(());
        }
        let log = fs::read(&log.0).unwrap_or_default();
        let is_error = |line: &&str| json::string_at(line, &["level"]).as_deref() == Some("error");
        let reason = (String::from_utf8_lossy(&log).lines().rfind(is_error))
            .and_then(|line| json::string_at(line, &["msg"]))
            .unwrap_or_else(|| {
                format!("{program} did not terminate successfully: exit code {code}")
            });
        Err(Code::Unknown.error(format!("{operation}: {}", reason.trim())))
    }
}
