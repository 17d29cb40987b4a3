//! Chooses the cgroup layout when the kubelet starts. A kubelet kills the pods in `/kubepods` that
//! it does not know, so skiff never shares that cgroup with one.

use std::fs;
use std::path::{Path, PathBuf};

use skiff_host::mounts;

use crate::config::cgroups::{KUBEPODS, Layout};
use crate::config::{Config, UPSTREAM_ROOT_DIR};
use crate::host::cgroup::{CgroupError, Cgroups};

/// The kubelet directories of kubeadm and k3s, k0s, and MicroK8s.
const KUBELET_DIRS: [&str; 3] =
    [UPSTREAM_ROOT_DIR, "/var/lib/k0s/kubelet", "/var/snap/microk8s/common/var/lib/kubelet"];
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// Returns the layout of the node's existing pods, or else the configured one if it is available.
pub(crate) fn select(config: &Config, cgroups: &Cgroups) -> Layout {
    select_beside(config, cgroups, has_other_kubelet(config))
}

fn select_beside(config: &Config, cgroups: &Cgroups, has_other_kubelet: bool) -> Layout {
    let (layout, reason) = match layout_in_use(config, cgroups) {
        Some(layout) => (layout, "existing pods use it; reboot the node to change that"),
        None if config.cgroup_layout != Layout::Standard => return config.cgroup_layout,
        None if has_other_kubelet => (Layout::Nested, "another kubelet is installed"),
        None if cgroups.exists(KUBEPODS) && !is_owner(config) => {
            (Layout::Nested, "another program created /kubepods")
        }
        None => (Layout::Standard, ""),
    };
    if layout == Layout::Standard && !is_owner(config) {
        // If the disk is full, the pods' cgroups still show the owner.
        let _ = fs::read(BOOT_ID).and_then(|id| fs::write(owner_file(config), id));
    } else if layout != config.cgroup_layout && layout != Layout::Standard {
        tracing::info!(cgroup = config.cgroup_root, reason, "pods are not in /kubepods");
    }
    layout
}

/// Removes the cgroups that contained the node's pods.
pub(crate) fn remove(config: &Config, cgroups: &Cgroups) -> Result<(), CgroupError> {
    if is_owner(config) && !has_other_kubelet(config) {
        cgroups.remove(KUBEPODS)?;
    }
    // It may not exist.
    let _ = fs::remove_file(owner_file(config));
    cgroups.remove(&config.cgroup_root)
}

fn layout_in_use(config: &Config, cgroups: &Cgroups) -> Option<Layout> {
    let pods = fs::read_dir(config.root_dir.join("pods")).into_iter().flatten().flatten();
    let uids: Vec<_> = pods.map(|entry| entry.file_name()).collect();
    [Layout::Standard, Layout::Nested, Layout::Legacy].into_iter().find(|layout| {
        ["guaranteed", "burstable", "besteffort"].iter().any(|class| {
            let parent = layout.parent(&config.cgroup_root, class);
            cgroups.exists(&parent)
                && uids.iter().any(|uid| cgroups.exists(&format!("{parent}/pod{}", uid.display())))
        })
    })
}

/// It need not be running: after a reboot, it may start later than skiff.
fn has_other_kubelet(config: &Config) -> bool {
    let mut dirs = KUBELET_DIRS.iter().map(|dir| Path::new(dir).join("pods"));
    dirs.any(|pods| pods.exists() && !mounts::is_same(&pods, &config.root_dir.join("pods")))
}

/// Has the ID of the boot in which this node created `/kubepods`.
fn owner_file(config: &Config) -> PathBuf {
    config.root_dir.join("kubepods-owner")
}

fn is_owner(config: &Config) -> bool {
    fs::read(owner_file(config)).is_ok_and(|id| fs::read(BOOT_ID).is_ok_and(|now| id == now))
}

#[cfg(test)]
mod tests {
    use skiff_host::cgroup::Hierarchy;

    use super::*;

    /// A node that has the pod `own`, on a host with the cgroup `existing`.
    fn host(existing: &str) -> (tempfile::TempDir, Config, Cgroups) {
        let dir = tempfile::tempdir().expect("a directory");
        let mut config = Config::new("node", [10, 0, 0, 1].into());
        (config.root_dir, config.cgroup_layout) = (dir.path().join("kubelet"), Layout::Standard);
        fs::create_dir_all(config.pod_dir("own")).expect("creates");
        let path = dir.path().join("cgroup");
        fs::create_dir_all(path.join(existing)).expect("creates");
        let hierarchy = Hierarchy { path, controllers: Vec::new(), version_2: true };
        (dir, config, Cgroups::new(vec![hierarchy]))
    }

    #[test]
    fn kubepods_is_used_unless_pods_run_elsewhere_or_it_has_another_owner() {
        for (existing, has_other_kubelet, expected) in [
            ("", false, Layout::Standard),
            ("skiff/besteffort", false, Layout::Standard),
            ("kubepods/podown", true, Layout::Standard),
            ("", true, Layout::Nested),
            ("kubepods", false, Layout::Nested),
            ("kubepods/burstable/podother", false, Layout::Nested),
            ("skiff/kubepods/podown", false, Layout::Nested),
            ("skiff/guaranteed/podown", false, Layout::Legacy),
            ("skiff/besteffort/podown", true, Layout::Legacy),
        ] {
            let (_dir, config, cgroups) = host(existing);
            assert_eq!(select_beside(&config, &cgroups, has_other_kubelet), expected, "{existing}");
        }
    }

    #[test]
    fn the_node_owns_kubepods_until_the_host_reboots() {
        let (_dir, config, cgroups) = host("");
        select_beside(&config, &cgroups, false);
        cgroups.create(KUBEPODS, &Default::default()).expect("creates");
        assert_eq!(select_beside(&config, &cgroups, false), Layout::Standard);

        fs::write(owner_file(&config), "an earlier boot").expect("writes");
        assert_eq!(select_beside(&config, &cgroups, false), Layout::Nested);
        remove(&config, &cgroups).expect("removes");
        assert!(cgroups.exists(KUBEPODS));
    }
}
