//! Provisions, clones and expands `skiff-local` volumes. Pure.

use std::collections::BTreeMap;

use skiff_proto::model::{
    CsiPersistentVolume, DataSource, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm,
    PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec, StorageClass,
    VolumeNodeAffinity,
};
use skiff_proto::storage::{
    self, CLONE_SOURCE, LOCAL, LOCAL_FOLDER, LOCAL_NODE, Location, NODE_PATH, NodePathError,
    PROVISIONED_BY, TRASH_RETENTION, VOLUME_PROTECTION, requested,
};
use skiff_proto::{ObjectMeta, Quantity};

use super::changes::{ClaimChange, Resize, VolumeChange, reference};
use super::plan::{Action, Offer, tell, warn};
use crate::volumes::{SELECTOR, has_selector};

const PATH_PATTERN: &str = "pathPattern";
/// The parameters that the kubelet reads from the volume.
const VOLUME_ATTRIBUTES: [&str; 3] = ["mode", "owner", TRASH_RETENTION];

#[derive(Debug, thiserror::Error)]
pub enum ProvisionError {
    #[error(
        "{LOCAL} creates empty directories, or clones of a claim in the same namespace: use another provisioner to populate a volume from {0} {1:?}"
    )]
    DataSource(String, String),
    #[error("{SELECTOR}")]
    Selector,
    #[error("{LOCAL} creates directories: volumeMode must be Filesystem")]
    Block,
    #[error("{LOCAL} has no volume attributes: remove volumeAttributesClassName")]
    AttributesClass,
    #[error("no node that is ready and schedulable can have this volume")]
    NoReadyNode,
    #[error("the StorageClass's {TRASH_RETENTION} {0:?} must be a duration such as 72h, or 0")]
    Retention(String),
    #[error(transparent)]
    NodePath(#[from] NodePathError),
    #[error("the StorageClass's pathPattern expands to {0:?}, which is not a valid directory name")]
    Name(String),
    #[error(
        "the StorageClass's pathPattern expands to {0:?}, which has an unknown variable: use ${{pvc.namespace}}, ${{pvc.name}} or ${{pv.name}}"
    )]
    Variable(String),
    #[error(
        "the directory {0} on {1} belongs to the volume {2}: give the claim another name, or delete that volume first; retained data stays in the directory"
    )]
    Taken(String, String, String),
    #[error("cannot clone claim {0:?}: {1}")]
    Source(String, SourceError),
    #[error("node {0} cannot have this volume: {1}")]
    Node(String, NodePathError),
    #[error("a clone must be on the node of its source, {0}, and not on {1}")]
    OtherNode(String, String),
    #[error("no node can use the StorageClass's nodePath; for example, {0}: {1}")]
    NoNode(String, NodePathError),
    #[error("no node has {0} free for a volume of {LOCAL}: {1} has the most, {2}")]
    TooLarge(Quantity, String, Quantity),
}

#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    #[error("it does not exist")]
    Missing,
    #[error("it is being deleted")]
    Terminating,
    #[error("it is not bound to a volume")]
    Unbound,
    #[error("its volume is not one of {LOCAL}")]
    OtherProvisioner,
    #[error("it is larger than this claim: request at least {0}")]
    Larger(Quantity),
}

impl From<ProvisionError> for Action {
    fn from(error: ProvisionError) -> Self {
        warn("ProvisioningFailed", error.to_string())
    }
}

pub fn is_local(volume: &PersistentVolume) -> bool {
    volume.spec.csi.as_ref().is_some_and(|csi| csi.driver == LOCAL)
}

fn node_of(volume: &PersistentVolume) -> &str {
    volume.metadata.labels.get(LOCAL_NODE).map_or("", String::as_str)
}

fn size(resources: &BTreeMap<String, Quantity>) -> Quantity {
    resources.get("storage").cloned().unwrap_or_default()
}

/// A name with the claim's UID lets the volume be created only once.
fn volume_name(claim: &PersistentVolumeClaim) -> String {
    format!("pvc-{}", claim.metadata.uid)
}

