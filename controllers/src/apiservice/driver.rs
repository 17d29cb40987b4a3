//! Looks at who serves a group when something about it changes, and again while it does not answer.

use std::sync::{Arc, LazyLock};
use std::time::SystemTime;

use skiff_client::{Queue, Target};
use skiff_kit::metrics::{self, CounterVec, Registration};
use skiff_proto::model::{ApiService, EndpointSlice};
use skiff_proto::resource::API_SERVICES;
use skiff_proto::{ObjectKey, Resource, Timestamp};

use super::plan::{Fault, check, retry_delay};
use crate::caches::{Caches, read, service_of, term};
use crate::conditions;
use crate::context::Context;
use crate::worker::{Activation, Reconcile, Workers};
use crate::write::{Result, Writer};

static OUTAGES: CounterVec<2> = CounterVec::new(
    "aggregator_unavailable_apiservice_total",
    "Times that an available APIService became unavailable.",
    ["name", "reason"],
);
static REGISTRATION: LazyLock<Registration> =
    LazyLock::new(|| metrics::register(|page| OUTAGES.write(page)));

pub struct ApiServiceController {
    writer: Writer,
    caches: Arc<Caches>,
    queue: Arc<Queue<ObjectKey>>,
}

impl ApiServiceController {
    pub fn new(context: &Context) -> Arc<Workers<Self>> {
        LazyLock::force(&REGISTRATION);
        let queue = Queue::new();
        context.caches.api_services.wake(&queue, |service| &service.spec);
        let controller = Arc::new(Self {
            writer: context.writer.clone(),
            caches: context.caches.clone(),
            queue,
        });
        context.caches.services.notify(&controller, |this, change| this.wake(change.key));
        context.caches.endpoint_slices.notify(&controller, |this, change| {
            let slice = change.new.or(change.old).and_then(|slice| service_of(&slice.object));
            slice.iter().for_each(|service| this.wake(service));
        });
        Workers::new("apiservice", &controller, &controller.queue)
    }

    /// Something has changed at a Service.
    fn wake(&self, service: &ObjectKey) {
        let of = term::service(&service.namespace, &service.name);
        for one in self.caches.api_services.by(&of) {
            self.queue.add(one.object.key());
        }
    }

    async fn look(&self, of: &ApiService) -> std::result::Result<(), Fault> {
        let spec = &of.spec;
        let Some(reference) = &spec.service else { return Ok(()) };
        let key = ObjectKey::new(&*reference.namespace, &*reference.name);
        let service = self.caches.services.get(&key);
        let slices = self.caches.endpoint_slices.by(&term::service(&key.namespace, &key.name));
        let slices = slices.iter().filter_map(read::<EndpointSlice, _>);
        let slices: Vec<EndpointSlice> =
            slices.map(|slice| EndpointSlice::clone(&slice.value)).collect();
        check(reference, service.as_ref().map(|service| &*service.value), &slices)?;
        let (group, version) = (spec.group.clone().into(), spec.version.clone().into());
        let resources = Resource { group, version, plural: "".into() };
        match self.writer.api.get(&Target::all(&resources, "")).await {
            Ok(_) => Ok(()),
            Err(why) => {
                let message = format!(
                    "failing or missing response from https://{}.{}.svc:{}/apis/{}/{}: {why}",
                    reference.name,
                    reference.namespace,
                    reference.port(),
                    spec.group,
                    spec.version
                );
                Err(Fault { reason: "FailedDiscoveryCheck", message })
            }
        }
    }
}

impl Reconcile for ApiServiceController {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Activation> {
        let Some(service) = self.caches.api_services.get(key) else {
            OUTAGES.remove(&key.name);
            return Ok(Activation::default());
        };
        let looked = self.look(&service.value).await;
        let now = Timestamp::seconds(SystemTime::now());
        let told = |status, reason, message: &str| {
            conditions::condition("Available", status, reason, message, now)
        };
        let condition = match &looked {
            Ok(()) if service.value.spec.service.is_none() => {
                told("True", "Local", "Local APIServices are always available")
            }
            Ok(()) => told("True", "Passed", "all checks passed"),
            Err(Fault { reason, message }) => told("False", reason, message),
        };
        let mut status = service.value.status.clone();
        conditions::set(&mut status.conditions, condition);
        let available = conditions::find(&status.conditions, "Available");
        let since = available.and_then(|condition| condition.last_transition_time).unwrap_or(now);
        if status != service.value.status {
            self.writer.set_status(&API_SERVICES, &service.object, &status).await?;
            let mut before = service.value.status.conditions.iter();
            if let Err(fault) = &looked
                && before.any(|known| known.type_ == "Available" && known.status == "True")
            {
                OUTAGES.add([&key.name, fault.reason], 1);
            }
        }
        Ok(Activation::default().recheck(looked.is_err().then(|| retry_delay(since, now))))
    }
}
