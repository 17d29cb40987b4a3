//! Flags that several ways to run skiff have, each in one place. `skiff server` has them all, also as keys of its
//! configuration file.

use std::path::PathBuf;

use anyhow::Context;
use clap::Args;

/// What the flags say, and where they say nothing, the file.
pub trait Over {
    fn over(self, file: Self) -> Self;
}

impl<T> Over for Option<T> {
    fn over(self, file: Self) -> Self {
        self.or(file)
    }
}

impl<T> Over for Vec<T> {
    fn over(self, file: Self) -> Self {
        if self.is_empty() { file } else { self }
    }
}

impl Over for bool {
    fn over(self, file: Self) -> Self {
        self || file
    }
}

/// A flag that takes a list may stand several times: all that it says, with commas between. None: it is not given.
pub fn joined(values: &[String]) -> Option<String> {
    (!values.is_empty()).then(|| values.join(","))
}

/// `Over` for flags in a structure, field by field.
macro_rules! over {
    ($flags:ident: $($field:ident)+) => {
        impl $crate::config::groups::Over for $flags {
            fn over(self, file: Self) -> Self {
                Self { $($field: self.$field.over(file.$field)),+ }
            }
        }
    };
}
pub(super) use over;

/// By which a machine is known to others.
#[derive(Debug, Clone, Default, Args)]
pub struct MachineArgs {
    /// [default: the host's name]
    #[arg(long)]
    pub node_name: Option<String>,
    /// Where others reach this machine: an address, or one of each family [default: the address by which it reaches the
    /// servers that it joins, or else that of the default route]
    #[arg(long, value_name = "ADDRESSES")]
    pub node_ip: Vec<String>,
    /// Or the one that it has in this network, the same flag on all machines: 192.168.56.0/24; or one of each family
    #[arg(long, value_name = "RANGES", conflicts_with = "node_ip")]
    pub node_ip_cidr: Vec<String>,
}
over!(MachineArgs: node_name node_ip node_ip_cidr);

#[derive(Debug, Clone, Default, Args)]
pub struct FolderArgs {
    /// Where state is kept [default: /var/lib/skiff]
    #[arg(long)]
    pub data_dir: Option<PathBuf>,
    /// Where sockets and mounts are, gone after a reboot [default: /run/skiff]
    #[arg(long)]
    pub run_dir: Option<PathBuf>,
    /// Container logs [default: /var/log/pods]
    #[arg(long)]
    pub log_dir: Option<PathBuf>,
}
over!(FolderArgs: data_dir run_dir log_dir);

#[derive(Debug, Clone, Default, Args)]
pub struct JoinArgs {
    /// What `skiff token create` printed; needed to join, not afterwards. Of a first server: one that machines may join with
    #[arg(long)]
    pub token: Option<String>,
    /// The same in a file, which no list of processes shows
    #[arg(long, value_name = "FILE", conflicts_with = "token")]
    pub token_file: Option<PathBuf>,
}
over!(JoinArgs: token token_file);

impl JoinArgs {
    pub fn token(&self) -> anyhow::Result<Option<String>> {
        let Some(path) = &self.token_file else { return Ok(self.token.clone()) };
        let text = skiff_kit::text::read(path, skiff_kit::text::Format::Lines)
            .with_context(|| format!("read the token in {}", path.display()))?;
        Ok(Some(text.trim().to_owned()))
    }
}

#[derive(Debug, Clone, Default, Args)]
pub struct ListenArgs {
    /// [default: all addresses]
    #[arg(long)]
    pub bind_address: Option<String>,
}
over!(ListenArgs: bind_address);

#[derive(Debug, Clone, Default, Args)]
pub struct ApiArgs {
    /// gRPC and HTTPS API [default: 6443]
    #[arg(long)]
    pub https_listen_port: Option<u16>,
    /// More names and addresses for the API's certificate
    #[arg(long)]
    pub tls_san: Vec<String>,
    /// [default: 30000-32767]
    #[arg(long)]
    pub service_node_port_range: Option<String>,
    /// How long certificates are valid; they are renewed after two thirds of it [default: 8760h]
    #[arg(long, value_name = "DURATION")]
    pub cluster_signing_duration: Option<String>,
    /// Refuse clients without credentials also at /healthz, /livez, /readyz and /version
    #[arg(long)]
    pub disable_anonymous_auth: bool,
    /// Users whose gRPC programs were built against release 936b530, or * for all users. Their Create, Update and Patch
    /// calls return an Object instead of a WriteResponse. The skiff client is detected and does not need this flag
    #[arg(long, value_name = "USER", value_delimiter = ',')]
    pub legacy_grpc_users: Vec<String>,
    /// For the administrator [default: /etc/skiff/skiff.yaml]
    #[arg(long, value_name = "FILE")]
    pub write_kubeconfig: Option<PathBuf>,
}
over!(ApiArgs: https_listen_port tls_san service_node_port_range cluster_signing_duration disable_anonymous_auth legacy_grpc_users
    write_kubeconfig);

