//! The commands that start, stop and delete whole clusters.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, anyhow, ensure};
use serde_json::json;
use skiff_cli::Global;
use skiff_cli::out::{print, tell};
use skiff_client::{Api, Patch, Target, WriteOptions};
use skiff_proto::resource;

use super::args::Boot;
use super::control::{self, BeingCloned, NodeStatus, Request};
use super::nodes::{self, PROGRESS_INTERVAL, Waiter};
use super::requirements::{self, Problem};
use super::spec::NodeId;
use super::state::{self, Cluster};
use super::{context, listing, pods, subordinate, supervisor};

/// The command that creates a cluster holds this lock until it ends.
pub const CREATOR_LOCK: &str = "creator.lock";
/// For the pods to be Ready again after `start`, which succeeds even if they are not.
const PODS_TIMEOUT: Duration = Duration::from_secs(30);

pub fn problems(dir: &Path) -> Vec<Problem> {
    requirements::check(dir).into_iter().chain(subordinate::problem()).collect()
}

/// Returns the warnings.
pub fn check(dir: &Path) -> anyhow::Result<Vec<Problem>> {
    let problems = problems(dir);
    match problems.iter().find(|problem| problem.is_fatal) {
        Some(problem) => Err(anyhow!("{problem}")),
        None => Ok(problems),
    }
}

pub fn warn(problems: &[Problem]) {
    problems.iter().for_each(|problem| tell(format_args!("warning: {problem}\n")));
}

pub fn print_usage(global: &Global, cluster: &Cluster) {
    cluster
        .spec
        .options
        .ports
        .iter()
        .filter(|port| port.is_chosen)
        .for_each(listing::print_published);
    if let Some(port) = cluster.spec.registry_port() {
        print(format_args!("Push images to localhost:{port}\n"));
    }
    let is_current = Cluster::current(global).is_some_and(|current| current.name == cluster.name);
    if is_current && let Ok(target) = skiff_cli::printed::target(global) {
        let context = context::name(cluster);
        print(format_args!("The current context is {context}. Try: {}\n", target.admin("demo")));
    } else {
        let path = skiff_command::quote(&cluster.dir.join("kubeconfig").to_string_lossy());
        print(format_args!("To use it: export KUBECONFIG={path}\n"));
    }
}

/// A push to the old port would reach another registry, and pods would keep their old images.
pub fn moved_registry(old: Option<u16>, cluster: &Cluster) -> Option<Problem> {
    let (old, new) = old.zip(cluster.spec.registry_port()).filter(|(old, new)| old != new)?;
    let what = format!("a push to localhost:{old} does not reach this cluster's registry");
    let fix =
        format!("push to localhost:{new}, from which pods also get the images of localhost:{old}");
    Some(Problem::warning(what, fix))
}

/// Writes the ConfigMap of KEP-1755, in which tools such as Tilt look for a registry.
pub async fn announce_registry(cluster: &Cluster) -> anyhow::Result<()> {
    let Some(port) = cluster.spec.registry_port() else { return Ok(()) };
    let (namespace, name) = ("kube-public", "local-registry-hosting");
    let json = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name},
        "data": {"localRegistryHosting.v1": format!("host: \"localhost:{port}\"\n")}});
    let patch = Patch::Apply { json: json.to_string().into(), force: true };
    let options = WriteOptions { field_manager: "skiff-cluster".into(), ..WriteOptions::default() };
    let target = Target::one(&resource::CONFIG_MAPS, namespace, name);
    let written = context::api(cluster)?.patch(&target, patch, &options).await;
    written.map(drop).with_context(|| format!("write the ConfigMap {namespace}/{name}"))
}

pub async fn start(
    global: &Global,
    name: &str,
    node: Option<NodeId>,
    boot: &Boot,
) -> anyhow::Result<()> {
    let (mut cluster, mut booted) = (Cluster::open(name)?, None);
    if node.is_none() && !cluster.is_running() {
        ensure!(!cluster.spec.is_temporary, "the cluster {name} is incomplete, so delete it");
        let mut warnings = check(&cluster.dir)?;
        let registry = cluster.spec.registry_port();
        supervisor::spawn(&mut cluster, &mut warnings)?;
        warnings.extend(moved_registry(registry, &cluster));
        warn(&warnings);
        booted = Some((SystemTime::now(), pods::recorded(&cluster).unwrap_or_default()));
        pods::record(&cluster, None)?;
    }
    let (nodes, mut waiter) =
        (node.map_or_else(|| cluster.nodes(), |node| vec![node]), Waiter::new(boot));
    nodes::launch(&cluster, &nodes, boot)?;
    let ready = waiter.ready(&cluster, &nodes).await;
    if let Some(node) = node {
        return ready.map(|()| print(format_args!("Started {node}\n")));
    }
    // The port or the certificate may have changed.
    ready.and(context::write_own(&cluster).and_then(|_| context::add(&cluster)))?;
    if waiter.waits() {
        announce_registry(&cluster).await?;
        let mut waiter = Waiter::within(PODS_TIMEOUT);
        if let Some((booted, ready)) = booted
            && let Err(error) = pods::wait(&cluster, &mut waiter, booted, ready).await
        {
            tell(format_args!("warning: {error}\n"));
        }
    }
    print(format_args!("Started the cluster {name}\n"));
    print_usage(global, &cluster);
    Ok(())
}

