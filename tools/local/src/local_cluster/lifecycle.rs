//! The commands for whole clusters.

use std::ffi::OsString;
use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Instant;

use anyhow::{Context, anyhow, bail, ensure};
use clap::{Args, FromArgMatches};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, geteuid};
use skiff_cli::Global;
use skiff_cli::out::{print, tell};
use tokio::signal::unix::{self, SignalKind};

use super::args::{Boot, Create};
use super::control::{self, Request};
use super::nodes::{self, Waiter};
use super::requirements::{self, Problem};
use super::spec::{NodeId, Spec};
use super::state::{self, Cluster};
use super::{context, supervisor};

/// The signals that end a command. From their creation on, they no longer end the process.
struct Interrupts([unix::Signal; 3]);

impl Interrupts {
    fn new() -> std::io::Result<Self> {
        let kinds = [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()];
        let [interrupt, terminate, hangup] = kinds.map(unix::signal);
        Ok(Self([interrupt?, terminate?, hangup?]))
    }

    async fn next(&mut self) -> Signal {
        let [interrupt, terminate, hangup] = &mut self.0;
        tokio::select! {
            _ = interrupt.recv() => Signal::SIGINT,
            _ = terminate.recv() => Signal::SIGTERM,
            _ = hangup.recv() => Signal::SIGHUP,
        }
    }
}

/// A cluster that is deleted when this is dropped, as long as its spec says that it is temporary.
/// If this process is killed, the supervisor deletes it.
struct NewCluster {
    cluster: Cluster,
    supervisor: Option<Child>,
    warnings: Vec<Problem>,
    interrupts: Interrupts,
}

impl Drop for NewCluster {
    fn drop(&mut self) {
        if self.cluster.spec.is_temporary
            && let Err(error) = remove(&self.cluster.name)
        {
            tell(format_args!("warning: {error:#}\n"));
        }
    }
}

impl NewCluster {
    async fn new(name: &str, args: Create, kubeconfig: Option<PathBuf>) -> anyhow::Result<Self> {
        let (options, mut interrupts) = (args.options.clone(), Interrupts::new()?);
        ensure!(options.host_link.is_none() || geteuid().is_root(), "--host-link requires root");
        ensure!(Waiter::new(&args.boot).waits(), "--timeout must be greater than zero");
        if let Some(flag) = options.reserved_arg() {
            bail!("the nodes of a local cluster cannot use {flag}: remove it");
        }
        let warnings = check(&state::directory(name)?)?;
        let cache = state::xdg("XDG_CACHE_HOME", ".cache")?.join("images");
        let spec = Spec {
            servers: args.servers,
            image_cache: (!options.no_image_cache).then_some(cache),
            registries_file: state::xdg("XDG_CONFIG_HOME", ".config")?.join("registries.yaml"),
            options,
            api_port: 0,
            kubeconfig,
            is_temporary: true,
        };
        let (later, cluster) = (Interrupts::new()?, Cluster::create(name, spec)?);
        let mut new = Self { cluster, supervisor: None, warnings, interrupts: later };
        tokio::select! {
            biased;
            _ = interrupts.next() => bail!("interrupted"),
            result = new.boot(&args) => result?,
        }
        Ok(new)
    }

    async fn boot(&mut self, args: &Create) -> anyhow::Result<()> {
        let cluster = &mut self.cluster;
        let servers = (1..=args.servers).map(NodeId::Server);
        let all: Vec<_> = servers.chain((1..=args.agents).map(NodeId::Agent)).collect();
        cluster.save()?;
        all.iter().try_for_each(|node| fs::create_dir_all(cluster.node_dir(*node)))?;
        self.supervisor = Some(supervisor::spawn(cluster, &mut self.warnings)?);

        let mut waiter = Waiter::new(&args.boot);
        nodes::launch(cluster, &all[..1], &args.boot)?;
        waiter.started(cluster, NodeId::FIRST).await?;
        let mut command = tokio::process::Command::new("/proc/self/exe");
        command.args(["token", "create", "--role=server", "--ttl=0", "--kubeconfig"]);
        let token = command.arg(context::write_own(cluster)?).arg0("skiff").output().await?;
        ensure!(token.status.success(), "{}", String::from_utf8_lossy(&token.stderr));
        skiff_kit::pki::write_private(&cluster.dir.join("token"), &token.stdout)?;
        nodes::launch(cluster, &all[1..], &args.boot)?;
        waiter.ready(cluster, &all).await
    }
}

