//! The suffix of generated names: a digest of the content, so that a change is another object and
//! its users are rolled out. The same as upstream's, letter for letter.

use data_encoding::HEXLOWER;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::gojson;

const CHARS: usize = 10;

/// `name` is that of the object before for `create --append-hash`; kustomize's digests have none.
pub fn suffix(name: &str, object: &Value) -> String {
    let or_empty =
        |key: &str| object.get(key).filter(|v| !v.is_null()).cloned().unwrap_or("".into());
    let mut content = match object["kind"].as_str() {
        Some("ConfigMap") => json!({"kind": "ConfigMap", "name": name, "data": or_empty("data")}),
        Some("Secret") => {
            json!({"kind": "Secret", "type": or_empty("type"), "name": name, "data": or_empty("data")})
        }
        _ => object.clone(),
    };
    for key in ["binaryData", "stringData"] {
        if let Some(more) = object.get(key).filter(|more| more.is_object()) {
            content[key] = more.clone();
        }
    }
    let digest = Sha256::digest(gojson::text(&content));
    HEXLOWER.encode(&digest).chars().take(CHARS).map(plain).collect()
}

/// No vowels, and nothing that looks like one: no word can come out.
fn plain(c: char) -> char {
    match c {
        '0' => 'g',
        '1' => 'h',
        '3' => 'k',
        'a' => 'm',
        'e' => 't',
        c => c,
    }
}
