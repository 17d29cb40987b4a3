//! The node's heartbeat: one small merge patch of its Lease each interval.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use serde_json::json;
use skiff_client::{Api, Patch, Target, WriteOptions};
use skiff_kit::backoff::Backoff;
use skiff_kit::edge;
use skiff_proto::status::reason;
use skiff_proto::{Status, Timestamp, resource};
use tokio_util::sync::CancellationToken;

use super::object_watch::ObjectWatch;
use crate::config::Config;

pub const NAMESPACE: &str = "kube-node-lease";
const FIRST_RETRY: Duration = Duration::from_millis(200);
const LAST_RETRY: Duration = Duration::from_secs(7);
/// Leaves time for another attempt before a Lease of 40 seconds expires.
const RENEW_TIMEOUT: Duration = Duration::from_secs(15);

pub async fn renew_forever(api: &Arc<dyn Api>, config: &Config, shutdown: &CancellationToken) {
    let own =
        ObjectWatch::follow(api.clone(), &resource::LEASES, NAMESPACE, &config.node_name, shutdown);
    let mut backoff = Backoff::new(FIRST_RETRY, LAST_RETRY);
    loop {
        let renewal = renew_in_time(&**api, config);
        let renewed = edge::caught("kubelet-lease", &config.node_name, renewal).await;
        let wait = match renewed.map_err(Status::internal).flatten() {
            Ok(()) => {
                backoff.reset();
                config.lease_renew_interval
            }
            // Its namespace may just be on its way out, and comes back.
            Err(status) => {
                if !status.is_unavailable() {
                    tracing::warn!("failed to renew the node lease; retrying: {status}");
                }
                backoff.next()
            }
        };
        tokio::select! {
            () = tokio::time::sleep(wait) => {}
            () = own.deleted.notified() => {}
        }
    }
}

async fn renew_in_time(api: &dyn Api, config: &Config) -> Result<(), Status> {
    tokio::time::timeout(RENEW_TIMEOUT, renew(api, config)).await.unwrap_or_else(|_| {
        let seconds = RENEW_TIMEOUT.as_secs();
        let message = format!("the API server did not respond within {seconds} s");
        Err(Status::new(reason::TIMEOUT, message))
    })
}

async fn renew(api: &dyn Api, config: &Config) -> Result<(), Status> {
    let now = Timestamp::micros(SystemTime::now());
    // The duration too: it may have been configured anew since the Lease was made.
    let duration_seconds = config.lease_duration.as_secs();
    let patch = json!({"spec": {"renewTime": now, "leaseDurationSeconds": duration_seconds}});
    let target = Target::one(&resource::LEASES, NAMESPACE, &config.node_name);
    let patch = Patch::Merge(Bytes::from(patch.to_string()));
    match api.patch(&target, patch, &WriteOptions::default()).await {
        Ok(_) => Ok(()),
        Err(status) if status.is_not_found() => create(api, config, now).await,
        Err(status) => Err(status),
    }
}

async fn create(api: &dyn Api, config: &Config, now: Timestamp) -> Result<(), Status> {
    let node = api.get(&Target::one(&resource::NODES, "", &config.node_name)).await?;
    let lease = json!({
        "apiVersion": "coordination.k8s.io/v1",
        "kind": "Lease",
        "metadata": {
            "name": config.node_name,
            "namespace": NAMESPACE,
            // The lease goes when the node does.
            "ownerReferences": [{
                "apiVersion": "v1", "kind": "Node", "name": config.node_name, "uid": node.uid(),
            }],
        },
        "spec": {
            "holderIdentity": config.node_name,
            "leaseDurationSeconds": config.lease_duration.as_secs(),
            "renewTime": now,
        },
    });
    let target = Target::all(&resource::LEASES, NAMESPACE);
    match api.create(&target, Bytes::from(lease.to_string()), &WriteOptions::default()).await {
        Err(status) if !status.is_already_exists() => Err(status),
        _ => Ok(()),
    }
}