/// The volume to copy, if the claim is a clone. The rules are those of external-provisioner.
fn source<'a>(
    claim: &PersistentVolumeClaim,
    offer: &Offer<'a>,
) -> Result<Option<&'a PersistentVolume>, ProvisionError> {
    let Some(name) = storage::source_claim(claim) else { return Ok(None) };
    let error = match offer.source {
        None => SourceError::Missing,
        Some((source, _)) if source.metadata.deletion_timestamp.is_some() => {
            SourceError::Terminating
        }
        Some((source, Some(volume)))
            if source.status.phase == "Bound" && storage::is_kept_for(volume, source) =>
        {
            match volume.metadata.deletion_timestamp {
                Some(_) => SourceError::Terminating,
                None if !is_local(volume) => SourceError::OtherProvisioner,
                None if requested(claim) < requested(source) => {
                    SourceError::Larger(size(&source.spec.resources.requests))
                }
                None => return Ok(Some(volume)),
            }
        }
        Some(_) => SourceError::Unbound,
    };
    Err(ProvisionError::Source(name.to_owned(), error))
}

/// For a claim without a node, the one with the most free space. Fails if none of them suits it.
pub fn best_node<'a>(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    offer: &Offer<'a>,
) -> Result<Option<&'a str>, ProvisionError> {
    let (node_path, home) = (storage::node_path(class)?, source(claim, offer)?.map(node_of));
    let nodes = offer.spaces.iter().filter(|(node, _)| home.is_none_or(|home| home == *node));
    // A node that reports nothing may have any amount.
    let free = nodes.map(|(node, space)| (*node, space.free(node_path)));
    let best = free.max_by_key(|(_, free)| free.as_ref().ok().map(|free| free.unwrap_or(i64::MAX)));
    match best {
        Some((node, Err(error))) if home.is_some() => Err(ProvisionError::Node(node.into(), error)),
        Some((node, Err(error))) => Err(ProvisionError::NoNode(node.into(), error)),
        Some((node, Ok(Some(free)))) if requested(claim) > free => {
            let wanted = size(&claim.spec.resources.requests);
            Err(ProvisionError::TooLarge(wanted, node.into(), Quantity::from_bytes(free)))
        }
        best => Ok(best.map(|(node, _)| node)),
    }
}

pub fn provision(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    node: Option<&str>,
    offer: &Offer<'_>,
) -> Vec<Action> {
    let name = volume_name(claim);
    // An abandoned clone has the name until its node has removed it.
    if offer
        .volumes
        .iter()
        .any(|volume| volume.metadata.name == name && volume.metadata.deletion_timestamp.is_some())
    {
        return Vec::new();
    }
    let volume = match new_volume(claim, class, node, offer) {
        Ok(volume) => volume,
        Err(error @ (ProvisionError::Node(..) | ProvisionError::OtherNode(..)))
            if node.is_some() && !offer.has_bound_pod =>
        {
            return vec![Action::Claim(ClaimChange::GiveNodeBack), error.into()];
        }
        Err(error) => return vec![error.into()],
    };
    let is_clone = storage::pending_clone_source(&volume).is_some();
    let mut actions = vec![Action::Make(Box::new(volume))];
    let created = format!("Successfully provisioned volume {name}");
    actions.extend((!is_clone).then(|| tell("ProvisioningSucceeded", created)));
    let unknown = class.parameters.keys().filter(|key| {
        !VOLUME_ATTRIBUTES.contains(&key.as_str())
            && ![PATH_PATTERN, NODE_PATH].contains(&key.as_str())
    });
    actions.extend(unknown.map(|key| {
        warn("UnknownParameter", format!("the StorageClass's parameter {key:?} has no effect"))
    }));
    actions
}

/// For a claim whose node has not finished copying `volume`. The claim is not bound meanwhile.
pub fn await_clone(
    claim: &PersistentVolumeClaim,
    volume: &PersistentVolume,
    offer: &Offer<'_>,
) -> Vec<Action> {
    let (node, copied) = (node_of(volume), storage::pending_clone_source(volume));
    match source(claim, offer) {
        Ok(Some(source)) if copied == Some(&source.metadata.name) && node_of(source) == node => {
            let source = storage::source_claim(claim).unwrap_or_default();
            vec![tell("Provisioning", format!("node {node} is copying claim {source:?}"))]
        }
        // The next volume starts from what the source is by then.
        changed => {
            let delete = Action::Delete(volume.metadata.name.clone());
            [delete].into_iter().chain(changed.err().map(Action::from)).collect()
        }
    }
}

fn directory_name(claim: &PersistentVolumeClaim, class: &StorageClass) -> String {
    let Some(pattern) = class.parameters.get(PATH_PATTERN) else { return volume_name(claim) };
    let name = pattern.replace("${pvc.namespace}", &claim.metadata.namespace);
    name.replace("${pvc.name}", &claim.metadata.name).replace("${pv.name}", &volume_name(claim))
}

