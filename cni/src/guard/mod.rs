//! Ties a pod's addresses to its interface, so that rules elsewhere can trust the addresses in a packet.
//!
//! A guard is two filters on the host's end of the pod's veth pair. They exist as long as the interface does, and
//! `nft flush ruleset` does not affect them. `plan` decides which frames pass, and `bpf` compiles that for the kernel.

mod bpf;
mod plan;

use std::collections::HashMap;
use std::io;

use skiff_host::netlink::plain;
use skiff_host::rtnetlink::Netlink;

use crate::addr::Cidr;
use crate::names::{self, POD_NETWORK};
use crate::tc::{Filter, Hook, TrafficControl};

/// The pod's end of the pair.
const INTERFACE: &str = "eth0";

/// Attributes of the `bpf` classifier, from linux/pkt_cls.h.
const TCA_BPF_OPS_LEN: u16 = 4;
const TCA_BPF_OPS: u16 = 5;
const TCA_BPF_FLAGS: u16 = 8;
/// The program returns the action, so that no action module is needed.
const TCA_BPF_FLAG_ACT_DIRECT: u32 = 1;

/// What a pod may send and receive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Guard {
    pub mac: [u8; 6],
    /// Each with the prefix length of its subnet.
    pub addresses: Vec<Cidr>,
    /// Whether the pod may send to multicast and broadcast addresses.
    pub sends_multicast: bool,
    pub receives_multicast: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum GuardError {
    #[error(
        "the kernel cannot check the source addresses of pods, so a pod can bypass NetworkPolicies; {}",
        skiff_requirements::how_to_load(&["sch_ingress", "cls_bpf"])
    )]
    Unsupported,
    #[error(
        "cannot check the source addresses on {0}, because another program added an ingress qdisc to it; \
         if the CNI configuration has a chained bandwidth plugin, remove that: skiff limits bandwidth itself"
    )]
    Occupied(String),
    #[error("cannot check the source addresses on {link}: {source}")]
    Kernel { link: String, source: io::Error },
}

/// The hardware address that a sandbox has unless the configuration chose another.
pub fn default_mac(sandbox: &str) -> [u8; 6] {
    names::stable_mac(&[POD_NETWORK, sandbox, INTERFACE])
}

/// Sets the guard of a sandbox, or removes it. Returns the index of the host's end, or `None` if the sandbox is not
/// connected to skiff's pod network.
pub fn set(sandbox: &str, guard: Option<&Guard>) -> Result<Option<u32>, GuardError> {
    let name = names::host_veth(POD_NETWORK, sandbox, INTERFACE);
    let set = nix::net::if_::if_nametoindex(&*name).map_err(io::Error::from).and_then(|link| {
        guard.map_or_else(|| remove(link), |guard| install(link, guard)).map(|()| Some(link))
    });
    set.or_else(|source| match source.raw_os_error() {
        Some(libc::ENODEV) => Ok(None),
        Some(libc::ENOENT | libc::EOPNOTSUPP) => Err(GuardError::Unsupported),
        Some(libc::EEXIST) => Err(GuardError::Occupied(name)),
        _ => Err(GuardError::Kernel { link: name, source }),
    })
}

/// How many packets the guards have dropped, by the index of the host's end. The counters wrap around.
pub fn drops() -> io::Result<HashMap<u32, u32>> {
    TrafficControl::open()?.filter_drops()
}

/// Removes the guards of all pods.
pub fn remove_all() -> io::Result<()> {
    for (_, alias) in Netlink::open()?.aliases()? {
        if let Some((sandbox, INTERFACE)) = names::alias_owner(POD_NETWORK, &alias) {
            set(sandbox, None).map_err(io::Error::other)?;
        }
    }
    Ok(())
}

/// Finds out whether the kernel supports guards. It leaves one on `link`, so call it in a namespace of its own.
pub fn test_on(link: u32) -> io::Result<()> {
    let guard = Guard {
        mac: [2, 0, 0, 0, 0, 1],
        addresses: Vec::new(),
        sends_multicast: false,
        receives_multicast: false,
    };
    install(link, &guard)
}

fn filter(link: u32, hook: Hook) -> Filter {
    Filter { link, hook, priority: 1, handle: 1, kind: "bpf" }
}

fn install(link: u32, guard: &Guard) -> io::Result<()> {
    let mut tc = TrafficControl::open()?;
    tc.add_clsact(link)?;
    for (hook, rules) in
        [(Hook::Ingress, plan::from_pod(guard)), (Hook::Egress, plan::to_pod(guard))]
    {
        let program = bpf::compile(&rules);
        let options = [
            plain(TCA_BPF_OPS_LEN, &(program.len() as u16).to_ne_bytes()),
            plain(TCA_BPF_OPS, &program.concat()),
            plain(TCA_BPF_FLAGS, &TCA_BPF_FLAG_ACT_DIRECT.to_ne_bytes()),
        ];
        tc.set_filter(filter(link, hook), &options.concat())?;
    }
    Ok(())
}

fn remove(link: u32) -> io::Result<()> {
    let mut tc = TrafficControl::open()?;
    [Hook::Ingress, Hook::Egress]
        .into_iter()
        .try_for_each(|hook| tc.remove_filter(filter(link, hook)))
}
