//! Reads the objects that a `describe` page shows beside its own.

use std::sync::Arc;

use serde_json::Value;
use skiff_client::{Api, ListOptions, Target};
use skiff_proto::{FieldSelector, Object, Status, resource};

use super::Related;
use crate::errors::explain;
use crate::list;
use crate::trace::traffic;

const LEASES_OF_NODES: &str = "kube-node-lease";

pub async fn related(
    api: &Arc<dyn Api>,
    object: &Object,
    custom: bool,
    with_events: bool,
) -> anyhow::Result<Related> {
    let mut related = Related { custom, ..Related::default() };
    if with_events {
        related.events = Some(events(api, object).await?);
    }
    match object.index.kind.as_str() {
        _ if custom => {}
        "Service" => {
            let name = object.name();
            let labels =
                skiff_proto::Selector::parse(&format!("kubernetes.io/service-name={name}"))?;
            let options = ListOptions { labels, ..Default::default() };
            let namespace = object.namespace();
            related.slices = allowed(api, &resource::ENDPOINT_SLICES, namespace, options)
                .await?
                .unwrap_or_default();
            related.traffic = traffic(api, namespace, name).await;
        }
        "Node" => {
            let fields = FieldSelector::equal("spec.nodeName", object.name());
            let options = ListOptions { fields, ..Default::default() };
            let pods = allowed(api, &resource::PODS, "", options).await?;
            related.pods = noted(pods, &mut related.refused);
            let lease = Target::one(&resource::LEASES, LEASES_OF_NODES, object.name());
            let lease = api.get(&lease).await;
            related.lease = lease.ok().map(|lease| lease.parse()).transpose()?;
        }
        "Ingress" => {
            let (namespace, all) = (object.namespace(), ListOptions::default());
            let services = allowed(api, &resource::SERVICES, namespace, all.clone()).await?;
            related.services = noted(services, &mut related.refused);
            let slices = allowed(api, &resource::ENDPOINT_SLICES, namespace, all).await?;
            related.slices = noted(slices, &mut related.refused);
        }
        "Namespace" => {
            let (name, all) = (object.name(), ListOptions::default());
            related.quotas = trees(api, &resource::RESOURCE_QUOTAS, name, all.clone()).await?;
            related.limits = trees(api, &resource::LIMIT_RANGES, name, all).await?;
        }
        "ReplicaSet" => {
            let pods =
                allowed(api, &resource::PODS, object.namespace(), ListOptions::default()).await?;
            related.pods = noted(pods, &mut related.refused);
        }
        "PersistentVolumeClaim" | "ReplicationController" | "StatefulSet" | "DaemonSet" => {
            let (namespace, all) = (object.namespace(), ListOptions::default());
            related.pods = trees(api, &resource::PODS, namespace, all).await?;
        }
        "Deployment" => {
            let all =
                allowed(api, &resource::REPLICA_SETS, object.namespace(), ListOptions::default())
                    .await?;
            let owned = |rs: &Value| {
                let owners = rs["metadata"]["ownerReferences"].as_array();
                owners.into_iter().flatten().any(|o| o["uid"] == object.uid())
            };
            related.replica_sets = all.into_iter().flatten().filter(owned).collect();
        }
        _ => {}
    }
    Ok(related)
}

/// What a page cannot do without.
async fn trees(
    api: &Arc<dyn Api>,
    resource: &skiff_proto::Resource,
    namespace: &str,
    options: ListOptions,
) -> anyhow::Result<Vec<Value>> {
    allowed(api, resource, namespace, options).await?.map_err(explain)
}

/// The objects, or why the user may not list them: most pages do without.
async fn allowed(
    api: &Arc<dyn Api>,
    resource: &skiff_proto::Resource,
    namespace: &str,
    options: ListOptions,
) -> anyhow::Result<Result<Vec<Value>, Status>> {
    Ok(match list::if_allowed(&**api, &Target::all(resource, namespace), options).await? {
        Ok(objects) => Ok(objects.iter().map(|object| object.parse()).collect::<Result<_, _>>()?),
        Err(refusal) => Err(refusal),
    })
}

fn noted(listed: Result<Vec<Value>, Status>, refused: &mut Option<String>) -> Vec<Value> {
    listed.unwrap_or_else(|refusal| {
        refused.get_or_insert(refusal.message);
        Vec::new()
    })
}

/// By uid, so that events about an earlier object of this name stay out. Kubelets, who write about
/// their node before they know its uid, give its name for one.
async fn events(api: &Arc<dyn Api>, object: &Object) -> anyhow::Result<Vec<Value>> {
    let namespace = if object.namespace().is_empty() { "default" } else { object.namespace() };
    // The kubelet records Events under the UID of the static pod, not of its mirror pod.
    let pod = (object.index.kind == "Pod").then(|| object.parse().ok()).flatten();
    let mirrored = pod.as_ref().and_then(skiff_proto::static_pod::mirrored_uid);
    let uids: &[&str] = match object.index.kind.as_str() {
        "Node" => &[object.uid(), object.name()],
        _ => &[object.uid()],
    };
    let mut found = Vec::new();
    for uid in uids.iter().chain(&mirrored) {
        let mut fields = FieldSelector::equal("involvedObject.name", object.name());
        fields.terms.extend(FieldSelector::equal("involvedObject.uid", uid).terms);
        let options = ListOptions { fields, ..Default::default() };
        found
            .extend(allowed(api, &resource::EVENTS, namespace, options).await?.unwrap_or_default());
    }
    Ok(found)
}
