//! Removes all objects of a definition that is being deleted, and then lets it go.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::SystemTime;

use futures_util::StreamExt;
use serde_json::Value;
use skiff_client::{DeleteOptions, WatchEvent};
use skiff_kinds::KindRef;
use skiff_kinds::custom::definition::{CLEANUP_FINALIZER, names};
use skiff_kit::backoff::Backoff;
use skiff_kit::panics;
use skiff_proto::{Object, ObjectKey, Resource, Status, Timestamp};

use super::{FIRST_PAUSE, LAST_PAUSE};
use crate::meta;
use crate::registry::{Next, Registry, Seen};
use crate::storage::ObjectRef;

/// Deletes under way at once.
const PARALLEL_DELETES: usize = 32;

pub struct Cleanup {
    pub registry: Arc<Registry>,
    /// Of definitions.
    pub kind: KindRef,
    pub name: String,
    pub uid: String,
    /// The resource that goes, in all its versions.
    pub of: Resource,
}

impl Cleanup {
    pub async fn run(self) {
        let mut backoff = Backoff::new(FIRST_PAUSE, LAST_PAUSE);
        loop {
            let failed = match panics::caught(self.pass()).await {
                Ok(Ok(())) => return,
                Ok(Err(status)) => status,
                Err(panicked) => {
                    panicked.tell("apiserver", format_args!("removing {}", self.name));
                    Status::internal(panicked.message)
                }
            };
            tracing::warn!(
                "cannot delete the custom resources of {}, retrying: {failed}",
                self.name
            );
            let message = format!("could not delete all instances: {}", failed.message);
            // What keeps this from being written has been told.
            drop(self.tell("InstanceDeletionFailed", &message).await);
            tokio::time::sleep(backoff.next()).await;
        }
    }

    async fn pass(&self) -> Result<(), Status> {
        self.tell("InstanceDeletionInProgress", "CustomResource deletion is in progress").await?;
        let catalog = self.registry.storage.catalog();
        let served = catalog.get(&self.of.group, &self.of.plural);
        // A CRD that was never established has no objects, and has replaced no built-in definition.
        let stored = served.and_then(|served| served.storage.clone());
        if let Some(stored) = stored.filter(|kind| kind.definition().built_in.is_none()) {
            while !self.remove_all(&KindRef::Custom(stored.clone())).await? {}
        }
        self.finish().await
    }

    /// Asks all objects to go and waits until those have. Returns whether none was there.
    async fn remove_all(&self, kind: &KindRef) -> Result<bool, Status> {
        let options = DeleteOptions::default();
        self.registry.delete_all_unreadable(kind, "", &options, None).await?;
        let (objects, mut events) = self.registry.storage.follow_stored(kind).await?;
        let mut left: HashSet<ObjectKey> = objects.iter().map(|object| object.key()).collect();
        if left.is_empty() {
            return Ok(true);
        }
        // Another server may have finished, and these may be the objects of a new CRD.
        let crd = ObjectRef { kind: &self.kind, namespace: "", name: &self.name };
        if self.registry.storage.read_stored(crd).await?.object.uid() != self.uid {
            return Ok(true);
        }
        let deletes = objects.into_iter().filter(|object| !object.is_terminating());
        let deletes = deletes.map(|object| self.remove(kind, object));
        let done: Vec<Result<(), Status>> =
            futures_util::stream::iter(deletes).buffer_unordered(PARALLEL_DELETES).collect().await;
        done.into_iter().collect::<Result<(), Status>>()?;
        while !left.is_empty() {
            match events.next().await {
                Some(Ok(WatchEvent::Deleted(object))) => drop(left.remove(&object.key())),
                Some(Ok(_)) => {}
                // What is left shows in another list.
                Some(Err(_)) | None => break,
            }
        }
        Ok(false)
    }

    /// Deletes the object in the version that it is stored in, which needs no conversion webhook.
    async fn remove(&self, kind: &KindRef, object: Arc<Object>) -> Result<(), Status> {
        let others = self.registry.storage.equivalent_kinds(kind.resource());
        let is_stored =
            |other: &&KindRef| other.resource().api_version() == object.index.api_version;
        let kind = others.iter().find(is_stored).unwrap_or(kind);
        let target = ObjectRef { kind, namespace: object.namespace(), name: object.name() };
        match self.registry.delete_without_admission(target, object.uid()).await {
            Err(status) if !status.is_not_found() => Err(status),
            _ => Ok(()),
        }
    }

    /// Says in the status how far it is.
    async fn tell(&self, reason: &str, message: &str) -> Result<(), Status> {
        self.edit(|definition, now| {
            names::terminating(&mut definition["status"], reason, message, now);
        })
        .await
    }

    /// Says that all is removed, and lets the definition go.
    async fn finish(&self) -> Result<(), Status> {
        self.edit(|definition, now| {
            names::terminated(&mut definition["status"], now);
            let finalizers = meta::of_mut(definition).get_mut("finalizers");
            if let Some(finalizers) = finalizers.and_then(Value::as_array_mut) {
                finalizers.retain(|finalizer| finalizer != CLEANUP_FINALIZER);
            }
        })
        .await
    }

    async fn edit(&self, edit: impl Fn(&mut Value, Timestamp) + Sync) -> Result<(), Status> {
        let target = ObjectRef { kind: &self.kind, namespace: "", name: &self.name };
        let now = Timestamp::seconds(SystemTime::now());
        let plan = |seen: &Seen| {
            if seen.entry.object.uid() != self.uid {
                return Ok(Next::Keep);
            }
            let mut new = seen.value.clone();
            edit(&mut new, now);
            Ok(self.registry.settle(&self.kind, new, seen))
        };
        match self.registry.change(target, false, plan).await {
            // Somebody has let it go already.
            Err(status) if !status.is_not_found() => Err(status),
            _ => Ok(()),
        }
    }
}
