//! Carries out a plan, one operation after the other, and takes back what it made when one fails.
//!
//! Shared things (bridge, gateway address, forwarding, masquerade) stay: other containers may use them by then.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;

use skiff_host::netlink::ignore;
use skiff_host::netns::within;
use skiff_host::rtnetlink::{Address, Netlink, PairEnd};

use crate::conf::{BridgeConf, DEFAULT_VLAN, Vlans};
use crate::error::{CniError, kernel};
use crate::masquerade::Masquerade;
use crate::plan::{Attachment, Link, Links, Operation, Space};
use crate::{bandwidth, names, netns, source_check};

/// Both namespaces of one ADD or CHECK.
pub struct World {
    pub host: Netlink,
    pub container: Netlink,
    netns: File,
}

/// A kernel may lack VLANs of bridges; its own words for that say nothing.
fn vlan_failure(what: &'static str, object: &str, error: io::Error) -> CniError {
    if error.raw_os_error() != Some(libc::EOPNOTSUPP) {
        let operation =
            if what == "filter" { "filter VLANs of bridge" } else { "set VLANs of port" };
        return kernel(operation, object)(error);
    }
    CniError::Conflict(format!(
        "VLANs of {object}: this kernel has no bridge VLAN filtering (CONFIG_BRIDGE_VLAN_FILTERING); remove vlan and vlanTrunk"
    ))
}

impl World {
    pub fn open(netns_path: &Path) -> Result<World, CniError> {
        let netns = netns::open(netns_path)?;
        let name = netns_path.display().to_string();
        let container = within(&netns, Netlink::open).map_err(|error| {
            if error.raw_os_error() == Some(libc::EINVAL) {
                let fault = format!("CNI_NETNS {name} is not a network namespace");
                return CniError::BadEnvironment(vec![fault]);
            }
            kernel("enter the namespace", &name)(error)
        })?;
        let host = Netlink::open().map_err(kernel("open", "a netlink socket"))?;
        Ok(World { host, container, netns })
    }

    /// What is there before anything is touched.
    pub fn observe(&mut self, conf: &BridgeConf, who: &Attachment) -> Result<Links, CniError> {
        let host_veth = names::host_veth(&conf.name, &who.container, &who.ifname);
        let vlan_gateway = match conf.vlans.id {
            Some(vlan) => self.find(Space::Host, &names::vlan_gateway(&conf.bridge, vlan))?,
            None => None,
        };
        let on = |path: &str| std::fs::read_to_string(path).is_ok_and(|value| value.trim() == "1");
        Ok(Links {
            bridge: self.find(Space::Host, &conf.bridge)?,
            vlan_gateway,
            host_veth: self.find(Space::Host, &host_veth)?,
            container: self.find(Space::Container, &who.ifname)?,
            loopback_up: self.find(Space::Container, "lo")?.is_some_and(|lo| lo.up),
            ipv4_forwarding: on("/proc/sys/net/ipv4/ip_forward"),
            ipv6_forwarding: on("/proc/sys/net/ipv6/conf/all/forwarding"),
        })
    }

    /// The link of this name, if there is one.
    pub fn find(&mut self, space: Space, name: &str) -> Result<Option<Link>, CniError> {
        self.socket(space).link(name).map_err(kernel("look up link", name))
    }

    fn index(&mut self, space: Space, name: &str) -> Result<u32, CniError> {
        match self.find(space, name)? {
            Some(link) => Ok(link.index),
            None => Err(kernel("find link", name)(io::Error::from_raw_os_error(libc::ENODEV))),
        }
    }

    fn socket(&mut self, space: Space) -> &mut Netlink {
        match space {
            Space::Host => &mut self.host,
            Space::Container => &mut self.container,
        }
    }

    /// Runs the whole plan. After a failure the pair made by it is deleted again.
    pub fn execute(&mut self, operations: &[Operation], masq_lock: &Path) -> Result<(), CniError> {
        let mut made = None;
        for operation in operations {
            if let Err(error) = self.run(operation, masq_lock) {
                let undone = made.map_or(Ok(false), |pair| delete_pair(&mut self.host, pair));
                let mut errors = vec![error];
                errors.extend(
                    undone.map_err(kernel("undo: delete link", made.unwrap_or_default())).err(),
                );
                if operations.iter().any(|step| matches!(step, Operation::CheckSource { .. })) {
                    errors.extend(made.and_then(|pair| source_check::remove(pair).err()));
                }
                return CniError::gather(errors);
            }
            if let Operation::CreatePair { host, .. } = operation {
                made = Some(host.as_str());
            }
        }
        Ok(())
    }

