//! Compares the iptables rules that skiff writes with those that iptables lists.
//!
//! iptables prints a rule in its own form: it reorders options, and adds defaults and prefix lengths. So two
//! rules are compared by the options that decide which packets match and where they go.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;

/// Every version prints the values of these options as they were written.
const VERBATIM_OPTIONS: [&str; 10] = [
    "-p",
    "-i",
    "-o",
    "-j",
    "-g",
    "--dport",
    "--sport",
    "--ctorigdstport",
    "--to-destination",
    "--seconds",
];

/// A digest of a chain, which is the same for its rules as they were written and as they are listed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChainDigest(u64);

impl ChainDigest {
    /// Each rule may begin with `-A CHAIN`.
    pub fn of(rules: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        let mut digest = Self::default();
        rules.into_iter().for_each(|rule| digest.append(rule.as_ref()));
        digest
    }

    /// The digest of the rules in the output of `iptables -S CHAIN`.
    pub fn of_listing(listing: &str) -> Self {
        Self::of(listing.lines().filter(|line| line.starts_with("-A ")))
    }

    pub fn append(&mut self, rule: &str) {
        self.0 = hash((self.0, digest_rule(rule)));
    }
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// It does not depend on the order of the options.
fn digest_rule(rule: &str) -> u64 {
    // Only comments are quoted, and they decide nothing.
    let unquoted = rule.split('"').step_by(2);
    let mut words = unquoted.flat_map(str::split_ascii_whitespace);
    let mut sum = 0_u64;
    let mut is_negated = false;
    while let Some(word) = words.next() {
        let mut value = || words.next().unwrap_or_default();
        let option = match word {
            "-s" | "-d" => network(value()).map(|network| hash((word, is_negated, network))),
            "--src-type" | "--dst-type" => Some(hash((word, is_negated, value()))),
            // The kernel stores it as a fraction of 2^31.
            "--probability" => {
                let probability: f64 = value().parse().unwrap_or_default();
                Some(hash((word, probability.recip().round() as u64)))
            }
            _ if VERBATIM_OPTIONS.contains(&word) => Some(hash((word, is_negated, value()))),
            _ => None,
        };
        sum = sum.wrapping_add(option.unwrap_or_default());
        is_negated = word == "!";
    }
    sum
}

/// The significant bits of an address or a CIDR, and their number. `None` for all addresses, which iptables omits.
fn network(text: &str) -> Option<(u128, u32)> {
    let (address, prefix) = text.split_once('/').unwrap_or((text, ""));
    let (bits, width) = match address.parse().ok()? {
        IpAddr::V4(address) => (u128::from(address.to_bits()), 32),
        IpAddr::V6(address) => (address.to_bits(), 128),
    };
    let prefix = prefix.parse().unwrap_or(width).min(width);
    (prefix > 0).then(|| (bits >> (width - prefix), prefix))
}

/// True if iptables-legacy has tables in the calling thread's network namespace. The kernel reports no changes to them.
pub fn has_legacy_tables() -> bool {
    // Not /proc/net, which shows the namespace of the process's first thread.
    ["ip_tables_names", "ip6_tables_names"].iter().any(|file| {
        std::fs::read_to_string(format!("/proc/thread-self/net/{file}"))
            .is_ok_and(|tables| !tables.is_empty())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listed_rule_equals_the_written_one() {
        for (written, listed) in [
            (
                r#"-d 10.43.0.1 -p tcp -m tcp --dport 443 -m comment --comment "a -j b" -j X"#,
                r#"-A C -d 10.43.0.1/32 -p tcp -m tcp --dport 443 -m comment --comment "a -j b" -j X"#,
            ),
            ("-d 10.0.0.1 -s 10.1.2.3/8 -j X", "-s 10.0.0.0/8 -d 10.0.0.1/32 -j X"),
            ("-s ::/0 -d fd00:0::1 -j X", "-d fd00::1/128 -j X"),
            ("--probability 0.3333333333 -j X", "--probability 0.33333333349 -j X"),
            ("-j MARK --or-mark 0x1000", "-j MARK --set-xmark 0x1000/0x1000"),
            (r#"-m comment --comment "web" -j X"#, "-m comment --comment web -j X"),
        ] {
            assert_eq!(ChainDigest::of([written]), ChainDigest::of([listed]), "{written}");
        }
    }

    #[test]
    fn other_addresses_ports_and_orders_differ() {
        let chains: [&[&str]; 10] = [
            &[],
            &["-p tcp -j DNAT --to-destination 10.42.0.2:80"],
            &["-p tcp -j DNAT --to-destination 10.42.0.3:80"],
            &["-p udp -j DNAT --to-destination 10.42.0.3:80"],
            &["-s 10.0.0.0/8 -j A"],
            &["! -s 10.0.0.0/8 -j A"],
            &["-s 10.0.0.0/9 -j A"],
            &["-d 10.0.0.0/8 -j A"],
            &["--dport 1 -j A", "--dport 2 -j B"],
            &["--dport 2 -j B", "--dport 1 -j A"],
        ];
        for (position, one) in chains.iter().enumerate() {
            for other in &chains[..position] {
                assert_ne!(ChainDigest::of(*one), ChainDigest::of(*other), "{one:?} {other:?}");
            }
        }
    }
}
