//! The iptables mode: one text a transaction, rendered whole and written by difference.
//!
//! `render` turns the table into chains (pure), `parts` tells which of them a change of endpoints concerns (pure),
//! `transaction` turns two states of chains into the text for `iptables-restore --noflush` (pure), `exec` runs the
//! programs, `tracer` walks the rules for tests and for people.

pub mod announce;
pub mod exec;
pub mod parts;
pub mod render;
pub mod tracer;
pub mod transaction;

use std::collections::HashMap;
use std::time::Duration;

use crate::backend::{Backend, LeftOut, Wanted, Written};
use crate::error::ProxyError;
use crate::model::counters::Traffic;
use crate::model::mode::Mode;
use crate::model::settings::{Family, Settings};
use crate::model::table::Table;
use parts::Parts;
use render::{Outcome, service_chain};
use transaction::State;

const LEGACY_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Writes through the iptables programs.
pub struct Iptables {
    families: Vec<OfFamily>,
    is_announced: bool,
}

struct OfFamily {
    settings: Settings,
    /// None: to be written whole.
    written: Option<InKernel>,
}

/// The rules as they were written last.
struct InKernel {
    state: State,
    parts: Parts,
    left_out: LeftOut,
}

impl Iptables {
    pub fn new(settings: Vec<Settings>) -> Result<Iptables, ProxyError> {
        let is_announced = exec::is_nft_variant()?;
        let families = settings.into_iter().map(|settings| OfFamily { settings, written: None });
        Ok(Iptables { families: families.collect(), is_announced })
    }
}

impl Backend for Iptables {
    fn mode(&self) -> Mode {
        Mode::Iptables
    }

    fn write(&mut self, wanted: &Wanted) -> Result<Written, ProxyError> {
        let mut written = Written::default();
        for family in &mut self.families {
            written.changed |= family.bring_in(wanted)?;
            let left_out = family.written.iter().map(|there| there.left_out.clone());
            left_out.for_each(|left_out| written.left_out.extend(left_out));
        }
        Ok(written)
    }

    fn verify(&mut self) -> Result<bool, ProxyError> {
        let mut intact = true;
        for family in &mut self.families {
            let Some(written) = &family.written else { continue };
            if !exec::observe(family.settings.family)?.holds(&written.state) {
                family.written = None;
                intact = false;
            }
        }
        Ok(intact)
    }

    /// The rules see the first packet of a connection alone.
    fn traffic(&mut self, table: &Table) -> Result<Traffic, ProxyError> {
        let mut owners = HashMap::new();
        for port in table.ports() {
            let owner = (port.key.clone(), port.port.name.clone());
            let chains = ["SVC", "SVL"].map(|kind| service_chain(kind, &port));
            owners.extend(chains.map(|chain| (chain, owner.clone())));
        }
        let mut traffic = Traffic::new();
        for family in &self.families {
            let saved = exec::save(family.settings.family)?;
            for (packets, chain, rule) in saved.lines().filter_map(exec::saved_rule) {
                if let Some(owner) = owners.get(chain)
                    && let Some((_, endpoint)) = rule.split_once("--to-destination ")
                    && let Ok(endpoint) = endpoint.trim().parse()
                {
                    traffic.entry((owner.clone(), endpoint)).or_default().connections += packets;
                }
            }
        }
        Ok(traffic)
    }

    fn start_over(&mut self) {
        self.families.iter_mut().for_each(|family| family.written = None);
    }

    fn is_announced(&self) -> bool {
        self.is_announced
    }

    /// The legacy variant has tables of its own, of which the kernel announces nothing.
    fn look_again(&self) -> Option<Duration> {
        (!self.is_announced).then_some(LEGACY_CHECK_INTERVAL)
    }
}

impl OfFamily {
    fn bring_in(&mut self, wanted: &Wanted) -> Result<bool, ProxyError> {
        let has_moved = self.settings.node_has(wanted.node_addresses);
        let (settings, family) = (&self.settings, self.settings.family);
        // Until it has worked nobody knows what is there.
        let mut before = self.written.take();
        let (text, written) = if !has_moved
            && let Some(there) = &mut before
            && let Some(chains) = there.parts.changed(wanted.table, settings, wanted.changed)
        {
            (transaction::patch(&mut there.state, &chains), before)
        } else {
            let (Outcome { rendered, left_out }, parts) = Parts::render(wanted.table, settings);
            let text = match &before {
                Some(there) => transaction::delta(&there.state, &rendered),
                None => Some(transaction::full(&exec::observe(family)?, &rendered)),
            };
            (text, Some(InKernel { state: State::of(&rendered), parts, left_out }))
        };
        if let Some(text) = &text {
            exec::restore(family, text)?;
            tracing::debug!(?family, bytes = text.len(), "rules written");
        }
        self.written = written;
        Ok(text.is_some())
    }
}

/// Removes every chain and rule of this mode. Says whether there were any.
pub fn clean_up() -> Result<bool, ProxyError> {
    let mut removed = false;
    if !exec::may_have_chains() {
        return Ok(false);
    }
    for family in [Family::Ipv4, Family::Ipv6] {
        let observed = match exec::observe(family) {
            Ok(observed) => observed,
            // A host without IPv6, or without iptables at all, has no rules of ours there.
            Err(ProxyError::CannotRun { .. }) => continue,
            Err(_) if family == Family::Ipv6 => continue,
            Err(error) => return Err(error),
        };
        if let Some(text) = transaction::removal(&observed) {
            exec::restore(family, &text)?;
            removed = true;
        }
    }
    Ok(removed)
}
