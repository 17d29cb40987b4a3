//! Ranges of addresses. Pure.

use std::fmt;
use std::net::IpAddr;

use skiff_kit::cidr;

/// A range of addresses, both ends included.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Range {
    pub first: IpAddr,
    pub last: IpAddr,
}

impl Range {
    /// Reads `ADDRESS/LENGTH`; what is not a prefix is none.
    pub fn of_prefix(text: &str) -> Option<Range> {
        let net = cidr::parse(text.trim()).ok()?;
        Some(Range { first: net.network(), last: net.broadcast() })
    }

    pub fn has(&self, address: IpAddr) -> bool {
        (self.first..=self.last).contains(&address)
    }

    pub fn holds(&self, other: &Range) -> bool {
        self.first <= other.first && other.last <= self.last
    }

    /// What is left of it without some others.
    pub fn without(&self, others: &[Range]) -> Vec<Range> {
        let family = |range: &&Range| range.first.is_ipv4() == self.first.is_ipv4();
        let mut others: Vec<&Range> = others.iter().filter(family).collect();
        others.sort();
        let (mut left, mut next) = (Vec::new(), Some(self.first));
        for other in others {
            let Some(first) = next else { break };
            if other.last < first {
                continue;
            }
            if let Some(last) = step(other.first, -1).filter(|last| first <= *last) {
                left.push(Range { first, last: last.min(self.last) });
            }
            next = step(other.last, 1);
        }
        left.extend(next.map(|first| Range { first, last: self.last }));
        left.retain(|range| range.first <= range.last);
        left
    }
}

/// The address after this one, or the one before; none behind the last.
fn step(address: IpAddr, by: i8) -> Option<IpAddr> {
    match address {
        IpAddr::V4(address) => {
            Some(IpAddr::V4(address.to_bits().checked_add_signed(by.into())?.into()))
        }
        IpAddr::V6(address) => {
            Some(IpAddr::V6(address.to_bits().checked_add_signed(by.into())?.into()))
        }
    }
}

impl fmt::Display for Range {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.first == self.last {
            true => write!(f, "{}", self.first),
            false => write!(f, "{}-{}", self.first, self.last),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes() {
        let range =
            |text| Range::of_prefix(text).map(|range| format!("{}-{}", range.first, range.last));
        assert_eq!(range("10.1.2.3/8").as_deref(), Some("10.0.0.0-10.255.255.255"));
        assert_eq!(range("0.0.0.0/0").as_deref(), Some("0.0.0.0-255.255.255.255"));
        assert_eq!(range("192.0.2.1/32").as_deref(), Some("192.0.2.1-192.0.2.1"));
        assert_eq!(range("fd00::/127").as_deref(), Some("fd00::-fd00::1"));
        assert_eq!(range("10.0.0.0/33").or(range("10.0.0.0")).or(range("x/8")), None);
    }

    #[test]
    fn what_is_left() {
        let left = |whole: &str, others: &[&str]| {
            let others: Vec<Range> = others.iter().filter_map(|r| Range::of_prefix(r)).collect();
            let left = Range::of_prefix(whole).unwrap().without(&others);
            left.iter().map(Range::to_string).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(left("10.0.0.0/29", &["fd00::/8"]), "10.0.0.0-10.0.0.7");
        assert_eq!(left("10.0.0.0/29", &["10.0.0.0/30"]), "10.0.0.4-10.0.0.7");
        assert_eq!(left("10.0.0.0/29", &["10.0.0.4/30"]), "10.0.0.0-10.0.0.3");
        // Exceptions may be within each other.
        let within = ["10.0.0.3/32", "10.0.0.2/31", "10.0.0.6/32"];
        assert_eq!(left("10.0.0.0/29", &within), "10.0.0.0-10.0.0.1 10.0.0.4-10.0.0.5 10.0.0.7");
        assert_eq!(left("10.0.0.0/29", &["0.0.0.0/0"]), "");
        assert_eq!(left("0.0.0.0/0", &["128.0.0.0/1"]), "0.0.0.0-127.255.255.255");
        assert_eq!(left("0.0.0.0/0", &["0.0.0.0/1"]), "128.0.0.0-255.255.255.255");
        assert_eq!(left("::/0", &["8000::/1", "::/1"]), "");
    }
}
