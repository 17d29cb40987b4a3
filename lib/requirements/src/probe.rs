//! The test of each requirement.

use std::ffi::OsString;
use std::fmt::Display;
use std::net::Ipv4Addr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, OFlag, OpenHow, openat2};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::statvfs::{FsFlags, statvfs};
use nix::unistd::{AccessFlags, access};
use skiff_host::netlink::{Connection, plain, protocols};
use skiff_host::program::Program;
use skiff_host::rtnetlink::{Netlink, PairEnd, Tunnel};

use crate::{FilterTest, Needs, Requirement};

const CGROUP_ROOT: &str = "/sys/fs/cgroup";
const APPARMOR: &str = "/sys/kernel/security/apparmor";
const POD_BRIDGE: &str = "skiff0";
const LINK: &str = "check0";
const LINK_MAC: [u8; 6] = [2, 0, 0, 0, 0, 1];
const LINK_MTU: u32 = 1400;

/// Why a test failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Cause {
    #[error("not installed")]
    NotInstalled,
    #[error("the kernel module is not loaded")]
    NoModule,
    #[error("{} is mounted with noexec", .0.display())]
    Noexec(PathBuf),
    #[error("not mounted")]
    NotMounted,
    #[error("not enabled")]
    ControllerDisabled,
    #[error("{} is not writable", .0.display())]
    ReadOnly(PathBuf),
    #[error("the limit of network namespaces is reached")]
    TooManyNamespaces,
    #[error("a security policy, such as an AppArmor profile, denies mounts")]
    MountsDenied,
    #[error("this container's root cgroup has processes, and cannot pass controllers on")]
    ProcessesInRootCgroup,
    #[error("not available in this user namespace, and some running pods depend on it")]
    PodsOnPlainBridge,
    /// The error of the kernel or of a program.
    #[error("{0}")]
    Failed(String),
}

fn failed(error: impl Display) -> Cause {
    Cause::Failed(error.to_string())
}

pub(crate) fn run(requirement: Requirement, needs: &Needs) -> Result<String, Cause> {
    match requirement {
        Requirement::Containerd | Requirement::Runc | Requirement::Nft | Requirement::Iptables => {
            return program(requirement);
        }
        Requirement::NftOrIptables => {
            return program(Requirement::Nft).or_else(|_| program(Requirement::Iptables));
        }
        Requirement::Cgroups => return cgroup_version(),
        Requirement::CpuController
        | Requirement::MemoryController
        | Requirement::PidsController => requirement.controller().map_or(Ok(()), controller),
        // The kubelet writes the shim and the pause program there.
        Requirement::ExecutableDataDir => executable(&needs.data_dir.join("runtime")),
        Requirement::Openat2 => {
            openat2(AT_FDCWD, "/", OpenHow::new().flags(OFlag::O_PATH)).map(drop).map_err(failed)
        }
        Requirement::Overlayfs => is_loaded(has_overlayfs()),
        Requirement::AppArmorParser if Path::new(APPARMOR).exists() => return program(requirement),
        Requirement::AppArmorParser => return Ok("AppArmor is not enabled".to_owned()),
        Requirement::Mounts => mounts(),
        Requirement::BrNetfilter => return br_netfilter(),
        Requirement::NetworkNamespaces => in_new_namespace(|| Ok(())),
        Requirement::Veth => link(create_veth),
        Requirement::Bridge => {
            link(|netlink| netlink.create_bridge(LINK, LINK_MAC, LINK_MTU, false))
        }
        Requirement::Vxlan => link(create_vxlan),
        Requirement::Wireguard => link(|netlink| netlink.create_wireguard(LINK, LINK_MTU)),
        Requirement::Dummy => link(|netlink| netlink.create_dummy(LINK)),
        Requirement::Ipvs => ipvs(),
        Requirement::AddressFilters => needs.filter_test.map_or(Ok(()), address_filters),
        Requirement::PolicyRules => {
            let test = needs.policy_test;
            test.map_or(Ok(()), |test| in_new_namespace(|| test().map_err(Cause::Failed)))
        }
    }?;
    Ok(requirement.name().to_owned())
}

