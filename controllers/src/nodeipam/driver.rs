//! Assigns shares, one node at a time.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde_json::{Value, json};
use skiff_client::Queue;
use skiff_client::cache::Change;
use skiff_client::event::{Recorder, reference};
use skiff_kit::cidr::Cidr;
use skiff_proto::model::Node;
use skiff_proto::{ObjectKey, resource};

use super::plan::{self, Action, Divided};
use crate::caches::{Caches, needs_pod_cidr, term};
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
    taken: Mutex<Taken>,
}

/// Pod CIDRs by node name.
#[derive(Default)]
struct Taken {
    observed: HashMap<String, Vec<Cidr>>,
    /// Assigned here, and not observed yet.
    assigned: HashMap<String, Vec<Cidr>>,
}

impl NodeIpamController {
    pub fn new(context: &Context) -> Arc<Self> {
        let controller = Arc::new(Self {
            writer: context.writer.clone(),
            caches: context.caches.clone(),
            queue: Queue::new(),
            recorder: context.recorder("cidrAllocator"),
            cluster: context.config.divided(),
            taken: Mutex::default(),
        });
        if controller.cluster.is_empty() {
            return controller;
        }
        let this = controller.clone();
        controller.caches.nodes.subscribe(move |change| this.node_changed(change));
        controller
    }

    fn taken(&self) -> MutexGuard<'_, Taken> {
        self.taken.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn node_changed(&self, change: &Change<'_, Node>) {
        let (name, spec) = (&change.key.name, change.new.map(|node| &node.value.spec));
        let texts = spec.into_iter().flat_map(|spec| spec.pod_cidrs.iter().chain([&spec.pod_cidr]));
        let mut cidrs: Vec<Cidr> = texts.filter_map(|text| text.parse().ok()).collect();
        cidrs.dedup();
        let mut taken = self.taken();
        let mut is_freed = false;
        if cidrs.is_empty() {
            is_freed |= taken.observed.remove(name).is_some();
            is_freed |= change.new.is_none() && taken.assigned.remove(name).is_some();
        } else {
            taken.assigned.remove(name);
            taken.observed.insert(name.clone(), cidrs);
        }
        drop(taken);
        if change.new.is_some_and(needs_pod_cidr) {
            self.queue.add(change.key.clone());
        }
        if is_freed {
            for node in self.caches.nodes.by(term::NEEDS_POD_CIDR) {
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
        let Some(node) = self.caches.nodes.get(key).filter(needs_pod_cidr) else {
            return Ok(Activation::default());
        };
        let taken: Vec<Cidr> = {
            let mut taken = self.taken();
            // A write that was answered by a conflict did not assign anything.
            taken.assigned.remove(&key.name);
            taken.observed.values().chain(taken.assigned.values()).flatten().copied().collect()
        };
        let name = node.object.name();
        let pods = self.pod_addresses(name);
        match plan::plan(&node.value.spec.pod_cidr, &pods, &taken, &self.cluster) {
            None => return Ok(Activation::default()),
            Some(Action::Assign(shares)) => {
                let texts: Vec<String> = shares.iter().map(Cidr::to_string).collect();
                self.taken().assigned.insert(key.name.clone(), shares);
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
