//! The process that runs a local cluster. It is root in the cluster's user namespace, but stays in the
//! host's network, so it can connect the two. The nodes end when it does.

mod cgroup;
mod fleet;
mod forward;
mod freeze;
mod network;
mod node;
mod ports;
mod rootfs;
mod udp;

use std::fs::{self, File};
use std::io;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use nix::libc;
use nix::unistd::geteuid;
use skiff_kit::{accept, process_log};
use tokio::net::UnixListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::task::spawn_blocking;

pub use self::cgroup::remove_recorded as remove_cgroups;
use self::fleet::{Fleet, Next};
use self::forward::Nodes;
use self::network::Switch;
pub use self::ports::Listener;
use self::ports::{Bound, Ports};
pub use self::rootfs::init;
use super::control::{self, Reply, Request};
use super::requirements::{self, Problem};
use super::state::{self, Cluster};
use super::{binary, context, namespaces};
use crate::registry;

/// For a client to send its request.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// For pods to end after SIGTERM. systemd waits 90 s.
const TERMINATE_TIMEOUT: Duration = Duration::from_secs(60);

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
        // Rotation needs a writer that appends.
        let stderr = File::options().create(true).append(true).open(&log)?;
        stderr.set_len(0)?;
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(stderr);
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

enum Event {
    Connection(UnixStream),
    Request(Request),
    /// A client of `Request::Freeze` has closed its connection.
    Thaw,
}

/// Runs in the cluster's directory. Its first line of output reports how the start went.
pub async fn run() -> anyhow::Result<()> {
    let (dir, mut warnings) = (std::env::current_dir()?, Vec::new());
    let (mut terminate, mut exits) =
        (signal(SignalKind::terminate())?, signal(SignalKind::child())?);
    let started = start(Cluster::at(dir.clone())?, &mut warnings);
    let reply: Reply<_> = started.as_ref().map(|_| warnings).map_err(|error| format!("{error:#}"));
    // The command may have been killed.
    let _ = control::send(io::stdout(), &reply);
    let (fleet, listener) = started?;
    let (cluster, (events, queue)) = (fleet.cluster.clone(), mpsc::channel());
    let log_dir = dir.clone();
    skiff_kit::spawn(process_log::keep_small(move || logs(&log_dir)));
    let own_events = events.clone();
    let mut serving = spawn_blocking(move || serve(fleet, &queue, &own_events));
    // Standard input ends with the command that started this process.
    let mut abandoned = spawn_blocking(move || {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        Cluster::at(dir).is_ok_and(|cluster| cluster.spec.is_temporary)
    });
    let mut is_abandoned = None;
    loop {
        let event = tokio::select! {
            result = &mut serving => break result??,
            (stream, _) = accept::next("control socket", &listener) => Event::Connection(stream.into_std()?),
            _ = exits.recv() => Event::Request(Request::Status),
            _ = terminate.recv() => Event::Request(Request::Shutdown(TERMINATE_TIMEOUT)),
            result = &mut abandoned, if is_abandoned.is_none() => {
                Event::Request(if *is_abandoned.insert(result?) { Request::Stop } else { Request::Status })
            }
        };
        // The fleet may have just stopped.
        let _ = events.send(event);
    }
    if is_abandoned == Some(true) {
        context::remove(&cluster).and(state::remove_tree(&cluster.dir))?;
        state::collect_layers(&cluster.dir)?;
    }
    Ok(())
}

/// The logs of the supervisor and of the nodes, with their size limits.
fn logs(cluster_dir: &Path) -> Vec<(PathBuf, u64)> {
    let nodes = fs::read_dir(cluster_dir.join("nodes")).into_iter().flatten().flatten();
    let dirs = nodes.map(|node| node.path()).chain([cluster_dir.to_owned()]);
    dirs.map(|dir| (dir.join("log"), process_log::MAX_BYTES)).collect()
}

fn start(
    mut cluster: Cluster,
    warnings: &mut Vec<Problem>,
) -> anyhow::Result<(Fleet, UnixListener)> {
    cluster
        .handle
        .try_lock()
        .context("another command is starting, stopping or cloning the cluster")?;
    nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o022));
    skiff_host::limits::allow_many_files();
    let mut bound = Bound::bind(&mut cluster.spec)?;
    cluster.save()?;
    binary::remove_all(&cluster)?;

    let cgroups = cgroup::Tree::create(&cluster, warnings)?;
    namespaces::become_root()?;
    match namespaces::check_ids(&cluster.dir) {
        (_, Some(problem)) => warnings.push(problem),
        (ids, None) => fs::write(cluster.dir.join(namespaces::IDS_FILE), ids)?,
    }
    let switch = Arc::new(Switch::create(&cluster, warnings)?);
    let listen = |name: &str| {
        // A crash leaves the file behind.
        let _ = fs::remove_file(cluster.socket(name));
        UnixListener::bind(cluster.socket(name))
    };
    let (control, dial) = (listen("control")?, listen("dial")?);
    if let Some(listener) = bound.registry.take() {
        let (dir, cache) =
            (cluster.dir.join(state::REGISTRY_DIR), cluster.spec.image_cache.clone());
        skiff_kit::spawn(async {
            let result = registry::serve(listener, dir, cache).await;
            result.inspect_err(|error| eprintln!("the registry has failed: {error}"))
        });
    }
    let (backends, on) = watch::channel(Vec::new());
    let nodes = Nodes { cluster: Arc::new(cluster), switch, on };
    skiff_kit::spawn(forward::serve_dial(dial, nodes.clone()));
    let ports = Ports::serve(bound, nodes.clone())?;
    Ok((Fleet::new(nodes, backends, ports, cgroups), control))
}

fn serve(mut fleet: Fleet, queue: &Receiver<Event>, events: &Sender<Event>) -> anyhow::Result<()> {
    loop {
        let event = match fleet.tend() {
            Next::Stop => return fleet.stop(),
            Next::Idle => queue.recv().ok(),
            Next::After(delay) => queue.recv_timeout(delay).ok(),
        };
        match event {
            // The client may be gone.
            Some(Event::Connection(stream)) => _ = respond(&mut fleet, stream, events),
            Some(Event::Request(request)) => _ = fleet.handle(request),
            Some(Event::Thaw) => fleet.thaw(),
            None => {}
        }
    }
}

fn respond(fleet: &mut Fleet, mut stream: UnixStream, events: &Sender<Event>) -> io::Result<()> {
    stream.set_nonblocking(false).and(stream.set_read_timeout(Some(READ_TIMEOUT)))?;
    let request = control::receive(&stream);
    let freezes = matches!(request, Ok(Request::Freeze));
    let reply: Reply<_> = match request {
        Ok(request) => fleet.handle(request).map_err(|error| format!("{error:#}")),
        Err(error) => Err(format!("stop and start the cluster with this version: {error}")),
    };
    let sent = control::send(&stream, &reply);
    if freezes && reply.is_ok() {
        let events = events.clone();
        spawn_blocking(move || {
            let _ =
                stream.set_read_timeout(None).and_then(|()| io::copy(&mut stream, &mut io::sink()));
            events.send(Event::Thaw).is_ok()
        });
    }
    sent
}
