//! Ranges of addresses, of both families. A cluster has one range for its pods and one for its Services, or one of each
//! family.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

/// A network such as `10.42.0.0/16` or `fd42::/56`; the bits behind the prefix are zero.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Cidr {
    base: IpAddr,
    prefix: u8,
}

impl Cidr {
    pub const fn v4(octets: [u8; 4], prefix: u8) -> Self {
        let [a, b, c, d] = octets;
        Self { base: IpAddr::V4(Ipv4Addr::new(a, b, c, d)), prefix }
    }

    /// By the first four groups of its address.
    pub const fn v6(groups: [u16; 4], prefix: u8) -> Self {
        let [a, b, c, d] = groups;
        Self { base: IpAddr::V6(Ipv6Addr::new(a, b, c, d, 0, 0, 0, 0)), prefix }
    }

    /// The lowest address.
    pub fn base(&self) -> IpAddr {
        self.base
    }

    pub fn prefix(&self) -> u8 {
        self.prefix
    }

    pub fn is_ipv4(&self) -> bool {
        self.base.is_ipv4()
    }

    /// Bits of an address of this family: 32 or 128.
    pub fn width(&self) -> u8 {
        if self.is_ipv4() { 32 } else { 128 }
    }

    /// Which of its addresses this is: the lowest one is number 0. None: it is not inside.
    pub fn number(&self, address: IpAddr) -> Option<u128> {
        let number = bits(address).wrapping_sub(bits(self.base));
        let inside = self.size().is_none_or(|size| number < size);
        (address.is_ipv4() == self.is_ipv4() && inside).then_some(number)
    }

    /// How many addresses it has; none for `::/0`, which has more than can be counted.
    pub fn size(&self) -> Option<u128> {
        1u128.checked_shl(u32::from(self.width() - self.prefix))
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        self.number(address).is_some()
    }

    pub fn overlaps(&self, other: &Self) -> bool {
        self.contains(other.base) || other.contains(self.base)
    }

    /// The `n`th address; the lowest one is number 0.
    pub fn address(&self, n: u128) -> IpAddr {
        of_bits(bits(self.base).wrapping_add(n), self.is_ipv4())
    }

    /// Its parts with this prefix, in order; itself if the prefix is shorter than its own.
    pub fn parts(self, prefix: u8) -> impl Iterator<Item = Cidr> {
        let prefix = prefix.clamp(self.prefix, self.width());
        let size = 1u128.checked_shl(u32::from(self.width() - prefix)).unwrap_or(0);
        let count = 1u128.checked_shl(u32::from(prefix - self.prefix)).unwrap_or(u128::MAX);
        (0..count).map(move |n| Cidr { base: self.address(n.wrapping_mul(size)), prefix })
    }
}

fn bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

fn of_bits(bits: u128, is_ipv4: bool) -> IpAddr {
    match is_ipv4 {
        true => Ipv4Addr::from_bits(bits as u32).into(),
        false => Ipv6Addr::from_bits(bits).into(),
    }
}

impl FromStr for Cidr {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let fault = || "expected a form such as 10.42.0.0/16 or fd42::/56".to_owned();
        let (base, prefix) = text.split_once('/').ok_or_else(fault)?;
        let base: IpAddr = base.parse().map_err(|_| fault())?;
        let prefix: u8 = prefix.parse().map_err(|_| fault())?;
        let is_ipv4 = base.is_ipv4();
        let width = if is_ipv4 { 32 } else { 128 };
        if prefix > width {
            return Err(format!("the prefix must be at most {width}"));
        }
        let behind = 1u128.checked_shl((width - prefix).into()).map_or(u128::MAX, |bit| bit - 1);
        if bits(base) & behind != 0 {
            let meant = of_bits(bits(base) & !behind, is_ipv4);
            return Err(format!("host bits are set; did you mean {meant}/{prefix}"));
        }
        Ok(Self { base, prefix })
    }
}

impl fmt::Display for Cidr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.base, self.prefix)
    }
}

/// One range, or one of each family. The first is of the family that is preferred.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ranges {
    first: Cidr,
    second: Option<Cidr>,
}

impl Ranges {
    pub fn first(&self) -> Cidr {
        self.first
    }

    pub fn iter(&self) -> impl Iterator<Item = Cidr> + use<> {
        [Some(self.first), self.second].into_iter().flatten()
    }

    /// That of a family, if it has one.
    pub fn of_family(&self, is_ipv4: bool) -> Option<Cidr> {
        self.iter().find(|range| range.is_ipv4() == is_ipv4)
    }

