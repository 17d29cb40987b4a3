//! The flags of `skiff cleanup`.

use clap::Args;
use skiff_admin::cleanup::Node;

use super::{ServerArgs, ServerConfig};
use crate::kubelet_tools::StoppedKubelet;

/// The command accepts all flags of a server, so that it finds the same node. Its help lists only these.
const LISTED_FLAGS: [&str; 5] = ["config", "data", "data-dir", "log-dir", "run-dir"];

fn hide_unless_listed(arg: clap::Arg) -> clap::Arg {
    let is_listed = arg.get_long().is_some_and(|flag| LISTED_FLAGS.contains(&flag));
    arg.hide(!is_listed)
}

#[derive(Debug, Args)]
#[command(mut_args = hide_unless_listed)]
pub struct CleanupArgs {
    #[command(flatten)]
    server: ServerArgs,
    /// Also delete all objects, volumes, images and keys in the data directory, the container logs and
    /// the kubeconfig. Files that skiff did not create stay, except for manifests and image archives
    /// in the data directory
    #[arg(long, help_heading = "Cleanup")]
    pub data: bool,
}

impl CleanupArgs {
    pub fn node(&self) -> anyhow::Result<Node> {
        let mut flags = self.server.clone().load()?;
        // The host may have left that network.
        flags.machine.node_ip_cidr.clear();
        let config = ServerConfig::from_args(flags)?;
        Ok(Node {
            usage: config.usage(),
            kubelet: config
                .node
                .components
                .kubelet
                .map(|kubelet| Box::new(StoppedKubelet(kubelet.setup)) as _),
            network_policy: config.node.common.enabled.network_policy,
            dns: config.node.common.own_dns(),
            kubeconfig: config.control_plane.kubeconfig,
        })
    }
}
