//! The flags of `skiff server`, which are also the keys of its configuration file.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use clap::Args;
use skiff_admin::s3::ServerKeys;

use super::acme::AcmeArgs;
use super::admission::AdmissionArgs;
use super::audit::AuditArgs;
use super::backups::BackupArgs;
use super::encryption::EncryptionArgs;
use super::groups::{
    AgentTokenArgs, ApiArgs, BackendArgs, DatastoreArgs, EdgeArgs, FolderArgs, GroupArgs, JoinArgs,
    ListenArgs, MachineArgs, PodArgs, PodRangeArgs, RuleArgs, ServiceArgs, ShareArgs,
};
use super::oidc::OidcArgs;
use super::restart::RestartArgs;
use super::service_accounts::ServiceAccountArgs;
use super::snapshots::SnapshotArgs;
use super::{Over, S3Args, file, joined, over, saved};

#[derive(Debug, Clone, Default, Args)]
pub struct ServerArgs {
    /// YAML file whose keys are the names of these flags. Command-line flags take precedence
    /// [default: $SKIFF_CONFIG_FILE]
    #[arg(long, value_name = "FILE", help_heading = "Configuration")]
    pub config: Option<PathBuf>,
    /// Join the cluster at this URL as an additional server, such as `https://HOST:6443`. Separate
    /// several URLs with commas
    #[arg(long, value_name = "URL", value_delimiter = ',', help_heading = "Joining")]
    pub server: Vec<String>,
    #[command(flatten)]
    pub join: JoinArgs,
    #[command(flatten)]
    pub agent_token: AgentTokenArgs,
    /// Recover from quorum loss by making this server the only member. Use it only if the other
    /// servers are permanently lost. It takes effect once, and again only after a start without it
    #[arg(long, help_heading = "Store")]
    pub force_new_cluster: bool,
    /// Start even if a CA or `service-account.key` is missing, and generate a new one. This
    /// invalidates all certificates or tokens that the lost one signed. With the embedded store, it
    /// requires `--force-new-cluster`
    #[arg(long, help_heading = "Store")]
    pub regenerate_missing_keys: bool,
    #[command(flatten)]
    pub machine: MachineArgs,
    #[command(flatten)]
    pub folders: FolderArgs,
    /// The address by which this machine reaches the servers that it joins; counts where the flags say nothing.
    #[arg(skip)]
    pub towards: Option<IpAddr>,
    /// The keys that the command line and the configuration file set, with their values as text.
    #[arg(skip)]
    pub given: saved::Settings,
    #[command(flatten)]
    pub listen: ListenArgs,
    #[command(flatten)]
    pub api: ApiArgs,
    /// Unused IP address on the servers' network at which one server with a quorum serves the API.
    /// Set it on any server, and all use it. `none` removes it
    #[arg(long, value_name = "IP", help_heading = "API server")]
    pub api_virtual_ip: Option<String>,
    #[command(flatten)]
    pub service_accounts: ServiceAccountArgs,
    #[command(flatten)]
    pub oidc: OidcArgs,
    #[command(flatten)]
    pub audit: AuditArgs,
    #[command(flatten)]
    pub admission: AdmissionArgs,
    #[command(flatten)]
    pub encryption: EncryptionArgs,
    /// Port of the store's etcd API. It listens on loopback and requires a client certificate
    /// [default: 2379]
    #[arg(long, value_name = "PORT", help_heading = "Store")]
    pub store_listen_port: Option<u16>,
    /// Port for replication between servers. It is opened only when the cluster has other members
    /// [default: 2380]
    #[arg(long, value_name = "PORT", help_heading = "Store")]
    pub store_peer_port: Option<u16>,
    /// Storage engine: `segments` or `sled` [default: segments]
    #[arg(long, value_name = "ENGINE", help_heading = "Store")]
    pub store_engine: Option<String>,
    #[command(flatten)]
    pub snapshots: SnapshotArgs,
    #[command(flatten)]
    pub backups: BackupArgs,
    #[command(flatten)]
    pub s3: S3Args,
    #[command(flatten)]
    pub datastore: DatastoreArgs,
    #[command(flatten)]
    pub pod_range: PodRangeArgs,
    #[command(flatten)]
    pub shares: ShareArgs,
    #[command(flatten)]
    pub backend: BackendArgs,
    #[command(flatten)]
    pub services: ServiceArgs,
    /// Comma-separated address ranges for LoadBalancer Services, such as `192.0.2.240-192.0.2.250`.
    /// Nodes announce these addresses on their local network [default: the nodes' own addresses]
    #[arg(long, value_name = "RANGES", value_delimiter = ',', help_heading = "Networking")]
    pub load_balancer_pool: Vec<String>,
    #[command(flatten)]
    pub pods: PodArgs,
    #[command(flatten)]
    pub rules: RuleArgs,
    #[command(flatten)]
    pub edge: EdgeArgs,
    #[command(flatten)]
    pub acme: AcmeArgs,
    #[command(flatten)]
    pub groups: GroupArgs,
    /// Comma-separated components not to run: `controllers`, `scheduler`, `kubelet`, `proxy`,
    /// `network-policy`, `ingress`, `dns`, `loadbalancer`. If no process runs the controllers, new
    /// nodes keep their not-ready taint
    #[arg(long, value_name = "COMPONENT", value_delimiter = ',', help_heading = "Components")]
    pub disable: Vec<String>,
    /// Run only the control plane, without a node
    #[arg(long, help_heading = "Components")]
    pub disable_agent: bool,
    #[command(flatten)]
    pub restart: RestartArgs,
}
over!(ServerArgs: config server join agent_token force_new_cluster regenerate_missing_keys machine folders towards given listen api api_virtual_ip service_accounts oidc audit admission encryption
    store_listen_port store_peer_port store_engine snapshots backups s3 datastore pod_range shares backend services
    load_balancer_pool pods rules edge acme groups disable disable_agent restart);

