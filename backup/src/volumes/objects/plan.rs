//! Which objects of a snapshot are restored, in which order and in which form. Pure.

use std::fmt;

use serde_json::Value;
use skiff_client::{ResourceInfo, Target};
use skiff_proto::Resource;
use skiff_proto::copies::DataCopy;
use skiff_proto::model::{PersistentVolume, is_terminal_phase};
use skiff_proto::recreate::{self, retain};
use skiff_proto::resource::{NAMESPACES, PERSISTENT_VOLUME_CLAIMS};
use skiff_proto::value::{items_at, text_at};

use crate::volumes::plan::{Data, Index, is_local};

const VELERO_RESTORE_HOOK: &str = ".hook.restore.velero.io/";

/// An object in a snapshot.
#[derive(Debug)]
pub struct Saved {
    pub resource: Resource,
    pub object: Value,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Create,
    Replace,
    /// It exists, and differs or has data.
    Keep,
    Unchanged,
}

/// Where a claim gets its data.
#[derive(Debug, PartialEq)]
pub enum ClaimSource {
    /// With the position of the volume.
    Backup(usize),
    /// A volume that the cluster still has.
    Volume(String),
    /// An entry in a trash, or a directory that no volume uses.
    Undelete(Box<DataCopy>),
    /// It had none.
    New,
    Missing(String),
    /// The claim exists without its data, and this restore leaves it so.
    Lost,
}

pub fn is_terminating(object: &Value) -> bool {
    !text_at(object, "/metadata/deletionTimestamp").is_empty()
}

/// By any of the names that kubectl accepts.
pub fn find_type<'a>(served: &'a [ResourceInfo], name: &str) -> Option<&'a ResourceInfo> {
    let name = name.to_lowercase();
    let (name, group) =
        name.split_once('.').map_or((&*name, None), |(name, group)| (name, Some(group)));
    served.iter().filter(|info| group.is_none_or(|group| group == info.resource.group)).find(
        |info| {
            [&*info.resource.plural, &info.singular, &info.kind.to_lowercase()].contains(&name)
                || info.short_names.iter().any(|short| short == name)
        },
    )
}

impl Saved {
    /// `path` is the key in the store, from the resource on. `None` for anything but an object.
    pub fn parse(path: &str, json: &[u8]) -> Option<Self> {
        let object: Value = serde_json::from_slice(json).ok()?;
        let (plural, api_version) =
            (path.split(['/', '.']).next()?, object["apiVersion"].as_str()?);
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        let [group, version, plural] = [group, version, plural].map(|text| text.to_owned().into());
        object["metadata"]
            .is_object()
            .then_some(Self { resource: Resource { group, version, plural }, object })
    }

    pub fn name(&self) -> &str {
        text_at(&self.object, "/metadata/name")
    }

    pub fn namespace(&self) -> &str {
        text_at(&self.object, "/metadata/namespace")
    }

    pub fn is_in(&self, namespace: &str) -> bool {
        self.namespace() == namespace || self.resource == NAMESPACES
    }

    pub fn target(&self) -> Target {
        Target::one(&self.resource, self.namespace(), self.name())
    }

    pub fn owners(&self) -> &[Value] {
        items_at(&self.object, "/metadata/ownerReferences")
    }

    /// Without what the cluster has assigned to it.
    pub fn portable(&self) -> Value {
        recreate::manifest(&self.resource.group_resource(), self.object.clone())
    }

    /// True if a controller makes a new one, or if it only describes the past.
    fn is_generated(&self, all: &[Self]) -> bool {
        let (object, is_owned) =
            (&self.object, self.owners().iter().any(|owner| owner["controller"] == true));
        let selects_pods = |other: &Self| {
            other.object["kind"] == "Service"
                && other.name() == self.name()
                && other.object["spec"]["selector"].is_object()
        };
        match &*self.resource.group_resource() {
            "events" | "events.events.k8s.io" | "leases.coordination.k8s.io" => true,
            "pods"
            | "replicasets.apps"
            | "controllerrevisions.apps"
            | "resourceclaims.resource.k8s.io" => is_owned,
            "jobs.batch" => self.owners().iter().any(|owner| owner["kind"] == "CronJob"),
            "persistentvolumeclaims" => self.owners().iter().any(|owner| owner["kind"] == "Pod"),
            "configmaps" => self.name() == "kube-root-ca.crt",
            "endpoints" => all.iter().any(selects_pods),
            "endpointslices.discovery.k8s.io" => {
                text_at(object, "/metadata/labels/endpointslice.kubernetes.io~1managed-by")
                    .ends_with("-controller.k8s.io")
            }
            _ => false,
        }
    }

