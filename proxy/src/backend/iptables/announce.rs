//! Which of the kernel's announcements are about our iptables chains. Pure.

use std::io;

use skiff_host::netlink::attribute;

use crate::backend::iptables::transaction::{is_ours, is_pod_network};
use crate::kernel::monitor::{Announcement, Monitor};

/// NFNL_SUBSYS_NFTABLES in the high byte; tables, chains and rules in the low one.
const DELETE_TABLE: u16 = 0x0a02;
const CHANGES: [u16; 4] = [0x0a03, 0x0a05, 0x0a06, 0x0a08];
/// NFTA_TABLE_NAME.
const TABLE_NAME: u16 = 1;

impl Monitor {
    /// Subscribes to changes of the pod network's chains and tables, which are the CNI plugin's.
    pub fn of_pod_network() -> io::Result<Monitor> {
        Monitor::open(|announced| {
            // Without iptables, the plugin's tables have the names of its chains in lower case.
            let table = attribute(announced.payload(), TABLE_NAME).unwrap_or_default();
            is_pod_network(&String::from_utf8_lossy(table).to_ascii_uppercase())
                || concerns(announced, is_pod_network)
        })
    }
}

/// Whether somebody changed chains of this mode, or rules that lead to them.
pub fn concerns_services(announced: &Announcement) -> bool {
    concerns(announced, is_ours)
}

fn concerns(announced: &Announcement, is_meant: fn(&str) -> bool) -> bool {
    if announced.kind == DELETE_TABLE {
        return attribute(announced.payload(), TABLE_NAME).is_some_and(|name| {
            let name = name.strip_suffix(&[0]).unwrap_or(name);
            name == b"nat" || name == b"filter"
        });
    }
    CHANGES.contains(&announced.kind) && names_us(announced.payload(), is_meant)
}

/// A rule of ours names its chain; a rule that leads to us names ours as its target.
fn names_us(payload: &[u8], is_meant: fn(&str) -> bool) -> bool {
    let end_of_name = |byte: &u8| !byte.is_ascii_alphanumeric() && *byte != b'-';
    payload.windows(6).enumerate().filter(|(_, window)| window == b"SKIFF-").any(|(start, _)| {
        let rest = &payload[start..];
        let length = rest.iter().position(end_of_name).unwrap_or(rest.len());
        std::str::from_utf8(&rest[..length]).is_ok_and(is_meant)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chains_of_the_cni_plugin_are_not_ours() {
        assert!(names_us(b"\x01\x00SKIFF-SERVICES\0\0", is_ours));
        assert!(!names_us(b"\x01\x00SKIFF-MASQ-0A1B2C3D\0", is_ours));
        assert!(!names_us(b"\x01\x00SKIFF-HP-0A1B2C3D\0", is_ours));
        assert!(names_us(b"SKIFF-MASQ-0A1B2C3D\0SKIFF-SVC-00112233445566AA", is_ours));
        assert!(!names_us(b"KUBE-SERVICES\0", is_ours));
        assert!(names_us(b"\x01\x00SKIFF-HP-0A1B2C3D\0", is_pod_network));
        assert!(!names_us(b"\x01\x00SKIFF-SERVICES\0\0", is_pod_network));
    }
}
