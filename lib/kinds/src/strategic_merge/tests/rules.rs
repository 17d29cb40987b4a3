//! The cases of `rules.txt`.

use serde_json::Value;

use super::merged;
use crate::tree::{Duplicates, from_yaml};

const RULES: &str = include_str!("rules.txt");

#[test]
fn rules() {
    let (mut count, mut wrong) = (0, Vec::new());
    let mut table = crate::kinds()[0].fields;
    for case in RULES.split("\n\n") {
        let lines: Vec<&str> = case.lines().filter(|line| !line.starts_with('#')).collect();
        match lines.as_slice() {
            [] => {}
            [kind] => table = table_of(kind),
            [title, steps @ ..] => {
                count += 1;
                let told = check(table, steps);
                wrong.extend(told.map(|why| format!("{title}\n    {why}\n")));
            }
        }
    }
    // A case that lacks its blank line would be read as part of the one before it, and not run.
    let patches = RULES.lines().filter(|line| line.trim_start().starts_with("patch ")).count();
    assert!(count > 0 && count == patches, "{count} cases ran, but rules.txt has {patches}");
    assert!(wrong.is_empty(), "{} of {count} rules are broken:\n{}", wrong.len(), wrong.concat());
}

fn table_of(line: &str) -> &'static crate::FieldTable {
    let mut kinds = crate::kinds().iter();
    let named = |k: &&&crate::Kind| line == format!("kind {} {}", k.resource.api_version(), k.kind);
    kinds.find(named).expect(line).fields
}

/// What is wrong, if anything.
fn check(table: &'static crate::FieldTable, steps: &[&str]) -> Option<String> {
    let step = |word: &str| {
        let found = steps.iter().find_map(|step| step.trim().strip_prefix(word));
        found.map(str::trim)
    };
    let yaml = |text: &str| -> Value {
        from_yaml(text, Duplicates::Refused).unwrap_or_else(|why| panic!("{text}: {why}"))
    };
    let now = yaml(step("now ").expect("an object"));
    let found = merged(table, &now, &yaml(step("patch ").expect("a patch")));
    match (found, step("is "), step("refused ")) {
        (Ok(found), Some(expected), _) if found == yaml(expected) => None,
        (Err(why), _, Some(expected)) if why.contains(expected) => None,
        (found, ..) => Some(format!("it is {found:?}")),
    }
}
