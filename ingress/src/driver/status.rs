//! Telling each Ingress served where it can be reached.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use serde_json::json;
use skiff_client::{Api, Cache, Patch, Queue, Target, WriteOptions};
use skiff_proto::model::{Ingress, LoadBalancerIngress, Service};
use skiff_proto::{ObjectKey, resource};
use tokio::sync::watch;

use crate::driver::objects::News;

/// The addresses for the status of Ingresses.
pub struct Addresses {
    /// If there are none, another ingress writes the statuses.
    node: Vec<LoadBalancerIngress>,
    /// Of the load balancers in front of the ingress, by Service. They replace the node's.
    balancers: BTreeMap<ObjectKey, Vec<LoadBalancerIngress>>,
}

impl Addresses {
    pub fn new(node: &[IpAddr]) -> Self {
        let entry = |ip: &IpAddr| LoadBalancerIngress { ip: ip.to_string(), ..Default::default() };
        Self { node: node.iter().map(entry).collect(), balancers: BTreeMap::new() }
    }

    /// `service` is `None` if it was deleted. Returns true if the addresses have changed.
    pub fn set_service(&mut self, key: &ObjectKey, service: Option<&Service>) -> bool {
        let service = service.filter(|service| service.selects_ingress());
        let entries = service.into_iter().flat_map(|service| &service.status.load_balancer.ingress);
        // The status of an Ingress lacks the other fields.
        let entry = |entry: &LoadBalancerIngress| LoadBalancerIngress {
            ip: entry.ip.clone(),
            hostname: entry.hostname.clone(),
            ..Default::default()
        };
        let new: Vec<LoadBalancerIngress> = entries.map(entry).collect();
        let old = self.balancers.remove(key).unwrap_or_default();
        let has_changed = old != new;
        if !new.is_empty() {
            self.balancers.insert(key.clone(), new);
        }
        has_changed
    }

    /// Empty if this ingress writes no statuses.
    pub fn current(&self) -> Vec<LoadBalancerIngress> {
        if self.node.is_empty() || self.balancers.is_empty() {
            return self.node.clone();
        }
        let mut all = Vec::new();
        for entry in self.balancers.values().flatten() {
            if !all.contains(entry) {
                all.push(entry.clone());
            }
        }
        all
    }
}

/// True if the status must be written.
pub fn is_outdated(ingress: &Ingress, addresses: &[LoadBalancerIngress]) -> bool {
    !addresses.is_empty() && ingress.status.load_balancer.ingress != addresses
}

/// One after the other, apart from the routes: thousands of new Ingresses are served before all of them say so.
pub(crate) async fn write(
    api: Arc<dyn Api>,
    ingresses: Arc<Cache<()>>,
    news: Arc<News>,
    queue: Arc<Queue<ObjectKey>>,
    addresses: watch::Receiver<Vec<LoadBalancerIngress>>,
    mut leading: watch::Receiver<bool>,
) {
    loop {
        let key = tokio::select! {
                    key = queue.get() => key,
                    Ok(()) = leading.changed() => {
                        // The driver knows which of them are served, and queues those.
                        let all = ingresses.list();
                        news.note(|changed| {
        changed.gateway.all = true;
        changed.ingresses.extend(all.iter().map(|entry| entry.object.key()));
        });
                        continue;
                    }
                };
        let ingress =
            ingresses.get_key(&key).and_then(|entry| entry.object.parse::<Ingress>().ok());
        let ingress = ingress.filter(|_| *leading.borrow());
        let addresses = addresses.borrow().clone();
        let is_done = !ingress.is_some_and(|ingress| is_outdated(&ingress, &addresses))
            || patch(&*api, &key, &addresses).await;
        if is_done {
            queue.forget(&key);
        } else {
            queue.retry(key.clone());
        }
        queue.done(&key);
    }
}

/// Whether it was written, or there is nothing to write to any more.
async fn patch(api: &dyn Api, ingress: &ObjectKey, addresses: &[LoadBalancerIngress]) -> bool {
    let patch = json!({"status": {"loadBalancer": {"ingress": addresses}}});
    let patch = Patch::Merge(Bytes::from(patch.to_string()));
    let target = Target::one(&resource::INGRESSES, &ingress.namespace, &ingress.name);
    let target = target.subresource("status");
    match api.patch(&target, patch, &WriteOptions::default()).await {
        Ok(_) => true,
        Err(status) if status.is_not_found() => true,
        Err(status) => {
            tracing::warn!(%ingress, "cannot update the Ingress status: {status}");
            false
        }
    }
}
