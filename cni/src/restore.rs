//! Rebuilds the files of a connected container that were lost or truncated: its leases and its host ports.
//! The addresses on its interface are the source of truth.

use std::net::IpAddr;

use crate::conf::BridgeConf;
use crate::error::CniError;
use crate::exec::World;
use crate::hostport::{HostPorts, Mapped};
use crate::ipam::lease::{Holder, LeaseStore};
use crate::plan::Space;
use crate::request::{self, Call};

/// Takes the environment and input of the container's ADD. Writes nothing if the files are intact.
pub fn restore(env: &dyn Fn(&str) -> Option<String>, stdin: &[u8]) -> Result<(), CniError> {
    let Call::Run(request) = request::read(env, stdin)? else { return Ok(()) };
    let conf = BridgeConf::read(&request.document, &request.args)?;
    let Some(ipam) = &conf.ipam else { return Ok(()) };
    let holder = Holder { container: request.container.clone(), ifname: request.ifname.clone() };
    let mut world = World::open(&request.netns.clone().unwrap_or_default())?;
    // Locked before the link is read: a concurrent DEL deletes the link first, and then waits for the lock.
    let leases = LeaseStore::open(&ipam.data_dir, &conf.name)?;
    let Some(link) = world.find(Space::Container, &holder.ifname)? else { return Ok(()) };
    let mut addresses = Vec::new();
    for set in &ipam.sets {
        let in_set =
            link.addresses.iter().map(|cidr| cidr.addr()).filter(|address| set.contains(*address));
        addresses.extend(leases.restore(&in_set.collect::<Vec<IpAddr>>(), &holder)?);
    }
    if conf.port_mappings.is_empty() || addresses.is_empty() {
        return Ok(());
    }
    let ports = HostPorts::open(&conf.data_dir(), &conf.name)?;
    if ports.has(&holder) {
        return Ok(());
    }
    ports.map(&holder, &Mapped { addresses, ports: conf.port_mappings.clone() }, &conf.subnets())
}
