//! Results as text for a terminal.

use super::{Diagnosis, Finding, Problem, Survey, Verdict};
use crate::fields::Reference;

const NAMED_OBJECTS: usize = 5;

/// Pods write logs and messages, so control characters must not reach the terminal.
fn line(depth: usize, text: impl AsRef<str>) -> String {
    format!("{}{}\n", "  ".repeat(depth), text.as_ref().replace(char::is_control, " "))
}

/// With its namespace, if that is not `here`.
fn label(Reference { kind, namespace, name, .. }: &Reference, here: &str) -> String {
    if namespace.is_empty() || namespace == here {
        format!("{kind} {name}")
    } else {
        format!("{kind} {namespace}/{name}")
    }
}

fn unchecked(all: &[String]) -> String {
    all.iter().map(|what| line(1, format!("Not checked: {what}"))).collect()
}

pub fn render(finding: &Finding) -> String {
    chain(finding, &finding.object.namespace, 0)
}

fn chain(finding: &Finding, here: &str, depth: usize) -> String {
    let because = if depth == 0 { "" } else { "because " };
    let alike = if finding.alike == 0 {
        String::new()
    } else {
        format!(" (and {} more like it)", finding.alike)
    };
    let mut out = line(
        depth,
        format!("{because}{} {}{alike}", label(&finding.object, here), finding.summary),
    );
    out.extend(finding.evidence.iter().map(|evidence| line(depth + 1, evidence)));
    if let Some(log) = finding.log.as_ref().filter(|log| !log.lines.is_empty()) {
        out += &line(depth + 1, "Its log ends with:");
        out.extend(log.lines.iter().map(|text| line(depth + 1, format!("| {text}"))));
    }
    if !finding.fix.is_empty() {
        out += &line(depth + 1, format!("Fix: {}", finding.fix));
    }
    out.extend(finding.causes.iter().map(|cause| chain(cause, here, depth + 1)));
    out
}

impl Diagnosis {
    pub fn render(&self, object: &Reference) -> String {
        let object = label(object, &object.namespace);
        let checked = line(1, format!("Checked: {}.", self.checked.join("; ")));
        let text = match (&self.finding, self.verdict) {
            (Some(finding), _) => render(finding),
            (None, Verdict::Healthy) if self.checked == [super::ONLY_DELETION] => line(
                0,
                format!(
                    "{object} is not being deleted, which is all that is checked for this kind."
                ),
            ),
            (None, Verdict::Healthy) => line(0, format!("{object} has no problem.")) + &checked,
            (None, _) => line(0, format!("The health of {object} is unknown.")) + &checked,
        };
        text + &unchecked(&self.unchecked)
    }
}

impl Survey {
    pub fn render(&self, here: &str) -> String {
        let mut out = String::new();
        for Problem { root, affected, affected_count } in &self.problems {
            out += if root.in_progress { "Waiting: " } else { "" };
            out += &chain(root, here, 0);
            let mut names: Vec<_> =
                affected.iter().take(NAMED_OBJECTS).map(|object| label(object, here)).collect();
            names.extend(
                (*affected_count > NAMED_OBJECTS)
                    .then(|| format!("and {} more", affected_count - NAMED_OBJECTS)),
            );
            out.extend(
                (!names.is_empty()).then(|| line(1, format!("Affects: {}", names.join(", ")))),
            );
            out += "\n";
        }
        let scope = if here.is_empty() {
            "the cluster".to_owned()
        } else {
            format!("the namespace {here}")
        };
        let result = match (
            self.verdict,
            self.problems.iter().filter(|one| !one.root.in_progress).count(),
        ) {
            (Verdict::Healthy, _) => format!("No problems found in {scope}"),
            (Verdict::Unknown, _) => format!("The health of {scope} is unknown"),
            (_, 1) => format!("1 problem found in {scope}"),
            (_, count) => format!("{count} problems found in {scope}"),
        };
        out + &line(0, format!("{result}. Objects checked: {}.", self.objects))
            + &unchecked(&self.unchecked)
    }
}
