//! The cluster autoscaler's node group: a provider whose machines are simulated hosts.

use std::sync::Arc;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use serde_json::json;
use skiff_controllers::Provider;
use skiff_kubelet::ports::{CapabilityArgs, Network, NetworkError, PodNetwork, PodRef};
use skiff_kubelet::testing::runtime::{FakeNetwork, FakeRuntime};
use skiff_proto::model::Node;

use super::shared::{has_bug, random_below, shared};
use crate::history::GroupMachine;
use crate::os::{now_ms, sleep_ms};
use crate::plan::{Bug, Fault, ProviderEffect};

pub const NAME: &str = "workers";
pub const LABEL: &str = "skiff.dev/node-group";
/// The real provider ends its command after this long.
const COMMAND_TIMEOUT_MS: u64 = 300_000;

pub struct FakeProvider;

/// Runs `work` as the current fault allows. `work` learns whether new machines will start.
async fn call(work: impl FnOnce(bool)) -> Result<(), String> {
    let effect = shared().faults.iter().find_map(|(fault, _)| match fault {
        Fault::Provider(effect) => Some(*effect),
        _ => None,
    });
    sleep_ms(random_below(2000)).await;
    match effect {
        Some(ProviderEffect::Fails) => Err("the command failed".into()),
        Some(ProviderEffect::Hangs) => {
            work(true);
            sleep_ms(COMMAND_TIMEOUT_MS).await;
            Err("the command timed out".into())
        }
        Some(ProviderEffect::NoMachines) | None => {
            work(effect.is_none());
            Ok(())
        }
    }
}

fn add_machines(size: usize) {
    let size = size + usize::from(has_bug(Bug::ExtraMachine));
    while shared().history.machines().count() < size {
        let boots_ms = now_ms() + 1000 + random_below(60_000);
        let network_ms = boots_ms + random_below(40_000);
        let mut shared = shared();
        let index = shared.runtimes.len();
        shared.runtimes.push(FakeRuntime::new());
        let requested_ms = now_ms();
        let machine = GroupMachine { index, requested_ms, boots_ms, network_ms, removed_ms: None };
        shared.history.group.push(machine);
    }
}

impl Provider for FakeProvider {
    fn grow<'a>(&'a self, _: &'a str, size: usize) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(call(move |starts| add_machines(if starts { size } else { 0 })))
    }

    fn remove<'a>(&'a self, _: &'a str, node: &'a str) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(call(move |_| {
            for machine in shared().history.group.iter_mut().filter(|m| m.name() == node) {
                machine.removed_ms.get_or_insert(now_ms());
            }
        }))
    }

    fn template<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<Node, String>> {
        let node = json!({
            "metadata": {"name": "template"},
            "status": {"allocatable": {"cpu": "1", "memory": "8Gi", "pods": "110"}},
        });
        Box::pin(async {
            call(drop).await?;
            serde_json::from_value(node).map_err(|error| error.to_string())
        })
    }
}

/// A network plugin that keeps its node unready for a while after the first boot.
pub struct StartingNetwork {
    pub network: Arc<FakeNetwork>,
    pub ready_ms: u64,
}

#[async_trait]
impl Network for StartingNetwork {
    fn not_ready(&self) -> Option<String> {
        (now_ms() < self.ready_ms).then(|| "the plugin is starting".into())
    }

    async fn set_up(
        &self,
        pod: &PodRef,
        sandbox: &str,
        wanted: &CapabilityArgs,
    ) -> Result<PodNetwork, NetworkError> {
        self.network.set_up(pod, sandbox, wanted).await
    }

    async fn tear_down(&self, pod: &PodRef, sandbox: &str) -> Result<(), NetworkError> {
        self.network.tear_down(pod, sandbox).await
    }
}
