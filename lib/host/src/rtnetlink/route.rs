//! Routes.

use std::io;
use std::net::IpAddr;

use netlink_packet_core::NLM_F_ACK;
use netlink_packet_route::AddressFamily;
use netlink_packet_route::RouteNetlinkMessage::{self, DelRoute, GetRoute, NewRoute};
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteFlags, RouteHeader, RouteMessage, RouteMetric,
    RouteProtocol, RouteScope, RouteType,
};
use nix::libc;

use super::{Cidr, Netlink, family};
use crate::netlink::ignore;

/// The table of a route that names none.
pub const MAIN_TABLE: u32 = RouteHeader::RT_TABLE_MAIN as u32;
/// Marks the routes to other nodes (`proto 83` in `ip route`). No routing daemon uses this number.
pub const NODE_ROUTE_PROTOCOL: u8 = 83;
/// Any other route to the same destination takes precedence.
const UNREACHABLE_METRIC: u32 = 1 << 30;

/// A route to add.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    pub dst: Cidr,
    pub gw: Option<IpAddr>,
    pub mtu: Option<u32>,
    pub advmss: Option<u32>,
    pub priority: Option<u32>,
    pub table: Option<u32>,
    pub scope: Option<u8>,
}

impl Route {
    pub fn new(dst: Cidr, gw: Option<IpAddr>) -> Route {
        Route { dst, gw, mtu: None, advmss: None, priority: None, table: None, scope: None }
    }
}

/// A route as the kernel reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KernelRoute {
    pub dst: Cidr,
    pub gateway: Option<IpAddr>,
    pub link: u32,
    pub table: u32,
    /// The preferred source address.
    pub source: Option<IpAddr>,
    /// Identifies who added the route.
    pub protocol: u8,
    /// The destination is this host.
    pub is_local: bool,
}

impl Netlink {
    /// The unicast routes of every table, in both families, and those of [`Self::set_unreachable`].
    pub fn routes(&mut self) -> io::Result<Vec<KernelRoute>> {
        let mut routes = Vec::new();
        for family in [AddressFamily::Inet, AddressFamily::Inet6] {
            let mut message = RouteMessage::default();
            message.header.address_family = family;
            routes.extend(self.dump(GetRoute(message), |reply| match &reply {
                NewRoute(route) if route.header.kind == RouteType::Unicast => read_route(reply),
                NewRoute(route) if u8::from(route.header.protocol) == NODE_ROUTE_PROTOCOL => {
                    read_route(reply)
                }
                _ => None,
            })?);
        }
        Ok(routes)
    }