#[derive(Debug, Clone, Default, Args)]
pub struct DatastoreArgs {
    /// Keep objects in this etcd cluster instead of a store of the server's own: https://HOST:2379,...
    #[arg(long, value_name = "URL", value_delimiter = ',')]
    pub datastore_endpoint: Vec<String>,
    /// CA of that cluster's certificates
    #[arg(long, value_name = "FILE")]
    pub datastore_cafile: Option<PathBuf>,
    /// Client certificate for that cluster
    #[arg(long, value_name = "FILE")]
    pub datastore_certfile: Option<PathBuf>,
    /// Key of that certificate
    #[arg(long, value_name = "FILE")]
    pub datastore_keyfile: Option<PathBuf>,
}
over!(DatastoreArgs: datastore_endpoint datastore_cafile datastore_certfile datastore_keyfile);

#[derive(Debug, Clone, Default, Args)]
pub struct PodRangeArgs {
    /// Addresses of pods: a range, or one of each family, the preferred one first: 10.42.0.0/16,fd00:42::/56 [default: 10.42.0.0/16]
    #[arg(long, value_name = "RANGES")]
    pub cluster_cidr: Vec<String>,
}
over!(PodRangeArgs: cluster_cidr);

#[derive(Debug, Clone, Default, Args)]
pub struct ShareArgs {
    /// Of one range, each node's share for its pods [default: 24, of IPv6 64]
    #[arg(long, value_name = "BITS")]
    pub node_cidr_mask_size: Option<u8>,
    /// Each node's share of the IPv4 range [default: 24]
    #[arg(long, value_name = "BITS")]
    pub node_cidr_mask_size_ipv4: Option<u8>,
    /// Each node's share of the IPv6 range [default: 64]
    #[arg(long, value_name = "BITS")]
    pub node_cidr_mask_size_ipv6: Option<u8>,
}
over!(ShareArgs: node_cidr_mask_size node_cidr_mask_size_ipv4 node_cidr_mask_size_ipv6);

#[derive(Debug, Clone, Default, Args)]
pub struct BackendArgs {
    /// How pods reach those of other nodes, the same on all: vxlan; host-gw, where all nodes share a link; auto: host-gw between those that do, else vxlan [default: vxlan]
    #[arg(long, value_name = "BACKEND")]
    pub network_backend: Option<String>,
}
over!(BackendArgs: network_backend);

#[derive(Debug, Clone, Default, Args)]
pub struct ServiceArgs {
    /// Addresses of services, of the same families [default: 10.43.0.0/16 and fd00:43::/112]
    #[arg(long, value_name = "RANGES")]
    pub service_cidr: Vec<String>,
    /// [default: cluster.local]
    #[arg(long)]
    pub cluster_domain: Option<String>,
    /// Where pods find the cluster DNS [default: the tenth address of each range of services]
    #[arg(long, value_name = "ADDRESSES")]
    pub cluster_dns: Vec<String>,
}
over!(ServiceArgs: service_cidr cluster_domain cluster_dns);

