//! The failing components of the servers, in the ConfigMap `kube-system/skiff-server-conditions`.
//! A server needs it because it may have no kubelet, or one that cannot start.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use serde_json::json;
use skiff_client::{Api, Patch, Target, WriteOptions};
use skiff_kit::backoff::Backoff;
use skiff_proto::Status;
use skiff_proto::model::{ConfigMap, Endpoints};
use skiff_proto::node::conditions::Problems;
use skiff_proto::resource::{CONFIG_MAPS, ENDPOINTS};
use tokio::sync::watch;

const NAMESPACE: &str = "kube-system";
const NAME: &str = "skiff-server-conditions";
const FIRST_RETRY: Duration = Duration::from_millis(500);
const LAST_RETRY: Duration = Duration::from_secs(10);

/// The value under a server's name. A healthy server has none.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The server's API address.
    address: SocketAddr,
    /// The message of each condition, by its type.
    pub conditions: BTreeMap<String, String>,
}

/// Keeps this server's entry up to date, for as long as `problems` has a sender.
pub fn publish(
    api: Arc<dyn Api>,
    server: String,
    address: SocketAddr,
    mut problems: watch::Receiver<Problems>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut backoff = Backoff::new(FIRST_RETRY, LAST_RETRY);
        loop {
            let current = problems.borrow_and_update().clone();
            if let Err(status) = write(&*api, &server, address, current).await {
                tracing::debug!("cannot record this server's conditions, retrying: {status}");
                tokio::time::sleep(backoff.next()).await;
                continue;
            }
            backoff.reset();
            if problems.changed().await.is_err() {
                return;
            }
        }
    })
}

async fn write(
    api: &dyn Api,
    server: &str,
    address: SocketAddr,
    problems: Problems,
) -> Result<(), Status> {
    let conditions = problems.into_iter().map(|(kind, message)| (kind.to_owned(), message));
    let own = Entry { address, conditions: conditions.collect() };
    let stored = entries(api).await?;
    let data = changes(stored.as_ref().unwrap_or(&BTreeMap::new()), server, &own);
    let options = WriteOptions::default();
    match stored {
        _ if data.is_empty() => Ok(()),
        Some(_) => {
            let patch = Patch::Merge(json!({"data": data}).to_string().into());
            api.patch(&target(), patch, &options).await.map(drop)
        }
        None => {
            let metadata = json!({"name": NAME, "namespace": NAMESPACE});
            let new = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data});
            let all = Target::all(&CONFIG_MAPS, NAMESPACE);
            api.create(&all, new.to_string().into(), &options).await.map(drop)
        }
    }
}

/// The values to write. `None` removes an entry, also one that this server wrote under another name.
fn changes(
    stored: &BTreeMap<String, Entry>,
    server: &str,
    own: &Entry,
) -> BTreeMap<String, Option<String>> {
    let old = stored.iter().filter(|(name, entry)| *name == server || entry.address == own.address);
    let mut changes: BTreeMap<_, _> = old.map(|(name, _)| (name.clone(), None)).collect();
    if stored.get(server) == Some(own) {
        changes.remove(server);
    } else if !own.conditions.is_empty() {
        changes.insert(server.to_owned(), Some(json!(own).to_string()));
    }
    changes
}

fn target() -> Target {
    Target::one(&CONFIG_MAPS, NAMESPACE, NAME)
}

/// `None` if the ConfigMap does not exist.
async fn entries(api: &dyn Api) -> Result<Option<BTreeMap<String, Entry>>, Status> {
    let stored: ConfigMap = match api.get(&target()).await {
        Err(status) if status.is_not_found() => return Ok(None),
        object => object?.parse().map_err(Status::internal)?,
    };
    let parse = |(name, json): (String, String)| Some((name, serde_json::from_str(&json).ok()?));
    Ok(Some(stored.data.into_iter().filter_map(parse).collect()))
}

/// The entries by server name, without those of servers that no longer run.
pub async fn read(api: &dyn Api) -> Result<BTreeMap<String, Entry>, Status> {
    let mut entries = entries(api).await?.unwrap_or_default();
    if entries.is_empty() {
        return Ok(entries);
    }
    let endpoints = api.get(&Target::one(&ENDPOINTS, "default", "kubernetes")).await.ok();
    let endpoints: Endpoints = endpoints.and_then(|object| object.parse().ok()).unwrap_or_default();
    let addresses = endpoints.subsets.iter().flat_map(|subset| &subset.addresses);
    let running: Vec<_> = addresses.map(|address| address.ip.parse()).collect();
    entries.retain(|_, entry| running.is_empty() || running.contains(&Ok(entry.address.ip())));
    Ok(entries)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(host: u8, failing: &[&str]) -> Entry {
        let conditions = failing.iter().map(|kind| ((*kind).to_owned(), "why".to_owned()));
        Entry { address: ([10, 0, 0, host], 6443).into(), conditions: conditions.collect() }
    }

    #[test]
    fn a_server_changes_only_its_own_entries_and_only_if_they_differ() {
        let stored = BTreeMap::from([
            ("a".to_owned(), entry(1, &["X"])),
            ("b".to_owned(), entry(2, &["X"])),
        ]);
        let check = |server, own, expected: &[(&str, bool)]| {
            let changes = changes(&stored, server, &own);
            let written = changes.iter().map(|(name, value)| (name.as_str(), value.is_some()));
            assert_eq!(written.collect::<Vec<_>>(), expected);
        };
        check("c", entry(3, &[]), &[]);
        check("a", entry(1, &["X"]), &[]);
        check("a", entry(1, &["X", "Y"]), &[("a", true)]);
        check("a", entry(1, &[]), &[("a", false)]);
        check("renamed", entry(1, &["X"]), &[("a", false), ("renamed", true)]);
    }
}
