//! Results as text for a terminal.

use super::{Cause, Diagnosis, Finding, Problem, Survey, Verdict};
use crate::fields::Reference;
use crate::finding::{chain, chain_with_label, label, line, render};

const NAMED_OBJECTS: usize = 5;
const NEVER_CHECKED: &str =
    "This does not show that your application gives correct results: no request was sent to it.";

fn unchecked(all: &[String]) -> String {
    all.iter().map(|what| line(1, format!("Not checked: {what}"))).collect()
}

fn warnings(all: &[Finding], here: &str) -> String {
    let warning = |finding: &Finding| {
        let fix_label =
            if finding.cause == Cause::Expiry { "Fix" } else { "If this is not intended" };
        format!("Warning: {}", chain_with_label(finding, here, 0, fix_label))
    };
    all.iter().map(warning).collect()
}

impl Diagnosis {
    pub fn render(&self, object: &Reference) -> String {
        let (here, object) = (&object.namespace, label(object, &object.namespace));
        let checked = line(1, format!("Checked: {}.", self.checked.join("; ")));
        let text = match (&self.finding, self.verdict) {
            (Some(finding), _) => render(finding),
            (None, Verdict::Healthy) if self.checked == [super::ONLY_DELETION] => line(
                0,
                format!(
                    "{object} is not being deleted, which is all that is checked for this kind."
                ),
            ),
            (None, Verdict::Healthy) => {
                line(0, format!("No problem was found in {object}."))
                    + &checked
                    + &line(1, NEVER_CHECKED)
            }
            (None, Verdict::Warning) => {
                line(0, format!("{object} is not known to fail, but has a warning.")) + &checked
            }
            (None, _) => line(0, format!("The health of {object} is unknown.")) + &checked,
        };
        let observed: String = self.observed.iter().map(|text| line(1, text)).collect();
        text + &observed + &unchecked(&self.unchecked) + &warnings(&self.warnings, here)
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
        if !self.warnings.is_empty() {
            out += &(warnings(&self.warnings, here) + "\n");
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
            (Verdict::Warning, _) => format!("No failures found in {scope}, but see the warnings"),
            (Verdict::Unknown, _) => format!("The health of {scope} is unknown"),
            (_, 1) => format!("1 problem found in {scope}"),
            (_, count) => format!("{count} problems found in {scope}"),
        };
        out + &line(0, format!("{result}. Objects checked: {}.", self.objects))
            + &if self.verdict == Verdict::Healthy { line(1, NEVER_CHECKED) } else { String::new() }
            + &unchecked(&self.unchecked)
    }
}
