//! Runs iptables. Blocking: the driver calls it on a thread for that.

use skiff_host::iptables::has_legacy_tables;
use skiff_host::netfilter::Connection;
use skiff_host::netlink::attribute;
use skiff_host::nftables::GET_CHAIN;
use skiff_host::program::Program;

use crate::backend::iptables::transaction::{Observed, is_ours};
use crate::error::ProxyError;
use crate::kernel::monitor;
use crate::model::settings::Family;

/// Seconds to wait for another program that holds the xtables lock (the legacy variant has one).
const LOCK_WAIT_SECONDS: &str = "10";

/// NFTA_CHAIN_NAME.
const CHAIN_NAME: u16 = 3;

/// Brings one transaction in.
pub fn restore(family: Family, text: &str) -> Result<(), ProxyError> {
    let program = match family {
        Family::Ipv4 => "iptables-restore",
        Family::Ipv6 => "ip6tables-restore",
    };
    let command = Program::new(program, ["--noflush", "-w", LOCK_WAIT_SECONDS]);
    run(program, command.input(text).on_spawn(monitor::remember_own)).map(drop)
}

fn run(name: &'static str, program: Program) -> Result<String, ProxyError> {
    program.run().map_err(|error| ProxyError::of_program(name, "iptables", error))
}

fn run_save(family: Family, args: &[&str]) -> Result<String, ProxyError> {
    let program = match family {
        Family::Ipv4 => "iptables-save",
        Family::Ipv6 => "ip6tables-save",
    };
    run(program, Program::new(program, args))
}

/// What is there of ours.
pub fn observe(family: Family) -> Result<Observed, ProxyError> {
    let saved = run_save(family, &["-t", "nat"])? + &run_save(family, &["-t", "filter"])?;
    Ok(Observed::parse(&saved))
}

/// All rules with their counters. Empty if the program fails, as on a host without the family.
pub fn save(family: Family) -> Result<String, ProxyError> {
    match run_save(family, &["--counters"]) {
        Err(ProxyError::Refused { .. }) => Ok(String::new()),
        saved => saved,
    }
}

/// `[12:720] -A SKIFF-SERVICES ...`: packets, chain, the rest.
pub fn saved_rule(line: &str) -> Option<(u64, &str, &str)> {
    let (counters, rule) = line.strip_prefix('[')?.split_once("] -A ")?;
    let (chain, rule) = rule.split_once(' ')?;
    Some((counters.split_once(':')?.0.parse().ok()?, chain, rule))
}

/// Whether there may be chains of ours, asked without running a program: the kernel lists its chains, and the legacy
/// variant its tables.
pub fn may_have_chains() -> bool {
    if has_legacy_tables() {
        return true;
    }
    let mut found = false;
    let listed = Connection::open().and_then(|mut connection| {
        connection.dump(GET_CHAIN, libc::AF_UNSPEC as u8, |chain| {
            let name = attribute(chain, CHAIN_NAME).unwrap_or_default();
            let name = name.strip_suffix(&[0]).unwrap_or(name);
            found |= std::str::from_utf8(name).is_ok_and(is_ours);
        })
    });
    found || listed.is_err()
}

/// Whether iptables works through nftables, whose changes the kernel announces.
pub fn is_nft_variant() -> Result<bool, ProxyError> {
    let output = Program::new("iptables", ["-V"]).output();
    let output = output.map_err(|error| ProxyError::of_program("iptables", "iptables", error))?;
    Ok(String::from_utf8_lossy(&output.stdout).contains("nf_tables"))
}
