//! The components of a node.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use skiff_apiserver::authn::User;
use skiff_client::tunnel::Link;
use skiff_cluster::directories::RUN_DIR;
use skiff_cluster::leadership::Ready;
use skiff_cluster::port;
use skiff_handover::WaitRules;
use skiff_ingress::{Inspector, LeaderApi};
use skiff_kit::graph::Context;
use skiff_kit::tls::{Acceptor, Live, Trust};
use skiff_kubelet::NodeServer;
use skiff_kubelet::network::Cni;
use skiff_kubelet::setup::host_paths;
use skiff_proxy::pod_network::path_check;
use skiff_proxy::policy::Gate;
use skiff_proxy::{Counters, Mode, pod_network};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::access::{Access, Component, component};
use super::conditions::{self, Conditions};
use super::data_plane::DataPlane;
use super::{guard, trace};
use crate::config::ingress::Ingress;
use crate::config::kubelet::Kubelet;

/// The certificates that this machine presents, and the CAs that it trusts.
pub struct Identity {
    pub trust: Arc<Trust>,
    pub serving: Arc<Live>,
    /// For the ingress's hosts that have no Secret.
    pub ingress: skiff_ingress::Own,
    /// Whether the API lets its ingress read all Secrets.
    pub reads_secrets: bool,
    /// On an agent, the hash of the key that keeps other machines from taking its name.
    pub key: Option<String>,
}

/// By component. Each has a message while its component cannot do its job.
pub type Problems = BTreeMap<&'static str, watch::Receiver<Option<String>>>;

/// What the components of one process exchange without the API.
#[derive(Default)]
pub struct Links {
    /// Where pods wait for their NetworkPolicies, if these are enforced here.
    pub gate: Option<Gate>,
    pub counters: Counters,
    pub inspector: Inspector,
    pub failed_lookups: skiff_dns::FailedLookups,
    /// `None` without the built-in pod network.
    pub paths: Option<path_check::Checker>,
    /// Has a message while the host lacks the node IP.
    pub address_lost: watch::Sender<Option<String>>,
    /// Has a message while the pod network's rules cannot be written.
    pub rules_error: Option<watch::Receiver<Option<String>>>,
    /// On an agent, the connections over which servers call the kubelet.
    pub calls: Option<mpsc::Receiver<Link>>,
    /// On a server, whether there have been several.
    pub several: Option<watch::Receiver<bool>>,
    pub problems: Problems,
    pub conditions: Conditions,
    /// `None` if this process has no table that makes clients wait.
    pub wait_rules: Option<WaitRules>,
    /// In `userspace` mode, it is cancelled once the relay listens.
    pub relay_started: Option<CancellationToken>,
    /// Cancelled once the host's requirements have been tested.
    pub host_tested: CancellationToken,
}

impl Links {
    /// Follows the problem of a component that carries traffic. Call the result when the component starts.
    fn follow(
        &mut self,
        name: &'static str,
        kind: &'static str,
        problem: &watch::Sender<Option<String>>,
    ) -> impl FnOnce(Ready) -> Ready + use<> {
        self.problems.insert(name, problem.subscribe());
        self.conditions.follow(kind, problem.subscribe());
        let conditions = self.conditions.clone();
        move |ready| conditions.watch_start(kind, ready)
    }
}

pub fn proxy(
    config: skiff_proxy::Config,
    links: &mut Links,
    data_plane: Arc<DataPlane>,
) -> Component<Access> {
    let (counters, handover) = (links.counters.clone(), data_plane.handover.clone());
    let config = skiff_proxy::Config { counters, handover, ..config };
    let watch_start = links.follow("proxy", conditions::PROXY, &config.problem);
    let policies = links.gate.clone();
    links.relay_started = (config.mode == Mode::Userspace).then(CancellationToken::new);
    let starting = links.relay_started.clone().map(CancellationToken::drop_guard);
    component(|access: Access, part: Context| {
        let node = data_plane.api(access.as_node(&config.node_name));
        let api = data_plane.api(access.as_user("system:kube-proxy", &["system:node-proxier"]));
        data_plane.run("proxy", part, |shutdown, ready| async move {
            let mut sysctls = JoinSet::new();
            sysctls.spawn(skiff_proxy::keep_sysctls(node.clone(), &config));
            let mut announcer = JoinSet::new();
            announcer.spawn(skiff_proxy::announcer::run(node, &config, shutdown.clone()));
            let ready = Box::new(|| {
                drop(starting);
                ready();
            });
            skiff_proxy::run(api, config, policies, shutdown, watch_start(ready)).await?;
            announcer.join_next().await;
            Ok(())
        })
    })
}

