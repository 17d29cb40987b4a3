//! What the autoscaler remembers of a node group: its request, its running command and its failures.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use skiff_proto::Object;
use skiff_proto::model::Node;

use super::super::settings::Group;
use super::cluster::{Cluster, State};
use super::{Action, Command};

/// How long a machine may take to register, and a node to become ready.
pub const PROVISION_TIMEOUT: Duration = Duration::from_secs(15 * 60);
const INITIAL_BACKOFF: Duration = Duration::from_secs(5 * 60);
const MAX_BACKOFF: Duration = Duration::from_secs(30 * 60);
/// After this long without a failure, the backoff starts again from its initial value.
const BACKOFF_RESET: Duration = Duration::from_secs(3 * 3600);
/// A failure is reported until its next attempt has had time to start.
const REPORT_MARGIN: Duration = Duration::from_secs(30);
/// A scale-up waits this long for a group's running command, and then uses the other groups.
const SLOW_COMMAND: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    Grow,
    Remove,
    Template,
}

/// Nodes that were requested, until all of them are ready.
#[derive(Default)]
pub struct Request {
    /// The number of nodes wanted, without draining ones, so that a removal does not change it.
    pub size: usize,
    /// The size that the command last accepted. It is 0 for a request of an earlier leader.
    pub accepted: usize,
    pub since: Duration,
    /// The pods that get an Event when the command ends.
    pub pods: Vec<Arc<Object>>,
    /// The change as those Events show it.
    pub summary: String,
}

struct Failure {
    message: String,
    backoff: Duration,
    retry_at: Duration,
}

pub struct GroupState {
    pub limits: Group,
    pub request: Option<Request>,
    /// The command in progress, and when it started.
    pub running: Option<(Command, Duration)>,
    /// What the command last printed, and when.
    pub template: Option<(Node, Duration)>,
    /// No drain starts before this time, because one has failed.
    pub next_drain: Duration,
    failures: BTreeMap<Operation, Failure>,
}

impl GroupState {
    pub fn new(limits: Group) -> Self {
        let (next_drain, failures) = (Duration::ZERO, BTreeMap::new());
        Self { limits, request: None, running: None, template: None, next_drain, failures }
    }

    /// The number of requested machines that have not registered.
    pub fn missing(&self, staying: usize) -> usize {
        self.request.as_ref().map_or(0, |request| request.size.saturating_sub(staying))
    }

    pub fn is_slow(&self, now: Duration) -> bool {
        self.running.as_ref().is_some_and(|(_, since)| now >= *since + SLOW_COMMAND)
    }

    pub fn is_backed_off(&self, operation: Operation, now: Duration) -> bool {
        self.failures.get(&operation).is_some_and(|failure| now < failure.retry_at)
    }

    pub fn can_run(&self, operation: Operation, now: Duration) -> bool {
        self.running.is_none() && !self.is_backed_off(operation, now)
    }

    pub fn run(&mut self, command: Command, now: Duration) -> Action {
        self.running = Some((command.clone(), now));
        Action::Run { group: self.limits.name.clone(), command }
    }

    pub fn succeed(&mut self, operation: Operation) {
        self.failures.remove(&operation);
    }

    /// Backs the operation off. Returns the time of the next attempt, and the Event.
    pub fn fail(&mut self, operation: Operation, error: &str, now: Duration) -> (Duration, Action) {
        let (verb, reason) = match operation {
            Operation::Grow => ("scale up", "FailedToScaleUpGroup"),
            Operation::Remove => ("remove a node of", "ScaleDownFailed"),
            Operation::Template => ("get a template for", "FailedToScaleUpGroup"),
        };
        let message = format!(
            "cannot {verb} the node group {}: {error}. Check the program of --node-group-command",
            self.limits.name
        );
        let last = self.failures.get(&operation).filter(|last| now < last.retry_at + BACKOFF_RESET);
        let backoff = last.map_or(INITIAL_BACKOFF, |last| (last.backoff * 2).min(MAX_BACKOFF));
        let retry_at = now + backoff;
        self.failures.insert(operation, Failure { message: message.clone(), backoff, retry_at });
        (retry_at, Action::Warning { about: super::requests_reference(), reason, message })
    }

    /// A failure stays visible while another attempt is in progress.
    pub fn problem(&self, now: Duration) -> Option<&str> {
        let current = self.failures.iter().find(|(operation, failure)| {
            let is_retrying = match operation {
                Operation::Grow => self.request.is_some(),
                _ => self.running.as_ref().is_some_and(|(c, _)| c.operation() == **operation),
            };
            is_retrying || now < failure.retry_at + REPORT_MARGIN
        });
        current.map(|(_, failure)| failure.message.as_str())
    }

    /// Ends the request if its nodes are ready or overdue. Returns the Event for overdue ones.
    pub fn check_request(
        &mut self,
        cluster: &Cluster,
        index: usize,
        now: Duration,
    ) -> Option<Action> {
        let is_growing = matches!(self.running, Some((Command::Grow(_), _)));
        let request = self.request.as_ref().filter(|_| !is_growing)?;
        let missing = self.missing(cluster.staying(index));
        let starting = cluster.count(index, State::Starting);
        if missing + starting == 0 {
            self.request = None;
            if !self.is_backed_off(Operation::Grow, now) {
                self.succeed(Operation::Grow);
            }
            return None;
        }
        if now < request.since + PROVISION_TIMEOUT {
            return None;
        }
        // An earlier leader may have stopped before it ran the command.
        self.request.take().filter(|request| request.accepted > 0)?;
        let error = format!(
            "after 15 minutes, {missing} of its machines have not joined and {starting} are not ready"
        );
        Some(self.fail(Operation::Grow, &error, now).1)
    }
}
