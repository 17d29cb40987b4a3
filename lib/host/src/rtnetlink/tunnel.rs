//! VXLAN devices, with their neighbour and forwarding entries.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr};

use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL};
use netlink_packet_route::AddressFamily;
use netlink_packet_route::RouteNetlinkMessage::{
    DelNeighbour, GetNeighbour, NewLink, NewNeighbour,
};
use netlink_packet_route::link::{
    InfoData, InfoKind, InfoVxlan, LinkAttribute, LinkFlags, LinkInfo, LinkMessage,
};
use netlink_packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use nix::libc;

use super::link::{named, new_link, with_flag};
use super::{Address, Cidr, Link, Netlink, family};
use crate::netlink::ignore;

/// A VXLAN device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tunnel {
    pub vni: u32,
    pub port: u16,
    /// Where its packets come from.
    pub local: IpAddr,
    /// Its own addresses inside, one a family.
    pub addresses: BTreeSet<Cidr>,
    pub mac: [u8; 6],
    pub mtu: u32,
    /// A new tunnel is always brought up.
    pub up: bool,
}

impl Netlink {
    /// The tunnel of this name, with its index.
    pub fn tunnel(&mut self, name: &str) -> io::Result<Option<(u32, Tunnel)>> {
        let Some(message) = self.find_link(named(name))? else { return Ok(None) };
        let link = self.with_addresses(&message)?;
        Ok(Some((link.index, read_tunnel(&message, link))))
    }

    pub fn add_tunnel(&mut self, name: &str, tunnel: &Tunnel) -> io::Result<()> {
        let data = vec![
            InfoVxlan::Id(tunnel.vni),
            match tunnel.local {
                IpAddr::V4(local) => InfoVxlan::Local(local),
                IpAddr::V6(local) => InfoVxlan::Local6(local),
            },
            InfoVxlan::Port(tunnel.port),
            InfoVxlan::Learning(false),
            // As RFC 7348 has it; and what is not there no network card gets wrong.
            InfoVxlan::UdpCsum(false),
        ];
        let info = vec![LinkInfo::Kind(InfoKind::Vxlan), LinkInfo::Data(InfoData::Vxlan(data))];
        let message = with_flag(new_link(name, Some(tunnel.mac), tunnel.mtu, info), LinkFlags::Up);
        self.change(NewLink(message), NLM_F_CREATE | NLM_F_EXCL)?;
        let link = self.index(name)?;
        tunnel.addresses.iter().try_for_each(|cidr| {
            self.replace_address(Address { skip_dad: true, ..Address::new(link, *cidr) })
        })
    }

    /// The fixed entries of a tunnel: of its neighbours, and of its forwarding table.
    #[allow(clippy::type_complexity)]
    pub fn entries(
        &mut self,
        tunnel: u32,
    ) -> io::Result<(BTreeMap<IpAddr, [u8; 6]>, BTreeMap<[u8; 6], IpAddr>)> {
        let (mut neighbours, mut forwards) = (Vec::new(), Vec::new());
        for family in [AddressFamily::Inet, AddressFamily::Inet6, AddressFamily::Bridge] {
            let is_forward = family == AddressFamily::Bridge;
            let found = if is_forward { &mut forwards } else { &mut neighbours };
            let mut message = NeighbourMessage::default();
            message.header.family = family;
            found.extend(self.dump(GetNeighbour(message), |reply| match reply {
                NewNeighbour(entry) if entry.header.ifindex == tunnel => read_entry(&entry),
                _ => None,
            })?);
        }
        let forwards = forwards.into_iter().map(|(address, mac)| (mac, address)).collect();
        Ok((neighbours.into_iter().collect(), forwards))
    }

    pub fn set_neighbour(&mut self, tunnel: u32, end: IpAddr, mac: [u8; 6]) -> io::Result<()> {
        self.replace(NewNeighbour(entry(family(end), tunnel, end, Some(mac))))
    }