pub fn ingress(
    Ingress { mut config, tls_listen }: Ingress,
    identity: &Identity,
    links: &mut Links,
    data_plane: Arc<DataPlane>,
) -> Component<Access> {
    const USER: &str = "system:ingress";
    let (own, secrets) = (identity.ingress.clone(), identity.reads_secrets);
    config.tls = Some(skiff_ingress::Tls { listen: tls_listen, own, secrets });
    config.inspector = links.inspector.clone();
    config.handover = data_plane.handover.clone();
    let watch_start = links.follow("ingress", conditions::INGRESS, &config.problem);
    links.conditions.follow(conditions::GATEWAY_PORT, config.gateway_problem.subscribe());
    let relay = links.relay_started.clone().zip(links.problems.get("proxy").cloned());
    component(|access: Access, part: Context| {
        match &access {
            Access::Local(core, leadership) => {
                config.leading = leadership.leading.clone();
                let api = core.as_leader(User::new(USER, &[]), leadership.terms.clone());
                config.leader_api = Some(LeaderApi(data_plane.api(api)));
            }
            Access::Remote(_, election) => {
                config.leading = watch::channel(true).1;
                config.election = election.as_ref().map(|(lease, _)| (**lease).clone());
            }
        }
        let api = data_plane.api(access.as_user(USER, &[]));
        data_plane.run("ingress", part, |shutdown, ready| async move {
            // Without nftables, nothing else keeps the ingress from answering the relay's clients.
            if let Some((started, mut problem)) = relay {
                let failed = async { _ = problem.wait_for(Option::is_some).await };
                shutdown.run_until_cancelled(started.run_until_cancelled(failed)).await;
            }
            Ok(skiff_ingress::run(api, config, shutdown, watch_start(ready)).await?)
        })
    })
}

pub fn dns(
    mut config: skiff_dns::Config,
    links: &mut Links,
    data_plane: Arc<DataPlane>,
) -> Component<Access> {
    config.handover = data_plane.handover.clone();
    config.failed_lookups = links.failed_lookups.clone();
    let watch_start = links.follow("dns", conditions::DNS, &config.problem);
    component(|access: Access, part: Context| {
        let api = data_plane.api(access.as_user("system:dns", &[]));
        data_plane.run("dns", part, |shutdown, ready| async move {
            Ok(skiff_dns::run(api, config, shutdown, watch_start(ready)).await?)
        })
    })
}

pub fn pod_network(config: pod_network::Config, links: &mut Links) -> Component<(Access, ())> {
    let (checker, requests) = path_check::channel();
    links.paths = Some(checker);
    // `nft flush ruleset` also removes the table for restarts.
    let wait_rules = links.wait_rules.clone();
    let on_flush = move || {
        wait_rules.iter().for_each(WaitRules::restore);
        Ok(())
    };
    let conditions = links.conditions.clone();
    component(|(api, ()): (Access, ()), part: Context| async move {
        let ready = conditions.watch_start(conditions::POD_NETWORK, part.ready());
        let api = api.as_node(&config.node_name);
        let mut paths = JoinSet::new();
        paths.spawn(path_check::run(api.clone(), config.clone(), requests, part.shutdown.clone()));
        pod_network::run(api, config, Arc::new(on_flush), part.shutdown.clone(), ready).await
    })
}

