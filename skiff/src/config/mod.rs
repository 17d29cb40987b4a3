//! What a server is told: flags over the configuration file over defaults, checked as a whole.

pub mod acme;
mod addresses;
pub mod admission;
mod args;
pub mod audit;
mod autoscaling;
mod cgroup;
mod cluster;
mod datastore;
pub mod encryption;
mod eviction;
pub mod file;
pub mod groups;
mod image_gc;
mod k3s;
pub mod node_name;
pub mod oidc;
pub mod ports;
pub mod registries;
mod routes;
mod runtime;
pub mod s3;
pub mod service_accounts;
pub mod snapshots;
#[cfg(test)]
mod value_tests;
mod values;
mod virtual_ip;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use skiff_cni::backend::Backend;
use skiff_kit::cidr::Ranges;
use skiff_kit::pki::LEAF_LIFETIME;
use skiff_kubelet::config::shutdown::Grace;
use skiff_proto::go_duration::GoDuration;
use skiff_proto::model::Taint;
use skiff_store::EngineKind;

use addresses::Addresses;
pub use addresses::{Choice, of_machine as host_addresses};
pub use args::ServerArgs;
pub use cgroup::cgroup_root;
pub use datastore::Datastore;
use groups::joined;

/// Parts that `--disable` can leave out.
pub const PARTS: [&str; 8] = [
    "controllers",
    "scheduler",
    "kubelet",
    "proxy",
    "network-policy",
    "ingress",
    "dns",
    "loadbalancer",
];

/// Where a server keeps what must survive, unless it is told otherwise.
pub const DATA_DIR: &str = "/var/lib/skiff";
pub const RUN_DIR: &str = "/run/skiff";

/// Where it writes the administrator's kubeconfig, unless it is told otherwise.
pub const KUBECONFIG: &str = "/etc/skiff/skiff.yaml";

const MIN_LIFETIME: Duration = Duration::from_secs(60);

/// A checked configuration.
#[derive(Debug, Clone)]
pub struct ServerConfig {
    pub data_dir: PathBuf,
    /// Gone after a reboot.
    pub run_dir: PathBuf,
    pub log_dir: PathBuf,
    pub node_name: String,
    /// By which other machines reach this one, of the family that the cluster prefers.
    pub node_ip: IpAddr,
    pub node_ip_choice: Choice,
    /// Of the other family.
    pub other_node_ip: Option<IpAddr>,
    pub api: SocketAddr,
    pub api_virtual_ip: skiff_cluster::virtual_ip::plan::Flag,
    pub store_client: SocketAddr,
    /// For other servers' stores; nobody listens there while there are none.
    pub store_peer: SocketAddr,
    pub store_engine: EngineKind,
    /// An etcd cluster instead of the embedded store.
    pub datastore: Option<Datastore>,
    /// `None` if the server takes none by itself.
    pub snapshots: Option<snapshots::Snapshots>,
    pub kubelet: SocketAddr,
    pub ingress: Vec<SocketAddr>,
    pub ingress_tls: Vec<SocketAddr>,
    pub ingress_health: Option<SocketAddr>,
    /// Namespaces besides `kube-system` in which NetworkPolicies match the ingress as a pod.
    pub ingress_policy_namespaces: Vec<String>,
    pub load_balancer_pool: skiff_controllers::Pool,
    pub acme: Option<skiff_controllers::Acme>,
    /// What Ingress objects say about where they are reached; nothing: another node says it.
    pub ingress_status: Vec<IpAddr>,
    pub tls_san: Vec<String>,
    pub cluster_cidr: Ranges,
    /// The prefix of each node's share of the cluster's range of a family.
    pub node_cidr_mask_size_ipv4: u8,
    pub node_cidr_mask_size_ipv6: u8,
    pub network_backend: Backend,
    pub service_cidr: Ranges,
    pub node_ports: (u16, u16),
    pub anonymous_auth: bool,
    pub service_accounts: service_accounts::ServiceAccountArgs,
    pub oidc: Option<skiff_apiserver::authn::oidc::Source>,
    pub audit: Option<audit::Audit>,
    pub admission: admission::AdmissionArgs,
    pub encryption: encryption::EncryptionArgs,
    pub legacy_grpc_users: Vec<String>,
    pub cluster_domain: String,
    /// One of each family; nothing: pods get their node's own resolvers.
    pub cluster_dns: Vec<IpAddr>,
    /// Whether skiff answers there, on this node or another, and not an add-on.
    pub serves_dns: bool,
    /// Whether nodes have skiff's ingress, this one or others.
    pub serves_ingress: bool,
    pub containerd_address: Option<PathBuf>,
    pub registries: registries::RegistryArgs,
    pub cni_conf_dir: Option<PathBuf>,
    pub image_gc: skiff_kubelet::config::image_gc::Policy,
    pub pod_manifest_path: Option<PathBuf>,
    pub device_plugin_dir: Option<PathBuf>,
    pub volume_trash_retention: Duration,
    pub proxy_mode: skiff_proxy::Mode,
    /// How long certificates are valid.
    pub signing_duration: Duration,
    pub ipvs_scheduler: skiff_proxy::Scheduler,
    pub node_labels: BTreeMap<String, String>,
    pub node_taints: Vec<Taint>,
    /// Groups of nodes, and the command that has them.
    pub autoscaling: Option<(skiff_controllers::Autoscaling, PathBuf)>,
    pub max_pods: Option<u32>,
    pub runtime: runtime::Settings,
    pub eviction: skiff_kubelet::config::eviction::Settings,
    /// What pods are given before their host goes down.
    pub shutdown_grace: Grace,
    pub write_kubeconfig: PathBuf,
    pub disabled: Vec<String>,
}

