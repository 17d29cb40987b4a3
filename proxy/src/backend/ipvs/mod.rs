//! The IPVS mode: the kernel's load balancer, where it has one.
//!
//! Each address and port of a service is a virtual server, its endpoints are real servers. Addresses of services are on the
//! link `skiff-ipvs0`, so that their packets come to where IPVS looks. What IPVS does not do, the rules of the nftables
//! mode do in front of it, from the same maps (`Balancing::Ipvs`): masquerade, source ranges, refusing and dropping.
//!
//! An endpoint that goes takes no new connections and is removed with its last one. Others' virtual servers are neither
//! changed nor removed. Who asks from inside the cluster for an external address under the policy Local gets this node's
//! endpoints, as long as there is one; node ports are not on 127.0.0.1.

mod exec;
pub mod plan;
pub mod wire;

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use skiff_proto::ObjectKey;

use crate::backend::nftables::Nftables;
use crate::backend::nftables::ruleset::Balancing;
use crate::backend::{Backend, LeftOut, Wanted, Written};
use crate::error::ProxyError;
use crate::kernel::addresses::{self, ServiceAddresses};
use crate::model::Protocol;
use crate::model::counters::{Owners, Traffic};
use crate::model::mode::{Mode, Scheduler};
use crate::model::settings::Settings;
use crate::model::table::Table;
use plan::{Action, At, Plan, Servers, actions, after, draining, servers_of};

const LINK: &str = "skiff-ipvs0";
/// How often it is looked whether the last connection of an endpoint has ended, while there is one that goes.
const DRAIN_INTERVAL: Duration = Duration::from_secs(15);
/// How often others' changes are looked for: IPVS announces nothing.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Writes to IPVS, and the rules in front of it.
pub struct Ipvs {
    rules: Nftables,
    settings: Vec<Settings>,
    scheduler: Scheduler,
    plan: Plan,
    /// None: the kernel has to be asked, and all Services planned.
    there: Option<InKernel>,
}

struct InKernel {
    servers: Servers,
    /// Those on the link.
    addresses: BTreeSet<IpAddr>,
}

impl Ipvs {
    pub fn new(settings: Vec<Settings>, scheduler: Scheduler) -> Result<Ipvs, ProxyError> {
        exec::Ipvs::open()?;
        let rules = Nftables::new(settings.clone(), Balancing::Ipvs)?;
        Ok(Ipvs { rules, settings, scheduler, plan: Plan::default(), there: None })
    }

    /// Plans these Services anew. Returns the places whose virtual servers may differ now.
    fn replan<'a>(
        &mut self,
        table: &Table,
        services: impl Iterator<Item = &'a ObjectKey>,
        left_out: &LeftOut,
    ) -> BTreeSet<At> {
        let mut touched = BTreeSet::new();
        for key in services {
            let is_served = !left_out.panicked.iter().any(|(other, _)| other == key);
            let families = self.settings.iter().filter(|_| is_served);
            let servers = families.flat_map(|of| servers_of(table, key, of, self.scheduler));
            touched.extend(self.plan.set(table.name(key), servers.collect()));
        }
        touched
    }

    /// Makes IPVS as planned at these places. Says whether anything differed.
    fn balance(&self, there: &mut Servers, places: &BTreeSet<At>) -> Result<bool, ProxyError> {
        let mut ipvs = exec::Ipvs::open()?;
        let before: Servers = places.iter().filter_map(|at| there.remove_entry(at)).collect();
        let wanted = self.plan.servers(places);
        let actions = actions(&before, &wanted);
        for action in &actions {
            ipvs.take(action)?;
        }
        there.extend(after(&before, &wanted));
        for action in &actions {
            if let Action::DrainEndpoint(at, endpoint) = action
                && ipvs.let_go(*at, *endpoint)?
                && let Some(server) = there.get_mut(at)
            {
                server.endpoints.remove(endpoint);
            }
        }
        Ok(!actions.is_empty())
    }
}

impl Backend for Ipvs {
    fn mode(&self) -> Mode {
        Mode::Ipvs
    }

