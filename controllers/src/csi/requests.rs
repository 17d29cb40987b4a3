//! What drivers are asked for, and the volumes that come of it. Names, keys and texts are those of
//! upstream's external-provisioner. Pure.

use std::collections::{BTreeMap, HashMap};

use skiff_proto::csi::{MADE_BY_DRIVER, capability};
use skiff_proto::grpc::csi::v1::{CapacityRange, CreateVolumeRequest, Topology, Volume};
use skiff_proto::model::{
    CsiPersistentVolume, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, PersistentVolume,
    PersistentVolumeClaim, PersistentVolumeSpec, SecretReference, StorageClass, VolumeNodeAffinity,
};
use skiff_proto::storage::{PROVISIONED_BY, VOLUME_PROTECTION, requested};
use skiff_proto::{ObjectMeta, ObjectReference, Quantity};

/// Parameters that begin so are for the cluster, others for the driver.
const PREFIX: &str = "csi.storage.k8s.io/";
/// The calls that can have a Secret, as parameters name them, and as deprecated parameters do.
const SECRETS: [(&str, &str); 7] = [
    ("provisioner", "csiProvisioner"),
    ("controller-publish", "csiControllerPublish"),
    ("node-stage", "csiNodeStage"),
    ("node-publish", "csiNodePublish"),
    ("controller-expand", ""),
    ("node-expand", ""),
    ("controller-modify", ""),
];
/// The prefixes of a volume's annotations that name a Secret.
pub const DELETION_SECRET: &str = "volume.kubernetes.io/provisioner-deletion-secret-";
pub const MODIFY_SECRET: &str = "volume.kubernetes.io/controller-modify-secret-";

#[derive(Debug, PartialEq, thiserror::Error)]
pub enum ClassError {
    #[error("found unknown parameter key {0:?} with reserved namespace {PREFIX}")]
    UnknownParameter(String),
    #[error("the {0} secret needs both a name and a namespace")]
    IncompleteSecret(String),
    #[error("{0:?} has a token that cannot be resolved for this claim")]
    Template(String),
}

pub fn volume_name(claim: &PersistentVolumeClaim) -> String {
    format!("pvc-{}", claim.metadata.uid)
}

/// The Secret that a class names for a purpose, such as `provisioner`.
pub fn secret(
    class: &StorageClass,
    claim: &PersistentVolumeClaim,
    purpose: &str,
) -> Result<Option<SecretReference>, ClassError> {
    let deprecated = SECRETS.iter().find(|(name, old)| *name == purpose && !old.is_empty());
    let keys = [
        Some(format!("{PREFIX}{purpose}-secret-name")),
        deprecated.map(|(_, old)| format!("{old}SecretName")),
        Some(format!("{PREFIX}secret-name")),
    ];
    for key in keys.into_iter().flatten() {
        match (class.parameters.get(&key), class.parameters.get(&format!("{key}space"))) {
            (None, None) => {}
            (Some(name), Some(namespace)) if !name.is_empty() && !namespace.is_empty() => {
                let (name, namespace) =
                    (resolve(name, claim, true)?, resolve(namespace, claim, false)?);
                return Ok(Some(SecretReference { name, namespace }));
            }
            _ => return Err(ClassError::IncompleteSecret(purpose.to_owned())),
        }
    }
    Ok(None)
}

/// Replaces the `${...}` tokens. A claim's author can choose a Secret's name, but not its namespace.
fn resolve(
    template: &str,
    claim: &PersistentVolumeClaim,
    is_name: bool,
) -> Result<String, ClassError> {
    let (meta, mut parts) = (&claim.metadata, template.split("${"));
    let start = parts.next().unwrap_or_default().to_owned();
    let resolved = parts.try_fold(start, |text, part| {
        let (token, rest) = part.split_once('}')?;
        let value = match token {
            "pv.name" => &volume_name(claim),
            "pvc.namespace" => &meta.namespace,
            _ if !is_name => return None,
            "pvc.name" => &meta.name,
            _ => meta
                .annotations
                .get(token.strip_prefix("pvc.annotations['")?.strip_suffix("']")?)?,
        };
        Some(text + value + rest)
    });
    resolved.ok_or_else(|| ClassError::Template(template.to_owned()))
}

/// The Secret that a volume's annotations name. The outer `None`: it has no such annotations.
pub fn annotated_secret(
    volume: &PersistentVolume,
    prefix: &str,
) -> Option<Option<SecretReference>> {
    let get = |key| volume.metadata.annotations.get(&format!("{prefix}{key}")).cloned();
    let secret = SecretReference { name: get("name")?, namespace: get("namespace")? };
    Some((!secret.name.is_empty()).then_some(secret))
}

