//! The commands for single nodes, and the wait for nodes to be Ready.

use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::{Duration, Instant};
use std::{env, fs};

use anyhow::{Context, anyhow, bail, ensure};
use nix::sched::{CloneFlags, setns};
use nix::sys::signal::Signal;
use serde_json::Value;
use skiff_admin::confirm::confirm_warning;
use skiff_admin::registries::{DIAL_SOCKET_VARIABLE, IMAGE_CACHE_VARIABLE, LAYER_STORE_VARIABLE};
use skiff_cli::manifest::text;
use skiff_cli::out::{print, tell};
use skiff_client::{Api, Target};
use skiff_proto::phrases::kubelet::NotReady;
use skiff_proto::resource;
use tokio::signal::unix::{SignalKind, signal};

use super::args::Boot;
use super::control::{Launch, MachineStatus, Request};
use super::spec::{CLUSTER_MOUNT, HOST_ADDRESS_VARIABLE, LAYER_STORE_LINK, NodeId, in_node};
use super::state::{Cluster, create_private};
use super::{binary, context, namespaces, node_data, requirements};

pub const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The kubelet reports such a failure only after several attempts, so it rarely ends by itself.
const RUNTIME_FAILURE_TIMEOUT: Duration = Duration::from_secs(10);
/// From SIGTERM to SIGKILL.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
/// Variables that name things which a node does not have.
const HOST_VARIABLES: [&str; 7] = [
    "INVOCATION_ID",
    "KUBECONFIG",
    "XDG_RUNTIME_DIR",
    "DBUS_SESSION_BUS_ADDRESS",
    "TMPDIR",
    "WATCHDOG_USEC",
    "SUDO_UID",
];

/// Resolves symlinks first, because an absolute one would lead elsewhere in a node.
fn host_path(path: &Path) -> std::io::Result<PathBuf> {
    let path = path.canonicalize()?;
    // The node group command of a lab runs on a server.
    let is_on_node = Path::new(CLUSTER_MOUNT).join("cluster.json").exists();
    Ok(if is_on_node { path } else { in_node(&path) })
}

/// This process's environment, as a node needs it. Later entries replace earlier ones.
fn environment(cluster: &Cluster) -> anyhow::Result<Vec<(OsString, OsString)>> {
    let mut all: Vec<_> = env::vars_os().collect();
    all.retain(|(name, _)| HOST_VARIABLES.iter().all(|own| name != own));
    let mut set = |name: &str, value: OsString| all.push((name.into(), value));
    let translate = |list: OsString| {
        env::join_paths(env::split_paths(&list).map(|path| host_path(&path).unwrap_or(path)))
    };
    for name in ["SSL_CERT_FILE", "SSL_CERT_DIR", "SKIFF_CONFIG_FILE"] {
        if let Some(list) = env::var_os(name) {
            set(name, translate(list)?);
        }
    }
    let mut path = OsString::from("/run/bin:");
    path.push(translate(requirements::search_path())?);
    set("PATH", path);
    set(DIAL_SOCKET_VARIABLE, format!("{CLUSTER_MOUNT}/dial.sock").into());
    let options = &cluster.spec.options;
    set(HOST_ADDRESS_VARIABLE, options.ipv4(options.bridge_byte()).to_string().into());
    if let Some(dir) = &cluster.spec.image_cache {
        let created = create_private(dir).and_then(|dir| host_path(&dir));
        let fix =
            || format!("set XDG_CACHE_HOME, or pass --no-image-cache: create {}", dir.display());
        set(IMAGE_CACHE_VARIABLE, created.with_context(fix)?.into());
        set(LAYER_STORE_VARIABLE, LAYER_STORE_LINK.into());
    }
    Ok(all)
}

pub fn launch(cluster: &Cluster, nodes: &[NodeId], boot: &Boot) -> anyhow::Result<()> {
    let file = boot.node_binary.as_deref().unwrap_or("/proc/self/exe".as_ref());
    let program =
        binary::install(cluster, file).with_context(|| format!("copy {}", file.display()))?;
    let launch = Launch { program, env: environment(cluster)? };
    cluster.request(&Request::Start { nodes: nodes.to_vec(), launch }).map(drop)
}

fn machine(cluster: &Cluster, node: NodeId) -> anyhow::Result<MachineStatus> {
    cluster.require(node)?;
    let found = cluster.request(&Request::Status)?.into_iter().find(|status| status.id == node);
    let off = || {
        let heal = skiff_command::local_cluster(&cluster.name, "heal").arg(node);
        format!("{node} is off: run `{heal}`")
    };
    found.and_then(|status| status.machine).with_context(off)
}

/// The last error in a node's log, or else its last line.
fn last_words(cluster: &Cluster, node: NodeId) -> String {
    let log = fs::read(cluster.node_dir(node).join("log")).unwrap_or_default();
    let log = String::from_utf8_lossy(&log);
    let error = log.lines().rev().take(10).find_map(skiff_proto::phrases::released::exit_error);
    error.or(log.lines().last()).unwrap_or_default().to_owned()
}

