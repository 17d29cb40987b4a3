//! The path of a request, traced again whenever an object on it changes.

use std::time::Duration;

use serde::Deserialize;
use skiff_inspect::trace::Request;
use skiff_proto::Status;

use crate::cluster::Cluster;
use crate::socket::Socket;

/// A trace queries nodes, so a busy cluster must not repeat it continuously.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// Nodes can apply a change later than the watch reports it.
const MAX_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Deserialize)]
pub struct Query {
    to: String,
    from: String,
    namespace: String,
    live: bool,
}

pub async fn send(cluster: &Cluster, query: &Query, socket: &mut Socket) -> Result<(), Status> {
    if query.live {
        cluster.check_writable()?;
    }
    let words: Vec<String> = query.to.split_whitespace().map(str::to_owned).collect();
    let from = Some(query.from.trim()).filter(|from| !from.is_empty());
    let request = Request::parse(&words, from, &query.namespace, query.live);
    let request = request.map_err(|error| Status::bad_request(format!("{error:#}")))?;
    let changes = request.changes(&cluster.api);
    loop {
        match request.trace(&cluster.api).await {
            Ok(story) => socket.send(story).await,
            Err(error) => socket.error(&Status::bad_request(format!("{error:#}"))).await,
        }
        if query.live {
            // The user asked for one packet.
            std::future::pending::<()>().await;
        }
        tokio::time::sleep(MIN_INTERVAL).await;
        let _ = tokio::time::timeout(MAX_INTERVAL, changes.next()).await;
    }
}
