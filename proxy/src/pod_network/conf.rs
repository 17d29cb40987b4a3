//! The node's own pod network: the CNI configuration for the bridge plugin, and the plugin
//! itself, which is this binary under another name.

use std::io;
use std::path::{Path, PathBuf};

use anyhow::Context;
use serde_json::{Value, json};
use skiff_cni::addr::Cidr;
use skiff_host::file::{self, Survives};
use skiff_host::program::Program;

use super::Config;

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

/// Makes the folders and the plugin. The configuration may be there from before, and serves until the Node object
/// says otherwise.
pub(super) fn prepare(config: &Config) -> anyhow::Result<()> {
    let paths = Paths::new(&config.data_dir);
    for dir in [&paths.conf, &paths.bin, &paths.leases] {
        std::fs::create_dir_all(dir)
            .with_context(|| format!("create directory {}", dir.display()))?;
    }
    crate::kernel::sysctl::load_br_netfilter();
    if nix::net::if_::if_nametoindex(BRIDGE).is_ok() {
        // Earlier releases created the bridge without these options. On failure, the sysctls apply.
        let args = format!("link set {BRIDGE} type bridge nf_call_iptables 1 nf_call_ip6tables 1");
        let _ = Program::new("ip", args.split(' ')).run();
    }
    link_plugin(&paths.bin)
}

/// Writes the configuration for the node's ranges of pod addresses, one a family.
pub(super) fn write(config: &Config, pods: &[Cidr], mtu: u32) -> anyhow::Result<()> {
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

pub(super) fn conf_path(data_dir: &Path) -> PathBuf {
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
pub fn in_place(program: &Path) -> PathBuf {
    let path = program.to_string_lossy();
    path.strip_suffix(" (deleted)").map_or_else(|| program.to_owned(), PathBuf::from)
}
