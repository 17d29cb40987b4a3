//! NAT rules in a table of their own, for hosts on which iptables is missing or does not work.
//!
//! iptables comes first, because earlier releases and the administrator's own exceptions rely on its `nat` table. A
//! table that exists stays in use, so that installing iptables later leaves no outdated rules behind.

use skiff_host::iptables::has_legacy_tables;
use skiff_host::program::{Program, ProgramError};

use crate::error::CniError;
use crate::{firewall, nat_rules};

/// Each priority is one more than that of iptables' chain, so that the rules of Services run first.
const HOOKS: [(&str, i32); 3] = [("prerouting", -99), ("output", -99), ("postrouting", 101)];

/// The rules of one IP family that replace some iptables chains.
#[derive(Debug)]
pub struct Table {
    pub ipv4: bool,
    /// The chains in iptables. The first one gives the table its name.
    pub chains: Vec<String>,
    /// For packets that arrive, and for those that the host sends.
    pub destination_rules: Vec<String>,
    pub source_rules: Vec<String>,
}

/// The name of an IP family and of its header.
pub fn family(ipv4: bool) -> &'static str {
    if ipv4 { "ip" } else { "ip6" }
}

impl Table {
    pub fn empty(ipv4: bool, chains: Vec<String>) -> Table {
        Table { ipv4, chains, destination_rules: Vec::new(), source_rules: Vec::new() }
    }

    fn name(&self) -> String {
        self.chains.first().map(|chain| chain.to_lowercase()).unwrap_or_default()
    }

    fn rules(&self) -> [&[String]; 3] {
        [&self.destination_rules, &self.destination_rules, &self.source_rules]
    }

    /// Every rule has it. It changes with any of the rules.
    fn comment(&self) -> String {
        firewall::comment(&self.name(), &self.rules().concat())
    }

    pub fn exists(&self) -> bool {
        nat_rules::has_table(self.ipv4, &self.name())
    }

    /// True if the table has all of its rules and no others, and iptables-nft has none of the chains.
    pub fn is_current(&self) -> bool {
        let wanted: usize = self.rules().iter().map(|rules| rules.len()).sum();
        let has_wanted = |texts: &[&str]| {
            nat_rules::count_rules(self.ipv4, &self.name(), texts)
                .is_ok_and(|found| found == wanted)
        };
        has_wanted(&[&self.comment()]) && has_wanted(&[]) && !self.has_nft_chain()
    }

    /// True if neither the table nor the chains exist. It runs a program only for iptables-legacy.
    pub fn is_absent(&self) -> bool {
        !(self.exists() || self.has_nft_chain() || has_legacy_tables() && self.is_in_iptables())
    }

    fn has_nft_chain(&self) -> bool {
        self.chains.iter().any(|chain| nat_rules::has_chain(self.ipv4, chain))
    }

    /// Writes the rules with `iptables` if that is possible, and otherwise into this table.
    pub fn write_unless(
        &self,
        iptables: impl FnOnce() -> Result<(), CniError>,
    ) -> Result<(), CniError> {
        if self.exists() {
            return self.write();
        }
        let Err(error) = iptables() else { return Ok(()) };
        if self.is_in_iptables() {
            return Err(error);
        }
        self.write().map_err(|nft| CniError::NoFirewall { iptables: error.into(), nft: nft.into() })
    }

    /// True if iptables can be run and has one of the chains.
    pub fn is_in_iptables(&self) -> bool {
        let is_listed = |chain| matches!(firewall::iptables(self.ipv4, &["-S", chain]), Ok(Ok(_)));
        self.chains.iter().map(String::as_str).any(is_listed)
    }

    /// Tests whether `nft` and the kernel accept the table. Nothing is changed.
    pub fn check(&self) -> Result<(), CniError> {
        nft(&["--check", "-f", "-"], &self.render())
    }

    fn write(&self) -> Result<(), CniError> {
        nft(&["-f", "-"], &(self.render() + &self.leftover_removal()))
    }

    /// Removes the table, and the chains that an uninstalled iptables has left. Returns false if there was nothing.
    pub fn remove(&self) -> Result<bool, CniError> {
        let mut script = self.leftover_removal();
        if self.exists() {
            script += &self.render_removal();
        }
        if script.is_empty() {
            return Ok(false);
        }
        nft(&["-f", "-"], &script).map(|()| true)
    }

    /// The table is added first, so that deleting it cannot fail.
    fn render_removal(&self) -> String {
        let table = format!("table {} {}", family(self.ipv4), self.name());
        format!("add {table}\ndelete {table}\n")
    }

    fn render(&self) -> String {
        let (mut script, comment) = (self.render_removal(), self.comment());
        script += &format!("table {} {} {{\n", family(self.ipv4), self.name());
        for ((hook, priority), rules) in HOOKS.into_iter().zip(self.rules()) {
            if !rules.is_empty() {
                script += &format!("chain {hook} {{\ntype nat hook {hook} priority {priority};\n");
                script.extend(rules.iter().map(|rule| format!("{rule} comment \"{comment}\"\n")));
                script += "}\n";
            }
        }
        script + "}\n"
    }

    /// The commands that delete the chains of iptables-nft, and the jumps to them.
    fn leftover_removal(&self) -> String {
        let (mut script, table) = (String::new(), format!("{} nat", family(self.ipv4)));
        for chain in self.chains.iter().filter(|chain| nat_rules::has_chain(self.ipv4, chain)) {
            for base in ["PREROUTING", "OUTPUT", "POSTROUTING"] {
                for handle in nat_rules::jumps(self.ipv4, base, chain).unwrap_or_default() {
                    script += &format!("delete rule {table} {base} handle {handle}\n");
                }
            }
            script += &format!("flush chain {table} {chain}\ndelete chain {table} {chain}\n");
        }
        script
    }
}

fn nft(args: &[&str], script: &str) -> Result<(), CniError> {
    Program::new("nft", args).input(script).run().map(drop).map_err(|mut error| {
        // nft quotes every line that it rejects.
        if let ProgramError::Failed { stderr, .. } = &mut error {
            *stderr = stderr.lines().take(2).collect::<Vec<_>>().join(": ");
        }
        CniError::of_program(error, "install the nftables package")
    })
}
