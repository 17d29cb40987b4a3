//! Ranges of addresses, of both families. A cluster has one range for its pods and one for its Services, or one of each
//! family.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

pub use ipnet::IpNet;

/// Why a string is not a CIDR.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ParseError {
    #[error("expected a form such as 10.42.0.0/16 or fd42::/56")]
    Syntax,
    #[error("the prefix must be at most {max}")]
    PrefixTooLong { max: u8 },
}

/// Parses `ADDRESS/LENGTH` and keeps any host bits.
///
/// Use this instead of `IpNet::from_str`, which accepts octets with leading zeros (`010.0.0.0/8`).
/// Go rejects those, and other programs read them as octal.
pub fn parse(text: &str) -> Result<IpNet, ParseError> {
    let (address, prefix) = text.split_once('/').ok_or(ParseError::Syntax)?;
    let address: IpAddr = address.parse().map_err(|_| ParseError::Syntax)?;
    let prefix = prefix.parse().map_err(|_| ParseError::Syntax)?;
    IpNet::new(address, prefix)
        .map_err(|_| ParseError::PrefixTooLong { max: IpNet::from(address).max_prefix_len() })
}

/// Like [`parse`], but also accepts a bare address as a network of that one address.
pub fn parse_cidr_or_address(text: &str) -> Result<IpNet, ParseError> {
    text.parse::<IpAddr>().map(IpNet::from).or_else(|_| parse(text))
}

/// An [`IpNet`] without host bits, such as `10.42.0.0/16` or `fd42::/56`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Cidr(IpNet);

impl Cidr {
    pub const fn v4(octets: [u8; 4], prefix: u8) -> Self {
        let [a, b, c, d] = octets;
        Self(IpNet::new_assert(IpAddr::V4(Ipv4Addr::new(a, b, c, d)), prefix))
    }

    /// By the first four groups of its address.
    pub const fn v6(groups: [u16; 4], prefix: u8) -> Self {
        let [a, b, c, d] = groups;
        Self(IpNet::new_assert(IpAddr::V6(Ipv6Addr::new(a, b, c, d, 0, 0, 0, 0)), prefix))
    }

    /// The network of this prefix length that contains `address`. `None` if the prefix is too long.
    pub fn containing(address: IpAddr, prefix: u8) -> Option<Self> {
        IpNet::new(address, prefix).ok().map(|net| Self(net.trunc()))
    }

    /// The lowest address.
    pub fn base(&self) -> IpAddr {
        self.0.addr()
    }

    pub fn prefix(&self) -> u8 {
        self.0.prefix_len()
    }

    pub fn is_ipv4(&self) -> bool {
        self.base().is_ipv4()
    }

    /// Bits of an address of this family: 32 or 128.
    pub fn width(&self) -> u8 {
        self.0.max_prefix_len()
    }

    /// Which of its addresses this is: the lowest one is number 0. None: it is not inside.
    pub fn number(&self, address: IpAddr) -> Option<u128> {
        self.contains(address).then(|| bits(address) - bits(self.base()))
    }

    /// How many addresses it has; none for `::/0`, which has more than can be counted.
    pub fn size(&self) -> Option<u128> {
        bits(self.0.hostmask()).checked_add(1)
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.contains(&address)
    }

    pub fn overlaps(&self, other: &Self) -> bool {
        self.0.contains(&other.0) || other.0.contains(&self.0)
    }

    /// The `n`th address; the lowest one is number 0.
    pub fn address(&self, n: u128) -> IpAddr {
        let bits = bits(self.base()).wrapping_add(n);
        match self.0 {
            IpNet::V4(_) => Ipv4Addr::from_bits(bits as u32).into(),
            IpNet::V6(_) => Ipv6Addr::from_bits(bits).into(),
        }
    }

    /// Its parts with this prefix, in order; itself if the prefix is shorter than its own.
    pub fn parts(self, prefix: u8) -> impl Iterator<Item = Cidr> {
        self.0.subnets(prefix.clamp(self.prefix(), self.width())).into_iter().flatten().map(Self)
    }
}

fn bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

impl FromStr for Cidr {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let net = parse(text).map_err(|error| error.to_string())?;
        if net != net.trunc() {
            return Err(format!("host bits are set; did you mean {}", net.trunc()));
        }
        Ok(Self(net))
    }
}

impl fmt::Display for Cidr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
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
    fn parse_keeps_host_bits_and_the_address_family() {
        for (text, expected) in [
            ("10.1.2.3/8", "10.1.2.3/8"),
            ("10.0.0.0/008", "10.0.0.0/8"),
            ("::ffff:10.0.0.0/104", "::ffff:10.0.0.0/104"),
        ] {
            assert_eq!(parse(text).expect(text).to_string(), expected);
        }
    }

    #[test]
    fn parse_rejects_addresses_that_go_rejects() {
        for text in ["010.0.0.0/8", "::ffff:10.0.0.01/128", "1:2:3:4::5:6:7:8/64"] {
            assert_eq!(parse(text), Err(ParseError::Syntax), "{text}");
            assert_eq!(parse_cidr_or_address(text), Err(ParseError::Syntax), "{text}");
        }
        assert_eq!(parse("::/129"), Err(ParseError::PrefixTooLong { max: 128 }));
    }

    #[test]
    fn a_bare_address_is_accepted_only_on_request() {
        assert_eq!(parse("fd42::1"), Err(ParseError::Syntax));
        assert_eq!(parse_cidr_or_address("fd42::1"), parse("fd42::1/128"));
    }

    #[test]
    fn size_counts_every_address() {
        let sizes = ["10.0.0.1/32", "0.0.0.0/0", "::/1", "::/0"].map(|text| cidr(text).size());
        assert_eq!(sizes, [Some(1), Some(1 << 32), Some(1 << 127), None]);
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
