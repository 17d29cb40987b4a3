//! What the kubelet is told: who it is, where it keeps things, and what pods get from it.

pub mod cgroups;
pub mod eviction;
pub mod host_state;
pub mod image_gc;
pub mod shutdown;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use skiff_host::disk::Disks;
use skiff_kit::bounded;
use skiff_proto::model::Taint;
use skiff_proto::node::conditions::Problems;
pub use skiff_volume::config::TRASH_RETENTION;
use tokio::sync::watch;

use self::cgroups::{KUBEPODS, Layout};
use self::host_state::HostState;
use self::shutdown::{Grace, NodeShutdown};
use crate::host::cni_dirs::CniDirs;

/// The kernel's `NAME_MAX`.
const FILE_NAME_MAX_BYTES: usize = 255;

/// The directory that plugins have compiled in, and that their manifests mount from the host.
pub const UPSTREAM_ROOT_DIR: &str = "/var/lib/kubelet";
/// Directories in `root_dir` that manifests expect to exist.
pub const STANDARD_DIRS: [&str; 4] = ["pods", "plugins", "plugins_registry", "pod-resources"];

pub const LOG_ROTATION: (u64, u32) = (10 << 20, 5);

#[derive(Debug, Clone)]
pub struct Config {
    pub node_name: String,
    pub node_ip: IpAddr,
    /// That of the other address family, on a node that has both.
    pub other_node_ip: Option<IpAddr>,
    /// Volumes and per-pod files: `/var/lib/skiff/kubelet`.
    pub root_dir: PathBuf,
    /// Folders that outlive pods, one a PersistentVolume: `/var/lib/skiff/volumes`.
    pub volumes_dir: PathBuf,
    /// How long a deleted volume stays in the trash, unless its StorageClass sets a time.
    pub trash_retention: Duration,
    /// Static pod manifests. The default is `pod-manifests` in `root_dir`.
    pub pod_manifest_path: Option<PathBuf>,
    /// Device plugin sockets. The default is `device-plugins` in `root_dir`.
    pub device_plugin_path: Option<PathBuf>,
    /// Where to serve the read-only CRI. Without it, the PodResources API is off too.
    pub cri_socket: Option<PathBuf>,
    /// `None` if the node must not use the host's standard CNI directories.
    pub cni_dirs: Option<CniDirs>,
    /// Container logs: `/var/log/pods`.
    pub log_dir: PathBuf,
    /// The size and number of a container's log files, as the runtime has them.
    pub log_rotation: (u64, u32),
    /// Longer than the minute between two of Fluent Bit's and Fluentd's searches for new files.
    pub deleted_log_retention: Duration,
    /// The host's `/etc/hosts` and `/etc/resolv.conf` are read for pods that ask for them.
    pub host_etc: PathBuf,
    pub cluster_dns: Vec<IpAddr>,
    pub cluster_domain: String,
    pub max_pods: u32,
    pub pod_max_pids: Option<u32>,
    /// Names, or prefixes that end in `*`. Each must belong to the network or IPC namespace.
    pub allowed_unsafe_sysctls: Vec<String>,
    pub image_gc: image_gc::Policy,
    pub labels: BTreeMap<String, String>,
    /// Unlike `labels`, these do not replace a value that the Node already has.
    pub default_labels: BTreeMap<String, String>,
    pub taints: Vec<Taint>,
    /// Where the ingress of this node listens, which the Node tells others.
    pub ingress_ports: Vec<u16>,
    pub problems: watch::Receiver<Problems>,
    pub host: watch::Sender<HostState>,
    /// Eviction thresholds and reserved resources.
    pub eviction: eviction::Settings,
    /// What pods are given before their host goes down, and who tells of that.
    pub shutdown_grace: Grace,
    pub shutdown: Arc<NodeShutdown>,
    /// Tells this machine from another that has taken its name; an annotation of the Node keeps it.
    pub key: Option<String>,
    /// The node's own top-level cgroup; no other kubelet of the machine may have the same.
    pub cgroup_root: String,
    /// The preferred layout. The kubelet replaces it with the selected one when it starts.
    pub cgroup_layout: Layout,
    /// The port of the node server, as the Node object announces it. 0: there is none.
    pub node_port: u16,
    pub lease_renew_interval: Duration,
    pub lease_duration: Duration,
    /// What an unchanged node status waits for at most.
    pub status_report_interval: Duration,
    pub version: String,
    /// Common names of client certificates that may use the node server without a review.
    pub allowed_clients: Vec<String>,
    /// Container starts at the same time; each costs a shim process and several mounts.
    pub parallel_starts: usize,
    /// One namespace gets half of them, rounded up.
    pub parallel_pulls: usize,
}

