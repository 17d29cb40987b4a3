//! Parses only what field selectors can read. The lists that it skips are most of a pod.

use serde_json::{Map, Value};
use skiff_proto::json::{Next, Reader, Syntax};

/// No selectable field of a built-in kind is deeper than `spec.pool.name`.
const MAX_DEPTH: usize = 3;

/// The object with empty lists, and without what lies deeper than selectable fields do.
pub fn outline(json: &str) -> Result<Value, Syntax> {
    read(&mut Reader::new(json), 0)
}

fn read(reader: &mut Reader<'_>, depth: usize) -> Result<Value, Syntax> {
    match reader.peek()? {
        Next::Object if depth < MAX_DEPTH => {
            let (mut members, mut first) = (Map::new(), true);
            reader.enter()?;
            while let Some(key) = reader.key(first)? {
                first = false;
                members.insert(key.into_owned(), read(reader, depth + 1)?);
            }
            Ok(Value::Object(members))
        }
        Next::Object => reader.skip().map(|()| Value::Object(Map::new())),
        Next::Array => reader.skip().map(|()| Value::Array(Vec::new())),
        _ => reader.any(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn keeps_the_scalars_outside_lists() {
        let spec = json!({"nodeName": "a\"b", "hostNetwork": true, "priority": 7, "containers": [{}],
                          "pool": {"name": "p", "more": {"deep": 1}}});
        let mut expected = spec.clone();
        (expected["containers"], expected["pool"]["more"]) = (json!([]), json!({}));
        assert_eq!(outline(&json!({"spec": spec}).to_string()), Ok(json!({"spec": expected})));
        assert!(outline(r#"{"spec":{"containers":[1,}}"#).is_err());
    }

    #[test]
    fn reaches_every_selectable_field() {
        let mut paths = skiff_kinds::kinds().iter().flat_map(|kind| kind.selectable);
        assert_eq!(paths.find(|path| path.split('.').count() > MAX_DEPTH), None);
    }
}
