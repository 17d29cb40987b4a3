//! Writes the pods of one kind of owner. Upstream's reasons and texts.

use std::borrow::Borrow;
use std::sync::Arc;

use futures_util::future::join_all;
use serde_json::Value;
use skiff_client::cache::Change;
use skiff_client::event::{Recorder, reference};
use skiff_client::{DeleteOptions, Target};
use skiff_proto::{Object, ObjectKey, Resource, Status, resource};

use crate::adoption;
use crate::caches::pod::{Pod, PodView, controller_key};
use crate::caches::store::removed;
use crate::caches::{Caches, Expectations};
use crate::context::Context;
use crate::write::{Result, Writer};

/// The first batch of creations; each that succeeds doubles the next. Requests that all
/// fail the same way (quota) are thus few.
const FIRST_BATCH: usize = 1;

/// What an Event tells: that a pod was created or deleted for an owner, or why it was not.
pub struct Told<'a> {
    /// `create` or `delete`.
    pub verb: &'static str,
    pub pod: &'a str,
    pub owner: &'a str,
    pub failure: Option<&'a Status>,
}

pub struct PodControl {
    writer: Writer,
    caches: Arc<Caches>,
    owners: Resource,
    owner_kind: &'static str,
    pub recorder: Recorder,
    telling: fn(&Told<'_>) -> String,
    pub expectations: Expectations,
}

fn told(told: &Told<'_>) -> String {
    let create = told.verb == "create";
    match told.failure {
        None => format!("{} pod: {}", if create { "Created" } else { "Deleted" }, told.pod),
        Some(why) => format!("Error {}: {why}", if create { "creating" } else { "deleting" }),
    }
}

impl PodControl {
    /// For the pods of `owners`, whose kind is `owner_kind`. `component` is whom the Events are
    /// from.
    pub fn new(
        context: &Context,
        owners: &Resource,
        owner_kind: &'static str,
        component: &str,
    ) -> Self {
        Self {
            writer: context.writer.clone(),
            caches: context.caches.clone(),
            owners: owners.clone(),
            owner_kind,
            recorder: context.recorder(component),
            telling: told,
            expectations: Expectations::default(),
        }
    }

    /// With words of its own for the Events.
    pub fn telling(self, telling: fn(&Told<'_>) -> String) -> Self {
        Self { telling, ..self }
    }

    /// True if `candidates` show all the pods that were created and deleted for an owner.
    pub async fn settled(&self, owner: &Object, candidates: &[Pod]) -> Result<bool> {
        self.expectations.settled(owner, candidates, &self.caches.pods).await
    }

    /// Notes what a pod's event fulfils. Returns the owners to wake: the one before and the one
    /// after the change.
    pub fn observe(&self, change: &Change<'_, PodView>) -> Vec<ObjectKey> {
        let owner = |pod: &Pod| controller_key(&pod.object, self.owner_kind);
        let (before, after) = (change.old.and_then(owner), change.new.and_then(owner));
        if let (Some(owner), Some(pod)) = (&before, removed(change)) {
            self.expectations.removed(owner, pod.object.uid());
        }
        let mut owners: Vec<ObjectKey> = before.into_iter().chain(after).collect();
        owners.dedup();
        owners
    }

    pub async fn adopt(&self, owner: &Object, pod: &ObjectKey) -> Result<()> {
        let Some(pod) = self.caches.pods.get(pod) else { return Ok(()) };
        let pod = (&resource::PODS, &*pod.object);
        adoption::adopt(&self.writer, (&self.owners, owner), pod).await
    }

    pub async fn release(&self, owner: &Object, pod: &ObjectKey) -> Result<()> {
        let Some(pod) = self.caches.pods.get(pod) else { return Ok(()) };
        adoption::release(&self.writer, owner, &resource::PODS, &pod.object).await
    }

    /// Creates pods slowly at first. After the first failure the rest is left for the next time.
    pub async fn create<P: Borrow<Value>>(
        &self,
        owner: &Object,
        mut pods: impl ExactSizeIterator<Item = P>,
    ) -> Result<()> {
        let mut size = FIRST_BATCH;
        while pods.len() > 0 {
            let batch: Vec<P> = pods.by_ref().take(size).collect();
            let creations = batch.iter().map(|pod| self.create_one(owner, pod.borrow()));
            join_all(creations).await.into_iter().collect::<Result<()>>()?;
            size *= 2;
        }
        Ok(())
    }

    async fn create_one(&self, owner: &Object, pod: &Value) -> Result<()> {
        match self.writer.create(&resource::PODS, owner.namespace(), pod).await {
            Ok(pod) => {
                self.expectations.wrote(owner, &pod);
                self.tell(owner, "create", pod.name(), None);
                Ok(())
            }
            Err(failure) => {
                // A name that is taken is only the cache being late, most times.
                let told = failure.status().filter(|status| !status.is_already_exists());
                if let (false, Some(status)) = (failure.is_namespace_terminating(), told) {
                    let name = pod["metadata"]["name"].as_str().unwrap_or_default();
                    self.tell(owner, "create", name, Some(status));
                }
                Err(failure)
            }
        }
    }

    fn tell(&self, owner: &Object, verb: &'static str, pod: &str, failure: Option<&Status>) {
        let message = (self.telling)(&Told { verb, pod, owner: owner.name(), failure });
        let about = reference(owner);
        match (verb, failure) {
            ("create", None) => self.recorder.normal(&about, "SuccessfulCreate", message),
            ("create", Some(_)) => self.recorder.warning(&about, "FailedCreate", message),
            (_, None) => self.recorder.normal(&about, "SuccessfulDelete", message),
            (_, Some(_)) => self.recorder.warning(&about, "FailedDelete", message),
        }
    }

    /// Removes pods all at once. Returns the first failure, when all were tried.
    pub async fn delete(&self, owner: &Object, pods: &[ObjectKey]) -> Result<()> {
        let pods: Vec<Pod> = pods.iter().filter_map(|key| self.caches.pods.get(key)).collect();
        let deletions = pods.iter().map(|pod| self.delete_one(owner, pod));
        join_all(deletions).await.into_iter().collect()
    }

    async fn delete_one(&self, owner: &Object, pod: &Pod) -> Result<()> {
        let (name, uid) = (pod.object.name(), pod.object.uid());
        let target = Target::of(&resource::PODS, &pod.object);
        let deleted = self.writer.delete(&target, uid, DeleteOptions::default()).await;
        if deleted.is_ok() {
            self.expectations.deleted(owner, &pod.object);
        }
        match deleted {
            Ok(Some(_)) => self.tell(owner, "delete", name, None),
            Ok(None) => {}
            Err(failure) => {
                if let Some(status) = failure.status() {
                    self.tell(owner, "delete", name, Some(status));
                }
                return Err(failure);
            }
        }
        Ok(())
    }
}
