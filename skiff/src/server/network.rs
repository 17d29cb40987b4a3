//! The node's own pod network: the CNI configuration for the bridge plugin, and the plugin
//! itself, which is this binary under another name.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use serde_json::{Value, json};
use skiff_cni::CniError;
use skiff_cni::addr::Cidr;
use skiff_host::file::{self, Survives};
use skiff_kit::backoff::Backoff;
use skiff_kit::panics;
use skiff_kubelet::network::{BuiltIn, Environment};
use skiff_proxy::monitor::Monitor;
use tokio_util::sync::CancellationToken;

use crate::config::ServerConfig;

pub const NETWORK: &str = "skiff";
pub const BRIDGE: &str = skiff_cni::names::POD_BRIDGE;

/// Where things of the pod network are, below the data folder.
pub struct Paths {
    pub conf: PathBuf,
    pub bin: PathBuf,
    pub leases: PathBuf,
    pub results: PathBuf,
}

impl Paths {
    pub fn new(data_dir: &Path) -> Self {
        let cni = data_dir.join("cni");
        Self {
            conf: cni.join("net.d"),
            bin: cni.join("bin"),
            leases: cni.join("networks"),
            results: cni.join("results"),
        }
    }
}

/// The bridge plugin, called without a process: starting this binary costs more than the call.
pub fn built_in() -> BuiltIn {
    BuiltIn {
        kind: skiff_cni::PLUGIN_TYPE,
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

/// Makes the folders and the plugin. The configuration may be there from before, and serves until the Node object
/// says otherwise.
pub fn prepare(config: &ServerConfig) -> anyhow::Result<()> {
    let paths = Paths::new(&config.data_dir);
    for dir in [&paths.conf, &paths.bin, &paths.leases] {
        std::fs::create_dir_all(dir)
            .with_context(|| format!("create directory {}", dir.display()))?;
    }
    skiff_proxy::host::load_br_netfilter();
    if nix::net::if_::if_nametoindex(BRIDGE).is_ok() {
        // Earlier releases created the bridge without these options. On failure, the sysctls apply.
        let args = format!("link set {BRIDGE} type bridge nf_call_iptables 1 nf_call_ip6tables 1");
        let _ = std::process::Command::new("ip").args(args.split(' ')).status();
    }
    link_plugin(&paths.bin)
}

/// Writes the configuration for the node's ranges of pod addresses, one a family.
pub fn write(config: &ServerConfig, pods: &[Cidr], mtu: u32) -> anyhow::Result<()> {
    let paths = Paths::new(&config.data_dir);
    let cluster: Vec<String> = config.cluster_cidr.iter().map(|range| range.to_string()).collect();
    let ranges: Vec<Value> =
        pods.iter().map(|pods| json!([{"subnet": pods.to_string()}])).collect();
    let list = json!({
        "cniVersion": "1.0.0",
        "name": NETWORK,
        "plugins": [{
            "type": skiff_cni::PLUGIN_TYPE,
            "bridge": BRIDGE,
            "isDefaultGateway": true,
            // A Node that was deleted may come back with another range.
            "forceAddress": true,
            "mtu": mtu,
            "hairpinMode": true,
            "ipMasq": true,
            "capabilities": {"portMappings": true, "ips": true},
            "nonMasqueradeCIDRs": cluster,
            "ipam": {
                "type": "host-local",
                "ranges": ranges,
                "dataDir": paths.leases,
            },
        }],
    });
    let path = conf_path(&config.data_dir);
    let text = serde_json::to_string_pretty(&list)?;
    replace(&path, &text)
        .with_context(|| format!("write the pod network's configuration {}", path.display()))
}

/// The cluster CIDRs of the configuration that a node has written to this data directory.
pub fn stored_cluster_cidr(data_dir: &Path) -> Option<Vec<String>> {
    let list: Value = serde_json::from_slice(&std::fs::read(conf_path(data_dir)).ok()?).ok()?;
    serde_json::from_value(list["plugins"][0]["nonMasqueradeCIDRs"].clone()).ok()
}

/// Renamed into place: a plugin call never sees half a file. What is there as it should be is
/// left alone, and on a full disk what is there stays: a server with an older file is better
/// than none.
fn replace(path: &Path, text: &str) -> io::Result<()> {
    let there = std::fs::read_to_string(path);
    if there.as_ref().is_ok_and(|there| there == text) {
        return Ok(());
    }
    match file::replace(path, text.as_bytes(), 0o644, Survives::PowerCut) {
        Err(error) if there.is_ok() && error.kind() == io::ErrorKind::StorageFull => {
            tracing::warn!("cannot update {}, keeping the old version: {error}", path.display());
            Ok(())
        }
        written => written,
    }
}

/// A flush is announced rule by rule: this long after the first announcement it is looked at once.
const SETTLE: Duration = Duration::from_millis(100);

/// Puts masquerade and host ports back when another program has flushed them; the proxy does the
/// same for the rules of Services. The kernel announces it, so nothing is looked at meanwhile.
pub async fn keep_rules(config: Arc<ServerConfig>, shutdown: CancellationToken) {
    let mut backoff = Backoff::new(SETTLE, Duration::from_secs(30));
    // One that stopped for good would leave pods without the outside after the next flush.
    while let Err(panicked) = panics::caught(follow_rules(&config, &shutdown)).await {
        panicked.tell("pod-network", "changes of nftables");
        tokio::time::sleep(backoff.next()).await;
    }
}

async fn follow_rules(config: &Arc<ServerConfig>, shutdown: &CancellationToken) {
    panics::drill("pod-network", "changes of nftables");
    let mut monitor = match Monitor::of_pod_network() {
        Ok(monitor) => monitor,
        Err(error) => {
            tracing::warn!(%error, "cannot watch nftables; after a ruleset flush, pods lose external connectivity until the next pod \
                 starts");
            return;
        }
    };
    while let Some(Ok(())) = shutdown.run_until_cancelled(monitor.disturbed()).await {
        tokio::time::sleep(SETTLE).await;
        let config = config.clone();
        let repaired = tokio::task::spawn_blocking(move || panics::catch(|| repair(&config))).await;
        match repaired {
            // Cancelled: the process ends.
            Ok(Ok(Ok(false))) | Err(_) => {}
            Ok(Err(panicked)) => panicked.tell("pod-network", "the rules"),
            Ok(Ok(Ok(true))) => {
                tracing::info!("restored pod network rules that another program removed")
            }
            Ok(Ok(Err(error))) => {
                tracing::warn!("cannot restore the pod network rules: {error:#}")
            }
        }
    }
}

fn repair(config: &ServerConfig) -> anyhow::Result<bool> {
    let path = &conf_path(&config.data_dir);
    let text = std::fs::read(path).with_context(|| format!("read {}", path.display()))?;
    let list: Value = serde_json::from_slice(&text)?;
    let mut conf = list["plugins"][0].clone();
    conf["name"] = list["name"].clone();
    conf["cniVersion"] = list["cniVersion"].clone();
    let repaired = skiff_cni::repair_rules(&conf)?;
    // `nft flush ruleset` takes the table of cluster DNS along.
    if repaired && config.enabled("dns") {
        skiff_dns::host::prepare(&config.cluster_dns)?;
    }
    Ok(repaired)
}

fn conf_path(data_dir: &Path) -> PathBuf {
    Paths::new(data_dir).conf.join("10-skiff.conflist")
}

/// A plugin is found by its type's name; this binary answers to it. The link is made anew at
/// each start, since the binary may have moved.
fn link_plugin(dir: &Path) -> anyhow::Result<()> {
    let link = dir.join(skiff_cni::PLUGIN_TYPE);
    let program = std::env::current_exe().context("find the path of the skiff binary")?;
    let program = in_place(&program);
    if std::fs::read_link(&link).is_ok_and(|there| there == program) {
        return Ok(());
    }
    let temp = dir.join(".plugin.tmp");
    let _ = std::fs::remove_file(&temp);
    std::os::unix::fs::symlink(&program, &temp)
        .and_then(|()| std::fs::rename(&temp, &link))
        .with_context(|| format!("link the network plugin {}", link.display()))
}

/// Where a program is that was replaced by another version while it runs: the kernel calls it
/// `/usr/local/bin/skiff (deleted)` then.
pub(super) fn in_place(program: &Path) -> PathBuf {
    let path = program.to_string_lossy();
    path.strip_suffix(" (deleted)").map_or_else(|| program.to_owned(), PathBuf::from)
}
