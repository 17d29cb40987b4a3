//! Writes the addresses, and tells who has none.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::{Value, json};
use skiff_client::cache::{Change, Entry};
use skiff_client::event::{Recorder, reference};
use skiff_proto::endpoints::Readiness;
use skiff_proto::model::{EndpointSlice, LoadBalancerIngress, Service};
use skiff_proto::status::reason;
use skiff_proto::{ObjectKey, resource};

use super::plan::{Action, EXTERNAL, is_local, needs_address};
use crate::caches::{Caches, Unread, read, service_of, term};
use crate::context::Context;
use crate::write::{Failure, Result, Writer};

pub struct Publisher {
    writer: Writer,
    caches: Arc<Caches>,
    recorder: Recorder,
    /// Why a Service has no address, as it was told: once is enough.
    told: Mutex<HashMap<ObjectKey, String>>,
    written: Mutex<HashMap<ObjectKey, Written>>,
}

/// The last write to a Service. If it is needed again, another client has undone it.
struct Written {
    uid: String,
    ingress: Vec<LoadBalancerIngress>,
    is_repeat: bool,
}

impl Publisher {
    pub fn new(context: &Context) -> Self {
        Self {
            writer: context.writer.clone(),
            caches: context.caches.clone(),
            recorder: context.recorder("service-controller"),
            told: Mutex::default(),
            written: Mutex::default(),
        }
    }

    /// Whether a slice changed of a Service that is served only where it has endpoints.
    pub fn concerns(
        &self,
        change: &Change<'_, Unread>,
        is_ours: impl Fn(&Entry<Service>) -> bool,
    ) -> bool {
        let services =
            change.old.into_iter().chain(change.new).filter_map(|slice| service_of(&slice.object));
        let mut services = services.filter_map(|key| self.caches.services.get(&key));
        services.any(|service| is_ours(&service) && is_local(&service))
    }

    /// Of such Services the nodes that have a ready endpoint, or with `draining` also a terminating one that still serves.
    pub fn endpoints(
        &self,
        services: &[Entry<Service>],
        is_ours: impl Fn(&Entry<Service>) -> bool,
        draining: bool,
    ) -> BTreeMap<ObjectKey, BTreeSet<String>> {
        let local = services.iter().filter(|service| is_ours(service) && is_local(service));
        local
            .map(|service| service.object.key())
            .map(|key| (key.clone(), self.nodes_of(&key, draining)))
            .collect()
    }

    fn nodes_of(&self, service: &ObjectKey, draining: bool) -> BTreeSet<String> {
        let slices =
            self.caches.endpoint_slices.by(&term::service(&service.namespace, &service.name));
        let slices = slices.iter().filter_map(read::<EndpointSlice, _>);
        let mut nodes = BTreeSet::new();
        for endpoint in slices.flat_map(|slice| slice.value.endpoints.clone()) {
            let readiness = Readiness::of(&endpoint.conditions);
            if readiness.ready || draining && readiness.draining {
                nodes.extend(endpoint.node_name);
            }
        }
        nodes
    }

    /// One that cannot be written keeps no other from its address.
    pub async fn execute(&self, actions: &[Action]) -> Result<()> {
        self.forget_others(actions);
        self.written.lock().retain(|key, last| {
            let service = self.caches.services.get(key);
            service
                .is_some_and(|service| service.object.uid() == last.uid && needs_address(&service))
        });
        let mut failed = None;
        for action in actions {
            failed = self.execute_one(action).await.err().or(failed);
        }
        failed.map_or(Ok(()), Err)
    }

    async fn execute_one(&self, action: &Action) -> Result<()> {
        match action {
            Action::Publish(key, ingress) => self.publish(key, ingress).await?,
            Action::Refuse(key, why) => self.tell(key, why),
        }
        Ok(())
    }

    /// Repeats a write once, to undo a mistaken edit. A controller would undo it forever.
    async fn publish(&self, key: &ObjectKey, ingress: &[LoadBalancerIngress]) -> Result<()> {
        let Some(service) = self.caches.services.get(key) else { return Ok(()) };
        // The cache may have caught up since the plan was made.
        if service.value.status.load_balancer.ingress == ingress
            || service.value.metadata.annotations.contains_key(EXTERNAL)
        {
            return Ok(());
        }
        let (is_repeat, was_repeated) = match self.written.lock().get(key) {
            Some(last) if last.ingress == ingress => (true, last.is_repeat),
            _ => (false, false),
        };
        if was_repeated {
            return self.release(&service).await;
        }
        let write = |value: &mut Value| {
            value["status"]["loadBalancer"] = match ingress.is_empty() {
                true => json!({}),
                false => json!({"ingress": ingress}),
            };
        };
        match self.writer.update_status(&resource::SERVICES, &service.object, write).await {
            // The server knows of a port that is taken on some node.
            Err(Failure::Api { status, .. }) if status.is(reason::INVALID) => {
                self.tell(key, &status.message);
                return Ok(());
            }
            written => drop(written?),
        }
        let (uid, ingress) = (service.object.uid().into(), ingress.into());
        self.written.lock().insert(key.clone(), Written { uid, ingress, is_repeat });
        if is_repeat {
            self.report_conflict(&service, "undid the change");
        }
        Ok(())
    }

    /// Leaves the Service to the other controller, also after a restart.
    async fn release(&self, service: &Entry<Service>) -> Result<()> {
        let annotate =
            |value: &mut Value| value["metadata"]["annotations"][EXTERNAL] = "true".into();
        self.writer.update_status(&resource::SERVICES, &service.object, annotate).await?;
        let outcome = format!("ignores the Service until you remove its annotation {EXTERNAL}");
        self.report_conflict(service, &outcome);
        Ok(())
    }

    fn report_conflict(&self, service: &Entry<Service>, outcome: &str) {
        let message = format!(
            "Another client changed the Service's addresses. The built-in load balancer {outcome}. \
             If you use another load balancer, such as MetalLB, start the servers with --disable loadbalancer"
        );
        self.recorder.warning(&reference(&service.object), "LoadBalancerConflict", message);
    }

    /// In MetalLB's words, which its users look for.
    pub fn tell_announced(&self, key: &ObjectKey, node: &str) {
        let Some(service) = self.caches.services.get(key) else { return };
        let words = format!("announcing from node \"{node}\" with protocol \"layer2\"");
        self.recorder.normal(&reference(&service.object), "nodeAssigned", words);
    }

    fn tell(&self, key: &ObjectKey, why: &str) {
        let Some(service) = self.caches.services.get(key) else { return };
        let mut told = self.told.lock();
        if told.insert(key.clone(), why.to_owned()).is_none_or(|before| before != why) {
            let words = format!("Error syncing load balancer: {why}");
            let about = reference(&service.object);
            self.recorder.warning(&about, "SyncLoadBalancerFailed", words);
        }
    }

    /// Those that are well now will be told again when they are not.
    fn forget_others(&self, actions: &[Action]) {
        let concerned: HashSet<&ObjectKey> = actions.iter().map(Action::service).collect();
        let mut told = self.told.lock();
        told.retain(|key, _| concerned.contains(key));
    }
}
