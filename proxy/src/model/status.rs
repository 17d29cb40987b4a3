//! The state that the rule writer and the announcer of one node share.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

/// How long rules that are no longer updated still pass health checks. A restart takes less.
const STALE_AFTER: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Source {
    Rules,
    Announcer,
}

/// Clones share the state.
#[derive(Clone, Debug, Default)]
pub struct Status {
    /// The load balancer addresses whose rules are written and lead to an endpoint.
    pub(crate) served: watch::Sender<BTreeSet<IpAddr>>,
    problems: Arc<Mutex<BTreeMap<Source, String>>>,
    updates_stopped: Arc<OnceLock<Instant>>,
}

impl Status {
    /// Records that this process will not write rules again.
    pub(crate) fn stop_updates(&self) {
        self.updates_stopped.get_or_init(Instant::now);
    }

    /// True if the rules may lead to pods that no longer exist.
    pub(crate) fn is_stale(&self) -> bool {
        self.updates_stopped.get().is_some_and(|since| since.elapsed() >= STALE_AFTER)
    }

    pub(crate) fn has_problem(&self, source: Source) -> bool {
        self.problems.lock().contains_key(&source)
    }

    /// Sets or clears the problem of `source`, and sends all problems as one line.
    pub(crate) fn report(
        &self,
        to: &watch::Sender<Option<String>>,
        source: Source,
        problem: Option<&str>,
    ) {
        let mut problems = self.problems.lock();
        match problem {
            Some(text) => {
                problems.insert(source, Vec::from_iter(text.split_whitespace()).join(" "))
            }
            None => problems.remove(&source),
        };
        let line = problems.values().cloned().reduce(|all, next| format!("{all}; {next}"));
        if *to.borrow() != line {
            to.send_replace(line);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_source_does_not_clear_the_problem_of_another() {
        let (status, line) = (Status::default(), watch::Sender::default());
        for (source, problem, expected) in [
            (Source::Announcer, Some("no link"), Some("no link")),
            (Source::Rules, Some("bad\n  rule"), Some("bad rule; no link")),
            (Source::Announcer, None, Some("bad rule")),
            (Source::Rules, None, None),
        ] {
            status.report(&line, source, problem);
            assert_eq!(line.borrow().as_deref(), expected);
        }
    }
}
