//! `skiff server` and `skiff apiserver`: the checks before a start, joining, and the certificates.

use std::net::SocketAddr;
use std::sync::Arc;

use skiff_client::GrpcApi;
use skiff_client::dial::Dialer;
use skiff_cluster::certificates::{Identities, LiveCertificates};
use skiff_cluster::claims::Claims;
use skiff_cluster::expiry::publish::Machine;
use skiff_cluster::join::towards;
use skiff_cluster::node::renew::NodeCertificates;
use skiff_cluster::startup::Startup;
use skiff_cluster::startup::plan::Flags;
use skiff_cluster::token::{AGENT_GROUP, SERVER_GROUP, Token};
use skiff_cluster::{kubeconfig, node_name, port};
use skiff_ingress::{Authority, Own, Reserved};
use skiff_kit::graph::Graph;
use skiff_kit::tls::{Live, Trust};
use tokio::net::TcpListener;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use super::address::Tracker;
use super::components::{Start, add_control_plane};
use super::data_plane::RemoteApi;
use super::expiry;
use super::node::{Identity, Links};
use super::process::{Process, init_logging, remove_leftovers};
use super::retired::Lifecycle;
use crate::config::{Common, NodeConfig, ServerArgs, ServerConfig};

/// Runs until a signal, or until a part fails.
pub async fn run(args: ServerArgs) -> anyhow::Result<()> {
    init_logging("info,openraft=error,h2=warn,hyper=warn,tower=warn");
    let mut lifecycle = Lifecycle::new();
    let outcome = run_claimed(args, &mut lifecycle).await;
    lifecycle.finish(outcome).await
}

async fn run_claimed(args: ServerArgs, lifecycle: &mut Lifecycle) -> anyhow::Result<()> {
    let mut args = args.load_for_start()?;
    let kubeconfig = args.api.write_kubeconfig.as_ref();
    skiff_command::set_node(args.folders.flags().path("--write-kubeconfig", kubeconfig));
    args.towards = towards(&args.server);
    let config = ServerConfig::from_args(args.clone())?;
    config.control_plane.apiserver.check_files()?;
    skiff_store::Store::check_format(&config.node.common.dirs.data_dir.join("store"))?;
    // Before anything is touched that may be another server's; held until the last part has ended.
    let claims = Claims::take(&config.usage())?;
    config.node.check_node_ip()?;
    lifecycle.data_plane.inherit(&config.node.common);
    let token = args.join.token();
    let flags = Flags {
        server: !args.server.is_empty(),
        token: !matches!(token, Ok(None)),
        force_new_cluster: args.force_new_cluster,
        regenerate_missing_keys: args.regenerate_missing_keys,
    };
    let mut startup = Startup::check(&config.control_plane.settings, flags).await?;
    // The token of a server that has joined may be gone, with its file.
    let token = if flags.server && !startup.must_join() { None } else { token? };
    if let Some(token) = token.as_ref().filter(|_| startup.must_join()) {
        let token = token.parse()?;
        // Before the other members record this server's peer port.
        check_own_ports(&config.node.common).await?;
        startup.join(&config.control_plane.settings, &args.server.join(","), &token).await?;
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
        check_own_ports(&config.node.common).await?;
        port::check_api_port(config.node.common.ports.api).await?;
    }
    node_name::save(&config.node.common.dirs.data_dir, &config.node.common.node_name);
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
    config.node.check_routes()?;
    remove_leftovers(&config.node.common, &claims);
    run_with(config, claims, startup, tokens, args.server, None, lifecycle).await
}

/// Fails if one of the ports that each server chooses for itself is in use.
async fn check_own_ports(common: &Common) -> anyhow::Result<()> {
    for listener in common.own_listeners() {
        if matches!(listener.component, "store" | "kubelet") {
            port::bind(listener.address, listener.flag).await?;
        }
    }
    Ok(())
}

/// The API server alone: `config` has no other component.
pub async fn run_apiserver(
    config: ServerConfig,
    health: Option<TcpListener>,
) -> anyhow::Result<()> {
    anyhow::ensure!(
        !config.node.common.has_embedded_store,
        "a standalone API server needs an external store: set --datastore-endpoint to the URL of `skiff store` or etcd"
    );
    config.control_plane.apiserver.check_files()?;
    let claims = Claims::standalone(&config.usage())?;
    let startup = Startup::check(&config.control_plane.settings, Flags::default()).await?;
    run_with(config, claims, startup, Vec::new(), Vec::new(), health, &mut Lifecycle::new()).await
}

