//! How the steps of binding change claims and volumes. Pure.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use skiff_proto::model::PersistentVolumeClaim;
use skiff_proto::storage::{
    BIND_COMPLETED, BOUND_BY_CONTROLLER, CLAIM_PROTECTION, LOCAL_FOLDER, LOCAL_NODE, RECYCLING,
    SELECTED_NODE, VOLUME_PROTECTION,
};
use skiff_proto::{ObjectReference, Quantity, Timestamp, resource};

use crate::write::{add_finalizer, drop_annotation, remove_finalizer, set_meta};

const PROVISIONERS: [&str; 2] =
    ["volume.kubernetes.io/storage-provisioner", "volume.beta.kubernetes.io/storage-provisioner"];

#[derive(Debug, Clone, PartialEq)]
pub enum ClaimChange {
    Class(String),
    /// It names this volume.
    Bind(String),
    /// Somebody else is to make a volume.
    AskProvisioner(String),
    /// A pod that uses it is already on this node.
    SelectNode(String),
    /// There is no volume on the node that was chosen: the scheduler has to choose again.
    GiveNodeBack,
    Unprotect,
    /// Its status; with what its volume provides, if it has one.
    Phase(&'static str, Option<Provided>),
    /// The status of its expansion to this size.
    Resize(Quantity, Resize),
}

#[derive(Debug, Clone, PartialEq)]
pub enum Resize {
    InProgress,
    Infeasible(String),
    Done,
}

impl Resize {
    /// Its value in `allocatedResourceStatuses`.
    pub fn status(&self) -> Option<&'static str> {
        match self {
            Self::InProgress => Some("ControllerResizeInProgress"),
            Self::Infeasible(_) => Some("ControllerResizeInfeasible"),
            Self::Done => None,
        }
    }

    fn apply(&self, size: &Quantity, status: &mut Value, now: Timestamp) {
        let [resizing, error] = ["Resizing", "ControllerResizeError"];
        let mut conditions = status["conditions"].as_array().cloned().unwrap_or_default();
        conditions.retain(|condition| condition["type"] != resizing && condition["type"] != error);
        let mut add = |kind: &str, message: &str| {
            conditions.push(
                json!({"type": kind, "status": "True", "lastTransitionTime": now, "message": message}),
            );
        };
        match self {
            Self::InProgress => add(resizing, ""),
            Self::Infeasible(why) => {
                add(resizing, "");
                add(error, why);
            }
            Self::Done => status["capacity"]["storage"] = json!(size),
        }
        status["conditions"] = conditions.into();
        status["allocatedResources"]["storage"] = json!(size);
        status["allocatedResourceStatuses"] =
            self.status().map_or(Value::Null, |state| json!({"storage": state}));
    }
}

#[derive(Debug, Clone, PartialEq)]
pub struct Provided {
    pub access_modes: Vec<String>,
    pub capacity: BTreeMap<String, Quantity>,
    /// Set only at binding. Afterwards the driver's resizer reports the current class.
    pub attributes_class: Option<String>,
}

impl ClaimChange {
    pub fn is_of_status(&self) -> bool {
        matches!(self, Self::Phase(..) | Self::Resize(..))
    }

    pub fn apply(&self, claim: &mut Value, now: Timestamp) {
        match self {
            Self::Class(name) => claim["spec"]["storageClassName"] = name.as_str().into(),
            Self::Bind(volume) => {
                if claim["spec"]["volumeName"] != **volume {
                    claim["spec"]["volumeName"] = volume.as_str().into();
                    set_meta(claim, "annotations", BOUND_BY_CONTROLLER, "yes");
                }
                set_meta(claim, "annotations", BIND_COMPLETED, "yes");
            }
            Self::AskProvisioner(name) => {
                PROVISIONERS.iter().for_each(|key| set_meta(claim, "annotations", key, name));
            }
            Self::SelectNode(node) => set_meta(claim, "annotations", SELECTED_NODE, node),
            Self::GiveNodeBack => drop_annotation(claim, SELECTED_NODE),
            Self::Unprotect => remove_finalizer(claim, CLAIM_PROTECTION),
            Self::Resize(size, resize) => resize.apply(size, &mut claim["status"], now),
            Self::Phase(phase, provided) => {
                claim["status"]["phase"] = (*phase).into();
                if let Some(provided) = provided {
                    claim["status"]["accessModes"] = json!(provided.access_modes);
                    claim["status"]["capacity"] = json!(provided.capacity);
                    if let Some(class) = &provided.attributes_class {
                        claim["status"]["currentVolumeAttributesClassName"] = json!(class);
                    }
                }
            }
        }
    }
}

