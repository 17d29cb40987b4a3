//! What definitions cost.

use serde_json::{Value, json};

use super::golden::{CERTIFICATE, MONITOR, ROUTE, definition};
use super::{defined, widgets};
use crate::custom::schema::heap_bytes;

/// Bytes of types that a definition may take, so that 500 take 10 MiB at most.
const MAX_BYTES: usize = 10 * 1024 * 1024 / 500;

#[test]
fn a_definition_of_the_usual_size_is_small() {
    for text in [CERTIFICATE, MONITOR, ROUTE] {
        let (object, definition) = definition(text);
        let bytes = heap_bytes(definition.versions.iter().map(|version| version.type_()));
        assert!(bytes < MAX_BYTES, "{}: {bytes} bytes", object["metadata"]["name"]);
    }
}

/// Like the definitions that hold a whole pod template, in several places and versions.
fn large() -> Value {
    let leaf = |n: usize| json!({"type": "string", "description": "What it is. ".repeat(20), "maxLength": n % 4 + 1});
    let object = |fields: usize, of: &dyn Fn(usize) -> Value| {
        let fields: serde_json::Map<String, Value> =
            (0..fields).map(|n| (format!("someField{n}"), of(n))).collect();
        json!({"type": "object", "description": "A part. ".repeat(20), "properties": fields})
    };
    let part = |n: usize| object(12 + n % 3, &leaf);
    let container = |_: usize| json!({"type": "array", "items": object(15, &part)});
    json!({"type": "object", "properties": {"spec": object(20, &container)}})
}

#[test]
fn equal_parts_cost_once() {
    let schema = large();
    let text = schema.to_string().len();
    let definition = defined(&widgets(schema));
    let bytes = heap_bytes([definition.versions[0].type_()]);
    assert!(text > 1_000_000, "{text} bytes of schema");
    assert!(bytes < MAX_BYTES, "{bytes} bytes of types");
}
