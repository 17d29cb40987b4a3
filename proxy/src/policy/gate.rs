//! What others ask of policies: a pod's start waits here until they are in force for it, between its network and its
//! first container; and who relays a connection in a client's name asks whether it may.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use futures_util::future::BoxFuture;
use skiff_proto::model::{DroppedConnection, FilteredPod};
use skiff_proto::{ObjectKey, Timestamp};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::follow::Shared;
use super::guards::Request;
use super::model::Interface;
use super::rules::TABLE;
use super::verdict::{Connection, decide};
use super::{builtin, drops, guards};
use crate::backend::RelayPolicy;
use crate::backend::nftables::exec;
use crate::error::{ProxyError, kernel};
use crate::model::Protocol;
use crate::model::settings::Family;

/// Pods that start at once on one node; the rest waits to be heard.
const WAITING_PODS: usize = 256;
/// The kubelet tries again when this is over, and says so in the meantime.
const PATIENCE: Duration = Duration::from_secs(20);

/// The side of those who ask.
#[derive(Clone, Debug)]
pub struct Gate {
    arrivals: mpsc::Sender<Arrival>,
    guards: mpsc::Sender<Request>,
    shared: Arc<Shared>,
}

/// The side of those who write the rules.
pub struct Arrivals {
    pub(super) arrivals: mpsc::Receiver<Arrival>,
    pub(super) guards: mpsc::Receiver<Request>,
    pub(super) shared: Arc<Shared>,
}

pub(super) struct Arrival {
    pub interface: Interface,
    pub admitted: oneshot::Sender<()>,
}

/// Takes the interfaces that the node already has.
pub fn gate(interfaces: Vec<Interface>) -> (Gate, Arrivals) {
    let (arrivals, guards) = (mpsc::channel(WAITING_PODS), mpsc::channel(WAITING_PODS));
    let shared = Arc::new(Shared::default());
    for interface in interfaces {
        shared.state().cluster.attach(interface);
    }
    let gate = Gate { arrivals: arrivals.0, guards: guards.0, shared: shared.clone() };
    (gate, Arrivals { arrivals: arrivals.1, guards: guards.1, shared })
}

impl Gate {
    /// Whether a connection is allowed, which nobody else sees with its own source. Nothing is before all is known.
    pub fn allows(&self, connection: &Connection) -> bool {
        let state = self.shared.state();
        let none = state.cluster.policies.is_empty();
        state.is_known && (none || decide(&state.cluster, connection).allows())
    }

    /// The recent drops with an end in the namespace, or in any if it is empty. Blocking.
    pub fn drops(&self, namespace: &str) -> Result<Vec<DroppedConnection>, ProxyError> {
        if self.shared.state().cluster.policies.is_empty() {
            return Ok(Vec::new());
        }
        let read = |family| exec::expiring(family, TABLE, drops::DROPS);
        let mut entries = [read(Family::Ipv4)?, read(Family::Ipv6)?].concat();
        let now = Timestamp::seconds(SystemTime::now()).unix();
        let state = self.shared.state();
        state.new_addresses.remove_early(&state.cluster, &mut entries, Instant::now());
        Ok(drops::explain(&state.cluster, entries, namespace, now))
    }

    /// The pods of the namespace, or of any if it is empty, whose packets the source address check has dropped. Blocking.
    pub fn filtered(&self, namespace: &str) -> Result<Vec<FilteredPod>, ProxyError> {
        let drops =
            skiff_cni::guard::drops().map_err(kernel("read the filters on pod interfaces"))?;
        let mut pods = guards::filtered(&self.shared.state(), &drops);
        pods.retain(|pod| namespace.is_empty() || pod.namespace == namespace);
        Ok(pods)
    }

    /// True if another node may enforce a policy that depends on the address of a pod of this node.
    pub fn has_remote_policies(&self) -> bool {
        let cluster = &self.shared.state().cluster;
        !cluster.policies.is_empty() && cluster.has_remote_pods()
    }

    /// Why the rules cannot be written.
    pub fn error(&self) -> Option<String> {
        let state = self.shared.state();
        state.error.clone().or_else(|| state.guard_error.clone())
    }

    /// Returns when `error` may have changed. Only one task can wait.
    pub async fn error_changed(&self) {
        self.shared.errors_changed.notified().await;
    }

    /// Reports the ports on which the ingresses listen for a Gateway's Service.
    pub fn set_gateway_ports(&self, service: &ObjectKey, ports: &[(Protocol, u16)]) {
        let mut state = self.shared.state();
        match ports {
            [] => state.cluster.gateway_ports.remove(service),
            _ => state.cluster.gateway_ports.insert(service.clone(), ports.into()),
        };
        state.pods_changed.insert(builtin::key());
        self.shared.wake.notify_one();
    }

    /// Reports that the interface of a sandbox was removed.
    pub fn release(&self, sandbox: &str) {
        let mut state = self.shared.state();
        let changed = state.cluster.detach(sandbox);
        state.pods_changed.extend(changed);
        state.new_sandboxes.remove(sandbox);
        self.shared.wake.notify_one();
        self.shared.guards_changed.notify_one();
    }

    /// Returns once the rules and the guard are in force for the pod behind an interface.
    pub async fn admit(&self, interface: Interface) -> Result<(), String> {
        {
            let mut state = self.shared.state();
            if !state.cluster.interfaces().any(|known| known.sandbox == interface.sandbox) {
                state.new_sandboxes.insert(interface.sandbox.clone());
            }
            let changed = state.cluster.attach(interface.clone());
            state.pods_changed.extend(changed);
        }
        let passing = async {
            let (admitted, has_rules) = oneshot::channel();
            self.arrivals.send(Arrival { interface: interface.clone(), admitted }).await.ok()?;
            has_rules.await.ok()?;
            let (done, has_guard) = oneshot::channel();
            self.guards.send(Request { interface, done }).await.ok()?;
            has_guard.await.ok()
        };
        match timeout(PATIENCE, passing).await {
            Ok(Some(guarded)) => guarded,
            Ok(None) => {
                Err("network policies are no longer enforced: the node is shutting down".to_owned())
            }
            Err(_) => Err(format!(
                "network policies were not applied to the pod within {} s; see this node's log",
                PATIENCE.as_secs()
            )),
        }
    }
}

impl RelayPolicy for Gate {
    fn loaded(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            loop {
                let known = self.shared.known.notified();
                if self.shared.state().is_known {
                    return;
                }
                known.await;
            }
        })
    }

    fn allows_relay(&self, source: IpAddr, endpoint: SocketAddr, protocol: Protocol) -> bool {
        let (destination, port) = (endpoint.ip(), endpoint.port());
        self.allows(&Connection { source, destination, protocol, port, from_ingress: false })
    }

    fn set_relayed(&self, listeners: BTreeSet<(Protocol, SocketAddr)>) {
        let mut state = self.shared.state();
        if state.cluster.relayed != listeners {
            state.cluster.relayed = listeners;
            state.pods_changed.insert(builtin::key());
            self.shared.wake.notify_one();
        }
    }
}
