//! Addresses with a prefix, for both families.

use std::fmt;
use std::net::IpAddr;
use std::ops::Deref;
use std::str::FromStr;

use ipnet::IpNet;

/// An address and the length of its network prefix, as in `10.42.0.5/24`.
///
/// Wraps [`IpNet`] to parse as Go does: `IpNet::from_str` accepts octets with leading zeros.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Cidr(IpNet);

/// Why a text is not an address with a prefix.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("{0:?} is not an address with a prefix length, such as 10.42.0.0/24")]
pub struct BadCidr(String);

impl Cidr {
    /// A prefix that is too long for the address family is capped at 32 or 128.
    pub fn new(addr: IpAddr, prefix: u8) -> Cidr {
        Cidr(IpNet::new(addr, prefix).unwrap_or(addr.into()))
    }

    /// The prefix that covers every address of the family of `like`: `0.0.0.0/0` or `::/0`.
    pub fn default_route(like: IpAddr) -> Cidr {
        Cidr::new(like, 0).truncated()
    }

    pub fn is_ipv4(&self) -> bool {
        self.addr().is_ipv4()
    }

    pub fn overlaps(&self, other: &Cidr) -> bool {
        self.contains(&other.0) || other.contains(&self.0)
    }

    /// The same prefix without host bits: `10.42.0.5/24` becomes `10.42.0.0/24`.
    pub fn truncated(&self) -> Cidr {
        Cidr(self.trunc())
    }
}

/// The address with a prefix of 32 or 128.
impl From<IpAddr> for Cidr {
    fn from(addr: IpAddr) -> Cidr {
        Cidr(addr.into())
    }
}

impl Deref for Cidr {
    type Target = IpNet;

    fn deref(&self) -> &IpNet {
        &self.0
    }
}

impl fmt::Display for Cidr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for Cidr {
    type Err = BadCidr;

    fn from_str(text: &str) -> Result<Cidr, BadCidr> {
        let bad = || BadCidr(text.to_owned());
        let (addr, prefix) = text.split_once('/').ok_or_else(bad)?;
        // A sign is no part of a length, though Rust's integers take one.
        if !prefix.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(bad());
        }
        let net = IpNet::new(addr.parse().map_err(|_| bad())?, prefix.parse().map_err(|_| bad())?);
        net.map(Cidr).map_err(|_| bad())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cidr(text: &str) -> Cidr {
        text.parse().expect("valid")
    }

    #[test]
    fn edges_of_a_prefix() {
        let subnet = cidr("10.42.3.9/24");
        assert_eq!(subnet.network().to_string(), "10.42.3.0");
        assert_eq!(subnet.broadcast().to_string(), "10.42.3.255");
        assert_eq!(subnet.truncated().to_string(), "10.42.3.0/24");
        assert_eq!(cidr("fd00::5/64").broadcast().to_string(), "fd00::ffff:ffff:ffff:ffff");
        assert_eq!(cidr("::/0").broadcast().to_string(), "ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff");
        assert_eq!(cidr("10.0.0.1/32").network(), cidr("10.0.0.1/32").broadcast());
    }

    #[test]
    fn families_never_mix() {
        assert!(!cidr("0.0.0.0/0").contains(&"::1".parse::<IpAddr>().expect("valid")));
        assert!(cidr("10.42.0.0/16").overlaps(&cidr("10.42.7.0/24")));
        assert!(!cidr("10.42.0.0/16").overlaps(&cidr("10.43.0.0/16")));
    }

    #[test]
    fn bad_texts_are_refused() {
        for text in [
            "10.0.0.0",
            "10.0.0.0/33",
            "10.0.0/8",
            "::/129",
            "/8",
            "a/8",
            "",
            "10.0.0.0/+8",
            "10.0.0.0/",
            "010.0.0.0/8",
        ] {
            assert!(text.parse::<Cidr>().is_err(), "{text}");
        }
    }
}
