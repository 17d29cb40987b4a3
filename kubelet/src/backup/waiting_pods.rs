//! Lets pods follow a volume that has moved to another node.

use std::sync::Arc;

use async_trait::async_trait;
use skiff_client::{Api, DeleteOptions, ListOptions, Target};
use skiff_proto::FieldSelector;
use skiff_proto::model::{PersistentVolume, Pod};
use skiff_proto::resource::PODS;
use skiff_proto::storage::claim_name;
use skiff_volume::moves::{MoveError, Workloads};

/// Deletes the pods of this node that wait for the volume, if a controller will replace them.
pub struct WaitingPods {
    pub api: Arc<dyn Api>,
    pub node_name: String,
}

#[async_trait]
impl Workloads for WaitingPods {
    async fn relocate(&self, volume: &PersistentVolume) -> Result<(), MoveError> {
        let Some(claim) = &volume.spec.claim_ref else { return Ok(()) };
        let fields = FieldSelector::equal("spec.nodeName", &self.node_name);
        let options = ListOptions { fields, ..ListOptions::default() };
        for object in self.api.list(&Target::all(&PODS, &claim.namespace), &options).await?.items {
            let pod: Pod = object.parse()?;
            let mut claims = pod.spec.volumes.iter().filter_map(|volume| claim_name(&pod, volume));
            if claims.any(|name| name == claim.name)
                && pod.metadata.controller().is_some()
                && !object.is_terminating()
                && !pod.status.has_ended()
            {
                let options = DeleteOptions { uid: pod.metadata.uid.clone(), ..Default::default() };
                self.api.delete(&Target::of(&PODS, &object), &options).await?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use skiff_client::testing::FakeApi;

    use super::*;

    fn pod(name: &str, is_controlled: bool) -> Value {
        let owner =
            json!({"kind": "ReplicaSet", "name": "db", "uid": "o", "controller": is_controlled});
        let volume = json!({"name": "v", "persistentVolumeClaim": {"claimName": "data"}});
        json!({"metadata": {"namespace": "shop", "name": name, "ownerReferences": [owner]},
           "spec": {"nodeName": "source", "volumes": [volume]}})
    }

    #[tokio::test]
    async fn only_a_pod_that_a_controller_replaces_is_deleted() {
        let api = FakeApi::new();
        api.put(&PODS, pod("controlled", true));
        api.put(&PODS, pod("bare", false));
        let volume = json!({"spec": {"claimRef": {"namespace": "shop", "name": "data"}}});
        let volume = serde_json::from_value(volume).expect("a volume");
        let waiting = WaitingPods { api: api.clone(), node_name: "source".into() };
        waiting.relocate(&volume).await.expect("deletes");
        let mut pods = api.all(&PODS);
        pods.retain(|pod| pod["metadata"]["deletionTimestamp"].is_null());
        assert_eq!(Vec::from_iter(pods.iter().map(|pod| &pod["metadata"]["name"])), ["bare"]);
    }
}
