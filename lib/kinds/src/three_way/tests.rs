//! Against kubectl's own patches (`kubectl/`), and by what comes out of them.

mod duplicates;
mod property;
pub(crate) mod random;

use serde_json::{Value, json};
use skiff_proto::FieldValidation;

use super::json_merge;
use crate::{Kind, kinds};

fn kind(name: &str) -> &'static Kind {
    kinds().iter().copied().find(|k| k.kind == name).expect("a kind that is served")
}

/// As the server has it after creating it.
fn created(kind: &Kind, manifest: &Value) -> Value {
    let (mut object, _) = kind
        .decode(manifest.to_string().as_bytes(), FieldValidation::Strict)
        .expect("a manifest that decodes");
    kind.apply_defaults(&mut object);
    object
}

/// As the server has it after the patch that leads from `last` to `wanted`.
fn applied(kind: &Kind, last: &Value, wanted: &Value, live: &Value) -> Value {
    let patch = kind.three_way(last, wanted, live);
    let mut object = live.clone();
    kind.strategic_merge(&mut object, &patch)
        .unwrap_or_else(|status| panic!("{status}: {patch}\nonto {live}"));
    created(kind, &object)
}

/// The cases in which kubectl itself does not end with what the manifest says.
const BETTER_THAN_KUBECTL: &[&str] = &["a port without its key"];

/// With the annotation in which kubectl keeps the manifest; what it says is left out of the
/// recorded patches.
fn recorded_in(object: &Value) -> Value {
    let mut object = object.clone();
    object["metadata"]["annotations"]["kubectl.kubernetes.io/last-applied-configuration"] =
        "the manifest".into();
    object
}

#[test]
fn patches_are_those_that_kubectl_sends() {
    let read = |text: &str| -> Value { serde_json::from_str(text).expect("JSON") };
    let cases = read(include_str!("kubectl/cases.json"));
    let recorded = read(include_str!("kubectl/patches.json"));
    let cases = cases.as_object().expect("cases by name");
    assert!(cases.len() > 60);
    let mut wrong = Vec::new();
    for (name, case) in cases {
        let kubectl = match &recorded["patches"][name] {
            Value::Null => json!({}),
            patch => patch.clone(),
        };
        let kind = kind(case["wanted"]["kind"].as_str().expect("a kind"));
        let ours = kind.three_way(
            &case["last"],
            &recorded_in(&case["wanted"]),
            &recorded_in(&case["live"]),
        );
        let better = BETTER_THAN_KUBECTL.contains(&name.as_str());
        if (ours == kubectl) == better {
            wrong.push(format!("{name}\n  kubectl {kubectl}\n  ours    {ours}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn what_is_no_object_counts_as_empty() {
    let pod = kind("Pod");
    for odd in [json!(null), json!([1]), json!("x")] {
        let wanted = json!({"metadata": {"name": "a"}});
        assert_eq!(pod.three_way(&odd, &wanted, &odd), wanted);
        assert_eq!(pod.three_way(&odd, &odd, &wanted), json!({}));
    }
    let odd = json!({"metadata": "x", "spec": {"containers": "x"}});
    let wanted = json!({"metadata": {"labels": "x"}, "spec": {"containers": ["x"]}});
    assert_eq!(pod.three_way(&odd, &wanted, &odd), wanted);
}

#[test]
fn texts_of_a_secret_are_compared_as_the_data_they_become() {
    let secret = kind("Secret");
    let last = json!({"stringData": {"a": "1", "b": "2"}});
    let live = json!({"data": {"a": "MQ==", "b": "Mg==", "other": "eA=="}});
    assert_eq!(secret.three_way(&last, &last, &live), json!({}));
    let wanted = json!({"stringData": {"a": "1"}, "data": {"c": "Mw=="}});
    let patch = secret.three_way(&last, &wanted, &live);
    assert_eq!(patch, json!({"data": {"b": null, "c": "Mw=="}}));
    let odd = json!({"stringData": {"a": 1}});
    assert_eq!(secret.three_way(&json!(null), &odd, &live), odd);
}

#[test]
fn an_account_goes_with_its_old_name() {
    let deployment = kind("Deployment");
    let with = |spec: Value| json!({"spec": {"template": {"spec": spec}}});
    let last = with(json!({"serviceAccountName": "a"}));
    let live = with(json!({"serviceAccountName": "a", "serviceAccount": "a"}));
    let patch = deployment.three_way(&last, &with(json!({})), &live);
    assert_eq!(patch, with(json!({"serviceAccountName": null, "serviceAccount": null})));
    let other = with(json!({"serviceAccountName": "b"}));
    assert_eq!(deployment.three_way(&last, &other, &live), other);
}

#[test]
fn kinds_without_a_table_merge_as_json() {
    for (what, last, wanted, live, patch) in [
        (
            "only what changed",
            json!({"a": 1, "b": {"c": 1}}),
            json!({"a": 1, "b": {"c": 2}}),
            json!({"a": 1, "b": {"c": 1, "d": 1}}),
            json!({"b": {"c": 2}}),
        ),
        (
            "what was applied is deleted, what others set stays",
            json!({"a": {"x": 1, "y": 1}}),
            json!({"a": {"x": 1}}),
            json!({"a": {"x": 1, "y": 1, "z": 1}}),
            json!({"a": {"y": null}}),
        ),
        (
            "lists are replaced",
            json!({"containers": [{"name": "a"}]}),
            json!({"containers": [{"name": "b"}]}),
            json!({"containers": [{"name": "a"}, {"name": "c"}]}),
            json!({"containers": [{"name": "b"}]}),
        ),
        (
            "a null is a key that is not there",
            json!({"a": 1}),
            json!({"a": null, "b": null}),
            json!({"a": 1, "b": 1}),
            json!({"a": null}),
        ),
    ] {
        assert_eq!(json_merge(&last, &wanted, &live), patch, "{what}");
    }
}
