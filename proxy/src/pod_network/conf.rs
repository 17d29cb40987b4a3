//! The node's own pod network: the CNI configuration for the bridge plugin, and the plugin
//! itself, which is this binary under another name.
//!
//! Only the bridge plugin's entry in the file belongs to skiff. Add-ons chain their plugins after it.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use serde_json::{Value, json};
use skiff_cni::addr::Cidr;
use skiff_cni::backend::{Backend, Node};
use skiff_host::file::{self, Survives};

use super::{Config, rules};

pub const NETWORK: &str = "skiff";
pub const BRIDGE: &str = skiff_cni::names::POD_BRIDGE;

/// An installer that edits the file in place leaves it invalid for a moment.
const READ_ATTEMPTS: u32 = 5;
const READ_PAUSE: Duration = Duration::from_millis(100);

/// Where things of the pod network are, below the data folder.
pub struct Paths {
    pub conf: PathBuf,
    pub bin: PathBuf,
    pub leases: PathBuf,
    pub results: PathBuf,
    /// The name of the backend in use, for `skiff check`.
    pub backend: PathBuf,
}

impl Paths {
    pub fn new(data_dir: &Path) -> Self {
        let cni = data_dir.join("cni");
        Self {
            conf: cni.join("net.d"),
            bin: cni.join("bin"),
            leases: cni.join("networks"),
            results: cni.join("results"),
            backend: cni.join("backend"),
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
    if stored_backend(&config.data_dir) != Some(config.backend)
        && let Err(error) = replace(&paths.backend, &config.backend.to_string())
    {
        tracing::warn!("cannot write {}: {error}", paths.backend.display());
    }
    skiff_requirements::load_br_netfilter();
    // Earlier releases created the bridge without these options. On failure, the sysctls apply.
    let _ = skiff_cni::link::enable_bridge_netfilter(BRIDGE);
    link_plugin(&paths.bin)
}

/// Writes the configuration for the node's ranges of pod addresses, one a family.
pub(super) fn write(config: &Config, node: &Node) -> anyhow::Result<()> {
    let paths = Paths::new(&config.data_dir);
    let cluster: Vec<String> = config.cluster_cidr.iter().map(|range| range.to_string()).collect();
    let ranges: Vec<Value> =
        node.pods.iter().map(|pods| json!([{"subnet": pods.to_string()}])).collect();
    let mut entry = json!({
        "type": skiff_cni::PLUGIN_TYPE,
        "bridge": BRIDGE,
        "isDefaultGateway": true,
        // A Node that was deleted may come back with another range.
        "forceAddress": true,
        "mtu": node.mtu,
        "hairpinMode": true,
        "ipMasq": true,
        "capabilities": {"portMappings": true, "ips": true, "bandwidth": true},
        "nonMasqueradeCIDRs": cluster,
        "ipam": {
            "type": "host-local",
            "ranges": ranges,
            "dataDir": paths.leases,
        },
    });
    if node.routes_between_pods {
        entry["portIsolation"] = true.into();
        entry["ipam"]["routes"] = node.pods.iter().flat_map(routes_through_gateway).collect();
    }
    let path = conf_path(&config.data_dir);
    let stored = read_settled(&path);
    if stored.as_ref() == Some(&merge(stored.clone(), &entry)) {
        return Ok(());
    }
    // The file makes the node Ready, so a failure of the rules must be known first.
    rules::write(config, &entry);
    let text = serde_json::to_string_pretty(&merge(read(&path), &entry))?;
    replace(&path, &text)
        .with_context(|| format!("write the pod network's configuration {}", path.display()))
}

/// The routes with which a pod sends everything to its gateway. The halves of the range win over
/// the route to the whole range that comes with the pod's address. The half with the gateway is
/// last: after it, IPv6 accepts no further route through that gateway.
fn routes_through_gateway(pods: &Cidr) -> [Value; 3] {
    let half = |address| Cidr::new(address, pods.prefix_len() + 1).truncated();
    [Cidr::default_route(pods.addr()), half(pods.broadcast()), half(pods.network())]
        .map(|destination| json!({"dst": destination.to_string()}))
}

/// Puts skiff's entry into a stored configuration, and keeps everything else.
fn merge(stored: Option<Value>, entry: &Value) -> Value {
    let mut list = stored.unwrap_or_else(|| json!({}));
    let mut plugins = list["plugins"].as_array().cloned().unwrap_or_default();
    let position = plugins.iter().position(is_own).unwrap_or(0);
    plugins.retain(|plugin| !is_own(plugin));
    let mut entry = entry.clone();
    // Multus would pass a pod's limits to both plugins, and the second would fail.
    if plugins.iter().any(|plugin| plugin["type"] == "bandwidth") {
        entry["capabilities"]["bandwidth"] = false.into();
    }
    plugins.insert(position, entry);
    if !list["cniVersion"].is_string() {
        list["cniVersion"] = "1.0.0".into();
    }
    list["name"] = NETWORK.into();
    list["plugins"] = plugins.into();
    list
}

fn is_own(plugin: &Value) -> bool {
    plugin["type"] == skiff_cni::PLUGIN_TYPE
}

/// `None` if the file is missing or is not a JSON object.
fn read(path: &Path) -> Option<Value> {
    serde_json::from_slice(&std::fs::read(path).ok()?).ok().filter(Value::is_object)
}

fn read_settled(path: &Path) -> Option<Value> {
    for _ in 0..READ_ATTEMPTS {
        let list = read(path);
        if list.is_some() || !path.exists() {
            return list;
        }
        std::thread::sleep(READ_PAUSE);
    }
    None
}

/// skiff's entry in the configuration that a node has written to this data directory.
pub(super) fn stored_entry(data_dir: &Path) -> Option<Value> {
    read(&conf_path(data_dir))?["plugins"].as_array()?.iter().find(|plugin| is_own(plugin)).cloned()
}

/// The cluster CIDRs of the configuration that a node has written to this data directory.
pub fn stored_cluster_cidr(data_dir: &Path) -> Option<Vec<String>> {
    serde_json::from_value(stored_entry(data_dir)?["nonMasqueradeCIDRs"].take()).ok()
}

/// The backend with which the node of this data directory last ran. An agent gets it from its
/// server, so it is in no flag or configuration file there.
pub fn stored_backend(data_dir: &Path) -> Option<Backend> {
    std::fs::read_to_string(Paths::new(data_dir).backend).ok()?.parse().ok()
}

/// Renamed into place: a plugin call never sees half a file. On a full disk what is there stays: a
/// server with an older file is better than none.
fn replace(path: &Path, text: &str) -> io::Result<()> {
    match file::replace(path, text.as_bytes(), 0o644, Survives::PowerCut) {
        Err(error) if path.exists() && error.kind() == io::ErrorKind::StorageFull => {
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

#[cfg(test)]
mod tests {
    use super::*;

    fn own(mtu: u32, bandwidth: bool) -> Value {
        json!({"type": "skiff-bridge", "mtu": mtu, "capabilities": {"bandwidth": bandwidth}})
    }

    fn list(plugins: &[&Value]) -> Value {
        json!({"cniVersion": "1.0.0", "name": "skiff", "plugins": plugins})
    }

    #[track_caller]
    fn check(stored: Option<Value>, expect: Value) {
        assert_eq!(merge(stored, &own(1400, true)), expect);
        assert_eq!(merge(Some(expect.clone()), &own(1400, true)), expect, "a second merge");
    }

    #[test]
    fn only_the_own_entry_of_the_cni_configuration_changes() {
        let (old, new, mesh) = (own(1500, true), own(1400, true), json!({"type": "mesh", "a": 1}));
        check(None, list(&[&new]));
        check(Some(json!({"plugins": 7})), list(&[&new]));
        check(Some(list(&[&old, &mesh])), list(&[&new, &mesh]));
        check(Some(list(&[&mesh, &old, &old])), list(&[&mesh, &new]));
        check(Some(list(&[&mesh])), list(&[&new, &mesh]));
        let shaper = json!({"type": "bandwidth"});
        check(Some(list(&[&old, &shaper])), list(&[&own(1400, false), &shaper]));
        let edited = |entry: &Value| json!({"cniVersion": "0.4.0", "name": "skiff", "disableCheck": true, "plugins": [entry]});
        check(Some(edited(&old)), edited(&new));
    }
}
