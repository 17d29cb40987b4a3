//! Fuzz targets for request bodies in protobuf and JSON.

use serde_json::Value;
use skiff_proto::FieldValidation;

use super::write::{self, Document};
use super::{read, wire};
use crate::three_way::tests::random::{self, Random};
use crate::{Kind, kinds, zero_values};

fn random_object(kind: &Kind, seed: u64) -> Value {
    let mut object = random::object(&mut Random::new(seed), kind.fields, 0);
    object.insert("apiVersion".into(), kind.resource.api_version().as_str().into());
    object.insert("kind".into(), kind.kind.into());
    Value::Object(object)
}

fn encode(object: &Value) -> Option<Vec<u8>> {
    let (api_version, kind) = (object["apiVersion"].as_str()?, object["kind"].as_str()?);
    write::one(Document { api_version, kind, json: object.to_string().as_bytes() })
}

/// Whatever the server accepts as an object can be encoded for a client and read again.
#[test]
fn fuzz_protobuf() {
    let objects = kinds().iter().filter_map(|kind| encode(&random_object(kind, 1)));
    let mut seeds: Vec<_> = objects.collect();
    seeds.push(include_bytes!("crd/sample.pb").to_vec());
    for (api_version, kind, spec) in [
        ("authentication.k8s.io/v1", "TokenReview", &b"\x12\x06\x0a\x01t\x12\x01a"[..]),
        ("authorization.k8s.io/v1", "SubjectAccessReview", b"\x12\x08\x0a\x03\x12\x01v\x1a\x01u"),
    ] {
        seeds.push([&wire::envelope(api_version, kind, spec.len())[..], spec].concat());
    }
    skiff_fuzz::check(8_000, &seeds, |input| {
        let Ok(Some(object)) = read(input) else { return false };
        let kind = kinds().iter().find(|kind| object["kind"] == kind.kind);
        let json = object.to_string();
        let decoded = kind.map(|kind| kind.decode(json.as_bytes(), FieldValidation::Ignore));
        if let Some(Ok((decoded, _))) = decoded {
            let encoded = encode(&decoded).expect("an accepted object can be encoded");
            assert!(matches!(read(&encoded), Ok(Some(_))), "{decoded}");
        }
        true
    });
}

/// Decoding is idempotent, and defaults, validation and warnings cope with whatever it accepts.
/// The first byte selects the kind.
#[test]
fn fuzz_object() {
    let seed = |(number, kind): (u8, &&Kind)| {
        [&[number], random_object(kind, 2).to_string().as_bytes()].concat()
    };
    let seeds: Vec<_> = (0..).zip(kinds()).map(seed).collect();
    skiff_fuzz::check(8_000, &seeds, |input| {
        let Some((number, json)) = input.split_first() else { return false };
        let Some(kind) = kinds().get(usize::from(*number)) else { return false };
        let Ok((mut object, _)) = kind.decode(json, FieldValidation::Warn) else { return false };
        let again = kind.decode(object.to_string().as_bytes(), FieldValidation::Strict);
        assert_eq!(again.as_ref().map(|(again, _)| again), Ok(&object));
        let (api_version, json) = (kind.resource.api_version(), object.to_string());
        if let Some(sent) = zero_values::add(&api_version, kind.kind, json.as_bytes()) {
            kind.decode(&sent, FieldValidation::Strict).expect("what is sent can be sent back");
        }
        kind.apply_defaults(&mut object);
        kind.prepare_for_create(&mut object);
        kind.validate_create(&object);
        kind.warnings(&object, None);
        true
    });
}
