//! Names what the file of a new kind still lacks.

use std::time::SystemTime;

use serde_json::{Value, json};
use skiff_proto::FieldValidation;

use super::models::filled;
use crate::openapi::{self, Form};
use crate::protobuf::write;
use crate::{Kind, KindRef, kinds};

/// Upstream serves these groups as JSON alone.
const WITHOUT_PROTOBUF: [&str; 2] = ["apiextensions.k8s.io", "autoscaling.k8s.io"];

type Has = fn(&'static Kind) -> bool;

const PARTS: [(Has, &str); 5] = [
    (has_columns, "a column with the name, and a cell for each column"),
    (has_help, "a sentence of help above its table"),
    (has_numbers, "protobuf numbers at its fields"),
    (has_sound_defaults, "defaults that fit its table, and change nothing a second time"),
    (can_be_patched, "`metadata` as OBJECT_META, so that patches merge it"),
];

#[test]
fn no_kind_lacks_a_part() {
    let mut lacking = Vec::new();
    for kind in kinds() {
        let parts = PARTS.iter().filter(|(has, _)| !has(kind));
        lacking.extend(parts.map(|(_, part)| format!("{} lacks {part}", kind.kind)));
    }
    assert!(lacking.is_empty(), "{}", lacking.join("\n"));
}

fn has_columns(kind: &'static Kind) -> bool {
    let columns = kind.columns.columns;
    let cells = (kind.columns.cells)(&filled(kind.fields), SystemTime::UNIX_EPOCH);
    cells.len() == columns.len() && columns.iter().any(|column| column.format == "name")
}

fn has_help(kind: &'static Kind) -> bool {
    let document = openapi::document(Form::V2, &[KindRef::Builtin(kind)], &[], "");
    let mut schemas = document["definitions"].as_object().expect("definitions").values();
    schemas.any(|schema| {
        schema["x-kubernetes-group-version-kind"][0]["kind"] == kind.kind
            && schema["description"].as_str().is_some_and(|help| !help.is_empty())
    })
}

fn has_numbers(kind: &'static Kind) -> bool {
    WITHOUT_PROTOBUF.contains(&&*kind.resource.group)
        || write::is_known(&kind.resource.api_version(), kind.kind)
}

fn has_sound_defaults(kind: &'static Kind) -> bool {
    let prepare = |sent: &Value| {
        let decoded = kind.decode(sent.to_string().as_bytes(), FieldValidation::Strict);
        let (mut object, _) = decoded.ok()?;
        kind.apply_defaults(&mut object);
        // The server writes the first status itself.
        object.as_object_mut()?.remove("status");
        Some(object)
    };
    let once = prepare(&json!({"metadata": {"name": "a"}}));
    once.is_some_and(|once| prepare(&once) == Some(once))
}

fn can_be_patched(kind: &'static Kind) -> bool {
    let mut object = json!({"metadata": {"finalizers": ["a"]}});
    let patched = kind.strategic_merge(&mut object, &json!({"metadata": {"finalizers": ["b"]}}));
    patched.is_ok() && object["metadata"]["finalizers"].as_array().map(Vec::len) == Some(2)
}