    pub fn remove_neighbour(&mut self, tunnel: u32, end: IpAddr) -> io::Result<()> {
        let message = entry(family(end), tunnel, end, None);
        ignore(&[libc::ENOENT], self.change(DelNeighbour(message), 0))
    }

    pub fn set_forward(&mut self, tunnel: u32, mac: [u8; 6], node: IpAddr) -> io::Result<()> {
        self.replace(NewNeighbour(entry(AddressFamily::Bridge, tunnel, node, Some(mac))))
    }

    pub fn remove_forward(&mut self, tunnel: u32, mac: [u8; 6], node: IpAddr) -> io::Result<()> {
        let message = entry(AddressFamily::Bridge, tunnel, node, Some(mac));
        ignore(&[libc::ENOENT], self.change(DelNeighbour(message), 0))
    }
}

/// A link of another kind reads as a tunnel with VNI 0, which matches no wanted one.
fn read_tunnel(message: &LinkMessage, link: Link) -> Tunnel {
    // The kernel adds a link-local address to every link.
    let is_given =
        |cidr: &Cidr| !matches!(cidr.addr(), IpAddr::V6(ip) if ip.is_unicast_link_local());
    let mut tunnel = Tunnel {
        vni: 0,
        port: 0,
        local: Ipv4Addr::UNSPECIFIED.into(),
        addresses: link.addresses.into_iter().filter(is_given).collect(),
        mac: link.mac.try_into().unwrap_or_default(),
        mtu: link.mtu,
        up: link.up,
    };
    for attribute in &message.attributes {
        let LinkAttribute::LinkInfo(infos) = attribute else { continue };
        for info in infos {
            let LinkInfo::Data(InfoData::Vxlan(settings)) = info else { continue };
            for setting in settings {
                match setting {
                    InfoVxlan::Id(vni) => tunnel.vni = *vni,
                    InfoVxlan::Port(port) => tunnel.port = *port,
                    InfoVxlan::Local(local) => tunnel.local = (*local).into(),
                    InfoVxlan::Local6(local) => tunnel.local = (*local).into(),
                    _ => {}
                }
            }
        }
    }
    tunnel
}

/// In the forwarding table of a tunnel the address is that of the node behind which the hardware address is.
fn entry(
    family: AddressFamily,
    tunnel: u32,
    address: IpAddr,
    mac: Option<[u8; 6]>,
) -> NeighbourMessage {
    let mut message = NeighbourMessage::default();
    message.header.family = family;
    message.header.ifindex = tunnel;
    message.header.state = NeighbourState::Permanent;
    if family == AddressFamily::Bridge {
        message.header.flags = NeighbourFlags::Own;
    }
    message.attributes.push(NeighbourAttribute::Destination(address.into()));
    message.attributes.extend(mac.map(|mac| NeighbourAttribute::LinkLayerAddress(mac.to_vec())));
    message
}

/// Returns `None` for an entry that the kernel has learned.
fn read_entry(message: &NeighbourMessage) -> Option<(IpAddr, [u8; 6])> {
    let (mut address, mut mac) = (None, None);
    for attribute in &message.attributes {
        match attribute {
            NeighbourAttribute::Destination(NeighbourAddress::Inet(found)) => {
                address = Some(IpAddr::from(*found));
            }
            NeighbourAttribute::Destination(NeighbourAddress::Inet6(found)) => {
                address = Some(IpAddr::from(*found));
            }
            // In the forwarding table the family of the message is the bridge's.
            NeighbourAttribute::Destination(NeighbourAddress::Other(bytes)) => {
                let ipv4 = <[u8; 4]>::try_from(bytes.as_slice()).ok().map(IpAddr::from);
                address = ipv4.or(<[u8; 16]>::try_from(bytes.as_slice()).ok().map(IpAddr::from));
            }
            NeighbourAttribute::LinkLayerAddress(bytes) => mac = bytes.as_slice().try_into().ok(),
            _ => {}
        }
    }
    address.zip(mac).filter(|_| message.header.state == NeighbourState::Permanent)
}
