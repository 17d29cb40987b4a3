//! The flags of `skiff agent`. Those that are the server's, too, mean the same.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::Args;
use skiff_cluster::join::towards;
use skiff_proto::model::Taint;

use super::groups::{EdgeArgs, FolderArgs, JoinArgs, ListenArgs, MachineArgs, PodArgs, RuleArgs};
use super::restart::RestartArgs;
use super::{NodeConfig, Over, ServerArgs, file, kubelet, over};

#[derive(Debug, Clone, Default, Args)]
pub struct AgentArgs {
    /// YAML file whose keys are the names of these flags. Command-line flags take precedence
    /// [default: $SKIFF_CONFIG_FILE]
    #[arg(long, value_name = "FILE", help_heading = "Configuration")]
    pub config: Option<PathBuf>,
    /// URL of a server, such as `https://HOST:6443`. Separate several URLs with commas. Required,
    /// as a flag or in the configuration file
    #[arg(long, value_name = "URL", value_delimiter = ',', help_heading = "Joining")]
    pub server: Vec<String>,
    #[command(flatten)]
    pub join: JoinArgs,
    #[command(flatten)]
    pub machine: MachineArgs,
    #[command(flatten)]
    pub folders: FolderArgs,
    #[command(flatten)]
    pub listen: ListenArgs,
    #[command(flatten)]
    pub pods: PodArgs,
    #[command(flatten)]
    pub rules: RuleArgs,
    #[command(flatten)]
    pub edge: EdgeArgs,
    /// Comma-separated components not to run: `kubelet`, `proxy`, `network-policy`, `ingress`
    #[arg(long, value_name = "COMPONENT", value_delimiter = ',', help_heading = "Components")]
    pub disable: Vec<String>,
    #[command(flatten)]
    pub restart: RestartArgs,
}
over!(AgentArgs: config server join machine folders listen pods rules edge disable restart);

impl AgentArgs {
    /// Fills in the flags that are not set from the configuration file.
    pub fn load(mut self) -> anyhow::Result<Self> {
        if let Some(path) = file::locate(self.config.take()) {
            self = self.over(file::read(&path, |file: &mut Self| &mut file.machine)?);
        }
        anyhow::ensure!(
            !self.server.is_empty(),
            "an agent needs the URL of a server: pass --server https://HOST:6443, or set the key \
             server in the configuration file"
        );
        Ok(self)
    }

    /// As a client's connection takes them.
    pub fn servers(&self) -> String {
        self.server.join(",")
    }

    /// The taints with which the node joins. `config` reports those that are invalid.
    pub fn taints(&self) -> Vec<Taint> {
        kubelet::labels_and_taints(&self.pods, &mut Default::default()).1
    }

    /// The node's configuration. `settings` are the cluster's, as the server told them; one that this version does
    /// not know is of a newer server, which knows that its nodes may be older.
    pub fn config(&self, settings: &BTreeMap<String, String>) -> anyhow::Result<NodeConfig> {
        let own = self.clone();
        let mut cluster = ServerArgs::of_nodes(settings);
        cluster.disable.extend(own.disable);
        let args = ServerArgs {
            towards: towards(&self.server),
            server: own.server,
            machine: own.machine,
            folders: own.folders,
            listen: own.listen,
            pods: own.pods.over(cluster.pods),
            rules: own.rules,
            edge: own.edge,
            restart: own.restart,
            ..cluster
        };
        NodeConfig::without_control_plane(&args)
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;
    use crate::config::Components;

    #[test]
    fn the_clusters_settings_are_the_nodes_and_the_control_plane_is_elsewhere() {
        let args = AgentArgs {
            server: vec!["https://127.0.0.1:6443".into()],
            machine: MachineArgs { node_name: Some("n2".into()), ..Default::default() },
            ..Default::default()
        };
        let settings = [
            ("cluster-cidr", "10.50.0.0/16"),
            ("network-backend", "host-gw"),
            ("disable", "ingress"),
            ("of-tomorrow", "x"),
            ("ingress-policy-namespace", "ingress-nginx,traefik"),
        ];
        let settings = settings.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        let config = args.config(&settings).expect("a configuration");
        assert_eq!(config.common.addresses.cluster_cidr.to_string(), "10.50.0.0/16");
        assert_eq!(config.common.network_backend.to_string(), "host-gw");
        assert_eq!(config.common.addresses.node_ip, IpAddr::from([127, 0, 0, 1]));
        let Components { controllers, scheduler, ingress, kubelet, proxy, .. } = &config.components;
        assert!(!config.common.enabled.apiserver);
        assert!(controllers.is_none() && scheduler.is_none() && ingress.is_none());
        assert!(kubelet.is_some() && proxy.is_some());
        let namespaces = |config: NodeConfig| {
            config.components.network_policy.expect("enabled").builtins.ingress_namespaces
        };
        assert_eq!(namespaces(config), ["ingress-nginx", "traefik"]);

        let with_namespace = |name: &str| {
            let pods =
                PodArgs { ingress_policy_namespace: vec![name.into()], ..Default::default() };
            AgentArgs { pods, ..args.clone() }.config(&settings)
        };
        assert_eq!(namespaces(with_namespace("edge").expect("valid")), ["edge"]);
        let error = with_namespace("a.b").expect_err("invalid").to_string();
        assert!(
            error.contains("--ingress-policy-namespace a.b is not a valid namespace"),
            "{error}"
        );
    }
}