pub fn is_asked(claim: &PersistentVolumeClaim, provisioner: &str) -> bool {
    let annotations = &claim.metadata.annotations;
    PROVISIONERS.iter().all(|key| annotations.get(*key).is_some_and(|name| name == provisioner))
}

#[derive(Debug, Clone, PartialEq)]
pub enum VolumeChange {
    /// It names this claim.
    Reserve(ObjectReference),
    /// Its claim has another. One that a user meant for a claim of this name stays so.
    Free,
    /// It has this much room from now on.
    Grow(Quantity),
    /// The kubelet of this node is to empty it.
    Recycle(String),
    /// It is empty, and for any claim.
    Recycled,
    Unprotect,
    /// Nobody will remove its folder: its node is gone.
    Forsake,
    Phase(&'static str, String),
}

impl VolumeChange {
    pub fn is_of_status(&self) -> bool {
        matches!(self, Self::Phase(..))
    }

    pub fn apply(&self, volume: &mut Value) {
        match self {
            Self::Reserve(claim) => {
                if !volume["spec"]["claimRef"].is_object() {
                    set_meta(volume, "annotations", BOUND_BY_CONTROLLER, "yes");
                }
                volume["spec"]["claimRef"] = json!(claim);
            }
            Self::Grow(size) => volume["spec"]["capacity"]["storage"] = json!(size),
            Self::Recycle(node) => {
                set_meta(volume, "labels", LOCAL_NODE, node);
                set_meta(volume, "annotations", RECYCLING, "yes");
                add_finalizer(volume, LOCAL_FOLDER);
            }
            Self::Recycled => {
                drop_annotation(volume, RECYCLING);
                let labels = volume.pointer_mut("/metadata/labels").and_then(Value::as_object_mut);
                labels.map(|labels| labels.remove(LOCAL_NODE));
                Self::Free.apply(volume);
            }
            Self::Free => {
                let ours = volume["metadata"]["annotations"].get(BOUND_BY_CONTROLLER).is_some();
                let kept = if ours { "/spec" } else { "/spec/claimRef" };
                let forgotten: &[&str] =
                    if ours { &["claimRef"] } else { &["uid", "resourceVersion"] };
                if let Some(map) = volume.pointer_mut(kept).and_then(Value::as_object_mut) {
                    forgotten.iter().for_each(|key| drop(map.remove(*key)));
                }
                drop_annotation(volume, BOUND_BY_CONTROLLER);
            }
            Self::Unprotect => remove_finalizer(volume, VOLUME_PROTECTION),
            Self::Forsake => remove_finalizer(volume, LOCAL_FOLDER),
            Self::Phase(phase, message) => {
                volume["status"]["phase"] = (*phase).into();
                volume["status"]["message"] = message.as_str().into();
            }
        }
    }
}

pub fn reference(claim: &PersistentVolumeClaim) -> ObjectReference {
    let meta = &claim.metadata;
    ObjectReference {
        api_version: resource::PERSISTENT_VOLUME_CLAIMS.api_version(),
        kind: "PersistentVolumeClaim".into(),
        namespace: meta.namespace.clone(),
        name: meta.name.clone(),
        uid: meta.uid.clone(),
        resource_version: meta.resource_version.clone(),
        field_path: String::new(),
    }
}
