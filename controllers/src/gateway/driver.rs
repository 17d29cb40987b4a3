//! Writes the Services and EndpointSlices of Gateways.

use std::collections::HashSet;
use std::sync::Arc;

use parking_lot::Mutex;
use skiff_client::Queue;
use skiff_client::cache::Entry;
use skiff_client::event::{Recorder, reference};
use skiff_proto::model::gateway::{CONTROLLER, Gateway};
use skiff_proto::model::{Node, ends_ingress_tls};
use skiff_proto::{Object, ObjectKey, resource};

use super::plan::{self, Action, Observed, PortHistory};
use crate::caches::store::Written;
use crate::caches::{Caches, read, service_of, term};
use crate::config::Config;
use crate::context::Context;
use crate::worker::{Activation, Reconcile, Workers};
use crate::write::{Chain, Failure, Result, Writer};

/// The only key, because target ports are allocated across all Gateways.
const ALL: &str = "all gateways";
/// The end of every name that `gateway::service_name` returns.
const SERVICE_SUFFIX: &str = "-skiff";

pub struct GatewayController {
    writer: Writer,
    caches: Arc<Caches>,
    recorder: Recorder,
    config: Config,
    written_services: Written,
    written_slices: Written,
    port_history: Mutex<PortHistory>,
    /// The warnings of the last reconcile, by the Gateway's UID. They are not repeated.
    reported: Mutex<HashSet<(String, String)>>,
}

fn wake_if(queue: &Queue<&'static str>, is_relevant: bool) {
    if is_relevant {
        queue.add(ALL);
    }
}

impl GatewayController {
    pub fn new(context: &Context) -> Arc<Workers<Self>> {
        let (caches, queue) = (&context.caches, Queue::new());
        caches.gateways.notify(&queue, |queue, change| {
            let desired = |gateway: &Entry<Gateway>| {
                (gateway.object.uid().to_owned(), gateway.value.spec.clone())
            };
            wake_if(queue, change.old.map(desired) != change.new.map(desired));
        });
        caches.listener_sets.notify(&queue, |queue, change| {
            let [old, new] = [change.old, change.new].map(|set| set.map(|set| &set.value.spec));
            wake_if(queue, old != new);
        });
        let own = queue.clone();
        caches.on_listener_set_admission(move || own.add(ALL));
        caches.gateway_classes.notify(&queue, |queue, _| queue.add(ALL));
        caches.services.notify(&queue, |queue, change| {
            wake_if(queue, change.key.name.ends_with(SERVICE_SUFFIX))
        });
        caches.endpoint_slices.notify(&queue, |queue, change| {
            let slices = change.old.into_iter().chain(change.new);
            let mut services = slices.filter_map(|slice| service_of(&slice.object));
            wake_if(queue, services.any(|service| service.name.ends_with(SERVICE_SUFFIX)));
        });
        caches.nodes.notify(&queue, |queue, change| {
            let endpoints = |node: &Entry<Node>| {
                let endpoints = ["IPv4", "IPv6"].map(|family| plan::endpoint(&node.value, family));
                (endpoints, ends_ingress_tls(&node.object))
            };
            wake_if(queue, change.old.map(endpoints) != change.new.map(endpoints));
        });
        // The first reconcile starts the watch of Gateways.
        queue.add(ALL);
        let controller = Arc::new(Self {
            writer: context.writer.clone(),
            caches: caches.clone(),
            recorder: context.recorder("gateway-controller"),
            config: context.config.clone(),
            written_services: Written::default(),
            written_slices: Written::default(),
            port_history: Mutex::default(),
            reported: Mutex::default(),
        });
        Workers::new("gateway", &controller, &queue)
    }

    fn plan(&self, mut gateways: Vec<Entry<Gateway>>) -> Vec<(Arc<Object>, Action)> {
        let caches = &self.caches;
        for set in caches.listener_sets.list() {
            let Some(parent) = caches.gateway_of(&set.value) else { continue };
            for gateway in gateways.iter_mut().filter(|of| of.object.uid() == parent.object.uid()) {
                let listeners = &mut Arc::make_mut(&mut gateway.value).spec.listeners;
                listeners.extend_from_slice(&set.value.spec.listeners);
            }
        }
        let classes = caches.gateway_classes.list().into_iter();
        let classes = classes.filter(|class| class.value.spec.controller_name == CONTROLLER);
        let slices = |service: &ObjectKey| {
            let term = term::service(&service.namespace, &service.name);
            caches.endpoint_slices.by(&term).iter().filter_map(read).collect()
        };
        let (services, mut port_history) = (caches.services.list(), self.port_history.lock());
        port_history.observe(&services);
        let observed = Observed {
            gateways,
            classes: classes.map(|class| class.object.name().to_owned()).collect(),
            services,
            port_history: &port_history,
            nodes: caches.nodes.list(),
            slices: &slices,
        };
        plan::plan(observed, &self.config)
    }

    /// Returns the warning that an action carries.
    async fn execute(
        &self,
        namespace: &str,
        action: Action,
    ) -> Result<Option<(&'static str, String)>> {
        let (written, resource) = match action {
            Action::Create(resource, value) => {
                (self.writer.create(&resource, namespace, &value).await?, resource)
            }
            Action::Update(resource, object, value) => {
                (self.writer.update(&resource, &object, |old| *old = value).await?, resource)
            }
            Action::Delete(resource, object) => {
                self.writer.delete_object(&resource, &object).await?;
                return Ok(None);
            }
            Action::Warn(reason, message) => return Ok(Some((reason, message))),
        };
        let record = match resource == resource::SERVICES {
            true => &self.written_services,
            false => &self.written_slices,
        };
        record.remember(&ObjectKey::new("", ALL), &written);
        Ok(None)
    }
}

impl Reconcile for GatewayController {
    type Key = &'static str;
    const MAX_WORKERS: usize = 1;

    async fn reconcile(&self, _: &&'static str) -> Result<Activation> {
        let (caches, key) = (&self.caches, ObjectKey::new("", ALL));
        // An incomplete list is harmless, because only listed Gateways are acted on.
        caches.gateways.demand();
        let gateways = caches.gateways.list();
        if gateways.is_empty() {
            return Ok(Activation::default());
        }
        let uses_sets = gateways.iter().any(|gateway| gateway.value.allows_listener_sets());
        if !caches.gateway_classes.demand()
            || (uses_sets && !caches.listener_sets.demand())
            || self.written_services.is_behind(&key, &caches.services)
            || self.written_slices.is_behind(&key, &caches.endpoint_slices)
        {
            return Err(Failure::Waiting("the caches to catch up".into()));
        }
        let actions = self.plan(gateways);
        let activation = Activation::of(actions.len());
        let (mut warnings, mut failed) = (Vec::new(), None);
        for (gateway, action) in actions {
            let warning = self.execute(gateway.namespace(), action).await.unwrap_or_else(|error| {
                let message = (!error.is_race()).then(|| Chain(&error).to_string());
                failed = Some(error);
                message.map(|message| ("SyncFailed", message))
            });
            warnings.extend(warning.map(|warning| (gateway, warning)));
        }
        let mut reported = self.reported.lock();
        let before = std::mem::take(&mut *reported);
        for (gateway, (reason, message)) in warnings {
            let warning = (gateway.uid().to_owned(), message);
            if !before.contains(&warning) {
                self.recorder.warning(&reference(&gateway), reason, &warning.1);
            }
            reported.insert(warning);
        }
        failed.map_or(Ok(activation), Err)
    }
}
