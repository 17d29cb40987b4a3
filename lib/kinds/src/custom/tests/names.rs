//! Names: who has them, and what the others are told.

use serde_json::{Value, json};
use skiff_proto::Timestamp;

use crate::custom::definition::names::{decide, terminating};

fn at(second: u8) -> Timestamp {
    Timestamp::parse(&format!("2024-01-01T00:00:{second:02}Z")).expect("a time")
}

fn definition(plural: &str, names: Value) -> Value {
    let mut names = names;
    names["plural"] = json!(plural);
    json!({"metadata": {"name": format!("{plural}.example.com")},
           "spec": {"group": "example.com", "names": names}})
}

fn accepted(mut object: Value, others: &[&Value]) -> Value {
    if let Some(status) = decide(&object, others, at(0)) {
        object["status"] = status;
    }
    object
}

#[test]
fn the_first_gets_its_names_and_is_served() {
    let names = json!({"singular": "widget", "kind": "Widget", "listKind": "WidgetList", "shortNames": ["w"], "categories": ["all"]});
    let object = accepted(definition("widgets", names), &[]);
    assert_eq!(
        object["status"],
        json!({
            "acceptedNames": object["spec"]["names"],
            "conditions": [
                {"type": "NamesAccepted", "status": "True", "reason": "NoConflicts",
                 "message": "no conflicts found", "lastTransitionTime": "2024-01-01T00:00:00Z"},
                {"type": "Established", "status": "True", "reason": "InitialNamesAccepted",
                 "message": "the initial names have been accepted", "lastTransitionTime": "2024-01-01T00:00:00Z"},
            ],
        })
    );
    assert_eq!(decide(&object, &[&object], at(5)), None, "nothing changes");
}

#[test]
fn names_of_others_are_refused() {
    let first = accepted(
        definition(
            "widgets",
            json!({"singular": "widget", "kind": "Widget", "listKind": "WidgetList", "shortNames": ["w", "wi"]}),
        ),
        &[],
    );
    for (names, reason, message) in [
        (
            json!({"kind": "Widget", "listKind": "GadgetList"}),
            "KindConflict",
            "\"Widget\" is already in use",
        ),
        (
            json!({"kind": "Gadget", "listKind": "WidgetList"}),
            "ListKindConflict",
            "\"WidgetList\" is already in use",
        ),
        (
            json!({"kind": "Gadget", "singular": "widget"}),
            "SingularConflict",
            "\"widget\" is already in use",
        ),
        (
            json!({"kind": "Gadget", "shortNames": ["g", "w"]}),
            "ShortNamesConflict",
            "\"w\" is already in use",
        ),
        (
            json!({"kind": "Gadget", "shortNames": ["wi", "w"]}),
            "ShortNamesConflict",
            "[\"wi\" is already in use, \"w\" is already in use]",
        ),
    ] {
        let second = accepted(definition("gadgets", names), &[&first]);
        let conditions = &second["status"]["conditions"];
        assert_eq!(conditions[0]["reason"], reason);
        assert_eq!(conditions[0]["message"], message);
        assert_eq!(conditions[1]["type"], "Established");
        assert_eq!(conditions[1]["status"], "False");
        assert_eq!(conditions[1]["message"], "not all names are accepted");
        // What is free is granted all the same.
        assert_eq!(second["status"]["acceptedNames"]["plural"], "gadgets");
        // The first one goes, and its names are free.
        let later = decide(&second, &[&second], at(9)).expect("changes");
        assert_eq!(later["conditions"][0]["status"], "True");
        assert_eq!(later["conditions"][1]["status"], "True");
        assert_eq!(later["conditions"][1]["lastTransitionTime"], "2024-01-01T00:00:09Z");
    }
}

#[test]
fn a_served_kind_stays_served_under_its_old_names() {
    let first =
        accepted(definition("widgets", json!({"kind": "Widget", "listKind": "WidgetList"})), &[]);
    let mut second = accepted(
        definition(
            "gadgets",
            json!({"kind": "Gadget", "listKind": "GadgetList", "shortNames": ["g"]}),
        ),
        &[&first],
    );
    second["spec"]["names"]["shortNames"] = json!(["widgets"]);
    let status = decide(&second, &[&first], at(7)).expect("changes");
    assert_eq!(status["acceptedNames"]["shortNames"], json!(["g"]));
    assert_eq!(status["conditions"][0]["status"], "False");
    assert_eq!(status["conditions"][1], second["status"]["conditions"][1]);
}

#[test]
fn built_in_kinds_and_other_groups() {
    let mut object = definition("ingresses", json!({"kind": "Ingress", "listKind": "IngressList"}));
    object["spec"]["group"] = json!("networking.k8s.io");
    let object = accepted(object, &[]);
    assert_eq!(object["status"]["conditions"][0]["reason"], "KindConflict");
    let mut other = object.clone();
    other["spec"]["group"] = json!("example.com");
    other["status"] = json!({});
    let other = accepted(other, &[&object]);
    assert_eq!(other["status"]["conditions"][0]["status"], "True");
}

#[test]
fn the_end_is_a_condition() {
    let mut status = json!({});
    terminating(&mut status, "InstanceDeletionPending", "soon", at(1));
    assert_eq!(status["conditions"][0]["type"], "Terminating");
    assert_eq!(status["conditions"][0]["status"], "True");
}
