//! The settings that the components of one host must agree on.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use skiff_cluster::directories::{DATA_DIR, Dirs, RUN_DIR};
use skiff_cluster::join::place;
use skiff_cluster::node_name;
use skiff_cni::backend::{Backend, IPV6_MIN_MTU};
use skiff_controllers::Pool;

use super::addresses::{self, Addresses};
use super::groups::MachineArgs;
use super::ports::Ports;
use super::{Faults, ServerArgs, is_subdomain, joined, restart};

/// The values of `--disable`.
const COMPONENTS: [&str; 8] = [
    "controllers",
    "scheduler",
    "kubelet",
    "proxy",
    "network-policy",
    "ingress",
    "dns",
    "loadbalancer",
];

#[derive(Debug)]
pub struct Common {
    pub dirs: Dirs,
    pub node_name: String,
    pub addresses: Addresses,
    pub ports: Ports,
    pub enabled: Enabled,
    /// False if the servers use an external etcd.
    pub has_embedded_store: bool,
    pub cluster_domain: String,
    /// One address for each IP family. If there is none, pods use their node's resolvers.
    pub cluster_dns: Vec<IpAddr>,
    pub load_balancer_pool: Pool,
    pub network_backend: Backend,
    /// The hosts of `--server`, as `HOST:PORT`.
    pub servers: Vec<String>,
    pub proxy_mode: skiff_proxy::Mode,
    pub restart_drain_time: Duration,
}

/// What runs on this host. A standalone component assumes that the node's other components run beside it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Enabled {
    pub apiserver: bool,
    pub controllers: bool,
    pub scheduler: bool,
    pub kubelet: bool,
    /// False with `--cni-conf-dir`.
    pub pod_network: bool,
    pub proxy: bool,
    pub network_policy: bool,
    pub ingress: bool,
    pub dns: bool,
    /// The last three say whether the cluster has the component, even if this host is not a node.
    pub loadbalancer: bool,
    pub cluster_ingress: bool,
    pub cluster_dns: bool,
}

impl Enabled {
    fn new(args: &ServerArgs, apiserver: bool, faults: &mut Faults) -> Self {
        for name in args.disable.iter().filter(|name| !COMPONENTS.contains(&name.as_str())) {
            let why = format!("is not a component; valid values: {}", COMPONENTS.join(", "));
            faults.add("disable", name, &why);
        }
        let [controllers, scheduler, kubelet, proxy, network_policy, ingress, dns, loadbalancer] =
            COMPONENTS.map(|name| args.disable.iter().all(|disabled| disabled != name));
        let is_node = !args.disable_agent;
        Self {
            apiserver,
            controllers: apiserver && controllers,
            scheduler: apiserver && scheduler,
            kubelet: is_node && kubelet,
            pod_network: is_node && kubelet && args.pods.cni_conf_dir.is_none(),
            proxy: is_node && proxy,
            network_policy: is_node && network_policy,
            ingress: is_node && ingress,
            dns: is_node && dns,
            loadbalancer,
            cluster_ingress: ingress,
            cluster_dns: dns,
        }
    }
}

impl Common {
    pub(super) fn new(args: &ServerArgs, has_apiserver: bool, faults: &mut Faults) -> Self {
        let addresses = Addresses::checked(args, faults);
        let everywhere = addresses::unspecified(addresses.cluster_cidr.of_family(false).is_some());
        let bind = faults.parse("bind-address", args.listen.bind_address.clone(), everywhere);
        let folders = args.folders.clone();
        let dirs = Dirs {
            data_dir: folders.data_dir.unwrap_or_else(|| DATA_DIR.into()),
            run_dir: folders.run_dir.unwrap_or_else(|| RUN_DIR.into()),
            log_dir: folders.log_dir.unwrap_or_else(|| "/var/log/pods".into()),
        };
        if !dirs.data_dir.is_absolute() {
            faults.add("data-dir", dirs.data_dir.display(), "is not an absolute path");
        }
        let enabled = Enabled::new(args, has_apiserver, faults);
        let backend = args.backend.network_backend.clone();
        check_pod_mtu(args, &addresses, faults);
        Self {
            node_name: name(&args.machine, &dirs.data_dir, faults),
            ports: Ports::new(args, bind),
            has_embedded_store: args
                .datastore
                .datastore_endpoint
                .iter()
                .all(|url| url.trim().is_empty()),
            cluster_domain: args
                .services
                .cluster_domain
                .as_deref()
                .unwrap_or("cluster.local")
                .into(),
            cluster_dns: cluster_dns(args, &addresses, enabled.cluster_dns, faults),
            load_balancer_pool: pool(args, &addresses, faults),
            network_backend: faults.parse("network-backend", backend, Backend::default()),
            servers: args.server.iter().filter_map(|url| place(url)).collect(),
            proxy_mode: faults.parse(
                "proxy-mode",
                args.rules.proxy_mode.clone(),
                Default::default(),
            ),
            restart_drain_time: restart::drain_time(&args.restart, faults),
            dirs,
            addresses,
            enabled,
        }
    }