impl ServerConfig {
    /// Reads `--config`, lays the flags over it and reports every fault at once.
    pub fn from_args(flags: ServerArgs) -> anyhow::Result<Self> {
        Self::checked(flags.with_file()?)
    }

    fn checked(args: ServerArgs) -> anyhow::Result<Self> {
        let mut faults = Faults::default();
        let addresses = Addresses::checked(&args, &mut faults);
        let autoscaling = autoscaling::checked(&args.groups, &mut faults);
        let Addresses { cluster_cidr, service_cidr, node_ip, other_node_ip, .. } = addresses;
        let ServerArgs { machine, folders, api, pods, edge, rules, services, .. } = args;
        let everywhere = addresses::unspecified(cluster_cidr.of_family(false).is_some());
        let bind = faults.parse("bind-address", args.listen.bind_address, everywhere);
        let data_dir = folders.data_dir.unwrap_or_else(|| DATA_DIR.into());
        let node_name =
            machine.node_name.unwrap_or_else(|| node_name::default(&data_dir, &mut faults));
        if !is_subdomain(&node_name) {
            faults.add(
                "node-name",
                &node_name,
                "is not a valid DNS subdomain: use lowercase letters, digits, '-' and '.'",
            );
        }
        if !data_dir.is_absolute() {
            faults.add("data-dir", data_dir.display(), "is not an absolute path");
        }
        let network_backend =
            faults.parse("network-backend", args.backend.network_backend, Backend::default());
        let node_ports =
            faults.range(api.service_node_port_range.as_deref().unwrap_or("30000-32767"));
        let proxy_mode = faults.parse("proxy-mode", rules.proxy_mode, skiff_proxy::Mode::default());
        let scheduler = skiff_proxy::Scheduler::default();
        let ipvs_scheduler = faults.parse("ipvs-scheduler", rules.ipvs_scheduler, scheduler);
        let datastore = Datastore::checked(
            args.datastore.datastore_endpoint,
            [
                args.datastore.datastore_cafile,
                args.datastore.datastore_certfile,
                args.datastore.datastore_keyfile,
            ],
            &mut faults,
        );
        let snapshots = snapshots::checked(
            args.snapshots,
            args.s3,
            &data_dir,
            datastore.is_some(),
            &mut faults,
        );
        let mut disabled = args.disable;
        let serves_dns = !disabled.iter().any(|part| part == "dns");
        let serves_ingress = !disabled.iter().any(|part| part == "ingress");
        let cluster_dns: Vec<IpAddr> = match joined(&services.cluster_dns) {
            None if serves_dns => service_cidr.iter().map(|range| range.address(10)).collect(),
            None => Vec::new(),
            Some(text) => text.split(',').filter_map(|ip| faults.read("cluster-dns", ip)).collect(),
        };
        for address in cluster_dns.iter().filter(|address| service_cidr.with(**address).is_none()) {
            faults.add("cluster-dns", address, &format!("is not in --service-cidr {service_cidr}"));
        }
        if args.disable_agent {
            disabled.extend(
                ["kubelet", "proxy", "network-policy", "ingress", "dns"].map(str::to_owned),
            );
        }
        for part in disabled.iter().filter(|part| !PARTS.contains(&part.as_str())) {
            faults.add(
                "disable",
                part,
                &format!("is not a component; valid values: {}", PARTS.join(", ")),
            );
        }
        for name in &pods.ingress_policy_namespace {
            if !is_subdomain(name) || name.contains('.') || name.len() > 63 {
                faults.add("ingress-policy-namespace", name, "is not a valid namespace name");
            }
        }
        let ingress_port = edge.ingress_http_port.unwrap_or(80);
        let health_port = edge.ingress_health_port.unwrap_or(10254);
        let no_pool = skiff_controllers::Pool::default();
        let pool = faults.parse("load-balancer-pool", joined(&args.load_balancer_pool), no_pool);
        let ranges = cluster_cidr.iter().map(|cidr| ("cluster-cidr", cidr));
        for (flag, cidr) in ranges.chain(service_cidr.iter().map(|cidr| ("service-cidr", cidr))) {
            let range = cidr.to_string().parse().ok();
            if let Some(range) = range.and_then(|range| pool.overlap(&range)) {
                faults.add("load-balancer-pool", range, &format!("overlaps --{flag} {cidr}"));
            }
        }
        let cluster_domain = services.cluster_domain.unwrap_or_else(|| "cluster.local".into());
        let config = Self {
            run_dir: folders.run_dir.unwrap_or_else(|| RUN_DIR.into()),
            log_dir: folders.log_dir.unwrap_or_else(|| "/var/log/pods".into()),
            signing_duration: faults.lifetime(api.cluster_signing_duration),
            node_labels: faults.pairs(&pods.node_label),
            node_taints: faults.taints(&pods.node_taint),
            autoscaling,
            max_pods: pods.max_pods,
            runtime: runtime::checked(&pods.runtime, &mut faults),
            eviction: eviction::checked(&pods.eviction, &mut faults),
            shutdown_grace: faults
                .grace(&pods.shutdown_grace_period, &pods.shutdown_grace_period_critical_pods),
            api: SocketAddr::new(bind, api.https_listen_port.unwrap_or(6443)),
            api_virtual_ip: virtual_ip::parse(args.api_virtual_ip.as_deref(), &mut faults),
            store_engine: faults.parse("store-engine", args.store_engine, EngineKind::default()),
            store_client: SocketAddr::from((
                Ipv4Addr::LOCALHOST,
                args.store_listen_port.unwrap_or(2379),
            )),
            store_peer: SocketAddr::new(bind, args.store_peer_port.unwrap_or(2380)),
            kubelet: SocketAddr::new(bind, pods.kubelet_port.unwrap_or(10250)),
            ingress: addresses::of_each_family(bind, ingress_port),
            ingress_health: (health_port != 0).then(|| SocketAddr::new(bind, health_port)),
            ingress_policy_namespaces: pods.ingress_policy_namespace,
            load_balancer_pool: pool,
            ingress_tls: addresses::of_each_family(bind, edge.ingress_https_port.unwrap_or(443)),
            ingress_status: [Some(node_ip), other_node_ip].into_iter().flatten().collect(),
            tls_san: api
                .tls_san
                .iter()
                .map(|name| name.trim().to_owned())
                .filter(|name| !name.is_empty())
                .collect(),
            acme: acme::checked(args.acme, &cluster_domain, &mut faults),
            cluster_domain,
            cluster_dns,
            serves_dns,
            serves_ingress,
            containerd_address: pods.containerd_address,
            registries: pods.registries,
            cni_conf_dir: pods.cni_conf_dir,
            image_gc: image_gc::checked(&pods.image_gc, &mut faults),
            pod_manifest_path: pods.pod_manifest_path,
            device_plugin_dir: pods.device_plugin_dir,
            volume_trash_retention: faults.time(
                "volume-trash-retention",
                &pods.volume_trash_retention,
                skiff_kubelet::config::TRASH_RETENTION,
            ),
            write_kubeconfig: api.write_kubeconfig.unwrap_or_else(|| KUBECONFIG.into()),
            data_dir,
            node_name,
            node_ip,
            node_ip_choice: addresses.choice,
            other_node_ip,
            datastore,
            snapshots,
            cluster_cidr,
            node_cidr_mask_size_ipv4: addresses.node_cidr_mask_size_ipv4,
            node_cidr_mask_size_ipv6: addresses.node_cidr_mask_size_ipv6,
            network_backend,
            service_cidr,
            node_ports,
            anonymous_auth: !api.disable_anonymous_auth,
            service_accounts: service_accounts::checked(args.service_accounts, &mut faults),
            oidc: oidc::checked(args.oidc, &mut faults),
            admission: args.admission,
            audit: audit::checked(args.audit, &mut faults),
            encryption: args.encryption,
            legacy_grpc_users: api.legacy_grpc_users.clone(),
            proxy_mode,
            ipvs_scheduler,
            disabled,
        };
        values::check(&config, &args.server, &mut faults);
        virtual_ip::check(&config, &mut faults);
        faults.finish()?;
        Ok(config)
    }

