//! Links: bridges, their ports, veth pairs and dummy links.

use std::io;
use std::os::fd::RawFd;

use netlink_packet_core::{NLM_F_ACK, NLM_F_CREATE, NLM_F_EXCL};
use netlink_packet_route::AddressFamily;
use netlink_packet_route::RouteNetlinkMessage::{self, DelLink, GetLink, NewLink, SetLink};
use netlink_packet_route::link::{
    AfSpecBridge, BridgeVlanInfo, BridgeVlanInfoFlags, InfoBridge, InfoBridgePort, InfoData,
    InfoKind, InfoPortData, InfoPortKind, InfoVeth, LinkAttribute, LinkExtMask, LinkFlags,
    LinkInfo, LinkMessage,
};
use nix::libc;

use super::{Cidr, Netlink};
use crate::netlink::ignore;

/// What kind of link the kernel says it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinkKind {
    Bridge,
    Veth,
    Other,
}

/// A link as it was found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    pub index: u32,
    pub name: String,
    pub kind: LinkKind,
    pub mac: Vec<u8>,
    pub mtu: u32,
    pub up: bool,
    pub alias: Option<String>,
    /// Index of the bridge this link is a port of.
    pub controller: Option<u32>,
    /// Hairpin mode of the bridge port, when it is one.
    pub hairpin: Option<bool>,
    /// Whether the bridge port reaches no other isolated one.
    pub isolated: Option<bool>,
    pub promiscuous: bool,
    /// Whether a bridge keeps VLANs apart.
    pub vlan_filtering: bool,
    /// Index of the other end of a pair, in the namespace of that end.
    pub peer: Option<u32>,
    pub addresses: Vec<Cidr>,
}

/// One end of a veth pair.
pub struct PairEnd<'a> {
    pub name: &'a str,
    /// Without one, the kernel picks a random address.
    pub mac: Option<[u8; 6]>,
}

impl Netlink {
    /// The link of this name, with its addresses.
    pub fn link(&mut self, name: &str) -> io::Result<Option<Link>> {
        self.find_link(named(name))?.map(|message| self.with_addresses(&message)).transpose()
    }

    /// The link with this index, with its addresses.
    pub fn link_at(&mut self, index: u32) -> io::Result<Option<Link>> {
        let found = self.find_link(indexed(index, Vec::new()))?;
        found.map(|message| self.with_addresses(&message)).transpose()
    }

    /// The index of a link that must exist.
    pub fn index(&mut self, name: &str) -> io::Result<u32> {
        let found = self.find_link(named(name))?.map(|message| message.header.index);
        found.ok_or_else(|| io::Error::from_raw_os_error(libc::ENODEV))
    }

    pub(super) fn find_link(&mut self, mut query: LinkMessage) -> io::Result<Option<LinkMessage>> {
        query.attributes.push(LinkAttribute::ExtMask(LinkExtMask::SkipStats));
        match self.request(GetLink(query), NLM_F_ACK, link_message) {
            Err(error) if error.raw_os_error() == Some(libc::ENODEV) => Ok(None),
            replies => Ok(replies?.pop()),
        }
    }

    pub(super) fn with_addresses(&mut self, message: &LinkMessage) -> io::Result<Link> {
        let own =
            self.addresses()?.into_iter().filter(|address| address.link == message.header.index);
        Ok(Link { addresses: own.map(|address| address.cidr).collect(), ..read_link(message) })
    }

    /// All links, without their addresses.
    pub fn links(&mut self) -> io::Result<Vec<Link>> {
        let query = indexed(0, vec![LinkAttribute::ExtMask(LinkExtMask::SkipStats)]);
        self.dump(GetLink(query), |reply| Some(read_link(&link_message(reply)?)))
    }

    /// Names and aliases of all links that have one.
    pub fn aliases(&mut self) -> io::Result<Vec<(String, String)>> {
        Ok(self.links()?.into_iter().filter_map(|link| Some((link.name, link.alias?))).collect())
    }

    /// The MTU of the other end of a veth pair, which may be in another namespace.
    pub fn peer_mtu(&mut self, link: u32) -> io::Result<Option<u32>> {
        let Some(own) = self.find_link(indexed(link, Vec::new()))? else { return Ok(None) };
        let Some(peer) = read_link(&own).peer else { return Ok(None) };
        let namespace = own.attributes.iter().filter_map(|attribute| match attribute {
            LinkAttribute::LinkNetNsId(id) => Some(LinkAttribute::IfNetNsId(*id)),
            _ => None,
        });
        Ok(self.find_link(indexed(peer, namespace.collect()))?.map(|peer| read_link(&peer).mtu))
    }

