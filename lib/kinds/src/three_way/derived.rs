//! What the server derives from what was applied, and so must go with it.

use std::borrow::Cow;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value};

use crate::Kind;

/// A Secret's `stringData` can be written and never read: the server puts it into `data`. What
/// is compared, and so deleted when it is wanted no more, is what it becomes. A manifest that
/// the server will not take stays as it is, for the server to say why.
pub(super) fn without_write_only<'a>(kind: &Kind, manifest: &'a Value) -> Cow<'a, Value> {
    let texts = manifest.get("stringData").and_then(Value::as_object);
    let Some(texts) = texts.filter(|_| kind.kind == "Secret" && kind.resource.group.is_empty())
    else {
        return Cow::Borrowed(manifest);
    };
    let data = match manifest.get("data") {
        None | Some(Value::Null) => Map::new(),
        Some(Value::Object(data)) => data.clone(),
        Some(_) => return Cow::Borrowed(manifest),
    };
    let mut data = data;
    for (key, text) in texts {
        let Some(text) = text.as_str() else { return Cow::Borrowed(manifest) };
        data.insert(key.clone(), Value::String(STANDARD.encode(text)));
    }
    let mut manifest = manifest.clone();
    if let Some(object) = manifest.as_object_mut() {
        object.remove("stringData");
        object.insert("data".to_owned(), Value::Object(data));
    }
    Cow::Owned(manifest)
}

/// The server writes `serviceAccount`, the old name, beside `serviceAccountName`, and reads the
/// one from the other: who applied one of them and wants neither now wants both deleted.
/// Upstream's patch deletes one, and the server puts it back from the other.
pub(super) fn with_old_names<'a>(last: Cow<'a, Value>, wanted: &Value) -> Cow<'a, Value> {
    const NAMES: [&str; 2] = ["serviceAccountName", "serviceAccount"];
    let mut last = last;
    for spec in ["/spec", "/spec/template/spec"] {
        let has = |object: &Value, name: &str| {
            object.pointer(spec).and_then(|spec| spec.get(name)).is_some_and(|v| !v.is_null())
        };
        let applied = NAMES.iter().any(|name| has(&last, name));
        if !applied || NAMES.iter().any(|name| has(wanted, name)) {
            continue;
        }
        if let Some(spec) = last.to_mut().pointer_mut(spec).and_then(Value::as_object_mut) {
            for name in NAMES {
                spec.entry(name).or_insert_with(|| "".into());
            }
        }
    }
    last
}
