//! One `skiff server` on a host, and the client beside it.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::host::Host;
use crate::{TIMEOUT, eventually, images, watch};

const STOP: Duration = Duration::from_secs(60);
/// An unoptimized server takes several times as long to start.
const START_PAUSE: Duration = Duration::from_millis(250);
/// After this time, `wait_field` reads the object and starts a new watch.
const WATCH_TIMEOUT: Duration = Duration::from_secs(10);

/// The project's root folder.
pub fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("the workspace").to_owned()
}

/// The binary under test: `$SKIFF_BIN`, or the one built beside this test.
pub fn binary() -> PathBuf {
    if let Some(path) = std::env::var_os("SKIFF_BIN") {
        return path.into();
    }
    built_program("skiff")
}

/// A program that was built with this test, by its path below `target/PROFILE`.
pub fn built_program(name: &str) -> PathBuf {
    let test = std::env::current_exe().expect("this test's own path");
    // Cargo does not promise how deep in that directory it puts a test.
    let found = test.ancestors().skip(1).map(|dir| dir.join(name)).find(|path| path.is_file());
    found.unwrap_or_else(|| panic!("{name} is not built: cargo build --workspace --all-targets"))
}

/// Where a cluster's files go.
pub fn folder() -> tempfile::TempDir {
    tempfile::Builder::new().prefix("skiff-e2e-").tempdir().expect("a folder")
}

/// A cluster of one node. Dropping it stops the server and cleans the host.
pub struct Cluster {
    pub host: Host,
    pub dir: tempfile::TempDir,
    server: Option<Child>,
    /// The program of the server, from its next start on, and of the commands.
    binary: PathBuf,
    /// Flags of the server, from its next start on.
    pub extra: Vec<String>,
    /// Default flags that the server does not get.
    omitted: &'static [&'static str],
    /// Set for the server alone, from its next start on.
    pub env: Vec<(String, String)>,
    /// How often the host was booted again, and the file that says under which id.
    pub(crate) boot: Option<(u32, PathBuf)>,
}

impl Cluster {
    /// Starts a server and waits until its node is Ready; without an agent, until its API answers.
    pub fn start(purpose: &str) -> Self {
        Self::start_with(purpose, &[])
    }

    pub fn start_with(purpose: &str, extra: &[&str]) -> Self {
        Self::start_in(purpose, extra, |_| {})
    }

    /// As `start_with`; `prepare` gets the folder that everything will be in.
    pub fn start_in(purpose: &str, extra: &[&str], prepare: impl FnOnce(&Path)) -> Self {
        let dir = folder();
        prepare(dir.path());
        let extra: Vec<_> = extra.iter().map(|s| (*s).to_owned()).collect();
        Self::start_on(Host::new(purpose), dir, &extra)
    }

    /// On a host and in a folder that have something already.
    pub fn start_on(host: Host, dir: tempfile::TempDir, extra: &[String]) -> Self {
        Self::start_without(host, dir, extra, &[])
    }

