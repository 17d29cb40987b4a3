//! What each Service had in the rules when it was rendered last. Where its endpoints alone have changed since, its own
//! chains are rendered, and none of the thousands of others. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;

use skiff_kit::cidr::Cidr;
use skiff_proto::ObjectKey;

use crate::backend::iptables::render::{
    EXTERNAL, HAIRPIN, NODEPORTS, Outcome, REJECT, Rendered, Rules, SERVICES, hairpin_rules,
    render_each, rules_of,
};
use crate::model::settings::Settings;
use crate::model::table::Table;

/// Chains in which every Service has its rules.
const SHARED: [&str; 4] = [SERVICES, EXTERNAL, NODEPORTS, REJECT];

#[derive(Debug, Default)]
pub struct Parts {
    services: BTreeMap<ObjectKey, Part>,
    /// Endpoints that may reach themselves, with how many Services have them.
    hairpin: BTreeMap<IpAddr, usize>,
    service_cidrs: Vec<Cidr>,
}

#[derive(Debug, Default)]
struct Part {
    /// Of everything but the rules in its own chains.
    digest: u64,
    hairpin: Box<[IpAddr]>,
}

impl Parts {
    /// Renders the whole table, and remembers what each Service has in it.
    pub fn render(table: &Table, settings: &Settings) -> (Outcome, Parts) {
        let mut parts = Parts { service_cidrs: table.service_cidrs.clone(), ..Parts::default() };
        (render_each(table, settings, |key, rules| parts.note(key, rules)), parts)
    }

    fn note(&mut self, key: &ObjectKey, rules: &Rules) {
        let hairpin = rules.hairpin.iter().copied().collect();
        let part = Part { digest: digest(rules), hairpin };
        part.hairpin.iter().for_each(|address| *self.hairpin.entry(*address).or_default() += 1);
        let before = self.services.insert(key.clone(), part).unwrap_or_default();
        for address in before.hairpin {
            if let Some(users) = self.hairpin.get_mut(&address) {
                *users -= 1;
                if *users == 0 {
                    self.hairpin.remove(&address);
                }
            }
        }
    }

    pub fn hairpin(&self) -> impl Iterator<Item = &IpAddr> {
        self.hairpin.keys()
    }

    /// The chains that changes of endpoints concern. None: more than that has changed, and all is to be rendered.
    pub fn changed(
        &mut self,
        table: &Table,
        settings: &Settings,
        changed: &BTreeSet<ObjectKey>,
    ) -> Option<Rendered> {
        if self.service_cidrs != table.service_cidrs {
            return None;
        }
        let mut rendered = Rendered::default();
        for key in changed {
            let rules = rules_of(table, settings, key).ok()?;
            let before = self.services.get(key).map(|part| part.digest);
            // A slice may belong to no Service.
            if before.unwrap_or_else(|| digest(&Rules::new(settings))) != digest(&rules) {
                return None;
            }
            self.note(key, &rules);
            let own = rules.rendered.nat.into_iter();
            rendered.nat.extend(own.filter(|(name, _)| !SHARED.contains(&name.as_str())));
        }
        rendered.nat.insert(HAIRPIN.to_owned(), hairpin_rules(self.hairpin()));
        Some(rendered)
    }
}

fn digest(rules: &Rules) -> u64 {
    let mut hasher = DefaultHasher::new();
    for chains in [&rules.rendered.nat, &rules.rendered.filter] {
        for (name, rules) in chains {
            name.hash(&mut hasher);
            if SHARED.contains(&name.as_str()) {
                rules.hash(&mut hasher);
            }
        }
    }
    rules.refused.hash(&mut hasher);
    hasher.finish()
}
