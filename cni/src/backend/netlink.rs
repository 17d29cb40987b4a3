//! What the backends say to the kernel beyond what the plugin does: tunnels, their entries, routes to nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr};

use netlink_packet_core::{NLM_F_CREATE, NLM_F_DUMP, NLM_F_EXCL, NLM_F_REPLACE};
use netlink_packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressMessage};
use netlink_packet_route::link::{
    InfoData, InfoKind, InfoVxlan, LinkAttribute, LinkFlags, LinkInfo, LinkMessage,
};
use netlink_packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use netlink_packet_route::route::{
    RouteAttribute, RouteFlags, RouteHeader, RouteMessage, RouteProtocol, RouteScope, RouteType,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};

use super::plan::{Hop, Tunnel};
use crate::addr::Cidr;
use crate::netlink::{Netlink, address_message, read_route};

/// Marks our routes (`proto 83` in `ip route`); no routing daemon has this number.
pub const PROTOCOL: RouteProtocol = RouteProtocol::Other(83);

impl Netlink {
    /// Index and MTU of the link that has this address.
    pub(super) fn link_of(&mut self, address: IpAddr) -> io::Result<Option<(u32, u32)>> {
        let request = RouteNetlinkMessage::GetAddress(AddressMessage::default());
        let has = |message: &AddressMessage| {
            message.attributes.iter().any(|attribute| match attribute {
                AddressAttribute::Local(local) => *local == address,
                AddressAttribute::Address(own) => *own == address,
                _ => false,
            })
        };
        let index = self.request(request, NLM_F_DUMP)?.into_iter().find_map(|reply| match reply {
            RouteNetlinkMessage::NewAddress(message) if has(&message) => Some(message.header.index),
            _ => None,
        });
        let Some(index) = index else { return Ok(None) };
        let mut message = LinkMessage::default();
        message.header.index = index;
        let replies = self.request(RouteNetlinkMessage::GetLink(message), 0)?;
        let mtu = replies.iter().find_map(|reply| match reply {
            RouteNetlinkMessage::NewLink(message) => mtu_of(message),
            _ => None,
        });
        Ok(mtu.map(|mtu| (index, mtu)))
    }

    /// The tunnel of this name, with its index.
    pub(super) fn tunnel(&mut self, name: &str) -> io::Result<Option<(u32, Tunnel)>> {
        let mut message = LinkMessage::default();
        message.attributes.push(LinkAttribute::IfName(name.to_owned()));
        let replies = match self.request(RouteNetlinkMessage::GetLink(message), 0) {
            Err(error) if error.raw_os_error() == Some(libc::ENODEV) => return Ok(None),
            replies => replies?,
        };
        let found = replies.into_iter().find_map(|reply| match reply {
            RouteNetlinkMessage::NewLink(message) => Some(message),
            _ => None,
        });
        let Some(message) = found else { return Ok(None) };
        let index = message.header.index;
        // The kernel gives each link one of its own, which is no end.
        let is_given = |cidr: &Cidr| !is_link_local(cidr.addr());
        let addresses = self.addresses(index)?.into_iter().filter(is_given).collect();
        Ok(Some((index, read_tunnel(&message, addresses))))
    }

    pub(super) fn add_tunnel(&mut self, name: &str, tunnel: &Tunnel) -> io::Result<()> {
        let data = vec![
            InfoVxlan::Id(tunnel.vni),
            match tunnel.local {
                IpAddr::V4(local) => InfoVxlan::Local(local),
                IpAddr::V6(local) => InfoVxlan::Local6(local),
            },
            InfoVxlan::Port(tunnel.port),
            InfoVxlan::Learning(false),
            // As RFC 7348 has it; and what is not there no network card gets wrong.
            InfoVxlan::UDPCsum(false),
        ];
        let mut message = LinkMessage::default();
        message.header.flags = LinkFlags::Up;
        message.header.change_mask = LinkFlags::Up;
        message.attributes = vec![
            LinkAttribute::IfName(name.to_owned()),
            LinkAttribute::Address(tunnel.mac.to_vec()),
            LinkAttribute::Mtu(tunnel.mtu),
            LinkAttribute::LinkInfo(vec![
                LinkInfo::Kind(InfoKind::Vxlan),
                LinkInfo::Data(InfoData::Vxlan(data)),
            ]),
        ];
        self.change(RouteNetlinkMessage::NewLink(message), NLM_F_CREATE | NLM_F_EXCL)?;
        let Some(link) = self.link(name)? else {
            return Err(io::Error::from_raw_os_error(libc::ENODEV));
        };
        for address in &tunnel.addresses {
            let mut message = address_message(link.index, *address);
            // Nobody can answer whether it is taken, and until then the kernel would not use it.
            message.header.flags |= AddressHeaderFlags::Nodad;
            self.change(RouteNetlinkMessage::NewAddress(message), NLM_F_CREATE | NLM_F_REPLACE)?;
        }
        Ok(())
    }

    /// Our routes in the main table. `tunnel` is the index of the tunnel's device.
    pub(super) fn routes_to_nodes(
        &mut self,
        tunnel: Option<u32>,
    ) -> io::Result<BTreeMap<Cidr, Hop>> {
        let mut routes = BTreeMap::new();
        for family in [AddressFamily::Inet, AddressFamily::Inet6] {
            let mut message = RouteMessage::default();
            message.header.address_family = family;
            for reply in self.request(RouteNetlinkMessage::GetRoute(message), NLM_F_DUMP)? {
                let RouteNetlinkMessage::NewRoute(message) = reply else { continue };
                if message.header.protocol != PROTOCOL {
                    continue;
                }
                if let Some(route) = read_route(&message)
                    && let Some(gateway) = route.gateway
                {
                    routes.insert(route.dst, Hop { gateway, tunnel: Some(route.link) == tunnel });
                }
            }
        }
        Ok(routes)
    }

