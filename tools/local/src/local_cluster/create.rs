//! The commands that make new clusters: `create`, `clone` and `run`.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::process::Child;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, anyhow, bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, geteuid};
use skiff_cli::Global;
use skiff_cli::out::{print, tell};
use tokio::process::Command;
use tokio::signal::unix::{self, SignalKind};

use super::args::Boot;
use super::config::Config;
use super::lifecycle::{self, CREATOR_LOCK, warn};
use super::nodes::{self, Waiter};
use super::port::Port;
use super::requirements::Problem;
use super::spec::{NodeId, REGISTRY_PORT, Spec};
use super::state::{self, Cluster};
use super::{clone, context, pods, supervisor};

const KEPT_LOGS: usize = 10;
const WHY_TIMEOUT: Duration = Duration::from_secs(60);

/// What a new cluster starts from.
pub enum Origin {
    Empty(Box<Config>),
    Clone(Box<Cluster>, Vec<Port>),
}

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
/// If this process is killed, the supervisor deletes it. If both are, the next command does.
struct NewCluster {
    cluster: Cluster,
    supervisor: Option<Child>,
    warnings: Vec<Problem>,
    interrupts: Interrupts,
    _lock: File,
}

impl Drop for NewCluster {
    fn drop(&mut self) {
        if self.cluster.spec.is_temporary
            && let Err(error) = lifecycle::remove(&self.cluster.name)
        {
            tell(format_args!("warning: {error:#}\n"));
        }
    }
}

impl Origin {
    fn spec(&self) -> anyhow::Result<Spec> {
        let Config { shape, api_port, ignored, .. } = match self {
            Self::Clone(source, ports) => {
                return clone::check_source(source).map(|()| source.spec.for_clone(ports));
            }
            Self::Empty(config) => &**config,
        };
        ignored.iter().for_each(|setting| tell(format_args!("warning: ignored {setting}\n")));
        let mut options = shape.options.clone();
        options.network = Some(options.network());
        ensure!(options.host_link.is_none() || geteuid().is_root(), "--host-link requires root");
        if let Some(flag) = options.reserved_arg() {
            bail!("the nodes of a local cluster cannot use {flag}: remove it");
        }
        // A stopped cluster keeps its registry's port.
        let others =
            state::entries(&state::base()?).into_iter().flat_map(|name| Cluster::open(&name));
        let is_taken =
            others.flat_map(|other| other.spec.registry_ports).any(|port| port == REGISTRY_PORT);
        Ok(Spec {
            registry_ports: Vec::from_iter(options.registry.filter(|port| *port == 0 && is_taken)),
            servers: shape.servers.unwrap_or(1),
            image_cache: (!options.no_image_cache).then_some(state::image_cache()?),
            registries_file: state::xdg("XDG_CONFIG_HOME", ".config")?.join("registries.yaml"),
            options,
            api_port: *api_port,
            kubeconfig: None,
            is_temporary: true,
        })
    }
}

impl NewCluster {
    async fn new(
        name: &str,
        origin: &Origin,
        boot: &Boot,
        kubeconfig: Option<PathBuf>,
    ) -> anyhow::Result<Self> {
        let mut interrupts = Interrupts::new()?;
        ensure!(Waiter::new(boot).waits(), "--timeout must be greater than zero");
        let spec = Spec { kubeconfig, ..origin.spec()? };
        let warnings = lifecycle::check(&state::directory(name)?)?;
        lifecycle::remove_abandoned();
        let (later, cluster) = (Interrupts::new()?, Cluster::create(name, spec)?);
        let lock = File::create(cluster.dir.join(CREATOR_LOCK))
            .and_then(|lock| lock.lock().map(|()| lock));
        let _lock = lock.inspect_err(|_| _ = state::remove_tree(&cluster.dir))?;
        let mut new = Self { cluster, supervisor: None, warnings, interrupts: later, _lock };
        let result = tokio::select! {
            biased;
            _ = interrupts.next() => bail!("interrupted"),
            result = new.boot(origin, boot) => result,
        };
        match result.map_err(|error| (error, new.keep_logs())) {
            Ok(()) => Ok(new),
            Err((error, Ok(Some(log)))) => {
                Err(anyhow!("{error:#}\nThe nodes' logs are in {}", log.display()))
            }
            Err((error, _)) => Err(error),
        }
    }

    async fn temporary(origin: &Origin, boot: &Boot) -> anyhow::Result<Self> {
        Self::new(&format!("run-{}", skiff_kit::tls::random_text(8)?), origin, boot, None).await
    }

