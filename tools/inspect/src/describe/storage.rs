//! PersistentVolumes, their claims and their classes.

use std::time::SystemTime;

use serde_json::Value;
use skiff_kinds::columns::{access_modes, pairs, since};
use skiff_proto::storage::is_default_class;
use skiff_proto::value::texts;

use super::containers::quantity;
use super::page::{Page, date, dress, list, name};
use super::{Related, volumes};
use crate::fields::text;

fn phase(object: &Value, now: SystemTime) -> String {
    match text(object, &["metadata", "deletionTimestamp"]) {
        "" => text(object, &["status", "phase"]).to_owned(),
        time => format!("Terminating (lasts {})", since(time, now)),
    }
}

fn finalizers(object: &Value) -> String {
    format!("[{}]", texts(&object["metadata"]["finalizers"]).join(" "))
}

fn capacity(amount: &Value) -> String {
    if amount.is_null() { "0".to_owned() } else { quantity(amount) }
}

pub fn claim(page: &mut Page, claim: &Value, related: &Related, now: SystemTime) {
    let (spec, status) = (&claim["spec"], &claim["status"]);
    name(page, claim);
    page.field(0, "StorageClass", text(spec, &["storageClassName"]));
    page.field(0, "Status", phase(claim, now));
    page.field(0, "Volume", text(spec, &["volumeName"]));
    dress(page, claim);
    page.field(0, "Finalizers", finalizers(claim));
    let is_bound = !text(spec, &["volumeName"]).is_empty();
    let size = if is_bound { capacity(&status["capacity"]["storage"]) } else { String::new() };
    let modes = if is_bound { access_modes(&status["accessModes"]) } else { String::new() };
    page.field(0, "Capacity", size);
    page.field(0, "Access Modes", modes);
    rest(page, 0, spec);
    let name = &claim["metadata"]["name"];
    let uses = |pod: &&Value| {
        let mut volumes = list(&pod["spec"]["volumes"]);
        let mut owners = list(&claim["metadata"]["ownerReferences"]);
        volumes.any(|volume| volume["persistentVolumeClaim"]["claimName"] == *name)
            || owners.any(|owner| owner["kind"] == "Pod" && owner["uid"] == pod["metadata"]["uid"])
    };
    let users = related.pods.iter().filter(uses);
    let mut users: Vec<String> =
        users.map(|pod| text(pod, &["metadata", "name"]).to_owned()).collect();
    users.sort();
    page.list("Used By", users);
    let row = |one: &Value| {
        let field = |key: &str| text(one, &[key]).to_owned() + " ";
        let time = |key: &str| date(text(one, &[key])) + " ";
        let (probed, changed) = (time("lastProbeTime"), time("lastTransitionTime"));
        let message = text(one, &["message"]).to_owned();
        vec![field("type"), field("status"), probed, changed, field("reason"), message]
    };
    let conditions: Vec<_> = list(&status["conditions"]).map(row).collect();
    if !conditions.is_empty() {
        page.section(0, "Conditions");
        let header = ["Type", "Status", "LastProbeTime", "LastTransitionTime", "Reason", "Message"];
        page.table(1, &header, &conditions);
    }
}

fn rest(page: &mut Page, depth: usize, spec: &Value) {
    if let Some(mode) = spec["volumeMode"].as_str() {
        page.field(depth, "VolumeMode", mode);
    }
    let source = &spec["dataSource"];
    if source.is_object() {
        page.section(depth, "DataSource");
        for (title, key) in [("APIGroup", "apiGroup"), ("Kind", "kind"), ("Name", "name")] {
            if let Some(value) = source[key].as_str() {
                page.field(depth + 1, title, value);
            }
        }
    }
}

/// A claim that a pod's volume makes.
pub fn template(page: &mut Page, depth: usize, template: &Value) {
    let spec = &template["spec"];
    page.field(depth, "StorageClass", text(spec, &["storageClassName"]));
    page.field(depth, "Volume", text(spec, &["volumeName"]));
    let space = "  ".repeat(depth);
    page.pairs(&format!("{space}Labels"), &template["metadata"]["labels"]);
    page.annotations(&format!("{space}Annotations"), &template["metadata"]["annotations"]);
    page.field(depth, "Capacity", "");
    page.field(depth, "Access Modes", "");
    rest(page, depth, spec);
}

