//! Assigns shares, one node at a time.

use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::{Value, json};
use skiff_client::Queue;
use skiff_client::cache::Change;
use skiff_client::event::{Recorder, reference};
use skiff_kit::cidr::Cidr;
use skiff_proto::model::Node;
use skiff_proto::{ObjectKey, resource};

use super::pool::Pool;
use crate::caches::{Caches, needs_pod_cidr, term};
use crate::config::Divided;
use crate::context::Context;
use crate::worker::{Activation, Reconcile, Workers};
use crate::write::{Result, Writer};

pub struct NodeIpamController {
    writer: Writer,
    caches: Arc<Caches>,
    queue: Arc<Queue<ObjectKey>>,
    recorder: Recorder,
    pool: Mutex<Pool>,
}

impl NodeIpamController {
    pub fn new(context: &Context) -> Arc<Workers<Self>> {
        let cluster = context.config.divided();
        let controller = Arc::new(Self {
            writer: context.writer.clone(),
            caches: context.caches.clone(),
            queue: Queue::new(),
            recorder: context.recorder("cidrAllocator"),
            pool: Mutex::new(Pool::new(&cluster)),
        });
        // Without a cluster CIDR, nodes bring their own networks.
        if !cluster.is_empty() {
            context.caches.nodes.notify(&controller, Self::node_changed);
        }
        Workers::new("nodeipam", &controller, &controller.queue)
    }

    fn node_changed(&self, change: &Change<'_, Node>) {
        let name = &change.key.name;
        let is_freed = match change.new.map(|node| &node.value.spec) {
            None => !self.pool.lock().release(name).is_empty(),
            Some(spec) => {
                let texts = [&spec.pod_cidr].into_iter().chain(&spec.pod_cidrs);
                let mut cidrs: Vec<Cidr> = texts.filter_map(|text| text.parse().ok()).collect();
                cidrs.dedup();
                !cidrs.is_empty() && self.pool.lock().set(name, cidrs)
            }
        };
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

    async fn reconcile(&self, key: &ObjectKey) -> Result<Activation> {
        let Some(node) = self.caches.nodes.get(key).filter(needs_pod_cidr) else {
            return Ok(Activation::default());
        };
        let name = node.object.name();
        let pods = self.pod_addresses(name);
        let reserved = self.pool.lock().reserve(name, &pods);
        // Its event may have come before the reservation, which must not outlast it.
        let current = self.caches.nodes.get(key);
        if !current.as_ref().is_some_and(needs_pod_cidr) {
            self.node_changed(&Change { key, old: None, new: current.as_ref() });
            return Ok(Activation::default());
        }
        match reserved {
            Ok(cidrs) => {
                let texts: Vec<String> = cidrs.iter().map(Cidr::to_string).collect();
                let edit = |value: &mut Value| {
                    value["spec"]["podCIDR"] = json!(texts.first());
                    value["spec"]["podCIDRs"] = json!(texts);
                };
                self.writer.update(&resource::NODES, &node.object, edit).await?;
                tracing::info!(node = name, cidr = texts.join(","), "pod CIDR assigned");
            }
            Err(Divided { range, bits }) => {
                tracing::error!(node = name, cluster = %range, bits, "no pod CIDR is available for the node; remove nodes, or start with a larger cluster CIDR");
                let message = format!("Node {name} status is now: CIDRNotAvailable");
                self.recorder.normal(&reference(&node.object), "CIDRNotAvailable", message);
            }
        }
        Ok(Activation::of(1))
    }
}
