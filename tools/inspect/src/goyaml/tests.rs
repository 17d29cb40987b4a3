use serde_json::json;

use super::*;

/// Each as kubectl 1.32 prints it: `create configmap c --from-literal=k=TEXT --dry-run=client -o yaml`.
#[test]
fn texts_as_kubectl_prints_them() {
    let known: Vec<(String, String)> =
        serde_json::from_str(include_str!("texts.json")).expect("a list of pairs");
    // Below `data`, since where a line ends depends on where it begins.
    let printed = |given: &str| {
        let whole = text(&json!({"data": {"k": given}}));
        let lines = whole.split_inclusive('\n').skip(1);
        lines.map(|line| line.strip_prefix("  ").unwrap_or(line)).collect::<String>()
    };
    let wrong = |(given, expected): &&(String, String)| printed(given) != **expected;
    for (given, expected) in known.iter().filter(wrong) {
        eprintln!("{given:?}: {:?} instead of {expected:?}", printed(given));
    }
    assert_eq!(known.iter().filter(wrong).count(), 0, "see above");
}

#[test]
fn lists_stand_below_their_key_and_maps_within() {
    let value =
        json!({"a": [{"b": 1, "c": [1.5, null]}, "x", [true, []]], "d": {"e": {}}, "f": "a\nb"});
    assert_eq!(
        text(&value),
        "a:\n- b: 1\n  c:\n  - 1.5\n  - null\n- x\n- - true\n  - []\nd:\n  e: {}\nf: |-\n  a\n  b\n"
    );
    assert_eq!(text(&json!([])), "[]\n");
    assert_eq!(text(&json!("x")), "x\n");
    assert_eq!(text(&json!({"x".repeat(129): 1})), format!("? {}\n: 1\n", "x".repeat(129)));
}

/// Whatever is written means the same when it is read.
#[test]
fn texts_come_back() {
    let known: Vec<(String, String)> =
        serde_json::from_str(include_str!("texts.json")).expect("a list of pairs");
    // `<<` as a key is a text for no reader, and ours refuses numbers that are too large.
    let others = ["<<", "1e400"];
    for (given, _) in known.into_iter().filter(|(given, _)| !others.contains(&given.as_str())) {
        let value = json!({"list": [{"k": given}], given.clone(): given});
        let printed = text(&value);
        let read = skiff_kinds::tree::from_yaml(&printed, skiff_kinds::tree::Duplicates::LastWins);
        assert_eq!(read.as_ref(), Ok(&value), "{printed}");
    }
}
