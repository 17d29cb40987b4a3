//! Whatever a client sends, and whatever lies in the store from before, a kind's rules answer;
//! they never panic. Random documents, each from its seed.

use std::panic::AssertUnwindSafe;

use serde_json::{Map, Value, json};
use skiff_proto::FieldValidation;

use super::models::filled;
use crate::{Kind, admission, kinds};

/// SplitMix64.
struct Random(u64);

impl Random {
    fn number(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    fn below(&mut self, n: usize) -> usize {
        (self.number() % n.max(1) as u64) as usize
    }

    fn odd(&mut self) -> Value {
        let texts = [
            "",
            "x",
            "None",
            "a/b/c",
            "%",
            "200%",
            "-1%",
            "..",
            "/",
            "é",
            "\u{0}",
            "1Gi",
            "1e400",
            "::",
            "10.0.0.1",
            "fd00::1",
            "0.0.0.0/0",
            "nginx@",
            "a:b@c:d",
            "ClientIP",
            "Localhost",
            "metadata.labels['",
            "metadata.labels['']",
            "2024-01-01T00:00:00Z",
            "-",
            "*.",
            "'",
        ];
        match self.below(9) {
            0 => Value::Null,
            1 => json!([]),
            2 => json!({}),
            3 => json!(i64::MIN),
            4 => json!(i64::MAX),
            5 => json!([0, -1, 1, 65535, 65536, i32::MIN, i32::MAX][self.below(7)]),
            6 => json!(self.below(2) == 0),
            7 => json!("x".repeat(300)),
            _ => json!(texts[self.below(texts.len())]),
        }
    }

    /// Mostly of the same type as `value`, so that the document is still read.
    fn another(&mut self, value: &Value) -> Value {
        for _ in 0..50 {
            let odd = self.odd();
            let alike = std::mem::discriminant(&odd) == std::mem::discriminant(value);
            let small = odd.as_i64().is_none_or(|n| i32::try_from(n).is_ok());
            if odd.is_null() || (alike && small) || self.below(200) == 0 {
                return odd;
            }
        }
        Value::Null
    }

    /// Puts something odd somewhere into a document, or takes something out.
    fn disturb(&mut self, value: &mut Value) {
        let deeper = self.below(5) > 0;
        match value {
            Value::Object(map) if deeper && !map.is_empty() => {
                let at = self.below(map.len());
                let key = map.keys().nth(at).cloned().unwrap_or_default();
                if self.below(8) == 0 {
                    map.remove(&key);
                } else if let Some(value) = map.get_mut(&key) {
                    self.disturb(value);
                }
            }
            Value::Array(list) if deeper && !list.is_empty() => {
                let at = self.below(list.len());
                if self.below(6) == 0 {
                    list.push(list[at].clone());
                }
                self.disturb(&mut list[at]);
            }
            value => *value = self.another(value),
        }
    }

    /// A part of what the kind knows, with something odd in it.
    fn document(&mut self, kind: &Kind) -> Value {
        let mut document = filled(kind.fields);
        if let Some(fields) = document.as_object_mut() {
            fields.remove("apiVersion");
            fields.remove("kind");
        }
        for _ in 0..self.below(12) {
            self.disturb(&mut document);
        }
        if !document.is_object() { Value::Object(Map::new()) } else { document }
    }
}

/// As a write goes through the server. Whether the document could be read.
fn write(kind: &Kind, sent: &Value, old: &Value, patch: &Value) -> bool {
    let text = sent.to_string();
    let Ok((mut object, _)) = kind.decode(text.as_bytes(), FieldValidation::Ignore) else {
        return false;
    };
    kind.apply_defaults(&mut object);
    let mut new = object.clone();
    kind.prepare_for_create(&mut new);
    admission::admit_pod(&mut new.clone());
    if admission::wants_ingress_class(&new) {
        admission::admit_ingress(&mut new.clone(), &[]);
    }
    drop(kind.invalid("x", &kind.validate_create(&new)));
    for old in [old, &object] {
        let mut new = object.clone();
        crate::keep_immutable_meta(&mut new, old);
        kind.prepare_for_update(&mut new, old);
        drop(kind.validate_update(&new, old));
        kind.bumps_generation(&new, old);
        let mut new = object.clone();
        kind.prepare_for_status_update(&mut new, old);
        drop(kind.validate_status_update(&new, old));
        kind.deletion_grace_seconds(old, Some(i64::MIN));
        for path in kind.selectable {
            drop(kind.field_text(old, path));
        }
        let mut merged = old.clone();
        drop(kind.strategic_merge(&mut merged, patch));
        drop(crate::scale::of(old));
    }
    true
}

#[test]
fn no_document_makes_the_rules_panic() {
    let (first, rounds) = (0, 100);
    for kind in kinds() {
        let mut read = 0;
        for seed in first..first + rounds {
            let mut random = Random(seed);
            let (sent, patch) = (random.document(kind), random.document(kind));
            let mut old = random.document(kind);
            if random.below(4) == 0 {
                // Something that no decoder has seen, as damage in the store would be.
                random.disturb(&mut old);
            }
            let work = AssertUnwindSafe(|| write(kind, &sent, &old, &patch));
            let ran = std::panic::catch_unwind(work);
            assert!(ran.is_ok(), "{} seed {seed}: sent {sent}\nold {old}", kind.kind);
            read += u64::from(ran.unwrap_or(false));
        }
        assert!(read > rounds / 3, "{}: only {read} of {rounds} reach the rules", kind.kind);
    }
}

#[test]
fn no_bytes_make_the_decoder_panic() {
    let bytes = |random: &mut Random, kind: &Kind| {
        let mut text = random.document(kind).to_string().into_bytes();
        for _ in 0..random.below(6) {
            let at = random.below(text.len());
            match random.below(3) {
                0 => text[at] = random.number() as u8,
                1 => drop(text.drain(at..)),
                _ => text.insert(at, b"{}[]\",:\\u0e-.\xff"[random.below(14)]),
            }
            if text.is_empty() {
                break;
            }
        }
        text
    };
    for kind in kinds() {
        for seed in 0..300 {
            let text = bytes(&mut Random(seed), kind);
            for validation in
                [FieldValidation::Strict, FieldValidation::Warn, FieldValidation::Ignore]
            {
                drop(kind.decode(&text, validation));
            }
        }
    }
}
