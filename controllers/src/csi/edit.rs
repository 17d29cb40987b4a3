//! The changes that plans make to claims, volumes and attachments. Pure.

use std::collections::HashMap;

use serde_json::{Value, json};
use skiff_proto::csi::RESIZE_PENDING;
use skiff_proto::storage::SELECTED_NODE;
use skiff_proto::{Quantity, Timestamp};

use crate::write::{add_finalizer, drop_annotation, remove_finalizer};

#[derive(Debug, PartialEq)]
pub enum Edit {
    AddFinalizer(&'static str),
    RemoveFinalizer(&'static str),
    /// The scheduler has to choose a node for the claim again.
    ClearSelectedNode,
    /// The claim waits for a node to expand its file system.
    ResizePending,
    /// The claim has this capacity now.
    Resized(Quantity),
    /// The attachment has succeeded, with the driver's publish context.
    Attached(HashMap<String, String>),
    /// Sets the attachment's `attachError` or `detachError`.
    Failed {
        field: &'static str,
        message: String,
    },
}

impl Edit {
    pub fn is_of_status(&self) -> bool {
        !matches!(self, Self::AddFinalizer(_) | Self::RemoveFinalizer(_) | Self::ClearSelectedNode)
    }

    pub fn apply(&self, object: &mut Value, now: Timestamp) {
        match self {
            Self::AddFinalizer(finalizer) => add_finalizer(object, finalizer),
            Self::RemoveFinalizer(finalizer) => remove_finalizer(object, finalizer),
            Self::ClearSelectedNode => drop_annotation(object, SELECTED_NODE),
            Self::ResizePending => {
                object["status"]["conditions"] = json!([{
                    "type": RESIZE_PENDING, "status": "True", "lastTransitionTime": now,
                    "message": "Waiting for user to (re-)start a pod to finish file system resize of volume on node.",
                }]);
            }
            Self::Resized(size) => {
                object["status"]["capacity"]["storage"] = json!(size);
                // external-resizer begins no further expansion until these are cleared.
                let Some(status) = object["status"].as_object_mut() else { return };
                status.remove("allocatedResourceStatuses");
                if let Some(all) = status.get_mut("conditions").and_then(Value::as_array_mut) {
                    all.retain(|c| c["type"] != RESIZE_PENDING && c["type"] != "Resizing");
                }
            }
            Self::Attached(context) => {
                object["status"] = json!({"attached": true, "attachmentMetadata": context});
            }
            Self::Failed { field, message } => {
                if !object["status"].is_object() {
                    object["status"] = json!({"attached": false});
                }
                object["status"][*field] = json!({"time": now, "message": message});
            }
        }
    }
}
