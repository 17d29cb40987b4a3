//! The configuration of the kubelet, its containerd and its CNI plugins.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::Value;
use skiff_admin::registries::RegistryArgs;
use skiff_cluster::directories::{Dirs, RUN_DIR};
use skiff_cni::CniError;
use skiff_kubelet::Config;
use skiff_kubelet::config::TRASH_RETENTION;
use skiff_kubelet::config::cgroups::Layout;
use skiff_kubelet::config::shutdown::Grace;
use skiff_kubelet::host::cni_dirs::CniDirs;
use skiff_kubelet::network::{self, BuiltIn, Environment};
use skiff_kubelet::setup::{Setup, own_containerd};
use skiff_proto::model::Taint;
use skiff_proxy::pod_network::conf::Paths;

use super::groups::PodArgs;
use super::{Common, Faults, eviction, image_gc, runtime};

/// How often the node of an all-in-one renews its Lease. It lives and dies with its control
/// plane, so its heartbeat tells nothing that the process does not. A heartbeat costs one
/// block of the log, 4 KiB, and nothing cheaper is durable: upstream's ten seconds would write
/// 35 MB a day, this writes 1.2 MB. Other nodes keep upstream's ten seconds.
const HEARTBEAT: Duration = Duration::from_secs(300);
/// What the Lease says it lasts, four heartbeats as upstream. The node lifecycle controller
/// grants that much only to the kubelet in its own process, and upstream's 40 seconds to all others.
const LEASE_DURATION: Duration = Duration::from_secs(1200);

#[derive(Debug)]
pub struct Kubelet {
    pub setup: Setup,
    pub listen: SocketAddr,
    pub health_port: Option<u16>,
    pub dirs: Dirs,
    pub registries: RegistryArgs,
    /// Whether it serves the counters of the node's Service proxy.
    pub has_proxy: bool,
}

pub(super) fn config(args: &PodArgs, common: &Common, faults: &mut Faults) -> Kubelet {
    let Dirs { data_dir, run_dir, .. } = &common.dirs;
    let settings = runtime::checked(&args.runtime, faults);
    let log_rotation = runtime::log_rotation(&args.runtime, faults);
    let own = own_containerd(data_dir, run_dir);
    let runtime = skiff_kubelet::runtime::Config {
        state_dir: run_dir.clone(),
        pull: args.registries.pull_options(),
        handlers: settings.handlers,
        default_handler: settings.default_handler,
        prefers_crun: settings.prefers_crun,
        shim: settings.shim,
        log_max_bytes: log_rotation.0,
        log_max_files: log_rotation.1,
        is_external: args.containerd_address.is_some(),
        data_dir: data_dir.clone(),
        ..skiff_kubelet::runtime::Config::new(
            args.containerd_address.clone().unwrap_or_else(|| own.socket()),
        )
    };
    let paths = Paths::new(data_dir);
    // A host has only one node with the default run directory.
    let cni_dirs = (args.cni_conf_dir.is_none() && run_dir == Path::new(RUN_DIR)).then(|| {
        CniDirs { conf_dir: paths.conf.clone(), plugin: paths.bin.join(skiff_cni::PLUGIN_TYPE) }
    });
    let network = network::Config {
        conf_dir: args.cni_conf_dir.clone().unwrap_or(paths.conf),
        bin_dirs: vec![paths.bin, "/opt/cni/bin".into(), "/usr/lib/cni".into()],
        built_in: args.cni_conf_dir.is_none().then(built_in),
        netns_dir: run_dir.join("netns"),
        prefers_ipv6: !common.addresses.cluster_cidr.first().is_ipv4(),
        cache_dir: paths.results,
    };
    let kubelet = Config {
        cni_dirs,
        cgroup_layout: if run_dir == Path::new(RUN_DIR) {
            Layout::Standard
        } else {
            Layout::Nested
        },
        log_rotation,
        pod_max_pids: settings.pod_max_pids,
        allowed_unsafe_sysctls: settings.allowed_unsafe_sysctls,
        ..node(args, common, faults)
    };
    let containerd = args.containerd_address.is_none().then_some(own);
    Kubelet {
        setup: Setup { kubelet, runtime, network, containerd },
        listen: common.ports.kubelet,
        health_port: Some(args.kubelet_health_port.unwrap_or(10248)).filter(|port| *port != 0),
        dirs: common.dirs.clone(),
        registries: args.registries.clone(),
        has_proxy: common.enabled.proxy,
    }
}

