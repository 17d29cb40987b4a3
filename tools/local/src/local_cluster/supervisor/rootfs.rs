//! The first process of a node, which builds the node's root file system.
//!
//! The root is a directory of the node, with the host's programs and home directories mounted in it.
//! All mounts are made below the new root, so none of them ever appears in the cluster's directory.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::{SigHandler, Signal, signal};
use nix::unistd::{pivot_root, sethostname};
use skiff_cluster::directories::DATA_DIR;
use skiff_host::cgroup::Hierarchy;
use skiff_host::rootless;

use super::cgroup;
use crate::local_cluster::private_volumes;
use crate::local_cluster::requirements::{self, HIDDEN};
use crate::local_cluster::spec::{
    CLUSTER_MOUNT, EMPTY_DIRS, HOST_NAME, LAYER_STORE_LINK, LINKED_DIRS, Mount, NodeId, in_node,
};
use crate::local_cluster::state::{Cluster, create_private, entries, layer_store};

const OLD_ROOT: &str = "/.old";
/// Entries of `LINKED_DIRS` that are the node's own.
const OWN: [&str; 8] =
    ["skiff", "cni", "containerd", "kubernetes", "hostname", "hosts", "machine-id", "resolv.conf"];
const SECURITY_FS: &str = "/sys/kernel/security";
const NONE: Option<&str> = None;

/// Runs in the cluster's directory and a new PID namespace.
pub fn init(node: NodeId, own_cgroups: bool) -> anyhow::Result<()> {
    ensure!(std::process::id() == 1, "only a cluster's supervisor runs this command");
    let cluster = Cluster::at(std::env::current_dir()?)?;
    let hierarchies = if own_cgroups { cgroup::hierarchies() } else { Vec::new() };
    let (dir, root) = (cluster.node_dir(node), cluster.node_dir(node).join("root"));
    let private = private_volumes::mounts(&dir)?;
    // PATH and symbolic links lead elsewhere in the node.
    let (programs, cat) = (requirements::programs_found(), requirements::find("cat"));
    let kinds = CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWUTS;
    let mut kinds = kinds | CloneFlags::CLONE_NEWIPC;
    kinds.set(CloneFlags::CLONE_NEWCGROUP, own_cgroups);
    unshare(kinds).with_context(requirements::forbidden)?;
    sethostname(node.to_string())?;
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_SLAVE, NONE)?;
    fs::create_dir_all(dir.join("data"))?;
    fs::create_dir_all(root.join(&OLD_ROOT[1..]))?;
    bind(&root, &root)?;
    pivot_root(&root, &root.join(&OLD_ROOT[1..])).context("change the root file system")?;
    std::env::set_current_dir("/")?;

    mount_host()?;
    mount_kernel(&hierarchies)?;
    let old = |path: &Path| Path::new(OLD_ROOT).join(path.strip_prefix("/").unwrap_or(path));
    bind(old(&dir.join("data")), DATA_DIR)?;
    bind(old(&cluster.dir), CLUSTER_MOUNT)?;
    write_files(&cluster, node).context("write the node's /etc")?;
    for (name, path) in programs {
        symlink(in_node(&path), Path::new("/run/bin").join(name))?;
    }
    let configured = cluster.spec.options.of_node(node).into_iter().flat_map(|own| &own.mounts);
    for extra in configured.chain(&private) {
        mount_extra(&old(&extra.host), extra)
            .with_context(|| format!("mount {}", extra.host.display()))?;
    }
    umount2(OLD_ROOT, MntFlags::MNT_DETACH)?;
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_SHARED, NONE)?;

    // SAFETY: no handler is installed. The kernel now reaps orphans, also after the exec.
    unsafe { signal(Signal::SIGCHLD, SigHandler::SigIgn) }?;
    nix::unistd::dup2_stderr(fs::File::create("/dev/null")?)?;
    // All that is left is to wait for the end of standard input, which takes less memory in `cat`.
    let _ = cat.map(|cat| Command::new(in_node(&cat)).arg0("cat").exec());
    Ok(std::io::copy(&mut std::io::stdin(), &mut std::io::sink()).map(drop)?)
}

fn mount_extra(from: &Path, Mount { node: to, read_only, .. }: &Mount) -> anyhow::Result<()> {
    if !from.metadata()?.is_dir() && !to.exists() {
        fs::create_dir_all(skiff_host::file::parent(to)).and_then(|()| fs::write(to, ""))?;
    }
    bind(from, to)?;
    if *read_only {
        let flags = MsFlags::MS_BIND | MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY;
        mount(
            NONE,
            to,
            NONE,
            rootless::locked_flags(to).fold(flags, |all, (_, flag)| all | flag),
            NONE,
        )?;
    }
    Ok(())
}

fn bind(from: impl AsRef<Path>, to: impl AsRef<Path>) -> anyhow::Result<()> {
    let (from, to) = (from.as_ref(), to.as_ref());
    if from.is_dir() {
        fs::create_dir_all(to)?;
    }
    mount(Some(from), to, NONE, MsFlags::MS_BIND | MsFlags::MS_REC, NONE)
        .with_context(|| format!("mount {}", to.display()))
}

fn mount_new(kind: &str, to: impl AsRef<Path>, options: &str) -> anyhow::Result<()> {
    let (to, mut flags) = (to.as_ref(), MsFlags::empty());
    flags.set(MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC, kind != "tmpfs");
    fs::create_dir_all(to)?;
    let attempt = |flags: MsFlags| mount(Some(kind), to, Some(kind), flags, Some(options));
    // A user namespace cannot mount sysfs with more rights than the host has.
    let read_only =
        |error| if kind == "sysfs" { attempt(flags | MsFlags::MS_RDONLY) } else { Err(error) };
    attempt(flags).or_else(read_only).with_context(|| format!("mount {}", to.display()))
}

