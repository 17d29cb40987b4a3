//! One link of a chain of causes.

use serde::Serialize;
use serde_json::Value;

use crate::fields::Reference;

/// Limits of one finding. An object's text can be megabytes long.
const MAX_EVIDENCE_LINES: usize = 12;
const MAX_LINE_CHARS: usize = 600;

#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Finding {
    pub object: Reference,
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
}

/// The log that shows why a container failed.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct ContainerLog {
    pub container: String,
    pub previous: bool,
    /// The ID of the container that wrote it.
    #[serde(skip)]
    pub instance: String,
    /// Its last lines, once `LogTails` has read them.
    pub lines: Vec<String>,
}

pub(super) fn shorten(line: &str) -> String {
    match line.char_indices().nth(MAX_LINE_CHARS) {
        Some((end, _)) => format!("{}...", &line[..end]),
        None => line.to_owned(),
    }
}

impl Finding {
    pub(super) fn new(object: &Value, summary: impl AsRef<str>) -> Self {
        Self {
            object: Reference::to(object),
            summary: shorten(summary.as_ref()),
            ..Self::default()
        }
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
                Some(known) => known.alike += 1 + cause.alike,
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
        (&self.object.kind, &self.summary, self.causes.len())
            == (&other.object.kind, &other.summary, other.causes.len())
            && self.causes.iter().zip(&other.causes).all(|(one, other)| one.is_like(other))
    }

    /// This finding and its causes, depth first.
    pub fn flatten(&self) -> Vec<&Finding> {
        std::iter::once(self).chain(self.causes.iter().flat_map(Self::flatten)).collect()
    }
}
