//! Gives each node its share of the cluster's pod network, of both families if the cluster has both.

mod driver;
mod pool;

pub use driver::NodeIpamController;
