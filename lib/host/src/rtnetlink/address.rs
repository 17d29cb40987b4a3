//! The IP addresses of links.

use std::io;
use std::net::IpAddr;

use netlink_packet_route::RouteNetlinkMessage::{DelAddress, GetAddress, NewAddress};
use netlink_packet_route::address::{
    AddressAttribute, AddressCacheInfo, AddressFlags, AddressHeaderFlags, AddressMessage,
    AddressScope,
};
use nix::libc;

use super::{Cidr, Netlink, family};
use crate::netlink::ignore;

/// The index of `lo` in every namespace.
pub const LOOPBACK: u32 = 1;
const FOREVER: u32 = u32::MAX;

/// An IP address on a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Address {
    pub link: u32,
    pub cidr: Cidr,
    /// Skips duplicate address detection, during which an IPv6 address is unusable.
    pub skip_dad: bool,
    /// The host never picks it as the source of a connection to another host.
    pub host_only: bool,
    /// The kernel removes the address after this time.
    pub lifetime_seconds: Option<u32>,
    /// A number that identifies who added the address (`IFA_PROTO`). The kernel uses 1 to 3.
    pub owner: Option<u8>,
}

impl Address {
    pub fn new(link: u32, cidr: Cidr) -> Self {
        Self { link, cidr, skip_dad: false, host_only: false, lifetime_seconds: None, owner: None }
    }

    /// A single address on `lo` at which the host serves, but which is not the host's own.
    pub fn host_only(ip: IpAddr) -> Self {
        Self { skip_dad: true, host_only: true, ..Self::new(LOOPBACK, ip.into()) }
    }

    fn message(&self) -> AddressMessage {
        let (mut message, ip) = (AddressMessage::default(), self.cidr.addr());
        message.header.family = family(ip);
        message.header.prefix_len = self.cidr.prefix_len();
        message.header.index = self.link;
        let mut lifetimes = AddressCacheInfo::default();
        lifetimes.ifa_valid = self.lifetime_seconds.unwrap_or(FOREVER);
        // The scope keeps an IPv4 address from being a source. IPv6 needs a preferred lifetime of 0.
        lifetimes.ifa_preferred =
            if self.host_only && ip.is_ipv6() { 0 } else { lifetimes.ifa_valid };
        if self.host_only {
            message.header.scope = AddressScope::Host;
        }
        let mut flags = AddressFlags::empty();
        flags.set(AddressFlags::NoDad, self.skip_dad);
        flags.set(AddressFlags::NoPrefixRoute, self.host_only && self.lifetime_seconds.is_some());
        message.attributes = vec![
            AddressAttribute::Local(ip),
            AddressAttribute::Address(ip),
            AddressAttribute::CacheInfo(lifetimes),
            AddressAttribute::Flags(flags),
        ];
        message.attributes.extend(self.owner.map(|owner| AddressAttribute::Protocol(owner.into())));
        if let IpAddr::V4(broadcast) = self.cidr.broadcast()
            && self.cidr.prefix_len() < 31
        {
            message.attributes.push(AddressAttribute::Broadcast(broadcast));
        }
        message
    }

    fn read(message: &AddressMessage) -> Option<Self> {
        let (header, mut ip, mut owner) = (&message.header, None, None);
        let mut lifetimes = AddressCacheInfo::default();
        for attribute in &message.attributes {
            match attribute {
                // On a point-to-point link, `Address` is the peer's.
                AddressAttribute::Local(local) => ip = Some(*local),
                AddressAttribute::Address(other) => ip = ip.or(Some(*other)),
                AddressAttribute::CacheInfo(found) => lifetimes = *found,
                AddressAttribute::Protocol(protocol) => owner = Some(u8::from(*protocol)),
                _ => {}
            }
        }
        let expires = !header.flags.contains(AddressHeaderFlags::Permanent);
        Some(Self {
            link: header.index,
            cidr: Cidr::new(ip?, header.prefix_len),
            skip_dad: header.flags.contains(AddressHeaderFlags::NoDad),
            host_only: header.scope == AddressScope::Host || lifetimes.ifa_preferred == 0,
            lifetime_seconds: expires.then_some(lifetimes.ifa_valid),
            owner,
        })
    }
}

impl Netlink {
    /// The addresses of all links.
    pub fn addresses(&mut self) -> io::Result<Vec<Address>> {
        self.dump(GetAddress(AddressMessage::default()), |reply| match reply {
            NewAddress(message) => Address::read(&message),
            _ => None,
        })
    }

    /// Adds an address. If the link has it already, it stays as it is.
    pub fn add_address(&mut self, address: Address) -> io::Result<()> {
        self.create(NewAddress(address.message()))
    }

    /// Adds an address, or renews its lifetime.
    pub fn replace_address(&mut self, address: Address) -> io::Result<()> {
        self.replace(NewAddress(address.message()))
    }

    /// Removes an address. It is not an error if the link does not have it, or has no IPv6.
    pub fn remove_address(&mut self, link: u32, cidr: Cidr) -> io::Result<()> {
        let removed = self.change(DelAddress(Address::new(link, cidr).message()), 0);
        ignore(&[libc::EADDRNOTAVAIL, libc::ENXIO], removed)
    }
}

#[cfg(test)]
mod tests {
    mod as_root {
        use nix::sched::{CloneFlags, unshare};

        use super::super::*;
        use crate::netns::on_new_thread;

        /// Adds the address twice, compares it with what the kernel reports, and removes it twice.
        fn check(netlink: &mut Netlink, address: Address) -> io::Result<()> {
            let find = |all: Vec<Address>| all.into_iter().find(|found| found.cidr == address.cidr);
            netlink.add_address(address)?;
            netlink.add_address(address)?;
            netlink.replace_address(address)?;
            // The remaining lifetime counts down, and IPv4 has no duplicate address detection.
            let normalize = |found: Address| Address {
                lifetime_seconds: found.lifetime_seconds.and(Some(0)),
                skip_dad: found.skip_dad && !found.cidr.is_ipv4(),
                ..found
            };
            assert_eq!(find(netlink.addresses()?).map(normalize), Some(normalize(address)));
            netlink.remove_address(address.link, address.cidr)?;
            netlink.remove_address(address.link, address.cidr)?;
            assert_eq!(find(netlink.addresses()?), None);
            Ok(())
        }

        #[test]
        fn an_address_keeps_its_options() -> io::Result<()> {
            on_new_thread(|| {
                unshare(CloneFlags::CLONE_NEWNET)?;
                let mut netlink = Netlink::open()?;
                netlink.set_up(LOOPBACK)?;
                for text in ["192.0.2.7/24", "2001:db8::7/64"] {
                    let plain = Address::new(LOOPBACK, text.parse().expect("valid"));
                    let host_only = Address::host_only(plain.cidr.addr());
                    check(&mut netlink, plain)?;
                    check(&mut netlink, Address { skip_dad: true, owner: Some(115), ..plain })?;
                    check(&mut netlink, host_only)?;
                    check(&mut netlink, Address { lifetime_seconds: Some(600), ..host_only })?;
                }
                Ok(())
            })
        }
    }
}
