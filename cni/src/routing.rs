//! Questions about policy routing that [`skiff_host::rtnetlink`] has no message for. They apply to the
//! calling thread's namespace.
//!
//! Source: linux/rtnetlink.h and linux/fib_rules.h.

use std::io;
use std::net::IpAddr;

use skiff_host::netlink::{Connection, attribute, plain, protocols};

/// The size of `rtmsg` and of `fib_rule_hdr`.
const HEADER_BYTES: usize = 12;
const RULE_PRIORITY: u16 = 6;

/// The index of the link to which the host forwards a packet that arrives on the link `input`. It
/// is `None` if the kernel does not forward it, as when forwarding is off.
pub fn forwards_to(input: u32, source: IpAddr, destination: IpAddr) -> Option<u32> {
    let source = octets(source);
    let destination = octets(destination);
    let mut header = header(destination.len() == 4);
    // The lengths of the destination's and the source's prefix.
    header[1..3].fill(8 * destination.len() as u8);
    let question = [
        plain(libc::RTA_DST, &destination),
        plain(libc::RTA_SRC, &source),
        plain(libc::RTA_IIF, &input.to_ne_bytes()),
    ];
    let mut output = None;
    let mut connection = Connection::open(protocols::NETLINK_ROUTE).ok()?;
    let read = |reply: &[u8]| output = number(reply, libc::RTA_OIF);
    connection.ask(libc::RTM_GETROUTE, &header, &question.concat(), read).ok()?;
    output
}

/// The priority of the first routing rule after the kernel's own at 0.
pub(crate) fn first_rule_priority(is_ipv4: bool) -> io::Result<Option<u32>> {
    let mut priorities = Vec::new();
    let read = |reply: &[u8]| priorities.extend(number(reply, RULE_PRIORITY));
    let mut connection = Connection::open(protocols::NETLINK_ROUTE)?;
    connection.dump(libc::RTM_GETRULE, &header(is_ipv4), &[], read)?;
    Ok(priorities.into_iter().filter(|priority| *priority > 0).min())
}

fn header(is_ipv4: bool) -> [u8; HEADER_BYTES] {
    let mut header = [0; HEADER_BYTES];
    header[0] = if is_ipv4 { libc::AF_INET } else { libc::AF_INET6 } as u8;
    header
}

fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

fn number(reply: &[u8], kind: u16) -> Option<u32> {
    Some(u32::from_ne_bytes(attribute(reply.get(HEADER_BYTES..)?, kind)?.try_into().ok()?))
}
