//! The cgroups of a local cluster. Each node has one, which is the root of its cgroup namespace.

use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::Context;
use nix::unistd::{AccessFlags, access, geteuid};
use skiff_host::cgroup::{self, Hierarchy};
use skiff_host::rootless;
use skiff_requirements::{Cause, Needs, Requirement};

use crate::local_cluster::requirements::Problem;
use crate::local_cluster::spec::NodeId;
use crate::local_cluster::state::{Cluster, remove_when_unused};

pub const ROOT: &str = "/sys/fs/cgroup";
const PREFIX: &str = "skiff-cluster-";
const RECORD_FILE: &str = "cgroups";

/// The cluster's cgroup in each hierarchy. It has none if the user may not create them.
pub struct Tree(Vec<PathBuf>);

pub fn is_v2() -> bool {
    Path::new(ROOT).join("cgroup.controllers").exists()
}

pub fn hierarchies() -> Vec<Hierarchy> {
    let mut all = cgroup::hierarchies(&read("/proc/mounts"));
    all.retain(|found| match is_v2() {
        true => found.path == Path::new(ROOT),
        false => {
            let is_known = found.version_2 || !found.controllers.is_empty();
            is_known && found.path.parent() == Some(Path::new(ROOT))
        }
    });
    all
}

fn read(path: impl AsRef<Path>) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}

impl Tree {
    pub fn create(cluster: &Cluster, warnings: &mut Vec<Problem>) -> anyhow::Result<Self> {
        remove_recorded(&cluster.dir)?;
        let name = format!("{PREFIX}{}-{}", cluster.name, skiff_kit::tls::random_text(8)?);
        let dirs = hierarchies().into_iter().map(|hierarchy| Ok(parent(&hierarchy)?.join(&name)));
        let dirs: Vec<_> = match dirs.collect::<io::Result<_>>() {
            Err(_) if !geteuid().is_root() || rootless::current().is_some() => Vec::new(),
            // Root's nodes would otherwise write to the cgroups of a node on the host.
            dirs => dirs.context("mount all of /sys/fs/cgroup read-write")?,
        };
        let record: String = dirs.iter().map(|dir| format!("{}\n", dir.display())).collect();
        fs::write(cluster.dir.join(RECORD_FILE), record)?;
        dirs.iter().try_for_each(|dir| create(dir)).context("create the cluster's cgroup")?;

        let mut missing = vec!["cpu", "memory"];
        missing.retain(|name| match dirs.first() {
            None => true,
            Some(_) if !is_v2() => !Path::new(ROOT).join(name).exists(),
            Some(dir) => {
                read(dir.join("cgroup.controllers")).split_whitespace().all(|c| c != *name)
            }
        });
        // No delegation helps if the kernel has disabled the controller.
        if let Err(unmet) = Requirement::MemoryController.test(&Needs::default())
            && unmet.cause == Cause::ControllerDisabled
        {
            missing.retain(|name| *name != "memory");
            let is_rootless = !geteuid().is_root() || rootless::current().is_some();
            let effect = if is_rootless {
                "pods run without memory limits"
            } else {
                unmet.requirement.effect()
            };
            warnings.push(Problem::warning(effect, unmet.fix));
        }
        let fix = match (is_v2(), dirs.is_empty()) {
            (false, _) => "without root, limits need a host with cgroup v2",
            (true, true) => "run this in a systemd login session, with dbus-user-session installed",
            (true, false) => {
                "set `Delegate=cpu memory pids` with `sudo systemctl edit user@.service`"
            }
        };
        if !missing.is_empty() {
            let what = format!("pods run without {} limits", missing.join(" and "));
            warnings.push(Problem::warning(what, fix));
        }
        Ok(Self(dirs))
    }

    /// Replaces the cgroups of the node's previous boot.
    pub fn create_node(&self, node: NodeId) -> io::Result<Vec<PathBuf>> {
        let dirs = self.0.iter().map(|dir| dir.join(node.to_string()));
        dirs.map(|dir| remove(&dir).and_then(|()| create(&dir)).map(|()| dir)).collect()
    }
}

/// Where the cluster's cgroup goes. On v2, a cgroup with processes cannot pass on its controllers.
fn parent(hierarchy: &Hierarchy) -> io::Result<PathBuf> {
    let wanted = hierarchy.controllers.first().map_or("", String::as_str);
    let own = read("/proc/self/cgroup").lines().find_map(|line| {
        let (names, path) = line.split_once(':')?.1.split_once(":/")?;
        names.split(',').any(|name| name == wanted).then(|| hierarchy.path.join(path))
    });
    let own = own.filter(|own| own.exists()).unwrap_or(hierarchy.path.clone());
    let pid = std::process::id();
    let parent = if !is_v2() {
        own
    } else if read(own.join("cgroup.procs")).trim() == pid.to_string() {
        move_to_leaf(&own, pid)?;
        own
    } else if geteuid().is_root() {
        hierarchy.path.clone()
    } else {
        own.parent().unwrap_or(&own).to_owned()
    };
    access(&parent.join("cgroup.procs"), AccessFlags::W_OK)?;
    Ok(parent)
}

/// Creates a cgroup with its parent's controllers and CPUs.
fn create(dir: &Path) -> io::Result<()> {
    let parent = dir.parent().unwrap_or(dir);
    fs::create_dir(dir)?;
    if is_v2() {
        for name in ["+memory", "+cpu", "+pids", "+cpuset", "+io"] {
            // After EBUSY, the other controllers would make the parent a threaded domain.
            let written = fs::write(parent.join("cgroup.subtree_control"), name);
            if written.is_err_and(|error| error.kind() == io::ErrorKind::ResourceBusy) {
                break;
            }
        }
    } else if dir.join("cpuset.cpus").exists() {
        for file in ["cpuset.cpus", "cpuset.mems"] {
            fs::write(dir.join(file), read(parent.join(file)))?;
        }
    }
    Ok(())
}

/// Moves a cgroup's only process out of the way of its future children. Returns where it is now.
pub fn move_to_leaf(dir: &Path, pid: u32) -> io::Result<PathBuf> {
    if !is_v2() {
        return Ok(dir.to_owned());
    }
    let leaf = dir.join("system");
    fs::create_dir_all(&leaf)?;
    fs::write(leaf.join("cgroup.procs"), pid.to_string()).map(|()| leaf)
}

fn remove(dir: &Path) -> io::Result<()> {
    remove_when_unused(|| cgroup::remove_tree(dir))
}

pub fn remove_recorded(cluster_dir: &Path) -> anyhow::Result<()> {
    let is_ours = |dir: &&str| {
        dir.starts_with(ROOT) && dir.rsplit('/').next().is_some_and(|name| name.starts_with(PREFIX))
    };
    for dir in read(cluster_dir.join(RECORD_FILE)).lines().filter(is_ours) {
        remove(dir.as_ref()).with_context(|| format!("remove the cgroup {dir}"))?;
    }
    Ok(())
}
