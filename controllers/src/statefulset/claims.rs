//! The claims of a set's members: made before the pod, and kept when it goes unless the set's policy
//! says otherwise.

use serde_json::{Value, json};
use skiff_client::cache::Entry;
use skiff_proto::model::StatefulSet;

use super::{pod, retention};
use crate::write::push;

/// The claims of one member, from the set's templates.
pub fn of_member(set: &Entry<StatefulSet>, ordinal: i64) -> Vec<Value> {
    let templates = set.value.spec.volume_claim_templates.iter();
    templates.map(|template| of_template(set, template, ordinal)).collect()
}

fn of_template(set: &Entry<StatefulSet>, template: &Value, ordinal: i64) -> Value {
    let given = &template["metadata"];
    let name = given["name"].as_str().unwrap_or_default();
    let mut labels = given["labels"].as_object().cloned().unwrap_or_default();
    for (key, value) in &set.value.spec.selector.match_labels {
        labels.insert(key.clone(), value.as_str().into());
    }
    let mut metadata = json!({
        "name": format!("{name}-{}-{ordinal}", set.object.name()),
        "namespace": set.object.namespace(),
        "labels": labels,
    });
    for key in ["annotations", "finalizers", "ownerReferences"] {
        if let Some(value) = given.get(key) {
            metadata[key] = value.clone();
        }
    }
    let mut owners = given["ownerReferences"].as_array().into_iter().flatten();
    let has_controller = owners.any(|owner| owner["controller"] == true);
    if let Some(owner) = retention::first_owner(set).filter(|_| !has_controller) {
        push(&mut metadata["ownerReferences"], json!(owner));
    }
    json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": metadata, "spec": template["spec"],
    })
}

/// What the claims of one member are called.
pub fn names(set: &Entry<StatefulSet>, ordinal: i64) -> impl Iterator<Item = String> {
    let templates = set.value.spec.volume_claim_templates.iter();
    templates.map(move |template| {
        let name = template["metadata"]["name"].as_str().unwrap_or_default();
        format!("{name}-{}-{ordinal}", set.object.name())
    })
}

/// Whether a claim of this name belongs to a member of the set.
pub fn is_of_set(set: &Entry<StatefulSet>, claim: &str) -> bool {
    let mut templates = set.value.spec.volume_claim_templates.iter();
    templates.any(|template| {
        let name = template["metadata"]["name"].as_str().unwrap_or_default();
        let member = claim.strip_prefix(name).and_then(|rest| rest.strip_prefix('-'));
        member.is_some_and(|member| pod::ordinal(set.object.name(), member).is_some())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::entry;

    #[test]
    fn each_member_has_its_own() {
        let set: Entry<StatefulSet> = entry(json!({
            "apiVersion": "apps/v1", "kind": "StatefulSet",
            "metadata": {"name": "db", "namespace": "shop"},
            "spec": {"selector": {"matchLabels": {"app": "db"}}, "volumeClaimTemplates": [
                {"metadata": {"name": "data", "labels": {"disk": "ssd"}, "finalizers": ["a.test/keep"]}, "spec": {"a": 1},
                 "status": {"phase": "Pending"}}]},
        }));
        let expected = json!({
            "apiVersion": "v1", "kind": "PersistentVolumeClaim", "spec": {"a": 1},
            "metadata": {"name": "data-db-2", "namespace": "shop", "finalizers": ["a.test/keep"],
                         "labels": {"app": "db", "disk": "ssd"}},
        });
        assert_eq!(of_member(&set, 2), [expected]);
        assert!(is_of_set(&set, "data-db-2"));
        assert!(!is_of_set(&set, "data-db-x") && !is_of_set(&set, "logs-db-2"));
    }

    #[test]
    fn a_claim_keeps_the_owners_of_its_template() {
        for (is_controller, expected) in [(false, &["app", "set"][..]), (true, &["app"])] {
            let owner = json!({"uid": "app", "controller": is_controller});
            let set: Entry<StatefulSet> = entry(json!({
                "metadata": {"name": "db", "uid": "set"},
                "spec": {
                    "persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Delete"},
                    "volumeClaimTemplates": [{"metadata": {"name": "data", "ownerReferences": [owner]}}],
                },
            }));
            let claim = of_member(&set, 0).remove(0);
            let owners = claim["metadata"]["ownerReferences"].as_array().expect("owners");
            assert_eq!(Vec::from_iter(owners.iter().filter_map(|o| o["uid"].as_str())), expected);
        }
    }
}
