//! Objects without a page of their own: all their fields, as a tree.

use serde_json::Value;

use super::page::{Page, head, shown};
use skiff_kinds::gojson;

/// The metadata that stands at the head of every page.
const SHOWN: [&str; 5] = ["name", "namespace", "labels", "annotations", "managedFields"];

pub fn describe(page: &mut Page, object: &Value) {
    head(page, object);
    for (key, value) in object.as_object().into_iter().flatten() {
        match (key.as_str(), value) {
            ("metadata", Value::Object(metadata)) => {
                page.section(0, "Metadata");
                let rest = metadata.iter().filter(|(key, _)| !SHOWN.contains(&key.as_str()));
                rest.for_each(|(key, value)| tree(page, 1, key, value));
            }
            _ => tree(page, 0, key, value),
        }
    }
}

fn tree(page: &mut Page, depth: usize, key: &str, value: &Value) {
    let key = &spaced(key);
    match value {
        Value::Object(fields) => {
            page.section(depth, key);
            fields.iter().for_each(|(key, value)| tree(page, depth + 1, key, value));
        }
        Value::Array(items) => {
            page.section(depth, key);
            items.iter().for_each(|item| element(page, depth + 1, item));
        }
        Value::Null => page.field(depth, key, "<nil>"),
        other => page.field(depth, key, shown(other)),
    }
}

fn element(page: &mut Page, depth: usize, item: &Value) {
    match item {
        Value::Object(fields) => {
            fields.iter().for_each(|(key, value)| tree(page, depth, key, value));
        }
        other => page.line(depth, &gojson::shown(other)),
    }
}

/// Words that stay as they are.
const ACRONYMS: [&str; 4] = ["API", "URL", "UID", "GUID"];

/// `issuerRef` as `Issuer Ref`, `apiVersion` as `API Version`, `isCA` as `Is CA`.
fn spaced(key: &str) -> String {
    if !key.chars().all(|c| c.is_alphabetic() || c == '-') {
        return key.to_owned();
    }
    let mut words: Vec<String> = Vec::new();
    let chars: Vec<char> = key.chars().collect();
    for (at, c) in chars.iter().enumerate() {
        let before = at.checked_sub(1).and_then(|at| chars.get(at));
        let next = chars.get(at + 1);
        let begins = match before {
            None => true,
            Some(before) if before.is_lowercase() => c.is_uppercase() || *c == '-',
            // The last capital of several belongs to the word behind it.
            Some(before) if before.is_uppercase() => {
                *c == '-' || c.is_uppercase() && next.is_some_and(|next| next.is_lowercase())
            }
            Some(_) => c.is_alphabetic(),
        };
        match words.last_mut().filter(|_| !begins) {
            Some(word) => word.push(*c),
            None => words.push(c.to_string()),
        }
    }
    let word = |word: &String| {
        let upper = word.to_uppercase();
        match ACRONYMS.contains(&upper.as_str()) {
            true => upper,
            false if word.to_lowercase() == *word => {
                let mut chars = word.chars();
                chars.next().into_iter().flat_map(char::to_uppercase).chain(chars).collect()
            }
            false => word.clone(),
        }
    };
    words.iter().map(word).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use serde_json::json;

    use crate::describe::{Related, describe};

    #[test]
    fn every_field_is_told() {
        let object = json!({
            "apiVersion": "certs.example.com/v1", "kind": "Service",
            "metadata": {"name": "web", "namespace": "shop", "uid": "u", "creationTimestamp": "t"},
            "spec": {"issuerRef": {"name": "ca"}, "isCA": true, "dnsNames": ["a.b", "c.d"]},
            "status": {"conditions": [{"type": "Ready", "status": "True"}]},
        });
        let related = Related { custom: true, ..Related::default() };
        assert_eq!(
            describe(&object, &related, SystemTime::UNIX_EPOCH),
            "Name:         web\n\
             Namespace:    shop\n\
             Labels:       <none>\n\
             Annotations:  <none>\n\
             API Version:  certs.example.com/v1\n\
             Kind:         Service\n\
             Metadata:\n\
             \x20 Creation Timestamp:  t\n\
             \x20 UID:                 u\n\
             Spec:\n\
             \x20 Dns Names:\n\
             \x20   a.b\n\
             \x20   c.d\n\
             \x20 Is CA:  true\n\
             \x20 Issuer Ref:\n\
             \x20   Name:  ca\n\
             Status:\n\
             \x20 Conditions:\n\
             \x20   Status:  True\n\
             \x20   Type:    Ready\n"
        );
    }
}
