//! A node that is powered on: the first process of its namespaces, and its skiff process.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, ensure};
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::cgroup::{self, Tree};
use crate::local_cluster::control::{Launch, MachineStatus};
use crate::local_cluster::spec::NodeId;
use crate::local_cluster::state::Cluster;
use crate::local_cluster::{namespaces, requirements};

/// The abstract socket at which skiff reports its start, as it would to systemd.
const NOTIFY_SOCKET: &str = "skiff-notify";

/// Dropping it ends all of the node's processes.
pub struct Machine {
    /// It exits when its standard input closes, so also when the supervisor is killed.
    init: Child,
    boot_id: String,
    /// For the processes outside of pods.
    cgroups: Vec<PathBuf>,
    skiff: Option<Process>,
}

struct Process {
    child: Child,
    /// `None` once it has started.
    notifications: Option<UnixDatagram>,
    is_paused: bool,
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
        let mut machine = Self { init, boot_id: String::new(), cgroups: Vec::new(), skiff: None };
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

    /// Also notices that skiff has exited.
    pub fn is_on(&mut self) -> bool {
        self.skiff.take_if(|skiff| !matches!(skiff.child.try_wait(), Ok(None)));
        matches!(self.init.try_wait(), Ok(None)) && namespaces::open(self.init_pid(), "net").is_ok()
    }

    pub fn launch(
        &mut self,
        cluster: &Cluster,
        node: NodeId,
        launch: &Launch,
    ) -> anyhow::Result<()> {
        if self.skiff.is_some() {
            return self.signal(Signal::SIGCONT);
        }
        let (pid, dir) = (self.init_pid(), cluster.node_dir(node));
        let socket = skiff_host::netns::within(&namespaces::open(pid, "net")?, || {
            UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(NOTIFY_SOCKET)?)
        })?;
        socket.set_nonblocking(true)?;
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
        let pid = child.id();
        self.skiff = Some(Process { child, notifications: Some(socket), is_paused: false });
        Ok(fs::write(dir.join("pid"), format!("{pid}\n"))?)
    }

    pub fn signal(&mut self, signal: Signal) -> anyhow::Result<()> {
        let skiff = self.skiff.as_mut().context("skiff is not running on this node")?;
        skiff.is_paused = signal == Signal::SIGSTOP;
        Ok(kill(Pid::from_raw(skiff.child.id().cast_signed()), signal)?)
    }

    pub fn status(&mut self) -> MachineStatus {
        if let Some(skiff) = &mut self.skiff {
            skiff.notifications.take_if(|socket| {
                let mut start = [0; 7];
                std::iter::from_fn(|| socket.recv(&mut start).ok().map(|_| start))
                    .any(|message| &message == b"READY=1")
            });
        }
        let skiff = self.skiff.as_ref();
        MachineStatus {
            init_pid: self.init_pid(),
            boot_id: self.boot_id.clone(),
            skiff_pid: skiff.map(|skiff| skiff.child.id()),
            is_paused: skiff.is_some_and(|skiff| skiff.is_paused),
            has_started: skiff.is_some_and(|skiff| skiff.notifications.is_none()),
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