/// The `volumeHandle` of a new volume for the claim.
pub fn handle(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
) -> Result<String, ProvisionError> {
    let name = directory_name(claim, class);
    if name.contains("${") || name.contains("{{") {
        return Err(ProvisionError::Variable(name));
    }
    let location = Location { node_path: storage::node_path(class)?, name: &name };
    if location.is_valid() { Ok(location.handle()) } else { Err(ProvisionError::Name(name)) }
}

/// Checks that skiff can serve the claim on the node. Returns the node and the volume to copy.
fn check<'a>(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    node: Option<&'a str>,
    offer: &Offer<'a>,
) -> Result<(&'a str, Option<&'a PersistentVolume>), ProvisionError> {
    if let (Some(DataSource { kind, name, .. }), None) =
        (&claim.spec.data_source_ref, storage::source_claim(claim))
    {
        return Err(ProvisionError::DataSource(kind.clone(), name.clone()));
    }
    if has_selector(claim) {
        return Err(ProvisionError::Selector);
    }
    if claim.spec.volume_mode == "Block" {
        return Err(ProvisionError::Block);
    }
    if !claim.spec.volume_attributes_class_name.is_empty() {
        return Err(ProvisionError::AttributesClass);
    }
    let node = match node {
        Some(node) => node,
        // The class does not wait for a pod.
        None => best_node(claim, class, offer)?.ok_or(ProvisionError::NoReadyNode)?,
    };
    let retention = class.parameters.get(TRASH_RETENTION);
    if let Some(text) = retention.filter(|text| storage::parse_retention(text).is_none()) {
        return Err(ProvisionError::Retention(text.clone()));
    }
    let source = source(claim, offer)?;
    if let Some(home) = source.map(node_of).filter(|home| *home != node) {
        return Err(ProvisionError::OtherNode(home.into(), node.into()));
    }
    let (space, failed) = (offer.space(node), |error| ProvisionError::Node(node.into(), error));
    space.free(storage::node_path(class)?).map_err(failed)?;
    if source.is_some() && space.node_paths.is_none() {
        return Err(failed(NodePathError::Unsupported));
    }
    Ok((node, source))
}

fn new_volume(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    node: Option<&str>,
    offer: &Offer<'_>,
) -> Result<PersistentVolume, ProvisionError> {
    let ((node, source), handle) = (check(claim, class, node, offer)?, handle(claim, class)?);
    let has_directory = |volume: &&&PersistentVolume| {
        let csi = volume.spec.csi.as_ref().filter(|csi| csi.driver == LOCAL);
        csi.is_some_and(|csi| csi.volume_handle == handle) && node_of(volume) == node
    };
    if let Some(other) = offer.volumes.iter().find(has_directory) {
        return Err(ProvisionError::Taken(handle, node.into(), other.metadata.name.clone()));
    }
    let on_node = NodeSelectorRequirement {
        key: "metadata.name".into(),
        operator: "In".into(),
        values: vec![node.into()],
    };
    let term = NodeSelectorTerm { match_fields: vec![on_node], ..Default::default() };
    let required = Some(NodeSelector { node_selector_terms: vec![term] });
    let mut annotations = BTreeMap::from([(PROVISIONED_BY.into(), LOCAL.into())]);
    annotations.extend(source.map(|source| (CLONE_SOURCE.into(), source.metadata.name.clone())));
    let mut volume_attributes = class.parameters.clone();
    volume_attributes.retain(|key, _| VOLUME_ATTRIBUTES.contains(&key.as_str()));
    Ok(PersistentVolume {
        metadata: ObjectMeta {
            name: volume_name(claim),
            labels: BTreeMap::from([(LOCAL_NODE.into(), node.into())]),
            annotations,
            finalizers: vec![VOLUME_PROTECTION.into(), LOCAL_FOLDER.into()],
            ..Default::default()
        },
        spec: PersistentVolumeSpec {
            capacity: BTreeMap::from([("storage".into(), size(&claim.spec.resources.requests))]),
            access_modes: claim.spec.access_modes.clone(),
            claim_ref: Some(reference(claim)),
            persistent_volume_reclaim_policy: class.reclaim_policy.clone(),
            storage_class_name: class.metadata.name.clone(),
            volume_mode: "Filesystem".into(),
            mount_options: class.mount_options.clone(),
            node_affinity: Some(VolumeNodeAffinity { required }),
            csi: Some(CsiPersistentVolume {
                driver: LOCAL.into(),
                volume_handle: handle,
                volume_attributes,
                ..Default::default()
            }),
            ..Default::default()
        },
        ..Default::default()
    })
}

