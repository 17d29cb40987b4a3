//! A server or an agent on a host and a small disk of its own.

use std::fs::File;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use parking_lot::Mutex;
use skiff_e2e::cluster::{binary, folder};
use skiff_e2e::host::Host;
use skiff_e2e::{images, reboot};

use super::DEADLINE;
use super::clock::Clock;

const DISK_OPTIONS: &str = "size=400m";
/// The kernel drops a peer that acknowledges nothing after 100 seconds, instead of 15 minutes.
const TCP_RETRIES: &str = "net.ipv4.tcp_retries2=8";
/// The run takes minutes for what these periods assume to take days.
const KUBELET_FLAGS: [&str; 4] = [
    "--minimum-image-ttl-duration=0s",
    "--eviction-hard=nodefs.available<10%",
    "--eviction-pressure-transition-period=1s",
    "--volume-trash-retention=2s",
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Server,
    /// A server that runs no pods.
    ControlPlane,
    Agent,
}

/// Dropping it cleans the host.
pub struct Node {
    pub name: String,
    pub role: Role,
    pub host: Arc<Host>,
    pub address: IpAddr,
    pub dir: tempfile::TempDir,
    arguments: Vec<String>,
    clock: Arc<Clock>,
    process: Mutex<Option<(Child, Instant)>>,
}