    /// The route that the kernel picks for a destination, like `ip route get`.
    pub fn route_to(&mut self, destination: IpAddr) -> io::Result<KernelRoute> {
        let mut message = RouteMessage::default();
        message.header.address_family = family(destination);
        message.header.destination_prefix_length = Cidr::from(destination).prefix_len();
        message.attributes.push(RouteAttribute::Destination(destination.into()));
        let found = self.request(GetRoute(message), NLM_F_ACK, read_route)?.pop();
        found.ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// Adds a route, unless it exists.
    pub fn add_route(&mut self, link: u32, route: &Route) -> io::Result<()> {
        self.create(NewRoute(route_message(Some(link), route)))
    }

    /// Adds or replaces the route to a node's pods. Without a tunnel, the kernel finds the gateway's link.
    pub fn set_node_route(
        &mut self,
        pods: Cidr,
        gateway: Option<IpAddr>,
        tunnel: Option<u32>,
    ) -> io::Result<()> {
        let mut message = node_route(pods, gateway, tunnel);
        message.header.flags.set(RouteFlags::OnLink, gateway.is_some() && tunnel.is_some());
        self.replace(NewRoute(message))
    }

    /// Rejects packets to the addresses in `pods` that have no more specific route.
    pub fn set_unreachable(&mut self, pods: Cidr) -> io::Result<()> {
        let mut message = node_route(pods, None, None);
        message.header.kind = RouteType::Unreachable;
        message.attributes.push(RouteAttribute::Priority(UNREACHABLE_METRIC));
        self.replace(NewRoute(message))
    }

    /// Removes the route to a node's pods, if there is one.
    pub fn remove_node_route(&mut self, pods: Cidr) -> io::Result<()> {
        let mut message = node_route(pods, None, None);
        (message.header.kind, message.header.scope) = (RouteType::Unspec, RouteScope::Nowhere);
        ignore(&[libc::ESRCH], self.change(DelRoute(message), 0))
    }
}

fn node_route(pods: Cidr, gateway: Option<IpAddr>, link: Option<u32>) -> RouteMessage {
    let mut message = route_message(link, &Route::new(pods, gateway));
    message.header.protocol = NODE_ROUTE_PROTOCOL.into();
    message.header.scope = RouteScope::Universe;
    message
}

fn route_message(link: Option<u32>, route: &Route) -> RouteMessage {
    let mut message = RouteMessage::default();
    message.header.address_family = family(route.dst.addr());
    message.header.destination_prefix_length = route.dst.prefix_len();
    message.header.protocol = RouteProtocol::Boot;
    message.header.kind = RouteType::Unicast;
    let usual = if route.gw.is_some() { RouteScope::Universe } else { RouteScope::Link };
    message.header.scope = route.scope.map_or(usual, RouteScope::from);
    // A table beyond the header's eight bits is in an attribute, and the header says nothing.
    let table = route.table.unwrap_or(MAIN_TABLE);
    message.header.table = u8::try_from(table).unwrap_or(RouteHeader::RT_TABLE_UNSPEC);
    let attributes = &mut message.attributes;
    attributes.push(RouteAttribute::Table(table));
    if route.dst.prefix_len() > 0 {
        attributes.push(RouteAttribute::Destination(route.dst.network().into()));
    }
    attributes.extend(route.gw.map(|gateway| RouteAttribute::Gateway(gateway.into())));
    attributes.extend(link.map(RouteAttribute::Oif));
    attributes.extend(route.priority.map(RouteAttribute::Priority));
    let metrics = [route.mtu.map(RouteMetric::Mtu), route.advmss.map(RouteMetric::AdvMss)];
    let metrics: Vec<RouteMetric> = metrics.into_iter().flatten().collect();
    if !metrics.is_empty() {
        attributes.push(RouteAttribute::Metrics(metrics));
    }
    message
}

fn read_route(reply: RouteNetlinkMessage) -> Option<KernelRoute> {
    let NewRoute(message) = reply else { return None };
    let ip = |address: &RouteAddress| match address {
        RouteAddress::Inet(address) => Some(IpAddr::V4(*address)),
        RouteAddress::Inet6(address) => Some(IpAddr::V6(*address)),
        _ => None,
    };
    let any: IpAddr = match message.header.address_family {
        AddressFamily::Inet => IpAddr::from([0u8; 4]),
        _ => IpAddr::from([0u8; 16]),
    };
    let (mut dst, mut gateway, mut source, mut link) = (any, None, None, None);
    let mut table = u32::from(message.header.table);
    for attribute in &message.attributes {
        match attribute {
            RouteAttribute::Destination(address) => dst = ip(address)?,
            RouteAttribute::Gateway(address) => gateway = ip(address),
            RouteAttribute::PrefSource(address) => source = ip(address),
            RouteAttribute::Oif(index) => link = Some(*index),
            RouteAttribute::Table(number) => table = *number,
            _ => {}
        }
    }
    Some(KernelRoute {
        dst: Cidr::new(dst, message.header.destination_prefix_length),
        gateway,
        link: link.or((message.header.kind == RouteType::Unreachable).then_some(0))?,
        table,
        source,
        protocol: message.header.protocol.into(),
        is_local: message.header.kind == RouteType::Local,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_beyond_eight_bits_is_in_the_attribute_alone() {
        let mut route = Route::new("10.7.0.9/16".parse().expect("valid"), None);
        assert_eq!(route_message(Some(2), &route).header.table, RouteHeader::RT_TABLE_MAIN);
        (route.table, route.priority) = (Some(1000), Some(5));
        let message = route_message(Some(2), &route);
        assert_eq!(message.header.table, RouteHeader::RT_TABLE_UNSPEC);
        assert!(message.attributes.contains(&RouteAttribute::Table(1000)));
        assert!(message.attributes.contains(&RouteAttribute::Priority(5)));
        let expect =
            RouteAttribute::Destination("10.7.0.0".parse::<IpAddr>().expect("valid").into());
        assert!(message.attributes.contains(&expect));
    }
}
