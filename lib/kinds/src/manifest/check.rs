//! What every object must be before anything else is asked of it, in kubectl's words. Behind
//! this check, `metadata` is an object or absent, and names, labels and annotations are texts.

use serde_json::Value;

use crate::gojson::json_type;

/// Why an object cannot be taken, as kubectl puts it behind `unable to decode "x.yaml": `.
pub fn fault(object: &Value) -> Option<String> {
    let Some(fields) = object.as_object() else {
        return Some(unfit(object, "value", "unstructured.detector"));
    };
    let text = |key: &str| match fields.get(key) {
        None | Some(Value::Null | Value::String(_)) => None,
        Some(other) => {
            Some(unfit(other, &format!("struct field metadataOnlyObject.{key}"), "string"))
        }
    };
    let kind = fields.get("kind").and_then(Value::as_str).unwrap_or_default();
    if kind.is_empty() {
        return Some(format!("Object 'Kind' is missing in '{}'", identity(object)));
    }
    text("apiVersion").or_else(|| metadata(fields.get("metadata")?))
}

fn metadata(metadata: &Value) -> Option<String> {
    let fields = match metadata {
        Value::Null => return None,
        Value::Object(fields) => fields,
        other => {
            return Some(unfit(other, "struct field metadataOnlyObject.metadata", "v1.ObjectMeta"));
        }
    };
    let field = |key: &str| format!("struct field ObjectMeta.metadata.{key}");
    for key in ["name", "generateName", "namespace", "uid", "resourceVersion"] {
        match fields.get(key) {
            None | Some(Value::Null | Value::String(_)) => {}
            Some(other) => return Some(unfit(other, &field(key), "string")),
        }
    }
    for key in ["labels", "annotations"] {
        let map = match fields.get(key) {
            None | Some(Value::Null) => continue,
            Some(Value::Object(map)) => map,
            Some(other) => return Some(unfit(other, &field(key), "map[string]string")),
        };
        let odd = map.values().find(|value| !value.is_string() && !value.is_null());
        if let Some(value) = odd {
            return Some(unfit(value, &field(key), "string"));
        }
    }
    None
}

fn unfit(value: &Value, place: &str, wanted: &str) -> String {
    format!("json: cannot unmarshal {} into Go {place} of type {wanted}", json_type(value))
}

/// The fields that identify an object. The others may hold secrets.
fn identity(object: &Value) -> Value {
    let fields = ["/apiVersion", "/kind", "/metadata/name"].into_iter();
    fields
        .filter_map(|path| Some((path.rsplit('/').next()?, object.pointer(path)?.clone())))
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// As kubectl 1.32 says it.
    #[test]
    fn words_are_kubectls() {
        for (meta, expected) in [
            (
                json!({"annotations": "text"}),
                "json: cannot unmarshal string into Go struct field ObjectMeta.metadata.annotations of type map[string]string",
            ),
            (
                json!({"annotations": []}),
                "json: cannot unmarshal array into Go struct field ObjectMeta.metadata.annotations of type map[string]string",
            ),
            (
                json!("text"),
                "json: cannot unmarshal string into Go struct field metadataOnlyObject.metadata of type v1.ObjectMeta",
            ),
            (
                json!({"name": 3}),
                "json: cannot unmarshal number into Go struct field ObjectMeta.metadata.name of type string",
            ),
            (
                json!({"labels": {"a": true}}),
                "json: cannot unmarshal bool into Go struct field ObjectMeta.metadata.labels of type string",
            ),
        ] {
            let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": meta});
            assert_eq!(fault(&object).as_deref(), Some(expected));
        }
        for (object, expected) in [
            (
                json!([1]),
                "json: cannot unmarshal array into Go value of type unstructured.detector",
            ),
            (
                json!({"apiVersion": "v1", "kind": ["x"]}),
                "Object 'Kind' is missing in '{\"apiVersion\":\"v1\",\"kind\":[\"x\"]}'",
            ),
            (
                json!({"apiVersion": 1, "kind": "Pod"}),
                "json: cannot unmarshal number into Go struct field metadataOnlyObject.apiVersion of type string",
            ),
        ] {
            assert_eq!(fault(&object).as_deref(), Some(expected));
        }
    }

    #[test]
    fn nulls_are_absent() {
        for meta in [json!(null), json!({"annotations": null, "name": null, "labels": {"a": null}})]
        {
            let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": meta});
            assert_eq!(fault(&object), None);
        }
        assert_eq!(fault(&json!({"kind": "ConfigMap"})), None);
    }
}
