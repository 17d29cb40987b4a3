//! One link of a chain of causes.

use serde::Serialize;
use serde_json::Value;

use crate::fields::{Reference, controller, name, namespace, text};

/// Limits of one finding. An object's text can be megabytes long.
const MAX_EVIDENCE_LINES: usize = 12;
const MAX_LINE_CHARS: usize = 1000;

/// The type of a finding. Scripts read these names.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub enum Cause {
    #[default]
    Unknown,
    /// The finding's `causes` have it.
    Dependency,
    /// Stopped or limited on purpose. It is a problem only for an object that depends on it.
    Idle,
    Starting,
    AtLimit,
    BlocksEviction,
    Certificate,
    ComponentDown,
    Condition,
    Conflict,
    Cordoned,
    Crash,
    Deadline,
    Deletion,
    DnsBlocked,
    Evicted,
    Failed,
    Forbidden,
    Gate,
    Hook,
    Image,
    IngressDown,
    InvalidSetting,
    Loopback,
    Missing,
    MissingKey,
    Mount,
    NeverRuns,
    NoAddress,
    NoController,
    NoEndpoints,
    NoMatchingNode,
    NoRequest,
    NodeDown,
    NodeNetwork,
    NodePath,
    NodePressure,
    OutOfMemory,
    Paused,
    PolicyBlocked,
    PolicyUnenforced,
    PortClosed,
    Probe,
    Quota,
    Rejected,
    Sandbox,
    SelectsNothing,
    ServerErrors,
    StartError,
    Taint,
    TooLarge,
    Unbound,
    UnitSlip,
    Unschedulable,
    VolumeLost,
    WrongPort,
}

impl Cause {
    pub fn at(self, object: &Value, summary: impl AsRef<str>) -> Finding {
        let (kind, summary) = (text(object, &["kind"]), shorten(summary.as_ref()));
        let owner = controller(object).filter(|_| kind == "Pod");
        let id = owner.map_or(name(object), |owner| text(owner, &["name"]));
        Finding {
            object: Reference::to(object),
            cause: self,
            key: format!("{} {kind} {id} {summary}", namespace(object)),
            summary,
            in_progress: matches!(self, Self::Idle | Self::Starting),
            ..Finding::default()
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Finding {
    pub object: Reference,
    pub cause: Cause,
    /// Completes a sentence that begins with the object: `cannot be scheduled`.
    pub summary: String,
    pub evidence: Vec<String>,
    /// Empty if the causes have the fixes.
    pub fix: String,
    /// The cluster is still working on it, and nothing has failed.
    pub in_progress: bool,
    /// How many other objects have the same problem.
    pub alike: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log: Option<ContainerLog>,
    pub causes: Vec<Finding>,
    /// Equal for the findings that one fix resolves.
    #[serde(skip)]
    pub(super) key: String,
    /// The objects that `alike` counts.
    #[serde(skip)]
    pub(super) folded: Vec<Reference>,
}

/// The log that shows why a container failed.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct ContainerLog {
    pub container: String,
    pub previous: bool,
    /// The ID of the container that wrote it.
    #[serde(skip)]
    pub instance: String,
    /// Its last lines.
    pub lines: Vec<String>,
}

pub(super) fn shorten(line: &str) -> String {
    match line.char_indices().nth(MAX_LINE_CHARS) {
        Some((end, _)) => format!("{}...", &line[..end]),
        None => line.to_owned(),
    }
}

impl Finding {
    /// Makes it one problem with all findings of the same cause and subject.
    pub(super) fn shared(self, subject: impl AsRef<str>) -> Self {
        Self { key: format!("{:?} {}", self.cause, subject.as_ref()), ..self }
    }

    /// `None` without causes. It is in progress if all of them are.
    pub(super) fn caused_by(self, causes: impl IntoIterator<Item = Finding>) -> Option<Self> {
        let finding = self.because(causes);
        let in_progress = !finding.has_failed_cause();
        (!finding.causes.is_empty()).then(|| finding.in_progress(in_progress))
    }

    /// As evidence of another finding, of which it may not be the cause.
    pub(super) fn aside(&self) -> String {
        let Reference { kind, name, .. } = &self.object;
        format!("Also, {kind} {name} {}. {}", self.summary, self.evidence.join(" "))
    }

    /// Skips empty lines.
    pub(super) fn evidence<T: AsRef<str>>(mut self, lines: impl IntoIterator<Item = T>) -> Self {
        let lines = lines.into_iter().filter(|line| !line.as_ref().trim().is_empty());
        let room = MAX_EVIDENCE_LINES.saturating_sub(self.evidence.len());
        self.evidence.extend(lines.take(room).map(|line| shorten(line.as_ref().trim())));
        self
    }

    pub(super) fn fix(self, fix: impl AsRef<str>) -> Self {
        Self { fix: shorten(fix.as_ref()), ..self }
    }

    pub(super) fn in_progress(self, in_progress: bool) -> Self {
        Self { in_progress, ..self }
    }

    /// Folds the causes that are alike, and puts failures before what is still in progress.
    pub(super) fn because(mut self, causes: impl IntoIterator<Item = Finding>) -> Self {
        for cause in causes {
            match self.causes.iter_mut().find(|known| known.is_like(&cause)) {
                Some(known) if known.object == cause.object => {}
                Some(known) => {
                    known.alike += 1;
                    known.folded.push(cause.object);
                }
                None => self.causes.push(cause),
            }
        }
        self.causes.sort_by_key(|cause| cause.in_progress);
        self
    }

    pub(super) fn has_failed_cause(&self) -> bool {
        self.causes.iter().any(|cause| !cause.in_progress)
    }

    fn is_like(&self, other: &Self) -> bool {
        (&self.key, self.in_progress, self.causes.len())
            == (&other.key, other.in_progress, other.causes.len())
            && self.causes.iter().zip(&other.causes).all(|(one, other)| one.is_like(other))
    }

    /// This finding and its causes, depth first.
    pub fn flatten(&self) -> Vec<&Finding> {
        std::iter::once(self).chain(self.causes.iter().flat_map(Self::flatten)).collect()
    }
}
