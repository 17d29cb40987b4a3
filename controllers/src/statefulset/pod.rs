//! A member's identity: its ordinal, and the names that come of it. Pure.

use serde_json::{Value, json};
use skiff_client::cache::Entry;
use skiff_proto::Object;
use skiff_proto::model::StatefulSet;

use crate::podcontrol::new_pod;
use crate::revisions::REVISION_LABEL;

const NAME_LABEL: &str = "statefulset.kubernetes.io/pod-name";
const INDEX_LABEL: &str = "apps.kubernetes.io/pod-index";

/// The ordinal in a pod's name, if it is one that this set gives.
pub fn ordinal(set: &str, pod: &str) -> Option<i64> {
    let digits = pod.strip_prefix(set)?.strip_prefix('-')?;
    let ordinal = digits.parse::<u32>().ok()?;
    // Neither `+1` nor `01`.
    (ordinal.to_string() == digits).then_some(i64::from(ordinal))
}

/// The revision that a pod is of.
pub fn revision(pod: &Object) -> &str {
    pod.labels().get(REVISION_LABEL).map_or("", String::as_str)
}

/// Whether a pod carries the labels that Services find a single member by.
pub fn is_labelled(pod: &Object, ordinal: i64) -> bool {
    let is = |label: &str, value: &str| pod.labels().get(label).is_some_and(|v| v == value);
    is(NAME_LABEL, pod.name()) && is(INDEX_LABEL, &ordinal.to_string())
}

pub fn label(pod: &mut Value, name: &str, ordinal: i64) {
    let labels = &mut pod["metadata"]["labels"];
    labels[NAME_LABEL] = name.into();
    labels[INDEX_LABEL] = ordinal.to_string().into();
}

/// The member of this ordinal, of a revision's template.
pub fn new_member(
    set: &Entry<StatefulSet>,
    template: &Value,
    revision: &str,
    ordinal: i64,
) -> Value {
    let name = format!("{}-{ordinal}", set.object.name());
    let mut pod = new_pod(&set.object, template);
    pod["metadata"]["name"] = name.as_str().into();
    label(&mut pod, &name, ordinal);
    pod["metadata"]["labels"][REVISION_LABEL] = revision.into();
    let claims = &set.value.spec.volume_claim_templates;
    if !claims.is_empty() {
        pod["spec"]["volumes"] = volumes(&pod["spec"]["volumes"], claims, &name);
    }
    // The Service of this name gives the host name its address.
    if !set.value.spec.service_name.is_empty() {
        pod["spec"]["subdomain"] = set.value.spec.service_name.as_str().into();
    }
    pod["spec"]["hostname"] = name.into();
    pod
}

/// The template's volumes, with the member's own claims in place of those of the same name.
fn volumes(given: &Value, claims: &[Value], pod: &str) -> Value {
    let claimed = claims.iter().map(|claim| &claim["metadata"]["name"]);
    let mut volumes: Vec<Value> = claimed
        .clone()
        .map(|name| {
            let claim = format!("{}-{pod}", name.as_str().unwrap_or_default());
            json!({"name": name, "persistentVolumeClaim": {"claimName": claim}})
        })
        .collect();
    let given = given.as_array().into_iter().flatten();
    volumes.extend(given.filter(|v| !claimed.clone().any(|name| *name == v["name"])).cloned());
    Value::Array(volumes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::entry;

    #[test]
    fn ordinals_of_names() {
        for (pod, expected) in [
            ("web-0", Some(0)),
            ("web-12", Some(12)),
            ("web-01", None),
            ("web-+1", None),
            ("web-", None),
            ("web", None),
            ("web-a-1", None),
            ("db-1", None),
            ("web-99999999999", None),
        ] {
            assert_eq!(ordinal("web", pod), expected, "{pod}");
        }
    }

    #[test]
    fn a_member_has_its_names_and_its_claims() {
        let set: Entry<StatefulSet> = entry(json!({
            "apiVersion": "apps/v1", "kind": "StatefulSet",
            "metadata": {"name": "db", "namespace": "shop", "uid": "u"},
            "spec": {"serviceName": "dbs", "volumeClaimTemplates": [{"metadata": {"name": "data"}}]}
        }));
        let template = json!({"metadata": {"namespace": "other", "labels": {"app": "db"}}, "spec": {
            "hostname": "other", "containers": [],
            "volumes": [{"name": "data", "emptyDir": {}}, {"name": "tmp", "emptyDir": {}}]}});
        let pod = new_member(&set, &template, "db-abc", 2);
        let metadata = &pod["metadata"];
        assert_eq!(metadata["namespace"], "shop", "a revision cannot choose the namespace");
        assert_eq!((&metadata["name"], &metadata["generateName"]), (&json!("db-2"), &json!("db-")));
        assert_eq!(
            metadata["labels"],
            json!({"app": "db", "controller-revision-hash": "db-abc",
                   "statefulset.kubernetes.io/pod-name": "db-2", "apps.kubernetes.io/pod-index": "2"})
        );
        assert_eq!(
            pod["spec"],
            json!({"hostname": "db-2", "subdomain": "dbs", "containers": [], "volumes": [
                {"name": "data", "persistentVolumeClaim": {"claimName": "data-db-2"}},
                {"name": "tmp", "emptyDir": {}}]})
        );
    }
}
