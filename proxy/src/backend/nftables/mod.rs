//! The nftables mode: rules that never change, and maps in which a service is a few elements.
//!
//! ```text
//! ruleset   the rules as text (pure), brought in by nft once
//! render    a Service -> its elements (pure)
//! plan      changed Services -> changed elements (pure); packed: how it keeps them
//! wire      elements as bytes (pure)
//! exec      nft, and netlink for the elements
//! tracer    walks both for tests and for people
//! ```
//!
//! An endpoint that moves is one element removed and one added, in one transaction over netlink, whatever the number of
//! services; no program runs for it. All of it is in the table `skiff-proxy` of the family, where nothing else is; tables
//! of others are neither read nor written. What a restart finds there is compared, and only what differs is written.

pub mod chain_table;
pub mod element;
pub mod exec;
mod packed;
pub mod plan;
pub mod render;
pub mod ruleset;
pub mod service_cidrs;
pub mod tracer;
pub mod wire;

use std::collections::BTreeSet;

use skiff_host::nftables::Fingerprint;
use skiff_proto::ObjectKey;

use crate::backend::{Backend, Wanted, Written};
use crate::error::ProxyError;
use crate::kernel::monitor::Announcement;
use crate::model::counters::{Owners, Traffic};
use crate::model::mode::Mode;
use crate::model::settings::{Family, Settings};
use crate::model::table::Table;
use chain_table::ChainTable;
use exec::{Observed, Session};
use plan::{Change, Plan, may_lose_clients, remembered_seconds};
use ruleset::{Balancing, Chain, Ruleset, TABLE, TRAFFIC, remembering, script};

/// Writes through nft and netlink.
pub struct Nftables {
    families: Vec<OfFamily>,
    service_cidrs: ChainTable,
}

struct OfFamily {
    ruleset: Ruleset,
    plan: Plan,
    /// The plan has every Service.
    is_complete: bool,
    written: Option<InKernel>,
    /// Another program has changed the rules, whatever the table's comment says.
    is_altered: bool,
    session: Session,
}

/// What is there besides the elements of the plan.
struct InKernel {
    /// For how long clients can be remembered: each takes a chain.
    seconds: BTreeSet<u32>,
    fingerprint: Fingerprint,
}

/// Says what speaks against this mode on this host, if anything does.
pub fn suits(settings: &[Settings]) -> Result<(), String> {
    for of_family in settings {
        let family = of_family.family;
        if exec::forward_drops(family) {
            // Another program's verdict; only a rule in its own table can except the pods from it.
            let program = if family == Family::Ipv4 { "iptables" } else { "ip6tables" };
            return Err(format!(
                "the {program} FORWARD chain has the policy DROP, which Docker and ufw set"
            ));
        }
        let ruleset = Ruleset::new(of_family, Balancing::Rules);
        exec::check(&ruleset.to_string()).map_err(|error| error.to_string())?;
    }
    Ok(())
}

impl Nftables {
    pub fn new(settings: Vec<Settings>, balancing: Balancing) -> Result<Nftables, ProxyError> {
        let mut families = Vec::new();
        for settings in settings {
            let ruleset = Ruleset::new(&settings, balancing);
            let plan = Plan::new(settings, balancing);
            families.push(OfFamily {
                ruleset,
                plan,
                is_complete: false,
                written: None,
                is_altered: false,
                session: Session::default(),
            });
        }
        Ok(Nftables { families, service_cidrs: ChainTable::new(service_cidrs::TABLE) })
    }
}

impl Backend for Nftables {
    fn mode(&self) -> Mode {
        Mode::Nftables
    }

    fn write(&mut self, wanted: &Wanted) -> Result<Written, ProxyError> {
        let cidrs = &wanted.table.service_cidrs;
        let changed = self.service_cidrs.write(|family| service_cidrs::chain(family, cidrs))?;
        let mut written = Written { changed, ..Written::default() };
        for family in &mut self.families {
            let changes = family.update(wanted);
            written.changed |= family.bring_in(&changes)?;
            written.left_out.extend(family.plan.left_out());
        }
        Ok(written)
    }

