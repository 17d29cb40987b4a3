//! After a copy, a workload or a Helm release can change in either cluster. Adding the objects that
//! the target lacks would then mix two versions.

use std::collections::HashSet;

use serde_json::Value;
use skiff_inspect::fields::{controller, text};
use skiff_proto::Resource;

use super::{Id, Inputs, annotation};

/// The source's objects that another run must not copy.
pub(super) fn objects(inputs: Inputs<'_>) -> Vec<&Id> {
    let Inputs { source, target, .. } = inputs;
    // Helm drops our annotation when it rewrites a record, but the release's objects keep theirs.
    let copies = target.objects.iter().filter(|(_, object)| inputs.is_copy(object));
    let copied: HashSet<_> = copies.filter_map(|(id, object)| release(id, object)).collect();
    let changed_records = target.objects.iter().filter(|(id, record)| {
        is_record(record) && source.objects.get(id).is_none_or(|old| old["data"] != record["data"])
    });
    let mut changed: HashSet<_> = changed_records.filter_map(|(id, o)| release(id, o)).collect();
    changed.retain(|release| copied.contains(release));
    let diverged = source.objects.iter().filter(|(id, object)| {
        (is_record(object) || !target.objects.contains_key(id))
            && (release(id, object).is_some_and(|release| changed.contains(&release))
                // A run copies all revisions before their workload.
                || workload(id, object).is_some_and(|owner| target.objects.contains_key(&owner)))
    });
    diverged.map(|(id, _)| id).collect()
}

/// True for the Secret or ConfigMap in which Helm stores a revision.
fn is_record(object: &Value) -> bool {
    object["metadata"]["labels"]["owner"] == "helm"
}

/// The namespace and name of an object's Helm release.
fn release<'a>(id: &'a Id, object: &'a Value) -> Option<(&'a str, &'a str)> {
    if is_record(object) {
        return Some((&id.namespace, text(object, &["metadata", "labels", "name"])));
    }
    let name = annotation(object, "meta.helm.sh/release-name");
    (!name.is_empty()).then(|| (annotation(object, "meta.helm.sh/release-namespace"), name))
}

/// The workload of which an object is a revision.
fn workload(id: &Id, object: &Value) -> Option<Id> {
    let owner = controller(object)?;
    let plural = match (&*id.resource.plural, text(owner, &["kind"])) {
        ("replicasets", "Deployment") => "deployments",
        ("controllerrevisions", "StatefulSet") => "statefulsets",
        ("controllerrevisions", "DaemonSet") => "daemonsets",
        _ => return None,
    };
    Some(Id::new(&Resource::new("apps", "v1", plural), &id.namespace, text(owner, &["name"])))
}