    async fn boot(&mut self, origin: &Origin, boot: &Boot) -> anyhow::Result<()> {
        self.cluster.save()?;
        match origin {
            Origin::Empty(config) => self.boot_empty(config, boot).await?,
            Origin::Clone(source, _) => self.boot_clone(source, boot).await?,
        }
        lifecycle::announce_registry(&self.cluster).await
    }

    async fn boot_empty(&mut self, config: &Config, boot: &Boot) -> anyhow::Result<()> {
        let cluster = &mut self.cluster;
        let servers = (1..=cluster.spec.servers).map(NodeId::Server);
        let all: Vec<_> =
            servers.chain((1..=config.shape.agents.unwrap_or(0)).map(NodeId::Agent)).collect();
        all.iter().try_for_each(|node| fs::create_dir_all(cluster.node_dir(*node)))?;
        self.supervisor = Some(supervisor::spawn(cluster, &mut self.warnings)?);
        let port = config.api_port;
        ensure!(
            port == 0 || port == cluster.spec.api_port,
            "cannot listen on the API's port {port}"
        );

        let mut waiter = Waiter::new(boot);
        nodes::launch(cluster, &all[..1], boot)?;
        waiter.started(cluster, NodeId::FIRST).await?;
        let mut command = Command::new("/proc/self/exe");
        command.args(["token", "create", "--role=server", "--ttl=0", "--kubeconfig"]);
        let token = command.arg(context::write_own(cluster)?).arg0("skiff").output().await?;
        ensure!(token.status.success(), "{}", String::from_utf8_lossy(&token.stderr));
        skiff_kit::pki::write_private(&cluster.dir.join("token"), &token.stdout)?;
        nodes::launch(cluster, &all[1..], boot)?;
        waiter.ready(cluster, &all).await
    }

    async fn boot_clone(&mut self, source: &Cluster, boot: &Boot) -> anyhow::Result<()> {
        let cluster = &mut self.cluster;
        let ready =
            clone::copy(source, cluster).await.with_context(|| format!("copy {}", source.name))?;
        self.supervisor = Some(supervisor::spawn(cluster, &mut self.warnings)?);
        let (mut waiter, booted, all) = (Waiter::new(boot), SystemTime::now(), cluster.nodes());
        nodes::launch(cluster, &all, boot)?;
        waiter.started(cluster, NodeId::FIRST).await?;
        context::write_own(cluster)?;
        // After a crash of the source, the clone's own objects are the best record.
        let ready = if ready.is_some() { ready } else { pods::ready(cluster).await };
        waiter.ready(cluster, &all).await?;
        pods::wait(cluster, &mut waiter, booted, ready.unwrap_or_default()).await?;
        self.warnings.extend(lifecycle::moved_registry(source.spec.registry_port(), cluster));
        self.warnings.extend(clone::shared_files(cluster).await?);
        Ok(())
    }

    /// Copies the logs out of a cluster that is about to be deleted. `None` if no node has started.
    fn keep_logs(&self) -> anyhow::Result<Option<PathBuf>> {
        let cluster = &self.cluster;
        let of_node = |node| {
            ["log", "data/containerd/containerd.log"].map(|file| cluster.node_dir(node).join(file))
        };
        let logs = Vec::from_iter(cluster.nodes().into_iter().flat_map(of_node));
        if !logs.first().is_some_and(|log| log.exists()) {
            return Ok(None);
        }
        let dir = state::create_private(&state::base()?.with_file_name("logs"))?;
        let mut older = Vec::from_iter(state::entries(&dir).into_iter().map(|name| dir.join(name)));
        older.sort_by_cached_key(|log| log.metadata().and_then(|file| file.modified()).ok());
        older.iter().rev().skip(KEPT_LOGS - 1).try_for_each(|log| skiff_host::file::remove(log))?;
        let path = dir.join(format!("{}.log", cluster.name));
        let mut kept = File::create(&path)?;
        for log in [cluster.dir.join("log")].into_iter().chain(logs) {
            if let Ok(mut file) = File::open(&log) {
                writeln!(kept, "==> {} <==", log.strip_prefix(&cluster.dir)?.display())?;
                std::io::copy(&mut file, &mut kept)?;
            }
        }
        Ok(Some(path))
    }

