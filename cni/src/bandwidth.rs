//! Limits a container's bandwidth with token buckets (`tbf`) on the host, where the container cannot change them.
//!
//! ```text
//! to the container     bridge -> tbf on the host's veth -> container
//! from the container   host's veth -> redirecting filter -> tbf on an ifb link -> bridge
//! ```
//!
//! A qdisc can delay only what a link sends, which is why the second direction needs the `ifb` link.

use std::io;

use skiff_host::netlink::{nested, plain};
use skiff_host::rtnetlink::Netlink;

use crate::error::{CniError, kernel};
use crate::link;
use crate::tc::{Filter, Hook, ROOT, TrafficControl};

/// After the filters that check a pod's packets.
const FILTER_PRIORITY: u16 = 100;
const QDISC_HANDLE: u32 = 0x1_0000;
/// Without a configured burst, the bucket holds the traffic of this time.
const BURST_MILLIS: u64 = 20;
/// Packets are dropped once the queue holds the traffic of this time, or `MIN_QUEUE_BYTES` if that is more.
const QUEUE_MILLIS: u64 = 50;
/// TCP hands a link up to this much at once.
const MIN_QUEUE_BYTES: u64 = 64 << 10;
/// An Ethernet header with a VLAN tag.
const FRAME_OVERHEAD_BYTES: u64 = 18;

// From linux/pkt_sched.h, linux/pkt_cls.h and linux/tc_act/tc_mirred.h.
const TBF_PARAMETERS: u16 = 1;
const TBF_RATE64: u16 = 4;
const TBF_BURST: u16 = 6;
const LINK_LAYER_ETHERNET: u8 = 1;
const U32_SELECTOR: u16 = 5;
const U32_ACTIONS: u16 = 7;
const U32_TERMINAL: u8 = 1;
const ACTION_KIND: u16 = 1;
const ACTION_OPTIONS: u16 = 2;
const ACTION_STOLEN: u32 = 4;
const MIRRED_PARAMETERS: u16 = 2;
const MIRRED_EGRESS_REDIRECT: u32 = 1;

/// The limits of a container. Ingress is the traffic that it receives.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Bandwidth {
    pub ingress: Option<Limit>,
    pub egress: Option<Limit>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limit {
    pub bits_per_second: u64,
    pub burst_bits: Option<u64>,
}

impl Limit {
    fn tbf_options(self, mtu: u32) -> Vec<u8> {
        let clamped = |bytes: u64| u32::try_from(bytes).unwrap_or(u32::MAX).to_ne_bytes();
        let rate = self.bits_per_second.div_ceil(8);
        let bytes_in = |millis: u64| rate.saturating_mul(millis) / 1000;
        let burst = self.burst_bits.map_or(bytes_in(BURST_MILLIS), |bits| bits / 8);
        // The kernel drops every packet that is larger than the bucket, and compares the two as signed numbers.
        let burst = burst.clamp(u64::from(mtu) + FRAME_OVERHEAD_BYTES, i32::MAX as u64);
        let queue = bytes_in(QUEUE_MILLIS).max(MIN_QUEUE_BYTES) + burst;
        // A `struct tc_tbf_qopt`, without a peak rate.
        let mut parameters = [0; 36];
        parameters[1] = LINK_LAYER_ETHERNET;
        parameters[8..12].copy_from_slice(&clamped(rate));
        parameters[24..28].copy_from_slice(&clamped(queue));
        [
            plain(TBF_PARAMETERS, &parameters),
            plain(TBF_RATE64, &rate.to_ne_bytes()),
            plain(TBF_BURST, &clamped(burst)),
        ]
        .concat()
    }
}

/// Limits what a link sends.
pub fn limit(netlink: &mut Netlink, name: &str, limit: Limit, mtu: u32) -> Result<(), CniError> {
    let link = netlink.index(name).map_err(kernel("find link", name))?;
    let options = limit.tbf_options(mtu);
    TrafficControl::open()
        .and_then(|mut tc| tc.set_qdisc(link, (ROOT, QDISC_HANDLE), "tbf", &options))
        .map_err(failed("add a tbf qdisc to", name, "sch_tbf"))
}

/// Creates an `ifb` link, and redirects all that `veth` receives through it.
pub fn redirect(netlink: &mut Netlink, veth: &str, ifb: &str, alias: &str) -> Result<(), CniError> {
    link::add(ifb, "ifb", &[]).map_err(failed("create link", ifb, "ifb"))?;
    link::set_alias(ifb, alias).map_err(kernel("set the alias of", ifb))?;
    let target = netlink.index(ifb).map_err(kernel("find link", ifb))?;
    let link = netlink.index(veth).map_err(kernel("find link", veth))?;
    let mut tc = TrafficControl::open().map_err(kernel("open", "a netlink socket"))?;
    tc.add_clsact(link).map_err(failed("add a clsact qdisc to", veth, "sch_ingress"))?;
    let filter =
        Filter { link, hook: Hook::Ingress, priority: FILTER_PRIORITY, handle: 0, kind: "u32" };
    let added = tc.set_filter(filter, &redirect_options(target));
    added.map_err(failed("add a filter to", veth, "cls_u32 or act_mirred"))
}

fn redirect_options(target: u32) -> Vec<u8> {
    // A `struct tc_u32_sel` without keys matches every packet.
    let mut selector = [0; 16];
    selector[0] = U32_TERMINAL;
    // A `struct tc_mirred`.
    let mirred = [0, 0, ACTION_STOLEN, 0, 0, MIRRED_EGRESS_REDIRECT, target].map(u32::to_ne_bytes);
    let options = nested(ACTION_OPTIONS, &plain(MIRRED_PARAMETERS, &mirred.concat()));
    let first_action = nested(1, &[plain(ACTION_KIND, b"mirred\0"), options].concat());
    [plain(U32_SELECTOR, &selector), nested(U32_ACTIONS, &first_action)].concat()
}

/// True if the link exists and has a limit.
pub fn is_limited(netlink: &mut Netlink, name: &str) -> bool {
    let found = netlink.index(name).and_then(|link| TrafficControl::open()?.has_qdisc(link, "tbf"));
    found.unwrap_or(false)
}

fn failed(
    operation: &'static str,
    link: &str,
    module: &'static str,
) -> impl FnOnce(io::Error) -> CniError {
    let other = kernel(operation, link);
    move |error| match error.raw_os_error() {
        Some(libc::ENOENT | libc::EOPNOTSUPP) => CniError::NoShaping { module },
        _ => other(error),
    }
}