#[derive(Debug, thiserror::Error)]
#[error("kubelet configuration: {}", .0.join("; "))]
pub struct ConfigError(pub Vec<String>);

impl Config {
    /// The usual values for a node of this name and address.
    pub fn new(node_name: impl Into<String>, node_ip: IpAddr) -> Self {
        let cpus = std::thread::available_parallelism().map_or(2, usize::from);
        Self {
            node_name: node_name.into(),
            node_ip,
            other_node_ip: None,
            root_dir: "/var/lib/skiff/kubelet".into(),
            volumes_dir: "/var/lib/skiff/volumes".into(),
            trash_retention: TRASH_RETENTION,
            pod_manifest_path: None,
            device_plugin_path: None,
            cri_socket: None,
            cni_dirs: None,
            log_dir: "/var/log/pods".into(),
            log_rotation: LOG_ROTATION,
            deleted_log_retention: Duration::from_secs(90),
            host_etc: "/etc".into(),
            cluster_dns: Vec::new(),
            cluster_domain: "cluster.local".into(),
            max_pods: 110,
            pod_max_pids: None,
            allowed_unsafe_sysctls: Vec::new(),
            image_gc: image_gc::Policy::default(),
            labels: BTreeMap::new(),
            default_labels: BTreeMap::new(),
            taints: Vec::new(),
            ingress_ports: Vec::new(),
            problems: watch::channel(Problems::new()).1,
            host: watch::Sender::default(),
            eviction: eviction::Settings::default(),
            shutdown_grace: Grace::default(),
            shutdown: Arc::default(),
            key: None,
            cgroup_root: "/skiff".into(),
            cgroup_layout: Layout::Nested,
            node_port: 10250,
            lease_renew_interval: Duration::from_secs(10),
            lease_duration: Duration::from_secs(40),
            status_report_interval: Duration::from_secs(300),
            version: skiff_kit::version::of_kubernetes(),
            allowed_clients: vec![skiff_proto::API_SERVER_NAME.into()],
            parallel_starts: (cpus * 3).div_ceil(2),
            parallel_pulls: 5,
        }
    }

    /// The node's addresses, that of the preferred family first.
    pub fn node_ips(&self) -> Vec<IpAddr> {
        [Some(self.node_ip), self.other_node_ip].into_iter().flatten().collect()
    }

