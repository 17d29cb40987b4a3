//! The built-in plugins that decide from the watch caches.

mod anonymous_binding;
pub mod certificates;
mod ingress_class;
mod ip_address;
mod limit_ranger;
mod mountable_secrets;
mod node_identity;
mod node_not_ready;
mod node_restriction;
mod own_ports;
mod pod;
mod priority;
mod reserved_ports;
mod role_escalation;
mod runtime_class;
mod service_account;
mod service_cidr;
mod storage_class;
mod storage_protection;
mod topology_labels;
mod vertical_autoscaler;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use serde_json::Value;
use skiff_proto::{Resource, Status};

use super::cluster::Cluster;
use super::plugin::{Phase, Plugin, Reinvocation};
use super::request::{AdmissionRequest, Operation};
use crate::authz::rbac::Rbac;
use crate::config::Config;
use crate::service_cidrs::ServiceCidrs;
use crate::storage::cache::{Entry, ResourceCache};
use crate::storage::key;

/// How long a request waits for an object that a controller is about to create.
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(2);

/// In the order in which they run, each with the name that disables it.
static PLUGINS: &[(&dyn BuiltinPlugin, Option<&str>)] = &[
    (&node_restriction::NodeRestriction, Some("NodeRestriction")),
    (&node_identity::NodeIdentity, Some("NodeRestriction")),
    (&node_not_ready::Taint, Some("TaintNodesByCondition")),
    (&limit_ranger::LimitRanger, Some("LimitRanger")),
    (&pod::Defaults, None),
    (&vertical_autoscaler::Recommended, Some("VerticalPodAutoscaler")),
    (&service_account::Accounts, Some("ServiceAccount")),
    (&mountable_secrets::MountableSecrets, Some("ServiceAccount")),
    (&priority::Priorities, Some("Priority")),
    (&runtime_class::Runtimes, Some("RuntimeClass")),
    (&topology_labels::TopologyLabels, Some("PodTopologyLabels")),
    (&ingress_class::DefaultClass, Some("DefaultIngressClass")),
    (&storage_class::Claims, None),
    (&storage_protection::Protection, Some("StorageObjectInUseProtection")),
    (&role_escalation::Escalation, None),
    (&anonymous_binding::AnonymousBinding, None),
    (&certificates::Certificates, None),
    (&own_ports::OwnPorts, Some("ReservedPorts")),
    (&ip_address::ServiceAddresses, None),
    (&service_cidr::PodCidrOverlap, None),
];

pub(super) fn optional_plugins() -> impl Iterator<Item = &'static str> {
    PLUGINS.iter().filter_map(|(_, name)| *name)
}

pub(super) fn plugins(
    cluster: Cluster,
    rbac: Arc<Rbac>,
    config: Arc<Config>,
    service_cidrs: Arc<ServiceCidrs>,
) -> Vec<Box<dyn Plugin>> {
    let env = Arc::new(Env { cluster, rbac, config, service_cidrs });
    let enabled = PLUGINS.iter().filter(|(_, name)| name.is_none_or(|n| env.config.has_plugin(n)));
    let adapters = enabled.map(|(plugin, _)| Adapter { plugin: *plugin, env: env.clone() });
    adapters.map(|adapter| Box::new(adapter) as Box<dyn Plugin>).collect()
}

/// A synchronous `Plugin`. It is never called for CONNECT.
trait BuiltinPlugin: Send + Sync {
    fn handles(&self, phase: Phase, request: &AdmissionRequest<'_>) -> bool;

    /// The resources whose caches must be filled.
    fn reads(&self, _: &AdmissionRequest<'_>) -> &'static [Resource] {
        &[]
    }

    /// True if a stale cache could make it mutate or allow the wrong thing.
    fn needs_fresh_cache(&self, _: &AdmissionRequest<'_>, _object: &Value) -> bool {
        false
    }

    /// True if `mutate` may have rejected the object only because a controller has yet to act.
    fn waits_for_controller(&self, _object: &Value) -> bool {
        false
    }

    fn mutate(&self, _: &Env, _: &AdmissionRequest<'_>, _object: &mut Value) -> Result<(), Status> {
        Ok(())
    }

    /// After a rejection with caches that may be stale, it is called again with fresh ones.
    fn validate(&self, _: &Env, _: &AdmissionRequest<'_>, _object: &Value) -> Result<(), Status> {
        Ok(())
    }
}

/// What these plugins read.
struct Env {
    cluster: Cluster,
    rbac: Arc<Rbac>,
    config: Arc<Config>,
    service_cidrs: Arc<ServiceCidrs>,
}

impl Env {
    /// The cache of a resource that the plugin lists in `reads`.
    fn cache(&self, resource: &Resource) -> Option<Arc<ResourceCache>> {
        self.cluster.storage.hub().filled(resource)
    }

    fn look(&self, resource: &Resource, namespace: &str, name: &str) -> Option<Arc<Entry>> {
        self.cache(resource)?.get(&key::path(namespace, name))
    }
}

struct Adapter {
    plugin: &'static dyn BuiltinPlugin,
    env: Arc<Env>,
}

impl Adapter {
    async fn prepare_caches(
        &self,
        request: &AdmissionRequest<'_>,
        object: &Value,
    ) -> Result<(), Status> {
        let storage = &self.env.cluster.storage;
        for resource in self.plugin.reads(request) {
            if storage.hub().filled(resource).is_none() {
                // Boxed, because filling a cache is rare and its future is large.
                Box::pin(storage.hub().cache(&storage.kind(resource)?)).await?;
            }
        }
        if self.plugin.needs_fresh_cache(request, object) {
            self.env.cluster.refresh(request.context).await?;
        }
        Ok(())
    }
}

#[async_trait]
impl Plugin for Adapter {
    fn handles(&self, phase: Phase, request: &AdmissionRequest<'_>) -> bool {
        request.operation != Operation::Connect && self.plugin.handles(phase, request)
    }

    async fn mutate(
        &self,
        request: &AdmissionRequest<'_>,
        object: &mut Value,
        _: &mut Reinvocation,
    ) -> Result<(), Status> {
        self.prepare_caches(request, object).await?;
        let mut verdict = self.plugin.mutate(&self.env, request, object);
        if verdict.is_err() && self.plugin.waits_for_controller(object) {
            let mut writes = self.env.cluster.storage.hub().follow();
            let retries = async {
                loop {
                    verdict = self.plugin.mutate(&self.env, request, object);
                    if verdict.is_ok() || writes.changed().await.is_err() {
                        break;
                    }
                }
            };
            // After a timeout, the last rejection stands.
            let _ = Box::pin(tokio::time::timeout(CONTROLLER_TIMEOUT, retries)).await;
        }
        verdict
    }

    async fn validate(&self, request: &AdmissionRequest<'_>, object: &Value) -> Result<(), Status> {
        self.prepare_caches(request, object).await?;
        let was_fresh = request.context.caches_are_fresh();
        let verdict = self.plugin.validate(&self.env, request, object);
        if verdict.is_ok() || was_fresh {
            return verdict;
        }
        self.env.cluster.refresh(request.context).await?;
        self.plugin.validate(&self.env, request, object)
    }
}
