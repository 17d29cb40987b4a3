//! Finds host firewalls that block the cluster's traffic, and the commands that allow it.
//!
//! A packet must pass every base chain of its hook, so an accept in one of skiff's tables cannot
//! override a drop in another table. This module only reads. `chains` finds the tables that can drop,
//! `iptables` and `nftables` parse one into `matcher`'s rules, and `plan` evaluates sample packets against them.

pub(crate) mod chains;
mod iptables;
mod matcher;
mod nftables;
mod plan;

use std::collections::BTreeSet;
use std::io;

use chains::Table;
pub(crate) use matcher::Hook;
pub use plan::{Finding, Node, Port, Uplink};
use plan::{Firewall, Tool};
use skiff_host::netlink::attribute;
use skiff_host::nftables::SUBSYSTEM;
use skiff_host::program::{Program, ProgramError};

use super::cluster_dns;
use crate::backend::nftables::exec;
use crate::backend::nftables::ruleset::TABLE;
use crate::error::ProxyError;
use crate::kernel::monitor::{Announcement, Monitor};
use crate::model::settings::Family;

/// NFT_MSG_NEWGEN, which ends every transaction and names no table.
const NEW_GENERATION: u16 = 0x0a0f;
/// NFT_MSG_NEWSETELEM and NFT_MSG_DELSETELEM. Blocklists such as CrowdSec's change their sets all
/// the time, and are expensive to list.
const SET_ELEMENT_CHANGES: [u16; 2] = [0x0a0c, 0x0a0e];
/// The attribute that names the table in all other notifications.
const TABLE_NAME: u16 = 1;

