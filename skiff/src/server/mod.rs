//! `skiff server`: the parts of one process, wired. Who needs whom stands here and nowhere else.
//!
//! ```text
//!   store ──▶ encryption ──▶ apiserver ──┬──▶ controllers, scheduler, proxy, ingress, dns
//!                                        └──▶ kubelet ◀── containerd
//! ```

pub mod access;
pub mod address;
mod autoscaler;
mod cluster;
mod end;
pub mod firewall;
mod guard;
pub mod host_paths;
pub mod images;
pub mod leftovers;
mod manifests;
pub mod network;
mod nodes;
pub mod parts;
mod ranges;
mod readiness;
mod snapshots;
mod store;
mod trace;
mod virtual_ip;

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::Context;
use parking_lot::Mutex;
use skiff_apiserver::Core;
use skiff_apiserver::authn::User;
use skiff_apiserver::storage::encryption::Keyring;
use skiff_apiserver::storage::fence::ServerTerm;
use skiff_client::tunnel::Link;
use skiff_client::{Api, Target};
use skiff_cluster::ca_rotation::Follower;
use skiff_cluster::certificates::{Identities, LiveCertificates};
use skiff_cluster::epoch::Signer;
use skiff_cluster::join::towards;
use skiff_cluster::leadership::{self, Leadership, Work};
use skiff_cluster::members::Members;
use skiff_cluster::presence::Told;
use skiff_cluster::startup::Startup;
use skiff_cluster::startup::plan::Flags;
use skiff_cluster::token::{AGENT_GROUP, SERVER_GROUP, Token};
use skiff_ingress::Inspector;
use skiff_kit::graph::Graph;
use skiff_kit::pki::Ca;
use skiff_kit::tls::{Live, Trust};
use skiff_kubelet::config::shutdown::NodeShutdown;
use skiff_proto::resource;
use skiff_proxy::Counters;
use skiff_proxy::policy::Gate;
use skiff_store::kv::Kv;
use tokio::net::TcpListener;
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::claims::Claims;
use crate::config::{ServerArgs, ServerConfig, node_name};
use crate::systemd::{self, Alive};
use crate::{kubeconfig, port};
pub use end::stop_on_signal;

/// What parts leave for those that need them. A part reads only what a part that it needs
/// has written before it became ready.
#[derive(Default)]
pub struct Shared {
    /// The API of a server elsewhere, as this node's own user.
    remote: OnceLock<Arc<dyn Api>>,
    store: OnceLock<Arc<dyn Kv>>,
    core: OnceLock<Arc<Core>>,
    keyring: Keyring,
    containerd: OnceLock<std::path::PathBuf>,
    /// The embedded store's.
    members: OnceLock<Arc<Members>>,
    /// Whether the host still has the node IP.
    address: address::Tracker,
    virtual_ip: watch::Sender<skiff_apiserver::join::VirtualIp>,
    /// Of controllers and scheduler.
    leadership: Leadership,
    /// Where API servers are, and whether there have been several: then this node dies without its control plane.
    servers: Option<watch::Receiver<Vec<SocketAddr>>>,
    several: Option<watch::Receiver<bool>>,
    /// Where pods wait for their network policies, if these are enforced here.
    gate: OnceLock<Gate>,
    /// Connections of servers that cannot call this node.
    calls: Mutex<Option<mpsc::Receiver<Link>>>,
    /// Where the service proxy is asked how many connections there were.
    counters: Counters,
    /// Where the ingress is asked what becomes of a request.
    inspector: Inspector,
    /// Tells the kubelet that the host goes down.
    node_end: Arc<NodeShutdown>,
}

impl Shared {
    /// Of a process without control plane.
    pub fn remote(api: Arc<dyn Api>, leadership: Leadership) -> Self {
        Self { remote: OnceLock::from(api), leadership, ..Self::default() }
    }

    /// The same of a node that nobody may be able to call: servers speak over connections that it keeps ready.
    pub fn with_calls(self, calls: mpsc::Receiver<Link>) -> Self {
        Self { calls: Mutex::new(Some(calls)), ..self }
    }

    /// Makes the process follow or report a change of the host's address.
    pub fn with_address(self, address: address::Tracker) -> Self {
        Self { address, ..self }
    }

    /// For the one that answers them.
    fn take_calls(&self) -> Option<mpsc::Receiver<Link>> {
        self.calls.lock().take()
    }