/// The next step of a bound claim's expansion, with the statuses that external-resizer writes.
pub fn expand(
    claim: &PersistentVolumeClaim,
    volume: &PersistentVolume,
    offer: &Offer<'_>,
) -> Vec<Action> {
    let (wanted, has) = (size(&claim.spec.resources.requests), size(&volume.spec.capacity));
    let (status, node) = (&claim.status, node_of(volume));
    let state = status.allocated_resource_statuses.get("storage").map(String::as_str);
    let report = |size: &Quantity, resize: Resize| {
        let is_reported = state == resize.status()
            && (state.is_none() || status.allocated_resources.get("storage") == Some(size));
        (!is_reported).then(|| Action::Claim(ClaimChange::Resize(size.clone(), resize)))
    };
    // A volume never shrinks, but a request may, as long as the volume has not followed it.
    if wanted <= has {
        return report(&has, Resize::Done).into_iter().collect();
    }
    let node_path = Location::of(volume).and_then(|location| location.node_path);
    let obstacle = match offer.space(node).free(node_path) {
        Ok(Some(free)) if wanted.value().saturating_sub(has.value()) > free => Some(format!(
            "node {node} has {} free; request less, or free up disk space on that node",
            Quantity::from_bytes(free)
        )),
        Ok(_) => None,
        Err(error) => Some(format!("node {node}: {error}")),
    };
    if let Some(obstacle) = obstacle {
        let why = format!("the volume cannot grow from {has} to {wanted}: {obstacle}");
        let failed = report(&wanted, Resize::Infeasible(why.clone()));
        return failed.map_or_else(|| vec![warn("VolumeResizeFailed", why)], |step| vec![step]);
    }
    if let Some(step) = report(&wanted, Resize::InProgress) {
        return vec![step];
    }
    // The kubelet raises the directory's quota when it sees the volume's new size.
    let meta = &claim.metadata;
    let done = format!("ExpandVolume succeeded for volume {}/{}", meta.namespace, meta.name);
    let grow = Action::Volume(volume.metadata.name.clone(), VolumeChange::Grow(wanted));
    vec![grow, tell("VolumeResizeSuccessful", done)]
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use skiff_proto::Labels;
    use skiff_proto::storage::{
        BIND_COMPLETED, FOLDER_MADE, NODE_PATHS, SELECTED_NODE, VOLUMES_FREE, VolumeSpace,
    };

    use super::super::plan::tests::{disk, parse, steps, wants};
    use super::*;

    /// `n1` has 1Gi free and 10Gi in `/hdd`, `n2` lacks `/hdd`, and `old` runs an earlier release.
    fn plan(
        claim: &PersistentVolumeClaim,
        parameters: Value,
        volumes: &[&PersistentVolume],
        change: impl for<'a> FnOnce(Offer<'a>) -> Vec<Action>,
    ) -> Vec<Action> {
        let class = parse(json!({"metadata": {"name": "local"}, "provisioner": LOCAL,
            "volumeBindingMode": "WaitForFirstConsumer", "parameters": parameters}));
        let space = |hdd: Value| {
            let paths = json!({"/hdd": hdd}).to_string();
            VolumeSpace::read(&parse(json!({VOLUMES_FREE: "1Gi", NODE_PATHS: paths})))
        };
        let spaces = [
            ("old", VolumeSpace::read(&parse(json!({VOLUMES_FREE: "1Gi"})))),
            ("n1", space(json!({"free": "10Gi", "quota": false}))),
            ("n2", space(json!({"error": "/hdd does not exist"}))),
        ];
        let (labels, classes) = (Labels::new(), [&class]);
        let node = storage::selected_node(claim).map(|_| &labels);
        change(Offer { volumes, classes: &classes, node, spaces: &spaces, ..Offer::default() })
    }

    fn next(
        claim: &PersistentVolumeClaim,
        parameters: Value,
        volumes: &[&PersistentVolume],
    ) -> Vec<Action> {
        plan(claim, parameters, volumes, |offer| super::super::plan::claim(claim, &offer))
    }

    fn claim(node: &str, size: &str) -> PersistentVolumeClaim {
        let annotations = if node.is_empty() { json!({}) } else { json!({SELECTED_NODE: node}) };
        let resources = json!({"requests": {"storage": size}});
        wants(json!({"storageClassName": "local", "resources": resources}), annotations)
    }

    /// A volume on `n1`.
    fn volume(name: &str, handle: &str, claim: &PersistentVolumeClaim) -> PersistentVolume {
        let csi = json!({"driver": LOCAL, "volumeHandle": handle});
        let mut volume = disk(name, json!({"csi": csi, "claimRef": reference(claim)}), "Bound");
        volume.metadata.labels.insert(LOCAL_NODE.into(), "n1".into());
        volume
    }

    #[track_caller]
    fn assert_has(actions: &[Action], expected: &str) {
        let text = format!("{}: {actions:?}", steps(actions));
        assert!(text.contains(expected), "{text}");
    }

    #[test]
    fn a_class_chooses_the_directory() {
        let mut other = claim("", "1Gi");
        other.metadata.uid = "u0".into();
        let taken = volume("earlier", "shop_data", &other);
        let check = |node: &str, size: &str, parameters: Value, expected: &str| {
            assert_has(&next(&claim(node, size), parameters, &[&taken]), expected);
        };
        let (hdd, pattern) = (|| json!({NODE_PATH: "/hdd/"}), "${pvc.namespace}_${pvc.name}");
        check("n1", "1Gi", hdd(), r#"volume_handle: "/hdd/skiff-volumes/pvc-u1""#);
        check("n1", "1Gi", json!({PATH_PATTERN: pattern}), "shop_data on n1 belongs to");
        check("n1", "1Gi", json!({PATH_PATTERN: pattern, NODE_PATH: "/hdd"}), "make pvc-u1");
        for pattern in ["../${pvc.name}", "..", ".owner"] {
            check("n1", "1Gi", json!({PATH_PATTERN: pattern}), "not a valid directory name");
        }
        for pattern in ["${pvc.name}-${pvc.uid}", "{{ .PVC.Name }}"] {
            check("n1", "1Gi", json!({PATH_PATTERN: pattern}), "has an unknown variable");
        }
        check("n1", "1Gi", json!({"nodepath": "/hdd"}), "tell UnknownParameter");
        check("n2", "1Gi", hdd(), "GiveNodeBack, tell ProvisioningFailed:");
        check("old", "1Gi", hdd(), "upgrade it");
        check("", "5Gi", hdd(), "tell WaitForFirstConsumer");
        check("", "11Gi", hdd(), "n1 has the most, 10Gi");
        check("", "1Gi", json!({NODE_PATH: "/ssd"}), "no node can use");
        for node in ["", "n1"] {
            check(node, "1Gi", json!({NODE_PATH: "hdd"}), "must be an absolute path");
        }
        // The node of a bound pod would be selected again at once.
        let pinned = claim("n2", "1Gi");
        let actions = plan(&pinned, hdd(), &[], |offer| {
            super::super::plan::claim(&pinned, &Offer { has_bound_pod: true, ..offer })
        });
        assert_eq!(steps(&actions), "tell ProvisioningFailed");
    }

    #[test]
    fn an_immediate_class_gets_the_node_with_the_most_space() {
        let wanted = claim("", "1Gi");
        plan(&wanted, json!({NODE_PATH: "/hdd"}), &[], |offer| {
            let class = offer.classes[0];
            assert_has(&provision(&wanted, class, None, &offer), r#""skiff.dev/node": "n1""#);
            assert_has(
                &provision(&wanted, class, None, &Offer::default()),
                "no node that is ready",
            );
            Vec::new()
        });
    }

    #[test]
    fn a_clone_is_bound_only_when_it_has_its_files() {
        let mut original = claim("", "1Gi");
        (original.metadata.name, original.status.phase) = ("original".into(), "Bound".into());
        let copied = volume("copied", "copied", &original);
        let clone = |node: &str, size: &str| {
            let mut clone = claim(node, size);
            clone.spec.data_source_ref =
                parse(json!({"kind": "PersistentVolumeClaim", "name": "original"}));
            clone
        };
        let next = |clone: &PersistentVolumeClaim,
                    source: Option<(&PersistentVolumeClaim, Option<&PersistentVolume>)>,
                    volumes: &[&PersistentVolume]| {
            plan(clone, json!({}), volumes, |offer| {
                super::super::plan::claim(clone, &Offer { source, ..offer })
            })
        };
        let (wanted, source) = (clone("n1", "1Gi"), Some((&original, Some(&copied))));
        let [Action::Make(new)] = &next(&wanted, source, &[])[..] else { panic!("no volume") };
        let mut new = (**new).clone();
        assert_eq!(storage::pending_clone_source(&new), Some("copied"));
        assert_eq!(steps(&next(&wanted, source, &[&new])), "tell Provisioning");
        assert_eq!(steps(&next(&wanted, None, &[&new])), "delete pvc-u1, tell ProvisioningFailed");
        let (mut moved, mut foreign, mut deleted) =
            (copied.clone(), copied.clone(), original.clone());
        moved.metadata.labels.insert(LOCAL_NODE.into(), "old".into());
        assert_eq!(
            steps(&next(&wanted, Some((&original, Some(&moved))), &[&new])),
            "delete pvc-u1"
        );
        new.metadata.annotations.insert(FOLDER_MADE.into(), "yes".into());
        assert_eq!(steps(&next(&wanted, None, &[&new])), r#"Bind("pvc-u1")"#);

        foreign.spec.csi = None;
        deleted.metadata.deletion_timestamp = parse(json!("2024-01-01T00:00:00Z"));
        for node in ["", "n1"] {
            let check = |source, why| assert_has(&next(&clone(node, "1Gi"), source, &[]), why);
            check(None, "it does not exist");
            check(Some((&original, None)), "it is not bound");
            check(Some((&original, Some(&foreign))), "is not one of");
            check(Some((&deleted, Some(&copied))), "it is being deleted");
            assert_has(&next(&clone(node, "1Mi"), source, &[]), "request at least 1Gi");
        }
        assert_has(&next(&clone("n2", "1Gi"), source, &[]), "GiveNodeBack");
        assert_has(&next(&clone("old", "1Gi"), Some((&original, Some(&moved))), &[]), "upgrade it");
        let mut other_namespace = wanted.clone();
        other_namespace.spec.data_source_ref.as_mut().expect("a source").namespace = "b".into();
        assert_has(&next(&other_namespace, source, &[]), "in the same namespace");
    }

    #[test]
    fn an_expansion_reports_its_progress_and_recovers_from_a_failure() {
        let mut bound = json!(wants(json!({"volumeName": "v"}), json!({BIND_COMPLETED: "yes"})));
        bound["status"] = json!({"phase": "Bound", "capacity": {"storage": "1Gi"},
            "accessModes": ["ReadWriteOnce"], "conditions": [{"type": "Other", "status": "True"}]});
        let mut disk = json!(volume("v", "/hdd/skiff-volumes/v", &parse(bound.clone())));
        // Returns the volume's size and the claim's status after each write.
        let mut request = |size: &str| {
            bound["spec"]["resources"]["requests"]["storage"] = size.into();
            let mut states = Vec::new();
            loop {
                match next(&parse(bound.clone()), json!({}), &[&parse(disk.clone())]).first() {
                    Some(Action::Claim(change)) => change.apply(&mut bound, Default::default()),
                    Some(Action::Volume(_, change)) => change.apply(&mut disk),
                    _ => return states,
                }
                let status = &bound["status"];
                let sizes = [&disk["spec"]["capacity"], &status["capacity"]].into_iter();
                let sizes = sizes
                    .chain([&status["allocatedResources"], &status["allocatedResourceStatuses"]]);
                let conditions = status["conditions"].as_array().into_iter().flatten();
                let words = sizes.map(|of| &of["storage"]).chain(conditions.map(|c| &c["type"]));
                states.push(words.filter_map(Value::as_str).collect::<Vec<_>>().join(" "));
            }
        };
        let failed =
            ["1Gi 1Gi 1Ti ControllerResizeInfeasible Other Resizing ControllerResizeError"];
        assert_eq!(request("1Gi"), [""; 0]);
        assert_eq!(request("1Ti"), failed);
        assert_eq!(request("1Gi"), ["1Gi 1Gi 1Gi Other"]);
        assert_eq!(request("1Ti"), failed);
        let grown = [
            "1Gi 1Gi 5Gi ControllerResizeInProgress Other Resizing",
            "5Gi 1Gi 5Gi ControllerResizeInProgress Other Resizing",
            "5Gi 5Gi 5Gi Other",
        ];
        assert_eq!(request("5Gi"), grown);
    }
}