/// Returns the warnings.
fn check(dir: &Path) -> anyhow::Result<Vec<Problem>> {
    let problems = requirements::check(dir);
    match problems.iter().find(|problem| problem.is_fatal) {
        Some(problem) => Err(anyhow!("{problem}")),
        None => Ok(problems),
    }
}

fn warn(problems: &[Problem]) {
    problems.iter().for_each(|problem| tell(format_args!("warning: {problem}\n")));
}

pub async fn create(
    global: &Global,
    name: &str,
    args: Create,
    kubeconfig: Option<PathBuf>,
) -> anyhow::Result<()> {
    ensure!(
        global.context.is_none() && global.namespace.is_none(),
        "a new cluster gets the context skiff-{name}: remove --context and --namespace"
    );
    let started = Instant::now();
    let mut new = NewCluster::new(name, args, kubeconfig).await?;
    context::add(&new.cluster)?;
    new.cluster.spec.is_temporary = false;
    new.cluster.save()?;
    warn(&new.warnings);
    print(format_args!("Created the cluster {name} in {:.1} s\n", started.elapsed().as_secs_f32()));
    print_usage(global, &new.cluster);
    Ok(())
}

fn print_usage(global: &Global, cluster: &Cluster) {
    let (context, dir) = (context::name(cluster), cluster.dir.display());
    match Cluster::current(global).is_some_and(|current| current.name == cluster.name) {
        true => print(format_args!("The current context is {context}. Try: skiff demo\n")),
        false => print(format_args!("To use it: export KUBECONFIG={dir}/kubeconfig\n")),
    }
}

async fn create_temporary(args: Create) -> anyhow::Result<NewCluster> {
    NewCluster::new(&format!("run-{}", skiff_kit::tls::random_text(8)?), args, None).await
}

pub async fn run(args: Create, command: &[OsString]) -> anyhow::Result<i32> {
    let (program, arguments) = command.split_first().context("no command")?;
    let mut new = create_temporary(args).await?;
    warn(&new.warnings);
    let mut command = tokio::process::Command::new(program);
    let child =
        command.args(arguments).env("KUBECONFIG", new.cluster.dir.join("kubeconfig")).spawn();
    let mut child = child.with_context(|| format!("run {}", program.display()))?;
    loop {
        let signal = tokio::select! {
            status = child.wait() => return Ok(nodes::exit_code(status?)),
            signal = new.interrupts.next() => signal,
        };
        // A terminal has sent Ctrl-C to the command too.
        let has_it = signal == Signal::SIGINT && File::open("/dev/tty").is_ok();
        if let Some(pid) = child.id().filter(|_| !has_it) {
            kill(Pid::from_raw(pid.cast_signed()), signal)?;
        }
    }
}

/// Finds this host's problems, by creating a cluster if that can work.
pub async fn probe() -> anyhow::Result<Vec<Problem>> {
    let mut problems = requirements::check(&state::base()?);
    if problems.iter().any(|problem| problem.is_fatal) {
        return Ok(problems);
    }
    let parser = Create::augment_args(clap::Command::new("create"));
    let args = Create::from_arg_matches(&parser.get_matches_from(["create", "--no-image-cache"]))?;
    match create_temporary(args).await {
        Ok(mut new) => problems = std::mem::take(&mut new.warnings),
        Err(error) => problems.push(Problem::fatal("a test cluster", format!("{error:#}"))),
    }
    Ok(problems)
}