    pub fn is_dual_stack(&self) -> bool {
        self.second.is_some()
    }

    /// The one that has this address.
    pub fn with(&self, address: IpAddr) -> Option<Cidr> {
        self.iter().find(|range| range.contains(address))
    }

    /// The ranges of the same families in the same order, of those for IPv4 and IPv6.
    pub fn select(&self, [ipv4, ipv6]: [Cidr; 2]) -> Self {
        let of = |range: Cidr| if range.is_ipv4() { ipv4 } else { ipv6 };
        Self { first: of(self.first), second: self.second.map(of) }
    }

    /// Whether both have the same families in the same order.
    pub fn is_like(&self, other: &Self) -> bool {
        self.iter().map(|range| range.is_ipv4()).eq(other.iter().map(|range| range.is_ipv4()))
    }
}

impl From<Cidr> for Ranges {
    fn from(first: Cidr) -> Self {
        Self { first, second: None }
    }
}

impl FromStr for Ranges {
    type Err = String;

    /// `10.42.0.0/16`, `fd42::/56` or `10.42.0.0/16,fd42::/56`
    fn from_str(text: &str) -> Result<Self, String> {
        let ranges: Result<Vec<Cidr>, String> =
            text.split(',').map(|range| range.trim().parse()).collect();
        match ranges?.as_slice() {
            [first] => Ok((*first).into()),
            [first, second] if first.is_ipv4() != second.is_ipv4() => {
                Ok(Self { first: *first, second: Some(*second) })
            }
            _ => Err("expected one CIDR, or one IPv4 and one IPv6 CIDR".to_owned()),
        }
    }
}

impl fmt::Display for Ranges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.first)?;
        self.second.map_or(Ok(()), |second| write!(f, ",{second}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cidr(text: &str) -> Cidr {
        text.parse().expect("a range")
    }

    #[test]
    fn reads_and_compares() {
        let services = cidr("10.43.0.0/16");
        assert_eq!(services.address(1).to_string(), "10.43.0.1");
        assert!(
            services.overlaps(&cidr("10.43.5.0/24")) && cidr("10.43.5.0/24").overlaps(&services)
        );
        assert!(!services.overlaps(&cidr("10.42.0.0/16")));
        assert!(!cidr("0.0.0.0/0").overlaps(&cidr("::/0")), "families never mix");
        assert!(cidr("::/0").contains("fd42::1".parse().expect("an address")));
        assert_eq!(cidr("fd43::/112").address(10).to_string(), "fd43::a");
        assert_eq!(services.number("10.43.1.0".parse().expect("an address")), Some(256));
        for (text, why) in [
            ("10.43.1.0/16", "host bits are set; did you mean 10.43.0.0/16"),
            ("fd42::1/56", "host bits are set; did you mean fd42::/56"),
            ("10.43.0.0", "expected a form such as 10.42.0.0/16 or fd42::/56"),
            ("10.43.0.0/33", "the prefix must be at most 32"),
        ] {
            assert_eq!(text.parse::<Cidr>().expect_err(text), why);
        }
    }

    #[test]
    fn parts_are_in_order() {
        let parts = |text: &str, prefix: u8| -> Vec<String> {
            cidr(text).parts(prefix).take(4).map(|part| part.to_string()).collect()
        };
        assert_eq!(
            parts("10.42.0.0/22", 24),
            ["10.42.0.0/24", "10.42.1.0/24", "10.42.2.0/24", "10.42.3.0/24"]
        );
        assert_eq!(parts("fd42::/63", 64), ["fd42::/64", "fd42:0:0:1::/64"]);
        assert_eq!(parts("::/0", 1), ["::/1", "8000::/1"]);
        assert_eq!(parts("10.42.0.0/24", 16), ["10.42.0.0/24"]);
    }

    #[test]
    fn one_range_or_one_of_each_family() {
        let both: Ranges = "10.42.0.0/16, fd42::/56".parse().expect("two ranges");
        assert_eq!(both.to_string(), "10.42.0.0/16,fd42::/56");
        assert!(both.is_dual_stack() && both.first().is_ipv4());
        assert_eq!(both.of_family(false), Some(cidr("fd42::/56")));
        let one: Ranges = "fd42::/56".parse().expect("a range");
        assert_eq!((one.of_family(true), one.is_like(&both)), (None, false));
        for text in ["", "10.42.0.0/16,10.43.0.0/16", "10.42.0.0/16,fd42::/56,fd43::/56"] {
            assert!(text.parse::<Ranges>().is_err(), "{text}");
        }
    }
}
