//! The flags of each part as its own process. Those that `skiff server` has, too, are the same.

use std::net::{IpAddr, SocketAddr};

use clap::{ArgAction, Args, Subcommand};
use skiff_client::election;
use skiff_proto::go_duration::GoDuration;

use crate::config::ServerArgs;
use crate::config::groups::{
    ApiArgs, BackendArgs, DatastoreArgs, EdgeArgs, FolderArgs, GroupArgs, ListenArgs, MachineArgs,
    PodArgs, PodRangeArgs, RuleArgs, ServiceArgs, ShareArgs,
};

/// A part of the cluster that runs alone.
// One command is made a process: its size does not matter.
#[allow(clippy::large_enum_variant)]
#[derive(Debug, Subcommand)]
pub enum Role {
    /// Run the API server alone, over `skiff store` or another etcd
    Apiserver(Apiserver),
    /// Run the controllers alone; of several processes one works
    Controllers(Controllers),
    /// Run the scheduler alone; of several processes one works
    Scheduler(Scheduler),
    /// Run a node's pods alone, without the rules of services
    Kubelet(Kubelet),
    /// Write a node's rules of services alone
    Proxy(Proxy),
    /// Run a node's ingress alone
    Ingress(Ingress),
    /// Run a node's DNS server alone
    Dns(Dns),
}

#[derive(Debug, Clone, Args)]
pub struct Health {
    /// Where /livez, /readyz and /metrics are answered, in the clear [default: 127.0.0.1 with the port 10257 of controllers, 10259
    /// of scheduler, 10248 of kubelet, 10256 of proxy, 10260 of ingress, 8181 of dns; apiserver: its own port alone]
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub health_address: Option<SocketAddr>,
}

#[derive(Debug, Clone, Args)]
pub struct Elect {
    /// Work only while this process has the part's Lease in kube-system
    #[arg(long, action = ArgAction::Set, default_value_t = true, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    pub leader_elect: bool,
    /// So long others wait for a leader that is silent
    #[arg(long, value_name = "DURATION", default_value = "15s")]
    pub leader_elect_lease_duration: GoDuration,
    /// A leader that cannot renew the Lease for so long stops working
    #[arg(long, value_name = "DURATION", default_value = "10s")]
    pub leader_elect_renew_deadline: GoDuration,
    /// Between two renewals
    #[arg(long, value_name = "DURATION", default_value = "2s")]
    pub leader_elect_retry_period: GoDuration,
}

impl Elect {
    /// None: this process works without asking.
    pub fn config(&self, identity: String) -> anyhow::Result<Option<election::Config>> {
        let config = election::Config {
            lease_duration: self.leader_elect_lease_duration.positive().unwrap_or_default(),
            renew_deadline: self.leader_elect_renew_deadline.positive().unwrap_or_default(),
            retry_period: self.leader_elect_retry_period.positive().unwrap_or_default(),
            ..election::Config::new("", identity)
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
    /// Leave parts out: loadbalancer
    #[arg(long, value_name = "PART", value_delimiter = ',')]
    pub disable: Vec<String>,
}

impl Controllers {
    pub fn server(self) -> ServerArgs {
        ServerArgs {
            pod_range: self.pod_range,
            shares: self.shares,
            groups: self.groups,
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
    #[arg(long)]
    pub ingress_http_port: Option<u16>,
    /// HTTPS port of this node's `skiff ingress`, to which egress policies apply [default: 443]
    #[arg(long)]
    pub ingress_https_port: Option<u16>,
    /// Leave parts out: network-policy
    #[arg(long, value_name = "PART", value_delimiter = ',')]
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
pub struct Proxy {
    #[command(flatten)]
    pub health: Health,
    #[command(flatten)]
    pub machine: MachineArgs,
    #[command(flatten)]
    pub pod_range: PodRangeArgs,
    #[command(flatten)]
    pub rules: RuleArgs,
}

impl Proxy {
    pub fn server(self) -> ServerArgs {
        ServerArgs {
            machine: self.machine,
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
    /// What Ingress objects say about where they are reached; for one ingress of the cluster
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
    pub pod_range: PodRangeArgs,
    #[command(flatten)]
    pub services: ServiceArgs,
}

impl Dns {
    pub fn server(self) -> ServerArgs {
        ServerArgs {
            machine: self.machine,
            pod_range: self.pod_range,
            services: self.services,
            ..ServerArgs::default()
        }
    }
}
