//! What each host runs: the real components, wired as in `skiff/src/run`.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, try_join_all};
use skiff_apiserver::Core;
use skiff_apiserver::authn::{NODES, User};
use skiff_apiserver::storage::fence::ServerTerm;
use skiff_client::election;
use skiff_cluster::leadership::{Ready, Work, run_in_server};
use skiff_cluster::presence::{Presence, Told};
use skiff_controllers::{Autoscaling, NodeGroup};
use skiff_kit::cidr::Cidr;
use skiff_kit::graph::Graph;
use skiff_kubelet::testing::runtime::FakeNetwork;
use skiff_store::background::Background;
use skiff_store::kv::{KeyRange, Kv, WatchMessage, WatchRequest};
use skiff_store::testing::disk::SimDisk;
use skiff_store::testing::network::{Door, Network, url};
use skiff_store::{InitialMember, Ports, Store};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::client::{Client, Route};
use super::kv::FaultyKv;
use super::node_group::{self, FakeProvider, StartingNetwork};
use super::shared::{Endpoint, has_bug, random_below, shared};
use crate::os::sleep_ms;
use crate::plan::{Bug, Component, Host, Plan};

/// The components that elect a leader, each with its name and its user.
fn leaders(plan: &Plan) -> impl Iterator<Item = (Component, &'static str, User)> + use<> {
    let all = [
        (Component::Controllers, "kube-controller-manager", "system:kube-controller-manager"),
        (Component::Scheduler, "kube-scheduler", "system:kube-scheduler"),
        (Component::ClusterAutoscaler, "cluster-autoscaler", "system:kube-controller-manager"),
    ];
    let used = all.into_iter().take(if plan.group_max > 0 { 3 } else { 2 });
    used.map(|(component, name, user)| (component, name, User::new(user, &[])))
}

pub fn store_config(index: usize, servers: usize) -> skiff_store::Config {
    let member = |at| InitialMember { name: format!("server-{at}"), peer_urls: vec![url(at)] };
    skiff_store::Config {
        initial_cluster: (0..servers).map(member).collect(),
        peer_urls: vec![url(index)],
        // Copying files and idle heartbeats would otherwise take most of a run's time.
        log_segment_bytes: 1 << 20,
        max_request_bytes: 256 << 10,
        engine_segment_bytes: 256 << 10,
        heartbeat_ms: 300,
        election_timeout_ms: 1500,
        ..skiff_store::Config::new(member(index).name, format!("/server-{index}/store"))
    }
}

pub async fn server(
    index: usize,
    plan: Plan,
    disk: SimDisk,
    network: Network,
) -> anyhow::Result<()> {
    let ports = Ports {
        disk: Arc::new(disk),
        background: Background::Simulated(Arc::new(|_| Duration::from_millis(1 + random_below(3)))),
        transport: Some(network.transport(index)),
    };
    let config = store_config(index, plan.servers);
    let store = Store::open_on(config.clone(), ports).await?;
    let handle = Handle::current();
    network.wire().doors[index] = Some(Door { handle: handle.clone(), receiver: store.receiver() });
    tokio::spawn(record_commits(store.clone()));
    store.watch_leader().wait_for(Option::is_some).await?;

    let kv = Arc::new(FaultyKv { server: index, store: store.clone() });
    let address = SocketAddr::from(([192, 168, 1, index as u8 + 1], 6443));
    let (leading, servers, several, problem) = Default::default();
    let told =
        Told { leading, servers, several, problem, terms: watch::Sender::new(ServerTerm::none()) };
    let (terms, servers) = (told.terms.subscribe(), told.servers.subscribe());
    let members = Box::new(move || Some(plan.servers));
    let presence =
        Presence { kv: kv.clone(), name: config.name, address, lacks: Vec::new(), members, told };
    tokio::spawn(async move { presence.keep(CancellationToken::new()).await });

    let member = store.clone();
    let config = skiff_apiserver::Config {
        // Barely enough, so that addresses and ports are reused.
        service_cidr: Cidr::v4([10, 43, 0, 0], 28).into(),
        node_port_range: (30000, 30011),
        advertise: Some((address.ip(), address.port())),
        servers: Some(servers),
        has_majority: Some(Arc::new(move || member.status().leader != 0)),
        ..Default::default()
    };
    let core = Core::new(kv, config).await?;
    shared().endpoints.insert(index, Endpoint { handle, core: core.clone(), store });
    if plan.standalone {
        return std::future::pending().await;
    }
    let mut graph = Graph::default();
    for (component, name, user) in leaders(&plan) {
        let (core, terms, group_max) = (core.clone(), terms.clone(), plan.group_max);
        let unfenced = has_bug(Bug::NoFencing).then(|| core.as_user(user.clone()));
        let work: Work = Box::new(move |api, stop, ready| {
            let route = Route::InProcess(unfenced.clone().unwrap_or(api));
            lead(Host::Server(index), component, group_max, route, stop, ready)
        });
        graph.add(name, (), move |(), part| run_in_server(core, user, terms, part, work));
    }
    graph.run(CancellationToken::new(), |_, _| {}).await
}

