//! `skiff delete node NAME`, of a server that is gone for good, gives up its place in the store, too: otherwise the
//! others would count it for every majority. One that runs keeps its place, and its node comes back.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use skiff_client::{Api, Cache};
use skiff_proto::resource;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::Members;

/// A server that has just died is still taken for one that runs.
const TRIES: [Duration; 4] =
    [Duration::ZERO, Duration::from_secs(5), Duration::from_secs(10), Duration::from_secs(30)];

/// Runs until `shutdown`. `running` returns the API addresses of the servers that are up.
pub async fn follow_nodes(
    api: Arc<dyn Api>,
    members: Arc<Members>,
    running: impl Fn() -> Vec<SocketAddr>,
    shutdown: &CancellationToken,
) {
    let (tell, mut deleted) = mpsc::unbounded_channel();
    let _nodes = Cache::projected(api, &resource::NODES, |_| Ok(()))
        .on_change(move |change| {
            if change.new.is_none() {
                // Nobody listens any more when the process stops.
                let _ = tell.send(change.key.name.clone());
            }
        })
        .start(shutdown);
    while let Some(Some(name)) = shutdown.run_until_cancelled(deleted.recv()).await {
        shutdown.run_until_cancelled(give_up(&members, &name, &running)).await;
    }
    shutdown.cancelled().await;
}

/// Each server tries; what one has done the others find done.
async fn give_up(members: &Arc<Members>, name: &str, running: impl Fn() -> Vec<SocketAddr>) {
    for pause in TRIES {
        if !members.has(name) {
            return;
        }
        tokio::time::sleep(pause).await;
        if let Some(removed) = members.remove(name, &running()).await {
            match removed {
                Ok(()) => {
                    return tracing::info!(
                        server = name,
                        "removed the store member because its Node was deleted"
                    );
                }
                Err(error) => {
                    tracing::warn!(server = name, "cannot remove the store member: {error}")
                }
            }
        }
    }
}
