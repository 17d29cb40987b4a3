//! Sets of fields, and how they are written.

use serde_json::{Map, Value, json};

use super::super::set::FieldSet;

fn set(fields: Value) -> FieldSet {
    FieldSet::read(&fields).expect("a set")
}

#[test]
fn reads_and_writes_what_upstream_writes() {
    let fields = json!({"f:metadata": {"f:labels": {".": {}, "f:app": {}}}, "f:spec": {
        "f:finalizers": {"v:\"kubernetes\"": {}},
        "f:ports": {"k:{\"port\":80,\"protocol\":\"TCP\"}": {".": {}, "f:port": {}}},
        "f:list": {"i:0": {}}}});
    assert_eq!(set(fields.clone()).write(), fields);
    assert_eq!(
        set(fields).paths(&mut { usize::MAX }),
        [
            ".metadata.labels",
            ".metadata.labels.app",
            ".spec.finalizers[=\"kubernetes\"]",
            ".spec.list[0]",
            ".spec.ports[port=80,protocol=\"TCP\"]",
            ".spec.ports[port=80,protocol=\"TCP\"].port",
        ]
    );
}

#[test]
fn keys_are_the_same_however_they_are_written() {
    let odd =
        json!({"k:{ \"protocol\": \"T\\u0043P\", \"port\": 80 }": {}, "x:future": {"f:a": {}}});
    assert_eq!(set(odd).write(), json!({"k:{\"port\":80,\"protocol\":\"TCP\"}": {}}));
}

#[test]
fn what_is_no_set_is_refused() {
    for fields in [
        json!([]),
        json!({"a": {}}),
        json!({"f:a": 1}),
        json!({"k:[1]": {}}),
        json!({"k:{": {}}),
        json!({"v:": {}}),
        json!({"i:x": {}}),
    ] {
        assert!(FieldSet::read(&fields).is_err(), "{fields}");
    }
    let deep = (0..200).fold(json!({}), |below, _| json!({"f:a": below}));
    assert!(FieldSet::read(&deep).is_err());
    assert_eq!(set(Value::Null), FieldSet::default());
}

#[test]
fn algebra() {
    let a = set(json!({"f:a": {".": {}, "f:x": {}, "f:y": {}}, "f:b": {}}));
    let b = set(json!({"f:a": {}, "f:b": {}, "f:c": {}}));
    assert_eq!(
        a.union(&b).write(),
        json!({"f:a": {".": {}, "f:x": {}, "f:y": {}}, "f:b": {}, "f:c": {}})
    );
    assert_eq!(a.intersection(&b).write(), json!({"f:a": {}, "f:b": {}}));
    assert_eq!(a.clone().difference(&b).write(), json!({"f:a": {"f:x": {}, "f:y": {}}}));
    assert_eq!(a.clone().without(&b).write(), json!({}));
    assert_eq!(b.clone().difference(&a).write(), json!({"f:c": {}}));
    assert!(!a.is_within(&b) && !b.is_within(&a) && a.is_within(&a.union(&b)));
    assert_eq!((a.len(), b.len(), a.union(&b).len()), (4, 3, 5));
    let three =
        vec![set(json!({"f:x": {}})), set(json!({"f:y": {}})), set(json!({"f:x": {"f:z": {}}}))];
    let all = json!({"f:x": {".": {}, "f:z": {}}, "f:y": {}});
    assert_eq!(FieldSet::union_of(three).write(), all);
    assert_eq!(FieldSet::union_of(Vec::new()), FieldSet::default());
    assert_eq!(
        FieldSet::of(&[&["a", "x"], &["b"]]).write(),
        json!({"f:a": {"f:x": {}}, "f:b": {}})
    );
}

#[test]
fn no_more_is_told_than_there_is_room_for() {
    let long = format!("f:{}", "x".repeat(1000));
    let many: Map<String, Value> = (0..1000).map(|n| (format!("f:{n}"), json!({}))).collect();
    let mut room = 10_000;
    let told = set(json!({ long: many })).paths(&mut room);
    assert_eq!((told.len(), room), (9, 0));
}