    /// What all machines of the cluster must agree on, by the names of the flags.
    pub fn shared_settings(&self) -> BTreeMap<String, String> {
        let (first, last) = self.node_ports;
        let off = [("dns", self.serves_dns), ("ingress", self.serves_ingress)];
        let off = off.into_iter().chain([("loadbalancer", self.enabled("loadbalancer"))]);
        let off: Vec<&str> = off.filter(|(_, on)| !on).map(|(part, _)| part).collect();
        let settings = [
            ("cluster-cidr", self.cluster_cidr.to_string()),
            ("service-cidr", self.service_cidr.to_string()),
            ("cluster-domain", self.cluster_domain.clone()),
            ("network-backend", self.network_backend.to_string()),
            ("node-cidr-mask-size-ipv4", self.node_cidr_mask_size_ipv4.to_string()),
            ("node-cidr-mask-size-ipv6", self.node_cidr_mask_size_ipv6.to_string()),
            ("service-node-port-range", format!("{first}-{last}")),
            ("https-listen-port", self.api.port().to_string()),
            ("cluster-signing-duration", format!("{}s", self.signing_duration.as_secs())),
            ("disable", off.join(",")),
            ("load-balancer-pool", self.load_balancer_pool.to_string()),
            ("anonymous-auth", self.anonymous_auth.to_string()),
            ("tls-san", self.tls_san.join(",")),
            ("ingress-policy-namespace", self.ingress_policy_namespaces.join(",")),
        ];
        let dns: Vec<String> = self.cluster_dns.iter().map(IpAddr::to_string).collect();
        let dns = (!dns.is_empty()).then(|| ("cluster-dns", dns.join(",")));
        settings.into_iter().chain(dns).map(|(name, value)| (name.to_owned(), value)).collect()
    }