/// It waits for containerd and for the pod network, which provide no values.
pub fn kubelet<I: Send + 'static>(
    config: Kubelet,
    identity: Identity,
    links: Links,
) -> Component<(Access, I)> {
    component(|(api, _), part| run_kubelet(config, api, identity, links, part))
}

async fn run_kubelet(
    config: Kubelet,
    api: Access,
    identity: Identity,
    links: Links,
    part: Context,
) -> anyhow::Result<()> {
    let Links {
        gate,
        counters,
        inspector,
        failed_lookups,
        paths,
        address_lost,
        rules_error,
        mut calls,
        mut several,
        conditions,
        host_tested,
        ..
    } = links;
    let ready = conditions.watch_start(conditions::KUBELET, part.ready());
    // The node must not be Ready, or start a container, before that.
    host_tested.cancelled().await;
    let Kubelet { setup, dirs, .. } = &config;
    let runtime = Arc::new(setup.connect().await?);
    config.registries.publish(&dirs.run_dir);
    runtime.check_registries_file();
    let netns_dir =
        (dirs.run_dir == Path::new(RUN_DIR)).then(|| host_paths::prepare(setup)).flatten();
    let cni = Cni::new(setup.network.clone()).with_shared_netns_dir(netns_dir);
    let cni = cni.with_rules_error(rules_error);
    let tracer = trace::tracer(&counters, &inspector, paths, gate.clone(), failed_lookups);
    let network = guard::network(cni, gate, address_lost.subscribe());
    let api = api.as_node(&setup.kubelet.node_name);
    let tls = Acceptor::live(identity.serving.clone(), identity.trust)?;
    skiff_kubelet::metrics::SERVING_CERTIFICATE.track(&identity.serving);
    // Kept over a second run: the first one's tasks may have theirs for a moment longer.
    let socket = port::take(dirs, config.listen, "--kubelet-port").await?.into_std()?;
    let mut health = JoinSet::new();
    if let Some(port) = config.health_port {
        health.spawn(super::health::serve_kubelet(port));
    }
    let mut run = |among_others: bool, stop: CancellationToken, ready: Ready| {
        let server = NodeServer {
            listener: TcpListener::from_std(socket.try_clone()?)?,
            links: calls.take(),
            tls: tls.clone(),
            tracer: Some(tracer.clone()),
            services: config.has_proxy.then(|| trace::services(&counters)),
            ingress: Some(trace::ingress(&inspector)),
        };
        let mut settings = skiff_kubelet::Config {
            key: identity.key.clone(),
            problems: conditions.subscribe(),
            ..setup.kubelet.clone()
        };
        // A node whose control plane can outlive it renews its Lease as upstream does.
        if among_others {
            let usual = skiff_kubelet::Config::new(&settings.node_name, settings.node_ip);
            settings.lease_renew_interval = usual.lease_renew_interval;
            settings.lease_duration = usual.lease_duration;
        }
        let (api, runtime, network) = (api.clone(), runtime.clone(), network.clone());
        anyhow::Ok(skiff_kubelet::run(api, runtime, network, settings, Some(server), stop, ready))
    };
    let among_others = several.as_mut().is_some_and(|known| *known.borrow_and_update());
    let stop = part.shutdown.child_token();
    let mut running = run(among_others, stop.clone(), ready)?;
    tokio::select! {
        ran = &mut running => return Ok(ran?),
        () = others_come(&mut several, among_others) => stop.cancel(),
    }
    // Containers keep running, and the kubelet adopts them again with another heartbeat.
    running.await?;
    if !part.shutdown.is_cancelled() {
        run(true, part.shutdown.clone(), Box::new(|| ()))?.await?;
    }
    Ok(())
}

/// Returns when the first other server is there.
async fn others_come(several: &mut Option<watch::Receiver<bool>>, are_there: bool) {
    if let Some(several) = several.as_mut().filter(|_| !are_there)
        && several.wait_for(|several| *several).await.is_ok()
    {
        return;
    }
    std::future::pending().await
}