/// PATH, with the directories that only root usually has.
pub fn search_path() -> OsString {
    let mut path = env::var_os("PATH").unwrap_or_else(|| "/usr/bin".into());
    path.push(":/usr/local/sbin:/usr/sbin:/sbin");
    path
}

pub fn find_program(program: &str) -> Option<PathBuf> {
    env::split_paths(&search_path()).map(|dir| dir.join(program)).find(|file| file.is_file())
}

fn program(requirement: Requirement) -> Result<String, Cause> {
    let (name, _) = requirement.program().ok_or(Cause::NotInstalled)?;
    let file = find_program(name).ok_or(Cause::NotInstalled)?;
    Ok(format!("{name} ({})", file.display()))
}

/// A directory that does not exist yet will be on the mount of its closest ancestor.
fn executable(dir: &Path) -> Result<(), Cause> {
    let Some(existing) = dir.ancestors().find_map(|dir| dir.canonicalize().ok()) else {
        return Ok(());
    };
    let noexec_device = |dir: &Path| {
        if !statvfs(dir).ok()?.flags().contains(FsFlags::ST_NOEXEC) {
            return None;
        }
        Some(dir.metadata().ok()?.dev())
    };
    let Some(device) = noexec_device(&existing) else { return Ok(()) };
    let on_mount = existing.ancestors().take_while(|dir| noexec_device(dir) == Some(device));
    Err(Cause::Noexec(on_mount.last().unwrap_or(&existing).to_owned()))
}

fn cgroup_version() -> Result<String, Cause> {
    let root = Path::new(CGROUP_ROOT);
    if root.join("cgroup.controllers").exists() {
        if has_processes_in_delegated_root(root) {
            return Err(Cause::ProcessesInRootCgroup);
        }
        Ok("cgroup v2".into())
    } else if root.join("cpu").is_dir() || root.join("memory").is_dir() {
        Ok("cgroup v1".into())
    } else {
        Err(Cause::NotMounted)
    }
}

/// Only the host's root cgroup, which has no `cgroup.type`, may have both processes and children
/// with controllers.
fn has_processes_in_delegated_root(root: &Path) -> bool {
    root.join("cgroup.type").exists()
        && fs::read_to_string(root.join("cgroup.procs")).is_ok_and(|pids| !pids.is_empty())
}

fn controller(name: &str) -> Result<(), Cause> {
    let root = Path::new(CGROUP_ROOT);
    let dir = match fs::read_to_string(root.join("cgroup.controllers")) {
        Ok(v2) if v2.split_whitespace().any(|listed| listed == name) => root.to_owned(),
        Err(_) if root.join(name).is_dir() => root.join(name),
        _ => return Err(Cause::ControllerDisabled),
    };
    access(&dir, AccessFlags::W_OK).map_err(|_| Cause::ReadOnly(dir))
}

/// Every container mounts its own /proc. Only a security module answers with EACCES. Other errors
/// come from this test's namespaces, which differ from a container's.
fn mounts() -> Result<(), Cause> {
    let mounted = skiff_host::netns::on_new_thread(|| {
        const NONE: Option<&str> = None;
        unshare(CloneFlags::CLONE_NEWNS)?;
        mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_SLAVE, NONE)?;
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
        Ok(mount(Some("proc"), "/proc/fs", Some("proc"), flags, NONE)?)
    });
    match mounted {
        Err(error) if error.raw_os_error() == Some(Errno::EACCES as i32) => {
            Err(Cause::MountsDenied)
        }
        _ => Ok(()),
    }
}

fn br_netfilter() -> Result<String, Cause> {
    if has_br_netfilter() {
        return Ok(Requirement::BrNetfilter.name().to_owned());
    }
    let id_map = fs::read_to_string("/proc/self/uid_map").map_err(|_| Cause::NoModule)?;
    if id_map.split_whitespace().eq(["0", "0", "4294967295"]) {
        return Err(Cause::NoModule);
    }
    if has_bridged_pods().map_err(failed)? {
        return Err(Cause::PodsOnPlainBridge);
    }
    Ok("routes between pods, in place of br_netfilter".to_owned())
}