    pub fn service_account_issuer(&self) -> String {
        format!("https://kubernetes.default.svc.{}", self.cluster_domain)
    }

    pub fn enabled(&self, part: &str) -> bool {
        !self.disabled.iter().any(|d| d == part)
    }

    /// Of a node whose control plane is elsewhere.
    pub fn without_control_plane(mut self) -> Self {
        self.disabled.extend(["store", "apiserver", "controllers", "scheduler"].map(str::to_owned));
        self.ingress_status.clear();
        self
    }

    /// Of one family or of both, the preferred one first.
    pub fn node_ips(&self) -> Vec<IpAddr> {
        [Some(self.node_ip), self.other_node_ip].into_iter().flatten().collect()
    }

    /// The node's addresses, and those by which it reaches itself.
    pub fn local_ips(&self) -> Vec<IpAddr> {
        let own = self.node_ips();
        let ipv6 = own.iter().any(IpAddr::is_ipv6).then_some(Ipv6Addr::LOCALHOST.into());
        [Some(Ipv4Addr::LOCALHOST.into()), ipv6].into_iter().flatten().chain(own).collect()
    }

    /// Where a client on this machine reaches the API.
    pub fn local_api(&self) -> SocketAddr {
        let ip = if self.api.ip().is_unspecified() {
            IpAddr::from(Ipv4Addr::LOCALHOST)
        } else {
            self.api.ip()
        };
        SocketAddr::new(ip, self.api.port())
    }
}

/// Everything that is wrong, told together.
#[derive(Default)]
pub struct Faults(Vec<String>);

impl Faults {
    pub fn add(&mut self, flag: &str, value: impl std::fmt::Display, why: &str) {
        self.0.push(skiff_kit::redact::urls(&format!("--{flag} {value} {why}")));
    }

    fn parse<T: FromStr>(&mut self, flag: &str, text: Option<String>, default: T) -> T
    where
        T::Err: std::fmt::Display,
    {
        let Some(text) = text else { return default };
        self.read(flag, &text).unwrap_or(default)
    }

