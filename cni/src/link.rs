//! Changes to links that [`skiff_host::rtnetlink`] has no message for. They apply to the calling thread's namespace.
//!
//! Source: linux/if_link.h.

use std::io;

use skiff_host::netlink::{Connection, ignore, nested, plain, protocols};

const INFO_KIND: u16 = 1;
const INFO_DATA: u16 = 2;
const BRIDGE_NF_CALL_IPTABLES: u16 = 36;
const BRIDGE_NF_CALL_IP6TABLES: u16 = 37;

/// Creates a link that is up, unless one has this name. `options` are the attributes of its kind.
pub fn add(name: &str, kind: &str, options: &[u8]) -> io::Result<()> {
    let (flags, up) = ((libc::NLM_F_CREATE | libc::NLM_F_EXCL) as u16, libc::IFF_UP as u32);
    ignore(&[libc::EEXIST], send(name, flags, up, &link_info(kind, options)))
}

pub(crate) fn set_alias(name: &str, alias: &str) -> io::Result<()> {
    send(name, 0, 0, &plain(libc::IFLA_IFALIAS, alias.as_bytes()))
}

/// Passes a bridge's packets through netfilter, even if the host turns `bridge-nf-call-iptables` off.
pub fn enable_bridge_netfilter(name: &str) -> io::Result<()> {
    let options = [BRIDGE_NF_CALL_IPTABLES, BRIDGE_NF_CALL_IP6TABLES].map(|key| plain(key, &[1]));
    send(name, 0, 0, &link_info("bridge", &options.concat()))
}

fn link_info(kind: &str, options: &[u8]) -> Vec<u8> {
    let mut info = plain(INFO_KIND, kind.as_bytes());
    if !options.is_empty() {
        info.extend(nested(INFO_DATA, options));
    }
    nested(libc::IFLA_LINKINFO, &info)
}

fn send(name: &str, flags: u16, link_flags: u32, attributes: &[u8]) -> io::Result<()> {
    // A `struct ifinfomsg`: family and type, index, flags, and the mask of the flags.
    let header = [0, 0, link_flags, link_flags].map(u32::to_ne_bytes).concat();
    let name = plain(libc::IFLA_IFNAME, &[name.as_bytes(), &[0]].concat());
    let mut connection = Connection::open(protocols::NETLINK_ROUTE)?;
    connection.command(libc::RTM_NEWLINK, flags, &header, &[&name, attributes].concat())
}