    fn run(&mut self, operation: &Operation, masq_lock: &Path) -> Result<(), CniError> {
        match operation {
            Operation::CreateBridge { name, mac, mtu } => {
                let created = self.host.create_bridge(name, *mac, *mtu, name == names::POD_BRIDGE);
                created.map_err(kernel("create bridge", name))
            }
            Operation::SetVlanFiltering { bridge } => self.set_vlan_filtering(bridge),
            Operation::SetPromiscuous { link } => {
                let index = self.index(Space::Host, link)?;
                self.host.set_promiscuous(index).map_err(kernel("set promiscuous mode of", link))
            }
            Operation::SetSysctl { space, key, value } => self.set_sysctl(*space, key, value),
            Operation::DeleteHostLink { name } => {
                self.host.delete_link(name).map(|_| ()).map_err(kernel("delete link", name))
            }
            Operation::RemoveAddress { link, address } => {
                let index = self.index(Space::Host, link)?;
                let object = format!("{address} from {link}");
                self.host.remove_address(index, *address).map_err(kernel("remove address", &object))
            }
            Operation::AddAddress { space, link, address } => {
                let index = self.index(*space, link)?;
                let object = format!("{address} to {link}");
                self.socket(*space)
                    .add_address(Address::new(index, *address))
                    .map_err(kernel("add address", &object))
            }
            Operation::SetUp { space, link } => {
                let index = self.index(*space, link)?;
                self.socket(*space).set_up(index).map_err(kernel("bring up link", link))
            }
            Operation::CreatePair { host, host_mac, ifname, mac, mtu } => {
                let ends = (
                    PairEnd { name: host, mac: Some(*host_mac) },
                    PairEnd { name: ifname, mac: Some(*mac) },
                );
                let netns = self.netns.as_raw_fd();
                let object = format!("{host} with {ifname}");
                self.host
                    .create_pair(ends.0, ends.1, Some(netns), *mtu)
                    .map_err(kernel("create veth pair", &object))
            }
            Operation::CreateHostPair { host, host_mac, other, mac, mtu } => {
                let ends = (
                    PairEnd { name: host, mac: Some(*host_mac) },
                    PairEnd { name: other, mac: Some(*mac) },
                );
                let object = format!("{host} with {other}");
                ignore(&[libc::EEXIST], self.host.create_pair(ends.0, ends.1, None, *mtu))
                    .map_err(kernel("create veth pair", &object))
            }
            Operation::CheckSource { link, mac } => source_check::write(link, *mac),
            Operation::AttachPort { link, alias, bridge, hairpin, isolated } => {
                self.attach_port(link, alias, bridge, *hairpin, *isolated)
            }
            Operation::SetPortVlans { link, vlans } => self.set_port_vlans(link, vlans),
            Operation::AddRoute { link, route } => {
                let index = self.index(Space::Container, link)?;
                let object = format!("{} through {link}", route.dst);
                self.container.add_route(index, route).map_err(kernel("add route", &object))
            }
            Operation::RedirectToIfb { link, ifb, alias } => {
                bandwidth::redirect(&mut self.host, link, ifb, alias)
            }
            Operation::LimitRate { link, limit, mtu } => {
                bandwidth::limit(&mut self.host, link, *limit, *mtu)
            }
            Operation::EnsureMasquerade(masquerade) => ensure_masquerade(masquerade, masq_lock),
        }
    }

    fn attach_port(
        &mut self,
        link: &str,
        alias: &str,
        bridge: &str,
        hairpin: bool,
        isolated: bool,
    ) -> Result<(), CniError> {
        let port = self.index(Space::Host, link)?;
        let controller = self.index(Space::Host, bridge)?;
        let object = format!("{link} to {bridge}");
        self.host.attach_port(port, alias, controller).map_err(kernel("attach port", &object))?;
        if isolated {
            self.host.set_isolated(port).map_err(kernel("isolate port", link))?;
        }
        // Last, because the node takes a port with hairpin mode as complete.
        if hairpin {
            self.host.set_hairpin(port).map_err(kernel("set hairpin mode of", link))?;
        }
        Ok(())
    }

    fn set_vlan_filtering(&mut self, bridge: &str) -> Result<(), CniError> {
        let index = self.index(Space::Host, bridge)?;
        self.host.set_vlan_filtering(index).map_err(|error| vlan_failure("filter", bridge, error))
    }

    /// The port leaves the VLANs it is in, and gets its own.
    fn set_port_vlans(&mut self, link: &str, vlans: &Vlans) -> Result<(), CniError> {
        let port = self.index(Space::Host, link)?;
        let failed = |error| vlan_failure("set", link, error);
        if !vlans.keep_default {
            self.host.remove_port_vlan(port, DEFAULT_VLAN).map_err(failed)?;
        }
        self.host.add_port_vlan(port, vlans.native(), true).map_err(failed)?;
        for vlan in vlans.trunk.iter().filter(|vlan| **vlan != vlans.native()) {
            self.host.add_port_vlan(port, *vlan, false).map_err(failed)?;
        }
        Ok(())
    }

    /// `/proc/sys/net` shows the namespace of the thread that opens it. A key the kernel lacks is no fault: there is
    /// nothing to set then (a kernel without IPv6 has no `net/ipv6`).
    fn set_sysctl(&self, space: Space, key: &str, value: &str) -> Result<(), CniError> {
        let path = Path::new("/proc/sys").join(key);
        let write = || ignore(&[libc::ENOENT], std::fs::write(&path, value));
        let done = match space {
            Space::Host => write(),
            Space::Container => within(&self.netns, write),
        };
        done.map_err(|source| CniError::Io { operation: "set", path, source })
    }
}

/// Deletes a container's veth pair and its `ifb` link. Returns false if there was no pair.
pub fn delete_pair(netlink: &mut Netlink, host_veth: &str) -> io::Result<bool> {
    let found = netlink.delete_link(host_veth)?;
    netlink.delete_link(&names::ifb(host_veth)).map(|_| found)
}

/// Looks first without a lock; whoever finds the rules missing takes the lock, looks again and writes them.
pub fn ensure_masquerade(masquerade: &Masquerade, lock: &Path) -> Result<(), CniError> {
    if masquerade.is_present() {
        return Ok(());
    }
    let failed = |source| CniError::Io { operation: "lock", path: lock.to_owned(), source };
    if let Some(folder) = lock.parent() {
        std::fs::create_dir_all(folder).map_err(failed)?;
    }
    let file =
        File::options().create(true).truncate(false).write(true).open(lock).map_err(failed)?;
    let _held = nix::fcntl::Flock::lock(file, nix::fcntl::FlockArg::LockExclusive)
        .map_err(|(_, errno)| failed(io::Error::from(errno)))?;
    if masquerade.is_present() {
        return Ok(());
    }
    masquerade.write()
}
