//! Tests the kernel features that a node needs, by using them.

use std::path::Path;

use anyhow::{Context, ensure};
use nix::fcntl::{AT_FDCWD, OFlag, OpenHow, openat2};
use nix::sched::{CloneFlags, unshare};
use skiff_cni::backend::Backend;
use skiff_host::netlink::plain;
use skiff_proxy::kernel::sysctl;

use super::{Finding, Node};

const IFLA_VXLAN_ID: u16 = 1;

pub fn check(node: &Node) -> Vec<Finding> {
    let opened = openat2(AT_FDCWD, "/", OpenHow::new().flags(OFlag::O_PATH)).map(drop);
    let fix = "use Linux 5.6 or later, without a seccomp filter that blocks this system call";
    let mut findings = vec![Finding::of("openat2", opened, fix)];
    findings.extend(["cpu", "memory", "pids"].map(|name| {
        let fix = format!(
            "mount /sys/fs/cgroup read-write, or boot with cgroup_enable={name} (on Raspberry Pi \
             OS, in /boot/firmware/cmdline.txt)"
        );
        Finding::of(&format!("{name} cgroup controller"), create_cgroup(name), &fix)
    }));
    // The namespace and everything in it end with the thread.
    let tested = std::thread::scope(|scope| {
        scope.spawn(|| unshare(CloneFlags::CLONE_NEWNET).map(|()| network(node))).join()
    });
    match tested.unwrap_or_else(|panic| std::panic::resume_unwind(panic)) {
        Ok(found) => findings.extend(found),
        Err(error) => {
            findings.push(Finding::of("network namespaces", Err(error), "grant CAP_SYS_ADMIN"))
        }
    }
    sysctl::load_br_netfilter();
    let bridge = match sysctl::has_br_netfilter() {
        true => Finding::Good("br_netfilter".into()),
        false => Finding::Missing("br_netfilter".into(), sysctl::NO_BR_NETFILTER.into()),
    };
    findings.push(bridge.required_if(node.pod_network.is_some()));
    findings
}

fn create_cgroup(controller: &str) -> anyhow::Result<()> {
    let mut parent = Path::new("/sys/fs/cgroup").to_owned();
    match std::fs::read_to_string(parent.join("cgroup.controllers")) {
        Ok(v2) => ensure!(v2.split_whitespace().any(|name| name == controller), "not enabled"),
        Err(_) => parent.push(controller),
    }
    let cgroup = parent.join(format!("skiff-check-{}", std::process::id()));
    let created = std::fs::create_dir(&cgroup).and_then(|()| std::fs::remove_dir(&cgroup));
    created.with_context(|| format!("create a cgroup in {}", parent.display()))
}

fn network(node: &Node) -> Vec<Finding> {
    let link = |kind: &str, options: &[u8], need: &str| {
        let fix = format!("{need}; install the kernel's modules, and run: modprobe {kind}");
        let added = skiff_cni::link::add(&format!("check-{kind}"), kind, options);
        Finding::of(&format!("{kind} interfaces"), added, &fix)
    };
    let mut findings = vec![link("veth", &[], "pods need them")];
    if let Some(network) = &node.pod_network {
        findings.push(link("bridge", &[], "pods need one"));
        let id = plain(IFLA_VXLAN_ID, &1u32.to_ne_bytes());
        findings.push(match network.backend {
            Backend::Wireguard => link("wireguard", &[], "--network-backend wireguard needs one"),
            _ => link("vxlan", &id, "a second node needs one").required_if(false),
        });
    }
    if node.network_policy {
        let fix = "install nftables and its kernel modules, or pass --disable network-policy";
        findings.push(Finding::of("NetworkPolicy rules", skiff_proxy::policy::exec::check(), fix));
    }
    findings
}
