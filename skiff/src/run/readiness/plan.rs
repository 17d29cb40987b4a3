//! Decides when a start is complete.

use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, PartialEq, Eq)]
pub enum Start {
    InProgress,
    /// The components that are not ready report why, and keep trying.
    Complete {
        /// Empty if all are ready.
        problems: String,
        /// Whether this process serves everything that its predecessor does.
        takes_over: bool,
    },
    /// The new configuration would lose an ingress that works.
    Failed(String),
}

/// `left` components are not ready. `blocked` has those of them that have had a problem for a while.
pub fn plan(
    left: usize,
    blocked: &BTreeMap<&str, String>,
    predecessor: &BTreeSet<String>,
) -> Start {
    if let Some(problem) = blocked.get("ingress").filter(|_| predecessor.contains("ingress")) {
        return Start::Failed(problem.clone());
    }
    if left > blocked.len() {
        return Start::InProgress;
    }
    let problems =
        Vec::from_iter(blocked.iter().map(|(name, problem)| format!("{name}: {problem}")));
    let takes_over = blocked.keys().all(|name| !predecessor.contains(*name));
    Start::Complete { problems: problems.join("; "), takes_over }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(left: usize, blocked: &[&str], predecessor: &[&str]) -> Start {
        let blocked = blocked.iter().map(|name| (*name, "port in use".to_owned())).collect();
        plan(left, &blocked, &predecessor.iter().map(ToString::to_string).collect())
    }

    #[test]
    fn a_blocked_component_neither_holds_up_a_start_nor_replaces_one_that_works() {
        let complete =
            |problems: &str, takes_over| Start::Complete { problems: problems.into(), takes_over };
        assert_eq!(check(0, &[], &["dns", "ingress"]), complete("", true));
        assert_eq!(check(2, &["ingress"], &["dns"]), Start::InProgress);
        assert_eq!(check(1, &["ingress"], &["dns"]), complete("ingress: port in use", true));
        assert_eq!(check(1, &["dns"], &["dns"]), complete("dns: port in use", false));
        assert_eq!(check(2, &["ingress"], &["ingress"]), Start::Failed("port in use".into()));
    }
}
