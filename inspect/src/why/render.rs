//! A finding as text for a terminal.

use serde_json::Value;

use super::Finding;
use crate::fields::{name, text};
use crate::objects::Objects;

pub fn render(finding: &Finding) -> String {
    let mut out = String::new();
    write_finding(&mut out, finding, 0);
    out
}

/// For an Ingress without a finding. Its Events are no findings, because they remain after a fix.
pub fn render_ingress(objects: &Objects, ingress: &Value) -> String {
    let warnings = objects.events(ingress).into_iter().filter(|event| event["type"] == "Warning");
    let line = |event| format!("  {}\n", text(event, &["message"]).replace(char::is_control, " "));
    match &*warnings.map(line).collect::<String>() {
        "" => format!(
            "Ingress {} has no problem with its Services, and no recent warnings.\n",
            name(ingress)
        ),
        lines => format!(
            "Ingress {} has no problem with its Services, but these warnings may still apply:\n{lines}",
            name(ingress)
        ),
    }
}

fn write_finding(out: &mut String, finding: &Finding, depth: usize) {
    let indent = "  ".repeat(depth);
    // Pods write logs and messages, so control characters must not reach the terminal.
    let mut line =
        |text: String| *out += &format!("{indent}{}\n", text.replace(char::is_control, " "));
    let Finding { object, summary, .. } = finding;
    let because = if depth == 0 { "" } else { "because " };
    let alike = if finding.alike == 0 {
        String::new()
    } else {
        format!(" (and {} more like it)", finding.alike)
    };
    line(format!("{because}{} {} {summary}{alike}", object.kind, object.name));
    finding.evidence.iter().for_each(|evidence| line(format!("  {evidence}")));
    if let Some(log) = finding.log.as_ref().filter(|log| !log.lines.is_empty()) {
        line("  Its log ends with:".to_owned());
        log.lines.iter().for_each(|text| line(format!("  | {text}")));
    }
    if !finding.fix.is_empty() {
        line(format!("  Fix: {}", finding.fix));
    }
    finding.causes.iter().for_each(|cause| write_finding(out, cause, depth + 1));
}