impl ServerArgs {
    /// Fills in the flags that are not set from the file that `--config` names.
    pub fn with_file(mut self) -> anyhow::Result<Self> {
        let Some(path) = self.config.take() else { return Ok(self) };
        Ok(self.over(file::read(&path, |file: &mut Self| &mut file.machine)?))
    }

    /// Like `with_file`, with `SKIFF_CONFIG_FILE` as the default for `--config`.
    pub fn load(self) -> anyhow::Result<Self> {
        Self { config: file::locate(self.config.clone()), ..self }.with_file()
    }

    /// Like `load`, for a server that starts.
    pub fn load_for_start(self) -> anyhow::Result<Self> {
        let given = saved::given(file::locate(self.config.clone()).as_deref());
        Self { given, ..self.load()? }.with_restored()
    }

    /// The keys of this host's server, for the defaults of other commands.
    pub fn server_keys() -> anyhow::Result<ServerKeys> {
        let config = file::locate(None).or_else(file::of_package);
        let names = config.as_deref().map(saved::file_keys).unwrap_or_default();
        let Self { folders, snapshots, s3, .. } = Self { config, ..Self::default() }.with_file()?;
        let SnapshotArgs { snapshot_dir, snapshot_passphrase_file, .. } = snapshots;
        Ok(ServerKeys {
            data_dir: folders.data_dir,
            snapshot_dir,
            snapshot_passphrase_file,
            s3,
            names,
        })
    }

