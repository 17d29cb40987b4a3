//! The addresses that Services may have: `192.0.2.240-192.0.2.250`, `192.0.2.0/28`, `fd00::/120`.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use skiff_kit::cidr::IpNet;

/// From the first to the last address, both of one family.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Range {
    first: IpAddr,
    last: IpAddr,
}

/// Several ranges. Empty: there is no pool.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Pool(Vec<Range>);

fn number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(v4) => u32::from(v4).into(),
        IpAddr::V6(v6) => v6.into(),
    }
}

impl Range {
    pub fn contains(&self, address: IpAddr) -> bool {
        self.first.is_ipv4() == address.is_ipv4()
            && (number(self.first)..=number(self.last)).contains(&number(address))
    }

    pub fn overlaps(&self, other: &Range) -> bool {
        self.contains(other.first) || other.contains(self.first)
    }

    fn addresses(self) -> impl Iterator<Item = IpAddr> {
        let is_ipv4 = self.first.is_ipv4();
        (number(self.first)..=number(self.last)).map(move |number| match is_ipv4 {
            true => Ipv4Addr::from(number as u32).into(),
            false => Ipv6Addr::from(number).into(),
        })
    }
}

impl Pool {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.iter().any(|range| range.contains(address))
    }

    pub fn has_family(&self, ipv4: bool) -> bool {
        self.0.iter().any(|range| range.first.is_ipv4() == ipv4)
    }

    /// The first of its ranges that has addresses of `other`.
    pub fn overlap(&self, other: &Range) -> Option<&Range> {
        self.0.iter().find(|range| range.overlaps(other))
    }

    /// Those of one family that are given without being asked for, in order. The first and the last
    /// of a whole network of the old classes are not: some clients still refuse them.
    pub fn addresses(&self, ipv4: bool) -> impl Iterator<Item = IpAddr> + use<> {
        let odd = |address: &IpAddr| match address {
            IpAddr::V4(v4) => matches!(v4.octets()[3], 0 | 255),
            IpAddr::V6(v6) => v6.segments()[7] == 0,
        };
        let ranges: Vec<Range> =
            self.0.iter().copied().filter(|range| range.first.is_ipv4() == ipv4).collect();
        ranges.into_iter().flat_map(Range::addresses).filter(move |address| !odd(address))
    }
}

impl FromStr for Range {
    type Err = String;

    fn from_str(text: &str) -> Result<Range, String> {
        let address = |text: &str| text.trim().parse::<IpAddr>().ok();
        let read = || {
            if let Some((first, last)) = text.split_once('-') {
                return Some(Range { first: address(first)?, last: address(last)? });
            }
            let Some((base, prefix)) = text.split_once('/') else {
                let first = address(text)?;
                return Some(Range { first, last: first });
            };
            let net = IpNet::new(address(base)?, prefix.trim().parse().ok()?).ok()?;
            Some(Range { first: net.network(), last: net.broadcast() })
        };
        let range = read().filter(|range| {
            range.first.is_ipv4() == range.last.is_ipv4()
                && number(range.first) <= number(range.last)
        });
        range.ok_or_else(|| {
            format!(
                "{text:?} is not an address range such as 192.0.2.240-192.0.2.250 or 192.0.2.240/28"
            )
        })
    }
}

impl FromStr for Pool {
    type Err = String;

    /// With commas between the ranges.
    fn from_str(text: &str) -> Result<Pool, String> {
        let ranges = text.split(',').map(str::trim).filter(|range| !range.is_empty());
        let ranges: Vec<Range> = ranges.map(str::parse).collect::<Result<_, _>>()?;
        Ok(Pool(ranges))
    }
}

impl fmt::Display for Range {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Range { first, last } = self;
        if first == last { write!(f, "{first}") } else { write!(f, "{first}-{last}") }
    }
}

impl fmt::Display for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ranges: Vec<String> = self.0.iter().map(ToString::to_string).collect();
        f.write_str(&ranges.join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_read_and_compared() {
        let pool: Pool =
            "192.0.2.254-192.0.3.1, 198.51.100.8/30,fd00::/126".parse().expect("a pool");
        assert_eq!(
            pool.to_string(),
            "192.0.2.254-192.0.3.1,198.51.100.8-198.51.100.11,fd00::-fd00::3"
        );
        let given: Vec<String> = [true, false]
            .iter()
            .flat_map(|v4| pool.addresses(*v4))
            .map(|a| a.to_string())
            .collect();
        assert_eq!(
            given,
            [
                "192.0.2.254",
                "192.0.3.1",
                "198.51.100.8",
                "198.51.100.9",
                "198.51.100.10",
                "198.51.100.11",
                "fd00::1",
                "fd00::2",
                "fd00::3"
            ]
        );
        assert!(pool.contains([192, 0, 3, 0].into()), "when asked for");
        let overlap = |text: &str| pool.overlap(&text.parse().expect("a range")).is_some();
        assert!(overlap("198.51.0.0/16") && overlap("192.0.3.0/24") && overlap("::/0"));
        assert!(!overlap("10.42.0.0/16") && !overlap("192.0.3.2-192.0.3.9"));
        for bad in ["192.0.2.9-192.0.2.1", "192.0.2.1-fd00::1", "192.0.2.0/33", "a", "1.2.3.4-"] {
            assert!(bad.parse::<Pool>().is_err(), "{bad}");
        }
        assert!("".parse::<Pool>().expect("none").is_empty());
        let all: Range = "0.0.0.0/0".parse().expect("all");
        assert_eq!(all.to_string(), "0.0.0.0-255.255.255.255");
        assert_eq!("::/0".parse::<Range>().expect("all").to_string().len(), "::-".len() + 39);
    }
}