    fn store(&self) -> anyhow::Result<Arc<dyn Kv>> {
        self.store.get().cloned().context("the store has not started")
    }

    fn members(&self) -> anyhow::Result<Arc<Members>> {
        self.members.get().cloned().context("the embedded store has not started")
    }

    /// Those that are known to run.
    fn servers(&self) -> Vec<SocketAddr> {
        self.servers.as_ref().map(|servers| servers.borrow().clone()).unwrap_or_default()
    }

    fn core(&self) -> anyhow::Result<Arc<Core>> {
        self.core.get().cloned().context("the API server has not started")
    }

    /// The API in this process, as one of upstream's component users; or the one elsewhere.
    fn api(&self, user: &str, groups: &[&str]) -> anyhow::Result<Arc<dyn Api>> {
        if let Some(remote) = self.remote.get() {
            return Ok(remote.clone());
        }
        Ok(self.core()?.as_user(User::new(user, groups)))
    }

    /// Runs `work` as `user` whenever this process leads. A standalone component competes for the Lease `lease`.
    async fn while_leading(
        &self,
        lease: &str,
        user: &str,
        part: skiff_kit::graph::Context,
        work: Work,
    ) -> anyhow::Result<()> {
        match &self.leadership {
            Leadership::Always => {
                work(self.api(user, &[])?, part.shutdown.clone(), part.ready()).await
            }
            Leadership::Leases(config, channel) => {
                let config =
                    skiff_client::election::Config { name: lease.to_owned(), ..(**config).clone() };
                leadership::run_with_lease(channel.clone(), config, part, work).await
            }
            Leadership::Server { terms, .. } => {
                leadership::run_in_server(
                    self.core()?,
                    User::new(user, &[]),
                    terms.clone(),
                    part,
                    work,
                )
                .await
            }
        }
    }

    /// On a server, an API that writes only while the server leads.
    fn leader_api(&self, user: &str) -> anyhow::Result<Option<Arc<dyn Api>>> {
        let Leadership::Server { terms, .. } = &self.leadership else { return Ok(None) };
        Ok(Some(self.core()?.as_leader(User::new(user, &[]), terms.clone())))
    }

    fn admin_api(&self) -> anyhow::Result<Arc<dyn Api>> {
        self.api("system:apiserver", &["system:masters"])
    }
}

/// What this machine shows as a node, and whom it believes.
pub struct NodeIdentity {
    pub trust: Arc<Trust>,
    /// Signs for others, on a server.
    pub authority: Option<watch::Receiver<Arc<Ca>>>,
    pub serving: Arc<Live>,
    /// Whether it may read all Secrets, as an ingress must that shows their certificates.
    pub reads_secrets: bool,
    /// On an agent, the certificates that its ingress requests from the servers.
    pub ingress_certificates: Option<Arc<skiff_ingress::Remote>>,
    /// Tells it from other machines that would take its name.
    pub key: Option<String>,
}

/// What every part is made from.
#[derive(Clone)]
pub struct Wiring {
    pub config: Arc<ServerConfig>,
    pub node: Arc<NodeIdentity>,
    pub shared: Arc<Shared>,
}

