//! Settings of the node's kernel that service traffic needs. Best effort: a setting that cannot be made is told, with
//! how to mend it, and costs one path of traffic, not the proxy.

use std::io;
use std::path::Path;

use skiff_host::program::Program;

use crate::model::mode::Mode;
use crate::model::settings::{Family, Settings};

pub const NO_BR_NETFILTER: &str = "br_netfilter is not loaded, so Services and NetworkPolicies do \
    not work between pods on the same node; run on the host: modprobe br_netfilter";
const ROUTE_LOCALNET: &str = "net/ipv4/conf/all/route_localnet";

/// Forwarding on; bridged packets through iptables; node ports on 127.0.0.1 where asked for.
pub fn prepare(settings: &[Settings], mode: Mode) {
    for family in settings {
        match family.family {
            Family::Ipv4 => {
                set("net/ipv4/ip_forward", "1");
                bridge("net/bridge/bridge-nf-call-iptables");
                if family.localhost_node_ports && mode.routes_loopback() {
                    set(ROUTE_LOCALNET, "1");
                }
            }
            Family::Ipv6 => {
                set("net/ipv6/conf/all/forwarding", "1");
                bridge("net/bridge/bridge-nf-call-ip6tables");
            }
        }
    }
}

/// What goes from pod to pod of one node crosses only the bridge; policies have to see it.
pub fn show_bridged(families: &[Family]) {
    for family in families {
        bridge(match family {
            Family::Ipv4 => "net/bridge/bridge-nf-call-iptables",
            Family::Ipv6 => "net/bridge/bridge-nf-call-ip6tables",
        });
    }
}

/// IPVS leaves translated connections to connection tracking, so that they can be masqueraded; and a client leaves an
/// endpoint that goes.
pub fn prepare_ipvs() {
    for key in ["conntrack", "expire_nodest_conn", "expire_quiescent_template"] {
        set(&format!("net/ipv4/vs/{key}"), "1");
    }
}

/// As kube-proxy does. With the kernel's 60 seconds, a half-closed connection loses its address
/// translation while it waits for a slow response. The setting may not exist before the first rules.
pub fn keep_half_closed_connections() {
    set("net/netfilter/nf_conntrack_tcp_timeout_close_wait", "3600");
}

/// Takes back what is unsafe without our rules. Forwarding stays: others may rely on it by now.
pub fn restore() {
    set(ROUTE_LOCALNET, "0");
}

/// Answers between two pods of one node cross only the bridge; iptables must see them there to undo DNAT.
fn bridge(key: &str) {
    load_br_netfilter();
    match has_br_netfilter() {
        true => set(key, "1"),
        false => tracing::warn!("{NO_BR_NETFILTER}"),
    }
}

pub fn has_br_netfilter() -> bool {
    Path::new("/proc/sys/net/bridge/bridge-nf-call-iptables").exists()
}

pub fn load_br_netfilter() {
    if !has_br_netfilter() {
        let _ = Program::new("modprobe", ["-q", "br_netfilter"]).run();
    }
}

fn set(key: &str, value: &str) {
    let path = Path::new("/proc/sys").join(key);
    let done = match std::fs::read_to_string(&path) {
        Ok(current) if current.trim() == value => Ok(()),
        Ok(_) => std::fs::write(&path, value),
        Err(error) => Err(error),
    };
    match done {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => {
            tracing::warn!(%error, "cannot set {} to {value}; set it by hand", path.display())
        }
        Ok(()) => {}
    }
}
