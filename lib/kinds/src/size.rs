//! How large a document may be. Read into a tree, a JSON object takes some 700 bytes however short
//! its text is: 3 MiB of `{},` would grow to gigabytes with their defaults. So objects are counted
//! as well as bytes, and before the tree is made.

use serde_json::Value;
use skiff_proto::Status;
use skiff_proto::json::plain_end;
use skiff_proto::status::reason;

/// Upstream's limit on a request body.
pub const MAX_BYTES: usize = 3 * 1024 * 1024;
/// JSON objects in one document, at all levels. Upstream has no such limit.
pub const MAX_OBJECTS: usize = 100_000;
/// Levels of a stored object. It has to be read again, also inside a list or a table, and serde_json
/// reads 128.
pub const MAX_DEPTH: usize = 120;

/// Refuses a JSON text that is too large (413).
pub fn check(json: &[u8]) -> Result<(), Status> {
    Size { bytes: json.len(), objects: 0 }.check()?;
    check_objects(json)
}

/// The same, whatever its length.
pub fn check_objects(json: &[u8]) -> Result<(), Status> {
    // Nearly every text is too short to be worth counting: an object has two bytes at least.
    let objects = if json.len() > 2 * MAX_OBJECTS { objects(json) } else { 0 };
    Size { bytes: 0, objects }.check()
}

/// The opening braces outside of strings.
pub(crate) fn objects(json: &[u8]) -> usize {
    let (mut count, mut at, mut quoted) = (0, 0, false);
    while let Some(byte) = json.get(at) {
        match byte {
            b'"' => quoted = !quoted,
            b'\\' if quoted => at += 1,
            b'{' if !quoted => count += 1,
            _ => {}
        }
        at = if quoted { plain_end(json, at + 1) } else { at + 1 };
    }
    count
}

/// Of a tree while it grows. The bytes are no more than its JSON will have.
#[derive(Debug, Default)]
pub(crate) struct Size {
    pub bytes: usize,
    pub objects: usize,
}

impl Size {
    pub fn add(&mut self, value: &Value) {
        self.bytes += 1;
        match value {
            Value::String(text) => self.bytes += text.len(),
            Value::Array(list) => list.iter().for_each(|value| self.add(value)),
            Value::Object(fields) => {
                self.objects += 1;
                for (key, value) in fields {
                    self.bytes += key.len();
                    self.add(value);
                }
            }
            _ => {}
        }
    }

    pub fn check(&self) -> Result<(), Status> {
        if self.bytes > MAX_BYTES {
            return Err(Status::request_too_large(MAX_BYTES));
        }
        if self.objects > MAX_OBJECTS {
            let message = format!(
                "Request entity too large: limit is {MAX_OBJECTS} JSON objects, defaults and managedFields included"
            );
            return Err(Status::new(reason::REQUEST_ENTITY_TOO_LARGE, message));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn braces_in_strings_are_no_objects() {
        assert_eq!(objects(br#"{"{":"\"{\\","b":[{},{"c":"\\\"{"}]}"#), 3);
        assert_eq!(objects(br#"{"a":"\"#), 1);
    }

    #[test]
    fn the_limit_of_objects_is_exact() {
        let list = |count: usize| format!("[{}]", vec!["{}"; count].join(","));
        assert_eq!(check(list(MAX_OBJECTS).as_bytes()), Ok(()));
        let refused = check(list(MAX_OBJECTS + 1).as_bytes()).expect_err("too many");
        assert!(refused.code == 413 && refused.message.contains("JSON objects"), "{refused}");
    }
}
