//! Address arithmetic, for both families.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

pub use skiff_host::rtnetlink::Cidr;

fn to_bits(addr: IpAddr) -> u128 {
    match addr {
        IpAddr::V4(addr) => u128::from(addr.to_bits()),
        IpAddr::V6(addr) => addr.to_bits(),
    }
}

fn from_bits(bits: u128, ipv4: bool) -> IpAddr {
    if ipv4 {
        IpAddr::V4(Ipv4Addr::from_bits(bits as u32))
    } else {
        IpAddr::V6(Ipv6Addr::from_bits(bits))
    }
}

/// The address `count` after this one, within its family.
pub fn offset(addr: IpAddr, count: u128) -> IpAddr {
    from_bits(to_bits(addr).wrapping_add(count), addr.is_ipv4())
}

/// The address before this one.
pub fn previous(addr: IpAddr) -> IpAddr {
    from_bits(to_bits(addr).wrapping_sub(1), addr.is_ipv4())
}

/// How many addresses lie between the two, both counted; saturating for the widest IPv6 ranges.
pub fn count(first: IpAddr, last: IpAddr) -> u128 {
    to_bits(last).saturating_sub(to_bits(first)).saturating_add(1)
}
