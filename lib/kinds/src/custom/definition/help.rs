//! One sentence of help for a field, read from the definition when somebody asks: kept with the
//! types, descriptions would be most of their memory.

use serde_json::Value;

use crate::validation::{list, map, text};

/// What the description of a field says first. `path` names fields; lists and maps on the way
/// are entered by themselves.
pub fn sentence<'a>(definition: &'a Value, version: &str, path: &[&str]) -> Option<&'a str> {
    let versions = list(&definition["spec"], "versions");
    let version = versions.iter().find(|known| text(known, "name") == version)?;
    let mut schema = &version["schema"]["openAPIV3Schema"];
    for name in path {
        schema = map(inner(schema), "properties")?.get(*name)?;
    }
    let description = text(schema, "description");
    let end = description.find(['\n']).unwrap_or(description.len());
    let line = &description[..end];
    let sentence = line.find(". ").map_or(line, |at| &line[..=at]);
    (!sentence.is_empty()).then_some(sentence)
}

/// The schema of what a list or a map holds.
fn inner(mut schema: &Value) -> &Value {
    let element = |schema: &Value| {
        ["items", "additionalProperties"].into_iter().find(|key| schema[*key].is_object())
    };
    while let Some(key) = element(schema) {
        schema = &schema[key];
    }
    schema
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_first_sentence() {
        let definition = json!({"spec": {"versions": [{"name": "v1", "schema": {"openAPIV3Schema": {
            "description": "A widget. It has parts.",
            "properties": {"parts": {"items": {"additionalProperties": {"properties": {
                "size": {"description": "How big it is\nin metres."}, "color": {},
            }}}}},
        }}}]}});
        for (path, expected) in [
            (&[][..], Some("A widget.")),
            (&["parts", "size"], Some("How big it is")),
            (&["parts", "color"], None),
            (&["parts", "weight"], None),
        ] {
            assert_eq!(sentence(&definition, "v1", path), expected, "{path:?}");
        }
        assert_eq!(sentence(&definition, "v2", &[]), None);
    }
}
