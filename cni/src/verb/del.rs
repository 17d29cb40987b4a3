//! DEL: takes a container off the network. Repeatable, and content when nothing is left to do.
//!
//! Deleting the host end deletes the pair, so the container's namespace is not needed and may be gone. The
//! configuration may be or have become wrong: only its name and lease folder are read, and a fault elsewhere keeps
//! nothing from going.

use std::path::Path;

use skiff_host::rtnetlink::Netlink;

use crate::addr::Cidr;
use crate::conf::{BridgeConf, checks_sources, lease_data_dir};
use crate::error::{CniError, kernel};
use crate::exec::delete_pair;
use crate::hostport::HostPorts;
use crate::ipam::lease::{Holder, LeaseStore};
use crate::plan::LinkKind;
use crate::request::Request;
use crate::{names, netns, source_check};

pub fn del(request: &Request) -> Result<(), CniError> {
    let holder = Holder { container: request.container.clone(), ifname: request.ifname.clone() };
    // The link goes first: while it is up, its address must not go to another container.
    let veth = names::host_veth(&request.name, &holder.container, &holder.ifname);
    let mut errors = Vec::new();
    match delete_link(&veth) {
        Ok(true) => {}
        Ok(false) => delete_in_namespace(request),
        Err(error) => errors.push(error),
    }
    errors.extend(unmap_ports(request, &holder).err());
    if errors.is_empty() {
        errors.extend(release(request, &holder).err());
    }
    if checks_sources(&request.document) {
        errors.extend(source_check::remove(&veth).err());
    }
    CniError::gather(errors)
}

fn delete_link(name: &str) -> Result<bool, CniError> {
    let mut netlink = Netlink::open().map_err(kernel("open", "a netlink socket"))?;
    delete_pair(&mut netlink, name).map_err(kernel("delete link", name))
}

/// An interface that upstream's bridge made has a host end with another name: it goes by its own. A namespace that
/// is gone, or is none, has nothing to delete.
fn delete_in_namespace(request: &Request) {
    let Some(path) = request.netns.as_deref().filter(|path| Path::exists(path)) else { return };
    let Ok(namespace) = netns::open(path) else { return };
    let _ = skiff_host::netns::within(&namespace, || {
        let mut netlink = Netlink::open()?;
        let found = netlink.link(&request.ifname)?;
        if found.is_some_and(|link| link.kind == LinkKind::Veth) {
            netlink.delete_link(&request.ifname)?;
        }
        Ok(())
    });
}

fn unmap_ports(request: &Request, holder: &Holder) -> Result<(), CniError> {
    match HostPorts::open_existing(&lease_data_dir(&request.document), &request.name)? {
        // A configuration that no longer reads has no ranges: their masquerade comes back with the next ADD.
        Some(ports) => ports.unmap(holder, &subnets(request)),
        None => Ok(()),
    }
}

fn subnets(request: &Request) -> Vec<Cidr> {
    BridgeConf::read(&request.document, &[]).map(|conf| conf.subnets()).unwrap_or_default()
}

fn release(request: &Request, holder: &Holder) -> Result<(), CniError> {
    match LeaseStore::open_existing(&lease_data_dir(&request.document), &request.name)? {
        Some(store) => store.release(holder).map(|_| ()),
        None => Ok(()),
    }
}
