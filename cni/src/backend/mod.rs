//! The way between nodes: how packets of one node's pods reach the pods of the others.
//!
//! ```text
//! host-gw   10.42.1.0/24 via 192.168.56.11                    the node itself, on a shared link
//! vxlan     10.42.1.0/24 via 10.42.1.0 dev skiff-vxlan        the other end of the tunnel
//!           10.42.1.0 is at 0a:53:0a:2a:01:00                 neighbour entry
//!           0a:53:0a:2a:01:00 is behind 192.168.56.11         forwarding entry
//! auto      the first between nodes that share a link, the second between others
//! ```
//!
//! IPv6 goes the same way; one tunnel carries both families. A tunnel's end has the first address of its node's pod range, and a hardware address made of that: so whoever
//! knows a node's range and address knows all, and nodes need not tell each other anything. The kernel learns nothing
//! from packets. Names follow flannel's backends.

mod exec;
mod plan;

pub use exec::{apply, mtu, remove};
pub use plan::{Backend, Change, Node, Peer, Tunnel};
pub use skiff_host::rtnetlink::Changes;
