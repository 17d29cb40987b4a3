//! The keys and peers of the kernel's WireGuard device.

mod device;
mod key;
mod plan;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::SystemTime;

pub use key::{PrivateKey, PublicKey};

use super::model::{Node, Peer, WIREGUARD_LINK, WIREGUARD_PORT};
use crate::error::{CniError, kernel};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The interface index.
    pub link: u32,
    pub public_key: PublicKey,
    /// The peers with a recent handshake, and where their packets come from.
    pub connected: BTreeMap<PublicKey, SocketAddr>,
    /// Whether a peer has no recent handshake.
    pub is_connecting: bool,
}

/// Configures the existing link. With `try_next`, peers without a recent handshake move on to their next endpoint.
/// The errors of single peers are appended to `errors`.
pub(super) fn configure(
    node: &Node,
    peers: &[Peer],
    key: &PrivateKey,
    try_next: bool,
    errors: &mut Vec<CniError>,
) -> Result<Status, CniError> {
    let failed = |error| kernel("configure", WIREGUARD_LINK)(error);
    let mut socket = device::Socket::open().map_err(failed)?;
    let mut found = socket.get().map_err(failed)?;
    if found.private_key.as_ref() != Some(key) || found.port != WIREGUARD_PORT {
        socket.set_identity(key, WIREGUARD_PORT).map_err(failed)?;
        found = socket.get().map_err(failed)?;
    }
    // The kernel derives it from the private key.
    let public_key = found.public_key.ok_or_else(|| failed(io::ErrorKind::InvalidData.into()))?;
    let wanted = plan::wanted(node, &public_key, peers);
    let now = SystemTime::now();
    for change in plan::changes(&found.peers, &wanted, now, try_next) {
        errors.extend(socket.apply(&change).map_err(failed).err());
    }
    let endpoint = |key: &PublicKey| {
        let peer = found.peers.get(key).filter(|peer| peer.is_connected(now))?;
        Some((*key, peer.endpoint?))
    };
    let connected: BTreeMap<_, _> = wanted.keys().filter_map(endpoint).collect();
    let is_connecting = connected.len() < wanted.len();
    Ok(Status { link: found.link, public_key, connected, is_connecting })
}
