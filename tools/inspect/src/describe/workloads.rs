//! What makes pods.

use serde_json::Value;
use skiff_kinds::columns::pairs;
use skiff_proto::value::{number, texts};

use super::Related;
use super::containers::quantity;
use super::page::{Page, conditions, controller as owner, date, dress, list, name, shown};
use super::pod::{selector, template};
use crate::fields::text;

const REVISION: &str = "deployment.kubernetes.io/revision";

fn made(page: &mut Page, object: &Value) {
    let created = text(object, &["metadata", "creationTimestamp"]);
    page.field(0, "CreationTimestamp", date(created));
}

pub fn deployment(page: &mut Page, object: &Value, related: &Related) {
    let (spec, status) = (&object["spec"], &object["status"]);
    name(page, object);
    made(page, object);
    dress(page, object);
    page.field(0, "Selector", selector(&spec["selector"]));
    let replicas = format!(
        "{} desired | {} updated | {} total | {} available | {} unavailable",
        number(&spec["replicas"]),
        number(&status["updatedReplicas"]),
        number(&status["replicas"]),
        number(&status["availableReplicas"]),
        number(&status["unavailableReplicas"])
    );
    page.field(0, "Replicas", replicas);
    page.field(0, "StrategyType", text(spec, &["strategy", "type"]));
    page.field(0, "MinReadySeconds", number(&spec["minReadySeconds"]).to_string());
    let rolling = &spec["strategy"]["rollingUpdate"];
    if rolling.is_object() {
        let (away, more) = (shown(&rolling["maxUnavailable"]), shown(&rolling["maxSurge"]));
        let told = format!("{away} max unavailable, {more} max surge");
        page.field(0, "RollingUpdateStrategy", told);
    }
    template(page, &spec["template"]);
    conditions(page, &status["conditions"]);
    if !related.replica_sets.is_empty() {
        let revision = |one: &Value| one["metadata"]["annotations"][REVISION].clone();
        let (now, old): (Vec<&Value>, Vec<&Value>) =
            related.replica_sets.iter().partition(|set| revision(set) == revision(object));
        page.field_or_none(0, "OldReplicaSets", sets(&old));
        page.field_or_none(0, "NewReplicaSet", sets(&now));
    }
}

fn sets(sets: &[&Value]) -> String {
    let one = |set: &&Value| {
        let (there, wanted) =
            (number(&set["status"]["replicas"]), number(&set["spec"]["replicas"]));
        format!("{} ({there}/{wanted} replicas created)", text(set, &["metadata", "name"]))
    };
    sets.iter().map(one).collect::<Vec<_>>().join(", ")
}

/// How many of the object's own pods are where.
fn pods(page: &mut Page, object: &Value, related: &Related) {
    if let Some(why) = &related.refused {
        return page.field(0, "Pods Status", format!("error in fetching pods: {why}"));
    }
    let own = |pod: &&Value| {
        let mut owners = list(&pod["metadata"]["ownerReferences"]);
        owners.any(|one| one["controller"] == true && one["uid"] == object["metadata"]["uid"])
    };
    let own: Vec<&Value> = related.pods.iter().filter(own).collect();
    let count = |phase: &str| own.iter().filter(|pod| pod["status"]["phase"] == *phase).count();
    let [running, waiting, succeeded, failed] =
        ["Running", "Pending", "Succeeded", "Failed"].map(count);
    let told =
        format!("{running} Running / {waiting} Waiting / {succeeded} Succeeded / {failed} Failed");
    page.field(0, "Pods Status", told);
}

fn replicas(page: &mut Page, object: &Value) {
    let (there, wanted) =
        (number(&object["status"]["replicas"]), number(&object["spec"]["replicas"]));
    page.field(0, "Replicas", format!("{there} current / {wanted} desired"));
}

pub fn replica_set(page: &mut Page, object: &Value, related: &Related) {
    name(page, object);
    page.field(0, "Selector", selector(&object["spec"]["selector"]));
    dress(page, object);
    owner(page, object);
    replicas(page, object);
    pods(page, object, related);
    template(page, &object["spec"]["template"]);
    conditions(page, &object["status"]["conditions"]);
}