fn fs_type(class: &StorageClass) -> &str {
    let mut parameters = class.parameters.iter();
    let found =
        parameters.find(|(key, _)| key.trim_start_matches(PREFIX).eq_ignore_ascii_case("fstype"));
    found.map_or("", |(_, value)| value)
}

/// The arguments of `CreateVolume` that follow from a claim and its class alone.
pub fn create(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
) -> Result<CreateVolumeRequest, ClassError> {
    let (spec, is_block) = (&claim.spec, claim.spec.volume_mode == "Block");
    let one = |mode: &String| {
        capability(std::slice::from_ref(mode), is_block, fs_type(class), &class.mount_options)
    };
    let mut parameters = HashMap::new();
    for (key, value) in &class.parameters {
        let is_known = |key: &str| match key.trim_end_matches("space").strip_suffix("secret-name") {
            Some(rest) => rest.is_empty() || SECRETS.iter().any(|s| rest == format!("{}-", s.0)),
            None => key == "fstype",
        };
        match key.strip_prefix(PREFIX) {
            None => drop(parameters.insert(key.clone(), value.clone())),
            Some(key) if is_known(key) => {}
            Some(_) => return Err(ClassError::UnknownParameter(key.clone())),
        }
    }
    Ok(CreateVolumeRequest {
        name: volume_name(claim),
        capacity_range: Some(CapacityRange { required_bytes: requested(claim), limit_bytes: 0 }),
        volume_capabilities: spec.access_modes.iter().map(one).collect(),
        parameters,
        ..Default::default()
    })
}

/// The volume for a claim, without what the driver returns.
pub fn volume(
    claim: &PersistentVolumeClaim,
    reference: ObjectReference,
    class: &StorageClass,
    driver: &str,
) -> Result<PersistentVolume, ClassError> {
    let secret = |purpose: &str| secret(class, claim, purpose);
    let mut annotations = BTreeMap::from([(PROVISIONED_BY.to_owned(), driver.to_owned())]);
    let deletion = Some(secret("provisioner")?.unwrap_or_default());
    for (prefix, secret) in
        [(DELETION_SECRET, deletion), (MODIFY_SECRET, secret("controller-modify")?)]
    {
        let Some(SecretReference { name, namespace }) = secret else { continue };
        annotations
            .extend([(format!("{prefix}name"), name), (format!("{prefix}namespace"), namespace)]);
    }
    // Drivers recognize a dynamically provisioned volume by this attribute.
    let identity =
        ("storage.kubernetes.io/csiProvisionerIdentity".into(), format!("skiff-{driver}"));
    let (spec, attributes_class) = (&claim.spec, &claim.spec.volume_attributes_class_name);
    Ok(PersistentVolume {
        metadata: ObjectMeta {
            name: volume_name(claim),
            annotations,
            finalizers: vec![VOLUME_PROTECTION.into(), MADE_BY_DRIVER.into()],
            ..Default::default()
        },
        spec: PersistentVolumeSpec {
            capacity: [("storage".to_owned(), Quantity::from_bytes(requested(claim)))].into(),
            access_modes: spec.access_modes.clone(),
            claim_ref: Some(reference),
            persistent_volume_reclaim_policy: class.reclaim_policy.clone(),
            storage_class_name: class.metadata.name.clone(),
            volume_attributes_class_name: Some(attributes_class.clone()).filter(|c| !c.is_empty()),
            volume_mode: spec.volume_mode.clone(),
            mount_options: class.mount_options.clone(),
            csi: Some(CsiPersistentVolume {
                driver: driver.to_owned(),
                fs_type: if spec.volume_mode == "Block" { "" } else { fs_type(class) }.to_owned(),
                volume_attributes: [identity].into(),
                controller_publish_secret_ref: secret("controller-publish")?,
                node_stage_secret_ref: secret("node-stage")?,
                node_publish_secret_ref: secret("node-publish")?,
                controller_expand_secret_ref: secret("controller-expand")?,
                node_expand_secret_ref: secret("node-expand")?,
                ..Default::default()
            }),
            ..Default::default()
        },
        ..Default::default()
    })
}

/// Adds the result of `CreateVolume`.
pub fn complete(mut volume: PersistentVolume, created: Volume) -> PersistentVolume {
    if created.capacity_bytes > 0 {
        volume.spec.capacity.insert("storage".into(), Quantity::from_bytes(created.capacity_bytes));
    }
    volume.spec.node_affinity = affinity(&created.accessible_topology);
    let csi = volume.spec.csi.get_or_insert_default();
    csi.volume_handle = created.volume_id;
    csi.volume_attributes.extend(created.volume_context);
    volume
}

