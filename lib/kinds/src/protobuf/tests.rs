use super::write::Document;
use super::*;
use crate::three_way::tests::random::{self, Random};

/// A field that holds bytes: a text, or a message.
fn field(number: u8, bytes: impl AsRef<[u8]>) -> Vec<u8> {
    let bytes = bytes.as_ref();
    let tag = (u32::from(number) << 3) | 2;
    let mut field =
        if tag < 128 { vec![tag as u8] } else { vec![tag as u8 | 0x80, (tag >> 7) as u8] };
    assert!(bytes.len() < 16384);
    field.extend([bytes.len() as u8 | 0x80, (bytes.len() >> 7) as u8]);
    field.extend(bytes);
    field
}

fn number(number: u8, value: u8) -> Vec<u8> {
    vec![number << 3, value]
}

fn sent(api_version: &str, kind: &str, raw: &[u8]) -> Vec<u8> {
    let meta = [field(1, api_version), field(2, kind)].concat();
    [b"k8s\0".to_vec(), field(1, meta), field(2, raw)].concat()
}

#[test]
fn a_pod_reads_as_in_json() {
    let meta =
        [field(1, "web"), field(8, ""), field(11, [field(1, "app"), field(2, "web")].concat())];
    let secret = [field(1, "s"), number(3, 64)].concat();
    let volume = [field(1, "v"), field(2, field(6, secret))].concat();
    let probe =
        [field(1, field(2, [field(1, "/ready"), field(2, number(2, 80))].concat())), number(4, 5)];
    let limits = [field(1, "memory"), field(2, field(1, "1Gi"))].concat();
    let container = [field(1, "c"), field(8, field(1, limits)), field(11, probe.concat())].concat();
    let spec = [field(1, volume), field(2, container)].concat();
    let pod = [field(1, meta.concat()), field(2, spec)].concat();
    let body = sent("v1", "Pod", &pod);
    let expected = json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": "web", "creationTimestamp": null, "labels": {"app": "web"}},
        "spec": {
            "volumes": [{"name": "v", "secret": {"secretName": "s", "defaultMode": 64}}],
            "containers": [{
                "name": "c", "resources": {"limits": {"memory": "1Gi"}},
                "readinessProbe": {"httpGet": {"path": "/ready", "port": 80}, "periodSeconds": 5},
            }],
        },
    });
    assert_eq!(read(&body), Ok(Some(expected)));
    // Cut or changed anywhere it is another object or none, and never a panic.
    for end in 0..body.len() {
        drop(read(&body[..end]));
        let mut changed = body.clone();
        changed[end] ^= 0x55;
        drop(read(&changed));
    }
}

/// CRDs have their numbers in other tables. The kinds of the autoscaler project are custom resources
/// upstream, so they have none.
const UNNUMBERED: [&str; 2] = ["apiextensions.k8s.io", "autoscaling.k8s.io"];

/// A field without a number could not be sent, and one with another's would be taken for that.
#[test]
fn every_field_of_a_built_in_kind_has_a_number_of_its_own() {
    fn walk(table: &'static FieldTable) {
        let mut taken = std::collections::BTreeSet::new();
        for field in table.fields {
            // The envelope has these.
            if table.get("metadata").is_some() && matches!(field.name, "apiVersion" | "kind") {
                continue;
            }
            let is_own = field.number > 0 && taken.insert((field.inside, field.number));
            assert!(is_own, "{}.{}", table.name, field.name);
            if let Shape::Object(below) | Shape::Objects(below) | Shape::ObjectMap(below) =
                field.shape
            {
                walk(below);
            }
        }
    }
    let numbered = kinds().iter().filter(|kind| !UNNUMBERED.contains(&&*kind.resource.group));
    numbered.for_each(|kind| walk(kind.fields));
}

#[test]
fn what_is_written_reads_as_it_was() {
    const ROUNDS: u64 = 50;
    for kind in kinds() {
        let api_version = kind.resource.api_version();
        if !write::is_known(&api_version, kind.kind) {
            assert!(UNNUMBERED.contains(&&*kind.resource.group), "{}", kind.kind);
            continue;
        }
        for seed in 0..ROUNDS {
            let mut object = random::object(&mut Random::new(seed), kind.fields, 0);
            object.insert("apiVersion".into(), api_version.as_str().into());
            object.insert("kind".into(), kind.kind.into());
            let mut object = Value::Object(object);
            let json = object.to_string();
            let written = write::one(document(&json, &object)).expect("a message");
            let mut found = read(&written).expect("it is small").expect("it reads");
            without_empty(&mut object);
            without_empty(&mut found);
            assert_eq!(found, object, "seed {seed}");
        }
    }
}

fn document<'a>(json: &'a str, value: &'a Value) -> Document<'a> {
    let text = |key: &str| value[key].as_str().unwrap_or_default();
    Document { api_version: text("apiVersion"), kind: text("kind"), json: json.as_bytes() }
}

/// An empty list is as good as none, and so is a message that is inlined and empty.
fn without_empty(value: &mut Value) {
    match value {
        Value::Object(object) => {
            object.values_mut().for_each(without_empty);
            object.retain(|_, value| !matches!(value, Value::Array(list) if list.is_empty()));
        }
        Value::Array(list) => list.iter_mut().for_each(without_empty),
        _ => {}
    }
}

