//! The flags of each part as its own process. Those that `skiff server` has, too, are the same.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use clap::{ArgAction, Args, Subcommand};
use skiff_client::election;
use skiff_proto::go_duration::GoDuration;

use super::ServerArgs;
use super::acme::AcmeArgs;
use super::admission::AdmissionArgs;
use super::audit::AuditArgs;
use super::encryption::EncryptionArgs;
use super::groups::{
    ApiArgs, BackendArgs, DatastoreArgs, EdgeArgs, FolderArgs, GroupArgs, ListenArgs, MachineArgs,
    PodArgs, PodRangeArgs, RuleArgs, ServiceArgs, ShareArgs,
};
use super::oidc::OidcArgs;
use super::service_accounts::ServiceAccountArgs;
use super::standalone::identity;

/// A part of the cluster that runs alone.
// One command is made a process: its size does not matter.
#[allow(clippy::large_enum_variant)]
#[derive(Debug, Subcommand)]
// The flags are built only for the command that is called, which keeps the client's start short.
// A doc comment on a struct of flags would replace that command's description.
#[command(defer = true)]
pub enum Role {
    /// Run only the API server, on top of `skiff store` or etcd
    Apiserver(Apiserver),
    #[command(flatten)]
    Client(Client),
}

// A component that reaches the API server with a kubeconfig.
#[allow(clippy::large_enum_variant)]
#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub enum Client {
    /// Run only the controllers, with leader election
    Controllers(Controllers),
    /// Run only the scheduler, with leader election
    Scheduler(Scheduler),
    /// Run only the kubelet, without the Service proxy
    Kubelet(Kubelet),
    /// Run only the Service proxy of a node
    Proxy(Proxy),
    /// Run only the ingress of a node
    Ingress(Ingress),
    /// Run only the DNS server of a node
    Dns(Dns),
}

#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Monitoring")]
pub struct Health {
    /// Address for /livez, /readyz and /metrics over plain HTTP. The API server uses only its own
    /// port unless this is set [default: 127.0.0.1 with port 10257 for controllers, 10259 for
    /// scheduler, 10248 for kubelet, 10256 for proxy, 10260 for ingress, 8181 for dns]
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub health_address: Option<SocketAddr>,
}

#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Leader election")]
pub struct Elect {
    /// Be active only while this process holds the component's Lease in kube-system
    #[arg(long, action = ArgAction::Set, default_value_t = true, num_args = 0..=1, default_missing_value = "true", require_equals = true, value_name = "BOOL")]
    pub leader_elect: bool,
    /// How long other processes wait before they take over a Lease that is not renewed
    #[arg(long, value_name = "DURATION", default_value = "15s")]
    pub leader_elect_lease_duration: GoDuration,
    /// How long the leader tries to renew the Lease before it stops leading
    #[arg(long, value_name = "DURATION", default_value = "10s")]
    pub leader_elect_renew_deadline: GoDuration,
    /// Interval between attempts to renew the Lease
    #[arg(long, value_name = "DURATION", default_value = "2s")]
    pub leader_elect_retry_period: GoDuration,
}

impl Elect {
    /// None: this process works without asking.
    pub(super) fn config(&self) -> anyhow::Result<Option<election::Config>> {
        let config = election::Config {
            lease_duration: self.leader_elect_lease_duration.positive().unwrap_or_default(),
            renew_deadline: self.leader_elect_renew_deadline.positive().unwrap_or_default(),
            retry_period: self.leader_elect_retry_period.positive().unwrap_or_default(),
            ..election::Config::new("", identity()?)
        };
        if let Err(faults) = config.validate() {
            anyhow::bail!("--leader-elect-...: {}", faults.join("; "));
        }
        Ok(self.leader_elect.then_some(config))
    }
}

#[derive(Debug, Clone, Args)]
pub struct Apiserver {
    #[command(flatten)]
    pub health: Health,
    #[command(flatten)]
    pub machine: MachineArgs,
    #[command(flatten)]
    pub folders: FolderArgs,
    #[command(flatten)]
    pub listen: ListenArgs,
    #[command(flatten)]
    pub api: ApiArgs,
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
    #[command(flatten)]
    pub datastore: DatastoreArgs,
    #[command(flatten)]
    pub pod_range: PodRangeArgs,
    #[command(flatten)]
    pub backend: BackendArgs,
    #[command(flatten)]
    pub services: ServiceArgs,
}

impl Apiserver {
    pub fn server(self) -> ServerArgs {
        ServerArgs {
            machine: self.machine,
            folders: self.folders,
            listen: self.listen,
            api: self.api,
            service_accounts: self.service_accounts,
            oidc: self.oidc,
            audit: self.audit,
            admission: self.admission,
            encryption: self.encryption,
            datastore: self.datastore,
            pod_range: self.pod_range,
            backend: self.backend,
            services: self.services,
            disable: ["controllers", "scheduler"].map(str::to_owned).into(),
            disable_agent: true,
            ..ServerArgs::default()
        }
    }
}

