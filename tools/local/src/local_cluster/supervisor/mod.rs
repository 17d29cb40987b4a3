//! The process that runs a local cluster. It is root in the cluster's user namespace, but stays in the
//! host's network, so it can connect the two. The nodes end when it does.

mod cgroup;
mod fleet;
mod forward;
mod network;
mod node;
mod rootfs;

use std::fs::{self, File};
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::net::UnixListener;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use nix::libc;
use nix::unistd::geteuid;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::spawn_blocking;

pub use self::cgroup::remove_recorded as remove_cgroups;
use self::fleet::Fleet;
use self::network::Switch;
pub use self::rootfs::init;
use super::control::{self, Reply, Request};
use super::requirements::{self, Problem};
use super::spec::API_PORT;
use super::state::{self, Cluster};
use super::{context, namespaces};

/// For a client to send its request.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Starts the supervisor, if possible in a cgroup that systemd delegates to it.
pub fn spawn(cluster: &mut Cluster, warnings: &mut Vec<Problem>) -> anyhow::Result<Child> {
    let program = std::env::current_exe()?;
    let mut scope = Command::new("systemd-run");
    scope.args((!geteuid().is_root()).then_some("--user"));
    scope.args(["--scope", "--quiet", "--collect", "--property=Delegate=yes"]).arg(&program);
    let scope = (Path::new("/run/systemd/system").exists() && cgroup::is_v2()).then_some(scope);
    let log = cluster.dir.join("log");
    for mut command in scope.into_iter().chain([Command::new(&program)]) {
        command.args(["cluster", "internal", "supervise", &cluster.name]).current_dir(&cluster.dir);
        command.env("PATH", requirements::search_path());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(File::create(&log)?);
        // SAFETY: two system calls without pointers.
        unsafe {
            command.pre_exec(|| {
                // A pipe or a lock of the caller must not stay open for as long as the cluster runs.
                libc::syscall(libc::SYS_close_range, 3, u32::MAX, libc::CLOSE_RANGE_CLOEXEC);
                Ok(nix::unistd::setsid().map(drop)?)
            })
        };
        let Ok(mut child) = command.spawn() else { continue };
        if let Some(Ok(reply)) = child.stdout.take().map(control::receive::<Reply<Vec<Problem>>>) {
            warnings.extend(reply.map_err(|message| anyhow!(message))?);
            *cluster = Cluster::open(&cluster.name)?;
            return Ok(child);
        }
        child.wait()?;
    }
    bail!("the cluster's supervisor did not start: {}", fs::read_to_string(log)?.trim())
}

/// Runs in the cluster's directory. Its first line of output reports how the start went.
pub async fn run() -> anyhow::Result<()> {
    let (dir, mut warnings) = (std::env::current_dir()?, Vec::new());
    let mut terminate = signal(SignalKind::terminate())?;
    let started = start(Cluster::at(dir.clone())?, &mut warnings);
    let reply: Reply<_> = started.as_ref().map(|_| warnings).map_err(|error| format!("{error:#}"));
    // The command may have been killed.
    let _ = control::send(io::stdout(), &reply);
    let (fleet, listener) = started?;
    let cluster = fleet.cluster.clone();
    let mut serving = spawn_blocking(move || serve(fleet, &listener));
    // Standard input ends with the command that started this process.
    let abandoned = spawn_blocking(move || {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        Cluster::at(dir).is_ok_and(|cluster| cluster.spec.is_temporary)
    });
    let is_abandoned = tokio::select! {
        result = &mut serving => return result?,
        Ok(true) = abandoned => true,
        _ = terminate.recv() => false,
    };
    // It has no response.
    let _ = cluster.request(&Request::Stop);
    serving.await??;
    if is_abandoned {
        context::remove(&cluster).and(state::remove_tree(&cluster.dir))?;
        state::collect_layers(&cluster.dir)?;
    }
    Ok(())
}

fn start(
    mut cluster: Cluster,
    warnings: &mut Vec<Problem>,
) -> anyhow::Result<(Fleet, UnixListener)> {
    cluster.handle.try_lock().context("another command is starting or stopping the cluster")?;
    nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o022));
    skiff_host::limits::allow_many_files();
    let mut ports = Vec::new();
    for port in &cluster.spec.options.ports {
        let listener = TcpListener::bind(port.host).map_err(|error| {
            anyhow!("cannot listen on {}: {error}; use a free port above 1023", port.host)
        })?;
        ports.push((listener, port.node));
    }
    let bind = |port: u16| TcpListener::bind((Ipv4Addr::LOCALHOST, port));
    let api = bind(cluster.spec.api_port).or_else(|_| bind(0))?;
    cluster.spec.api_port = api.local_addr()?.port();
    cluster.save()?;
    ports.push((api, API_PORT));

    let cgroups = cgroup::Tree::create(&cluster, warnings)?;
    namespaces::become_root()?;
    let switch = Arc::new(Switch::create(&cluster, warnings)?);
    let listen = |name: &str| {
        // A crash leaves the file behind.
        let _ = fs::remove_file(cluster.socket(name));
        UnixListener::bind(cluster.socket(name))
    };
    let (control, dial) = (listen("control")?, listen("dial")?);
    let fleet = Fleet::new(Arc::new(cluster), switch.clone(), cgroups);
    forward::spawn(&switch, ports, dial, &fleet.backends)?;
    Ok((fleet, control))
}

fn serve(mut fleet: Fleet, listener: &UnixListener) -> anyhow::Result<()> {
    for stream in listener.incoming().flatten() {
        stream.set_read_timeout(Some(READ_TIMEOUT))?;
        let reply: Reply<_> = match control::receive(&stream) {
            Ok(Request::Stop) => break,
            Ok(request) => fleet.handle(request).map_err(|error| format!("{error:#}")),
            Err(error) => Err(format!("stop and start the cluster with this version: {error}")),
        };
        // The client may be gone.
        let _ = control::send(&stream, &reply);
    }
    fleet.stop()
}