pub async fn start(
    global: &Global,
    name: &str,
    node: Option<NodeId>,
    boot: &Boot,
) -> anyhow::Result<()> {
    let mut cluster = Cluster::open(name)?;
    if node.is_none() && !cluster.is_running() {
        ensure!(!cluster.spec.is_temporary, "the cluster {name} is incomplete, so delete it");
        let mut warnings = check(&cluster.dir)?;
        supervisor::spawn(&mut cluster, &mut warnings)?;
        warn(&warnings);
    }
    let nodes = node.map_or_else(|| cluster.nodes(), |node| vec![node]);
    nodes::launch(&cluster, &nodes, boot)?;
    let ready = Waiter::new(boot).ready(&cluster, &nodes).await;
    if let Some(node) = node {
        return ready.map(|()| print(format_args!("Started {node}\n")));
    }
    // The port or the certificate may have changed.
    ready.and(context::write_own(&cluster).and_then(|_| context::add(&cluster)))?;
    print(format_args!("Started the cluster {name}\n"));
    print_usage(global, &cluster);
    Ok(())
}

pub fn stop(name: &str) -> anyhow::Result<()> {
    stop_and_lock(&Cluster::open(name)?.dir)?;
    print(format_args!("Stopped the cluster {name}\n"));
    Ok(())
}

/// It does not read `cluster.json`, which may be damaged.
fn stop_and_lock(dir: &Path) -> anyhow::Result<File> {
    let handle = File::open(dir)?;
    let socket = format!("/proc/self/fd/{}/control.sock", handle.as_raw_fd());
    // The lock shows whether the supervisor has ended.
    let stop = || {
        let _ = UnixStream::connect(&socket).map(|stream| control::send(stream, &Request::Stop));
        handle.try_lock().map_err(|_| std::io::ErrorKind::ResourceBusy.into())
    };
    state::remove_when_unused(stop)
        .context("the process `skiff cluster internal supervise` does not stop: kill it")?;
    supervisor::remove_cgroups(dir)?;
    Ok(handle)
}

pub fn delete(name: &str) -> anyhow::Result<()> {
    match remove(name)? {
        true => print(format_args!("Deleted the cluster {name}\n")),
        false => tell(format_args!("The cluster {name} does not exist\n")),
    }
    Ok(())
}

/// Returns false if the cluster does not exist.
fn remove(name: &str) -> anyhow::Result<bool> {
    let dir = state::directory(name)?;
    if !dir.exists() {
        return Ok(false);
    }
    let _lock = stop_and_lock(&dir)?;
    if let Ok(cluster) = Cluster::open(name)
        && let Err(error) = context::remove(&cluster)
        && !cluster.spec.is_temporary
    {
        tell(format_args!("warning: {error:#}\n"));
    }
    if state::remove_tree(&dir).and_then(|()| state::collect_layers(&dir)).is_err() {
        // Some files belong to subordinate IDs.
        let mut command = Command::new("/proc/self/exe");
        // A large tree takes long, so there is no timeout.
        let output = command.args(["cluster", "internal", "remove", name]).output()?;
        let failure = || anyhow::anyhow!("{}", String::from_utf8_lossy(&output.stderr).trim());
        output
            .status
            .success()
            .then_some(())
            .ok_or_else(failure)
            .context("if your subordinate IDs have changed, only root can remove the cluster")?;
        tell(format_args!("{}", String::from_utf8_lossy(&output.stderr)));
    }
    Ok(true)
}

pub fn list() -> anyhow::Result<()> {
    let row = |name: String| {
        let Ok(cluster) = Cluster::open(&name) else { return vec![name, "Damaged".into()] };
        let (status, total) = (cluster.request(&Request::Status), cluster.nodes().len());
        let running = status.iter().flatten().filter_map(|node| node.skiff_pid()).count();
        let state = match status {
            Err(_) if cluster.is_running() => "Unknown",
            Err(_) => "Stopped",
            Ok(nodes) if nodes.iter().all(|node| node.state() == "Running") => "Running",
            Ok(_) => "Degraded",
        };
        let ports = cluster.spec.options.ports.iter().map(|p| format!("{}:{}", p.host, p.node));
        let ports = Vec::from_iter(ports).join(",");
        vec![name, state.into(), format!("{running}/{total}"), cluster.spec.api_url(), ports]
    };
    let rows: Vec<_> = state::entries(&state::base()?).into_iter().map(row).collect();
    let header = ["NAME", "STATUS", "NODES", "API", "PORTS"];
    print(format_args!("{}", skiff_cli::table::layout(&header, &rows, true)));
    Ok(())
}
