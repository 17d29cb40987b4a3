//! Watches for pods to remove. A key is the name of a node; the empty one stands for all ended pods.
//! A key with a namespace is a pod that was deleted before it had a node.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use serde_json::Value;
use skiff_client::{DeleteOptions, Queue, Target};
use skiff_proto::{ObjectKey, resource};
use tokio::time::Instant;

use super::plan::{self, Action};
use crate::caches::pod::Pod;
use crate::caches::{Caches, term};
use crate::conditions::disruption_target;
use crate::context::Context;
use crate::worker::{Activation, Reconcile, Workers};
use crate::write::{Result, Writer};

pub struct PodGcController {
    writer: Writer,
    caches: Arc<Caches>,
    queue: Arc<Queue<ObjectKey>>,
    quarantine: Duration,
    threshold: usize,
    missing_since: Mutex<HashMap<String, Instant>>,
}

impl PodGcController {
    pub fn new(context: &Context) -> Arc<Workers<Self>> {
        let controller = Arc::new(Self {
            writer: context.writer.clone(),
            caches: context.caches.clone(),
            queue: Queue::by_namespace(),
            quarantine: context.config.pod_gc_quarantine,
            threshold: context.config.terminated_pod_gc_threshold,
            missing_since: Mutex::default(),
        });
        context.caches.nodes.notify(&controller, |this, change| {
            if change.old.is_none() || change.new.is_none_or(|node| node.value.is_out_of_service())
            {
                this.queue.add(change.key.clone());
            }
        });
        context.caches.pods.notify(&controller, |this, change| {
            if change.new.is_some_and(|pod| pod.value.phase.is_terminal()) {
                this.queue.add(ObjectKey::default());
            }
            if change.new.is_some_and(plan::is_abandoned) {
                this.queue.add(change.key.clone());
            }
            let bound = |pod: &&Pod| !pod.value.node_name.is_empty();
            let Some(pod) = change.new.filter(bound) else { return };
            let was_there =
                change.old.is_some_and(|old| old.value.node_name == pod.value.node_name);
            if was_there && !pod.object.is_terminating() {
                return;
            }
            let node = ObjectKey::new("", &*pod.value.node_name);
            if this.caches.nodes.get(&node).is_none_or(|node| node.value.is_out_of_service()) {
                this.queue.add(node);
            }
        });
        Workers::new("podgc", &controller, &controller.queue)
    }

    fn missing_for(&self, node: &str) -> Duration {
        let mut missing = self.missing_since.lock();
        missing.entry(node.to_owned()).or_insert_with(Instant::now).elapsed()
    }

    fn forget(&self, key: &ObjectKey) {
        self.missing_since.lock().remove(&key.name);
    }

    async fn fail_abandoned(&self, key: &ObjectKey) -> Result<Activation> {
        let Some(pod) = self.caches.pods.get(key).filter(plan::is_abandoned) else {
            return Ok(Activation::default());
        };
        let edit = |value: &mut Value| {
            value["status"]["phase"] = "Failed".into();
            value["status"]["observedGeneration"] = pod.object.index.metadata.generation.into();
        };
        self.writer.update_status(&resource::PODS, &pod.object, edit).await?;
        Ok(Activation::of(1))
    }

    async fn remove_all(&self, pods: &[Pod]) -> Result<Activation> {
        for pod in pods {
            self.remove(pod, None).await?;
        }
        Ok(Activation::of(pods.len()))
    }

    /// `disruption` is the message of a `DisruptionTarget` condition.
    async fn remove(&self, pod: &Pod, disruption: Option<&str>) -> Result<()> {
        let target = Target::of(&resource::PODS, &pod.object);
        let uid = pod.object.uid();
        let Some(live) = self.writer.find(&target).await?.filter(|live| live.uid() == uid) else {
            return Ok(());
        };
        if !pod.value.phase.is_terminal() {
            let edit = |value: &mut Value| {
                value["status"]["phase"] = "Failed".into();
                value["status"]["observedGeneration"] = live.index.metadata.generation.into();
                if let Some(message) = disruption {
                    disruption_target(value, "DeletionByPodGC", message, SystemTime::now());
                }
            };
            self.writer.update_status(&resource::PODS, &live, edit).await?;
        }
        // No kubelet is there to end it in grace.
        let options = DeleteOptions { grace_period_seconds: Some(0), ..DeleteOptions::default() };
        self.writer.delete(&target, uid, options).await?;
        Ok(())
    }
}

impl Reconcile for PodGcController {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Activation> {
        if !key.namespace.is_empty() {
            return self.fail_abandoned(key).await;
        }
        if key.name.is_empty() {
            if self.caches.pods.count(term::ENDED) <= self.threshold {
                return Ok(Activation::default());
            }
            let surplus = plan::surplus(self.caches.pods.by(term::ENDED), self.threshold);
            return self.remove_all(&surplus).await;
        }
        let mut pods = self.caches.pods.by(&term::node(&key.name));
        if let Some(node) = self.caches.nodes.get(key) {
            self.forget(key);
            pods.retain(|pod| pod.object.is_terminating() && node.value.is_out_of_service());
            return self.remove_all(&pods).await;
        }
        let keys = match plan::plan(self.missing_for(&key.name), self.quarantine, &pods) {
            None => Vec::new(),
            Some(Action::Wait(left)) => return Ok(Activation::default().recheck(left)),
            Some(Action::Remove(keys)) => keys,
        };
        if !keys.is_empty() {
            // The cache may be behind: a node that is there keeps its pods.
            let node = Target::one(&resource::NODES, "", &key.name);
            if self.writer.find(&node).await?.is_some() {
                self.forget(key);
                return Ok(Activation::default());
            }
            tracing::info!(node = key.name, pods = keys.len(), "node is gone, removing its pods");
        }
        for pod in keys.iter().filter_map(|key| self.caches.pods.get(key)) {
            self.remove(&pod, Some("PodGC: node no longer exists")).await?;
        }
        self.forget(key);
        Ok(Activation::of(keys.len()))
    }
}