impl Node {
    /// Starts it. `join` has the flags that name an existing cluster.
    pub fn new(
        name: &str,
        role: Role,
        host: Arc<Host>,
        clock: &Arc<Clock>,
        join: &[String],
    ) -> Self {
        output(host.command("sysctl").arg(TCP_RETRIES)).expect("sets a sysctl");
        let dir = folder();
        let data = dir.path().join("data");
        std::fs::create_dir(&data).expect("a data directory");
        mount(Some("none"), &data, Some("tmpfs"), MsFlags::empty(), Some(DISK_OPTIONS))
            .expect("mounts a tmpfs");
        let mut node = Self {
            name: name.to_owned(),
            role,
            address: host.address.parse().expect("an address"),
            host,
            dir,
            arguments: Vec::new(),
            clock: clock.clone(),
            process: Mutex::default(),
        };
        let mut arguments = vec![if role == Role::Agent { "agent" } else { "server" }.to_owned()];
        arguments.extend(node.directory_flags());
        arguments.extend(join.iter().cloned());
        if role != Role::Agent {
            arguments.push(node.flag("write-kubeconfig", "kubeconfig"));
        }
        if role == Role::ControlPlane {
            arguments.push("--disable-agent".to_owned());
        } else {
            arguments.extend(KUBELET_FLAGS.map(str::to_owned));
            images::build(&data.join("images"));
        }
        node.arguments = arguments;
        node.start();
        node
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn runs_pods(&self) -> bool {
        self.role != Role::ControlPlane
    }

    fn flag(&self, flag: &str, name: &str) -> String {
        format!("--{flag}={}", self.path(name).display())
    }

    fn directory_flags(&self) -> [String; 4] {
        [
            self.flag("data-dir", "data"),
            self.flag("run-dir", "run"),
            self.flag("log-dir", "pods"),
            format!("--node-name={}", self.name),
        ]
    }

    /// A command of skiff on this host, with the cluster's clock and a deadline.
    pub fn skiff(&self) -> Command {
        let mut command = self.host.command("timeout");
        command.arg(DEADLINE.as_secs().to_string());
        command.arg("env").args(self.clock.variables()).arg(binary());
        command
    }

    pub fn image(&self, args: &[&str]) -> Result<String, String> {
        let mut command = self.skiff();
        command.arg("image").arg(self.flag("data-dir", "data")).arg(self.flag("run-dir", "run"));
        command.arg(self.flag("containerd-address", "run/containerd/containerd.sock"));
        output(command.args(args))
    }

    pub fn start(&self) {
        let log = File::options().create(true).append(true).open(self.path("log"));
        let mut command = self.host.command("env");
        command.args(self.clock.variables()).arg(binary());
        command.args(&self.arguments).stdout(Stdio::null()).stderr(log.expect("a log file"));
        let child = command.spawn().expect("skiff starts");
        self.clock.clean_up_after(child.id());
        *self.process.lock() = Some((child, Instant::now()));
    }

    /// Its containers keep running.
    pub fn kill(&self) {
        if let Some((mut child, _)) = self.process.lock().take() {
            child.kill().expect("kills skiff");
            child.wait().expect("skiff exits");
        }
    }

    pub fn power_off(&self) {
        self.kill();
        reboot::end_processes(self.dir.path());
    }

    /// `None` while it is switched off. Panics if it has exited by itself.
    pub fn pid(&self) -> Option<i32> {
        let mut process = self.process.lock();
        let (child, _) = process.as_mut()?;
        if let Some(status) = child.try_wait().expect("the process's status") {
            panic!("{} exited by itself ({status}): {}", self.name, self.log_tail(1));
        }
        Some(child.id().cast_signed())
    }

    pub fn uptime(&self) -> Duration {
        self.process.lock().as_ref().map(|(_, started)| started.elapsed()).unwrap_or_default()
    }

    /// skiff, containerd, the shims and the processes in containers.
    pub fn processes(&self) -> Vec<Process> {
        let pids = reboot::processes_of(self.dir.path());
        let skiff = self.pid();
        pids.into_iter().filter_map(|pid| Process::read(pid, skiff, self.dir.path())).collect()
    }

    /// The used and the total bytes of its disk.
    pub fn disk_usage(&self) -> (u64, u64) {
        let disk = nix::sys::statvfs::statvfs(&self.path("data")).expect("the disk's size");
        let total = disk.blocks() * disk.fragment_size();
        (total - disk.blocks_available() * disk.fragment_size(), total)
    }

    fn log_tail(&self, count: usize) -> String {
        let log = std::fs::read_to_string(self.path("log")).unwrap_or_default();
        let lines: Vec<_> = log.lines().collect();
        lines[lines.len().saturating_sub(count)..].join("\n")
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- the end of the log of {}\n{}", self.name, self.log_tail(25));
        }
        self.kill();
        let mut cleanup = self.host.command(&binary().display().to_string());
        cleanup.arg("cleanup").args(self.directory_flags());
        if let Err(error) = output(cleanup.arg(self.flag("write-kubeconfig", "kubeconfig"))) {
            eprintln!("{error}");
        }
        reboot::end_processes(self.dir.path());
        let _ = umount2(&self.path("data"), MntFlags::MNT_DETACH);
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Program {
    Skiff,
    Containerd,
    Shim,
    /// A process in a container, or a helper that one of the others has started.
    Other,
}

pub struct Process {
    pub pid: i32,
    pub program: Program,
    pub command: String,
}

impl Process {
    fn read(pid: i32, skiff: Option<i32>, dir: &Path) -> Option<Self> {
        let command = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
        let executable = command.split('\0').next()?.rsplit('/').next()?;
        let program = match executable {
            _ if Some(pid) == skiff => Program::Skiff,
            "containerd" => Program::Containerd,
            _ if executable.starts_with("containerd-shim") => Program::Shim,
            _ => Program::Other,
        };
        let command = command.replace('\0', " ").replace(&dir.display().to_string(), "");
        Some(Self { pid, program, command })
    }
}

/// Runs a command, and returns its standard output.
pub fn output(command: &mut Command) -> Result<String, String> {
    let done = command.output().map_err(|error| format!("{command:?}: {error}"))?;
    let stdout = String::from_utf8_lossy(&done.stdout).into_owned();
    if done.status.success() {
        return Ok(stdout);
    }
    Err(format!("{command:?}: {stdout}{}", String::from_utf8_lossy(&done.stderr)))
}
