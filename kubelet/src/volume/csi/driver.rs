//! One driver: what it said of itself when it was registered, and how it is called.
//!
//! ```text
//! <root>/plugins_registry/<anything>.sock        watched: a driver's registration, or the driver itself
//! <root>/plugins/kubernetes.io/csi/<driver>/
//!   driver.json                                  what is known of it while it is registered
//!   <digest of the volume>/globalmount           where a volume is staged
//!   <digest of the volume>/pods/<uid>~<name>     who uses it
//! ```
//!
//! All that is known of drivers and volumes is in these files, so a kubelet that begins anew goes on
//! where the last one was killed.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use skiff_host::file::{self, Survives};
use skiff_proto::grpc::csi::v1::node_client::NodeClient;
use tonic::transport::Channel;

use crate::config::UPSTREAM_ROOT_DIR;
use crate::host::rpc::{DriverError, connect};

const FILE: &str = "driver.json";

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Driver {
    pub name: String,
    /// Its socket.
    pub endpoint: PathBuf,
    /// What it calls this node.
    pub node_id: String,
    /// How many volumes it can have here; 0: any number.
    pub max_volumes: i64,
    /// Where this node is, by the driver's own keys.
    pub topology: BTreeMap<String, String>,
    /// A volume is staged once on a node, and published to each pod.
    pub stages: bool,
    pub expands: bool,
    /// It knows how full its volumes are.
    #[serde(default)]
    pub tells_usage: bool,
    /// It gives volumes to the pod's group itself.
    pub mounts_for_group: bool,
    /// It has the capability `SINGLE_NODE_MULTI_WRITER`.
    #[serde(default)]
    pub counts_writers: bool,
    /// The cluster's controllers call its controller service: it brings no programs for that.
    pub is_controlled: bool,
    /// Its container has the kubelet's directory at upstream's path.
    #[serde(default)]
    pub uses_upstream_root: bool,
}

/// Where drivers have their volumes.
pub fn volumes_dir(root: &Path) -> PathBuf {
    root.join("plugins/kubernetes.io/csi")
}

/// A name is a folder's, too.
pub fn is_name(name: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.');
    (1..=63).contains(&name.len()) && !name.starts_with('.') && name.bytes().all(plain)
}

impl Driver {
    /// The driver of this name, if it is registered on this node.
    pub fn find(root: &Path, name: &str) -> Option<Self> {
        if !is_name(name) {
            return None;
        }
        let text = fs::read(volumes_dir(root).join(name).join(FILE)).ok()?;
        serde_json::from_slice(&text).ok()
    }

    pub fn all(root: &Path) -> Vec<Self> {
        let folders = fs::read_dir(volumes_dir(root)).into_iter().flatten().flatten();
        let names = folders.filter_map(|folder| folder.file_name().into_string().ok());
        let names: BTreeSet<String> = names.collect();
        names.iter().filter_map(|name| Self::find(root, name)).collect()
    }

    pub fn register(&self, root: &Path) -> io::Result<()> {
        let home = volumes_dir(root).join(&self.name);
        fs::create_dir_all(&home)?;
        file::replace(&home.join(FILE), &serde_json::to_vec(self)?, 0o644, Survives::PowerCut)
    }

    /// Its volumes stay as they are.
    pub fn forget(root: &Path, name: &str) -> io::Result<()> {
        file::remove(&volumes_dir(root).join(name).join(FILE))
    }

    /// A path in the kubelet's directory, as the driver sees it.
    pub fn path(&self, root: &Path, path: &Path) -> String {
        match path.strip_prefix(root) {
            Ok(rest) if self.uses_upstream_root => {
                format!("{UPSTREAM_ROOT_DIR}/{}", rest.display())
            }
            _ => path.display().to_string(),
        }
    }

    pub async fn connect(&self) -> Result<Channel, DriverError> {
        connect(&self.endpoint).await
    }

    pub async fn node(&self) -> Result<NodeClient<Channel>, DriverError> {
        self.connect().await.map(NodeClient::new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_driver_is_known_until_it_is_forgotten() {
        let dir = tempfile::tempdir().expect("a folder");
        let driver = Driver {
            name: "disks.example.com".into(),
            endpoint: "/run/disks.sock".into(),
            node_id: "n1".into(),
            max_volumes: 0,
            topology: Default::default(),
            stages: true,
            expands: false,
            tells_usage: false,
            mounts_for_group: false,
            counts_writers: false,
            is_controlled: true,
            uses_upstream_root: true,
        };
        assert_eq!(driver.path(dir.path(), &dir.path().join("pods/a")), "/var/lib/kubelet/pods/a");
        assert_eq!(Driver::find(dir.path(), &driver.name), None);
        driver.register(dir.path()).expect("writes");
        assert_eq!(Driver::find(dir.path(), &driver.name).as_ref(), Some(&driver));
        assert_eq!(Driver::all(dir.path()), std::slice::from_ref(&driver));
        Driver::forget(dir.path(), &driver.name).expect("removes");
        Driver::forget(dir.path(), &driver.name).expect("again");
        assert_eq!(Driver::all(dir.path()), []);
    }

    #[test]
    fn a_name_leads_nowhere_else() {
        for bad in ["", ".", "..", "a/b", "../x", "a b"] {
            assert!(!is_name(bad), "{bad}");
        }
        assert!(is_name("disks.example.com") && is_name("a"));
    }
}
