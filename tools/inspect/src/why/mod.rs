//! Explains why an object is not healthy, as a chain of causes that ends in a fix.
//!
//! It runs the `checks`, and turns their findings into a verdict. What a check could not read makes
//! the verdict unknown.

mod render;
mod survey;

use serde::Serialize;
use serde_json::Value;
use skiff_proto::model::Change;

pub use crate::checks::{
    PodState, Store, explain, has_readiness, ingress_address, node_problems, pod_state,
};
use crate::checks::{changes, check};
pub use crate::finding::{Cause, Finding, render};
pub use crate::snapshot::{Facts, Observer, resolve};
pub use survey::{Problem, Survey, survey};

/// The logs that one diagnosis or survey shows.
const MAX_LOGS: usize = 10;
const ONLY_DELETION: &str = "only that it is not being deleted";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    Healthy,
    /// Nothing is known to fail, but something may not be intended.
    Warning,
    Broken,
    /// Something could not be checked, or is still in progress.
    Unknown,
}

impl Verdict {
    /// `is_failure` is `None` without a finding, and false for one that is in progress.
    fn of(is_failure: Option<bool>, unchecked: &[String], warnings: &[Finding]) -> Self {
        match is_failure {
            Some(true) => Self::Broken,
            None if unchecked.is_empty() && warnings.is_empty() => Self::Healthy,
            None if unchecked.is_empty() => Self::Warning,
            _ => Self::Unknown,
        }
    }
}

#[derive(Debug, Serialize)]
pub struct Diagnosis {
    pub verdict: Verdict,
    /// A healthy object has one only if it is idle.
    pub finding: Option<Finding>,
    pub warnings: Vec<Finding>,
    /// Figures about the object, such as how full a volume is.
    pub observed: Vec<String>,
    pub checked: Vec<&'static str>,
    pub unchecked: Vec<String>,
}

pub fn diagnose(facts: Facts<'_>, object: &Value) -> Diagnosis {
    let (mut finding, mut notes) = facts.noting(|facts| check(facts, object));
    add_logs(facts, finding.iter_mut().collect());
    if notes.checked.is_empty() {
        notes.checked.push(ONLY_DELETION);
    }
    let problem = finding.as_mut().filter(|finding| finding.cause != Cause::Idle);
    let is_failure = problem.as_ref().map(|problem| !problem.in_progress);
    if let Some(problem) = problem.filter(|problem| !problem.in_progress) {
        changes::add(facts, problem, &[]);
        notes.warnings.retain(|warning| !problem.includes(warning));
    }
    let own = crate::fields::Reference::to(object);
    let observed =
        notes.observed.into_iter().filter(|(about, _)| *about == own && finding.is_none());
    Diagnosis {
        verdict: Verdict::of(is_failure, &notes.unchecked, &notes.warnings),
        observed: observed
            .map(|(_, text)| text)
            .filter(|text| notes.warnings.iter().all(|of| !of.evidence.contains(text)))
            .collect(),
        finding,
        warnings: notes.warnings,
        checked: notes.checked,
        unchecked: notes.unchecked,
    }
}

impl Diagnosis {
    /// For a failure that was found without the checks of the object.
    pub fn of(finding: Finding) -> Self {
        Self {
            verdict: Verdict::Broken,
            finding: Some(finding),
            warnings: Vec::new(),
            observed: Vec::new(),
            checked: Vec::new(),
            unchecked: Vec::new(),
        }
    }
}

/// How an object that does not exist has ended, if its `history` shows that.
pub fn deleted(facts: Facts<'_>, history: &[Change]) -> Option<Finding> {
    let mut finding = changes::deleted(facts, history)?;
    add_logs(facts, vec![&mut finding]);
    Some(finding)
}

/// Starts with the last finding.
fn add_logs(facts: Facts<'_>, mut pending: Vec<&mut Finding>) {
    let mut count = 0;
    while let Some(Finding { object, log, causes, .. }) = pending.pop().filter(|_| count < MAX_LOGS)
    {
        pending.extend(causes.iter_mut().rev());
        if let Some(log) = log {
            log.lines = facts.log_of(object, log).to_vec();
            count += 1;
        }
    }
}