    /// Reports every fault at once.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let mut faults = Vec::new();
        if !skiff_proto::names::is_subdomain(&self.node_name) {
            faults.push(format!(
                "node name {:?} is not a valid DNS subdomain: use lower case letters, digits, - and .",
                self.node_name
            ));
        }
        for (what, path) in [
            ("root directory", &self.root_dir),
            ("volumes directory", &self.volumes_dir),
            ("static pod directory", &self.static_pod_dir()),
            ("device plugin directory", &self.device_plugin_dir()),
            ("log directory", &self.log_dir),
        ] {
            if !path.is_absolute() {
                faults.push(format!("{what} {} must be an absolute path", path.display()));
            }
        }
        if self.lease_duration <= self.lease_renew_interval {
            faults.push("lease duration must be longer than its renew interval".into());
        }
        if self.max_pods == 0 {
            faults.push("max pods must be at least 1".into());
        }
        if !self.cgroup_root.starts_with('/') || self.cgroup_root.len() < 2 {
            faults.push(format!("cgroup root {:?} must be a path below /", self.cgroup_root));
        }
        if self.parallel_starts == 0 || self.parallel_pulls == 0 {
            faults.push("parallel starts and pulls must be at least 1".into());
        }
        if faults.is_empty() { Ok(()) } else { Err(ConfigError(faults)) }
    }

    /// The disks of the data directory, which contains `root_dir`.
    pub fn disks(&self) -> Disks {
        Disks::of(skiff_host::file::parent(&self.root_dir))
    }

    pub fn volumes(&self) -> skiff_volume::Config {
        skiff_volume::Config {
            node_name: self.node_name.clone(),
            root_dir: self.root_dir.clone(),
            volumes_dir: self.volumes_dir.clone(),
            trash_retention: self.trash_retention,
            thresholds: self.eviction.disk_thresholds(&self.root_dir),
        }
    }

    /// The top-level cgroup that contains all pods.
    pub fn pods_cgroup(&self) -> &str {
        if self.cgroup_layout == Layout::Standard { KUBEPODS } else { &self.cgroup_root }
    }

    pub fn static_pod_dir(&self) -> PathBuf {
        self.pod_manifest_path.clone().unwrap_or_else(|| self.root_dir.join("pod-manifests"))
    }

    pub fn device_plugin_dir(&self) -> PathBuf {
        self.device_plugin_path.clone().unwrap_or_else(|| self.root_dir.join("device-plugins"))
    }

    /// Redirects a host path in upstream's kubelet directory to this kubelet's. Other files that
    /// the host has there, such as an administrator's, are not redirected.
    pub fn host_path(&self, path: &Path) -> PathBuf {
        let Ok(rest) = path.strip_prefix(UPSTREAM_ROOT_DIR) else { return path.to_owned() };
        let mut rest = rest.iter();
        let mut redirected = match rest.next().and_then(|name| name.to_str()) {
            // `--device-plugin-dir` is in the host's directory, so plugins must see that one.
            None if self.device_plugin_dir().starts_with(path) => path.to_owned(),
            None => self.root_dir.clone(),
            Some("device-plugins") => self.device_plugin_dir(),
            Some(name) if STANDARD_DIRS.contains(&name) => self.root_dir.join(name),
            Some(name) if Path::new(UPSTREAM_ROOT_DIR).join(name).exists() => return path.into(),
            Some(name) => self.root_dir.join(name),
        };
        redirected.extend(rest);
        redirected
    }

    pub fn pod_dir(&self, uid: &str) -> PathBuf {
        self.root_dir.join("pods").join(uid)
    }

    /// `/var/log/pods/<namespace>_<name>_<uid>`. Of a name that makes this too long for a folder, the beginning:
    /// the uid tells pods apart.
    pub fn pod_log_dir(&self, pod: &crate::ports::PodRef) -> PathBuf {
        let beside = pod.namespace.len() + pod.uid.len() + 2;
        let name = bounded::beginning(&pod.name, FILE_NAME_MAX_BYTES.saturating_sub(beside));
        self.log_dir.join(format!("{}_{name}_{}", pod.namespace, pod.uid))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_upstreams_kubelet_directory_is_redirected() {
        let config = Config::new("node-1", [10, 0, 0, 1].into());
        let check = |path: &str, expected: &str| {
            assert_eq!(config.host_path(Path::new(path)).as_os_str(), expected);
        };
        let own = "/var/lib/skiff/kubelet/device-plugins";
        check("/var/lib/kubelet/device-plugins/", own);
        check("/var/lib/kubelet/device-plugins/kubelet.sock", &format!("{own}/kubelet.sock"));
        check("/var/lib/kubelet/pods/a", "/var/lib/skiff/kubelet/pods/a");
        check("/var/lib/kubelet/", "/var/lib/skiff/kubelet");
        check("/var/lib/kubelet-2", "/var/lib/kubelet-2");
    }

    #[test]
    fn the_longest_names_make_a_folder() {
        let config = Config::new("node-1", [10, 0, 0, 1].into());
        let uid = "0123456789ab-cdef-0123-4567-89abcdef";
        let folder = |namespace: &str, name: &str| {
            let (namespace, name, uid) = (namespace.into(), name.into(), uid.into());
            let pod = crate::ports::PodRef { namespace, name, uid };
            config.pod_log_dir(&pod).file_name().expect("a name").to_string_lossy().into_owned()
        };
        assert_eq!(folder("default", "web"), format!("default_web_{uid}"));
        let longest = folder(&"n".repeat(63), &"p".repeat(253));
        assert_eq!(longest.len(), FILE_NAME_MAX_BYTES);
        assert!(longest.ends_with(&format!("p_{uid}")), "{longest}");
    }

    #[test]
    fn every_fault_is_told_at_once() {
        let mut config = Config::new("Node_1", [10, 0, 0, 1].into());
        config.root_dir = "here".into();
        config.max_pods = 0;
        let text = config.validate().expect_err("has faults").to_string();
        assert!(
            text.contains("Node_1") && text.contains("here") && text.contains("max pods"),
            "{text}"
        );
        assert!(Config::new("node-1", [10, 0, 0, 1].into()).validate().is_ok());
    }
}