    fn verify(&mut self) -> Result<bool, ProxyError> {
        let mut intact = self.service_cidrs.verify()?;
        for family in &mut self.families {
            let Some(written) = &family.written else { continue };
            family.is_altered =
                exec::fingerprint(family.plan.settings.family, TABLE)? != written.fingerprint;
            if family.is_altered || !family.is_intact()? {
                family.written = None;
                intact = false;
            }
        }
        Ok(intact)
    }

    /// A connection of a client that session affinity remembers is not counted again; its packets are.
    fn traffic(&mut self, table: &Table) -> Result<Traffic, ProxyError> {
        let (owners, mut traffic) = (Owners::new(table), Traffic::new());
        for family in self.families.iter().map(|family| family.plan.settings.family) {
            for map in ["endpoint-ips", "endpoint-ports"] {
                exec::counted(family, TABLE, map, |raw, counter| {
                    if let Some((front, endpoint)) = raw.slot()
                        && let Some(owner) = owners.of(&front)
                    {
                        let counts = traffic.entry((owner.clone(), endpoint)).or_default();
                        counts.connections += counter.unwrap_or_default().packets;
                    }
                })?;
            }
            // Of endpoints that are gone nothing is told any more.
            exec::counted(family, TABLE, TRAFFIC, |raw, counter| {
                if let Some((protocol, asked, endpoint)) = wire::read_traffic(&raw)
                    && let Some(owner) = owners.at(protocol, asked)
                    && let Some(counts) = traffic.get_mut(&(owner.clone(), endpoint))
                {
                    let counter = counter.unwrap_or_default();
                    counts.add_traffic(counter.packets, counter.bytes);
                }
            })?;
        }
        Ok(traffic)
    }

    fn start_over(&mut self) {
        for family in &mut self.families {
            family.plan = Plan::new(family.plan.settings.clone(), family.plan.balancing);
            family.is_complete = false;
            family.written = None;
        }
    }
}

/// Whether an announcement is about our table or anything in it.
pub(super) fn concerns(announced: &Announcement) -> bool {
    exec::is_about(announced, TABLE) || service_cidrs::concerns(announced)
}

impl OfFamily {
    fn update(&mut self, wanted: &Wanted) -> Vec<Change> {
        // An address that the node gained or lost may change what any Service may have.
        let moved = self.plan.settings.node_has(wanted.node_addresses);
        if self.is_complete && !moved {
            return self.plan.update(wanted.table, wanted.changed);
        }
        let all: BTreeSet<ObjectKey> =
            wanted.table.services().chain(wanted.changed).cloned().collect();
        self.is_complete = true;
        if self.written.is_none() {
            self.plan.renew(wanted.table, &all);
            return Vec::new();
        }
        self.plan.update(wanted.table, &all)
    }

    /// Writes the changes; or, when it is not known what is there, what differs.
    fn bring_in(&mut self, changes: &[Change]) -> Result<bool, ProxyError> {
        let family = self.plan.settings.family;
        // Until it has worked nobody knows what is there.
        let Some(mut there) = self.written.take() else { return self.bring_in_whole() };
        let wanted = remembered_seconds(changes.iter().filter_map(|change| change.after));
        for seconds in &wanted - &there.seconds {
            exec::load(&script(family, &remembering(family, seconds)))?;
            there.seconds.insert(seconds);
            there.fingerprint = exec::fingerprint(family, TABLE)?;
        }
        self.session.write(family, exec::operations(changes))?;
        if may_lose_clients(changes, &self.plan) {
            self.forget_clients()?;
        }
        self.written = Some(there);
        Ok(!changes.is_empty())
    }

