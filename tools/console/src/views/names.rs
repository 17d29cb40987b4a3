//! The names of all objects, for "Go to". Each kind is listed once, and sent as it arrives.

use futures_util::{StreamExt, stream};
use serde_json::{Value, json};
use skiff_client::{ListOptions, ResourceInfo, Target};
use skiff_proto::Status;

use super::cluster::listable;
use super::{POLL_TIMEOUT, within};
use crate::cluster::Cluster;
use crate::socket::Socket;

const CONCURRENT_LISTS: usize = 8;
const MAX_NAMES_PER_KIND: i64 = 10_000;

pub async fn send(cluster: &Cluster, namespace: &str, socket: &mut Socket) -> Result<(), Status> {
    let kinds = cluster.kinds();
    // These only repeat the names of other objects. Metrics cannot be watched.
    let searched = listable(&kinds).filter(|info| {
        info.verbs.iter().any(|verb| verb == "watch")
            && !matches!(&*info.kind, "Event" | "Endpoints")
    });
    let lists: Vec<_> = searched.map(|info| names(cluster, info, namespace)).collect();
    let total = lists.len();
    let mut lists =
        stream::iter(lists).buffer_unordered(CONCURRENT_LISTS).ready_chunks(CONCURRENT_LISTS);
    while let Some(lists) = lists.next().await {
        socket.append(json!({"total": total, "lists": lists})).await;
    }
    std::future::pending().await
}

async fn names(cluster: &Cluster, info: &ResourceInfo, namespace: &str) -> Value {
    let target = Target::all(&info.resource, if info.namespaced { namespace } else { "" });
    let options = ListOptions { limit: MAX_NAMES_PER_KIND, ..ListOptions::default() };
    let list = within(POLL_TIMEOUT, cluster.api.list(&target, &options)).await;
    let objects = list.iter().flat_map(|list| &list.items);
    json!({
        "resource": info.resource.group_resource(),
        "kind": info.kind,
        "names": objects.map(|object| [object.namespace(), object.name()]).collect::<Vec<_>>(),
        "complete": list.as_ref().is_ok_and(|list| list.continue_token.is_empty()),
    })
}
