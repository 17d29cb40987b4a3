//! Addresses in names: `10.0.43.10.in-addr.arpa` and `10-43-0-10`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use skiff_kit::cidr::IpNet;

use crate::wire::Name;

/// The number of labels in a network's reverse zone. Rounds up, so that the zone never covers more
/// than the network.
pub fn zone_labels(network: &IpNet) -> usize {
    let bits_per_label = if network.addr().is_ipv4() { 8 } else { 4 };
    2 + usize::from(network.prefix_len()).div_ceil(bits_per_label)
}

/// The address that a name below `in-addr.arpa` or `ip6.arpa` is about.
pub fn address(name: &Name) -> Option<IpAddr> {
    let labels = name.labels();
    if labels < 2 || name.label(labels - 1) != b"arpa" {
        return None;
    }
    match (name.label(labels - 2), labels - 2) {
        (b"in-addr", 4) => {
            let mut octets = [0; 4];
            for (label, octet) in octets.iter_mut().rev().enumerate() {
                *octet = std::str::from_utf8(name.label(label)).ok()?.parse().ok()?;
            }
            Some(Ipv4Addr::from(octets).into())
        }
        (b"ip6", 32) => {
            let mut address = 0;
            for label in (0..32).rev() {
                let [digit] = name.label(label) else { return None };
                address = address << 4 | u128::from(char::from(*digit).to_digit(16)?);
            }
            Some(Ipv6Addr::from(address).into())
        }
        _ => None,
    }
}

/// `10-42-0-7`, and `fd00--7`: how an endpoint without a hostname is called, and a pod.
pub fn dashed(address: IpAddr) -> String {
    address.to_string().replace(['.', ':'], "-")
}

/// The other way round.
pub fn undashed(label: &[u8]) -> Option<IpAddr> {
    let text = std::str::from_utf8(label).ok()?;
    let v4 = text.replace('-', ".").parse::<Ipv4Addr>().map(IpAddr::from);
    v4.or_else(|_| text.replace('-', ":").parse::<Ipv6Addr>().map(IpAddr::from)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_ways() {
        for (text, name) in [
            ("10.43.0.10", "10-43-0-10"),
            ("5678:abcd::1", "5678-abcd--1"),
            ("fd00:77:30::2:9ba6", "fd00-77-30--2-9ba6"),
        ] {
            let address: IpAddr = text.parse().expect("an address");
            assert_eq!(dashed(address), name);
            assert_eq!(undashed(name.as_bytes()), Some(address));
        }
        for name in ["", "10-43-0", "blah", "10-43-0-256", "a.b"] {
            assert_eq!(undashed(name.as_bytes()), None, "{name}");
        }
    }

    #[test]
    fn reverse_names() {
        let of = |text: &str| address(&Name::from_text(text).expect("a name"));
        assert_eq!(of("10.0.43.10.in-addr.arpa"), Some([10, 43, 0, 10].into()));
        let v6 = "6.a.b.9.2.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.3.0.0.7.7.0.0.0.0.d.f.ip6.arpa";
        assert_eq!(of(v6), "fd00:77:30::2:9ba6".parse().ok());
        for text in ["43.10.in-addr.arpa", "x.0.43.10.in-addr.arpa", "1.ip6.arpa", "arpa", "a.b"] {
            assert_eq!(of(text), None, "{text}");
        }
    }

    #[test]
    fn reverse_zones_have_whole_labels() {
        for (text, labels) in
            [("10.42.0.0/16", 4), ("10.42.0.0/17", 5), ("0.0.0.0/0", 2), ("fd42::/56", 16)]
        {
            assert_eq!(zone_labels(&text.parse().expect(text)), labels, "{text}");
        }
    }
}