    fn has_finished(&self) -> bool {
        let is_final = |c: &Value| {
            c["status"] == "True" && matches!(text_at(c, "/type"), "Complete" | "Failed")
        };
        match &*self.resource.group_resource() {
            "pods" => is_terminal_phase(text_at(&self.object, "/status/phase")),
            "jobs.batch" => items_at(&self.object, "/status/conditions").iter().any(is_final),
            _ => false,
        }
    }

    /// Each object exists before what would otherwise create it, or start without it.
    fn stage(&self) -> u8 {
        let (Resource { group, plural, .. }, is_owned) =
            (&self.resource, !self.owners().is_empty());
        let is_custom = group.contains('.') && !group.ends_with(".k8s.io");
        match (&**group, &**plural) {
            ("", "namespaces") => 0,
            ("", "serviceaccounts") => 1,
            ("", "persistentvolumeclaims") => 2,
            ("apps" | "batch", _) | ("", "pods" | "replicationcontrollers") => {
                if is_owned {
                    5
                } else {
                    7
                }
            }
            // The objects before it were admitted once, and must be again.
            ("", "resourcequotas") => 8,
            _ if is_custom => {
                if is_owned {
                    4
                } else {
                    6
                }
            }
            _ => 3,
        }
    }
}

impl fmt::Display for Saved {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.resource.group_resource(), self.name())
    }
}

/// The objects of a namespace that are restored, in order, and the warnings about the others.
pub fn select(all: Vec<Saved>) -> (Vec<Saved>, Vec<String>) {
    let is_left_out = Vec::from_iter(all.iter().map(|saved| saved.is_generated(&all)));
    let (mut selected, mut warnings) = (Vec::new(), Vec::new());
    for (saved, _) in all.into_iter().zip(is_left_out).filter(|(_, is_left_out)| !is_left_out) {
        // A claim that is being deleted may still be in use.
        let has_data = [NAMESPACES, PERSISTENT_VOLUME_CLAIMS].contains(&saved.resource);
        if saved.has_finished() {
            warnings
                .push(format!("{saved} is left out, because it had finished and would run again"));
        } else if has_data || !is_terminating(&saved.object) {
            let annotations = ["/metadata/annotations", "/spec/template/metadata/annotations"]
                .map(|pointer| saved.object.pointer(pointer).and_then(Value::as_object));
            if annotations
                .into_iter()
                .flatten()
                .flatten()
                .any(|(key, _)| key.contains(VELERO_RESTORE_HOOK))
            {
                warnings.push(format!(
                    "{saved} has a restore hook of Velero, which skiff does not run"
                ));
            }
            selected.push(saved);
        }
    }
    selected.sort_by_key(Saved::stage);
    (selected, warnings)
}

pub fn action(saved: &Saved, current: Option<&Value>, overwrite: bool) -> Action {
    let Some(current) = current else { return Action::Create };
    let comparable = |object: &Value| {
        let mut object = recreate::manifest(&saved.resource.group_resource(), object.clone());
        retain(&mut object, "", |key| key != "status");
        retain(&mut object, "/metadata", |key| key != "finalizers");
        object
    };
    match saved.resource != PERSISTENT_VOLUME_CLAIMS
        && comparable(&saved.object) == comparable(current)
    {
        true => Action::Unchanged,
        false if overwrite => Action::Replace,
        false => Action::Keep,
    }
}

/// `object` as an update of `current`.
pub fn replacement(mut object: Value, current: &Value) -> Value {
    for key in ["uid", "resourceVersion", "ownerReferences", "finalizers"] {
        object["metadata"][key] = current["metadata"][key].clone();
    }
    object
}

pub fn with_uid(reference: &Value, owner: &Value) -> Value {
    let mut reference = reference.clone();
    reference
        .as_object_mut()
        .map(|fields| fields.insert("uid".into(), owner["metadata"]["uid"].clone()));
    reference
}

