//! Connections from the API server to kubelets, pods, Services and aggregated API servers. The
//! caller has authorized the request.

pub mod aggregated;
pub mod backend;
mod csi;
mod inventory;
mod kubelet;
mod node_images;
mod node_page;
mod node_volumes;
mod records;
mod shared_images;
mod trace;

use std::sync::Arc;

pub use backend::Io;

use crate::config::Config;
use crate::storage::Storage;
use crate::tunnels::Tunnels;

pub struct Egress {
    storage: Arc<Storage>,
    config: Arc<Config>,
    nodes: kubelet::Nodes,
}

impl Egress {
    pub fn new(storage: Arc<Storage>, config: Arc<Config>) -> Self {
        Self { nodes: kubelet::Nodes::new(config.node_client.clone()), storage, config }
    }

    pub fn tunnels(&self) -> &Arc<Tunnels> {
        self.nodes.tunnels()
    }
}