/// A ReplicationController, whose selector is the labels alone.
pub fn controller(page: &mut Page, object: &Value, related: &Related) {
    name(page, object);
    page.field(0, "Selector", pairs(&object["spec"]["selector"]));
    dress(page, object);
    replicas(page, object);
    pods(page, object, related);
    template(page, &object["spec"]["template"]);
    conditions(page, &object["status"]["conditions"]);
}

pub fn stateful_set(page: &mut Page, object: &Value, related: &Related) {
    let (spec, status) = (&object["spec"], &object["status"]);
    name(page, object);
    made(page, object);
    page.field(0, "Selector", selector(&spec["selector"]));
    dress(page, object);
    for (title, key) in
        [("Service Name", "serviceName"), ("Pod Management Policy", "podManagementPolicy")]
    {
        if let Some(value) = spec[key].as_str().filter(|value| !value.is_empty()) {
            page.field(0, title, value);
        }
    }
    let (wanted, there) = (number(&spec["replicas"]), number(&status["replicas"]));
    page.field(0, "Replicas", format!("{wanted} desired | {there} total"));
    page.field(0, "Update Strategy", text(spec, &["updateStrategy", "type"]));
    let rolling = &spec["updateStrategy"]["rollingUpdate"];
    if let Some(partition) = rolling["partition"].as_i64() {
        page.field(1, "Partition", partition.to_string());
        if !rolling["maxUnavailable"].is_null() {
            page.field(1, "MaxUnavailable", shown(&rolling["maxUnavailable"]));
        }
    }
    let retention = &spec["persistentVolumeClaimRetentionPolicy"];
    if retention.is_object() {
        page.section(0, "Persistent Volume Claim Retention Policy");
        page.field(1, "WhenDeleted", text(retention, &["whenDeleted"]));
        page.field(1, "WhenScaled", text(retention, &["whenScaled"]));
    }
    pods(page, object, related);
    template(page, &spec["template"]);
    claims(page, &spec["volumeClaimTemplates"]);
}

fn claims(page: &mut Page, claims: &Value) {
    if list(claims).next().is_none() {
        return page.field(0, "Volume Claims", "<none>");
    }
    page.section(0, "Volume Claims");
    for claim in list(claims) {
        let (metadata, spec) = (&claim["metadata"], &claim["spec"]);
        page.field(1, "Name", text(metadata, &["name"]));
        page.field(1, "StorageClass", text(spec, &["storageClassName"]));
        page.pairs("  Labels", &metadata["labels"]);
        page.pairs("  Annotations", &metadata["annotations"]);
        let capacity = match &spec["resources"]["requests"]["storage"] {
            Value::Null => "<default>".to_owned(),
            amount => quantity(amount),
        };
        page.field(1, "Capacity", capacity);
        page.field(1, "Access Modes", format!("[{}]", texts(&spec["accessModes"]).join(" ")));
    }
}

pub fn daemon_set(page: &mut Page, object: &Value, related: &Related) {
    let (spec, status) = (&object["spec"], &object["status"]);
    name(page, object);
    page.field(0, "Selector", selector(&spec["selector"]));
    page.field(0, "Node-Selector", pairs(&spec["template"]["spec"]["nodeSelector"]));
    dress(page, object);
    for (title, field) in [
        ("Desired Number of Nodes Scheduled", "desiredNumberScheduled"),
        ("Current Number of Nodes Scheduled", "currentNumberScheduled"),
        ("Number of Nodes Scheduled with Up-to-date Pods", "updatedNumberScheduled"),
        ("Number of Nodes Scheduled with Available Pods", "numberAvailable"),
        ("Number of Nodes Misscheduled", "numberMisscheduled"),
    ] {
        page.line(0, &format!("{title}: {}", number(&status[field])));
    }
    pods(page, object, related);
    template(page, &spec["template"]);
}