/// Runs until a signal, or until a part fails.
pub async fn run(args: ServerArgs) -> anyhow::Result<()> {
    skiff_kit::telemetry::init("info,openraft=error,h2=warn,hyper=warn,tower=warn");
    tell_panics();
    let mut args = args.load()?;
    args.towards = towards(&args.server);
    let config = ServerConfig::from_args(args.clone())?;
    access::check(&config)?;
    skiff_store::Store::check_format(&config.data_dir.join("store"))?;
    // Before anything is touched that may be another server's; held until the last part has ended.
    let claims = Claims::take(&config)?;
    config.check_node_ip()?;
    let token = args.join.token();
    let flags = Flags {
        server: !args.server.is_empty(),
        token: !matches!(token, Ok(None)),
        force_new_cluster: args.force_new_cluster,
        regenerate_missing_keys: args.regenerate_missing_keys,
    };
    let mut startup = Startup::check(&config.cluster_settings(), flags).await?;
    // The token of a server that has joined may be gone, with its file.
    let token = if flags.server && !startup.must_join() { None } else { token? };
    if let Some(token) = token.as_ref().filter(|_| startup.must_join()) {
        let token = token.parse()?;
        // Before the other members record this server's peer port.
        check_own_ports(&config).await?;
        startup.join(&config.cluster_settings(), &args.server.join(","), &token).await?;
    }
    let config = match startup.admission() {
        Some(admission) => {
            let effective = args.clone().of_cluster(&admission.settings);
            for flag in args.overridden_by(&effective) {
                tracing::warn!("ignoring --{flag}: a server that joins uses the cluster's value");
            }
            ServerConfig::from_args(effective)?
        }
        None => config,
    };
    // The member becomes a voter soon after its store starts. If it failed later, it could cost the cluster its quorum.
    if startup.is_admitted() {
        check_own_ports(&config).await?;
        port::check_api_port(config.api).await?;
    }
    node_name::save(&config);
    let has_joined = startup.admission().is_some();
    if flags.server && !has_joined {
        tracing::warn!("ignoring --server: this server has restored the cluster");
    }
    if token.is_some() && has_joined && !flags.server {
        tracing::warn!("ignoring the token: this server has already joined a cluster");
    }
    let agent_token = args.agent_token.token();
    if has_joined && !matches!(agent_token, Ok(None)) {
        tracing::info!("ignoring --agent-token: only the first server creates it");
    }
    let mut tokens = Vec::new();
    if !has_joined {
        for (text, group) in [(token, SERVER_GROUP), (agent_token?, AGENT_GROUP)] {
            tokens.extend(text.map(|text| text.parse()).transpose()?.map(|token| (token, group)));
        }
    }
    config.check_routes()?;
    leftovers::remove(&config, &claims);
    run_with(config, claims, Start { startup, server_urls: args.server, tokens, health: None })
        .await
}

/// Fails if one of the ports that each server chooses for itself is in use.
async fn check_own_ports(config: &ServerConfig) -> anyhow::Result<()> {
    for listener in config.own_listeners() {
        if matches!(listener.component, "store" | "kubelet") {
            port::bind(listener.address, listener.flag).await?;
        }
    }
    Ok(())
}