    /// The addresses at which this node's DNS server listens.
    pub fn own_dns(&self) -> Vec<IpAddr> {
        if self.enabled.dns { self.cluster_dns.clone() } else { Vec::new() }
    }
}

fn name(args: &MachineArgs, data_dir: &Path, faults: &mut Faults) -> String {
    let name = match args.node_name.clone().map_or_else(|| node_name::default(data_dir), Ok) {
        Ok(name) => name,
        Err(error) => {
            faults.add("node-name", "is required:", &error.to_string());
            return String::new();
        }
    };
    // Pods and volumes are bound to the name that the node has.
    if let Some(number) = args.numeric_name.as_ref().filter(|number| **number != name)
        && node_name::stored(data_dir).as_ref() == Some(number)
    {
        tracing::warn!(
            "this node keeps the name {number}, which an earlier version read from `node-name: {name}`. \
             Change the key to '{number}', or to '{name}' to rename the node"
        );
        return number.clone();
    }
    if !is_subdomain(&name) {
        let mut why =
            "is not a valid DNS subdomain: use lowercase letters, digits, '-' and '.'".to_owned();
        if args.node_name.is_none() {
            why += ". The default is the hostname: rename the host, pass --node-name, or set \
                    node-name in /etc/skiff/config.yaml if you installed the package";
        }
        faults.add("node-name", &name, &why);
    }
    name
}

fn check_pod_mtu(args: &ServerArgs, addresses: &Addresses, faults: &mut Faults) {
    // Every IPv4 host must accept 576 bytes. The largest packet must still fit into a tunnel's.
    let (min, max) = match addresses.cluster_cidr.of_family(false) {
        Some(_) => (IPV6_MIN_MTU, 65000),
        None => (576, 65000),
    };
    if let Some(mtu) = args.pods.pod_mtu.filter(|mtu| !(min..=max).contains(mtu)) {
        let family = if min == IPV6_MIN_MTU { " in a cluster with IPv6" } else { "" };
        faults.add("pod-mtu", mtu, &format!("must be between {min} and {max}{family}"));
    }
}

fn cluster_dns(
    args: &ServerArgs,
    addresses: &Addresses,
    is_served: bool,
    faults: &mut Faults,
) -> Vec<IpAddr> {
    let service_cidr = addresses.service_cidr;
    let dns: Vec<IpAddr> = match joined(&args.services.cluster_dns) {
        None if is_served => service_cidr.iter().map(|range| range.address(10)).collect(),
        None => Vec::new(),
        Some(text) => text.split(',').filter_map(|ip| faults.read("cluster-dns", ip)).collect(),
    };
    for address in dns.iter().filter(|address| service_cidr.with(**address).is_none()) {
        faults.add("cluster-dns", address, &format!("is not in --service-cidr {service_cidr}"));
    }
    dns
}

fn pool(args: &ServerArgs, addresses: &Addresses, faults: &mut Faults) -> Pool {
    let pool =
        faults.parse("load-balancer-pool", joined(&args.load_balancer_pool), Pool::default());
    let ranges = addresses.cluster_cidr.iter().map(|cidr| ("cluster-cidr", cidr));
    for (flag, cidr) in
        ranges.chain(addresses.service_cidr.iter().map(|cidr| ("service-cidr", cidr)))
    {
        let range = cidr.to_string().parse().ok();
        if let Some(range) = range.and_then(|range| pool.overlap(&range)) {
            faults.add("load-balancer-pool", range, &format!("overlaps --{flag} {cidr}"));
        }
    }
    pool
}