    fn read<T: FromStr>(&mut self, flag: &str, text: &str) -> Option<T>
    where
        T::Err: std::fmt::Display,
    {
        let read = text.trim().parse();
        read.map_err(|error| self.add(flag, text, &format!("is invalid: {error}"))).ok()
    }

    fn time(&mut self, flag: &str, text: &Option<String>, default: Duration) -> Duration {
        let Some(text) = text else { return default };
        let read = self.read::<GoDuration>(flag, text).map(GoDuration::positive);
        if read == Some(None) {
            self.add(flag, text, "must not be negative");
        }
        read.flatten().unwrap_or(default)
    }

    fn grace(&mut self, whole: &Option<String>, critical: &Option<String>) -> Grace {
        let flags = ["shutdown-grace-period", "shutdown-grace-period-critical-pods"];
        let times = [whole, critical];
        let [whole, critical] = [0, 1].map(|at| self.time(flags[at], times[at], Duration::ZERO));
        Grace::new(whole, critical).unwrap_or_else(|why| {
            self.add(flags[1], format!("{}s", critical.as_secs_f64()), &why.to_string());
            Grace::default()
        })
    }

    /// Of certificates: a year at most, and long enough to be renewed in peace.
    fn lifetime(&mut self, text: Option<String>) -> Duration {
        let flag = "cluster-signing-duration";
        let Some(text) = text else { return LEAF_LIFETIME };
        match text.parse::<GoDuration>().map(GoDuration::positive) {
            Ok(Some(time)) if (MIN_LIFETIME..=LEAF_LIFETIME).contains(&time) => return time,
            Ok(_) => self.add(flag, &text, "must be from 1m to 8760h"),
            Err(error) => self.add(flag, &text, &format!("is invalid: {error}")),
        }
        LEAF_LIFETIME
    }

    pub fn range(&mut self, text: &str) -> (u16, u16) {
        let parsed =
            text.split_once('-').and_then(|(a, b)| Some((a.parse().ok()?, b.parse().ok()?)));
        match parsed {
            Some((first, last)) if first > 0 && first <= last => (first, last),
            _ => {
                self.add(
                    "service-node-port-range",
                    text,
                    "is not a port range such as 30000-32767",
                );
                (30000, 32767)
            }
        }
    }

    fn pairs(&mut self, texts: &[String]) -> BTreeMap<String, String> {
        let mut pairs = BTreeMap::new();
        for text in texts {
            match text.split_once('=') {
                Some((key, value)) if !key.is_empty() => {
                    drop(pairs.insert(key.to_owned(), value.to_owned()))
                }
                _ => self.add("node-label", text, "must have the form KEY=VALUE"),
            }
        }
        pairs
    }

    fn taints(&mut self, texts: &[String]) -> Vec<Taint> {
        let mut taints = Vec::new();
        for text in texts {
            let split = text.rsplit_once(':');
            match split {
                Some((head, effect @ ("NoSchedule" | "PreferNoSchedule" | "NoExecute"))) => {
                    let (key, value) = head.split_once('=').unwrap_or((head, ""));
                    taints.push(Taint {
                        key: key.into(),
                        value: value.into(),
                        effect: effect.into(),
                        time_added: None,
                    });
                }
                _ => self.add("node-taint", text, "must have the form KEY=VALUE:EFFECT"),
            }
        }
        taints
    }

    pub fn finish(self) -> anyhow::Result<()> {
        match self.0.len() {
            0 => Ok(()),
            _ => anyhow::bail!("invalid configuration:\n  {}", self.0.join("\n  ")),
        }
    }
}

fn host_name() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let name = name.trim().to_ascii_lowercase();
    if name.is_empty() { "localhost".into() } else { name }
}

/// RFC 1123 subdomain, as names of nodes are.
pub fn is_subdomain(name: &str) -> bool {
    let label = |l: &str| {
        !l.is_empty()
            && l.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-')
            && !l.starts_with('-')
            && !l.ends_with('-')
    };
    name.len() <= 253 && name.split('.').all(label)
}

#[cfg(test)]
mod tests {
    use super::groups::{ApiArgs, MachineArgs, PodArgs, PodRangeArgs, ServiceArgs};
    use super::*;

    fn named(name: &str) -> MachineArgs {
        MachineArgs { node_name: Some(name.into()), ..Default::default() }
    }