/// Of the kubelet.
#[derive(Debug, Clone, Default, Args)]
pub struct PodArgs {
    /// The node's own API [default: 10250]
    #[arg(long)]
    pub kubelet_port: Option<u16>,
    /// Use this containerd instead of starting one
    #[arg(long, value_name = "SOCKET")]
    pub containerd_address: Option<PathBuf>,
    /// Use this folder's CNI configuration instead of skiff's own bridge
    #[arg(long, value_name = "DIR")]
    pub cni_conf_dir: Option<PathBuf>,
    /// KEY=VALUE, repeatable
    #[arg(long)]
    pub node_label: Vec<String>,
    /// KEY=VALUE:EFFECT, repeatable
    #[arg(long)]
    pub node_taint: Vec<String>,
    /// So many pods at the most on this node [default: 110]
    #[arg(long, value_name = "NUMBER")]
    pub max_pods: Option<u32>,
    /// A node with less than this takes no new pods [default: memory.available<100Mi,nodefs.available<10%,nodefs.inodesFree<5%,pid.available<5%]
    #[arg(long, value_name = "THRESHOLDS")]
    pub eviction_hard: Vec<String>,
    /// When the host goes down, end its pods before, in this time; needs systemd [default: 0s, they end with the host]
    #[arg(long, value_name = "DURATION")]
    pub shutdown_grace_period: Option<String>,
    /// The last part of that time is for critical pods alone [default: 0s]
    #[arg(long, value_name = "DURATION")]
    pub shutdown_grace_period_critical_pods: Option<String>,
    /// Namespaces besides kube-system in which NetworkPolicies match skiff's ingress as a pod, such as ingress-nginx [default: none; on a joined node, the server's]
    #[arg(long, value_name = "NAMESPACE", value_delimiter = ',')]
    pub ingress_policy_namespace: Vec<String>,
}
over!(PodArgs: kubelet_port containerd_address cni_conf_dir node_label node_taint max_pods eviction_hard
    shutdown_grace_period shutdown_grace_period_critical_pods ingress_policy_namespace);

/// Of the service proxy.
#[derive(Debug, Clone, Default, Args)]
pub struct RuleArgs {
    /// auto, nftables, iptables, ipvs, userspace
    #[arg(long)]
    pub proxy_mode: Option<String>,
    /// rr, wrr, lc, wlc, sh, mh
    #[arg(long)]
    pub ipvs_scheduler: Option<String>,
}
over!(RuleArgs: proxy_mode ipvs_scheduler);

#[derive(Debug, Clone, Default, Args)]
pub struct EdgeArgs {
    /// [default: 80]
    #[arg(long)]
    pub ingress_http_port: Option<u16>,
    /// [default: 443]
    #[arg(long)]
    pub ingress_https_port: Option<u16>,
    /// Metrics and health of the ingress, in plain HTTP; 0: nowhere [default: 10254]
    #[arg(long)]
    pub ingress_health_port: Option<u16>,
}
over!(EdgeArgs: ingress_http_port ingress_https_port ingress_health_port);

/// Of the cluster autoscaler.
#[derive(Debug, Clone, Default, Args)]
pub struct GroupArgs {
    /// Nodes that come when pods find no room, and go when they are not needed: MIN:MAX:NAME, repeatable. They have the label skiff.io/node-group=NAME
    #[arg(long, value_name = "GROUP")]
    pub node_group: Vec<String>,
    /// Called to have more or fewer of them: PATH grow GROUP SIZE, PATH remove GROUP NODE, PATH template GROUP
    #[arg(long, value_name = "PATH")]
    pub node_group_command: Option<PathBuf>,
    /// A node of a group goes after it was not needed for so long [default: 10m]
    #[arg(long, value_name = "DURATION")]
    pub scale_down_unneeded_time: Option<String>,
    /// and not sooner than this after one was added [default: 10m]
    #[arg(long, value_name = "DURATION")]
    pub scale_down_delay_after_add: Option<String>,
}
over!(GroupArgs: node_group node_group_command scale_down_unneeded_time scale_down_delay_after_add);

#[derive(Debug, Clone, Default, Args)]
pub struct SnapshotArgs {
    /// Save snapshots by the clock, in UTC: '0 */12 * * *', @daily, @every 6h
    #[arg(long, value_name = "CRON")]
    pub snapshot_schedule: Option<String>,
    /// So many of them stay [default: 5]
    #[arg(long, value_name = "NUMBER")]
    pub snapshot_retention: Option<usize>,
    /// [default: <data-dir>/snapshots]
    #[arg(long, value_name = "DIR")]
    pub snapshot_dir: Option<PathBuf>,
    /// Encrypt them with the passphrase in this file
    #[arg(long, value_name = "FILE")]
    pub snapshot_passphrase_file: Option<PathBuf>,
}
over!(SnapshotArgs: snapshot_schedule snapshot_retention snapshot_dir snapshot_passphrase_file);