#[derive(Debug, Clone, Args)]
pub struct Controllers {
    #[command(flatten)]
    pub health: Health,
    #[command(flatten)]
    pub elect: Elect,
    #[command(flatten)]
    pub pod_range: PodRangeArgs,
    #[command(flatten)]
    pub shares: ShareArgs,
    #[command(flatten)]
    pub groups: GroupArgs,
    #[command(flatten)]
    pub acme: AcmeArgs,
    /// DNS domain of the cluster, for which no certificates are requested [default: cluster.local]
    #[arg(long, value_name = "DOMAIN", help_heading = "Automatic certificates")]
    pub cluster_domain: Option<String>,
    /// HTTP port of the nodes' ingresses, for Gateway listeners on port 80 [default: 80]
    #[arg(long, value_name = "PORT", help_heading = "Ingress")]
    pub ingress_http_port: Option<u16>,
    /// HTTPS port of the nodes' ingresses, for Gateway listeners on port 443 [default: 443]
    #[arg(long, value_name = "PORT", help_heading = "Ingress")]
    pub ingress_https_port: Option<u16>,
    /// Controllers to run, by kube-controller-manager's names. `*` is all of them, and `-NAME` leaves one out [default: *]
    #[arg(long, value_name = "LIST", allow_hyphen_values = true, help_heading = "Components")]
    pub controllers: Option<skiff_controllers::Selection>,
    /// Components not to run: loadbalancer
    #[arg(long, value_name = "COMPONENT", value_delimiter = ',', help_heading = "Components")]
    pub disable: Vec<String>,
}

impl Controllers {
    pub fn server(self) -> ServerArgs {
        ServerArgs {
            pod_range: self.pod_range,
            shares: self.shares,
            groups: self.groups,
            acme: self.acme,
            services: ServiceArgs { cluster_domain: self.cluster_domain, ..ServiceArgs::default() },
            edge: EdgeArgs {
                ingress_http_port: self.ingress_http_port,
                ingress_https_port: self.ingress_https_port,
                ..EdgeArgs::default()
            },
            disable: self.disable,
            ..ServerArgs::default()
        }
    }
}

#[derive(Debug, Clone, Args)]
pub struct Scheduler {
    #[command(flatten)]
    pub health: Health,
    #[command(flatten)]
    pub elect: Elect,
}

#[derive(Debug, Clone, Args)]
pub struct Kubelet {
    #[command(flatten)]
    pub health: Health,
    #[command(flatten)]
    pub machine: MachineArgs,
    #[command(flatten)]
    pub folders: FolderArgs,
    #[command(flatten)]
    pub listen: ListenArgs,
    #[command(flatten)]
    pub pod_range: PodRangeArgs,
    #[command(flatten)]
    pub backend: BackendArgs,
    #[command(flatten)]
    pub services: ServiceArgs,
    #[command(flatten)]
    pub pods: PodArgs,
    /// HTTP port of this node's `skiff ingress`, to which egress policies apply [default: 80]
    #[arg(long, value_name = "PORT", help_heading = "Kubelet")]
    pub ingress_http_port: Option<u16>,
    /// HTTPS port of this node's `skiff ingress`, to which egress policies apply [default: 443]
    #[arg(long, value_name = "PORT", help_heading = "Kubelet")]
    pub ingress_https_port: Option<u16>,
    /// Components not to run: network-policy
    #[arg(long, value_name = "COMPONENT", value_delimiter = ',', help_heading = "Components")]
    pub disable: Vec<String>,
}

impl Kubelet {
    pub fn server(self) -> ServerArgs {
        ServerArgs {
            machine: self.machine,
            folders: self.folders,
            listen: self.listen,
            pod_range: self.pod_range,
            backend: self.backend,
            services: self.services,
            pods: self.pods,
            edge: EdgeArgs {
                ingress_http_port: self.ingress_http_port,
                ingress_https_port: self.ingress_https_port,
                ..EdgeArgs::default()
            },
            disable: self.disable,
            ..ServerArgs::default()
        }
    }
}

#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Node")]
pub struct KubeletDirArgs {
    /// Data directory of this node's kubelet, from which the stored node name is read [default:
    /// /var/lib/skiff]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
}

impl KubeletDirArgs {
    fn folders(self) -> FolderArgs {
        FolderArgs { data_dir: self.data_dir, ..FolderArgs::default() }
    }
}

#[derive(Debug, Clone, Args)]
pub struct Proxy {
    #[command(flatten)]
    pub health: Health,
    #[command(flatten)]
    pub machine: MachineArgs,
    #[command(flatten)]
    pub kubelet: KubeletDirArgs,
    #[command(flatten)]
    pub pod_range: PodRangeArgs,
    #[command(flatten)]
    pub rules: RuleArgs,
}

impl Proxy {
    pub fn server(self) -> ServerArgs {
        ServerArgs {
            machine: self.machine,
            folders: self.kubelet.folders(),
            pod_range: self.pod_range,
            rules: self.rules,
            ..ServerArgs::default()
        }
    }
}

#[derive(Debug, Clone, Args)]
pub struct Ingress {
    #[command(flatten)]
    pub health: Health,
    #[command(flatten)]
    pub listen: ListenArgs,
    #[command(flatten)]
    pub edge: EdgeArgs,
    /// Addresses to publish in the status of Ingresses and Gateways. Of several processes with this
    /// flag, only the holder of the Lease kube-system/skiff-ingress writes statuses
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    pub publish_status_address: Vec<IpAddr>,
}

impl Ingress {
    pub fn server(self) -> ServerArgs {
        ServerArgs { listen: self.listen, edge: self.edge, ..ServerArgs::default() }
    }
}

#[derive(Debug, Clone, Args)]
pub struct Dns {
    #[command(flatten)]
    pub health: Health,
    #[command(flatten)]
    pub machine: MachineArgs,
    #[command(flatten)]
    pub kubelet: KubeletDirArgs,
    #[command(flatten)]
    pub pod_range: PodRangeArgs,
    #[command(flatten)]
    pub services: ServiceArgs,
}

impl Dns {
    pub fn server(self) -> ServerArgs {
        ServerArgs {
            machine: self.machine,
            folders: self.kubelet.folders(),
            pod_range: self.pod_range,
            services: self.services,
            ..ServerArgs::default()
        }
    }
}
