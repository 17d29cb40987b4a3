//! Carries out Endpoints plans.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use skiff_proto::{ObjectKey, resource};

use super::plan::{self, Action};
use crate::backends::{self, ServiceQueue, members};
use crate::caches::Caches;
use crate::caches::store::Written;
use crate::context::Context;
use crate::pace::Pace;
use crate::worker::{Activation, Reconcile, Workers};
use crate::write::{Failure, Result, Writer};

/// Five times those of EndpointSlices: proxies read slices, and these are for what is older.
const EACH: Duration = Duration::from_millis(50);
const LONGEST: Duration = Duration::from_secs(5);
const EACH_TOGETHER: Duration = Duration::from_millis(1);
const LONGEST_TOGETHER: Duration = Duration::from_secs(30);

pub struct EndpointsController {
    writer: Writer,
    caches: Arc<Caches>,
    cluster_dns: Vec<SocketAddr>,
    services: Arc<ServiceQueue>,
    written: Written,
}

impl EndpointsController {
    pub fn new(context: &Context) -> Arc<Workers<Self>> {
        let together = Pace::in_line(EACH_TOGETHER, LONGEST_TOGETHER);
        let controller = Arc::new(Self {
            writer: context.writer.clone(),
            caches: context.caches.clone(),
            cluster_dns: context.config.cluster_dns.clone(),
            services: ServiceQueue::new(context, Pace::new(EACH, LONGEST), together),
            written: Written::default(),
        });

        context.caches.endpoints.notify(&controller, |this, change| {
            if !change.new.is_some_and(|new| this.written.is_own(change.key, &new.object)) {
                this.services.queue.add(change.key.clone());
            }
        });

        Workers::timed("endpoints", &controller, &controller.services.timers)
    }
}

impl Reconcile for EndpointsController {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Activation> {
        let service = self.caches.services.get(key);
        if service.as_ref().is_some_and(|s| !members::selects_pods(&self.cluster_dns, s)) {
            return Ok(Activation::default());
        }
        if self.written.is_behind(key, &self.caches.endpoints) {
            return Err(Failure::Waiting(format!("the endpoints {key} to appear in the cache")));
        }
        if self.services.postpone(key) {
            return Ok(Activation::default());
        }
        let observed = backends::endpoints(&self.writer, &self.caches, key).await?;
        let pods = service
            .as_ref()
            .map(|s| {
                members::pods_of(&self.caches, &self.cluster_dns, self.services.ingress_ports, s)
            })
            .unwrap_or_default();
        let Some(action) = plan::plan(service.as_ref(), &pods, observed.as_ref()) else {
            return Ok(Activation::default());
        };
        self.services.wrote(key, pods.len(), pods.iter().any(|pod| pod.value.ready));
        let endpoints = &resource::ENDPOINTS;
        match (action, service, observed) {
            (Action::Create(content), Some(service), _) => {
                let object = content.new_object(&service);
                let made = self.writer.create(endpoints, &key.namespace, &object).await?;
                self.written.remember(key, &made);
            }
            (Action::Update(content), _, Some(observed)) => {
                let edit = |value: &mut serde_json::Value| content.write(value);
                let made = self.writer.update(endpoints, &observed.object, edit).await?;
                self.written.remember(key, &made);
            }
            (Action::Delete, _, Some(observed)) => {
                self.writer.delete_object(endpoints, &observed.object).await?;
            }
            _ => {}
        }
        Ok(Activation::of(1))
    }
}
