//! Ends the node's pods, group by group, once its host goes down.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use skiff_proto::ObjectReference;

use crate::pod::context::Context;
use crate::pod::pods::Pods;

/// Who was killed at the end of its time still has to say so.
const LAST_WORDS: Duration = Duration::from_secs(2);

/// Returns when all have ended, or had their time. Until the host goes down it waits.
pub async fn end_pods(ctx: Arc<Context>, pods: Arc<Pods>) {
    let shutdown = &ctx.config.shutdown;
    shutdown.begun.cancelled().await;
    let name = &ctx.config.node_name;
    let node = ObjectReference {
        api_version: "v1".into(),
        kind: "Node".into(),
        name: name.clone(),
        uid: name.clone(),
        ..Default::default()
    };
    ctx.recorder.normal(&node, "NodeShutdown", "Shutdown manager detected shutdown event");
    for group in ctx.config.shutdown_grace.groups(pods.by_priority()) {
        if group.pods.is_empty() {
            continue;
        }
        tracing::info!(pods = group.pods.len(), grace = ?group.grace, "the host is shutting down; terminating pods");
        for pod in &group.pods {
            pod.farewell.begin(group.grace);
            pod.wake.notify_one();
        }
        let all = join_all(group.pods.iter().map(|pod| pod.farewell.ended()));
        if tokio::time::timeout(group.grace + LAST_WORDS, all).await.is_err() {
            tracing::warn!(grace = ?group.grace, "some pods did not terminate within the shutdown grace period");
        }
    }
    shutdown.done.cancel();
}
