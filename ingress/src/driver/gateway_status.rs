//! Writes statuses one after the other, so that routes never wait for the API server.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::Value;
use skiff_client::{Api, Patch, Queue, Target, WriteOptions};
use skiff_proto::{Object, Timestamp};
use tokio::sync::watch;

use crate::sources::gateway::ObjectId;
use crate::sources::gateway::status::Status;

/// Each status with the version of the object that it is merged into.
type Pending = HashMap<ObjectId, (Status, Arc<Object>)>;

pub struct StatusWriter {
    queue: Arc<Queue<ObjectId>>,
    pending: Mutex<Pending>,
}

impl StatusWriter {
    pub fn new() -> Arc<Self> {
        Arc::new(Self { queue: Queue::new(), pending: Mutex::default() })
    }

    pub fn add(&self, id: ObjectId, status: Status, object: Arc<Object>) {
        self.pending.lock().insert(id.clone(), (status, object));
        self.queue.add(id);
    }

    pub async fn run(self: Arc<Self>, api: Arc<dyn Api>, leading: watch::Receiver<bool>) {
        loop {
            let id = self.queue.get().await;
            let wanted = self.pending.lock().remove(&id).filter(|_| *leading.borrow());
            let is_done = match &wanted {
                Some(wanted) => write(&*api, &id, &wanted.0, &wanted.1).await,
                None => true,
            };
            match wanted.filter(|_| !is_done) {
                Some(wanted) => {
                    self.pending.lock().entry(id.clone()).or_insert(wanted);
                    self.queue.retry(id.clone());
                }
                None => self.queue.forget(&id),
            }
            self.queue.done(&id);
            if self.queue.is_empty() {
                self.pending.lock().shrink_to_fit();
            }
        }
    }
}

/// False if the write must be tried again.
async fn write(
    api: &dyn Api,
    (resource, key): &ObjectId,
    status: &Status,
    object: &Object,
) -> bool {
    let now = Timestamp::seconds(SystemTime::now());
    let patch = object.parse::<Value>().ok().and_then(|object| status.patch(&object, now));
    let Some(patch) = patch else { return true };
    let target = Target::one(resource, &key.namespace, &key.name).subresource("status");
    let patch = Patch::Merge(Bytes::from(patch.to_string()));
    match api.patch(&target, patch, &WriteOptions::default()).await {
        // After a conflict, the watch delivers the newer version, which is queued in turn.
        Err(error) if !error.is_not_found() && !error.is_conflict() => {
            tracing::warn!(resource = %resource.plural, %key, "cannot update the status: {error}");
            false
        }
        _ => true,
    }
}
