//! Release 936b530 accepts `delete --cascade orphan` and a few more values after a space. kubectl
//! requires `=` for these flags and would delete an object named `orphan`, with its dependents.
//! Scripts written for that release must keep their meaning.

use std::ffi::OsString;

/// The flags of a verb that take a value after a space, with their values.
fn flags(verb: &str) -> &'static [(&'static str, &'static [&'static str])] {
    match verb {
        "apply" | "create" => &[
            ("--dry-run", &["client", "server"]),
            ("--validate", &["strict", "warn", "ignore", "true", "false"]),
        ],
        "delete" => &[
            ("--cascade", &["background", "foreground", "orphan", "true", "false"]),
            ("--wait", &["true", "false"]),
        ],
        "describe" => &[("--show-events", &["true", "false"])],
        "api-resources" => &[("--namespaced", &["true", "false"])],
        _ => &[],
    }
}

/// The command line with `=` between these flags and their values. `None` if it has no such pair.
pub fn join(verb: &str, words: &[OsString]) -> Option<Vec<OsString>> {
    let mut joined = Vec::new();
    let mut rest = words.iter().peekable();
    while let Some(word) = rest.next_if(|word| *word != "--") {
        let values = flags(verb).iter().find(|(flag, _)| word == flag).map(|(_, values)| values);
        let value =
            values.and_then(|values| rest.next_if(|next| values.iter().any(|v| *next == v)));
        let mut word = word.clone();
        if let Some(value) = value {
            word.push("=");
            word.push(value);
        }
        joined.push(word);
    }
    joined.extend(rest.cloned());
    (joined.len() < words.len()).then_some(joined)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn joined(verb: &str, line: &str) -> Option<String> {
        let words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        join(verb, &words).map(|words| words.join(" ".as_ref()).to_string_lossy().into_owned())
    }

    #[test]
    fn only_known_values_before_a_double_dash_are_joined() {
        let line = "delete rs web --cascade orphan --wait false";
        let expected = "delete rs web --cascade=orphan --wait=false";
        assert_eq!(joined("delete", line).as_deref(), Some(expected));
        assert_eq!(joined("delete", "delete rs --cascade web"), None);
        assert_eq!(joined("create", "create job a --image b -- run --dry-run server"), None);
        assert_eq!(joined("run", "run --dry-run server"), None);
    }
}
