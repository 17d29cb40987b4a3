//! The subresources `connections`, `usage` and `volumes` of a Namespace. The nodes keep these
//! records in memory. This server collects them, and removes what the user may not see.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::SystemTime;

use serde_json::{Value, json};
use skiff_client::{ListOptions, Target};
use skiff_proto::model::{
    ALL_NAMESPACES, ConnectionEnd, DroppedConnection, Pod, Records, RecordsQuery, workload,
};
use skiff_proto::resource::PODS;
use skiff_proto::static_pod::MIRROR;
use skiff_proto::{FieldSelector, Object, Status};

use super::caller::Caller;
use super::history::document;
use super::lookups;
use super::tokens::answer;
use crate::storage::key;

pub const SUBRESOURCES: [&str; 3] = [Records::CONNECTIONS, Records::USAGE, Records::VOLUMES];

impl Caller {
    pub(super) async fn records(&self, target: &Target) -> Result<Arc<Object>, Status> {
        let namespace = if target.name == ALL_NAMESPACES { "" } else { &target.name };
        self.authorize("list", &Target::all(&PODS, namespace), &FieldSelector::default()).await?;
        let query =
            RecordsQuery { namespace: namespace.into(), subresource: target.subresource.clone() };
        let requested = SystemTime::now();
        let mut records = self.registry.egress.records(query).await?;
        let storage = &self.registry.storage;
        storage.hub().fresh().await?;
        self.forget_former_pods(&mut records.drops).await?;
        // A node reports what it likes, so the user's scope is enforced here.
        let is_here = |other: &str| namespace.is_empty() || other == namespace;
        records.drops.retain(|drop| is_here(&drop.from.namespace) || is_here(&drop.to.namespace));
        records.drops.iter_mut().for_each(|drop| self.hide_unreadable(drop, &is_here));
        records.responses.retain(|route| {
            let resource = match &*route.kind {
                "Ingress" => "ingresses.networking.k8s.io".to_owned(),
                kind => format!("{}s.gateway.networking.k8s.io", kind.to_lowercase()),
            };
            is_here(&route.namespace) && self.may_get(&resource, &route.namespace, &route.name)
        });
        records.filtered.retain(|pod| is_here(&pod.namespace));
        records.lookups.retain(|lookup| is_here(&lookup.namespace));
        records.lookups = lookups::redact(storage, records.lookups, requested).await?;
        if !records.containers.is_empty() || !records.volumes.is_empty() {
            let workloads = self.workloads(namespace).await?;
            records.containers.retain_mut(|container| {
                let key = (container.namespace.clone(), container.uid.clone());
                workloads.get(&key).map(|of| container.workload.clone_from(of)).is_some()
            });
            records.volumes.retain(|volume| {
                workloads.contains_key(&(volume.namespace.clone(), volume.pod_uid.clone()))
                    && self.may_get("persistentvolumeclaims", &volume.namespace, &volume.claim)
            });
        }
        answer(&document("Records", &target.name, json!(records)))
    }

    /// A node that lags behind can name a pod whose name another one has taken.
    async fn forget_former_pods(&self, drops: &mut [DroppedConnection]) -> Result<(), Status> {
        let storage = &self.registry.storage;
        let pods = storage.hub().cache(&storage.kind(&PODS)?).await?;
        let ends = drops.iter_mut().flat_map(|drop| [&mut drop.from, &mut drop.to]);
        for end in ends.filter(|end| !end.pod.is_empty()) {
            let pod = pods.get(&key::path(&end.namespace, &end.pod));
            let pod = pod.and_then(|entry| entry.object.parse::<Pod>().ok());
            let addresses = pod.unwrap_or_default().status.pod_ips;
            if !addresses.iter().any(|address| address.ip == end.address) {
                end.namespace.clear();
                end.pod.clear();
            }
        }
        Ok(())
    }

    fn hide_unreadable(&self, drop: &mut DroppedConnection, is_here: &impl Fn(&str) -> bool) {
        let isolated = if drop.egress { &drop.from } else { &drop.to };
        let resource = "networkpolicies.networking.k8s.io";
        drop.policies.retain(|name| self.may_get(resource, &isolated.namespace, name));
        for end in [&mut drop.from, &mut drop.to] {
            if !is_here(&end.namespace) && !self.may_get("pods", &end.namespace, &end.pod) {
                *end = ConnectionEnd {
                    address: std::mem::take(&mut end.address),
                    ..Default::default()
                };
            }
        }
    }

    /// The workloads of the current and the ended pods, by the pod's namespace and the UID by which
    /// its node knows it. The pods of an earlier namespace of the same name are not among them.
    async fn workloads(
        &self,
        namespace: &str,
    ) -> Result<HashMap<(String, String), String>, Status> {
        let ended = self.ended_pods(Some(namespace).filter(|name| !name.is_empty())).await?;
        let ended = ended
            .into_iter()
            .filter_map(|pod| Some(((pod.namespace, pod.uid), pod.ended?.workload)));
        let storage = &self.registry.storage;
        let pods = storage.list(&storage.kind(&PODS)?, namespace, &ListOptions::default()).await?;
        let current = pods.items.iter().map(|object| {
            let pod: Value = object.parse().unwrap_or_default();
            let uid = pod["metadata"]["annotations"][MIRROR].as_str().unwrap_or(object.uid());
            ((object.namespace().to_owned(), uid.to_owned()), workload(&pod))
        });
        Ok(ended.chain(current).collect())
    }
}
