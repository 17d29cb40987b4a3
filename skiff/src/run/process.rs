//! Runs the components of a process until a signal, a failure or a change of the host's address.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use skiff_client::Target;
use skiff_cluster::claims::Claims;
use skiff_handover::WaitRules;
use skiff_kit::graph::{Graph, Output};
use skiff_proto::resource;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::access::Access;
use super::address::{self, Tracker};
use super::components::add_components;
use super::data_plane::RemoteApi;
use super::disposable::Disposable;
use super::node::{Identity, Links};
use super::retired::{Lifecycle, Retired};
use super::{health, host, host_shutdown, readiness, signals};
use crate::config::{Common, Components, needs};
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
    /// `None` for a standalone component, whose ports close with it.
    pub node: Option<(Arc<Common>, RemoteApi)>,
}

impl Process {
    /// If the host's address changes, it stops the components and fails with [`address::Moved`].
    pub async fn run(self, lifecycle: &mut Lifecycle) -> anyhow::Result<()> {
        let Self { mut graph, api, components, mut links, .. } = self;
        let data_plane = lifecycle.data_plane.clone();
        components.pod_network.iter().try_for_each(skiff_proxy::pod_network::fail_closed)?;
        if let Some(kubelet) = &components.kubelet {
            host_shutdown::register(&kubelet.setup).await;
        }
        let kubelet = components.kubelet.as_ref().map(|kubelet| &kubelet.setup.kubelet);
        let pods = kubelet.map(|config| (config.shutdown_grace.whole(), config.shutdown.clone()));
        let has_ports =
            components.ingress.is_some() || components.dns.is_some() || components.proxy.is_some();
        let node = self.node.as_ref().filter(|_| has_ports);
        let mut wait_rules = node.map(|(common, _)| WaitRules::new(&common.dirs.run_dir));
        links.wait_rules = wait_rules.clone();
        let failing = links.conditions.subscribe();
        let host_state = kubelet.map(|config| config.host.clone()).unwrap_or_default();
        let firewall = components.pod_network.as_ref().map(|network| network.firewall.clone());
        let mut host_monitor = JoinSet::new();
        if kubelet.is_some() {
            let network = components.pod_network.as_ref();
            let has_joined = network.is_some_and(|network| !network.servers.is_empty());
            let needs = needs::of(&components, has_joined);
            let tested = links.host_tested.clone();
            host_monitor.spawn(host::monitor(needs, host_state.clone(), &links.conditions, tested));
        }
        let mut problems =
            add_components(&mut graph, components, &api, self.identity, links, &data_plane);
        let signalled = CancellationToken::new();
        let shutdown = signalled.child_token();
        let (total, (ready, mut now_ready)) = (graph.parts(), watch::channel(BTreeSet::new()));
        let (mut beside, mut rules) = (JoinSet::new(), JoinSet::new());
        let kubelet = pods.as_ref().map(|(_, kubelet)| kubelet.clone());
        beside.spawn(signals::stop_pods_before_power_off(kubelet));
        beside.spawn(signals::stop_node_on_signal(signalled.clone(), pods, data_plane.clone()));
        beside.spawn(systemd::keep_telling(answers(api)));
        if let Some(listener) = self.health {
            let ready = now_ready.clone();
            let respond = move |method: &_, path: &_| {
                health::respond(method, path, total - ready.borrow().len(), &failing.borrow())
            };
            beside.spawn(async {
                match skiff_kit::health::serve("health", listener, respond).await {}
            });
        }
        let report = move |part: &'static str, after: Duration| {
            tracing::info!(component = part, after_ms = after.as_millis() as u64, "ready");
            ready.send_modify(|ready| _ = ready.insert(part));
        };
        // Until the takeover, the rules of the previous process cover the ports that are not open yet.
        let keep_rules = || {
            if let Some(table) = wait_rules.take() {
                rules.spawn(table.keep(data_plane.handover.clone(), data_plane.stopping.clone()));
            }
        };
        let started = readiness::follow(
            total,
            &mut now_ready,
            &mut problems,
            host_state.subscribe(),
            firewall,
            &data_plane,
            keep_rules,
        );
        let runtime = Disposable::new(data_plane.keeps_serving())?;
        let mut running = runtime.spawn(graph.run(shutdown.clone(), report));
        let interrupted = async {
            tokio::select! {
                biased;
                Some(Err(blocked)) = shutdown.run_until_cancelled(started) => anyhow::Error::from(blocked),
                moved = address::track(self.address.as_ref()) => moved.into(),
            }
        };
        let outcome = tokio::select! {
            outcome = &mut running => outcome?,
            error = interrupted => {
                shutdown.cancel();
                // A signal that arrived in the meantime must end the process.
                running.await?.and_then(|()| if signalled.is_cancelled() { Ok(()) } else { Err(error) })
            }
        };
        data_plane.stopping.cancel();
        rules.join_all().await;
        if let Some((common, remote)) = self.node.filter(|_| data_plane.keeps_serving()) {
            let stopped = runtime.shut_down().await;
            lifecycle.retired = Retired::begin(&data_plane, &common, remote, stopped);
        }
        outcome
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
pub fn remove_leftovers(Common { enabled, dirs, .. }: &Common, claims: &Claims) {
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
    if enabled.kubelet && !(enabled.ingress || enabled.dns || enabled.proxy) {
        // Otherwise a new table replaces it. It would expire by itself.
        let _ = WaitRules::new(&dirs.run_dir).remove();
    }
}