pub fn volume(page: &mut Page, volume: &Value, now: SystemTime) {
    let spec = &volume["spec"];
    page.field(0, "Name", text(volume, &["metadata", "name"]));
    dress(page, volume);
    page.field(0, "Finalizers", finalizers(volume));
    page.field(0, "StorageClass", text(spec, &["storageClassName"]));
    page.field(0, "Status", phase(volume, now));
    let claim = match text(spec, &["claimRef", "name"]) {
        "" => String::new(),
        name => format!("{}/{name}", text(spec, &["claimRef", "namespace"])),
    };
    page.field(0, "Claim", claim);
    page.field(0, "Reclaim Policy", text(spec, &["persistentVolumeReclaimPolicy"]));
    page.field(0, "Access Modes", access_modes(&spec["accessModes"]));
    rest(page, 0, spec);
    page.field(0, "Capacity", capacity(&spec["capacity"]["storage"]));
    node_affinity(page, &spec["nodeAffinity"]["required"]);
    page.field(0, "Message", text(volume, &["status", "message"]));
    page.section(0, "Source");
    let hidden = ["capacity", "claimRef", "nodeAffinity"];
    let source = spec.as_object().into_iter().flatten();
    let source = source.filter(|(key, _)| !hidden.contains(&key.as_str()));
    let source: Value = source.map(|(key, value)| (key.clone(), value.clone())).collect();
    volumes::source(page, &source);
}

fn node_affinity(page: &mut Page, required: &Value) {
    if required.is_null() {
        return page.field(0, "Node Affinity", "<none>");
    }
    page.field(0, "Node Affinity", "");
    page.field(1, "Required Terms", "");
    for (at, term) in list(&required["nodeSelectorTerms"]).enumerate() {
        let requirement = |one: &Value| {
            let operator = text(one, &["operator"]).to_lowercase();
            let values = match texts(&one["values"]) {
                values if values.is_empty() => String::new(),
                values => format!(" [{}]", values.join(", ")),
            };
            format!("{} {operator}{values}", text(one, &["key"]))
        };
        nodes(page, 2, at, list(&term["matchExpressions"]).map(requirement));
    }
}

/// One of several terms that a node may meet.
fn nodes(page: &mut Page, depth: usize, at: usize, mut requirements: impl Iterator<Item = String>) {
    let first = requirements.next();
    page.field(depth, &format!("Term {at}"), first.as_deref().unwrap_or("<none>"));
    requirements.for_each(|one| page.line(depth, &format!("\t{one}")));
}

pub fn class(page: &mut Page, class: &Value) {
    let default = is_default_class(|key| class["metadata"]["annotations"][key].as_str());
    page.field(0, "Name", text(class, &["metadata", "name"]));
    page.field(0, "IsDefaultClass", if default { "Yes" } else { "No" });
    page.field(0, "Annotations", pairs(&class["metadata"]["annotations"]));
    page.field(0, "Provisioner", text(class, &["provisioner"]));
    page.field(0, "Parameters", pairs(&class["parameters"]));
    let expansion = class["allowVolumeExpansion"].as_bool();
    let expansion = expansion.map(|on| if on { "True" } else { "False" });
    page.field(0, "AllowVolumeExpansion", expansion.unwrap_or("<unset>"));
    match texts(&class["mountOptions"]) {
        options if options.is_empty() => page.field(0, "MountOptions", "<none>"),
        options => {
            page.section(0, "MountOptions");
            options.iter().for_each(|option| page.line(1, option));
        }
    }
    page.field(0, "ReclaimPolicy", text(class, &["reclaimPolicy"]));
    page.field(0, "VolumeBindingMode", text(class, &["volumeBindingMode"]));
    let mut topologies = list(&class["allowedTopologies"]).enumerate().peekable();
    if topologies.peek().is_some() {
        page.field(0, "AllowedTopologies", "");
    }
    for (at, term) in topologies {
        let requirement = |one: &Value| {
            format!("{} in [{}]", text(one, &["key"]), texts(&one["values"]).join(", "))
        };
        nodes(page, 1, at, list(&term["matchLabelExpressions"]).map(requirement));
    }
}