    fn bring_in_whole(&mut self) -> Result<bool, ProxyError> {
        let family = self.plan.settings.family;
        let mut observed = exec::observe(family, TABLE)?;
        let mut changed = false;
        // Another release's table, or one from saved rules, is serving traffic, which an empty one would reject.
        if !observed.comment.is_empty()
            && (self.is_altered || observed.comment != self.ruleset.digest())
        {
            match self.filled_script().map(|script| exec::load(&script)) {
                Some(Ok(())) => self.is_altered = false,
                Some(Err(error)) => {
                    tracing::warn!(%error, "cannot replace the Service rules in one transaction");
                }
                None => {}
            }
            (observed, changed) = (exec::observe(family, TABLE)?, true);
        }
        let rules_are_there = !self.is_altered && self.ruleset.is_in(&observed);
        if !rules_are_there {
            exec::load(&self.ruleset.to_string())?;
            self.is_altered = false;
            changed = true;
        }
        let seconds = remembered_seconds(self.plan.elements().map(|(_, value)| value));
        for chain in seconds.iter().map(|seconds| remembering(family, *seconds)) {
            if !rules_are_there || !is_whole(&chain, &observed) {
                exec::load(&script(family, &chain))?;
                changed = true;
            }
        }
        let elements = match rules_are_there {
            true => {
                let differs = exec::difference(family, || self.plan.elements())?;
                self.session.write(family, differs)?
            }
            false => exec::fill(family, || self.plan.elements())?,
        };
        changed |= elements > 0;
        tracing::debug!(?family, elements, rules = !rules_are_there, "written");
        self.forget_clients()?;
        self.written = Some(InKernel { seconds, fingerprint: exec::fingerprint(family, TABLE)? });
        Ok(changed)
    }

    /// A script for the table with its elements, unless they are too many for the nft program.
    fn filled_script(&self) -> Option<String> {
        const MAX_ELEMENTS: usize = 20_000;
        if self.plan.elements().nth(MAX_ELEMENTS).is_some() {
            return None;
        }
        let (family, mut text) = (self.plan.settings.family, self.ruleset.to_string());
        for seconds in remembered_seconds(self.plan.elements().map(|(_, value)| value)) {
            text += &script(family, &remembering(family, seconds));
        }
        for (key, value) in self.plan.elements() {
            text +=
                &format!("add element {} {TABLE} {} {{ {key}{value} }}\n", family.nft(), key.map());
        }
        Some(text)
    }

    fn forget_clients(&self) -> Result<(), ProxyError> {
        let plan = &self.plan;
        if plan.settings.family == Family::Ipv6 {
            return Ok(());
        }
        exec::forget_clients(plan.settings.family, |client| {
            plan.remembers(client.asked, client.protocol, client.port, client.target)
        })
    }

    fn is_intact(&self) -> Result<bool, ProxyError> {
        let family = self.plan.settings.family;
        let observed = exec::observe(family, TABLE)?;
        let seconds = self.written.iter().flat_map(|there| &there.seconds);
        let mut remembering = seconds.map(|seconds| remembering(family, *seconds));
        Ok(self.ruleset.is_in(&observed)
            && remembering.all(|chain| is_whole(&chain, &observed))
            && exec::difference(family, || self.plan.elements())?.is_empty())
    }
}

impl Ruleset {
    /// Whether these rules are there, judged by the table's comment and the number of rules.
    fn is_in(&self, observed: &Observed) -> bool {
        observed.comment == self.digest()
            && self.chains.iter().all(|chain| is_whole(chain, observed))
    }
}

fn is_whole(chain: &Chain, observed: &Observed) -> bool {
    observed.rules.get(&chain.name) == Some(&chain.rules.len())
}

/// Removes our tables. Says whether there was any.
pub fn clean_up() -> Result<bool, ProxyError> {
    Ok(exec::remove(Family::Ipv4, TABLE)? | exec::remove(Family::Ipv6, TABLE)?)
}
