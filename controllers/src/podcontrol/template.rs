//! Pod templates: the pods made of them, whether two are the same, and a short name for each.
//! Pure.

use serde_json::{Map, Value, json};
use skiff_proto::Object;

use crate::ownership::controller_reference;

/// The label that keeps the pods of a Deployment's ReplicaSets apart.
pub const HASH_LABEL: &str = "pod-template-hash";

const MAX_NAME_BYTES: usize = 253;

/// `OWNER-HASH`, the name of a ReplicaSet or a ControllerRevision. The owner's part is cut where the
/// whole would be too long for a name.
pub fn hashed_name(owner: &str, hash: &str) -> String {
    let room = MAX_NAME_BYTES.saturating_sub(hash.len() + 1);
    // A dash may not follow a dot.
    let kept = owner.get(..room).unwrap_or(owner).trim_end_matches('.');
    format!("{kept}-{hash}")
}

/// Whether two templates are the same but for the hash label, nulls, and maps of their metadata that are empty rather
/// than absent. A Deployment asks this of each of its ReplicaSets whenever one changes, so the spec is not copied.
pub fn equal_but_hash(a: &Value, b: &Value) -> bool {
    let metadata = |template: &Value| normal(&json!({"metadata": template["metadata"]}));
    equal_but_nulls(&a["spec"], &b["spec"]) && metadata(a) == metadata(b)
}

fn equal_but_nulls(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Object(a), Value::Object(b)) => {
            let members = |map: &Map<String, Value>| map.values().filter(|v| !v.is_null()).count();
            let has = |(key, value): (&String, &Value)| {
                value.is_null() || b.get(key).is_some_and(|other| equal_but_nulls(value, other))
            };
            members(a) == members(b) && a.iter().all(has)
        }
        (Value::Array(a), Value::Array(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| equal_but_nulls(a, b))
        }
        _ => a == b,
    }
}

fn normal(template: &Value) -> Value {
    let mut template = without_nulls(template);
    if let Some(metadata) = template.get_mut("metadata").and_then(Value::as_object_mut) {
        if let Some(labels) = metadata.get_mut("labels").and_then(Value::as_object_mut) {
            labels.remove(HASH_LABEL);
        }
        metadata.retain(|_, value| value.as_object().is_none_or(|map| !map.is_empty()));
        if metadata.is_empty() {
            template.as_object_mut().map(|map| map.remove("metadata"));
        }
    }
    template
}

fn without_nulls(value: &Value) -> Value {
    match value {
        Value::Object(map) => map
            .iter()
            .filter(|(_, v)| !v.is_null())
            .map(|(k, v)| (k.clone(), without_nulls(v)))
            .collect(),
        Value::Array(items) => items.iter().map(without_nulls).collect(),
        other => other.clone(),
    }
}

/// FNV-1a of the template with its keys in order, and of the collision count, in the
/// letters that upstream allows in generated names (no vowels, hence no words).
pub fn hash(template: &Value, collision_count: Option<i32>) -> String {
    const LETTERS: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";
    let mut bytes = Vec::new();
    write_sorted(&mut bytes, &normal(template));
    bytes.extend(collision_count.iter().flat_map(|count| count.to_le_bytes()));
    let digits = skiff_proto::fnv::hash32(bytes).to_string();
    digits.bytes().map(|c| char::from(LETTERS[usize::from(c) % LETTERS.len()])).collect()
}

/// Keys are sorted here, since a map may also keep them as they came.
fn write_sorted(bytes: &mut Vec<u8>, value: &Value) {
    match value {
        Value::Object(map) => {
            let mut keys: Vec<&String> = map.keys().collect();
            keys.sort_unstable();
            bytes.push(b'{');
            for key in keys {
                bytes.extend(key.as_bytes());
                bytes.push(b':');
                write_sorted(bytes, &map[key]);
                bytes.push(b',');
            }
            bytes.push(b'}');
        }
        Value::Array(items) => {
            bytes.push(b'[');
            for item in items {
                write_sorted(bytes, item);
                bytes.push(b',');
            }
            bytes.push(b']');
        }
        plain => bytes.extend(plain.to_string().as_bytes()),
    }
}