pub struct Waiter {
    started: Instant,
    reported: Instant,
    timeout: Duration,
}

impl Waiter {
    pub fn new(boot: &Boot) -> Self {
        Self::within(boot.timeout.positive().unwrap_or_default())
    }

    pub fn within(timeout: Duration) -> Self {
        Self { started: Instant::now(), reported: Instant::now(), timeout }
    }

    pub fn waits(&self) -> bool {
        !self.timeout.is_zero()
    }

    pub async fn pause(&mut self, what: impl Fn() -> String) -> anyhow::Result<()> {
        let (elapsed, timeout) = (self.started.elapsed(), self.timeout);
        ensure!(elapsed < timeout, "timed out after {timeout:?} waiting for {}", what());
        if self.reported.elapsed() >= PROGRESS_INTERVAL {
            tell(format_args!("Waiting for {}\n", what()));
            self.reported = Instant::now();
        }
        tokio::time::sleep((elapsed / 50).max(Duration::from_millis(10))).await;
        Ok(())
    }

    /// Waits for all components of a node. Returns its boot ID.
    pub async fn started(&mut self, cluster: &Cluster, node: NodeId) -> anyhow::Result<String> {
        loop {
            let log = || last_words(cluster, node);
            match machine(cluster, node)? {
                MachineStatus { skiff_pid: None, will_restart: false, .. } => {
                    bail!("{node} failed: {}", log())
                }
                MachineStatus { has_started: true, boot_id, .. } => return Ok(boot_id),
                _ => {
                    let paused = self.pause(|| format!("{node} to start")).await;
                    paused.map_err(|error| anyhow!("{error}; its log ends with: {}", log()))?;
                }
            }
        }
    }