#[test]
fn lists_and_events_as_client_go_reads_them() {
    let map = |name: &str| {
        json!({"apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {"name": name}, "data": {"k": "v"}})
    };
    let head = json!({"apiVersion": "v1", "kind": "ConfigMapList",
        "metadata": {"resourceVersion": "7", "remainingItemCount": 300}});
    let maps = ["a", "b"].map(|name| (map(name), map(name).to_string()));
    let [a, b] = maps.each_ref().map(|(value, json)| document(json, value));
    let mut items = Vec::new();
    for one in [a, Document { json: b"{", ..a }, b] {
        let put = one.encode().map(|message| write::put_item(&mut items, &message));
        assert_eq!(put.is_some(), one.json.len() > 1);
    }
    let whole = [write::list_head(&head, items.len()), items].concat();
    let envelope = Envelope::read(&whole).expect("an envelope");
    assert_eq!((envelope.api_version, envelope.kind), ("v1", "ConfigMapList"));
    let item = |name: &str| {
        let data = [field_of(1, b"k"), field_of(2, b"v")].concat();
        [field_of(2, &data), field_of(1, &field_of(1, name.as_bytes()))].concat()
    };
    let metadata = [vec![4 << 3, 0xac, 2], field_of(2, b"7")].concat();
    let expected = [field_of(1, &metadata), field_of(2, &item("a")), field_of(2, &item("b"))];
    assert_eq!(envelope.raw, expected.concat());

    let mut event = Vec::new();
    write::put_event(&mut event, "ADDED", ("v1", "ConfigMap"), &a.encode().expect("a message"));
    let (length, event) = event.split_at(4);
    assert_eq!(length, (event.len() as u32).to_be_bytes());
    let object = write::one(a).expect("an object");
    assert_eq!(event, [field_of(1, b"ADDED"), field_of(2, &field_of(1, &object))].concat());
}

/// A field that holds up to 127 bytes.
fn field_of(number: u8, bytes: &[u8]) -> Vec<u8> {
    [&[(number << 3) | 2, bytes.len() as u8], bytes].concat()
}

#[test]
fn a_short_body_of_very_many_messages_is_too_large() {
    let spec = field(2, "").repeat(crate::size::MAX_OBJECTS);
    let mut pod = Vec::new();
    wire::put_bytes(&mut pod, 2, &spec);
    let mut body = sent("v1", "Pod", &[]);
    wire::put_bytes(&mut body, 2, &pod);
    assert_eq!(read(&body).map_err(|status| status.code), Err(413));
}

#[test]
fn a_policy_rule_has_two_nested_inlined_messages() {
    let rule = json!({"operations": ["CREATE"], "resourceNames": ["a"], "resources": ["pods"]});
    let policy = json!({"apiVersion": "admissionregistration.k8s.io/v1",
        "kind": "ValidatingAdmissionPolicy", "spec": {"matchConstraints": {"resourceRules": [rule]}}});
    let json = policy.to_string();
    let written = write::one(document(&json, &policy)).expect("a message");
    let with_operations = [field_of(1, b"CREATE"), field_of(2, &field_of(3, b"pods"))].concat();
    let named = [field_of(1, b"a"), field_of(2, &with_operations)].concat();
    let raw = Envelope::read(&written).expect("an envelope").raw;
    assert_eq!(raw, field_of(2, &field_of(2, &field_of(3, &named))));
    assert_eq!(read(&written), Ok(Some(policy)));
}

#[test]
fn nanoseconds_cannot_carry_a_time_past_the_year_9999() {
    let lease = |nanos| {
        let mut renew_time = Vec::new();
        wire::put_number(&mut renew_time, 1, 253_402_300_799);
        wire::put_number(&mut renew_time, 2, nanos);
        read(&sent("coordination.k8s.io/v1", "Lease", &field(2, field(4, renew_time))))
    };
    let last = lease(999_999_999).expect("it is small").expect("it reads");
    assert_eq!(last["spec"]["renewTime"], "9999-12-31T23:59:59.999999Z");
    assert_eq!(lease(1_000_000_000), Ok(None));
}

/// The writer guesses each key from the previous object.
#[test]
fn a_message_does_not_depend_on_the_one_before() {
    let cases = [
        (r#"{"name":"a","uid":"u"}"#, json!({"name": "a", "uid": "u"})),
        (r#"{"namespace":"n","uid":"u"}"#, json!({"namespace": "n", "uid": "u"})),
        (r#"{"uid":"u","name":"a"}"#, json!({"name": "a", "uid": "u"})),
        (r#"{"names":"x","name":"a","uids":"y"}"#, json!({"name": "a"})),
        (r#"{ "name" : "a" , "\u0075id":"u" }"#, json!({"name": "a", "uid": "u"})),
    ];
    let round_trip = |metadata: &str| {
        let json = format!(r#"{{"metadata":{metadata}}}"#);
        let document = Document { api_version: "v1", kind: "ConfigMap", json: json.as_bytes() };
        let written = write::one(document).expect("a message");
        read(&written).expect("it is small").expect("it reads")["metadata"].take()
    };
    for (before, _) in &cases {
        for (metadata, expected) in &cases {
            round_trip(before);
            assert_eq!(round_trip(metadata), *expected, "{metadata} after {before}");
        }
    }
}
