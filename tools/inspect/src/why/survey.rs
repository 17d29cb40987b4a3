//! The root causes in a namespace or in the cluster.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde_json::Value;
use skiff_proto::resource::{CUSTOM_RESOURCE_DEFINITIONS, ENDPOINT_SLICES, NAMESPACES};

use super::{Cause, Facts, Finding, Verdict, add_logs};
use crate::checks::{changes, check_for, conditions, explain, group};
use crate::fields::{Reference, controller, is_terminating, text};

const MAX_AFFECTED: usize = 20;
/// The problems for which recent changes are looked up.
const MAX_WITH_CHANGES: usize = 10;

#[derive(Debug, Serialize)]
pub struct Survey {
    pub verdict: Verdict,
    /// Failures come first, and among them those that affect the most objects.
    pub problems: Vec<Problem>,
    pub warnings: Vec<Finding>,
    /// How many objects were checked.
    pub objects: usize,
    pub unchecked: Vec<String>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Problem {
    #[serde(flatten)]
    pub root: Finding,
    /// The first of the other objects that it breaks. Pods come last.
    pub affected: Vec<Reference>,
    pub affected_count: usize,
}

/// An empty namespace stands for the cluster.
pub fn survey(facts: Facts<'_>, namespace: &str) -> Survey {
    let ((objects, findings), mut notes) = facts.noting(|facts| {
        let all = subjects(facts, namespace);
        let own = all.iter().filter(|object| !is_covered(object));
        let findings = own.filter_map(|object| {
            // Many custom objects are only configuration.
            let facts = if conditions::is_silent(object) { facts.quiet() } else { facts };
            // Pods come and go in every rollout.
            explain(facts, object)
                .filter(|found| !found.in_progress || controller(object).is_none())
        });
        (all.len(), findings.collect::<Vec<_>>())
    });
    notes.warnings.retain(|warning| !findings.iter().any(|finding| finding.includes(warning)));
    let mut roots = Roots::new();
    findings.iter().for_each(|finding| collect(finding, false, &[], &mut roots));
    let problem = |(root, is_failure, affected): (&Finding, bool, BTreeSet<&Reference>)| {
        let mut affected: Vec<_> =
            affected.into_iter().filter(|other| **other != root.object).collect();
        affected.sort_by_key(|object| object.kind == "Pod");
        Problem {
            root: Finding {
                causes: Vec::new(),
                alike: 0,
                in_progress: !is_failure,
                ..root.clone()
            },
            affected_count: affected.len(),
            affected: affected.into_iter().take(MAX_AFFECTED).cloned().collect(),
        }
    };
    let mut problems: Vec<Problem> = roots.into_values().map(problem).collect();
    let intended = problems.extract_if(.., |problem| may_be_intended(&problem.root));
    notes.warnings.extend(intended.map(|problem| problem.root));
    problems.sort_by_key(|problem| (problem.root.in_progress, Reverse(problem.affected_count)));
    add_logs(facts, problems.iter_mut().rev().map(|problem| &mut problem.root).collect());
    for problem in problems.iter_mut().filter(|of| !of.root.in_progress).take(MAX_WITH_CHANGES) {
        changes::add(facts, &mut problem.root, &problem.affected);
    }
    let is_failure = problems.first().map(|first| !first.root.in_progress);
    let verdict = Verdict::of(is_failure, &notes.unchecked, &notes.warnings);
    Survey { verdict, problems, warnings: notes.warnings, objects, unchecked: notes.unchecked }
}

/// A workload that is switched off, a strict disruption budget, or a DaemonSet for a type of node
/// that the cluster lacks.
fn may_be_intended(root: &Finding) -> bool {
    (root.cause == Cause::Idle && root.in_progress)
        || root.cause == Cause::BlocksEviction
        || (root.cause == Cause::NoMatchingNode && root.object.kind == "DaemonSet")
}

impl Survey {
    /// For a failure that makes all other checks pointless.
    pub fn of(finding: Finding) -> Self {
        let (problems, warnings, unchecked) = Default::default();
        Self { verdict: Verdict::Broken, problems, warnings, objects: 0, unchecked }.with(finding)
    }

    /// Adds a failure of the whole cluster.
    pub fn with(mut self, root: Finding) -> Self {
        self.problems.insert(0, Problem { root, affected: Vec::new(), affected_count: 0 });
        Self { verdict: Verdict::Broken, ..self }
    }

    /// Adds a warning about the whole cluster.
    pub fn with_warning(mut self, warning: Finding) -> Self {
        self.warnings.push(warning);
        if self.verdict == Verdict::Healthy {
            self.verdict = Verdict::Warning;
        }
        self
    }
}

fn subjects<'a>(facts: Facts<'a>, namespace: &str) -> Vec<&'a Value> {
    // The built-in kinds do not have to wait for discovery.
    let built_in =
        skiff_kinds::kinds().iter().map(|kind| (&kind.resource, kind.kind, kind.namespaced));
    let served = facts.kinds().unwrap_or_default().iter();
    let served = served.filter(|info| info.verbs.iter().any(|verb| verb == "watch"));
    let kinds = built_in.chain(served.map(|info| (&info.resource, &*info.kind, info.namespaced)));
    let mut seen = BTreeSet::new();
    let wanted = kinds.filter(|(resource, kind, namespaced)| {
        (*namespaced || namespace.is_empty())
            // They can take megabytes.
            && **resource != CUSTOM_RESOURCE_DEFINITIONS
            && (check_for(&resource.group, kind).is_some() || [NAMESPACES, ENDPOINT_SLICES].contains(resource))
            && seen.insert(resource.group_resource())
    });
    let all = wanted.flat_map(|(resource, ..)| facts.each(resource, namespace));
    all.chain(facts.quiet().find(&NAMESPACES, "", namespace)).collect()
}

/// True if the checks of other objects include this one.
fn is_covered(object: &Value) -> bool {
    let is_workload = |owner: &Value| {
        matches!(group(owner), "apps" | "batch")
            || text(owner, &["kind"]) == "ReplicationController"
    };
    !is_terminating(object)
        && (controller(object).is_some_and(is_workload) || object["kind"] == "ServiceAccount")
}

type Roots<'a> = BTreeMap<(bool, &'a str), (&'a Finding, bool, BTreeSet<&'a Reference>)>;

/// What is idle or in progress is a failure if it is the only explanation for one.
fn collect<'a>(
    finding: &'a Finding,
    has_failed: bool,
    above: &[&'a Reference],
    roots: &mut Roots<'a>,
) {
    let path: Vec<_> =
        above.iter().copied().chain([&finding.object]).chain(&finding.folded).collect();
    let has_failed = has_failed || !finding.in_progress;
    let follows_all =
        finding.in_progress || (finding.fix.is_empty() && !finding.has_failed_cause());
    let mut causes =
        finding.causes.iter().filter(|cause| follows_all || !cause.in_progress).peekable();
    if causes.peek().is_none() {
        let root = roots.entry((finding.in_progress, &finding.key));
        let (_, is_failure, affected) = root.or_insert_with(|| (finding, false, BTreeSet::new()));
        *is_failure |= has_failed;
        affected.extend(&path);
    }
    causes.for_each(|cause| collect(cause, has_failed, &path, roots));
}