/// `volume` is what the cluster has under the name of the claim's former volume.
pub fn claim_source(
    claim: &Saved,
    index: &Index,
    volume: Option<&PersistentVolume>,
) -> ClaimSource {
    let uid = text_at(&claim.object, "/metadata/uid");
    let saved = index
        .volumes
        .iter()
        .position(|v| v.claim.as_ref().is_some_and(|claim| claim.metadata.uid == uid));
    let is_reserved = |volume: &&PersistentVolume| {
        let reference = volume.spec.claim_ref.as_ref();
        volume.metadata.deletion_timestamp.is_none()
            && (!is_local(volume) || volume.spec.persistent_volume_reclaim_policy == "Retain")
            && reference
                .is_some_and(|r| (&*r.namespace, &*r.name) == (claim.namespace(), claim.name()))
    };
    match (saved.map(|number| (number, &index.volumes[number].data)), volume.filter(is_reserved)) {
        (Some((number, Data::Archive { .. })), _) => ClaimSource::Backup(number),
        (_, Some(volume)) => ClaimSource::Volume(volume.metadata.name.clone()),
        (Some((_, Data::Unused | Data::Excluded)), _) => ClaimSource::New,
        (Some((_, Data::Skipped { reason })), _) => {
            ClaimSource::Missing(format!("the backup skipped it: {reason}"))
        }
        _ if text_at(&claim.object, "/spec/volumeName").is_empty() => ClaimSource::New,
        _ => ClaimSource::Missing(
            "its volume is neither in the backup nor in the cluster".to_owned(),
        ),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::volumes::plan::tests::volume;

    fn saved(resource: &str, api_version: &str, name: &str, mut object: Value) -> Saved {
        object["apiVersion"] = json!(api_version);
        object["metadata"]["name"] = json!(name);
        object["metadata"]["namespace"] = json!("shop");
        Saved::parse(&format!("{resource}/shop/{name}"), object.to_string().as_bytes())
            .expect("an object")
    }

    #[test]
    fn data_comes_before_its_operator_and_nothing_runs_twice() {
        let owned =
            |kind| json!({"metadata": {"ownerReferences": [{"kind": kind, "controller": true}]}});
        let complete = json!({"status": {"conditions": [{"type": "Complete", "status": "True"}]}});
        let (selected, warnings) = select(vec![
            saved("deployments.apps", "apps/v1", "web", json!({})),
            saved("databases.example.com", "example.com/v1", "db", json!({})),
            saved("statefulsets.apps", "apps/v1", "db", owned("Database")),
            saved("secrets", "v1", "password", owned("Database")),
            saved("persistentvolumeclaims", "v1", "data", owned("Database")),
            saved("pods", "v1", "db-0", owned("StatefulSet")),
            saved("jobs.batch", "batch/v1", "nightly-1", owned("CronJob")),
            saved("jobs.batch", "batch/v1", "migration", complete),
        ]);
        let expected = "persistentvolumeclaims/data secrets/password statefulsets.apps/db databases.example.com/db deployments.apps/web";
        assert_eq!(Vec::from_iter(selected.iter().map(Saved::to_string)).join(" "), expected);
        assert_eq!(
            warnings,
            ["jobs.batch/migration is left out, because it had finished and would run again"]
        );
    }

    #[test]
    fn what_the_cluster_assigns_is_no_difference() {
        let service = |ip, port| {
            saved(
                "services",
                "v1",
                "web",
                json!({"metadata": {"uid": ip}, "spec": {"clusterIP": ip, "ports": [port]}}),
            )
        };
        let check = |current: Saved, overwrite| {
            action(&service("10.43.0.1", 80), Some(&current.object), overwrite)
        };
        assert_eq!(check(service("10.43.0.2", 80), true), Action::Unchanged);
        assert_eq!(check(service("10.43.0.1", 81), false), Action::Keep);
        assert_eq!(check(service("None", 80), true), Action::Replace);
    }

    #[test]
    fn a_claim_whose_data_is_lost_is_not_created_empty() {
        let claim = saved(
            "persistentvolumeclaims",
            "v1",
            "data",
            json!({"metadata": {"uid": "u"}, "spec": {"volumeName": "pv-data"}}),
        );
        let source = |data: Option<Data>, current| {
            let volumes =
                data.map(|data| crate::volumes::plan::Volume { data, ..volume("data", "n") });
            claim_source(
                &claim,
                &Index { volumes: volumes.into_iter().collect(), ..Index::default() },
                current,
            )
        };
        let mut nfs = volume("data", "n").volume;
        nfs.spec.csi = None;
        assert_eq!(source(Some(Data::Archive { bytes: 1 }), None), ClaimSource::Backup(0));
        assert_eq!(source(Some(Data::Excluded), None), ClaimSource::New);
        assert_eq!(source(None, Some(&nfs)), ClaimSource::Volume("pv-data".into()));
        for data in [None, Some(Data::Skipped { reason: "down".into() })] {
            assert!(matches!(source(data, None), ClaimSource::Missing(_)));
        }
    }
}