/// Keeps what the node already has at that path.
fn link(target: impl AsRef<Path>, path: impl AsRef<Path>) -> std::io::Result<()> {
    if path.as_ref().symlink_metadata().is_ok() { Ok(()) } else { symlink(target, path) }
}

fn mount_host() -> anyhow::Result<()> {
    mount_new("tmpfs", "/host", "mode=755")?;
    for name in entries(OLD_ROOT.as_ref()).iter().filter(|name| !HIDDEN.contains(&name.as_str())) {
        let [old, host, own] = [OLD_ROOT, "/host", "/"].map(|dir| Path::new(dir).join(name));
        let target = fs::read_link(&old);
        match &target {
            Ok(target) => symlink(target, &host)?,
            Err(_) if old.is_dir() => bind(&old, &host)?,
            Err(_) => continue,
        }
        if LINKED_DIRS.contains(&name.as_str()) {
            fs::create_dir_all(&own)?;
            for entry in entries(&host).iter().filter(|entry| !OWN.contains(&entry.as_str())) {
                link(host.join(entry), own.join(entry))?;
            }
        } else if !EMPTY_DIRS.contains(&name.as_str()) {
            target.map_or_else(|_| bind(&old, &own), |target| Ok(link(target, &own)?))?;
        }
    }
    Ok(())
}

fn mount_kernel(hierarchies: &[Hierarchy]) -> anyhow::Result<()> {
    mount_new("proc", "/proc", "")?;
    mount_new("sysfs", "/sys", "")?;
    // The kubelet finds AppArmor there. A user namespace may read the profiles, but not load one.
    let security = Path::new(OLD_ROOT).join(&SECURITY_FS[1..]);
    if rootless::current().is_none() && security.join("apparmor").is_dir() {
        bind(security, SECURITY_FS)?;
    }
    mount_new("tmpfs", "/run", "mode=755")?;
    mount_new("tmpfs", "/dev/shm", "")?;
    // A pod with a user namespace can mount procfs only if the node has one without other mounts in it.
    mount_new("proc", "/run/.proc", "")?;
    fs::write("/run/boot-id", fs::read("/proc/sys/kernel/random/uuid")?)?;
    bind("/run/boot-id", "/proc/sys/kernel/random/boot_id")?;

    let old = Path::new(OLD_ROOT).join(&cgroup::ROOT[1..]);
    if hierarchies.is_empty() {
        // runc needs these mounts even if it cannot write to them.
        return bind(old, cgroup::ROOT);
    }
    if hierarchies.iter().any(|hierarchy| !hierarchy.version_2) {
        mount_new("tmpfs", cgroup::ROOT, "mode=755")?;
        for name in entries(&old) {
            if let Ok(target) = fs::read_link(old.join(&name)) {
                symlink(target, Path::new(cgroup::ROOT).join(name))?;
            }
        }
    }
    hierarchies.iter().try_for_each(|Hierarchy { path, controllers, version_2 }| {
        mount_new(if *version_2 { "cgroup2" } else { "cgroup" }, path, &controllers.join(","))
    })
}

fn write_files(cluster: &Cluster, node: NodeId) -> std::io::Result<()> {
    for dir in ["/tmp", "/var/tmp"] {
        fs::create_dir_all(dir)?;
        fs::set_permissions(dir, fs::Permissions::from_mode(0o1777))?;
    }
    ["/etc/skiff", "/run/bin", "/var/log"].into_iter().try_for_each(fs::create_dir_all)?;
    link("../run", "/var/run")?;
    link(in_node(&cluster.spec.registries_file), "/etc/skiff/registries.yaml")?;
    let store = in_node(&layer_store(&cluster.dir));
    // Without the store, the node keeps its own layers.
    if cluster.spec.image_cache.is_some() && create_private(&store).is_ok() {
        skiff_host::file::remove(LAYER_STORE_LINK.as_ref())?;
        symlink(store, LAYER_STORE_LINK)?;
    }
    // The host's disks are not the node's.
    skiff_host::file::remove("/etc/fstab".as_ref())?;
    if fs::read("/etc/machine-id").unwrap_or_default().is_empty() {
        fs::write("/etc/machine-id", fs::read_to_string("/run/boot-id")?.replace('-', ""))?;
    }
    let options = &cluster.spec.options;
    let (address, host) = (options.ipv4(node.byte()), options.ipv4(options.bridge_byte()));
    fs::write("/etc/hostname", format!("{node}\n"))?;
    let own = format!("127.0.0.1 localhost\n::1 localhost\n{address} {node}\n{host} {HOST_NAME}\n");
    // The user's lines stay. A clone may have another address for the host.
    let before = String::from_utf8_lossy(&fs::read("/etc/hosts").unwrap_or_default()).into_owned();
    let is_own = |line: &str| own.lines().any(|own| own == line) || line.ends_with(HOST_NAME);
    let added = before.lines().filter(|line| !is_own(line)).map(|line| format!("{line}\n"));
    fs::write("/etc/hosts", own.clone() + &String::from_iter(added))?;
    fs::copy(format!("{CLUSTER_MOUNT}/resolv.conf"), "/etc/resolv.conf").map(drop)
}
