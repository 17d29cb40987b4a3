//! `skiff cleanup`: takes off this host what a stopped server has left on purpose, so that
//! containers outlive it: containers, their containerd, rules, links, mounts, namespaces.

mod files;

use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use futures_util::future::join_all;
use skiff_kubelet::ports::{ContainerState, Phase, Runtime};
use skiff_kubelet::runtime::supervisor::{self, Supervisor, SupervisorError};

use crate::claims::{self, Claims, WrongDataDir};
use crate::config::{ServerArgs, ServerConfig};
use crate::directories;
use crate::server::{host_paths, network, parts};

#[derive(Debug, Args)]
pub struct CleanupArgs {
    #[command(flatten)]
    server: ServerArgs,
    /// Also delete all objects, volumes, images and keys in the data directory, the container logs and
    /// the kubeconfig. Files that skiff did not create stay, except for manifests and image archives
    /// in the data directory
    #[arg(long, help_heading = "Cleanup")]
    data: bool,
}

/// Steps are tried one by one; a failure decides the exit code.
pub async fn run(args: &CleanupArgs) -> anyhow::Result<i32> {
    skiff_kit::telemetry::init("warn");
    let mut flags = args.server.clone().load()?;
    // The host may have left that network.
    flags.machine.node_ip_cidr.clear();
    let config = ServerConfig::from_args(flags)?;
    // Before the claims, which write to the run directory.
    directories::check_for_cleanup(&config, claims::last_data_dir(&config.run_dir).as_deref())?;
    let mut claims = match Claims::of_what_is_there(&config) {
        Err(error) if error.is::<WrongDataDir>() => return Err(error),
        claims => claims.context("cannot clean up while skiff is running; stop it first")?,
    };
    let (mut cleaning, pod_uids) = (Cleaning::default(), files::pod_uids(&config.data_dir));
    // A part that was left out has nothing here: its rules, if there are any, are another server's.
    if config.enabled("kubelet") {
        check_data_dir(&config).await?;
        let removed = pods(&config, Duration::ZERO).await;
        cleaning.step("containers, pod networks, temporary volumes, cgroups", || removed);
        cleaning.after_all("kubelet link and mounts", || Ok(host_paths::remove(&config)?));
    }
    if config.enabled("proxy") {
        cleaning.step("service rules", || skiff_proxy::cleanup().map(drop).map_err(Into::into));
    }
    if config.enabled("network-policy") {
        cleaning.step("network policies", || {
            skiff_proxy::policy::cleanup().map(drop).map_err(Into::into)
        });
    }
    if let Some(address) = skiff_cluster::virtual_ip::load(&config.data_dir).map(|saved| saved.ip())
        && skiff_proxy::announcer::virtual_ip::held().contains(&address)
    {
        cleaning.step("virtual IP", || Ok(skiff_proxy::announcer::virtual_ip::remove(address)?));
    }
    if config.enabled("dns") && !config.cluster_dns.is_empty() {
        cleaning.step("cluster DNS address", || {
            // The flags of an agent do not include the cluster's DNS address.
            skiff_dns::host::remove_left()?;
            skiff_dns::host::remove(&config.cluster_dns).map_err(Into::into)
        });
    }
    if config.enabled("kubelet") && config.cni_conf_dir.is_none() {
        let leases = network::Paths::new(&config.data_dir).leases;
        cleaning.step("routes to other nodes", || {
            skiff_cni::backend::remove().map(drop).map_err(Into::into)
        });
        cleaning.after_all("bridge and masquerade rules", || {
            let removed = skiff_cni::remove_network(network::NETWORK, network::BRIDGE, &leases);
            removed.map(drop).map_err(Into::into)
        });
    }
    cleaning.after_all("run directory", || files::remove_run_dir(&config.run_dir));
    if args.data {
        let ServerConfig { data_dir, log_dir, write_kubeconfig, .. } = &config;
        cleaning.after_all("data directory, container logs and kubeconfig", || {
            files::check_data_dir(data_dir, write_kubeconfig)?;
            // Only the data directory shows whose kubeconfig and logs these are.
            claims.kubeconfig(write_kubeconfig)?;
            files::remove_kubeconfig(write_kubeconfig, data_dir)?;
            files::remove_logs(log_dir, &pod_uids)?;
            files::remove_data_dir(data_dir)
        });
    }
    Ok(i32::from(cleaning.failed))
}

fn own_containerd(config: &ServerConfig) -> supervisor::Config {
    supervisor::Config::new(config.data_dir.join("containerd"), config.run_dir.join("containerd"))
}

/// With a wrong data directory, the cleanup would kill the containers and leave their mounts.
async fn check_data_dir(config: &ServerConfig) -> anyhow::Result<()> {
    let own = own_containerd(config);
    if let Some((_, root)) = supervisor::other_containerd(&own).await
        && let Some(data_dir) = root.parent().filter(|dir| dir.join("kubelet").exists())
        && !skiff_kubelet::host::mounts::is_same(&root, &own.root)
    {
        anyhow::bail!(
            "the containers in {} belong to another data directory, so nothing was removed; use --data-dir {}",
            config.run_dir.display(),
            data_dir.display()
        );
    }
    Ok(())
}

/// What has been done so far, and told.
#[derive(Default)]
struct Cleaning {
    failed: bool,
}

