//! What a node has in its host's kernel and in containerd.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use serde_json::Value;
use skiff_e2e::reboot::mounts_under;

use super::files::walk;
use crate::soak::judge::{EXACT, Limit, Sample};
use crate::soak::node::{Node, output};
use crate::soak::work::clients::LAPTOP_ADDRESSES;

/// Commands that print one line for each item.
const NETWORK: [(&str, &[&str]); 5] = [
    ("links", &["ip", "-oneline", "link"]),
    ("routes", &["ip", "route", "show", "table", "all"]),
    ("neighbors", &["ip", "neighbor", "show", "nud", "permanent"]),
    ("forwarding entries", &["bridge", "fdb", "show", "state", "permanent"]),
    ("network namespaces", &["ip", "netns", "list-id"]),
];
/// With whether a finished pod may keep one.
const CONTAINERD: [(&str, bool); 6] = [
    ("tasks", false),
    ("leases", false),
    ("containers", true),
    ("snapshots", true),
    ("images", false),
    ("content", false),
];
/// Traffic counters and records of drops expire within a day.
const MAX_EXPIRY_SECONDS: u64 = 24 * 3600;

pub fn count(sample: &mut Sample, node: &Node) -> Result<(), String> {
    count_laptop_connections(sample, node)?;
    if !node.runs_pods() {
        return Ok(());
    }
    for mount in mounts_under(node.dir.path()) {
        sample.add_item(&format!("{}: mounts", node.name), EXACT, &mount);
    }
    count_cgroups(sample, node)?;
    count_rules(sample, node)?;
    for (what, command) in NETWORK {
        for line in output(node.host.command(command[0]).args(&command[1..]))?.lines() {
            sample.add_item(&format!("{}: {what}", node.name), EXACT, line);
        }
    }
    count_pod_addresses(sample, node);
    for (what, includes_records) in CONTAINERD {
        let mut ctr = node.host.command("ctr");
        ctr.args(["--timeout=60s", "--address"]).arg(node.path("run/containerd/containerd.sock"));
        for row in output(ctr.args(["--namespace=skiff", what, "list"]))?.lines().skip(1) {
            let id = row.split_whitespace().next().unwrap_or_default();
            let name = format!("{}: containerd {what}", node.name);
            sample.add_item(&name, EXACT, id).includes_records = includes_records;
        }
    }
    Ok(())
}

fn count_laptop_connections(sample: &mut Sample, node: &Node) -> Result<(), String> {
    let sockets = output(node.host.command("ss").args(["-Htn", "state", "established"]))?;
    let (network, _) = node.host.address.rsplit_once('.').expect("an IPv4 address");
    for line in sockets.lines() {
        let ends: Vec<_> = line.split_whitespace().skip(2).collect();
        let peer = ends.get(1).and_then(|peer| peer.split_once(&format!("{network}.")));
        let last_byte = peer.and_then(|(_, rest)| rest.split([':', ']']).next()?.parse().ok());
        if last_byte.is_some_and(|byte| LAPTOP_ADDRESSES.contains(&byte)) {
            let name = format!("{}: connections of vanished clients", node.name);
            sample.add_item(&name, Limit::Bound(0), &ends.join(" "));
        }
    }
    Ok(())
}

/// The CNI plugin has a file for each address that it has assigned.
fn count_pod_addresses(sample: &mut Sample, node: &Node) {
    let Ok(root) = node.path("data/cni").metadata() else { return };
    walk(&node.path("data/cni"), root.dev(), &mut |path, _| {
        let file = path.file_name().unwrap_or_default().to_string_lossy();
        if file.parse::<std::net::IpAddr>().is_ok() {
            sample.add_item(&format!("{}: pod addresses", node.name), EXACT, &file);
        }
    });
}

/// cgroup v2 has one hierarchy at the top, and v1 has one for each controller below it.
fn count_cgroups(sample: &mut Sample, node: &Node) -> Result<(), String> {
    let data = node.path("data").canonicalize().map_err(|error| error.to_string())?;
    let hash = skiff_proto::fnv::hash64(data.as_os_str().as_encoded_bytes());
    let top = Path::new("/sys/fs/cgroup");
    let below = std::fs::read_dir(top).into_iter().flatten().flatten().map(|entry| entry.path());
    let name = format!("{}: cgroups", node.name);
    for hierarchy in below.chain([top.to_owned()]) {
        let parent = hierarchy.join(format!("skiff-{hash:016x}"));
        let Ok(root) = parent.metadata() else { continue };
        walk(&parent, root.dev(), &mut |path, metadata| {
            if metadata.is_dir() {
                sample.add_item(&name, EXACT, &path.to_string_lossy());
            }
        });
    }
    if sample.value(&name) == 0 {
        return Err(format!("found no cgroups of {}", node.name));
    }
    Ok(())
}

fn count_rules(sample: &mut Sample, node: &Node) -> Result<(), String> {
    let ruleset = output(node.host.command("nft").args(["--json", "list", "ruleset"]))?;
    let ruleset: Value = serde_json::from_str(&ruleset).map_err(|error| error.to_string())?;
    let name = format!("{}: nftables entries", node.name);
    for entry in ruleset["nftables"].as_array().into_iter().flatten() {
        let Some((kind, body)) = entry.as_object().and_then(|entry| entry.iter().next()) else {
            continue;
        };
        let place = body.get("name").or(body.get("chain")).unwrap_or(&Value::Null);
        sample.add_item(&name, EXACT, &format!("{kind} {place}"));
        for element in body["elem"].as_array().into_iter().flatten() {
            let expiry = element["elem"]["expires"].as_u64();
            if expiry.is_none_or(|seconds| seconds > MAX_EXPIRY_SECONDS) {
                sample.add_item(&name, EXACT, &format!("{element} in {place}"));
            }
        }
    }
    Ok(())
}
