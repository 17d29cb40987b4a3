//! What `/stats/summary` tells beside processors and memory: the disk, networks, processes. Read for
//! that question alone.

use std::collections::{BTreeMap, HashSet};
use std::fs;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use serde_json::{Value, json};
use skiff_host::rtnetlink::Netlink;

use super::Report;
use super::details::{self, AllDetails};
use super::disk::{Measurements, Target};
use super::volumes::{self, Figures, Filled, of_folder};
use crate::config::Config;
use crate::host::capacity::Room;
use crate::ports::{InventoryEntry, Phase, PodRef};

/// The plugins whose volumes are measured file by file. The first three count as ephemeral storage.
const PLUGINS: [&str; 5] = ["empty-dir", "configmap", "downward-api", "secret", "projected"];
/// What most networks call a pod's way out.
const USUAL: &str = "eth0";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Interface {
    name: String,
    received: Traffic,
    sent: Traffic,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Traffic {
    bytes: u64,
    errors: u64,
}

#[derive(Default)]
pub struct Surroundings {
    pub booted: Option<SystemTime>,
    pub room: Room,
    pub node: Vec<Interface>,
    /// The name of the interface that has the node's address.
    pub node_interface: String,
    pub node_fs: Option<Figures>,
    pub image_fs: Option<Figures>,
    pub log_fs: Option<Figures>,
    pub details: AllDetails,
    pub pods: Vec<Pod>,
    /// Filled in by the caller of `read_rest`.
    pub disk: Measurements,
}

/// A pod with a running sandbox.
#[derive(Default)]
pub struct Pod {
    pub reference: PodRef,
    pub started: Option<SystemTime>,
    pub interfaces: Option<Vec<Interface>>,
    pub log_dir: PathBuf,
    pub claims: Vec<Filled>,
    /// The other volumes, each with its name and its file system.
    pub volumes: Vec<(String, Option<Figures>, Target)>,
    pub ephemeral_storage: Vec<Target>,
}

impl Surroundings {
    /// Reads only what the CPU and memory usage needs. Blocking.
    pub fn read(inventory: &[InventoryEntry], config: &Config) -> Self {
        let sandboxes =
            inventory.iter().filter(|e| e.container.is_none() && e.phase == Phase::Running);
        let sorted: BTreeMap<_, _> =
            sandboxes.map(|e| ((&e.pod.namespace, &e.pod.name, &e.pod.uid), e)).collect();
        let pod = |e: &InventoryEntry| Pod {
            reference: e.pod.clone(),
            started: e.started_at,
            ..Pod::default()
        };
        Self {
            booted: fs::read_to_string("/proc/stat").ok().map(|stat| booted(&stat)),
            room: Room::read(&config.root_dir),
            details: details::read(inventory, config.pods_cgroup()),
            pods: sorted.into_values().map(pod).collect(),
            ..Self::default()
        }
    }

    /// Adds networks and file systems, and returns the targets to measure. Blocking.
    pub fn read_rest(&mut self, report: &Report, config: &Config) -> HashSet<Target> {
        let network =
            |pid: &str| Some(interfaces(&fs::read_to_string(format!("/proc/{pid}/net/dev")).ok()?));
        self.node = network("self").unwrap_or_default();
        self.node_interface = interface_with(config.node_ip).unwrap_or_default();
        self.node_fs = of_folder(&config.root_dir);
        self.image_fs = of_folder(config.eviction.image_dir.as_ref().unwrap_or(&config.root_dir));
        self.log_fs = of_folder(&config.log_dir);
        let (mut claims, mut targets) =
            (volumes::Reader::default(), HashSet::from([Target::Images]));
        for pod in &mut self.pods {
            let dir = config.pod_dir(&pod.reference.uid);
            pod.claims = claims.read(&dir);
            pod.log_dir = config.pod_log_dir(&pod.reference);
            pod.ephemeral_storage =
                [pod.log_dir.clone(), dir.join(crate::volume::hosts_file(&dir))]
                    .map(Target::Path)
                    .into();
            for container in report.containers_of(&pod.reference) {
                // All containers of a pod have one network.
                pod.interfaces =
                    pod.interfaces.take().or_else(|| network(&container.pid.to_string()));
                pod.ephemeral_storage.push(Target::WritableLayer(container.id.clone()));
                targets.insert(Target::Path(pod.log_dir.join(&container.name)));
            }
            pod.find_volumes(&dir);
            targets.extend(pod.volumes.iter().map(|(.., target)| target.clone()));
            targets.extend(pod.ephemeral_storage.iter().cloned());
        }
        targets
    }
}

impl Pod {
    fn find_volumes(&mut self, pod_dir: &Path) {
        let device = |path: &Path| path.metadata().ok().map(|metadata| metadata.dev());
        for (index, plugin) in PLUGINS.iter().enumerate() {
            let entries = fs::read_dir(pod_dir.join(format!("volumes/kubernetes.io~{plugin}")));
            for entry in entries.into_iter().flatten().flatten() {
                let (name, path) = (entry.file_name().display().to_string(), entry.path());
                if index < 3 && device(&path) == device(pod_dir) {
                    self.ephemeral_storage.push(Target::Path(path.clone()));
                }
                self.volumes.push((name, of_folder(&path), Target::Path(path)));
            }
        }
    }
}

fn interface_with(ip: IpAddr) -> Option<String> {
    let mut netlink = Netlink::open().ok()?;
    let address = netlink.addresses().ok()?.into_iter().find(|own| own.cidr.addr() == ip)?;
    Some(netlink.link_at(address.link).ok()??.name)
}

/// The line `btime 1714564800`. Pure.
fn booted(stat: &str) -> SystemTime {
    let seconds = stat.lines().find_map(|line| line.strip_prefix("btime ")?.trim().parse().ok());
    SystemTime::UNIX_EPOCH + Duration::from_secs(seconds.unwrap_or(0))
}

/// `eth0: bytes packets errs drop fifo frame compressed multicast`, then the same of what was sent.
/// Pure.
fn interfaces(text: &str) -> Vec<Interface> {
    let one = |line: &str| {
        let (name, numbers) = line.split_once(':')?;
        let numbers: Vec<u64> = numbers.split_whitespace().map_while(|n| n.parse().ok()).collect();
        let traffic =
            |at: usize| Some(Traffic { bytes: *numbers.get(at)?, errors: *numbers.get(at + 2)? });
        let name = name.trim().to_owned();
        Some(Interface { name, received: traffic(0)?, sent: traffic(8)? })
    };
    text.lines()
        .filter_map(one)
        .filter(|one| one.name != "lo" && !one.name.starts_with("veth"))
        .collect()
}

/// `NetworkStats`: all interfaces, and at the top level `eth0`, or else `fallback`. Pure.
pub fn network(interfaces: &[Interface], fallback: &str, time: &str) -> Value {
    let told = |one: &Interface| {
        json!({"name": one.name, "rxBytes": one.received.bytes, "rxErrors": one.received.errors,
            "txBytes": one.sent.bytes, "txErrors": one.sent.errors})
    };
    let main =
        [USUAL, fallback].iter().find_map(|name| interfaces.iter().find(|one| one.name == *name));
    let mut network = main.map_or_else(|| json!({"name": ""}), told);
    network["time"] = time.into();
    network["interfaces"] = interfaces.iter().map(told).collect();
    network
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_what_interfaces_have_counted() {
        let text = "Inter-|   Receive  |  Transmit\n face |bytes packets|bytes packets\n\
                    \x20   lo: 9 1 0 0 0 0 0 0 9 1 0 0 0 0 0 0\n\
                    \x20 veth1: 5 1 0 0 0 0 0 0 6 1 0 0 0 0 0 0\n\
                    \x20 eth1: 5 1 0 0 0 0 0 0 6 1 0 0 0 0 0 0\n\
                    \x20 eth0:1000 10 1 0 0 0 0 0 2000 20 2 0 0 0 0 0\n";
        let told = network(&interfaces(text), "eth1", "now");
        assert_eq!(
            (
                &told["name"],
                &told["rxBytes"],
                &told["rxErrors"],
                &told["txBytes"],
                &told["txErrors"]
            ),
            (&json!("eth0"), &json!(1000), &json!(1), &json!(2000), &json!(2))
        );
        assert_eq!(told["interfaces"][0]["name"], "eth1");
        let without_eth0 = interfaces(&text.replace("eth0", "ens5"));
        for (fallback, expected) in [("ens5", "ens5"), ("", "")] {
            assert_eq!(network(&without_eth0, fallback, "now")["name"], expected);
        }
        let at = booted("cpu  1 2\nbtime 1714564800\n").duration_since(SystemTime::UNIX_EPOCH);
        assert_eq!(at.ok().map(|at| at.as_secs()), Some(1_714_564_800));
    }
}