    /// Creates a bridge, unless it exists. With `netfilter`, bridged packets pass through iptables and
    /// nftables even if the host turns `bridge-nf-call-iptables` off.
    pub fn create_bridge(
        &mut self,
        name: &str,
        mac: [u8; 6],
        mtu: u32,
        netfilter: bool,
    ) -> io::Result<()> {
        let mut info = vec![LinkInfo::Kind(InfoKind::Bridge)];
        if netfilter {
            let filter = vec![InfoBridge::NfCallIpTables(true), InfoBridge::NfCallIp6Tables(true)];
            info.push(LinkInfo::Data(InfoData::Bridge(filter)));
        }
        self.create(NewLink(new_link(name, Some(mac), mtu, info)))
    }

    /// Creates a dummy link that is up, unless it exists.
    pub fn create_dummy(&mut self, name: &str) -> io::Result<()> {
        let message = new_link(name, None, 0, vec![LinkInfo::Kind(InfoKind::Dummy)]);
        self.create(NewLink(with_flag(message, LinkFlags::Up)))
    }

    /// Creates a WireGuard link that is down, unless a link of this name exists.
    pub fn create_wireguard(&mut self, name: &str, mtu: u32) -> io::Result<()> {
        self.create(NewLink(new_link(name, None, mtu, vec![LinkInfo::Kind(InfoKind::Wireguard)])))
    }

    /// Creates a veth pair. With `netns`, the second end appears in that namespace.
    pub fn create_pair(
        &mut self,
        own: PairEnd,
        other: PairEnd,
        netns: Option<RawFd>,
        mtu: u32,
    ) -> io::Result<()> {
        let mut peer = new_link(other.name, other.mac, mtu, Vec::new());
        peer.attributes.extend(netns.map(LinkAttribute::NetNsFd));
        let info = vec![
            LinkInfo::Kind(InfoKind::Veth),
            LinkInfo::Data(InfoData::Veth(vec![InfoVeth::Peer(peer)])),
        ];
        self.change(NewLink(new_link(own.name, own.mac, mtu, info)), NLM_F_CREATE | NLM_F_EXCL)
    }

    /// Has a bridge look at the VLANs of frames.
    pub fn set_vlan_filtering(&mut self, bridge: u32) -> io::Result<()> {
        let data = InfoData::Bridge(vec![InfoBridge::VlanFiltering(true)]);
        self.set_info(bridge, vec![LinkInfo::Kind(InfoKind::Bridge), LinkInfo::Data(data)])
    }

    pub fn set_promiscuous(&mut self, link: u32) -> io::Result<()> {
        self.change(NewLink(with_flag(indexed(link, Vec::new()), LinkFlags::Promisc)), 0)
    }

    pub fn set_up(&mut self, link: u32) -> io::Result<()> {
        self.change(NewLink(with_flag(indexed(link, Vec::new()), LinkFlags::Up)), 0)
    }

    pub fn set_mtu(&mut self, link: u32, mtu: u32) -> io::Result<()> {
        self.change(NewLink(indexed(link, vec![LinkAttribute::Mtu(mtu)])), 0)
    }

    /// Puts a port into a VLAN; the native one carries no tag on the wire.
    pub fn add_port_vlan(&mut self, port: u32, vlan: u16, native: bool) -> io::Result<()> {
        self.change(SetLink(vlan_message(port, vlan, native)), 0)
    }

    /// Takes a port out of a VLAN; one that it is not in is fine.
    pub fn remove_port_vlan(&mut self, port: u32, vlan: u16) -> io::Result<()> {
        ignore(&[libc::ENOENT], self.change(DelLink(vlan_message(port, vlan, false)), 0))
    }

    /// Deletes a link. Returns false if there was none.
    pub fn delete_link(&mut self, name: &str) -> io::Result<bool> {
        match self.change(DelLink(named(name)), 0) {
            Err(error) if error.raw_os_error() == Some(libc::ENODEV) => Ok(false),
            done => done.map(|()| true),
        }
    }

    /// Makes a link a port of a bridge, sets its alias and brings it up, in one message.
    pub fn attach_port(&mut self, link: u32, alias: &str, bridge: u32) -> io::Result<()> {
        let settings =
            vec![LinkAttribute::IfAlias(alias.to_owned()), LinkAttribute::Controller(bridge)];
        self.change(NewLink(with_flag(indexed(link, settings), LinkFlags::Up)), 0)
    }

    /// Lets a bridge port send frames back out where they came in.
    pub fn set_hairpin(&mut self, link: u32) -> io::Result<()> {
        self.set_port(link, InfoBridgePort::HairpinMode(true))
    }

    /// Keeps a bridge port from reaching the other isolated ones.
    pub fn set_isolated(&mut self, link: u32) -> io::Result<()> {
        self.set_port(link, InfoBridgePort::Isolated(true))
    }

    fn set_port(&mut self, link: u32, setting: InfoBridgePort) -> io::Result<()> {
        let data = LinkInfo::PortData(InfoPortData::BridgePort(vec![setting]));
        self.set_info(link, vec![LinkInfo::PortKind(InfoPortKind::Bridge), data])
    }

    fn set_info(&mut self, link: u32, info: Vec<LinkInfo>) -> io::Result<()> {
        self.change(NewLink(indexed(link, vec![LinkAttribute::LinkInfo(info)])), 0)
    }
}

