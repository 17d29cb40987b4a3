//! A finding as text for a terminal.

use super::Finding;

pub fn render(finding: &Finding) -> String {
    let mut out = String::new();
    write_finding(&mut out, finding, 0);
    out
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
