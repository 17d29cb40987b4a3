//! Lists the base chains of other programs that can drop a packet.
//!
//! For nftables it reads only verdicts, over netlink, so it needs no program and skips the elements of sets.
//!
//! Source: linux/netfilter/nf_tables.h, iptables-save(8).

use std::collections::BTreeSet;
use std::io;

use skiff_host::netfilter::Connection;
use skiff_host::netlink::{attribute, attributes};
use skiff_host::nftables::{self, GET_CHAIN, GET_RULE};
use skiff_host::program::Program;

use super::iptables;
use super::matcher::{Action, BaseChain, HOOKS, Hook};
use crate::model::settings::Family;

/// NFPROTO_INET: tables for both families.
const INET: u8 = 1;
const TABLE: u16 = 1;
const CHAIN_NAME: u16 = 3;
const CHAIN_HOOK: u16 = 4;
const CHAIN_POLICY: u16 = 5;
const HOOK_NUMBER: u16 = 1;
const RULE_CHAIN: u16 = 2;
const RULE_EXPRESSIONS: u16 = 4;
const EXPRESSION_NAME: u16 = 1;
const EXPRESSION_DATA: u16 = 2;
const IMMEDIATE_DATA: u16 = 2;
const DATA_VERDICT: u16 = 2;
const VERDICT_CODE: u16 = 1;
const VERDICT_CHAIN: u16 = 2;
const LOOKUP_RESULT: u16 = 3;
const TARGET_NAME: u16 = 1;
/// NF_DROP, and also the register that takes a verdict.
const ZERO: &[u8] = &[0; 4];

/// What the names of our tables of nftables begin with, and those of our chains of iptables.
const OUR_TABLES: &str = "skiff-";
const OUR_CHAINS: &str = "SKIFF-";
/// Chains that are read behind one base chain. One that leads to more is taken to drop.
const MOST_CHAINS: usize = 64;