/// Where the volume can be reached from: any of these places, each of which is several labels.
fn affinity(places: &[Topology]) -> Option<VolumeNodeAffinity> {
    let term = |place: &Topology| {
        let segments: BTreeMap<&String, &String> = place.segments.iter().collect();
        let is = |(key, value): (&String, &String)| NodeSelectorRequirement {
            key: key.clone(),
            operator: "In".into(),
            values: vec![value.clone()],
        };
        NodeSelectorTerm {
            match_expressions: segments.into_iter().map(is).collect(),
            ..Default::default()
        }
    };
    let terms: Vec<NodeSelectorTerm> = places.iter().map(term).collect();
    let required = Some(NodeSelector { node_selector_terms: terms });
    (!places.is_empty()).then_some(VolumeNodeAffinity { required })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn parse<T: serde::de::DeserializeOwned>(value: Value) -> T {
        serde_json::from_value(value).expect("of this kind")
    }

    fn claim() -> PersistentVolumeClaim {
        parse(json!({
            "metadata": {"name": "data", "namespace": "shop", "uid": "u1", "annotations": {"a/b": "x"}},
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}}))
    }

    /// A key that begins with `/` gets the reserved prefix.
    fn class(parameters: &[(&str, &str)]) -> StorageClass {
        let entry = |(key, value): &(&str, &str)| (key.replacen('/', PREFIX, 1), json!(value));
        parse(json!({"parameters": parameters.iter().map(entry).collect::<Value>()}))
    }

    #[test]
    fn a_request_and_its_volume_follow_the_class() {
        let class = class(&[
            ("kind", "ssd"),
            ("/fstype", "ext4"),
            ("/secret-name", "${pvc.name}-key"),
            ("/secret-namespace", "${pvc.namespace}"),
        ]);
        let request = create(&claim(), &class).expect("a valid class");
        assert_eq!(request.name, "pvc-u1");
        assert_eq!(request.capacity_range.map(|range| range.required_bytes), Some(1 << 30));
        assert_eq!(request.parameters, HashMap::from([("kind".to_owned(), "ssd".to_owned())]));

        let created = Volume {
            capacity_bytes: 2 << 30,
            volume_id: "vol-1".into(),
            accessible_topology: vec![Topology { segments: [("zone".into(), "a".into())].into() }],
            ..Default::default()
        };
        let volume = volume(&claim(), ObjectReference::default(), &class, "d").expect("valid");
        let secret = annotated_secret(&volume, DELETION_SECRET);
        let volume = json!(complete(volume, created));
        assert_eq!(volume["spec"]["capacity"]["storage"], "2Gi");
        let csi = &volume["spec"]["csi"];
        assert_eq!((&csi["volumeHandle"], &csi["fsType"]), (&json!("vol-1"), &json!("ext4")));
        assert_eq!(csi["nodeStageSecretRef"], json!({"name": "data-key", "namespace": "shop"}));
        assert_eq!(csi["nodeStageSecretRef"], json!(secret));
        let term = &volume["spec"]["nodeAffinity"]["required"]["nodeSelectorTerms"][0];
        let expected = json!([{"key": "zone", "operator": "In", "values": ["a"]}]);
        assert_eq!(term["matchExpressions"], expected);
    }

    #[test]
    fn secret_templates_are_resolved_or_rejected() {
        let check = |name, namespace| {
            let class = class(&[
                ("csiNodeStageSecretName", name),
                ("csiNodeStageSecretNamespace", namespace),
            ]);
            let found = secret(&class, &claim(), "node-stage")?.expect("a secret");
            Ok(format!("{}/{}", found.namespace, found.name))
        };
        assert_eq!(check("${pvc.annotations['a/b']}-${pv.name}", "ns"), Ok("ns/x-pvc-u1".into()));
        assert_eq!(check("s", "${pvc.name}"), Err(ClassError::Template("${pvc.name}".into())));
        assert_eq!(check("${nope}", "ns"), Err(ClassError::Template("${nope}".into())));
        assert_eq!(check("s", ""), Err(ClassError::IncompleteSecret("node-stage".into())));
        let misspelled = create(&claim(), &class(&[("/nodestage-secret-name", "s")]));
        assert!(matches!(misspelled, Err(ClassError::UnknownParameter(_))));
    }
}