/// True if the node has to route the packets between its pods, so that netfilter sees them. A user
/// namespace cannot load `br_netfilter`, and some kernels withhold it there.
///
/// Routed and bridged pods cannot be mixed: conntrack would see only one direction of their
/// connections. So this is false while a bridged pod exists.
pub fn routes_between_pods() -> bool {
    !has_br_netfilter() && br_netfilter().is_ok()
}

fn has_bridged_pods() -> io::Result<bool> {
    let links = Netlink::open()?.links()?;
    let Some(bridge) = links.iter().find(|link| link.name == POD_BRIDGE) else { return Ok(false) };
    let mut ports = links.iter().filter(|link| link.controller == Some(bridge.index));
    // A new port gets hairpin mode last, so one without it may still become isolated.
    Ok(ports.any(|port| port.hairpin == Some(true) && port.isolated == Some(false)))
}

fn is_loaded(found: bool) -> Result<(), Cause> {
    if found { Ok(()) } else { Err(Cause::NoModule) }
}

fn has_overlayfs() -> bool {
    let known = fs::read_to_string("/proc/filesystems").unwrap_or_default();
    known.split_whitespace().any(|name| name == "overlay")
}

fn has_br_netfilter() -> bool {
    Path::new("/proc/sys/net/bridge/bridge-nf-call-iptables").exists()
}

/// The kernel does not load this module on first use. The requirement's test reports a failure.
pub fn load_br_netfilter() {
    if !has_br_netfilter() {
        let _ = Program::new("modprobe", ["-q", "br_netfilter"]).run();
    }
}

/// The network namespace and everything in it end with the thread.
fn in_new_namespace(test: impl FnOnce() -> Result<(), Cause> + Send) -> Result<(), Cause> {
    let tested = skiff_host::netns::on_new_thread(|| {
        unshare(CloneFlags::CLONE_NEWNET)?;
        Ok(test())
    });
    tested.map_err(|error| match error.kind() {
        io::ErrorKind::StorageFull => Cause::TooManyNamespaces,
        _ => failed(format!("cannot create a network namespace: {error}")),
    })?
}

fn link(create: impl FnOnce(&mut Netlink) -> io::Result<()> + Send) -> Result<(), Cause> {
    in_new_namespace(|| {
        let mut netlink = Netlink::open().map_err(failed)?;
        create(&mut netlink).map_err(|error| missing_module_if(Errno::EOPNOTSUPP, error))
    })
}

fn missing_module_if(code: Errno, error: io::Error) -> Cause {
    if error.raw_os_error() == Some(code as i32) { Cause::NoModule } else { failed(error) }
}

fn address_filters(install: FilterTest) -> Result<(), Cause> {
    const LOOPBACK_INDEX: u32 = 1;
    in_new_namespace(|| {
        install(LOOPBACK_INDEX).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => Cause::NoModule,
            _ => missing_module_if(Errno::EOPNOTSUPP, error),
        })
    })
}

fn create_veth(netlink: &mut Netlink) -> io::Result<()> {
    let end = |name| PairEnd { name, mac: None };
    netlink.create_pair(end(LINK), end("check1"), None, LINK_MTU)
}

fn create_vxlan(netlink: &mut Netlink) -> io::Result<()> {
    let tunnel = Tunnel {
        vni: 1,
        port: 4789,
        local: Ipv4Addr::UNSPECIFIED.into(),
        addresses: Default::default(),
        mac: LINK_MAC,
        mtu: LINK_MTU,
        up: true,
    };
    netlink.add_tunnel(LINK, &tunnel)
}

/// Looking up the generic netlink family loads the module. The numbers are from linux/genetlink.h.
fn ipvs() -> Result<(), Cause> {
    const CONTROLLER: u16 = 16;
    const GET_FAMILY: [u8; 4] = [3, 1, 0, 0];
    const FAMILY_NAME: u16 = 2;
    let mut connection = Connection::open(protocols::NETLINK_GENERIC).map_err(failed)?;
    let found = connection.ask(CONTROLLER, &GET_FAMILY, &plain(FAMILY_NAME, b"IPVS\0"), |_| {});
    found.map_err(|error| missing_module_if(Errno::ENOENT, error))
}
