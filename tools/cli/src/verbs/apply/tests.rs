use serde_json::json;
use skiff_proto::{Resource, resource};

use super::*;

fn info(resource: &Resource) -> ResourceInfo {
    ResourceInfo { resource: resource.clone(), ..crate::columns::tests::info("Any") }
}

#[test]
fn the_record_is_the_manifest_and_not_itself() {
    let manifest = json!({"kind": "ConfigMap", "metadata": {"name": "a"}, "data": {"k": null}});
    // kubectl's record has an empty map there, too.
    let noted = json!({"kind": "ConfigMap", "metadata": {"name": "a", "namespace": "n", "annotations": {}}, "data": {"k": null}});
    let first = recorded(&manifest, "n").expect("records");
    assert_eq!(last_applied(&first), Some(noted.clone()));
    let again = recorded(&first, "n").expect("records again");
    assert_eq!(again, first);
}

#[test]
fn an_annotation_without_a_value_is_an_empty_one() {
    let manifest = json!({"kind": "ConfigMap", "metadata": {"annotations": {"a": null, "b": "c"}}});
    let recorded = recorded(&manifest, "").expect("records");
    assert_eq!(recorded["metadata"]["annotations"]["a"], "");
    let noted = last_applied(&recorded).expect("a record");
    assert_eq!(noted["metadata"]["annotations"], json!({"a": "", "b": "c"}));
}

#[test]
fn a_record_is_put_where_nothing_or_null_is() {
    for metadata in
        [json!(null), json!({}), json!({"annotations": null}), json!({"annotations": {}})]
    {
        let manifest = json!({"kind": "ConfigMap", "metadata": metadata});
        let recorded = recorded(&manifest, "").expect("records");
        assert!(last_applied(&recorded).is_some(), "{recorded}");
    }
    assert!(last_applied(&recorded(&json!({"kind": "Node"}), "").expect("records")).is_some());
    for odd in [json!("x"), json!({"metadata": "x"}), json!({"metadata": {"annotations": []}})] {
        assert!(recorded(&odd, "n").is_err(), "{odd}");
    }
}

#[test]
fn a_cause_is_told_once() {
    use std::io::{Error, ErrorKind};
    let full = || Error::new(ErrorKind::StorageFull, "disk full");
    // It quotes its own cause, and has it as a cause besides.
    let path = "/no/such/kubeconfig".as_ref();
    let quoting = skiff_client::kubeconfig::Kubeconfig::load(path).expect_err("there is none");
    let quoting = anyhow::Error::new(quoting);
    assert_eq!(prefixed(&quoting).matches("No such file").count(), 1, "{quoting:#}");
    let within = prefixed(&quoting.context("start"));
    assert_eq!(within.matches("No such file").count(), 1, "{within}");
    let plain = anyhow::Error::new(full()).context("write /ca.key");
    assert_eq!(prefixed(&plain), "error: write /ca.key: disk full");
}

#[test]
fn live_objects_of_any_shape_are_read() {
    for odd in [
        json!(null),
        json!([]),
        json!({"metadata": "x"}),
        json!({"metadata": {"annotations": {LAST_APPLIED: 1}}}),
    ] {
        assert_eq!(last_applied(&odd), None);
        assert!(is_unchanged(&odd, &odd));
    }
    let broken = json!({"metadata": {"annotations": {LAST_APPLIED: "{"}}});
    assert_eq!(last_applied(&broken), Some(Value::Null));
    let at = |version: &str| json!({"metadata": {"resourceVersion": version}, "status": version});
    assert!(is_unchanged(&at("1"), &at("2")));
    assert!(!is_unchanged(&json!({"spec": 1}), &json!({"spec": 2})));
}

#[test]
fn known_kinds_merge_by_their_tables_and_others_as_json() {
    let list = |names: &[&str]| {
        let all: Vec<_> = names.iter().map(|name| json!({"name": name})).collect();
        json!({"spec": {"containers": all}})
    };
    let of = |resource: &Resource| {
        patch(&info(resource), &list(&["a"]), &list(&["b"]), &list(&["a", "c"]))
    };
    let Some(Patch::Strategic(body)) = of(&resource::PODS) else { panic!("strategic") };
    let sent: Value = serde_json::from_slice(&body).expect("JSON");
    assert_eq!(
        sent,
        json!({"spec": {"$setElementOrder/containers": [{"name": "b"}],
            "containers": [{"name": "b"}, {"$patch": "delete", "name": "a"}]}})
    );
    let Some(Patch::Merge(body)) = of(&Resource::new("example.org", "v1", "pods")) else {
        panic!("a merge patch")
    };
    assert_eq!(serde_json::from_slice::<Value>(&body).expect("JSON"), list(&["b"]));
    assert!(patch(&info(&resource::PODS), &list(&["a"]), &list(&["a"]), &list(&["a"])).is_none());
}