    /// As `start_on`, but without some default flags, such as `--node-ip`.
    pub fn start_without(
        host: Host,
        dir: tempfile::TempDir,
        extra: &[String],
        omitted: &'static [&'static str],
    ) -> Self {
        Self::start_program(binary(), host, dir, extra, omitted)
    }

    /// With another program than the one under test, such as an earlier release.
    pub fn start_binary(binary: &Path, host: Host) -> Self {
        Self::start_program(binary.to_owned(), host, folder(), &[], &[])
    }

    fn start_program(
        binary: PathBuf,
        host: Host,
        dir: tempfile::TempDir,
        extra: &[String],
        omitted: &'static [&'static str],
    ) -> Self {
        let (extra, env) = (extra.to_vec(), Vec::new());
        let mut cluster = Self { host, dir, server: None, binary, extra, omitted, env, boot: None };
        cluster.start_server();
        cluster.wait_ready();
        // Pods are rejected until the controllers have created the default service account.
        if !cluster.extra.iter().any(|flag| flag.starts_with("--disable")) {
            cluster.wait_field(
                &["serviceaccount", "default"],
                "{.metadata.name}",
                "default",
                TIMEOUT,
            );
        }
        cluster
    }

    /// A cluster with the demo's images imported.
    pub fn with_images(purpose: &str) -> Self {
        let cluster = Self::start(purpose);
        cluster.import_images();
        cluster
    }

    pub fn import_images(&self) {
        for archive in images::build(&self.path("images")) {
            self.image(&["import", &archive.display().to_string()]);
        }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn log(&self) -> String {
        std::fs::read_to_string(self.path("server.log")).unwrap_or_default()
    }

    pub fn server_flags(&self) -> Vec<String> {
        let path = |name: &str| self.path(name).display().to_string();
        let mut flags: Vec<String> = [
            ("--data-dir", path("data")),
            ("--run-dir", path("run")),
            ("--log-dir", path("pods")),
            ("--write-kubeconfig", path("kubeconfig")),
            ("--node-name", "node-1".to_owned()),
            ("--node-ip", self.host.address.clone()),
            ("--eviction-hard", crate::EVICTION_HARD.to_owned()),
        ]
        .into_iter()
        .filter(|(flag, _)| !self.omitted.contains(flag))
        // What a test says itself counts.
        .filter(|(flag, _)| !self.extra.iter().any(|given| given == flag))
        .flat_map(|(flag, value)| [flag.to_owned(), value])
        .collect();
        flags.extend(self.extra.iter().cloned());
        flags
    }

    pub fn start_server(&mut self) {
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.path("server.log"))
            .expect("a log file");
        let binary = self.binary.display().to_string();
        let mut command = match &self.boot {
            None => self.host.command(&binary),
            // Another boot id, for this server and what it starts alone.
            Some((_, file)) => {
                let mut command = self.host.command("unshare");
                let script = "mount --make-private /proc && mount --bind \"$1\" /proc/sys/kernel/random/boot_id && shift && exec \"$@\"";
                command.args([
                    "--mount",
                    "--propagation",
                    "unchanged",
                    "--",
                    "sh",
                    "-c",
                    script,
                    "sh",
                ]);
                command.arg(file).arg(&binary);
                command
            }
        };
        command.arg("server").args(self.server_flags());
        command.envs(self.env.iter().map(|(name, value)| (name, value)));
        command.stdout(Stdio::null()).stderr(log);
        self.server = Some(command.spawn().expect("the server starts"));
    }

    /// Restarts the server with the binary under test.
    pub fn upgrade(&mut self) {
        self.stop_server();
        self.binary = binary();
        self.start_server();
        self.wait_ready();
    }

    pub fn server_pid(&self) -> u32 {
        self.server.as_ref().expect("a running server").id()
    }

    pub fn wait_ready(&mut self) {
        let begin = std::time::Instant::now();
        loop {
            let ended = self.server.as_mut().and_then(|s| s.try_wait().ok().flatten());
            if let Some(status) = ended {
                panic!("the server ended ({status}):\n{}", self.log());
            }
            let (what, sign) = match self.extra.iter().any(|flag| flag == "--disable-agent") {
                true => ("serviceaccounts", "default "),
                false => ("nodes", " Ready "),
            };
            let found = self.try_skiff(&["get", what, "--no-headers"]);
            if String::from_utf8_lossy(&found.stdout).contains(sign)
                && (what != "nodes" || !self.is_kubelet_starting())
            {
                return;
            }
            assert!(
                begin.elapsed() < TIMEOUT,
                "{what} not ready: {}\n{}",
                String::from_utf8_lossy(&found.stderr),
                self.log()
            );
            std::thread::sleep(
                skiff_test_support::wait::pause_after(begin.elapsed()).max(START_PAUSE),
            );
        }
    }

    /// After a restart, the Node is still Ready from the last run, but `exec` and `logs` would fail.
    /// False if the server does not log its components, as with a log filter.
    fn is_kubelet_starting(&self) -> bool {
        let log = self.log();
        let this_run = log.rsplit(" starting node=").next().unwrap_or_default();
        this_run.contains(" ready component=") && !this_run.contains(" ready component=\"kubelet\"")
    }

    /// Waits until the server exits with an error, and returns its log. The next start has a new log.
    pub fn wait_failure(&mut self) -> String {
        let server = self.server.as_mut().expect("was started");
        crate::eventually("the server to fail", TIMEOUT, || match server.try_wait() {
            Ok(Some(status)) if !status.success() => Ok(()),
            other => Err(format!("{other:?}")),
        });
        self.server = None;
        let log = self.log();
        std::fs::remove_file(self.path("server.log")).expect("a log");
        log
    }

    /// As a power loss would end it.
    pub fn kill_server(&mut self) {
        if let Some(mut server) = self.server.take() {
            server.kill().expect("kills");
            server.wait().expect("ends");
        }
    }

    /// As an administrator would stop it.
    pub fn stop_server(&mut self) {
        let Some(mut server) = self.server.take() else { return };
        let _ = kill(Pid::from_raw(server.id() as i32), Signal::SIGTERM);
        let begin = std::time::Instant::now();
        while begin.elapsed() < STOP {
            if server.try_wait().ok().flatten().is_some() {
                return;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        let _ = server.kill();
        let _ = server.wait();
        panic!("the server did not stop within {STOP:?}:\n{}", self.log());
    }

    /// Stops the server and removes what it left; returns what the command said.
    pub fn clean_up(&mut self) -> Output {
        self.stop_server();
        let mut command = self.host.command(binary().to_str().expect("UTF-8"));
        command.arg("cleanup").arg("--data").args(self.server_flags());
        command.output().expect("cleanup starts")
    }

    pub fn command(&self) -> Command {
        let mut command = self.host.command(self.binary.to_str().expect("UTF-8"));
        command.env("KUBECONFIG", self.path("kubeconfig"));
        command
    }

    pub fn try_skiff(&self, args: &[&str]) -> Output {
        self.command().args(args).output().expect("skiff starts")
    }

    /// The client; its output, or a panic with what it said.
    pub fn skiff(&self, args: &[&str]) -> String {
        let done = self.try_skiff(args);
        assert!(
            done.status.success(),
            "skiff {}: {}{}",
            args.join(" "),
            String::from_utf8_lossy(&done.stdout),
            String::from_utf8_lossy(&done.stderr)
        );
        String::from_utf8_lossy(&done.stdout).into_owned()
    }

    /// What a command that must fail says on stderr.
    pub fn fails(&self, args: &[&str]) -> String {
        let done = self.try_skiff(args);
        assert!(!done.status.success(), "skiff {} should fail", args.join(" "));
        String::from_utf8_lossy(&done.stderr).into_owned()
    }

    pub fn apply(&self, manifest: &str) -> String {
        let path = self.path("manifest.yaml");
        std::fs::write(&path, manifest).expect("writes");
        self.skiff(&["apply", "-f", &path.display().to_string()])
    }

    pub fn apply_fails(&self, manifest: &str) -> String {
        let path = self.path("manifest.yaml");
        std::fs::write(&path, manifest).expect("writes");
        self.fails(&["apply", "-f", &path.display().to_string()])
    }

    pub fn image(&self, args: &[&str]) -> String {
        let socket = self.path("run").join("containerd/containerd.sock").display().to_string();
        let (data, run) =
            (self.path("data").display().to_string(), self.path("run").display().to_string());
        let mut all =
            vec!["image", "--containerd-address", &socket, "--data-dir", &data, "--run-dir", &run];
        all.extend(args);
        self.skiff(&all)
    }

    /// Follows one field until it has a value.
    pub fn wait_field(&self, object: &[&str], path: &str, wanted: &str, limit: Duration) {
        let template = format!("jsonpath={path}");
        let mut args = vec!["get"];
        args.extend(object);
        args.extend(["-o", &template]);
        eventually(&format!("{} {path} = {wanted}", object.join(" ")), limit, || {
            if self.watch_field(object, path, wanted, limit.min(WATCH_TIMEOUT)) {
                return Ok(());
            }
            let found = self.try_skiff(&args);
            let text = String::from_utf8_lossy(&found.stdout).into_owned();
            if text == wanted { Ok(()) } else { Err(format!("it is {text:?}")) }
        });
    }

    /// True if a watch of one named object shows this value in time. A watch cannot show a field of
    /// a list, nor the empty output for an object that does not exist.
    fn watch_field(&self, object: &[&str], path: &str, wanted: &str, limit: Duration) -> bool {
        let [kind, name, flags @ ..] = object else { return false };
        if kind.starts_with('-') || name.starts_with('-') || wanted.is_empty() {
            return false;
        }
        let mut command = self.command();
        command.args(["get", kind, "--watch", &format!("--field-selector=metadata.name={name}")]);
        command.args(flags).arg(format!("--output=jsonpath={path}{{\"\\n\"}}"));
        watch::prints_line(&mut command, wanted, limit)
    }

    /// Waits until `skiff describe` says the words, and gives all that it said.
    /// An Event is written after the change that it tells of, so a test has to wait for its text.
    pub fn wait_described(&self, object: &[&str], words: &str) -> String {
        let args = [&["describe"], object].concat();
        eventually(&format!("{words:?} in describe {object:?}"), TIMEOUT, || {
            let text = self.skiff(&args);
            if text.contains(words) { Ok(text) } else { Err(text) }
        })
    }

    /// A request from the host's own network.
    pub fn http(&self, url: &str, host: Option<&str>) -> Result<String, String> {
        // busybox's wget -T is broken in static builds: its own timeout command ends it.
        let mut args: Vec<String> =
            ["timeout", "5", "busybox", "wget", "-qO-"].map(str::to_owned).to_vec();
        if let Some(host) = host {
            args.extend(["--header".to_owned(), format!("Host: {host}")]);
        }
        args.push(url.to_owned());
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        let done = self.host.run("busybox", &args);
        match done.status.success() {
            true => Ok(String::from_utf8_lossy(&done.stdout).into_owned()),
            false => Err(String::from_utf8_lossy(&done.stderr).into_owned()),
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = self.log();
            let tail: Vec<_> = log.lines().rev().take(40).collect();
            eprintln!("--- the server's last words");
            tail.iter().rev().for_each(|line| eprintln!("{line}"));
        }
        self.kill_server();
        if self.path("data").exists() {
            let done = self.clean_up();
            if !done.status.success() {
                eprintln!("cleanup: {}", String::from_utf8_lossy(&done.stdout));
            }
        }
    }
}
