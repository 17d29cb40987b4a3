//! Runs the components of a process until a signal, a failure or a change of the host's address.

use std::time::Duration;

use skiff_client::Target;
use skiff_cluster::claims::Claims;
use skiff_kit::graph::{Graph, Output};
use skiff_proto::resource;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::access::Access;
use super::address::{self, Tracker};
use super::components::add_components;
use super::node::{Identity, Links};
use super::{health, signals};
use crate::config::{Common, Components};
use crate::systemd::{self, Alive};

pub struct Process {
    /// Already has the component that provides `api`.
    pub graph: Graph,
    pub api: Output<Access>,
    pub components: Components,
    pub identity: Identity,
    pub links: Links,
    /// `None` if no component advertises the host's address.
    pub address: Option<Tracker>,
    /// Where probes connect.
    pub health: Option<TcpListener>,
}

impl Process {
    /// If the host's address changes, it stops the components and fails with [`address::Moved`].
    pub async fn run(self) -> anyhow::Result<()> {
        let Self { mut graph, api, components, .. } = self;
        components.pod_network.iter().try_for_each(skiff_proxy::pod_network::fail_closed)?;
        let kubelet = components.kubelet.as_ref().map(|kubelet| &kubelet.setup.kubelet);
        let pods = kubelet.map(|config| (config.shutdown_grace.whole(), config.shutdown.clone()));
        add_components(&mut graph, components, &api, self.identity, self.links);
        let signalled = CancellationToken::new();
        let shutdown = signalled.child_token();
        skiff_kit::spawn(signals::stop_node_on_signal(signalled.clone(), pods));
        let (left, waited_for) = watch::channel(graph.parts());
        let mut beside = JoinSet::new();
        beside.spawn(systemd::keep_telling(answers(api)));
        if let Some(listener) = self.health {
            let respond =
                move |method: &_, path: &_| health::respond(method, path, *waited_for.borrow());
            beside.spawn(async {
                match skiff_kit::health::serve("health", listener, respond).await {}
            });
        }
        let report = |part: &'static str, after: Duration| {
            tracing::info!(component = part, after_ms = after.as_millis() as u64, "ready");
            left.send_modify(|left| *left = left.saturating_sub(1));
            if *left.borrow() == 0 {
                systemd::started();
            }
        };
        let mut running = std::pin::pin!(graph.run(shutdown.clone(), report));
        let moved = tokio::select! {
            outcome = &mut running => return outcome,
            moved = address::track(self.address.as_ref()) => moved,
        };
        shutdown.cancel();
        running.await?;
        // A signal that arrived in the meantime must end the process.
        if signalled.is_cancelled() { Ok(()) } else { Err(moved.into()) }
    }
}

/// A request through the whole API server and the store, if these run in this process. An error is an answer too.
fn answers(api: Output<Access>) -> Alive {
    Box::new(move || {
        let api = api.get().filter(|api| matches!(api, Access::Local(..))).map(Access::as_admin);
        Box::pin(async move {
            if let Some(api) = api {
                let _ = api.get(&Target::one(&resource::NAMESPACES, "", "default")).await;
            }
        })
    })
}

/// Starts the log. A panic that nothing catches ends only its task, and is logged like the others.
pub fn init_logging(filter: &str) {
    skiff_kit::telemetry::init(filter);
    std::panic::set_hook(Box::new(|info| {
        let backtrace = std::backtrace::Backtrace::force_capture();
        tracing::error!("uncaught panic: {info}\n{backtrace}");
    }));
}

/// Takes away what parts have left that were here before and are left out now. Nobody would keep it up to date: an old
/// network policy would hold for whoever gets its pods' addresses, and no add-on could have the DNS address.
pub fn remove_leftovers(Common { enabled, .. }: &Common, claims: &Claims) {
    // A control plane alone may not even have the right to look.
    let is_left_out =
        |part, is_enabled: bool| enabled.kubelet && !is_enabled && claims.is_nobody_elses(part);
    let removed = |part: &str, outcome: anyhow::Result<bool>| match outcome {
        Ok(true) => {
            tracing::info!(component = part, "removed the leftover rules of a disabled component")
        }
        Ok(false) => {}
        Err(why) => tracing::warn!(
            component = part,
            "cannot remove the leftover rules of a disabled component: {why:#}"
        ),
    };
    if is_left_out("proxy", enabled.proxy) {
        removed("proxy", skiff_proxy::cleanup().map_err(Into::into));
    }
    if is_left_out("network-policy", enabled.network_policy) {
        removed("network-policy", skiff_proxy::policy::cleanup().map_err(Into::into));
    }
    if is_left_out("pod-network", enabled.pod_network) {
        removed("pod-network", skiff_cni::backend::remove().map_err(Into::into));
    }
    if is_left_out("dns", enabled.dns) {
        removed("dns", skiff_dns::host::remove_left().map_err(Into::into));
    }
}
