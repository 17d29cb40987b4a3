//! Between a pod's network and its first container: what network policies say of it has to be in force.

use std::sync::Arc;

use async_trait::async_trait;
use futures_util::future::OptionFuture;
use skiff_kit::cidr::Cidr;
use skiff_kubelet::network::{self, Attached, Cni};
use skiff_kubelet::ports::{CapabilityArgs, Network, NetworkError, PodNetwork, PodRef};
use skiff_proto::ObjectKey;
use skiff_proxy::policy::model::Interface;
use skiff_proxy::policy::{self, Arrivals, Gate};
use skiff_requirements::{Needs, Requirement};
use tokio::sync::{Mutex, watch};

/// The gate for a node whose pods may be running already.
pub fn gate(network: Option<&network::Config>) -> (Gate, Arrivals) {
    let attached = network.map(|config| Cni::new(config.clone()).all_attached());
    policy::gate(attached.into_iter().flatten().map(interface).collect())
}

fn interface(Attached { pod, sandbox, addresses, mac }: Attached) -> Interface {
    let cidr = |(address, prefix)| skiff_cni::addr::Cidr::new(address, prefix);
    Interface {
        pod: ObjectKey::new(&pod.namespace, &pod.name),
        uid: pod.uid,
        sandbox,
        addresses: addresses.into_iter().map(cidr).collect(),
        mac: mac.as_deref().and_then(skiff_cni::names::parse_mac),
    }
}

/// The pod network, guarded where policies are enforced. It is not ready while `address_lost` has a
/// message, which makes the Node NotReady.
pub fn network(
    cni: Cni,
    gate: Option<Gate>,
    address_lost: watch::Receiver<Option<String>>,
) -> Arc<dyn Network> {
    let address_changes = Mutex::new(address_lost.clone());
    Arc::new(Guarded { cni, gate, address_lost, address_changes })
}

struct Guarded {
    cni: Cni,
    gate: Option<Gate>,
    address_lost: watch::Receiver<Option<String>>,
    /// Remembers which value `changed` has seen, so that no change between two calls is missed.
    address_changes: Mutex<watch::Receiver<Option<String>>>,
}

#[async_trait]
impl Network for Guarded {
    fn not_ready(&self) -> Option<String> {
        let lost = self.address_lost.borrow().clone();
        lost.or_else(|| self.cni.not_ready())
    }

    fn policy_error(&self) -> Option<String> {
        // Other plugins may not use a bridge. The built-in one has no ranges if it is chained or delegated to.
        let has_bridge = || nix::net::if_::if_nametoindex(skiff_cni::names::POD_BRIDGE).is_ok();
        self.gate.as_ref()?.error().or_else(|| {
            let unmet = Requirement::BrNetfilter.test(&Needs::default()).err()?;
            let uses_bridge = !self.cni.ranges().is_empty() || has_bridge();
            uses_bridge.then(|| unmet.to_string())
        })
    }

    fn peers_need_addresses(&self) -> bool {
        self.gate.as_ref().is_some_and(Gate::has_remote_policies)
    }

    async fn set_up(
        &self,
        pod: &PodRef,
        sandbox: &str,
        wanted: &CapabilityArgs,
    ) -> Result<PodNetwork, NetworkError> {
        let network = self.cni.set_up(pod, sandbox, wanted).await?;
        let Some(gate) = &self.gate else { return Ok(network) };
        let failed = |why| NetworkError::Failed { operation: "guard", pod: pod.to_string(), why };
        let attached = self.cni.attached(sandbox);
        let attached =
            attached.ok_or_else(|| failed("cannot read the cached CNI result".into()))?;
        let admitted = gate.admit(interface(Attached { pod: pod.clone(), ..attached })).await;
        admitted.map(|()| network).map_err(failed)
    }

    async fn tear_down(&self, pod: &PodRef, sandbox: &str) -> Result<(), NetworkError> {
        self.cni.tear_down(pod, sandbox).await?;
        if let Some(gate) = &self.gate {
            gate.release(sandbox);
        }
        Ok(())
    }

    fn ranges(&self) -> Vec<Cidr> {
        self.cni.ranges()
    }

    async fn changed(&self) {
        tokio::select! {
            () = self.cni.changed() => {}
            Ok(()) = async { self.address_changes.lock().await.changed().await } => {}
            Some(()) = OptionFuture::from(self.gate.as_ref().map(Gate::error_changed)) => {}
        }
    }
}