    /// With what the cluster had when this server joined. What may change in a running cluster, this server's own flags
    /// may say otherwise. What this version does not know is of a newer one.
    pub fn of_cluster(self, settings: &BTreeMap<String, String>) -> Self {
        let text = |name: &str| settings.get(name).filter(|value| !value.is_empty()).cloned();
        let number = |name: &str| text(name).and_then(|number| number.parse().ok());
        let (own, mut nodes) = (self.clone(), Self::of_nodes(settings));
        nodes.disable.extend(own.disable);
        nodes.backend = own.backend.over(nodes.backend);
        nodes.pods = own.pods.over(nodes.pods);
        add_family(&mut nodes.pod_range.cluster_cidr, own.pod_range.cluster_cidr);
        add_family(&mut nodes.services.service_cidr, own.services.service_cidr);
        // Of servers that knew one family.
        let node_cidr_mask_size = number("node-cidr-mask-size");
        let shared = Self {
            api: ApiArgs {
                https_listen_port: text("https-listen-port").and_then(|port| port.parse().ok()),
                service_node_port_range: own
                    .api
                    .service_node_port_range
                    .or(text("service-node-port-range")),
                cluster_signing_duration: own
                    .api
                    .cluster_signing_duration
                    .or(text("cluster-signing-duration")),
                disable_anonymous_auth: text("anonymous-auth").is_some_and(|on| on == "false"),
                tls_san: own.api.tls_san.over(list(settings, "tls-san")),
                ..ApiArgs::default()
            },
            shares: ShareArgs {
                node_cidr_mask_size,
                node_cidr_mask_size_ipv4: number("node-cidr-mask-size-ipv4"),
                node_cidr_mask_size_ipv6: number("node-cidr-mask-size-ipv6"),
            },
            load_balancer_pool: own.load_balancer_pool.over(list(settings, "load-balancer-pool")),
            ..nodes
        };
        let mut all = shared.over(self);
        all.shares.node_cidr_mask_size = node_cidr_mask_size;
        all
    }

    /// The flags that are set here, but have another value in the result of `of_cluster`.
    pub fn overridden_by(&self, effective: &Self) -> Vec<&'static str> {
        let fixed = |args: &Self| {
            let mask = |bits: Option<u8>| bits.map(|bits| bits.to_string());
            [
                ("https-listen-port", args.api.https_listen_port.map(|port| port.to_string())),
                ("cluster-cidr", joined(&args.pod_range.cluster_cidr)),
                ("service-cidr", joined(&args.services.service_cidr)),
                ("cluster-domain", args.services.cluster_domain.clone()),
                ("cluster-dns", joined(&args.services.cluster_dns)),
                ("node-cidr-mask-size-ipv4", mask(args.shares.node_cidr_mask_size_ipv4)),
                ("node-cidr-mask-size-ipv6", mask(args.shares.node_cidr_mask_size_ipv6)),
            ]
        };
        let pairs = fixed(self).into_iter().zip(fixed(effective));
        let differing = pairs.filter(|((_, own), (_, used))| own.is_some() && own != used);
        differing.map(|((flag, _), _)| flag).collect()
    }

    /// What agents have to know of it, too.
    pub fn of_nodes(settings: &BTreeMap<String, String>) -> Self {
        let text = |name: &str| settings.get(name).filter(|value| !value.is_empty()).cloned();
        Self {
            pod_range: PodRangeArgs { cluster_cidr: list(settings, "cluster-cidr") },
            backend: BackendArgs { network_backend: text("network-backend") },
            services: ServiceArgs {
                service_cidr: list(settings, "service-cidr"),
                cluster_domain: text("cluster-domain"),
                cluster_dns: list(settings, "cluster-dns"),
            },
            pods: PodArgs {
                ingress_policy_namespace: list(settings, "ingress-policy-namespace"),
                pod_mtu: text("pod-mtu").and_then(|mtu| mtu.parse().ok()),
                ..PodArgs::default()
            },
            disable: list(settings, "disable"),
            ..Self::default()
        }
    }
}

fn list(settings: &BTreeMap<String, String>, name: &str) -> Vec<String> {
    let words = settings.get(name).into_iter().flat_map(|text| text.split(','));
    words.filter(|word| !word.is_empty()).map(str::to_owned).collect()
}

/// A range never changes, but a range of the other family may come behind it.
fn add_family(agreed: &mut Vec<String>, own: Vec<String>) {
    if own.first().is_some_and(|own| own.split(',').next() == joined(agreed).as_deref()) {
        *agreed = own;
    }
}
