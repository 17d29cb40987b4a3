//! Brings all of the node's pod network up to date, in a safe order.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use skiff_host::rtnetlink::Netlink;

use super::exec::{self, find, link_of};
use super::model::{Backend, Node, Peer, VXLAN_LINK, WIREGUARD_LINK};
use super::plan::{self, Change, Hop, State};
use super::wireguard::{self, PrivateKey};
use super::{bridge, filter};
use crate::addr::Cidr;
use crate::error::CniError;
use crate::names::POD_BRIDGE;

/// What [`Network::sync`] did and found.
#[derive(Debug, Default)]
pub struct Outcome {
    pub changes: Vec<Change>,
    pub errors: Vec<CniError>,
    /// Interface indexes, for recognizing the kernel's notifications.
    pub bridge: Option<u32>,
    pub vxlan: Option<u32>,
    pub wireguard: Option<wireguard::Status>,
}

/// What must be remembered between two calls of [`Network::sync`].
pub struct Network {
    /// Gets the process ID of each `nft`.
    on_spawn: fn(u32),
    /// The script of the table that is in the kernel. The outer `None` means unknown.
    filter: Option<Option<String>>,
    tried_endpoints: Option<Instant>,
}

impl Network {
    /// The name of the nftables table.
    pub const TABLE: &str = filter::TABLE;
    /// How long each endpoint of a WireGuard peer is tried. WireGuard repeats a handshake after 5 to 5.4 seconds.
    pub const ENDPOINT_TIMEOUT: Duration = Duration::from_secs(6);

    pub fn new(on_spawn: fn(u32)) -> Self {
        Self { on_spawn, filter: None, tried_endpoints: None }
    }

    /// Makes the next `sync` write the table again, after another program has changed it.
    pub fn forget_table(&mut self) {
        self.filter = None;
    }

    /// Connects this node to all peers and to no others, and repairs the bridge. A step that fails does not stop
    /// the others. Without a key, the WireGuard backend has no link.
    pub fn sync(&mut self, node: &Node, peers: &[Peer], key: Option<&PrivateKey>) -> Outcome {
        let mut outcome = Outcome::default();
        let netlink = &mut match exec::open() {
            Ok(netlink) => netlink,
            Err(error) => return Outcome { errors: vec![error], ..outcome },
        };
        let key = key.filter(|_| node.backend == Backend::Wireguard);
        let results = [
            // First, so that a deleted node loses access even if nft hangs.
            self.sync_wireguard(netlink, node, peers, key, &mut outcome),
            // Before the VXLAN tunnel opens its port.
            self.sync_filter(node, peers),
            sync_routes(netlink, node, peers, &mut outcome),
            bridge::observe(netlink, node.mtu).and_then(|found| {
                let changes = bridge::changes(&found, node, !peers.is_empty());
                exec::apply(netlink, changes, peers, &mut outcome.changes)
            }),
        ];
        outcome.errors.extend(results.into_iter().filter_map(Result::err));
        (outcome.bridge, outcome.vxlan) =
            (netlink.index(POD_BRIDGE).ok(), netlink.index(VXLAN_LINK).ok());
        outcome
    }

    fn sync_wireguard(
        &mut self,
        netlink: &mut Netlink,
        node: &Node,
        peers: &[Peer],
        key: Option<&PrivateKey>,
        outcome: &mut Outcome,
    ) -> Result<(), CniError> {
        let (link, done) = (find(netlink, WIREGUARD_LINK)?, &mut outcome.changes);
        let Some(key) = key else {
            let removal = link.map(|_| Change::RemoveLink(WIREGUARD_LINK));
            return exec::apply(netlink, Vec::from_iter(removal), peers, done);
        };
        if link.is_none() {
            exec::apply(netlink, vec![Change::AddWireguard { mtu: node.mtu }], peers, done)?;
        }
        let try_next = self.tried_endpoints.is_none_or(|at| at.elapsed() >= Self::ENDPOINT_TIMEOUT);
        if try_next {
            self.tried_endpoints = Some(Instant::now());
        }
        outcome.wireguard =
            Some(wireguard::configure(node, peers, key, try_next, &mut outcome.errors)?);
        let addresses = node.tunnel_addresses();
        let changes =
            plan::link_changes(WIREGUARD_LINK, link.as_ref(), node.mtu, &addresses, &node.cluster);
        exec::apply(netlink, changes, peers, done)
    }

    fn sync_filter(&mut self, node: &Node, peers: &[Peer]) -> Result<(), CniError> {
        let script = filter::render(node, peers);
        if self.filter.take().as_ref() != Some(&script) {
            filter::write(script.as_deref(), self.on_spawn)?;
        }
        self.filter = Some(script);
        Ok(())
    }
}

fn sync_routes(
    netlink: &mut Netlink,
    node: &Node,
    peers: &[Peer],
    outcome: &mut Outcome,
) -> Result<(), CniError> {
    let link = link_of(netlink, node.address)?;
    let is_closed = node.backend == Backend::Wireguard
        && !find(netlink, WIREGUARD_LINK)?.is_some_and(|link| link.up);
    let networks: &[Cidr] = link.as_ref().map_or(&[], |link| &link.addresses);
    let wanted = plan::wanted(networks, node, if is_closed { &[] } else { peers });
    let needed = node.mtu + node.backend.overhead(node.address);
    if let Some(link) = link.as_ref().filter(|link| node.address.is_ipv6() && link.mtu < needed)
        && wanted.routes.values().any(|hop| matches!(hop, Hop::Vxlan(_)))
    {
        outcome.errors.push(CniError::Conflict(format!(
            "large packets do not reach other nodes: with a pod MTU of {}, VXLAN over IPv6 needs an MTU of {needed}, \
             but {} has {}. Raise that, lower --pod-mtu, or use --network-backend wireguard or host-gw",
            node.mtu, link.name, link.mtu
        )));
    }
    let changes = plan::changes(exec::observe(netlink)?, &wanted);
    exec::apply(netlink, changes, peers, &mut outcome.changes)
}

/// Blocks every unencrypted path to the pods of other nodes. It needs nothing from the API server, and keeps a
/// working WireGuard link.
pub fn fail_closed(cluster: &[Cidr]) -> Result<(), CniError> {
    let netlink = &mut exec::open()?;
    let (found, mut wanted) = (exec::observe(netlink)?, plan::closed(cluster));
    wanted.routes.extend(found.routes.iter().filter(|(_, hop)| **hop == Hop::Wireguard));
    exec::apply(netlink, plan::changes(found, &wanted), &[], &mut Vec::new())?;
    let node = Node {
        backend: Backend::Wireguard,
        address: Ipv4Addr::UNSPECIFIED.into(),
        pods: Vec::new(),
        cluster: cluster.to_vec(),
        mtu: 0,
        routes_between_pods: false,
    };
    // The table also covers policy routing. If it cannot be written, `sync` reports that.
    let _ = filter::write(filter::render(&node, &[]).as_deref(), |_| ());
    Ok(())
}

/// Removes the tunnels, their table and the routes. Returns false if there were none.
pub fn remove() -> Result<bool, CniError> {
    let (netlink, mut done) = (&mut exec::open()?, Vec::new());
    let mut changes = plan::changes(exec::observe(netlink)?, &State::default());
    changes.extend(find(netlink, WIREGUARD_LINK)?.map(|_| Change::RemoveLink(WIREGUARD_LINK)));
    exec::apply(netlink, changes, &[], &mut done)?;
    Ok(filter::write(None, |_| ())? || !done.is_empty())
}