fn link_message(reply: RouteNetlinkMessage) -> Option<LinkMessage> {
    if let NewLink(message) = reply { Some(message) } else { None }
}

fn indexed(index: u32, attributes: Vec<LinkAttribute>) -> LinkMessage {
    let mut message = LinkMessage::default();
    (message.header.index, message.attributes) = (index, attributes);
    message
}

pub(super) fn named(name: &str) -> LinkMessage {
    indexed(0, vec![LinkAttribute::IfName(name.to_owned())])
}

pub(super) fn with_flag(mut message: LinkMessage, flag: LinkFlags) -> LinkMessage {
    (message.header.flags, message.header.change_mask) = (flag, flag);
    message
}

/// An MTU of 0 selects the kernel's default.
pub(super) fn new_link(
    name: &str,
    mac: Option<[u8; 6]>,
    mtu: u32,
    info: Vec<LinkInfo>,
) -> LinkMessage {
    let mut message = named(name);
    message.attributes.extend(mac.map(|mac| LinkAttribute::Address(mac.to_vec())));
    message.attributes.extend((mtu != 0).then_some(LinkAttribute::Mtu(mtu)));
    message.attributes.extend((!info.is_empty()).then_some(LinkAttribute::LinkInfo(info)));
    message
}

fn vlan_message(port: u32, vlan: u16, native: bool) -> LinkMessage {
    let mut message = LinkMessage::default();
    message.header.interface_family = AddressFamily::Bridge;
    message.header.index = port;
    let flags = match native {
        true => BridgeVlanInfoFlags::Pvid | BridgeVlanInfoFlags::Untagged,
        false => BridgeVlanInfoFlags::empty(),
    };
    let info = AfSpecBridge::VlanInfo(BridgeVlanInfo::new(flags, vlan));
    message.attributes.push(LinkAttribute::AfSpecBridge(vec![info]));
    message
}

fn read_link(message: &LinkMessage) -> Link {
    let mut link = Link {
        index: message.header.index,
        name: String::new(),
        kind: LinkKind::Other,
        mac: Vec::new(),
        mtu: 0,
        up: message.header.flags.contains(LinkFlags::Up),
        alias: None,
        controller: None,
        hairpin: None,
        isolated: None,
        promiscuous: message.header.flags.contains(LinkFlags::Promisc),
        vlan_filtering: false,
        peer: None,
        addresses: Vec::new(),
    };
    for attribute in &message.attributes {
        match attribute {
            LinkAttribute::IfName(name) => link.name.clone_from(name),
            LinkAttribute::Address(mac) => link.mac.clone_from(mac),
            LinkAttribute::Mtu(mtu) => link.mtu = *mtu,
            LinkAttribute::IfAlias(alias) => link.alias = Some(alias.clone()),
            LinkAttribute::Controller(index) => link.controller = Some(*index),
            LinkAttribute::Link(index) => link.peer = Some(*index),
            LinkAttribute::LinkInfo(infos) => read_link_info(infos, &mut link),
            _ => {}
        }
    }
    link
}

fn read_link_info(infos: &[LinkInfo], link: &mut Link) {
    for info in infos {
        match info {
            LinkInfo::Kind(InfoKind::Bridge) => link.kind = LinkKind::Bridge,
            LinkInfo::Kind(InfoKind::Veth) => link.kind = LinkKind::Veth,
            LinkInfo::PortData(InfoPortData::BridgePort(settings)) => {
                for setting in settings {
                    match setting {
                        InfoBridgePort::HairpinMode(on) => link.hairpin = Some(*on),
                        InfoBridgePort::Isolated(on) => link.isolated = Some(*on),
                        _ => {}
                    }
                }
            }
            LinkInfo::Data(InfoData::Bridge(settings)) => {
                link.vlan_filtering = settings.contains(&InfoBridge::VlanFiltering(true));
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use netlink_packet_core::Emitable;

    use super::*;

    fn bytes(message: &impl Emitable) -> Vec<u8> {
        let mut buffer = Vec::new();
        message.emit(&mut buffer).expect("a valid message");
        buffer
    }

    /// The payload that iproute2's `bridge vlan add dev DEVICE vid 100 pvid untagged` sends: the kernels of build
    /// machines often have no VLANs of bridges to try it on.
    #[test]
    fn a_port_joins_a_vlan_as_iproute2_has_it() {
        let of = |flags: u16, vlan: u16| {
            let mut expect = vec![libc::AF_BRIDGE as u8, 0, 0, 0];
            expect.extend(4i32.to_ne_bytes());
            expect.extend([0; 8]);
            for word in [12, 26, 8, 2, flags, vlan] {
                expect.extend(word.to_ne_bytes());
            }
            expect
        };
        assert_eq!(bytes(&vlan_message(4, 100, true)), of(0b110, 100));
        assert_eq!(bytes(&vlan_message(4, 1, false)), of(0, 1));
    }
}
