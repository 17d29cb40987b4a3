//! Names and hardware addresses that follow from who they are for.
//!
//! DEL must find the host end of a pair long after ADD, with or without the container's namespace, and without a
//! state file: so the name is a hash of network, container and interface. The hash is FNV-1a, 64 bits, folded.

use std::hash::Hasher;

use fnv::FnvHasher;

/// FNV-1a over the parts, with a separator so that ("ab", "c") and ("a", "bc") differ.
fn fnv1a(parts: &[&str]) -> u64 {
    let mut hasher = FnvHasher::default();
    for part in parts {
        hasher.write(part.as_bytes());
        hasher.write_u8(0xff);
    }
    hasher.finish()
}

fn fold32(hash: u64) -> u32 {
    (hash >> 32) as u32 ^ hash as u32
}

/// The host end of a container's pair: `veth` and eight hex digits.
pub fn host_veth(network: &str, container: &str, ifname: &str) -> String {
    format!("veth{:08x}", fold32(fnv1a(&[network, container, ifname])))
}

/// The link that limits what a container sends. It has the same digits and the same alias as the veth.
pub fn ifb(host_veth: &str) -> String {
    host_veth.replacen("veth", "ifb", 1)
}

/// What the host end carries as its alias, so that a collision of hashes is seen and `ip link` tells whose it is.
pub fn host_alias(network: &str, container: &str, ifname: &str) -> String {
    format!("skiff:{network}/{container}/{ifname}")
}

/// Whose a host end is, from its alias; none for another network's.
pub fn alias_owner<'a>(network: &str, alias: &'a str) -> Option<(&'a str, &'a str)> {
    alias.strip_prefix("skiff:")?.strip_prefix(network)?.strip_prefix('/')?.split_once('/')
}

/// The name of skiff's own pod network in the CNI configuration.
pub const POD_NETWORK: &str = "skiff";

/// The bridge of skiff's own pod network.
pub const POD_BRIDGE: &str = "skiff0";

/// The link on a bridge that holds the gateway addresses of a VLAN.
pub fn vlan_gateway(bridge: &str, vlan: u16) -> String {
    format!("{bridge}.{vlan}")
}

/// The bridge's end of that link.
pub fn vlan_port(bridge: &str, vlan: u16) -> String {
    format!("veth{:08x}", fold32(fnv1a(&["vlan", bridge, &vlan.to_string()])))
}

/// What that end carries as its alias.
pub fn vlan_alias(bridge: &str) -> String {
    format!("skiff-vlan:{bridge}")
}

/// The table with the source check of one port.
pub fn source_check_table(host_veth: &str) -> String {
    format!("skiff-{host_veth}")
}

/// The masquerade chain of a network.
pub fn masquerade_chain(network: &str) -> String {
    format!("SKIFF-MASQ-{:08X}", fold32(fnv1a(&["masq", network])))
}

/// The chains of a network's host ports: translation, and masquerade of what the pods themselves send there.
pub fn host_port_chains(network: &str) -> (String, String) {
    let digest = fold32(fnv1a(&["hostports", network]));
    (format!("SKIFF-HP-{digest:08X}"), format!("SKIFF-HM-{digest:08X}"))
}

/// A unicast, locally administered address that stays the same for the same parts.
pub fn stable_mac(parts: &[&str]) -> [u8; 6] {
    let bytes = fnv1a(parts).to_be_bytes();
    [(bytes[0] & 0xfc) | 0x02, bytes[1], bytes[2], bytes[3], bytes[4], bytes[5]]
}

/// Lower case with colons, as the specification's examples and `ip link` write it.
pub fn mac_text(mac: &[u8]) -> String {
    mac.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().join(":")
}

/// Six bytes in hexadecimal: pairs with colons or dashes, or groups of four with dots.
pub fn parse_mac(text: &str) -> Option<[u8; 6]> {
    let (separator, digits) = match text {
        _ if text.contains('.') => ('.', 4),
        _ if text.contains('-') => ('-', 2),
        _ => (':', 2),
    };
    let mut bytes = Vec::new();
    for group in text.split(separator) {
        if group.len() != digits || !group.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return None;
        }
        for pair in 0..digits / 2 {
            bytes.push(u8::from_str_radix(&group[pair * 2..pair * 2 + 2], 16).ok()?);
        }
    }
    bytes.try_into().ok()
}

/// The longest name of a link.
pub const LINK_NAME_BYTES: usize = 15;

/// What the kernel takes as the name of a link.
pub fn is_link_name(name: &str) -> bool {
    !name.is_empty()
        && name.len() <= LINK_NAME_BYTES
        && name != "."
        && name != ".."
        && !name.contains(|c: char| c == '/' || c == ':' || c.is_whitespace() || c.is_control())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_stable_and_fit() {
        let name = host_veth("pods", "c1", "eth0");
        assert_eq!(name, host_veth("pods", "c1", "eth0"));
        assert_eq!(name.len(), 12);
        assert_ne!(name, host_veth("pods", "c1", "eth1"));
        assert_ne!(host_veth("p", "ab", "c"), host_veth("p", "a", "bc"));
        assert!(masquerade_chain("pods").len() < 28);
        let alias = host_alias("pods", "c1", "eth0");
        assert_eq!(alias_owner("pods", &alias), Some(("c1", "eth0")));
        assert_eq!(alias_owner("pod", &alias), None);
        assert_eq!(alias_owner("pods", "skiff-vlan:pods"), None);
    }

    #[test]
    fn hardware_addresses() {
        let mac = stable_mac(&["pods", "c1", "eth0"]);
        assert_eq!(mac[0] & 0x03, 0x02, "locally administered, unicast");
        assert_eq!(parse_mac(&mac_text(&mac)), Some(mac));
        assert_eq!(parse_mac("02:00:00:00:00"), None);
        assert_eq!(parse_mac("0200.5e10.0001"), Some([2, 0, 0x5e, 0x10, 0, 1]));
        assert_eq!(parse_mac("02-00-5E-10-00-01"), Some([2, 0, 0x5e, 0x10, 0, 1]));
        let bad = [
            "02:00:00:00:00:zz",
            "02:00-00:00:00:01",
            "2:0:0:0:0:1",
            "+2:00:00:00:00:01",
            "",
            "é2:00:00:00:00:01",
        ];
        for text in bad {
            assert_eq!(parse_mac(text), None, "{text}");
        }
    }
}