impl Cleaning {
    fn step(&mut self, what: &str, remove: impl FnOnce() -> anyhow::Result<()>) {
        match remove() {
            Ok(()) => say(format_args!("removed  {what}")),
            Err(error) => {
                self.failed = true;
                say(format_args!("failed   {what}: {error:#}"));
            }
        }
    }

    /// What the steps before need, also when they are run again: it goes only if all of them have succeeded.
    fn after_all(&mut self, what: &str, remove: impl FnOnce() -> anyhow::Result<()>) {
        match self.failed {
            true => say(format_args!("kept     {what}: needed to retry the cleanup")),
            false => self.step(what, remove),
        }
    }
}

/// A reader that has gone away is no reason to leave things behind.
fn say(line: std::fmt::Arguments<'_>) {
    let _ = writeln!(std::io::stdout(), "{line}");
}

/// Needs containerd: one that is gone is started for the time of the cleaning.
/// Running containers first get their stop signal, and `grace` to exit.
pub async fn pods(config: &ServerConfig, grace: Duration) -> anyhow::Result<()> {
    let own = own_containerd(config);
    if let Some(address) = &config.containerd_address {
        return remove_pods(config, address, grace).await;
    }
    if !own.root.exists() && !own.state.exists() && !config.data_dir.join("kubelet").exists() {
        return Ok(());
    }
    if supervisor::has_records(&own.root) == Ok(true) {
        match remove_own_pods(config, &own, grace).await {
            Err(error) if needs_reset(&error, &own) => tracing::warn!("{error:#}"),
            removed => return removed,
        }
    }
    // containerd has lost its records or fails on them, so its containers are killed directly. An
    // empty containerd in the run directory serves the rest of the cleanup.
    supervisor::reset(&own, &config.run_dir).await?;
    let empty = supervisor::Config { root: own.state.join("empty"), ..own };
    remove_own_pods(config, &empty, grace).await
}

fn needs_reset(error: &anyhow::Error, own: &supervisor::Config) -> bool {
    match error.downcast_ref::<SupervisorError>() {
        Some(error) => matches!(error, SupervisorError::Ended { .. }),
        None => !supervisor::shims(own).is_empty(),
    }
}

async fn remove_own_pods(
    config: &ServerConfig,
    own: &supervisor::Config,
    grace: Duration,
) -> anyhow::Result<()> {
    let supervisor = Supervisor::start(own.clone()).await?;
    let removed = remove_pods(config, &own.socket(), grace).await;
    supervisor.stop().await;
    removed?;
    // containerd only logs a failure to unmount a deleted task's root file system, and a killed
    // shim leaves it mounted too.
    skiff_kubelet::host::mounts::unmount_below(&own.state.join("io.containerd.runtime.v2.task"))
        .context("unmount the root file systems that containerd left behind")
}

async fn remove_pods(
    config: &ServerConfig,
    address: &std::path::Path,
    grace: Duration,
) -> anyhow::Result<()> {
    let runtime = Arc::new(parts::connect_containerd(config, address).await?);
    check_containers(config, &*runtime).await?;
    if !grace.is_zero() {
        let (_, containers) = runtime.state().await?;
        // A container that fails to stop is killed or reported below.
        join_all(containers.iter().map(|container| runtime.stop_container(&container.id, grace)))
            .await;
    }
    let cni = Arc::new(skiff_kubelet::network::Cni::new(parts::network_config(config)));
    Ok(skiff_kubelet::remove_everything(runtime, cni, &parts::kubelet_config(config)).await?)
}

/// Fails if an external containerd runs the pods of another node, which would be removed as orphans.
pub async fn check_containers(config: &ServerConfig, runtime: &dyn Runtime) -> anyhow::Result<()> {
    let Some(address) = &config.containerd_address else { return Ok(()) };
    // Whoever needs the state next reports a failure.
    let (_, containers) = runtime.state().await.unwrap_or_default();
    let is_foreign = |container: &&ContainerState| {
        container.phase == Phase::Running
            && !config.run_dir.join("containers").join(&container.sandbox_id).exists()
            && !config.data_dir.join("kubelet/pods").join(&container.pod.uid).exists()
    };
    match containers.iter().find(is_foreign) {
        Some(container) => anyhow::bail!(
            "the containerd at {} runs the pod {} of another skiff node, so no container was touched: use that \
             node's --data-dir and --run-dir, or give each node its own containerd",
            address.display(),
            container.pod
        ),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_needed_again_stays_until_all_else_is_gone() {
        let dir = std::env::temp_dir().join(format!("skiff-cleanup-{}", std::process::id()));
        std::fs::create_dir_all(&dir).expect("a folder");
        let mut cleaning = Cleaning::default();
        cleaning.step("pods", || Err(anyhow::anyhow!("left behind: sandbox x")));
        let mut rules = false;
        cleaning.step("service rules", || {
            rules = true;
            Ok(())
        });
        cleaning.after_all("data directory", || files::remove_data_dir(&dir));
        assert!(cleaning.failed && rules && dir.exists());
        // The second run, after the cause was mended.
        let mut cleaning = Cleaning::default();
        cleaning.step("pods", || Ok(()));
        cleaning.after_all("data directory", || files::remove_data_dir(&dir));
        assert!(!cleaning.failed && !dir.exists());
    }
}
