use serde_json::json;

use super::*;

fn document() -> Value {
    json!({"components": {"schemas": {
        "x.Pod": {
            "description": "Pod is a program.", "type": "object",
            GVK: [{"group": "", "version": "v1", "kind": "Pod"}],
            "properties": {
                "kind": {"type": "string"},
                "spec": {"description": "What is wanted.", "default": {},
                         "allOf": [{"$ref": "#/components/schemas/x.Spec"}]}},
        },
        "x.Spec": {"description": "Spec has fields.", "type": "object", "required": ["names"],
            "properties": {
                "names": {"description": "All names.", "type": "array", "items": {"type": "string"}},
                "inner": {"$ref": "#/components/schemas/x.Spec"},
                "mode": {"type": "string", "enum": ["", "a", "b", "c", "d"]},
                "labels": {"type": "object", "additionalProperties": {"type": "string"}}}},
    }}})
}

fn explained(path: &[&str], recursive: bool) -> Result<String, String> {
    let question = Question { version: "v1", kind: "Pod", path, recursive, ..Question::default() };
    let (text, fault) = explain(&document(), &question);
    fault.map_or(Ok(text), Err)
}

#[test]
fn a_kind_with_its_fields() {
    assert_eq!(
        explained(&[], false).expect("explains"),
        "KIND:       Pod\nVERSION:    v1\n\nDESCRIPTION:\n    Pod is a program.\n    \nFIELDS:\n  \
         kind\t<string>\n    <no description>\n\n  spec\t<Spec>\n    What is wanted.\n\n\n"
    );
}

#[test]
fn a_field_with_its_type_and_values() {
    let text = explained(&["spec", "mode"], false).expect("explains");
    assert!(
        text.contains("FIELD: mode <string>\nENUM:\n    \"\"\n    a\n    b\n    c\n    d\n\n"),
        "{text}"
    );
    let text = explained(&["spec"], false).expect("explains");
    assert!(text.contains("  names\t<[]string> -required-\n    All names.\n"), "{text}");
    assert!(text.contains("  mode\t<string>\n  enum: \"\", a, b, c, ....\n"), "{text}");
    assert!(text.contains("  labels\t<map[string]string>\n"), "{text}");
    assert_eq!(explained(&["spec", "x"], false), Err("field \"x\" does not exist".into()));
}

#[test]
fn fields_of_fields_end_where_they_come_back() {
    let text = explained(&[], true).expect("explains");
    let fields = text.split_once("FIELDS:\n").expect("fields").1;
    assert_eq!(
        fields,
        "  kind\t<string>\n  spec\t<Spec>\n    inner\t<Spec>\n    labels\t<map[string]string>\n    \
         mode\t<string>\n    enum: \"\", a, b, c, ....\n    names\t<[]string> -required-\n\n"
    );
}
