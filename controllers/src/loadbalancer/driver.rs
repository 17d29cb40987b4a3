//! Gives Services the nodes' own addresses.

use std::net::SocketAddr;
use std::sync::Arc;

use skiff_client::Queue;
use skiff_client::cache::{Change, Entry};
use skiff_proto::model::{Node, Service};

use super::plan::{self, Observed};
use super::publisher::Publisher;
use crate::caches::{Caches, term};
use crate::context::Context;
use crate::worker::{Activation, Reconcile, Workers};
use crate::write::Result;

/// The only key: whose a port is can be said of all Services together alone.
const ALL: &str = "all services";

pub struct LoadBalancerController {
    caches: Arc<Caches>,
    queue: Arc<Queue<&'static str>>,
    publisher: Publisher,
    listening: Vec<(String, SocketAddr)>,
    has_pool: bool,
}

impl LoadBalancerController {
    pub fn new(context: &Context) -> Arc<Workers<Self>> {
        let controller = Arc::new(Self {
            caches: context.caches.clone(),
            queue: Queue::new(),
            publisher: Publisher::new(context),
            listening: context.config.listening.clone(),
            has_pool: !context.config.load_balancer_pool.is_empty(),
        });
        if context.config.load_balancer {
            context.caches.services.notify(&controller, Self::service_changed);
            context.caches.nodes.notify(&controller, Self::node_changed);
            context.caches.endpoint_slices.notify(&controller, |this, change| {
                if this.publisher.concerns(change, |service| plan::is_ours(service, this.has_pool))
                {
                    this.queue.add(ALL);
                }
            });
        }
        Workers::new("loadbalancer", &controller, &controller.queue)
    }

    fn service_changed(&self, change: &Change<'_, Service>) {
        let matters = |service: &Entry<Service>| {
            matches!(&*service.value.spec.type_, "LoadBalancer" | "NodePort")
                || !service.value.status.load_balancer.ingress.is_empty()
        };
        if change.old.into_iter().chain(change.new).any(matters) {
            self.queue.add(ALL);
        }
    }

    fn node_changed(&self, change: &Change<'_, Node>) {
        let is_used = self.caches.services.count(term::LOAD_BALANCER) > 0;
        if is_used && plan::matters(change.old, change.new) {
            self.queue.add(ALL);
        }
    }

    fn observe(&self) -> Observed {
        let (services, has_pool) = (self.caches.services.list(), self.has_pool);
        let is_ours = |service: &Entry<Service>| plan::is_ours(service, has_pool);
        let endpoints = self.publisher.endpoints(&services, is_ours, true);
        Observed { nodes: self.caches.nodes.list(), endpoints, services, has_pool }
    }
}

impl Reconcile for LoadBalancerController {
    type Key = &'static str;
    const MAX_WORKERS: usize = 1;

    async fn reconcile(&self, _: &&'static str) -> Result<Activation> {
        let actions = plan::plan(&self.observe(), &self.listening);
        self.publisher.execute(&actions).await?;
        Ok(Activation::of(actions.len()))
    }
}
