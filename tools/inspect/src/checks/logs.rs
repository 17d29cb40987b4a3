//! What the last lines of a running container's log show.

use serde_json::Value;

use super::{Cause, ContainerLog, Facts, Finding, files, storage, variables};
use crate::advice::Advice;
use crate::fields::items;

/// A program that has been silent for this long has stopped reporting its errors.
const RECENT_LOG_SECONDS: i64 = 40;
/// What programs print when a connection fails, in lowercase.
const COMPLAINTS: [&str; 21] = [
    "bad address",
    "can't",
    "cannot",
    "could not",
    "couldn't",
    "econnreset",
    "enotfound",
    "error",
    "etimedout",
    "exception",
    "fail",
    "no such host",
    "not known",
    "nxdomain",
    "refused",
    "retry",
    "timed out",
    "timeout",
    "unable",
    "unreachable",
    "waiting for",
];

/// The log of a running container that ends with a failure.
pub fn complaint(facts: Facts<'_>, pod: &Value) -> Option<ContainerLog> {
    ContainerLog::of_running(pod).find(|log| {
        let mut latest = facts.quiet().log(pod, log).iter().rev();
        latest
            .find(|line| is_complaint(line) || is_success(line))
            .is_some_and(|line| is_complaint(line))
    })
}

fn is_success(line: &str) -> bool {
    let line = line.to_lowercase();
    ["complete", "connected", "finished", "succe"].iter().any(|word| line.contains(word))
}

fn is_complaint(line: &str) -> bool {
    let line = line.to_lowercase();
    COMPLAINTS.iter().any(|word| line.contains(word))
}

/// True if `clue` is in the text, and not only inside a longer word, as "lock" is in "clock".
pub fn mentions(text: &str, clue: &str) -> bool {
    let begins_word = |(start, _): (usize, &str)| !text[..start].ends_with(char::is_alphabetic);
    if clue.starts_with(char::is_alphabetic) {
        text.match_indices(clue).any(begins_word)
    } else {
        text.contains(clue)
    }
}

/// True if two of a log's last four lines are errors.
pub fn keeps_complaining(lines: &[String]) -> bool {
    lines.iter().rev().take(4).filter(|line| is_complaint(line)).count() >= 2
}

/// A single line counts only with its level, because settings also have words such as `timeout`.
fn reports_errors(lines: &[String]) -> bool {
    let levels = ["ERROR", "FATAL", "level=error", r#""level":"error""#];
    keeps_complaining(lines)
        || lines.iter().any(|line| levels.iter().any(|level| line.contains(level)))
}

/// An error in the log of a ready pod that its files or variables explain.
pub fn failure(facts: Facts<'_>, pod: &Value) -> Option<Finding> {
    let failing = complaint(facts, pod);
    let is_failing = failing.is_some();
    let log = failing.or_else(|| ContainerLog::of_running(pod).next())?;
    let spec =
        items(&pod["spec"]["containers"]).iter().find(|spec| spec["name"] == log.container)?;
    let lines = facts.quiet().log(pod, &log);
    // A program can report an error once and do without. A missing file is often a client's request.
    let repeated = lines.iter().filter(|line| {
        let cause = files::explain(facts, pod, spec, [*line].into_iter());
        cause.is_some_and(|cause| cause.cause != Cause::Mount)
    });
    let is_repeated = repeated.count() > 1;
    let output = lines.join("\n");
    let mut variables =
        variables::suspects(facts, pod, spec, if is_failing { &output } else { "" });
    variables.extend(is_failing.then(|| storage::suspects(facts, pod)).into_iter().flatten());
    let is_named = |clue: &String| is_failing && mentions(&output.to_lowercase(), clue);
    let variable = variables.into_iter().find(|(clues, _)| clues.iter().any(is_named));
    let is_evident = is_repeated || variable.is_some();
    let cause =
        variable.map(|(_, cause)| cause).or_else(|| files::explain(facts, pod, spec, lines.iter()));
    let summary = format!("logs errors in its container {}", log.container);
    let latest = ContainerLog { since_seconds: Some(RECENT_LOG_SECONDS), ..log.clone() };
    let log = Some(ContainerLog { lines: lines.to_vec(), ..log });
    match cause {
        Some(cause) if is_evident => {
            return Some(Finding { log, ..Cause::Dependency.at(pod, summary) }.because([cause]));
        }
        Some(cause) => facts.warn(cause),
        None if is_failing && reports_errors(facts.quiet().log(pod, &latest)) => {
            facts.warn(
                Finding { log, ..Cause::LoggedErrors.at(pod, summary) }
                    .advise(Advice::ReadContainerLog),
            );
        }
        None => {}
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clue_begins_a_word_and_a_refused_connection_is_a_complaint() {
        for (line, expected) in
            [("db/lock is held", true), ("locked", true), ("blocked by the clock", false)]
        {
            assert_eq!(mentions(line, "lock"), expected, "{line}");
        }
        assert!(is_complaint("connect ECONNREFUSED 10.43.0.7:5432"));
    }
}
