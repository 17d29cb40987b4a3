//! `skiff cleanup`: takes off this host what a stopped server has left on purpose, so that
//! containers outlive it: containers, their containerd, rules, links, mounts, namespaces.

mod files;
mod removal;

use std::io::Write;
use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::Context;
use async_trait::async_trait;
use skiff_cluster::claims::{self, Claims, WrongDataDir};
use skiff_cluster::directories::{self, Dirs, Usage};
use skiff_handover::WaitRules;
use skiff_proxy::announcer::virtual_ip;
use skiff_proxy::pod_network::conf;

/// The stopped node's kubelet.
#[async_trait(?Send)]
pub trait Kubelet {
    /// Fails if the containers belong to another data directory.
    async fn check_data_dir(&self) -> anyhow::Result<()>;

    /// Removes the containers, and the networks, temporary volumes and cgroups of their pods.
    async fn remove_pods(&self) -> anyhow::Result<()>;

    /// Removes the link and the mounts in the usual kubelet directory.
    fn remove_host_paths(&self) -> anyhow::Result<()>;
}

/// What the stopped node used. The rules of a disabled component, if there are any, are another node's.
pub struct Node {
    pub usage: Usage,
    pub kubelet: Option<Box<dyn Kubelet>>,
    pub network_policy: bool,
    /// Where it served the cluster's DNS.
    pub dns: Vec<IpAddr>,
    pub kubeconfig: PathBuf,
}

/// Steps are tried one by one; a failure decides the exit code. `with_data` also deletes the data.
pub async fn run(node: Node, with_data: bool) -> anyhow::Result<i32> {
    let Node { usage, kubeconfig, .. } = &node;
    let Dirs { data_dir, run_dir, log_dir } = &usage.dirs;
    // Before the claims, which write to the run directory.
    directories::check_for_cleanup(&usage.dirs, claims::last_data_dir(run_dir).as_deref())?;
    let mut claims = match Claims::of_what_is_there(usage) {
        Err(error) if error.is::<WrongDataDir>() => return Err(error),
        claims => claims.context("cannot clean up while skiff is running; stop it first")?,
    };
    let (mut cleaning, pod_uids) = (Cleaning::default(), files::pod_uids(data_dir));
    if let Some(kubelet) = &node.kubelet {
        kubelet.check_data_dir().await?;
    }
    cleaning.step("listening ports", || {
        skiff_handover::stop_all(run_dir)?;
        // Only root can have made the table.
        let has_table = nix::unistd::geteuid().is_root();
        has_table.then(|| WaitRules::new(run_dir).remove()).transpose()?;
        Ok(())
    });
    if let Some(kubelet) = &node.kubelet {
        let removed = kubelet.remove_pods().await;
        cleaning.step("containers, pod networks, temporary volumes, cgroups", || removed);
        cleaning.after_all("kubelet link and mounts", || kubelet.remove_host_paths());
    }
    if usage.proxy {
        cleaning.step("service rules", || Ok(skiff_proxy::cleanup().map(drop)?));
    }
    if node.network_policy {
        cleaning.step("network policies", || Ok(skiff_proxy::policy::cleanup().map(drop)?));
    }
    if let Some(address) = skiff_cluster::virtual_ip::load(data_dir).map(|saved| saved.ip())
        && virtual_ip::held().contains(&address)
    {
        cleaning.step("virtual IP", || Ok(virtual_ip::remove(address)?));
    }
    if !node.dns.is_empty() {
        cleaning.step("cluster DNS address", || {
            // The flags of an agent do not include the cluster's DNS address.
            skiff_dns::host::remove_left()?;
            Ok(skiff_dns::host::remove(&node.dns)?)
        });
    }
    if usage.pod_network {
        let leases = conf::Paths::new(data_dir).leases;
        cleaning.step("routes to other nodes", || Ok(skiff_cni::backend::remove().map(drop)?));
        cleaning.after_all("bridge and masquerade rules", || {
            Ok(skiff_cni::remove_network(conf::NETWORK, conf::BRIDGE, &leases).map(drop)?)
        });
    }
    cleaning.after_all("run directory", || files::remove_run_dir(run_dir));
    if with_data {
        cleaning.after_all("data directory, container logs and kubeconfig", || {
            files::check_data_dir(data_dir, kubeconfig)?;
            // Only the data directory shows whose kubeconfig and logs these are.
            claims.kubeconfig(kubeconfig)?;
            files::remove_kubeconfig(kubeconfig, data_dir)?;
            files::remove_logs(log_dir, &pod_uids)?;
            files::remove_data_dir(data_dir)
        });
    }
    Ok(i32::from(cleaning.failed))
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