    /// Without a tunnel the kernel finds the link that the gateway is on.
    pub(super) fn set_route(
        &mut self,
        pods: Cidr,
        gateway: IpAddr,
        tunnel: Option<u32>,
    ) -> io::Result<()> {
        let mut message = route(pods);
        message.attributes.push(RouteAttribute::Gateway(gateway.into()));
        if let Some(index) = tunnel {
            message.header.flags = RouteFlags::Onlink;
            message.attributes.push(RouteAttribute::Oif(index));
        }
        self.change(RouteNetlinkMessage::NewRoute(message), NLM_F_CREATE | NLM_F_REPLACE)
    }

    /// None is fine.
    pub(super) fn remove_route(&mut self, pods: Cidr) -> io::Result<()> {
        match self.change(RouteNetlinkMessage::DelRoute(route(pods)), 0) {
            Err(error) if error.raw_os_error() == Some(libc::ESRCH) => Ok(()),
            done => done,
        }
    }

    /// The fixed entries of a tunnel: of its neighbours, and of its forwarding table.
    #[allow(clippy::type_complexity)]
    pub(super) fn entries(
        &mut self,
        tunnel: u32,
    ) -> io::Result<(BTreeMap<IpAddr, [u8; 6]>, BTreeMap<[u8; 6], IpAddr>)> {
        let (mut neighbours, mut forwards) = (Vec::new(), Vec::new());
        for family in [AddressFamily::Inet, AddressFamily::Inet6, AddressFamily::Bridge] {
            let is_forward = family == AddressFamily::Bridge;
            let found = if is_forward { &mut forwards } else { &mut neighbours };
            let mut message = NeighbourMessage::default();
            message.header.family = family;
            for reply in self.request(RouteNetlinkMessage::GetNeighbour(message), NLM_F_DUMP)? {
                if let RouteNetlinkMessage::NewNeighbour(message) = reply
                    && message.header.ifindex == tunnel
                    && message.header.state == NeighbourState::Permanent
                {
                    found.extend(read_entry(&message));
                }
            }
        }
        let forwards = forwards.into_iter().map(|(address, mac)| (mac, address)).collect();
        Ok((neighbours.into_iter().collect(), forwards))
    }

    pub(super) fn set_neighbour(
        &mut self,
        tunnel: u32,
        end: IpAddr,
        mac: [u8; 6],
    ) -> io::Result<()> {
        let message = entry(family(end), tunnel, end, Some(mac));
        self.change(RouteNetlinkMessage::NewNeighbour(message), NLM_F_CREATE | NLM_F_REPLACE)
    }

    pub(super) fn remove_neighbour(&mut self, tunnel: u32, end: IpAddr) -> io::Result<()> {
        let message = entry(family(end), tunnel, end, None);
        gone_is_fine(self.change(RouteNetlinkMessage::DelNeighbour(message), 0))
    }

    pub(super) fn set_forward(
        &mut self,
        tunnel: u32,
        mac: [u8; 6],
        node: IpAddr,
    ) -> io::Result<()> {
        let message = entry(AddressFamily::Bridge, tunnel, node, Some(mac));
        self.change(RouteNetlinkMessage::NewNeighbour(message), NLM_F_CREATE | NLM_F_REPLACE)
    }

    pub(super) fn remove_forward(
        &mut self,
        tunnel: u32,
        mac: [u8; 6],
        node: IpAddr,
    ) -> io::Result<()> {
        let message = entry(AddressFamily::Bridge, tunnel, node, Some(mac));
        gone_is_fine(self.change(RouteNetlinkMessage::DelNeighbour(message), 0))
    }
}

fn gone_is_fine(done: io::Result<()>) -> io::Result<()> {
    match done {
        Err(error) if error.raw_os_error() == Some(libc::ENOENT) => Ok(()),
        done => done,
    }
}

fn mtu_of(message: &LinkMessage) -> Option<u32> {
    message.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::Mtu(mtu) => Some(*mtu),
        _ => None,
    })
}

/// A device of the name that is no tunnel reads as one that is never wanted.
fn read_tunnel(message: &LinkMessage, addresses: BTreeSet<Cidr>) -> Tunnel {
    let mut tunnel = Tunnel {
        vni: 0,
        port: 0,
        local: Ipv4Addr::UNSPECIFIED.into(),
        addresses,
        mac: [0; 6],
        mtu: mtu_of(message).unwrap_or_default(),
    };
    for attribute in &message.attributes {
        match attribute {
            LinkAttribute::Address(mac) => {
                tunnel.mac = mac.as_slice().try_into().unwrap_or_default();
            }
            LinkAttribute::LinkInfo(infos) => {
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
            _ => {}
        }
    }
    tunnel
}

fn route(pods: Cidr) -> RouteMessage {
    let mut message = RouteMessage::default();
    message.header.address_family = family(pods.addr());
    message.header.destination_prefix_length = pods.prefix_len();
    message.header.table = RouteHeader::RT_TABLE_MAIN;
    message.header.protocol = PROTOCOL;
    message.header.scope = RouteScope::Universe;
    message.header.kind = RouteType::Unicast;
    message.attributes.push(RouteAttribute::Destination(pods.network().into()));
    message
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
    address.zip(mac)
}

fn family(address: IpAddr) -> AddressFamily {
    if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 }
}

fn is_link_local(address: IpAddr) -> bool {
    matches!(address, IpAddr::V6(address) if address.is_unicast_link_local())
}
