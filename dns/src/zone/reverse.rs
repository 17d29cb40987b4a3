//! Addresses in names: `10.0.43.10.in-addr.arpa` and `10-43-0-10`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use crate::wire::Name;

/// A range of addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Prefix {
    base: IpAddr,
    bits: u8,
}

impl FromStr for Prefix {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let read = || {
            let (base, bits) = text.split_once('/')?;
            let (base, bits): (IpAddr, u8) = (base.parse().ok()?, bits.parse().ok()?);
            (bits <= if base.is_ipv4() { 32 } else { 128 }).then_some(Self { base, bits })
        };
        read().ok_or_else(|| format!("{text:?} is not a CIDR such as 10.42.0.0/16"))
    }
}

impl Prefix {
    pub fn contains(&self, address: IpAddr) -> bool {
        let same = |a: u128, b: u128, width: u32| {
            let rest = width - u32::from(self.bits);
            a.checked_shr(rest).unwrap_or(0) == b.checked_shr(rest).unwrap_or(0)
        };
        match (self.base, address) {
            (IpAddr::V4(a), IpAddr::V4(b)) => same(u32::from(a).into(), u32::from(b).into(), 32),
            (IpAddr::V6(a), IpAddr::V6(b)) => same(a.into(), b.into(), 128),
            _ => false,
        }
    }

    /// The labels of its reverse zone: whole ones, so that a zone has no more than the range.
    pub fn labels(&self) -> usize {
        let bits_a_label = if self.base.is_ipv4() { 8 } else { 4 };
        2 + usize::from(self.bits).div_ceil(bits_a_label)
    }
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
    fn ranges() {
        let range: Prefix = "10.42.0.0/16".parse().expect("a range");
        assert!(range.contains([10, 42, 9, 9].into()) && !range.contains([10, 43, 0, 0].into()));
        assert_eq!(range.labels(), 4);
        let all: Prefix = "0.0.0.0/0".parse().expect("a range");
        assert!(all.contains([9, 9, 9, 9].into()) && !all.contains(Ipv6Addr::LOCALHOST.into()));
        assert!("10.42.0.0/33".parse::<Prefix>().is_err());
    }
}
