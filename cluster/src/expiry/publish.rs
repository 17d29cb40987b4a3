//! Records a machine's expiring certificates in the API, for `skiff status` and `skiff why`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use skiff_client::event::Recorder;
use skiff_client::{Api, Patch, Target, WriteOptions};
use skiff_kit::backoff::Backoff;
use skiff_kit::clock;
use skiff_proto::expiry::{ANNOTATION, CONFIG_MAP, Expiring, NAMESPACE, ServerEntry};
use skiff_proto::model::{ConfigMap, Node};
use skiff_proto::resource::{CONFIG_MAPS, NODES};
use skiff_proto::{ObjectReference, Status};
use tokio::sync::watch;

/// Events are deleted after an hour.
const EVENT_INTERVAL: Duration = Duration::from_secs(50 * 60);

pub struct Machine {
    pub name: String,
    /// The API's address on a server. A server uses a ConfigMap, because it may have no Node.
    pub api_address: Option<SocketAddr>,
}

/// Runs for as long as `found` has a sender.
pub async fn run(api: Arc<dyn Api>, machine: Machine, mut found: watch::Receiver<Vec<Expiring>>) {
    let mut backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(60));
    let mut recorder = None;
    loop {
        let current = found.borrow_and_update().clone();
        let written = match machine.api_address {
            Some(address) => write_entry(&*api, &machine.name, address, &current).await,
            None => write_annotation(&*api, &machine.name, &current).await,
        };
        if let Err(status) = written {
            tracing::debug!("cannot record the expiring certificates, retrying: {status}");
            tokio::time::sleep(backoff.next()).await;
            continue;
        }
        backoff.reset();
        for expiring in &current {
            let recorder =
                recorder.get_or_insert_with(|| Recorder::new(api.clone(), "skiff", &machine.name));
            let reason =
                if expiring.has_expired { "CertificateExpired" } else { "CertificateExpiring" };
            recorder.warning(&node_reference(&machine.name), reason, super::describe(expiring));
        }
        let repeat = if current.is_empty() { None } else { Some(EVENT_INTERVAL) };
        tokio::select! {
            () = clock::sleep_or_forever(repeat) => {}
            changed = found.changed() => if changed.is_err() { return },
        }
    }
}

/// The kubelet also uses the name as the UID, which is where `kubectl describe node` looks.
fn node_reference(name: &str) -> ObjectReference {
    ObjectReference {
        api_version: "v1".into(),
        kind: "Node".into(),
        name: name.to_owned(),
        uid: name.to_owned(),
        ..ObjectReference::default()
    }
}

async fn write_annotation(api: &dyn Api, name: &str, current: &[Expiring]) -> Result<(), Status> {
    let target = Target::one(&NODES, "", name);
    let node: Node = match api.get(&target).await {
        Err(status) if status.is_not_found() && current.is_empty() => return Ok(()),
        object => object?.parse().map_err(Status::internal)?,
    };
    let wanted = if current.is_empty() { None } else { Some(json!(current).to_string()) };
    if node.metadata.annotations.get(ANNOTATION) == wanted.as_ref() {
        return Ok(());
    }
    let patch = json!({"metadata": {"annotations": {ANNOTATION: wanted}}});
    let patch = Patch::Merge(patch.to_string().into());
    api.patch(&target, patch, &WriteOptions::default()).await.map(drop)
}

async fn write_entry(
    api: &dyn Api,
    name: &str,
    address: SocketAddr,
    current: &[Expiring],
) -> Result<(), Status> {
    let target = Target::one(&CONFIG_MAPS, NAMESPACE, CONFIG_MAP);
    let options = WriteOptions::default();
    let own = ServerEntry { address, certificates: current.to_vec() };
    let wanted = if current.is_empty() { None } else { Some(json!(own).to_string()) };
    let stored: ConfigMap = match api.get(&target).await {
        Err(status) if status.is_not_found() => {
            let Some(wanted) = wanted else { return Ok(()) };
            let new = json!({
                "apiVersion": "v1", "kind": "ConfigMap",
                "metadata": {"name": CONFIG_MAP, "namespace": NAMESPACE},
                "data": {name: wanted},
            });
            let all = Target::all(&CONFIG_MAPS, NAMESPACE);
            return api.create(&all, new.to_string().into(), &options).await.map(drop);
        }
        object => object?.parse().map_err(Status::internal)?,
    };
    let mut changes = BTreeMap::new();
    for (other, text) in stored.data.iter().filter(|(other, _)| *other != name) {
        // This server wrote it under an earlier name.
        if serde_json::from_str::<ServerEntry>(text).is_ok_and(|entry| entry.address == address) {
            changes.insert(other.as_str(), None);
        }
    }
    if stored.data.get(name) != wanted.as_ref() {
        changes.insert(name, wanted);
    }
    if changes.is_empty() {
        return Ok(());
    }
    let patch = Patch::Merge(json!({"data": changes}).to_string().into());
    api.patch(&target, patch, &options).await.map(drop)
}