#[derive(Debug, thiserror::Error)]
pub enum FirewallError {
    #[error("list the kernel's firewall chains: {0}")]
    List(#[source] io::Error),
    #[error(transparent)]
    Program(#[from] ProgramError),
    #[error("parse the output of nft: {0}")]
    Parse(#[from] serde_json::Error),
    #[error(transparent)]
    Proxy(#[from] ProxyError),
}

/// The tables of other programs that can drop input or forwarded packets of one IP family.
pub struct Firewalls(Vec<Firewall>);

impl Firewalls {
    /// Reads the calling thread's network namespace. It blocks, and runs `nft` or `iptables-save`
    /// only for tables that can drop.
    ///
    /// `proxy_may_use_iptables` is true if the proxy mode is `auto` or `iptables`. Unless the proxy
    /// has already chosen nftables, it then handles a DROP policy in iptables' FORWARD chain itself.
    pub fn read(is_ipv4: bool, proxy_may_use_iptables: bool) -> Result<Self, FirewallError> {
        let family = if is_ipv4 { Family::Ipv4 } else { Family::Ipv6 };
        let chains = chains::read(family).map_err(FirewallError::List)?;
        let chains =
            chains.into_iter().filter(|chain| matches!(chain.hook, Hook::Input | Hook::Forward));
        let tables: BTreeSet<Table> = chains.filter_map(|chain| chain.table).collect();
        let mut found = Vec::new();
        for table in tables {
            let mut firewall = match &table {
                Table::Legacy { program, name } => {
                    let saved = Program::new(format!("{program}-save"), ["-t", name]).run()?;
                    from_iptables(program, name, &saved)
                }
                Table::Nftables { family, name } => match read_iptables_nft(family, name) {
                    Some(firewall) => firewall,
                    None => read_nftables(family, name)?,
                },
            };
            if proxy_may_use_iptables
                && table == (Table::Nftables { family: family.nft().into(), name: "filter".into() })
                && exec::forward_drops(family)
                && !exec::has(family, TABLE)?
            {
                firewall.rules.base_chains.retain(|base| base.name != "FORWARD");
            }
            found.push(firewall);
        }
        Ok(Self(found))
    }

    /// One finding for each firewall that blocks, or may block, the traffic of pods.
    pub fn pod_traffic(&self, node: &Node) -> Vec<Finding> {
        self.0.iter().filter_map(|firewall| plan::pod_traffic(firewall, node)).collect()
    }

    /// One finding for each firewall that blocks, or may block, what other nodes send through the
    /// tunnel.
    pub fn tunnel_traffic(&self, node: &Node) -> Vec<Finding> {
        self.0.iter().filter_map(|firewall| plan::tunnel_traffic(firewall, node)).collect()
    }

    /// One finding for each firewall that closes some of `ports` to the whole local network.
    pub fn closed_ports(&self, node: &Node, ports: &[Port]) -> Vec<Finding> {
        self.0.iter().filter_map(|firewall| plan::closed_ports(firewall, node, ports)).collect()
    }
}

/// True if iptables-legacy has tables loaded. The kernel sends no notification when they change.
pub fn uses_legacy_iptables() -> bool {
    [Family::Ipv4, Family::Ipv6].into_iter().any(|family| !chains::legacy_tables(family).is_empty())
}

/// Subscribes to changes of the nftables tables that may belong to a firewall.
pub fn monitor() -> io::Result<Monitor> {
    Monitor::open(concerns_firewall)
}

fn concerns_firewall(change: &Announcement) -> bool {
    change.kind >> 8 == u16::from(SUBSYSTEM)
        && change.kind != NEW_GENERATION
        && !SET_ELEMENT_CHANGES.contains(&change.kind)
        && attribute(change.payload(), TABLE_NAME).is_some_and(|table| {
            table == cluster_dns::TABLE || (!table.starts_with(b"skiff-") && table != b"nat\0")
        })
}

/// Reads a table that iptables-nft wrote, because nft cannot list all of its matches. `None` if it
/// is a native nftables table, which may have the same name.
fn read_iptables_nft(family: &str, table: &str) -> Option<Firewall> {
    let program = match (family, table) {
        ("ip", "filter" | "mangle" | "security") => "iptables",
        ("ip6", "filter" | "mangle" | "security") => "ip6tables",
        _ => return None,
    };
    let saved = Program::new(format!("{program}-nft-save"), ["-t", table]).run().ok()?;
    if saved.lines().any(|line| line.starts_with('#') && line.contains("incompatible")) {
        return None;
    }
    let is_default = crate::backend::iptables::exec::is_nft_variant().unwrap_or(false);
    let suffix = if is_default { "" } else { "-nft" };
    Some(from_iptables(&format!("{program}{suffix}"), table, &saved))
}

fn from_iptables(program: &str, table: &str, saved: &str) -> Firewall {
    let rules = iptables::parse(saved);
    // `ufw disable` leaves its chains behind, but empty, and `chains` has only those with rules.
    let has = |chain: &str| rules.chains.contains_key(chain);
    let tool = if has("ufw-before-input") || has("ufw6-before-input") {
        Tool::Ufw
    } else if has("INPUT_ZONES") {
        Tool::Firewalld
    } else {
        Tool::Iptables { program: program.to_owned(), table: table.to_owned() }
    };
    Firewall { tool, rules }
}

fn read_nftables(family: &str, table: &str) -> Result<Firewall, FirewallError> {
    let listing = Program::new("nft", ["--json", "list", "table", family, table]).run()?;
    let rules = nftables::parse(&serde_json::from_str(&listing)?);
    let tool = match table {
        "firewalld" => Tool::Firewalld,
        _ => Tool::Nftables { family: family.into(), table: table.into() },
    };
    Ok(Firewall { tool, rules })
}

#[cfg(test)]
mod tests {
    use skiff_host::netlink::plain;

    use super::*;

    #[test]
    fn only_changes_to_the_rules_of_other_tables_concern_the_firewall() {
        let concerns = |kind: u16, table: &str| {
            let name = plain(TABLE_NAME, format!("{table}\0").as_bytes());
            let body = [&[0; 4], name.as_slice()].concat();
            concerns_firewall(&Announcement { kind, sequence: 0, port: 0, body: &body })
        };
        let (new_rule, new_element, deleted_element) = (0x0a06, 0x0a0c, 0x0a0e);
        assert!(concerns(new_rule, "filter"));
        assert!(concerns(new_rule, "skiff-dns"), "it decides which port firewalls see");
        assert!(!concerns(new_rule, "skiff-proxy"));
        assert!(!concerns(new_rule, "nat"));
        assert!(!concerns(new_element, "filter"));
        assert!(!concerns(deleted_element, "filter"));
    }
}