async fn record_commits(store: Arc<Store>) {
    loop {
        let start_revision = shared().history.revision + 1;
        let range = KeyRange::Prefix("/".into());
        if let Ok(mut watch) =
            store.watch(WatchRequest { range, start_revision, prev_kv: false }).await
        {
            while let Some(message) = watch.messages.recv().await {
                if let WatchMessage::Events { events, .. } = message {
                    shared().record(events);
                }
            }
        }
        sleep_ms(10).await;
    }
}

/// Runs a component for one term.
fn lead(
    host: Host,
    component: Component,
    group_max: usize,
    route: Route,
    stop: CancellationToken,
    ready: Ready,
) -> BoxFuture<'static, anyhow::Result<()>> {
    shared().terms += 1;
    let api = Client::new(host, component, shared().terms, route);
    tracing::info!("{component:?} on {host:?} begins a term");
    Box::pin(async move {
        if component == Component::Scheduler {
            return Ok(skiff_scheduler::run(api, Default::default(), stop, ready).await?);
        }
        if component == Component::ClusterAutoscaler {
            let group = NodeGroup { name: node_group::NAME.into(), least: 0, most: group_max };
            let delay = Duration::from_secs(60);
            let settings =
                Autoscaling { groups: vec![group], unneeded_time: delay, delay_after_add: delay };
            let (provider, problem) = (Arc::new(FakeProvider), watch::Sender::new(None));
            let simulate = skiff_scheduler::simulate;
            skiff_controllers::autoscale(api, settings, provider, simulate, problem, stop, ready)
                .await;
            return Ok(());
        }
        shared().leader = Some(host);
        let cluster_cidr = Some(Cidr::v4([10, 42, 0, 0], 16).into());
        let config = skiff_controllers::Config { cluster_cidr, ..Default::default() };
        Ok(skiff_controllers::run(api, config, stop, ready).await?)
    })
}

pub async fn manager(host: Host, plan: Plan) -> anyhow::Result<()> {
    let Plan { servers, group_max, .. } = plan;
    let components = leaders(&plan).map(|(component, name, user)| async move {
        let user = Arc::new(user);
        let route = |lease| Route::Remote { user: user.clone(), servers, lease };
        let (announce, mut terms) = watch::channel(None);
        let config = election::Config::new(name, format!("{host:?}-{}", random_below(u64::MAX)));
        let api = Client::new(host, component, 0, route(None));
        tokio::spawn(election::stand_for_terms(api, config, announce, CancellationToken::new()));
        loop {
            let begun = terms.wait_for(|lease| lease.as_ref().is_some_and(|l| !l.term.is_over()));
            let lease = begun.await?.clone().expect("a term");
            let (term, stop) = (lease.term.clone(), CancellationToken::new());
            let mut work =
                lead(host, component, group_max, route(Some(lease)), stop.clone(), Box::new(|| ()));
            tokio::select! {
                biased;
                () = term.over() => stop.cancel(),
                ended = &mut work => return ended,
            }
            work.await?;
        }
    });
    try_join_all(components.collect::<Vec<_>>()).await.map(drop)
}

/// Only the machines of the node group have a `network_ms`.
pub async fn node(
    index: usize,
    servers: usize,
    network: Arc<FakeNetwork>,
    network_ms: Option<u64>,
) -> anyhow::Result<()> {
    let network = Arc::new(StartingNetwork { network, ready_ms: network_ms.unwrap_or(0) });
    let name = format!("node-{index}");
    let address = IpAddr::from([192, 168, 2, index as u8 + 1]);
    let mut config = skiff_kubelet::Config::new(&name, address);
    [config.root_dir, config.volumes_dir, config.log_dir] =
        ["kubelet", "volumes", "logs"].map(|directory| format!("/{name}/{directory}").into());
    config.eviction.hard = Default::default();
    config.cluster_dns = vec![address];
    config.labels.extend(network_ms.map(|_| (node_group::LABEL.into(), node_group::NAME.into())));
    let user = Arc::new(User::new(&format!("system:node:{name}"), &[NODES]));
    let route = Route::Remote { user, servers, lease: None };
    let api = Client::new(Host::Node(index), Component::Kubelet, 0, route);
    let (runtime, stop) = (shared().runtimes[index].clone(), CancellationToken::new());
    Ok(skiff_kubelet::run(api, runtime, network, config, None, stop, Box::new(|| ())).await?)
}
