//! `skiff delete node NAME`, of a server that is gone for good, gives up its place in the store, too: otherwise the
//! others would count it for every majority. One that runs keeps its place, and its node comes back.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use skiff_client::Cache;
use skiff_kit::graph::Graph;
use skiff_proto::resource;
use tokio::sync::mpsc;

use super::{Wiring, members::Members};

/// A server that has just died is still taken for one that runs.
const TRIES: [Duration; 4] =
    [Duration::ZERO, Duration::from_secs(5), Duration::from_secs(10), Duration::from_secs(30)];

pub(super) fn add(graph: &mut Graph, wiring: Wiring) {
    let Wiring { shared, .. } = wiring;
    graph.add("members", &["apiserver"], move |part| async move {
        let api = shared.api("system:apiserver", &["system:masters"])?;
        let members = shared.members()?;
        let (tell, mut deleted) = mpsc::unbounded_channel();
        let _nodes = Cache::projected(api, &resource::NODES, |_| Ok(()))
            .on_change(move |change| {
                if change.new.is_none() {
                    // Nobody listens any more when the process stops.
                    let _ = tell.send(change.key.name.clone());
                }
            })
            .start(&part.shutdown);
        part.ready()();
        while let Some(Some(name)) = part.shutdown.run_until_cancelled(deleted.recv()).await {
            let gone = give_up(&members, &name, || shared.servers());
            part.shutdown.run_until_cancelled(gone).await;
        }
        part.shutdown.cancelled().await;
        Ok(())
    });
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
