//! The changes that plans make to claims, volumes and attachments. Pure.

use std::collections::HashMap;

use serde_json::{Value, json};
use skiff_proto::csi::RESIZE_PENDING;
use skiff_proto::storage::SELECTED_NODE;
use skiff_proto::{Quantity, Timestamp};

use super::rpc::RpcError;
use crate::volumes::PRE_RESIZE_CAPACITY;
use crate::write::{add_finalizer, drop_annotation, push, remove_finalizer, set_meta};

pub const CONTROLLER_RESIZE_ERROR: &str = "ControllerResizeError";
pub const NODE_RESIZE_ERROR: &str = "NodeResizeError";
pub const MODIFY_ERROR: &str = "ModifyVolumeError";
const RESIZE_CONDITIONS: [&str; 4] =
    ["Resizing", RESIZE_PENDING, CONTROLLER_RESIZE_ERROR, NODE_RESIZE_ERROR];
const MODIFY_CONDITIONS: [&str; 2] = ["ModifyingVolume", MODIFY_ERROR];
/// On a VolumeAttachment: the node's ID, which detaching needs after the node is gone.
pub const NODE_ID: &str = "csi.alpha.kubernetes.io/node-id";

#[derive(Debug, PartialEq)]
pub enum Edit {
    AddFinalizer(&'static str),
    RemoveFinalizer(&'static str),
    Annotate(&'static str, String),
    /// The scheduler has to choose a node for the claim again.
    ClearSelectedNode,
    /// The driver is about to expand the claim's volume to this size.
    ResizeStarted(Quantity),
    /// The claim waits for its nodes to expand the volume.
    ResizePending,
    /// Sets an error condition, and the claim's `allocatedResourceStatuses`.
    ResizeFailed {
        condition: &'static str,
        status: &'static str,
        message: String,
    },
    /// Sets the capacity of a claim or a volume.
    Resized(Quantity),
    VolumeResized(Quantity),
    /// Sets a volume's capacity, and records the size that its file system still has.
    VolumeResizePending {
        size: Quantity,
        before: Quantity,
    },
    /// The volume's file system has its full size.
    VolumeResizeFinished,
    /// Sets the claim's `modifyVolumeStatus` and its conditions.
    Modifying {
        target: String,
        status: &'static str,
        error: Option<String>,
    },
    /// Sets the VolumeAttributesClass of a claim or a volume.
    Modified(String),
    VolumeModified(String),
    /// The attachment has succeeded, with the driver's publish context.
    Attached(HashMap<String, String>),
    /// Sets the attachment's `attachError` or `detachError`.
    Failed(&'static str, RpcError),
}

impl Edit {
    pub fn is_of_status(&self) -> bool {
        !matches!(
            self,
            Self::AddFinalizer(_)
                | Self::RemoveFinalizer(_)
                | Self::Annotate(..)
                | Self::ClearSelectedNode
                | Self::VolumeResized(_)
                | Self::VolumeResizePending { .. }
                | Self::VolumeResizeFinished
                | Self::VolumeModified(_)
        )
    }

    pub fn apply(&self, object: &mut Value, now: Timestamp) {
        match self {
            Self::AddFinalizer(finalizer) => add_finalizer(object, finalizer),
            Self::RemoveFinalizer(finalizer) => remove_finalizer(object, finalizer),
            Self::Annotate(key, value) => set_meta(object, "annotations", key, value),
            Self::ClearSelectedNode => drop_annotation(object, SELECTED_NODE),
            Self::VolumeResized(size) => object["spec"]["capacity"]["storage"] = json!(size),
            Self::VolumeResizePending { size, before } => {
                object["spec"]["capacity"]["storage"] = json!(size);
                set_meta(object, "annotations", PRE_RESIZE_CAPACITY, &before.to_string());
            }
            Self::VolumeResizeFinished => drop_annotation(object, PRE_RESIZE_CAPACITY),
            Self::VolumeModified(class) => {
                object["spec"]["volumeAttributesClassName"] = json!(class);
            }
            Self::ResizeStarted(size) => {
                let status = &mut object["status"];
                status["allocatedResources"]["storage"] = json!(size);
                status["allocatedResourceStatuses"]["storage"] =
                    json!("ControllerResizeInProgress");
                set_conditions(status, &RESIZE_CONDITIONS, &[("Resizing", "")], now);
            }
            Self::ResizePending => {
                let status = &mut object["status"];
                status["allocatedResourceStatuses"]["storage"] = json!("NodeResizePending");
                let message = "Waiting for user to (re-)start a pod to finish file system resize of volume on node.";
                set_conditions(status, &RESIZE_CONDITIONS[1..], &[(RESIZE_PENDING, message)], now);
            }
            Self::ResizeFailed { condition, status, message } => {
                object["status"]["allocatedResourceStatuses"]["storage"] = json!(status);
                set_conditions(&mut object["status"], &[condition], &[(condition, message)], now);
            }
            Self::Resized(size) => {
                let status = &mut object["status"];
                status["capacity"]["storage"] = json!(size);
                remove(status, "allocatedResourceStatuses");
                set_conditions(status, &RESIZE_CONDITIONS, &[], now);
            }
            Self::Modifying { target, status, error } => {
                object["status"]["modifyVolumeStatus"] =
                    json!({"targetVolumeAttributesClassName": target, "status": status});
                let running = (*status == "InProgress").then_some((MODIFY_CONDITIONS[0], ""));
                let failed = error.as_deref().map(|message| (MODIFY_ERROR, message));
                let conditions: Vec<_> = running.into_iter().chain(failed).collect();
                set_conditions(&mut object["status"], &MODIFY_CONDITIONS, &conditions, now);
            }
            Self::Modified(class) => {
                let status = &mut object["status"];
                if !class.is_empty() {
                    status["currentVolumeAttributesClassName"] = json!(class);
                }
                remove(status, "modifyVolumeStatus");
                set_conditions(status, &MODIFY_CONDITIONS, &[], now);
            }
            Self::Attached(context) => {
                object["status"] = json!({"attached": true, "attachmentMetadata": context});
            }
            Self::Failed(field, error) => {
                if !object["status"].is_object() {
                    object["status"] = json!({"attached": false});
                }
                object["status"][*field] =
                    json!({"time": now, "message": error.to_string(), "errorCode": error.code});
            }
        }
    }
}

fn remove(status: &mut Value, field: &str) {
    status.as_object_mut().map(|status| status.remove(field));
}

/// Replaces the conditions of the types `kinds` with `wanted`, as type and message. A condition that
/// stays keeps its time, so that repeating an edit changes nothing.
fn set_conditions(status: &mut Value, kinds: &[&str], wanted: &[(&str, &str)], now: Timestamp) {
    let is = |found: &Value, (kind, message): &(&str, &str)| {
        found["type"] == *kind && found["message"].as_str().unwrap_or_default() == *message
    };
    let mut all = status["conditions"].as_array().cloned().unwrap_or_default();
    all.retain(|c| !kinds.iter().any(|k| c["type"] == *k) || wanted.iter().any(|w| is(c, w)));
    status["conditions"] = json!(all);
    for (kind, message) in wanted.iter().filter(|w| !all.iter().any(|c| is(c, w))) {
        let new =
            json!({"type": kind, "status": "True", "lastTransitionTime": now, "message": message});
        push(&mut status["conditions"], new);
    }
}
