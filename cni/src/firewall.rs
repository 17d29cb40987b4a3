//! Runs iptables on the nat table of the calling thread's network namespace.

use std::hash::Hasher;

use skiff_host::iptables::ChainDigest;
use skiff_host::program::{Program, ProgramError};

use crate::error::CniError;

/// Seconds to wait for another program that holds the xtables lock.
const LOCK_WAIT_SECONDS: &str = "10";

/// iptables cuts comments at 255 bytes. A longer network name would push the digest out.
const COMMENT_NAME_BYTES: usize = 228;

/// The comment of a jump: whose it is, and a digest that stands for the rules it leads to.
pub fn comment(network: &str, rules: &[String]) -> String {
    let mut hasher = fnv::FnvHasher::default();
    hasher.write(rules.join("\n").as_bytes());
    let digest = hasher.finish();
    format!("skiff-cni {network:.COMMENT_NAME_BYTES$} {digest:016x}")
}

/// The rules of a built-in chain of the nat table that lead to `chain` now, as `iptables -S` prints them.
pub fn jumps_to(ipv4: bool, base: &str, chain: &str) -> Result<Vec<String>, CniError> {
    let target = format!("-j {chain}");
    match iptables(ipv4, &["-S", base])? {
        Ok(listing) => {
            Ok(listing.lines().filter(|rule| rule.ends_with(&target)).map(str::to_owned).collect())
        }
        Err(detail) => {
            Err(CniError::Firewall { command: format!("{} -S {base}", program(ipv4, "")), detail })
        }
    }
}

/// True if a chain of the nat table has exactly these rules. False too if iptables cannot be run.
pub fn has_rules(ipv4: bool, chain: &str, rules: &[String]) -> bool {
    let Ok(Ok(listing)) = iptables(ipv4, &["-S", chain]) else { return false };
    ChainDigest::of_listing(&listing) == ChainDigest::of(rules)
}

fn program(ipv4: bool, suffix: &str) -> String {
    format!("{}{suffix}", if ipv4 { "iptables" } else { "ip6tables" })
}

/// One command on the nat table. The outer error is that iptables cannot be run; the inner one is what it said.
pub fn iptables(ipv4: bool, args: &[&str]) -> Result<Result<String, String>, CniError> {
    let args = [&["-w", LOCK_WAIT_SECONDS, "-t", "nat"], args].concat();
    run(Program::new(program(ipv4, ""), args))
}

/// Brings a batch in, all of it or nothing.
pub fn restore(ipv4: bool, batch: &str) -> Result<(), CniError> {
    let name = program(ipv4, "-restore");
    let result = run(Program::new(&name, ["-w", LOCK_WAIT_SECONDS, "--noflush"]).input(batch))?;
    result
        .map(drop)
        .map_err(|detail| CniError::Firewall { command: format!("{name} --noflush"), detail })
}

fn run(program: Program) -> Result<Result<String, String>, CniError> {
    match program.run() {
        Ok(stdout) => Ok(Ok(stdout)),
        Err(ProgramError::Failed { stderr, .. }) => Ok(Err(stderr)),
        Err(error) => Err(CniError::of_program(error, "install the iptables package")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    mod as_root {
        use super::*;

        /// The comment must come back whole, with its digest, for every network name that the plugin accepts.
        #[test]
        fn any_accepted_network_name_is_safe_in_a_comment() {
            let env = |key: &str| (key == "CNI_COMMAND").then(|| "STATUS".to_owned());
            let check = move || {
                let odd = (0..=255u8).map(|code| format!("a{}b", char::from(code)));
                let mut accepted = 0;
                for name in odd.chain((220..=240).map(|length| "n".repeat(length))) {
                    let config = serde_json::json!({"cniVersion": "1.1.0", "name": name});
                    if crate::request::read(&env, config.to_string().as_bytes()).is_err() {
                        continue;
                    }
                    accepted += 1;
                    let comment = comment(&name, &[]);
                    let rule =
                        format!("-A POSTROUTING -m comment --comment \"{comment}\" -j RETURN");
                    restore(true, &format!("*nat\n-F POSTROUTING\n{rule}\nCOMMIT\n")).unwrap();
                    assert_eq!(jumps_to(true, "POSTROUTING", "RETURN").unwrap(), [rule]);
                }
                accepted
            };
            // Letters, digits, '.', '_' and '-', and the long names.
            assert_eq!(skiff_test_support::netns::within_new(check), 65 + 21);
        }
    }
}