/// A base chain that can drop.
#[derive(Debug, PartialEq, Eq)]
pub struct Firewall {
    pub hook: Hook,
    /// `chain input of inet fw`
    pub name: String,
    /// `None` if the rules could not be read.
    pub table: Option<Table>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Table {
    Nftables { family: String, name: String },
    Legacy { program: &'static str, name: String },
}

/// What matters here of the rules of one chain.
#[derive(Default)]
struct Rules {
    drops: bool,
    jumps: Vec<String>,
}

pub fn read(family: Family) -> io::Result<Vec<Firewall>> {
    let mut connection = Connection::open()?;
    let mut found = of_nftables(&mut connection, family.number(), family.nft())?;
    found.extend(of_nftables(&mut connection, INET, "inet")?);
    found.extend(of_legacy(family)?);
    Ok(found)
}

/// Whether a chain drops, or one of those that it leads to.
fn can_drop(base: &str, mut rules_of: impl FnMut(&str) -> io::Result<Rules>) -> io::Result<bool> {
    let (mut waiting, mut seen) = (vec![base.to_owned()], BTreeSet::new());
    while let Some(chain) = waiting.pop() {
        if chain.starts_with(OUR_CHAINS) || !seen.insert(chain.clone()) {
            continue;
        }
        let rules = rules_of(&chain)?;
        if rules.drops || seen.len() > MOST_CHAINS {
            return Ok(true);
        }
        waiting.extend(rules.jumps);
    }
    Ok(false)
}

fn text(attributes: &[u8], kind: u16) -> String {
    nftables::read_text(attribute(attributes, kind).unwrap_or_default())
}

/// With the chains of iptables, where its variant `nf_tables` wrote them.
fn of_nftables(connection: &mut Connection, number: u8, family: &str) -> io::Result<Vec<Firewall>> {
    let mut bases = Vec::new();
    connection.dump(GET_CHAIN, number, |chain| {
        let Some(hook) = hook_of(chain) else { return };
        let drops = attribute(chain, CHAIN_POLICY) == Some(ZERO);
        bases.push((text(chain, TABLE), text(chain, CHAIN_NAME), hook, drops));
    })?;
    let mut found = Vec::new();
    for (table, chain, hook, drops) in bases {
        if !table.starts_with(OUR_TABLES)
            && (drops || can_drop(&chain, |chain| rules_of(connection, number, &table, chain))?)
        {
            let name = format!("chain {chain} of {family} {table}");
            let table = Some(Table::Nftables { family: family.into(), name: table });
            found.push(Firewall { hook, name, table });
        }
    }
    Ok(found)
}

fn hook_of(chain: &[u8]) -> Option<Hook> {
    let number = attribute(attribute(chain, CHAIN_HOOK)?, HOOK_NUMBER)?;
    HOOKS.get(u32::from_be_bytes(number.try_into().ok()?) as usize).map(|(hook, _)| *hook)
}

fn rules_of(
    connection: &mut Connection,
    family: u8,
    table: &str,
    chain: &str,
) -> io::Result<Rules> {
    let (mut asked, mut rules) = (Vec::new(), Rules::default());
    for (kind, name) in [(TABLE, table), (RULE_CHAIN, chain)] {
        asked.extend(nftables::text(kind, name));
    }
    connection.dump_of(GET_RULE, family, &asked, |rule| {
        let expressions = attribute(rule, RULE_EXPRESSIONS).unwrap_or_default();
        attributes(expressions).for_each(|(_, expression)| rules.note(expression));
    })?;
    Ok(rules)
}

impl Rules {
    fn add(&mut self, action: &Action) {
        match action {
            Action::Drop | Action::Queue => self.drops = true,
            Action::Jump(to) | Action::Goto(to) => self.jumps.push(to.clone()),
            Action::Accept | Action::Return => {}
        }
    }

    fn note(&mut self, expression: &[u8]) {
        let data = attribute(expression, EXPRESSION_DATA).unwrap_or_default();
        match &*text(expression, EXPRESSION_NAME) {
            "reject" | "queue" => self.drops = true,
            "target" => self.add(&iptables::action(&text(data, TARGET_NAME))),
            // A map of verdicts may hold any.
            "lookup" => self.drops |= attribute(data, LOOKUP_RESULT) == Some(ZERO),
            "immediate" => {
                let value = attribute(data, IMMEDIATE_DATA).unwrap_or_default();
                let verdict = attribute(value, DATA_VERDICT).unwrap_or_default();
                self.drops |= attribute(verdict, VERDICT_CODE) == Some(ZERO);
                self.jumps.extend(Some(text(verdict, VERDICT_CHAIN)).filter(|to| !to.is_empty()));
            }
            _ => {}
        }
    }
}

/// The tables of iptables-legacy that are loaded, one on each line.
pub fn legacy_tables(family: Family) -> String {
    let file = if family == Family::Ipv4 { "ip_tables_names" } else { "ip6_tables_names" };
    std::fs::read_to_string(format!("/proc/thread-self/net/{file}")).unwrap_or_default()
}

fn of_legacy(family: Family) -> io::Result<Vec<Firewall>> {
    let program = if family == Family::Ipv4 { "iptables-legacy" } else { "ip6tables-legacy" };
    let mut found = Vec::new();
    // The table nat cannot drop, and it may be very large.
    for table in legacy_tables(family).lines().filter(|table| *table != "nat") {
        let saved = Program::new(format!("{program}-save"), ["-t", table])
            .output()
            .map_err(io::Error::other)?;
        let saved = String::from_utf8_lossy(&saved.stdout);
        found.extend(of_saved(&saved, program, table)?);
    }
    Ok(found)
}

/// Pure. Of one table as iptables-save prints it.
fn of_saved(saved: &str, program: &'static str, table: &str) -> io::Result<Vec<Firewall>> {
    let ruleset = iptables::parse(saved);
    let rules_of = |chain: &str| {
        let mut rules = Rules::default();
        ruleset.chains.get(chain).into_iter().flatten().for_each(|rule| rules.add(&rule.action));
        Ok(rules)
    };
    let mut found = Vec::new();
    for BaseChain { name: chain, hook, drops } in &ruleset.base_chains {
        if *drops || can_drop(chain, rules_of)? {
            let name = format!("chain {chain} of {program} {table}");
            let table = Some(Table::Legacy { program, name: table.into() });
            found.push(Firewall { hook: *hook, name, table });
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chain_drops_by_its_policy_or_by_a_rule_that_is_not_ours() {
        let saved = "*filter\n:INPUT ACCEPT [0:0]\n:FORWARD DROP [0:0]\n:OUTPUT ACCEPT [0:0]\n:ufw - [0:0]\n\
                     -A INPUT -j ufw\n-A OUTPUT -j SKIFF-REJECT\n-A SKIFF-REJECT -j REJECT\n\
                     -A ufw -p tcp -j REJECT --reject-with tcp-reset\nCOMMIT\n";
        let found = of_saved(saved, "iptables-legacy", "filter").unwrap();
        let found: Vec<_> = found.iter().map(|chain| (chain.hook, &*chain.name)).collect();
        assert_eq!(
            found,
            [
                (Hook::Input, "chain INPUT of iptables-legacy filter"),
                (Hook::Forward, "chain FORWARD of iptables-legacy filter")
            ]
        );
    }
}