/// `servers` is the value of `--server`.
async fn run_with(
    ServerConfig { node: NodeConfig { common, components }, control_plane }: ServerConfig,
    mut claims: Claims,
    startup: Startup,
    tokens: Vec<(Token, &'static str)>,
    servers: Vec<String>,
    health: Option<TcpListener>,
    lifecycle: &mut Lifecycle,
) -> anyhow::Result<()> {
    let settings = control_plane.settings.clone();
    let identities = Identities::load_or_create(&settings)?;
    let (path, local_api) = (control_plane.kubeconfig.clone(), common.ports.local_api());
    kubeconfig::write(&path, local_api, &identities, &mut claims)?;
    let certificates = LiveCertificates::new(&identities)?;
    let reserved = Reserved::new(&common.cluster_domain, &settings.api_names.0);
    let names = vec!["localhost".to_owned(), common.node_name.clone()];
    let issuer =
        Authority::new(certificates.authority(), names, settings.local_ips.clone(), reserved);
    let identity = Identity {
        trust: certificates.cluster.clone(),
        serving: certificates.kubelet.clone(),
        ingress: Own::Issued(Arc::new(issuer)),
        reads_secrets: true,
        key: None,
    };
    let (mut graph, mut links, renew) =
        (Graph::default(), Links::default(), Arc::new(Notify::new()));
    let expiring = expiry::of_server(&control_plane, &components, certificates.authority());
    let tokens_key_pem = identities.tokens_key_pem.clone();
    let start = Start { startup, tokens, certificates: certificates.clone(), tokens_key_pem };
    let lost = links.address_lost.clone();
    let server = add_control_plane(
        &mut graph,
        control_plane,
        &common,
        start,
        &renew,
        lost.subscribe(),
        &links.conditions,
    );
    let machine =
        Machine { name: settings.node_name.clone(), api_address: Some(settings.api_address()) };
    graph.add("expiry", server.api.clone(), expiry::publisher(machine, expiring));
    links.several = Some(server.several);
    tracing::info!(node = common.node_name, address = %settings.node_ip, address_source = common.addresses.choice.to_string(), data = %settings.data_dir.display(), "starting");
    let admin = Live::new(&identities.admin)?;
    let remote = remote_api(local_api, server.servers, certificates.cluster.clone(), admin.clone());
    let node = Some((common.clone(), remote));
    let address = Some(Tracker { common, servers, embedded_store: server.embedded_store, lost });
    let renewed = move |identities: &Identities| {
        // The old certificate stays in use if the new one cannot be loaded.
        let _ = admin.replace(&identities.admin);
        match kubeconfig::write(&path, local_api, identities, &mut claims) {
            Ok(()) => tracing::info!("renewed this server's certificates"),
            Err(error) => {
                tracing::warn!("cannot write the renewed certificate to the kubeconfig: {error:#}")
            }
        }
    };
    let count_failure = || skiff_kubelet::metrics::SERVING_CERTIFICATE.renewal_errors.increment();
    let stopped = CancellationToken::new();
    let fresh = certificates.keep_fresh(
        settings,
        identities,
        renewed,
        links.conditions.on_renewal(count_failure),
        renew,
        stopped.clone(),
    );
    let fresh = skiff_kit::spawn(fresh);
    let outcome =
        Process { graph, api: server.api, components, identity, links, address, health, node }
            .run(lifecycle)
            .await;
    // With it go the claims.
    stopped.cancel();
    let _ = fresh.await;
    outcome
}

/// The API of this server's successor, or of another server.
fn remote_api(
    local: SocketAddr,
    servers: watch::Receiver<Vec<SocketAddr>>,
    trust: Arc<Trust>,
    admin: Arc<Live>,
) -> RemoteApi {
    Box::new(move || {
        let tls = NodeCertificates::client(&trust, &admin)?;
        let dialer =
            Dialer::new(&format!("https://{local}"), tls, "").map_err(anyhow::Error::msg)?;
        dialer.learn(&servers.borrow());
        Ok(GrpcApi::pooled(skiff_client::grpc::channel(dialer.clone()), dialer))
    })
}
