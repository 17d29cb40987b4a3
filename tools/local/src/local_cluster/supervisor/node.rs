//! A node that is powered on: the first process of its namespaces, and its skiff process.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use skiff_kit::backoff::Backoff;

use super::cgroup::{self, Tree};
use crate::local_cluster::control::{Launch, MachineStatus};
use crate::local_cluster::spec::{NodeId, PODS_STOPPED};
use crate::local_cluster::state::Cluster;
use crate::local_cluster::{namespaces, requirements};

/// The abstract socket at which skiff reports its start, as it would to systemd.
const NOTIFY_SOCKET: &str = "skiff-notify";
const FIRST_RESTART_DELAY: Duration = Duration::from_millis(500);
const LAST_RESTART_DELAY: Duration = Duration::from_secs(30);
/// A process that has run this long gets the first delay again.
const STABLE_AFTER: Duration = Duration::from_secs(60);

/// Dropping it ends all of the node's processes.
pub struct Machine {
    /// It exits when its standard input closes, so also when the supervisor is killed.
    init: Child,
    boot_id: String,
    /// For the processes outside of pods.
    cgroups: Vec<PathBuf>,
    skiff: Option<Process>,
    /// How to start skiff again. `None` if it was ended on purpose.
    launch: Option<Launch>,
    has_ever_started: bool,
    backoff: Backoff,
    pub restart_at: Option<Instant>,
}

struct Process {
    child: Child,
    notifications: UnixDatagram,
    started: Instant,
    has_started: bool,
    is_paused: bool,
    is_stopping: bool,
}

impl Machine {
    pub fn boot(cluster: &Cluster, node: NodeId, tree: &Tree) -> anyhow::Result<Self> {
        let roots = tree.create_node(node).context("create its cgroup")?;
        let mut command = Command::new("/proc/self/exe");
        command.arg0("skiff").args(["cluster", "internal", "init", &node.to_string()]);
        command.args((!roots.is_empty()).then_some("--own-cgroups")).current_dir(&cluster.dir);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
        join_cgroups(&mut command, &roots)?;
        let init = skiff_host::netns::on_new_thread(|| {
            unshare(CloneFlags::CLONE_NEWPID)?;
            command.spawn()
        });
        let init = init.with_context(requirements::forbidden)?;
        let mut machine = Self {
            init,
            boot_id: String::new(),
            cgroups: Vec::new(),
            skiff: None,
            launch: None,
            has_ever_started: false,
            backoff: Backoff::new(FIRST_RESTART_DELAY, LAST_RESTART_DELAY),
            restart_at: None,
        };
        // It closes this pipe when the node is set up.
        let (mut error, pid) = (String::new(), machine.init_pid());
        machine.init.stderr.take().context("no pipe")?.read_to_string(&mut error)?;
        ensure!(error.is_empty(), "{}", error.trim().trim_start_matches("error: "));
        machine.boot_id =
            fs::read_to_string(format!("/proc/{pid}/root/run/boot-id"))?.trim().into();
        for root in roots {
            machine.cgroups.push(cgroup::move_to_leaf(&root, pid)?);
        }
        Ok(machine)
    }

    pub fn init_pid(&self) -> u32 {
        self.init.id()
    }

    /// Also reads skiff's notifications, and notices that it has exited.
    pub fn is_on(&mut self) -> bool {
        if let Some(skiff) = &mut self.skiff {
            let mut message = [0; 32];
            while let Ok(length) = skiff.notifications.recv(&mut message) {
                skiff.has_started |= message[..length].starts_with(b"READY=1");
                skiff.is_stopping &= message[..length] != *PODS_STOPPED.as_bytes();
            }
            self.has_ever_started |= skiff.has_started;
            if let Ok(Some(status)) = skiff.child.try_wait() {
                // A mistake in the flags is for the command that waits for the start to report.
                let can_run = self.has_ever_started && !matches!(status.code(), Some(2 | 78));
                if skiff.started.elapsed() > STABLE_AFTER {
                    self.backoff.reset();
                }
                self.restart_at = (can_run && self.launch.is_some())
                    .then(|| Instant::now() + self.backoff.next());
                self.skiff = None;
            }
        }
        matches!(self.init.try_wait(), Ok(None)) && namespaces::open(self.init_pid(), "net").is_ok()
    }

