//! Keeps what was learnt over a restart of the controllers: one VerticalPodAutoscalerCheckpoint for each
//! container, which goes with its autoscaler.

use std::collections::BTreeMap;
use std::time::SystemTime;

use serde_json::{Value, json};
use skiff_client::Target;
use skiff_proto::Object;
use skiff_proto::model::VerticalPodAutoscalerCheckpoint;
use skiff_proto::resource::VERTICAL_POD_AUTOSCALER_CHECKPOINTS as CHECKPOINTS;

use super::usage::{History, Usage};
use crate::write::{Result, Writer};

/// What is known of an autoscaler's containers. One that cannot be read is learnt anew.
pub async fn read(writer: &Writer, autoscaler: &Object) -> Result<History> {
    let all = writer.list(&Target::all(&CHECKPOINTS, autoscaler.namespace())).await?;
    let its = all.iter().filter_map(|object| {
        let checkpoint: VerticalPodAutoscalerCheckpoint = object.parse().ok()?;
        let spec = checkpoint.spec;
        (spec.autoscaler == autoscaler.name())
            .then(|| (spec.container_name, Usage::restore(&checkpoint.status)))
    });
    Ok(History { containers: its.collect() })
}

pub async fn write(
    writer: &Writer,
    autoscaler: &Object,
    usage: &BTreeMap<String, Usage>,
    now: SystemTime,
) -> Result<()> {
    for (container, usage) in usage {
        let name = format!("{}-{container}", autoscaler.name());
        let status = json!(usage.checkpoint(now));
        let target = Target::one(&CHECKPOINTS, autoscaler.namespace(), &name);
        match writer.find(&target).await? {
            Some(known) => {
                let edit = |value: &mut Value| value["status"] = status;
                writer.update(&CHECKPOINTS, &known, edit).await?;
            }
            None => {
                let checkpoint = json!({
                    "apiVersion": "autoscaling.k8s.io/v1", "kind": "VerticalPodAutoscalerCheckpoint",
                    "metadata": {"name": name, "ownerReferences": [{
                        "apiVersion": "autoscaling.k8s.io/v1", "kind": "VerticalPodAutoscaler",
                        "name": autoscaler.name(), "uid": autoscaler.uid(),
                    }]},
                    "spec": {"vpaObjectName": autoscaler.name(), "containerName": container},
                    "status": status,
                });
                writer.create(&CHECKPOINTS, autoscaler.namespace(), &checkpoint).await?;
            }
        }
    }
    Ok(())
}