/// What a server begins with.
struct Start {
    startup: Startup,
    /// The value of `--server`.
    server_urls: Vec<String>,
    /// With which machines may join, each with its group.
    tokens: Vec<(Token, &'static str)>,
    health: Option<TcpListener>,
}

/// The API server alone: all other parts are left out of `config`.
pub async fn run_apiserver(
    config: ServerConfig,
    health: Option<TcpListener>,
) -> anyhow::Result<()> {
    anyhow::ensure!(
        config.datastore.is_some(),
        "a standalone API server needs an external store: set --datastore-endpoint to the URL of `skiff store` or etcd"
    );
    access::check(&config)?;
    let claims = Claims::of_parts(&config, &["apiserver"])?;
    let startup = Startup::check(&config.cluster_settings(), Flags::default()).await?;
    run_with(config, claims, Start { startup, server_urls: Vec::new(), tokens: Vec::new(), health })
        .await
}

async fn run_with(config: ServerConfig, mut claims: Claims, start: Start) -> anyhow::Result<()> {
    let settings = config.cluster_settings();
    let identities = Identities::load_or_create(&settings)?;
    kubeconfig::write(&config, &identities, &mut claims)?;
    let config = Arc::new(config);
    let shown = LiveCertificates::new(&identities)?;
    let (leading, is_leader) = watch::channel(false);
    let terms = watch::Sender::new(ServerTerm::none());
    let (servers, of_servers) = watch::channel(Vec::new());
    let (several, are_several) = watch::channel(false);
    let shared = Shared {
        leadership: Leadership::Server { leading: is_leader, terms: terms.subscribe() },
        address: address::Tracker::new(start.server_urls),
        servers: Some(of_servers),
        several: Some(are_several),
        ..Shared::default()
    };
    let wiring = Wiring {
        config: config.clone(),
        node: Arc::new(NodeIdentity {
            trust: shown.cluster.clone(),
            authority: Some(shown.authority()),
            serving: shown.kubelet.clone(),
            reads_secrets: true,
            ingress_certificates: None,
            key: None,
        }),
        shared: Arc::new(shared),
    };
    let mut graph = Graph::default();
    match &config.datastore {
        Some(datastore) => {
            store::add_datastore(
                &mut graph,
                wiring.clone(),
                datastore.clone(),
                start.startup.clone(),
            );
        }
        None => {
            let signer = Signer::new(&identities.tokens_key_pem);
            store::add_store(
                &mut graph,
                wiring.clone(),
                shown.clone(),
                signer,
                start.startup.clone(),
            );
            cluster::add_member_removal(&mut graph, wiring.clone());
            snapshots::add(&mut graph, wiring.clone());
        }
    }
    cluster::add_presence(&mut graph, wiring.clone(), Told { leading, terms, servers, several });
    let exchanged = Arc::new(Notify::new());
    let follower = Follower {
        renew: exchanged.clone(),
        trust: shown.cluster.clone(),
        regenerated: start.startup.regenerates_keys(),
    };
    cluster::add_ca_rotation(&mut graph, wiring.clone(), follower);
    cluster::add_encryption(&mut graph, wiring.clone(), identities.tokens_key_pem.clone());
    cluster::add_record(&mut graph, wiring.clone(), start.startup, start.tokens);
    parts::add_apiserver(
        &mut graph,
        wiring.clone(),
        shown.apiserver.clone(),
        identities.tokens_key_pem.clone(),
    );
    virtual_ip::add(&mut graph, wiring.clone(), shown.apiserver.clone(), exchanged.clone());
    manifests::add(&mut graph, wiring.clone());
    parts::add_on_the_api(&mut graph, &wiring);
    tracing::info!(node = config.node_name, address = %config.node_ip, address_source = config.node_ip_choice.to_string(), data = %config.data_dir.display(), "starting");
    let stopped = CancellationToken::new();
    let renewed = {
        let config = config.clone();
        move |identities: &Identities| {
            let written = kubeconfig::write(&config, identities, &mut claims);
            match written {
                Ok(()) => tracing::info!("renewed this server's certificates"),
                Err(error) => tracing::warn!(
                    "cannot write the renewed certificate to the kubeconfig: {error:#}"
                ),
            }
        }
    };
    let count_failure = || skiff_kubelet::metrics::SERVING_CERTIFICATE.renewal_errors.increment();
    let fresh =
        shown.keep_fresh(settings, identities, renewed, count_failure, exchanged, stopped.clone());
    let fresh = skiff_kit::spawn(fresh);
    let alive = answers(wiring.shared.clone());
    let outcome = run_graph(graph, wiring, alive, start.health).await;
    // With it go the claims.
    stopped.cancel();
    let _ = fresh.await;
    outcome
}

/// A request through all of the API server and the store. Before it is there, nothing can hang.
fn answers(shared: Arc<Shared>) -> Alive {
    Box::new(move || {
        let api = shared.api("system:apiserver", &["system:masters"]);
        Box::pin(async move {
            if let Ok(api) = api {
                // Also that it cannot be told is an answer.
                let _ = api.get(&Target::one(&resource::NAMESPACES, "", "default")).await;
            }
        })
    })
}

/// Runs the parts until a signal, or until one fails. `health` is where probes ask. If the host's
/// address changes, it stops them and fails with [`address::Moved`].
pub async fn run_graph(
    graph: Graph,
    wiring: Wiring,
    alive: Alive,
    health: Option<TcpListener>,
) -> anyhow::Result<()> {
    let signalled = CancellationToken::new();
    let shutdown = signalled.child_token();
    skiff_kit::spawn(end::stop_node_on_signal(signalled.clone(), wiring.clone()));
    let (left, waited_for) = watch::channel(graph.parts());
    let mut beside = JoinSet::new();
    beside.spawn(systemd::keep_telling(alive));
    if let Some(listener) = health {
        beside.spawn(crate::health::serve(listener, waited_for));
    }
    let report = |part: &'static str, after: Duration| {
        tracing::info!(component = part, after_ms = after.as_millis() as u64, "ready");
        left.send_modify(|left| *left = left.saturating_sub(1));
        if *left.borrow() == 0 {
            started();
        }
    };
    let mut running = std::pin::pin!(graph.run(shutdown.clone(), report));
    let moved = tokio::select! {
        outcome = &mut running => return outcome,
        moved = address::track(&wiring) => moved,
    };
    shutdown.cancel();
    running.await?;
    // A signal that arrived in the meantime must end the process.
    if signalled.is_cancelled() { Ok(()) } else { Err(moved.into()) }
}

/// A panic that nobody catches costs the task that it is in. It is told like the others.
pub fn tell_panics() {
    std::panic::set_hook(Box::new(|info| {
        let backtrace = std::backtrace::Backtrace::force_capture();
        tracing::error!("uncaught panic: {info}\n{backtrace}");
    }));
}

pub fn started() {
    systemd::tell("READY=1");
}
