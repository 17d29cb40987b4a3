//! Reports a fault in an annotation of this node's Node, which `skiff status` shows, and in an Event.

use std::sync::Arc;

use serde_json::json;
use skiff_client::event::{Recorder, reference};
use skiff_client::{Api, Patch, Target, WriteOptions};
use skiff_proto::model::Node;
use skiff_proto::{Status, resource};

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
        let target = Target::one(&resource::NODES, "", name);
        let object = api.get(&target).await?;
        let node: Node = object.parse().map_err(Status::internal)?;
        if node.metadata.annotations.get(self.annotation) == warning {
            return Ok(());
        }
        let patch = json!({"metadata": {"annotations": {self.annotation: warning}}});
        api.patch(&target, Patch::Merge(patch.to_string().into()), &WriteOptions::default())
            .await?;
        if let Some(warning) = warning {
            // The recorder's task writes the Event after the recorder is dropped, and then ends.
            let recorder = Recorder::new(api.clone(), "kubelet", name);
            recorder.warning(&reference(&object), self.event_reason, warning);
        }
        Ok(())
    }
}
