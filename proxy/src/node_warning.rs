//! Reports a fault in an annotation of this node's Node, which `skiff status` shows, and in an Event.

use std::sync::Arc;

use serde_json::json;
use skiff_client::event::{Recorder, reference};
use skiff_client::{Api, Patch, Target, WriteOptions};
use skiff_proto::model::Node;
use skiff_proto::{Object, Status, resource};

/// A kind of fault.
pub struct NodeWarning {
    pub annotation: &'static str,
    pub event_reason: &'static str,
}

impl NodeWarning {
    /// Sets the annotation, or removes it for `None`. It writes only if the annotation differs.
    pub async fn publish(
        &self,
        api: &Arc<dyn Api>,
        name: &str,
        warning: Option<&String>,
    ) -> Result<(), Status> {
        let changed = annotate(api, name, self.annotation, warning).await?;
        if let Some((object, warning)) = changed.zip(warning) {
            // The recorder's task writes the Event after the recorder is dropped, and then ends.
            let recorder = Recorder::new(api.clone(), "kubelet", name);
            recorder.warning(&reference(&object), self.event_reason, warning);
        }
        Ok(())
    }
}

/// Sets an annotation of a Node, or removes it for `None`. Returns the Node if the annotation differed.
pub async fn annotate(
    api: &Arc<dyn Api>,
    name: &str,
    annotation: &str,
    value: Option<&String>,
) -> Result<Option<Arc<Object>>, Status> {
    let target = Target::one(&resource::NODES, "", name);
    let object = api.get(&target).await?;
    let node: Node = object.parse().map_err(Status::internal)?;
    if node.metadata.annotations.get(annotation) == value {
        return Ok(None);
    }
    let patch = json!({"metadata": {"annotations": {annotation: value}}});
    api.patch(&target, Patch::Merge(patch.to_string().into()), &WriteOptions::default()).await?;
    Ok(Some(object))
}