pub async fn stop(name: &str, timeout: Duration) -> anyhow::Result<()> {
    let cluster = Cluster::open(name)?;
    if cluster.is_running() {
        let ready = pods::ready(&cluster).await;
        end_pods(&cluster, timeout).await;
        // A full disk must not prevent a stop.
        let _ = pods::record(&cluster, ready.as_ref());
    }
    stop_and_lock(&cluster.dir)?;
    print(format_args!("Stopped the cluster {name}\n"));
    Ok(())
}

/// The supervisor powers the nodes off afterwards, even if this command is interrupted.
async fn end_pods(cluster: &Cluster, timeout: Duration) {
    let having = |nodes: &[NodeStatus], states: &[&str]| {
        let nodes = nodes.iter().filter(|node| states.contains(&node.state()));
        Vec::from_iter(nodes.map(|node| node.id.to_string())).join(", ")
    };
    let (started, mut waiting) = loop {
        match cluster.request(&Request::Shutdown(timeout)) {
            Err(error) if error.is::<BeingCloned>() => {
                tokio::time::sleep(Duration::from_millis(200)).await
            }
            Err(error) => {
                return tell(format_args!("warning: the pods get no time to end: {error:#}\n"));
            }
            Ok(nodes) => {
                let exited = having(&nodes, &["Exited", "Restarting"]);
                if !exited.is_empty() {
                    tell(format_args!(
                        "warning: skiff is not running on {exited}, so the pods there are killed\n"
                    ));
                }
                break (Instant::now(), having(&nodes, &["Stopping"]));
            }
        }
    };
    let mut reported = started;
    while let Ok(nodes) = cluster.request(&Request::Status) {
        waiting = having(&nodes, &["Stopping"]);
        if reported.elapsed() >= PROGRESS_INTERVAL {
            tell(format_args!(
                "Waiting for the pods on {waiting} to end. `--timeout 0s` does not wait\n"
            ));
            reported = Instant::now();
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    if !timeout.is_zero() && started.elapsed() >= timeout {
        tell(format_args!(
            "warning: pods on {waiting} did not end within {timeout:?}, and were killed\n"
        ));
    }
}

/// Deletes the temporary clusters whose command and supervisor were both killed, as by a CI system.
pub fn remove_abandoned() {
    let names = state::base().map(|base| state::entries(&base)).unwrap_or_default();
    for cluster in
        names.iter().flat_map(|name| Cluster::open(name)).filter(|it| it.spec.is_temporary)
    {
        let lock = File::create(cluster.dir.join(CREATOR_LOCK));
        if lock.as_ref().is_ok_and(|lock| lock.try_lock().is_ok())
            && !cluster.is_running()
            // Its command may have completed meanwhile.
            && Cluster::open(&cluster.name).is_ok_and(|now| now.spec.is_temporary)
        {
            match remove(&cluster.name) {
                Ok(_) => tell(format_args!(
                    "Deleted the cluster {}, which a killed command left behind\n",
                    cluster.name
                )),
                Err(error) => tell(format_args!("warning: {error:#}\n")),
            }
        }
    }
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
        .context("the cluster is being cloned, or the process `skiff cluster internal supervise` hangs: kill it")?;
    supervisor::remove_cgroups(dir)?;
    Ok(handle)
}

pub fn delete(name: &str) -> anyhow::Result<()> {
    match remove(name)? {
        true => print(format_args!("Deleted the cluster {name}\n")),
        false => {
            tell(format_args!("The cluster {name} does not exist{}\n", state::context_hint(name)))
        }
    }
    Ok(())
}

/// Returns false if the cluster does not exist.
pub fn remove(name: &str) -> anyhow::Result<bool> {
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