    fn write(&mut self, wanted: &Wanted) -> Result<Written, ProxyError> {
        // Until it has worked nobody knows what is there.
        let mut known = self.there.take();
        let mut link = ServiceAddresses::of_own_link(LINK)?;
        let mut written = self.rules.write(wanted)?;
        for settings in &mut self.settings {
            // An address that the node gained or lost may change what any Service has.
            if settings.node_has(wanted.node_addresses) {
                known = None;
            }
        }
        let (table, mut addresses) = (wanted.table, BTreeSet::new());
        let (mut there, places) = match known {
            Some(there) => (there, self.replan(table, wanted.changed.iter(), &written.left_out)),
            None => {
                let servers = exec::Ipvs::open()?.list()?;
                addresses = link.list()?;
                self.plan = Plan::default();
                let mut places = self.replan(table, table.services(), &written.left_out);
                places.extend(servers.keys());
                (InKernel { servers, addresses: addresses.clone() }, places)
            }
        };
        written.changed |= self.balance(&mut there.servers, &places)?;
        addresses.extend(places.iter().map(|(_, at)| at.ip()));
        for address in addresses {
            let is_wanted = self.plan.uses(address) && !wanted.node_addresses.contains(&address);
            if is_wanted && there.addresses.insert(address) {
                link.add(address)?;
            } else if !is_wanted && there.addresses.remove(&address) {
                link.remove(address)?;
            }
        }
        self.there = Some(there);
        Ok(written)
    }

    fn verify(&mut self) -> Result<bool, ProxyError> {
        let intact = self.rules.verify()?;
        let Some(known) = self.there.take() else { return Ok(intact) };
        let mut ipvs = exec::Ipvs::open()?;
        for (at, endpoint) in draining(&known.servers) {
            ipvs.let_go(at, endpoint)?;
        }
        let addresses = ServiceAddresses::of_own_link(LINK)?.list()?;
        let found = InKernel { servers: ipvs.list()?, addresses };
        let wanted = |servers: &Servers| {
            let mut servers = servers.clone();
            let all = servers.values_mut();
            all.for_each(|server| server.endpoints.retain(|_, weight| *weight > 0));
            servers
        };
        let same =
            wanted(&found.servers) == wanted(&known.servers) && found.addresses == known.addresses;
        if same {
            self.there = Some(found);
        }
        Ok(intact && same)
    }

    fn traffic(&mut self, table: &Table) -> Result<Traffic, ProxyError> {
        let (owners, mut traffic) = (Owners::new(table), Traffic::new());
        let mut ipvs = exec::Ipvs::open()?;
        for at in self.there.iter().flat_map(|there| there.servers.keys()) {
            let Some(owner) = owners.at(at.0, at.1) else { continue };
            for found in ipvs.destinations(*at)? {
                let counts = traffic.entry((owner.clone(), found.endpoint)).or_default();
                counts.connections += found.served;
                counts.add_traffic(found.packets, found.bytes);
            }
        }
        Ok(traffic)
    }

    fn start_over(&mut self) {
        self.rules.start_over();
        self.there = None;
    }

    fn look_again(&self) -> Option<Duration> {
        let drains = self.there.as_ref().is_some_and(|there| !draining(&there.servers).is_empty());
        Some(if drains { DRAIN_INTERVAL } else { CHECK_INTERVAL })
    }
}

/// Whether the node has services of this mode.
pub fn is_there() -> bool {
    addresses::has_link(LINK)
}

/// The endpoints of a virtual server that take connections; there may be no such server.
pub fn endpoints(protocol: Protocol, at: SocketAddr) -> Result<Vec<wire::Destination>, ProxyError> {
    let mut found = exec::Ipvs::open()?.destinations((protocol, at))?;
    found.retain(|endpoint| endpoint.weight > 0);
    Ok(found)
}

/// Removes our virtual servers and the link. Says whether there was any. The rules are the nftables mode's to remove.
pub fn clean_up() -> Result<bool, ProxyError> {
    if !addresses::has_link(LINK) {
        return Ok(false);
    }
    if let Ok(mut ipvs) = exec::Ipvs::open() {
        for at in ipvs.list()?.into_keys() {
            ipvs.take(&Action::RemoveServer(at))?;
        }
    }
    addresses::remove_link(LINK)?;
    Ok(true)
}
