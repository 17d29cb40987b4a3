//! host-local address management, in process.
//!
//! `range` decides which address is next (pure); `lease` keeps who holds which (files, one lock a network).

pub mod lease;
pub mod range;

use std::net::IpAddr;
use std::path::PathBuf;

use self::range::RangeSet;

/// A route inside the container. Without a gateway of its own it goes through the address's gateway.
pub type RouteConf = skiff_host::rtnetlink::Route;

/// What host-local reads.
#[derive(Clone, Debug)]
pub struct IpamConf {
    pub data_dir: PathBuf,
    pub sets: Vec<RangeSet>,
    pub routes: Vec<RouteConf>,
    /// Addresses the runtime asks for by `CNI_ARGS` IP=, `args.cni.ips` or the `ips` capability.
    pub requested: Vec<IpAddr>,
    pub resolv_conf: Option<PathBuf>,
}