fn node(args: &PodArgs, common: &Common, faults: &mut Faults) -> Config {
    let Common { dirs, enabled, .. } = common;
    let mut defaults = Config::new(&common.node_name, common.addresses.node_ip);
    let (labels, taints) = labels_and_taints(args, faults);
    if enabled.apiserver {
        defaults
            .default_labels
            .insert("node-role.kubernetes.io/control-plane".into(), "true".into());
    }
    if enabled.controllers {
        (defaults.lease_renew_interval, defaults.lease_duration) = (HEARTBEAT, LEASE_DURATION);
    }
    let mut eviction = eviction::checked(&args.eviction, faults);
    eviction.image_dir = match args.containerd_address {
        None => Some(dirs.data_dir.join("containerd")),
        Some(_) => Some("/var/lib/containerd".into()).filter(|default: &PathBuf| default.exists()),
    };
    Config {
        root_dir: dirs.data_dir.join("kubelet"),
        volumes_dir: dirs.data_dir.join("volumes"),
        trash_retention: faults.time(
            "volume-trash-retention",
            &args.volume_trash_retention,
            TRASH_RETENTION,
        ),
        pod_manifest_path: args.pod_manifest_path.clone(),
        device_plugin_path: args.device_plugin_dir.clone(),
        cri_socket: Some(dirs.run_dir.join("cri.sock")),
        log_dir: dirs.log_dir.clone(),
        cgroup_root: dirs.cgroup_root(),
        cluster_domain: common.cluster_domain.clone(),
        other_node_ip: common.addresses.other_node_ip,
        cluster_dns: common.cluster_dns.clone(),
        labels,
        taints,
        image_gc: image_gc::checked(&args.image_gc, faults),
        max_pods: args.max_pods.unwrap_or(defaults.max_pods),
        eviction,
        shutdown_grace: grace(args, faults),
        node_port: common.ports.kubelet.port(),
        ingress_ports: common.ingress_ports().into_iter().collect(),
        version: skiff_kit::version::of_kubernetes(),
        ..defaults
    }
}

fn grace(args: &PodArgs, faults: &mut Faults) -> Grace {
    let flag = "shutdown-grace-period-critical-pods";
    let whole = faults.time("shutdown-grace-period", &args.shutdown_grace_period, Duration::ZERO);
    let critical = faults.time(flag, &args.shutdown_grace_period_critical_pods, Duration::ZERO);
    Grace::new(whole, critical).unwrap_or_else(|why| {
        faults.add(flag, format!("{}s", critical.as_secs_f64()), &why.to_string());
        Grace::default()
    })
}

pub fn labels_and_taints(
    args: &PodArgs,
    faults: &mut Faults,
) -> (BTreeMap<String, String>, Vec<Taint>) {
    let (mut labels, mut taints) = (BTreeMap::new(), Vec::new());
    for text in &args.node_label {
        match text.split_once('=') {
            Some((key, value)) if !key.is_empty() => drop(labels.insert(key.into(), value.into())),
            _ => faults.add("node-label", text, "must have the form KEY=VALUE"),
        }
    }
    for text in &args.node_taint {
        match text.rsplit_once(':') {
            Some((head, effect @ ("NoSchedule" | "PreferNoSchedule" | "NoExecute"))) => {
                let (key, value) = head.split_once('=').unwrap_or((head, ""));
                let [key, value, effect] = [key, value, effect].map(str::to_owned);
                taints.push(Taint { key, value, effect, time_added: None });
            }
            _ => faults.add("node-taint", text, "must have the form KEY=VALUE:EFFECT"),
        }
    }
    (labels, taints)
}

/// The bridge plugin, called without a process: starting this binary costs more than the call.
fn built_in() -> BuiltIn {
    BuiltIn {
        kind: skiff_cni::PLUGIN_TYPE,
        no_shaping: skiff_cni::error::NO_SHAPING,
        answer: |environment, input| call(skiff_cni::answer, environment, input),
        restore: |environment, input| {
            call(|of, input| skiff_cni::restore(of, input).map(|()| None), environment, input)
        },
    }
}

fn call(
    plugin: impl Fn(&dyn Fn(&str) -> Option<String>, &[u8]) -> Result<Option<Value>, CniError>,
    environment: &Environment,
    input: &[u8],
) -> Result<Option<Value>, Value> {
    let of = |name: &str| {
        let found = environment.iter().find(|(key, _)| *key == name);
        found.map(|(_, value)| value.clone())
    };
    plugin(&of, input).map_err(|error| {
        let version = skiff_cni::request::answer_version(input);
        skiff_cni::reply::render_error(&error, &version)
    })
}
