//! Carries out Endpoints plans.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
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
    /// The UIDs of users' Endpoints whose Service without a selector was deleted. They go with it.
    orphaned: Mutex<HashMap<ObjectKey, String>>,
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
            orphaned: Mutex::default(),
        });

        context.caches.services.notify(&controller, |this, change| {
            if change.new.is_some() {
                this.orphaned.lock().remove(change.key);
            } else if change.old.is_some_and(|old| old.value.spec.selector.is_empty())
                && let Some(endpoints) = this.caches.endpoints.get(change.key)
            {
                this.orphaned.lock().insert(change.key.clone(), endpoints.object.uid().to_owned());
                this.services.queue.add(change.key.clone());
            }
        });

        context.caches.endpoints.notify(&controller, |this, change| {
            if !change.new.is_some_and(|new| this.written.is_own(change.key, &new.object)) {
                this.services.queue.add(change.key.clone());
            }
        });

        Workers::timed("endpoints", &controller, &controller.services.timers)
    }

    async fn delete_orphaned(&self, key: &ObjectKey) -> Result<bool> {
        let Some(uid) = self.orphaned.lock().get(key).cloned() else { return Ok(false) };
        let cached = self.caches.endpoints.get(key).filter(|found| found.object.uid() == uid);
        // The cache may not show yet that the Service was created again.
        if let Some(endpoints) = &cached
            && self.caches.services.fetch(key).await?.is_none()
        {
            self.writer.delete_object(&resource::ENDPOINTS, &endpoints.object).await?;
        }
        self.orphaned.lock().remove(key);
        Ok(cached.is_some())
    }
}

impl Reconcile for EndpointsController {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Activation> {
        let service = self.caches.services.get(key);
        if service.is_none() && self.delete_orphaned(key).await? {
            return Ok(Activation::of(1));
        }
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