    /// Waits until pods can be created and scheduled on these nodes.
    pub async fn ready(&mut self, cluster: &Cluster, nodes: &[NodeId]) -> anyhow::Result<()> {
        let Some(first) = nodes.first().filter(|_| self.waits()) else { return Ok(()) };
        self.started(cluster, *first).await?;
        let api = context::api(cluster)?;
        let get = async |target: Target| -> anyhow::Result<Value> {
            Ok(tokio::time::timeout(REQUEST_TIMEOUT, api.get(&target)).await??.parse()?)
        };
        let mut without_network = Vec::new();
        for node in nodes {
            let mut failing_since = None;
            loop {
                let (boot_id, name) = (self.started(cluster, *node).await?, node.to_string());
                let object = get(Target::one(&resource::NODES, "", &name)).await;
                let Err(error) = object.and_then(|object| check_ready(&object, &boot_id)) else {
                    break;
                };
                let reason = error.downcast_ref::<NodeNotReady>().map(|node| node.reason);
                // The user installs the plugin through the API, so no node can be Ready before that.
                if reason == Some(NotReady::NoCniConfig)
                    && cluster.spec.options.has_arg("--cni-conf-dir")
                {
                    break without_network.push(name);
                }
                let is_failing = reason == Some(NotReady::CannotStartContainers);
                failing_since = is_failing.then(|| failing_since.unwrap_or_else(Instant::now));
                ensure!(
                    failing_since.is_none_or(|since| since.elapsed() < RUNTIME_FAILURE_TIMEOUT),
                    "{node}: {error}"
                );
                self.pause(|| format!("{node}: {error}")).await?;
            }
        }
        if !without_network.is_empty() {
            tell(format_args!(
                "warning: install a CNI plugin to make these nodes Ready: {}\n",
                without_network.join(", ")
            ));
        }
        while get(Target::one(&resource::SERVICE_ACCOUNTS, "default", "default")).await.is_err() {
            self.pause(|| "the default service account".into()).await?;
        }
        Ok(())
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{message}")]
struct NodeNotReady {
    reason: NotReady,
    message: String,
}

/// After a restart, a Node still has the status from before it.
fn check_ready(node: &Value, boot_id: &str) -> anyhow::Result<()> {
    ensure!(node["status"]["nodeInfo"]["bootID"] == boot_id, "it has not reported its status");
    let mut conditions = node["status"]["conditions"].as_array().into_iter().flatten();
    let ready = conditions.find(|found| found["type"] == "Ready").unwrap_or(&Value::Null);
    if ready["status"] != "True" {
        let message = text(ready, &["message"]);
        bail!(NodeNotReady { reason: NotReady::parse(message), message: message.to_owned() });
    }
    for taint in node["spec"]["taints"].as_array().into_iter().flatten() {
        let key = text(taint, &["key"]).strip_prefix("node.kubernetes.io/").unwrap_or_default();
        ensure!(!matches!(key, "not-ready" | "unreachable"), "it has the {key} taint");
    }
    Ok(())
}

pub fn shell(cluster: &Cluster, node: NodeId, words: &[OsString]) -> anyhow::Result<i32> {
    join_user_namespace(cluster, node)?;
    run(cluster, node, words, &[])
}

/// All nodes of a cluster share it. The process must have one thread.
pub fn join_user_namespace(cluster: &Cluster, node: NodeId) -> anyhow::Result<()> {
    let pid = machine(cluster, node)?.init_pid;
    if !nix::unistd::geteuid().is_root() {
        setns(namespaces::open(pid, "user")?, CloneFlags::CLONE_NEWUSER)?;
    }
    Ok(())
}

/// Runs a command, or the user's shell, after [`join_user_namespace`].
pub fn run(
    cluster: &Cluster,
    node: NodeId,
    words: &[OsString],
    variables: &[(&str, String)],
) -> anyhow::Result<i32> {
    let pid = machine(cluster, node)?.init_pid;
    // On NixOS, the user's shell is behind a link in /run.
    let shell = env::var_os("SHELL").map(PathBuf::from);
    let shell =
        shell.and_then(|shell| Some(host_path(shell.parent()?).ok()?.join(shell.file_name()?)));
    let program = words.first().cloned().or(shell.map(Into::into)).unwrap_or("/bin/sh".into());
    let mut command = Command::new(&program);
    command.args(words.iter().skip(1)).env_clear().envs(environment(cluster)?);
    command.envs(variables.iter().cloned());
    let for_agents = format!("{CLUSTER_MOUNT}/{}", context::FOR_AGENTS);
    command.env(
        "KUBECONFIG",
        if node.is_server() { skiff_cluster::directories::KUBECONFIG } else { &for_agents },
    );
    let dir = in_node(&env::current_dir().unwrap_or_default());
    // Ctrl-C is for the command.
    let _interrupts = signal(SignalKind::interrupt())?;
    let child = namespaces::spawn_in(pid, &dir, &mut command);
    Ok(exit_code(child.with_context(|| format!("run {} on {node}", program.display()))?.wait()?))
}

/// As in a shell.
pub fn exit_code(status: ExitStatus) -> i32 {
    status.code().unwrap_or(128 + status.signal().unwrap_or(0))
}

pub async fn kill(cluster: &Cluster, node: NodeId, signal: Option<Signal>) -> anyhow::Result<()> {
    let send = |signal: Option<Signal>| {
        cluster.request(&Request::Kill { node, signal: signal.map(|signal| signal as i32) })
    };
    send(signal)?;
    let (started, ends) =
        (Instant::now(), matches!(signal, Some(Signal::SIGTERM | Signal::SIGKILL)));
    while ends && machine(cluster, node)?.skiff_pid.is_some() {
        if started.elapsed() > STOP_TIMEOUT {
            // It may have just exited.
            let _ = send(Some(Signal::SIGKILL));
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    match signal {
        Some(signal) => print(format_args!("Sent {signal} to skiff on {node}\n")),
        None => print(format_args!("Powered off {node}\n")),
    }
    Ok(())
}

pub async fn heal(
    cluster: &Cluster,
    node: Option<NodeId>,
    boot: Option<&Boot>,
) -> anyhow::Result<()> {
    let nodes = node.map_or_else(|| cluster.nodes(), |node| vec![node]);
    cluster.request(&Request::Reconnect(nodes.clone()))?;
    if let Some(boot) = boot {
        launch(cluster, &nodes, boot)?;
        Waiter::new(boot).ready(cluster, &nodes).await?;
    }
    print(format_args!("Healed {}\n", node.map_or("all nodes".into(), |node| node.to_string())));
    Ok(())
}

pub async fn delete(cluster: &Cluster, node: NodeId, yes: bool) -> anyhow::Result<()> {
    if !node.is_server() {
        let warnings = node_data::warnings(cluster, node).await;
        warnings.iter().for_each(|warning| tell(format_args!("warning: {warning}\n")));
        ensure!(warnings.is_empty() || yes || confirm_warning(), "{node} was not deleted");
    }
    cluster.request(&Request::Remove(node))?;
    let (api, name) = (context::api(cluster)?, node.to_string());
    let (target, options) = (Target::one(&resource::NODES, "", &name), Default::default());
    let deleted = tokio::time::timeout(REQUEST_TIMEOUT, api.delete(&target, &options)).await;
    if !deleted.is_ok_and(|result| result.err().is_none_or(|status| status.code == 404)) {
        let kubeconfig = cluster.dir.join("kubeconfig");
        let delete = skiff_command::host("delete node").arg(node);
        let delete = delete.flag("--kubeconfig", kubeconfig.display());
        tell(format_args!("warning: the Node object remains: run `{delete}`\n"));
    }
    print(format_args!("Deleted {node}\n"));
    Ok(())
}
