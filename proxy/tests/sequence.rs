//! Random histories of Services and endpoints: after each step the differences written so far must add up to what
//! rendering from nothing gives, every text must be one that iptables-restore accepts, and every packet must go where
//! the table says. A failure prints its seed; `SEED=n ./dev test proxy-sequence::` replays it.

use std::collections::BTreeMap;

use skiff_proxy::backend::iptables::parts::Parts;
use skiff_proxy::backend::iptables::render::{Chains, Outcome, Rendered, render};
use skiff_proxy::backend::iptables::tracer::trace;
use skiff_proxy::backend::iptables::transaction::{Observed, State, delta, full, patch};
use skiff_proxy::model::table::Table;

use crate::plan::{Dice, apply, check_meaning, node, settings, step};

const SEEDS: u64 = 30;
const STEPS: usize = 40;

/// What iptables-restore --noflush does to our chains, with its refusals.
#[derive(Default)]
struct Kernel {
    tables: BTreeMap<String, Chains>,
}

impl Kernel {
    fn restore(&mut self, text: &str) {
        let mut table = String::new();
        for line in text.lines() {
            let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
            if let Some(name) = line.strip_prefix('*') {
                table = name.to_owned();
                continue;
            }
            let chains = self.tables.entry(table.clone()).or_default();
            match word {
                "COMMIT" => check_references(chains),
                // Jumps in chains of everybody's are not part of the comparison.
                "-I" | "-D" => {}
                "-A" => {
                    let (chain, rule) = rest.split_once(' ').unwrap();
                    chains.get_mut(chain).expect("a rule needs its chain").push(rule.to_owned());
                }
                "-X" => {
                    let removed = chains.remove(rest).expect("only a chain that is there can go");
                    assert!(removed.is_empty(), "a chain must be empty to go: {rest}");
                }
                _ => {
                    let name =
                        word.strip_prefix(':').unwrap_or_else(|| panic!("bad line {line:?}"));
                    chains.insert(name.to_owned(), Vec::new());
                }
            }
        }
    }

    fn rendered(&self) -> Rendered {
        let table = |name: &str| self.tables.get(name).cloned().unwrap_or_default();
        Rendered { nat: table("nat"), filter: table("filter") }
    }
}

fn check_references(chains: &Chains) {
    for rule in chains.values().flatten() {
        let target = rule.rsplit_once("-j ").unwrap().1;
        assert!(!target.starts_with("SKIFF-") || chains.contains_key(target), "dangling: {rule}");
    }
}

/// Returns how many steps changed endpoints alone.
fn play(seed: u64) -> usize {
    let (mut dice, mut table, mut kernel) = (Dice(seed), Table::new("n1"), Kernel::default());
    let (Outcome { rendered: first, .. }, mut parts) = Parts::render(&table, &settings());
    kernel.restore(&full(&Observed::default(), &first));
    let (mut state, mut quick) = (State::of(&first), 0);
    for _ in 0..STEPS {
        for _ in 0..=dice.below(3) {
            apply(&mut table, &[step(&mut dice)]);
        }
        let (rules, changed) = (render(&table, &settings()), table.take_changed());
        let text = match parts.changed(&table, &settings(), &changed) {
            Some(chains) => {
                quick += 1;
                patch(&mut state, &chains)
            }
            None => {
                parts = Parts::render(&table, &settings()).1;
                delta(&state, &rules)
            }
        };
        if let Some(text) = text {
            kernel.restore(&text);
        }
        assert_eq!(kernel.rendered(), rules);
        check_meaning(&table, |packet| trace(&rules, packet, &node()).unwrap());
        state = State::of(&rules);
    }
    quick
}

#[test]
fn differences_add_up() {
    let seeds = match std::env::var("SEED").ok().and_then(|seed| seed.parse().ok()) {
        Some(seed) => seed..seed + 1,
        None => 0..SEEDS,
    };
    let mut quick = 0;
    for seed in seeds {
        match std::panic::catch_unwind(|| play(seed)) {
            Ok(steps) => quick += steps,
            Err(_) => {
                panic!("seed {seed} failed; SEED={seed} ./dev test proxy-sequence::")
            }
        }
    }
    assert!(quick > 0, "no step changed endpoints alone");
}
