//! Addresses that never name one program on one other machine.

use std::net::IpAddr;

/// Loopback, link-local, multicast, broadcast or unspecified, also as an IPv4 address in IPv6:
/// traffic that is sent on to such an address ends on the host itself, at the cloud's metadata
/// server, or nowhere.
pub fn is_special(address: IpAddr) -> bool {
    let address = address.to_canonical();
    let link_local = match address {
        IpAddr::V4(v4) => v4.is_link_local() || v4.is_broadcast(),
        IpAddr::V6(v6) => v6.is_unicast_link_local(),
    };
    link_local || address.is_loopback() || address.is_unspecified() || address.is_multicast()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn special_addresses_are_told_from_those_of_machines() {
        for (text, special) in [
            ("127.0.0.1", true),
            ("127.9.9.9", true),
            ("0.0.0.0", true),
            ("169.254.169.254", true),
            ("224.0.0.1", true),
            ("255.255.255.255", true),
            ("::1", true),
            ("::", true),
            ("fe80::1", true),
            ("ff02::1", true),
            ("::ffff:127.0.0.1", true),
            ("::ffff:192.0.2.1", false),
            ("10.42.0.5", false),
            ("192.0.2.1", false),
            ("fd42::1", false),
        ] {
            assert_eq!(is_special(text.parse().expect("an address")), special, "{text}");
        }
    }
}