/// A pod of the template that belongs to `owner`, which gives it a name of its own.
pub fn new_pod(owner: &Object, template: &Value) -> Value {
    // The prefix is held to the length of a name, too.
    let dash = if owner.name().len() < MAX_NAME_BYTES { "-" } else { "" };
    let mut metadata = json!({
        "generateName": format!("{}{dash}", owner.name()),
        "namespace": owner.namespace(),
        "ownerReferences": [controller_reference(owner)],
    });
    for field in ["labels", "annotations", "finalizers"] {
        if let Some(value) = template["metadata"].get(field).filter(|v| !v.is_null()) {
            metadata[field] = value.clone();
        }
    }
    json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": metadata,
        "spec": template["spec"],
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::object;

    #[test]
    fn the_hash_label_nulls_and_empty_maps_do_not_count() {
        let wanted = json!({"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "c", "emptyDir": {}}]}});
        let mut made = wanted.clone();
        made["metadata"]["labels"][HASH_LABEL] = "abc".into();
        made["metadata"]["creationTimestamp"] = Value::Null;
        made["metadata"]["annotations"] = json!({});
        assert!(equal_but_hash(&wanted, &made));
        assert_eq!(hash(&wanted, None), hash(&made, None));
        made["spec"]["containers"][0]["image"] = "v2".into();
        assert!(!equal_but_hash(&wanted, &made));
        let with = |member: Value| json!({"spec": {"volumes": [member]}});
        for (other, equal) in
            [(json!({"a": null, "b": 1}), true), (json!({"b": 2}), false), (json!({"c": 1}), false)]
        {
            assert_eq!(equal_but_hash(&with(json!({"b": 1, "c": null})), &with(other)), equal);
        }
        let mut no_dir = wanted.clone();
        no_dir["spec"]["containers"][0] = json!({"name": "c"});
        assert!(!equal_but_hash(&wanted, &no_dir), "an empty map below spec means something");
    }

    #[test]
    fn hashes_are_stable_and_safe_and_differ_by_collision_count() {
        let template = json!({"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "c", "image": "v1"}]}});
        // Pinned: ReplicaSets made by an older binary must be found by a newer one.
        assert_eq!(hash(&template, None), "6968cc8d8f");
        assert_ne!(hash(&template, None), hash(&template, Some(1)));
        let text = hash(&template, Some(2));
        assert!(
            text.len() <= 10 && text.bytes().all(|c| b"bcdfghjklmnpqrstvwxz2456789".contains(&c)),
            "{text}"
        );
    }

    #[test]
    fn a_new_pod_keeps_every_field_of_the_template() {
        let owner = object(&json!({"apiVersion": "apps/v1", "kind": "ReplicaSet",
            "metadata": {"name": "web", "namespace": "shop", "uid": "rs"}}));
        let spec =
            json!({"containers": [{"name": "c", "image": "i", "x-unknown": {"kept": true}}]});
        let template = json!({"spec": spec,
            "metadata": {"labels": {"app": "web"}, "creationTimestamp": null}});
        assert_eq!(
            new_pod(&owner, &template),
            json!({
                "apiVersion": "v1", "kind": "Pod",
                "metadata": {
                    "generateName": "web-", "namespace": "shop", "labels": {"app": "web"},
                    "ownerReferences": [{"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "web",
                        "uid": "rs", "controller": true, "blockOwnerDeletion": true}]
                },
                "spec": spec
            })
        );
    }

    #[test]
    fn a_hashed_name_is_valid_however_long_its_owner_is() {
        assert_eq!(hashed_name("web", "abc"), "web-abc");
        assert_eq!(hashed_name(&"a".repeat(253), "abc"), "a".repeat(249) + "-abc");
        let dotted = "a".repeat(248) + ".org";
        assert_eq!(hashed_name(&dotted, "abc"), "a".repeat(248) + "-abc");
    }
}