    pub(super) fn from_file(text: &str) -> anyhow::Result<ServerConfig> {
        let dir = tempfile::tempdir()?;
        let path = dir.path().join("config.yaml");
        std::fs::write(&path, format!("node-name: a\n{text}"))?;
        ServerConfig::from_args(ServerArgs { config: Some(path), ..Default::default() })
    }

    #[test]
    fn flags_win_over_the_file() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("config.yaml");
        std::fs::write(
            &path,
            "node-name: from-file\ncluster-cidr: 10.1.0.0/16\nkubelet-port: 10251\ndisable: [ingress]\n",
        )
        .expect("writes");
        let flags =
            ServerArgs { config: Some(path), machine: named("from-flag"), ..Default::default() };
        let config = ServerConfig::from_args(flags).expect("reads");
        assert_eq!(config.node_name, "from-flag");
        assert_eq!(config.cluster_cidr.to_string(), "10.1.0.0/16");
        assert_eq!(config.kubelet.port(), 10251);
        assert!(!config.enabled("ingress") && config.enabled("proxy"));
    }

    #[test]
    fn every_fault_is_told_at_once() {
        let flags = ServerArgs {
            machine: named("Node_1"),
            pod_range: PodRangeArgs { cluster_cidr: vec!["10.43.0.0/16".into()] },
            api: ApiArgs { service_node_port_range: Some("9-1".into()), ..Default::default() },
            pods: PodArgs { node_taint: vec!["a=b".into()], ..Default::default() },
            services: ServiceArgs { cluster_dns: vec!["10.9.0.10".into()], ..Default::default() },
            disable: vec!["web".into()],
            load_balancer_pool: vec!["192.0.2.240/28,10.43.9.1-10.43.9.9".into()],
            ..Default::default()
        };
        let text = ServerConfig::from_args(flags).expect_err("faults").to_string();
        for part in [
            "--node-name Node_1 is not a valid DNS subdomain",
            "--service-cidr 10.43.0.0/16 overlaps --cluster-cidr 10.43.0.0/16",
            "--service-node-port-range 9-1 is not a port range",
            "--node-taint a=b must have the form KEY=VALUE:EFFECT",
            "--cluster-dns 10.9.0.10 is not in --service-cidr 10.43.0.0/16",
            "--disable web is not a component",
            "--load-balancer-pool 10.43.9.1-10.43.9.9 overlaps --service-cidr 10.43.0.0/16",
        ] {
            assert!(text.contains(part), "{part} not in {text}");
        }
    }

    #[test]
    fn parts_are_left_out_one_by_one_or_with_commas() {
        #[derive(clap::Parser)]
        struct Program {
            #[command(flatten)]
            server: ServerArgs,
        }
        let line = "skiff --node-name a --disable ingress,dns --disable proxy";
        let flags = <Program as clap::Parser>::parse_from(line.split(' ')).server;
        let config = ServerConfig::from_args(flags).expect("reads");
        for part in PARTS {
            let off = ["ingress", "dns", "proxy"].contains(&part);
            assert_eq!(config.enabled(part), !off, "{part}");
        }
    }

    #[test]
    fn a_flag_that_takes_a_list_may_stand_twice() {
        #[derive(clap::Parser)]
        #[command(args_override_self = true)]
        struct Program {
            #[command(flatten)]
            server: ServerArgs,
        }
        let line = "skiff --node-name a --load-balancer-pool 192.0.2.7 --load-balancer-pool 192.0.2.9 \
                    --node-ip 192.0.2.1 --node-ip fd01::1 --cluster-cidr 10.1.0.0/16 --cluster-cidr fd09::/56";
        let flags = <Program as clap::Parser>::parse_from(line.split(' ')).server;
        let config = ServerConfig::from_args(flags).expect("reads");
        assert_eq!(config.load_balancer_pool.to_string(), "192.0.2.7,192.0.2.9");
        assert_eq!(config.cluster_cidr.to_string(), "10.1.0.0/16,fd09::/56");
        assert_eq!(config.node_ips().len(), 2);
    }

    #[test]
    fn an_unknown_key_in_the_file_is_named() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("config.yaml");
        std::fs::write(&path, "node-nam: x\n").expect("writes");
        let flags = ServerArgs { config: Some(path), ..Default::default() };
        let text = format!("{:#}", ServerConfig::from_args(flags).expect_err("unknown key"));
        assert!(text.contains("node-nam"), "{text}");
    }
}
