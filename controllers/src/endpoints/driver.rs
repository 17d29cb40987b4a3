//! Carries out Endpoints plans.

use std::sync::Arc;
use std::time::Duration;

use skiff_client::cache::Entry;
use skiff_client::{DeleteOptions, Queue, Target};
use skiff_proto::model::Endpoints;
use skiff_proto::{ObjectKey, resource};

use super::plan::{self, Action};
use crate::caches::store::Written;
use crate::caches::{Caches, read};
use crate::context::Context;
use crate::endpointslice::{members, wake};
use crate::pace::Pace;
use crate::timers::Timers;
use crate::worker::{Activation, Reconcile};
use crate::write::{Failure, Result, Writer};

/// Five times those of EndpointSlices: proxies read slices, and these are for what is older.
const EACH: Duration = Duration::from_millis(50);
const LONGEST: Duration = Duration::from_secs(5);
const EACH_TOGETHER: Duration = Duration::from_millis(1);
const LONGEST_TOGETHER: Duration = Duration::from_secs(30);

pub struct EndpointsController {
    writer: Writer,
    caches: Arc<Caches>,
    queue: Arc<Queue<ObjectKey>>,
    timers: Arc<Timers<ObjectKey>>,
    pace: Pace,
    together: Pace,
    written: Written,
}

impl EndpointsController {
    pub fn new(context: &Context) -> Arc<Self> {
        let queue = Queue::new();
        let controller = Arc::new(Self {
            writer: context.writer.clone(),
            caches: context.caches.clone(),
            timers: Timers::new(&queue),
            queue,
            pace: Pace::new(EACH, LONGEST),
            together: Pace::in_line(EACH_TOGETHER, LONGEST_TOGETHER),
            written: Written::default(),
        });
        let this = controller.clone();
        controller.caches.services.subscribe(move |change| this.queue.add(change.key.clone()));
        let this = controller.clone();
        controller.caches.endpoints.subscribe(move |change| {
            if !change.new.is_some_and(|new| this.written.is_own(change.key, &new.object)) {
                this.queue.add(change.key.clone());
            }
        });
        let this = controller.clone();
        controller.caches.pods.subscribe(move |change| {
            wake(&this.caches, change, &this.queue, &this.timers, &this.together);
        });
        controller
    }
}

/// The Endpoints of that name as they are now; the cache has their metadata alone.
pub async fn current(
    writer: &Writer,
    caches: &Caches,
    key: &ObjectKey,
) -> Result<Option<Entry<Endpoints>>> {
    let Some(Entry { value, .. }) = caches.endpoints.get(key) else { return Ok(None) };
    let found = writer.find(&Target::one(&resource::ENDPOINTS, &key.namespace, &key.name)).await?;
    Ok(found.and_then(|object| read(&Entry { object, value })))
}

impl Reconcile for EndpointsController {
    type Key = ObjectKey;

    fn name(&self) -> &'static str {
        "endpoints"
    }

    fn queue(&self) -> &Arc<Queue<ObjectKey>> {
        &self.queue
    }

    fn delayed(&self) -> Option<&Arc<Timers<ObjectKey>>> {
        Some(&self.timers)
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Activation> {
        let service = self.caches.services.get(key);
        if service.as_ref().is_some_and(|s| !members::selects_pods(&s.value)) {
            return Ok(Activation::default());
        }
        if self.written.is_behind(key, &self.caches.endpoints) {
            return Err(Failure::Waiting(format!("the endpoints {key} to appear in the cache")));
        }
        if let Some(left) = self.pace.left(key) {
            self.timers.at_latest(key, left);
            return Ok(Activation::default());
        }
        let observed = current(&self.writer, &self.caches, key).await?;
        let pods = service.as_ref().map(|s| members::pods_of(&self.caches, s)).unwrap_or_default();
        let Some(action) = plan::plan(service.as_ref(), &pods, observed.as_ref()) else {
            return Ok(Activation::default());
        };
        self.pace.wrote(key, pods.len());
        if pods.iter().any(|pod| pod.value.ready) {
            self.together.wrote(key, pods.len());
        }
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
                let target = Target::of(endpoints, &observed.object);
                let uid = observed.object.uid();
                self.writer.delete(&target, uid, DeleteOptions::default()).await?;
            }
            _ => {}
        }
        Ok(Activation::of(1))
    }
}
