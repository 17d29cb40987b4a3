//! The node's part of the pod network: the routes to the pods of other nodes, the tunnels, and the bridge.
//!
//! ```text
//! host-gw    10.42.1.0/24 via 192.168.56.11                    the node itself, on a shared link
//! vxlan      10.42.1.0/24 via 10.42.1.0 dev skiff-vxlan        the other end of the tunnel
//!            10.42.1.0 is at 0a:53:0a:2a:01:00                 neighbour entry
//!            0a:53:0a:2a:01:00 is behind 192.168.56.11         forwarding entry
//! auto       host-gw between nodes that share a link, vxlan between others
//! wireguard  10.42.1.0/24 dev skiff-wg                         the peer with this allowed range
//!            unreachable 10.42.0.0/16                          so that nothing takes the default route
//! ```
//!
//! One tunnel carries both IP families. A node's end of it has the first address of its pod CIDR. With VXLAN,
//! the hardware address is derived from that, so the kernel learns nothing from packets.

mod bridge;
mod diverted;
mod exec;
mod filter;
mod model;
mod network;
mod plan;
pub mod wireguard;

pub use diverted::{Diverted, find_diverted};
pub use exec::pod_mtu;
pub use model::{Backend, IPV6_MIN_MTU, Node, Peer, VXLAN_LINK, WIREGUARD_LINK};
pub use network::{Network, Outcome, fail_closed, remove};
pub use plan::Change;
pub use skiff_host::rtnetlink::{Changes, Notification};