    /// Starts skiff, or resumes it.
    pub fn launch(
        &mut self,
        cluster: &Cluster,
        node: NodeId,
        launch: &Launch,
    ) -> anyhow::Result<()> {
        (self.launch, self.restart_at) = (Some(launch.clone()), None);
        if self.skiff.is_some() {
            return self.signal(Signal::SIGCONT);
        }
        self.has_ever_started = false;
        self.spawn(cluster, node, launch)
    }

    /// Starts skiff if it has died and its delay is over.
    pub fn restart(&mut self, cluster: &Cluster, node: NodeId) {
        let is_due = self.restart_at.take_if(|time| *time <= Instant::now()).is_some();
        let Some(launch) = self.launch.clone().filter(|_| is_due) else { return };
        eprintln!("skiff on {node} has exited, so it is started again");
        if let Err(error) = self.spawn(cluster, node, &launch) {
            eprintln!("{error:#}");
            self.restart_at = Some(Instant::now() + self.backoff.next());
        }
    }

    fn spawn(&mut self, cluster: &Cluster, node: NodeId, launch: &Launch) -> anyhow::Result<()> {
        let (pid, dir) = (self.init_pid(), cluster.node_dir(node));
        let notifications = skiff_host::netns::within(&namespaces::open(pid, "net")?, || {
            UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(NOTIFY_SOCKET)?)
        })?;
        notifications.set_nonblocking(true)?;
        let link = format!("/proc/{pid}/root/run/bin/skiff");
        let _ = fs::remove_file(&link);
        std::os::unix::fs::symlink(&launch.program, link)?;
        let log = File::options().create(true).append(true).open(dir.join("log"))?;
        let mut command = Command::new(&launch.program);
        command.args(cluster.spec.node_args(node)).env_clear().envs(launch.env.iter().cloned());
        command.env("NOTIFY_SOCKET", format!("@{NOTIFY_SOCKET}")).process_group(0);
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        join_cgroups(&mut command, &self.cgroups)?;
        let child = namespaces::spawn_in(pid, Path::new("/"), &mut command);
        let child = child.with_context(|| format!("run {}", launch.program.display()))?;
        let (pid, started) = (child.id(), Instant::now());
        let (has_started, is_paused, is_stopping) = Default::default();
        self.skiff =
            Some(Process { child, notifications, started, has_started, is_paused, is_stopping });
        Ok(fs::write(dir.join("pid"), format!("{pid}\n"))?)
    }

    /// skiff is not restarted after a signal that ends it.
    pub fn signal(&mut self, signal: Signal) -> anyhow::Result<()> {
        if !matches!(signal, Signal::SIGSTOP | Signal::SIGCONT) {
            self.launch = None;
            if self.restart_at.take().is_some() {
                return Ok(());
            }
        }
        let skiff = self.skiff.as_mut().context("skiff is not running on this node")?;
        skiff.is_paused = signal == Signal::SIGSTOP;
        skiff.is_stopping |= signal == Signal::SIGPWR;
        Ok(kill(Pid::from_raw(skiff.child.id().cast_signed()), signal)?)
    }

    pub fn status(&self) -> MachineStatus {
        let skiff = self.skiff.as_ref();
        MachineStatus {
            init_pid: self.init_pid(),
            boot_id: self.boot_id.clone(),
            skiff_pid: skiff.map(|skiff| skiff.child.id()),
            is_paused: skiff.is_some_and(|skiff| skiff.is_paused),
            has_started: skiff.is_some_and(|skiff| skiff.has_started),
            will_restart: self.restart_at.is_some(),
            is_stopping: skiff.is_some_and(|skiff| skiff.is_stopping),
        }
    }

    /// The kernel then kills all other processes of the PID namespace.
    pub fn begin_power_off(&mut self) {
        let _ = self.init.kill();
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.begin_power_off();
        // The first process ends only after all others have been reaped.
        let _ = self.skiff.as_mut().map(|skiff| skiff.child.wait());
        let _ = self.init.wait();
    }
}

fn join_cgroups(command: &mut Command, cgroups: &[PathBuf]) -> io::Result<()> {
    let files =
        cgroups.iter().map(|dir| File::options().write(true).open(dir.join("cgroup.procs")));
    let files: Vec<File> = files.collect::<io::Result<_>>()?;
    // SAFETY: the closure only writes to open files, and does not allocate.
    unsafe { command.pre_exec(move || files.iter().try_for_each(|mut file| file.write_all(b"0"))) };
    Ok(())
}
