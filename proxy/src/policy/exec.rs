//! The kernel's side of policies: the whole table through the nft program, changes of elements through netlink. Blocking.

use std::collections::{BTreeMap, HashSet};

use skiff_host::nftables::Fingerprint;

use super::element::Element;
use super::plan::{Changes, Plan};
use super::rules::{Rules, TABLE};
use crate::backend::nftables::exec::{self, Batch, Session};
use crate::backend::nftables::wire::Raw;
use crate::error::ProxyError;
use crate::kernel::monitor::Announcement;
use crate::model::settings::Family;

/// Replaces all that is there.
pub fn load(plan: &Plan) -> Result<(), ProxyError> {
    exec::load(&plan.script())
}

/// Tests whether nft and the kernel accept the table, and changes nothing.
///
/// It does not replace the table, as `load` does. The kernel shows other programs a table that a
/// pending transaction has added and deleted.
pub fn check() -> Result<(), ProxyError> {
    exec::check(&Rules::new(Family::Ipv4, &Default::default()).definition())
}

/// Writes all changes, or none of them.
pub fn write(session: &mut Session, family: Family, changes: &Changes) -> Result<(), ProxyError> {
    let mut batch = Batch::new(TABLE);
    for (elements, adds) in [(&changes.removed, false), (&changes.added, true)] {
        for (set, raws) in by_set(elements) {
            batch.put(&set, &Vec::from_iter(raws), adds);
        }
    }
    session.send(family, &batch)
}

fn by_set<'a>(elements: impl IntoIterator<Item = &'a Element>) -> BTreeMap<String, HashSet<Raw>> {
    let mut sets: BTreeMap<String, HashSet<Raw>> = BTreeMap::new();
    for element in elements {
        sets.entry(element.set()).or_default().insert(element.raw());
    }
    sets
}

pub fn fingerprint(family: Family) -> Result<Fingerprint, ProxyError> {
    exec::fingerprint(family, TABLE)
}

/// Whether the kernel has what the plan says.
pub fn is_intact(plan: &Plan) -> Result<bool, ProxyError> {
    let family = plan.rules.family;
    let observed = exec::observe(family, TABLE)?;
    let whole = |chain: &crate::backend::nftables::ruleset::Chain| {
        observed.rules.get(&chain.name).copied().unwrap_or_default() == chain.rules.len()
    };
    if observed.comment != plan.rules.digest() || !plan.rules.chains.iter().all(whole) {
        return Ok(false);
    }
    let mut wanted = by_set(plan.elements());
    for set in plan.rules.set_names() {
        let found: HashSet<Raw> = exec::elements(family, TABLE, &set)?.into_iter().collect();
        if found != wanted.remove(&set).unwrap_or_default() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Whether an announcement is about our table or anything in it.
pub fn concerns(announced: &Announcement) -> bool {
    exec::is_about(announced, TABLE)
}

/// Removes the tables. Says whether there was any.
pub fn remove() -> Result<bool, ProxyError> {
    Ok(exec::remove(Family::Ipv4, TABLE)? | exec::remove(Family::Ipv6, TABLE)?)
}