    /// The supervisor may have changed the ports since the start.
    fn keep(&mut self, origin: &Origin) -> anyhow::Result<()> {
        // The copy has not been synced, and its store assumes that its files are on disk.
        if matches!(origin, Origin::Clone(..)) {
            skiff_archive::sync(&self.cluster.dir)?;
        }
        let mut cluster = Cluster::at(self.cluster.dir.clone())?;
        cluster.spec.is_temporary = false;
        cluster.save()?;
        self.cluster = cluster;
        Ok(())
    }
}

pub async fn create(
    global: &Global,
    name: &str,
    origin: &Origin,
    boot: &Boot,
    kubeconfig: Option<PathBuf>,
) -> anyhow::Result<()> {
    let started = Instant::now();
    let mut new = NewCluster::new(name, origin, boot, kubeconfig).await?;
    let fix = "choose another file with --kubeconfig, or pass --no-context";
    context::add(&new.cluster).map_err(|error| anyhow!("{error:#}; {fix}"))?;
    new.keep(origin)?;
    warn(&new.warnings);
    print(format_args!("Created the cluster {name} in {:.1} s\n", started.elapsed().as_secs_f32()));
    lifecycle::print_usage(global, &new.cluster);
    Ok(())
}

pub async fn run(
    origin: &Origin,
    boot: &Boot,
    keep_on_failure: bool,
    command: &[OsString],
) -> anyhow::Result<i32> {
    let (program, arguments) = command.split_first().context("no command")?;
    let mut new = NewCluster::temporary(origin, boot).await?;
    warn(&new.warnings);
    let (name, kubeconfig) = (new.cluster.name.clone(), new.cluster.dir.join("kubeconfig"));
    let mut command = Command::new(program);
    // SAFETY: one system call without pointers.
    unsafe { command.pre_exec(|| Ok(nix::sys::prctl::set_pdeathsig(Signal::SIGTERM)?)) };
    let registry = new.cluster.spec.registry_port();
    command.envs(registry.map(|port| ("SKIFF_REGISTRY", format!("localhost:{port}"))));
    let child = command.args(arguments).env("KUBECONFIG", &kubeconfig).spawn();
    let mut child = child.with_context(|| format!("run {}", program.display()))?;
    let mut is_interrupted = false;
    let code = loop {
        let signal = tokio::select! {
            biased;
            signal = new.interrupts.next() => signal,
            status = child.wait() => break nodes::exit_code(status?),
        };
        is_interrupted = true;
        // A terminal has sent Ctrl-C to the command too.
        let has_it = signal == Signal::SIGINT && File::open("/dev/tty").is_ok();
        if let Some(pid) = child.id().filter(|_| !has_it) {
            kill(Pid::from_raw(pid.cast_signed()), signal)?;
        }
    };
    if code == 0 || is_interrupted {
        return Ok(code);
    }
    if keep_on_failure {
        new.keep(origin)?;
        tell(format_args!(
            "The command exited with {code}, so the cluster {name} keeps running.\nTo use it: export \
             KUBECONFIG={}\nTo delete it: {}\n",
            skiff_command::quote(&kubeconfig.to_string_lossy()),
            skiff_command::cluster("delete").arg(&name)
        ));
        return Ok(code);
    }
    tell(format_args!(
        "The command exited with {code}. Before the cluster is deleted, `skiff why -A` says:\n"
    ));
    let mut why = Command::new("/proc/self/exe");
    why.arg0("skiff").args(["why", "-A"]).env("KUBECONFIG", &kubeconfig);
    tokio::select! {
        _ = tokio::time::timeout(WHY_TIMEOUT, why.stdout(std::io::stderr()).kill_on_drop(true).status()) => {}
        _ = new.interrupts.next() => {}
    }
    Ok(code)
}

/// Finds this host's problems, by creating a cluster if that can work.
pub async fn probe() -> anyhow::Result<Vec<Problem>> {
    let mut problems = lifecycle::problems(&state::base()?);
    if problems.iter().any(|problem| problem.is_fatal) {
        return Ok(problems);
    }
    let mut config = Config::default();
    config.shape.options.no_image_cache = true;
    let boot =
        Boot { timeout: "3m".parse().map_err(|error| anyhow!("{error}"))?, node_binary: None };
    match NewCluster::temporary(&Origin::Empty(config.into()), &boot).await {
        Ok(mut new) => problems = std::mem::take(&mut new.warnings),
        Err(error) => problems.push(Problem::fatal("a test cluster", format!("{error:#}"))),
    }
    Ok(problems)
}
