//! Ranges of addresses, as annotations and settings name them. Pure.

use std::net::IpAddr;

/// Addresses with the same beginning. IPv4 addresses count as those that IPv6 has for them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Range {
    address: u128,
    /// Bits that must agree, of 128.
    prefix: u32,
}

impl Range {
    pub fn parse(text: &str) -> Option<Self> {
        let (address, prefix) = text.split_once('/').map_or((text, None), |(a, p)| (a, Some(p)));
        let address: IpAddr = address.parse().ok()?;
        let bits = if address.is_ipv4() { 32 } else { 128 };
        let prefix = prefix.map_or(Some(bits), |prefix| prefix.parse().ok())?;
        (prefix <= bits).then(|| Self { address: number(address), prefix: prefix + 128 - bits })
    }

    /// With commas between them; `None` if one of them is no range.
    pub fn parse_list(text: &str) -> Option<Vec<Self>> {
        text.split(',').map(|range| Self::parse(range.trim())).collect()
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        // A wide IPv6 range such as ::/0 does not include IPv4 clients.
        if address.to_canonical().is_ipv4() && self.prefix < 96 {
            return false;
        }
        let differs = self.address ^ number(address);
        differs.checked_shr(128 - self.prefix).unwrap_or(0) == 0
    }
}

fn number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(v4) => v4.to_ipv6_mapped().into(),
        IpAddr::V6(v6) => v6.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_hold_their_addresses() {
        for (range, address, inside) in [
            ("10.0.0.0/8", "10.255.0.1", true),
            ("10.0.0.0/8", "11.0.0.1", false),
            ("10.1.2.3", "10.1.2.3", true),
            ("10.1.2.3", "10.1.2.2", false),
            ("0.0.0.0/0", "203.0.113.9", true),
            ("0.0.0.0/0", "2001:db8::1", false),
            ("::/0", "2001:db8::1", true),
            ("2001:db8::/32", "2001:db9::1", false),
        ] {
            let range_read = Range::parse(range).expect("a range");
            let address_read = address.parse().expect("an address");
            assert_eq!(range_read.contains(address_read), inside, "{range} {address}");
        }
        assert!(Range::parse_list("10.0.0.0/8, x").is_none());
    }
}
