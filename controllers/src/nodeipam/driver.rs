//! Assigns shares, one node at a time.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};

use serde_json::{Value, json};
use skiff_client::Queue;
use skiff_client::cache::Entry;
use skiff_client::event::{Recorder, reference};
use skiff_kit::cidr::Cidr;
use skiff_proto::model::{Node, SIMULATED};
use skiff_proto::{ObjectKey, resource};

use super::plan::{self, Action, Divided};
use crate::caches::{Caches, term};
use crate::context::Context;
use crate::worker::{Activation, Reconcile};
use crate::write::{Result, Writer};

pub struct NodeIpamController {
    writer: Writer,
    caches: Arc<Caches>,
    queue: Arc<Queue<ObjectKey>>,
    recorder: Recorder,
    /// Empty when nodes bring their own networks.
    cluster: Vec<Divided>,
    /// Assigned here, and perhaps not in the cache yet.
    assigned: Mutex<HashMap<String, Vec<Cidr>>>,
}

impl NodeIpamController {
    pub fn new(context: &Context) -> Arc<Self> {
        let controller = Arc::new(Self {
            writer: context.writer.clone(),
            caches: context.caches.clone(),
            queue: Queue::new(),
            recorder: context.recorder("cidrAllocator"),
            cluster: context.config.divided(),
            assigned: Mutex::default(),
        });
        if controller.cluster.is_empty() {
            return controller;
        }
        let this = controller.clone();
        controller.caches.nodes.subscribe(move |change| match change.new {
            Some(node) if needs_cidr(node) => {
                this.queue.add(change.key.clone());
            }
            Some(_) => {}
            None => {
                this.assigned().remove(&change.key.name);
                this.wake_waiting();
            }
        });
        controller
    }

    fn assigned(&self) -> std::sync::MutexGuard<'_, HashMap<String, Vec<Cidr>>> {
        self.assigned.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A share is free again.
    fn wake_waiting(&self) {
        for node in self.caches.nodes.list() {
            if needs_cidr(&node) {
                self.queue.add(node.object.key());
            }
        }
    }

    /// Of the pods that are bound to this name and have not ended.
    fn pod_addresses(&self, node: &str) -> Vec<IpAddr> {
        let pods = self.caches.pods.by(&term::node(node));
        let running = pods.iter().filter(|pod| !pod.value.phase.is_terminal());
        running.flat_map(|pod| &pod.value.ips).filter_map(|ip| ip.parse().ok()).collect()
    }

    fn taken(&self) -> Vec<Cidr> {
        let nodes = self.caches.nodes.list();
        let texts = nodes.iter().flat_map(|n| {
            n.value.spec.pod_cidrs.iter().chain(std::iter::once(&n.value.spec.pod_cidr))
        });
        let mut taken: Vec<Cidr> = texts.filter_map(|text| text.parse().ok()).collect();
        taken.extend(self.assigned().values().flatten());
        taken
    }
}

/// Simulated nodes have no pod network, and must not use up the ranges that real nodes need.
fn needs_cidr(node: &Entry<Node>) -> bool {
    node.value.spec.pod_cidr.is_empty() && !node.object.labels().contains_key(SIMULATED)
}

impl Reconcile for NodeIpamController {
    type Key = ObjectKey;
    /// Two would assign the same share twice.
    const MAX_WORKERS: usize = 1;

    fn name(&self) -> &'static str {
        "nodeipam"
    }

    fn queue(&self) -> &Arc<Queue<ObjectKey>> {
        &self.queue
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Activation> {
        let Some(node) = self.caches.nodes.get(key).filter(|_| !self.cluster.is_empty()) else {
            return Ok(Activation::default());
        };
        // A write that was answered by a conflict did not assign anything.
        self.assigned().remove(&key.name);
        let taken = self.taken();
        let name = node.object.name();
        let pods = self.pod_addresses(name);
        match plan::plan(&node.value.spec.pod_cidr, &pods, &taken, &self.cluster) {
            None => return Ok(Activation::default()),
            Some(Action::Assign(shares)) => {
                let texts: Vec<String> = shares.iter().map(Cidr::to_string).collect();
                self.assigned().insert(key.name.clone(), shares);
                let edit = |value: &mut Value| {
                    value["spec"]["podCIDR"] = json!(texts.first());
                    value["spec"]["podCIDRs"] = json!(texts);
                };
                self.writer.update(&resource::NODES, &node.object, edit).await?;
                tracing::info!(node = name, cidr = texts.join(","), "pod CIDR assigned");
            }
            Some(Action::Exhausted(Divided { range, bits })) => {
                tracing::error!(node = name, cluster = %range, bits, "no pod CIDR is available for the node; remove nodes, or start with a larger cluster CIDR");
                let message = format!("Node {name} status is now: CIDRNotAvailable");
                self.recorder.normal(&reference(&node.object), "CIDRNotAvailable", message);
            }
        }
        Ok(Activation::of(1))
    }
}
