//! Each part as its own process: `skiff apiserver`, `controllers`, `scheduler`, `kubelet`, `proxy`, `ingress`, `dns`
//! (and `skiff store`). The code is that of `skiff server`; only here it meets the API of another process, as the user
//! that its kubeconfig names.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::Context;
use skiff_cli::{Global, connect};
use skiff_client::GrpcApi;
use skiff_client::dial::Dialer;
use skiff_client::grpc::{Channel, Server};
use skiff_cluster::claims::Claims;
use skiff_cluster::clock::until_outside;
use skiff_cluster::expiry::inventory;
use skiff_cluster::node::connector::Connector;
use skiff_cluster::node::guard::Guard;
use skiff_cluster::node::renew::{self, others_trusted};
use skiff_cluster::node::{servers, version};
use skiff_cluster::{node_name, port};
use skiff_kit::graph::Graph;
use skiff_kit::pki::{Identity, fresh_during};
use skiff_kit::tls::{Live, Trust};

use super::access::Access;
use super::address::Tracker;
use super::expiry;
use super::node::{self, Links};
use super::process::{Process, init_logging, remove_leftovers};
use super::retired::Lifecycle;
use crate::config::ServerConfig;
use crate::config::roles::{Client, Role};
use crate::config::standalone::Standalone;

/// A kubeconfig whose certificate nears its end is read so often, until it has another.
const LOOK: Duration = Duration::from_secs(60);

pub async fn run(global: &Global, role: Role) -> anyhow::Result<()> {
    init_logging("info,h2=warn,hyper=warn,tower=warn");
    match role {
        Role::Apiserver(args) => {
            let health = match args.health.health_address {
                Some(address) => Some(port::bind(address, "--health-address").await?),
                // It answers them itself, on its own port.
                None => None,
            };
            super::server::run_apiserver(ServerConfig::from_args(args.server())?, health).await
        }
        Role::Client(mut role) => {
            // A node's certificate is authorized for its own name only.
            if let Client::Kubelet(args) = &mut role
                && args.machine.node_name.is_none()
            {
                let server = kubeconfig(global).ok();
                args.machine.node_name =
                    server.and_then(|server| node_name::from_certificate(&server.cert_pem));
            }
            over_the_api(global, Standalone::new(role)?).await
        }
    }
}

async fn over_the_api(global: &Global, role: Standalone) -> anyhow::Result<()> {
    let Standalone { name, user, health, election, components, common } = role;
    let health = port::bind(health, "--health-address").await?;
    let server = kubeconfig(global).with_context(|| {
        format!(
            "skiff {name} needs its own kubeconfig: run `skiff kubeconfig --user {user} --server URL -o FILE` on a \
             server, then pass --kubeconfig FILE"
        )
    })?;
    let claims = common.as_ref().map(|common| Claims::standalone(&components.usage(&common.dirs)));
    let (claims, mut guard) = (claims.transpose()?.unwrap_or_default(), Arc::<Guard>::default());
    if let Some(common) = common.as_ref().filter(|_| components.kubelet.is_some()) {
        node_name::save(&common.dirs.data_dir, &common.node_name);
        remove_leftovers(common, &claims);
        guard = Guard::load(&common.dirs.data_dir)?;
    }
    let shown =
        Live::new(&certificate(&server)).context("load the kubeconfig's client certificate")?;
    let trust = Trust::new(&server.ca_pem).context("load the kubeconfig's CA")?;
    let tls = renew::NodeCertificates::client(&trust, &shown)?;
    let dialer = Dialer::new(&server.url, tls, &server.tls_name).map_err(anyhow::Error::msg)?;
    let channel = guard.channel(dialer.clone());
    let api = GrpcApi::on(channel.clone());
    let connector = Connector::new(channel.clone(), guard, dialer.clone());
    let pooled = GrpcApi::pooled(channel.clone(), connector);
    let access = Access::Remote(pooled.clone(), election.map(|config| (Arc::new(config), pooled)));
    let identity = node::Identity {
        trust: trust.clone(),
        serving: shown.clone(),
        ingress: skiff_ingress::Own::Fixed(shown.clone()),
        reads_secrets: components.ingress.is_some(),
        key: None,
    };
    let client = shown.clone();
    let _expiring =
        expiry::of_client(&components, move || inventory::kubeconfig(&client.pem().cert_pem));
    let (mut graph, links, global) = (Graph::default(), Links::default(), global.clone());
    let api = graph.add("connection", (), move |(), part| async move {
        // The other components wait for a server by themselves.
        part.ready_with(access)();
        let works = async {
            tokio::join!(
                part.shutdown.run_until_cancelled(keep_fresh(&global, &shown, &trust, server)),
                part.shutdown.run_until_cancelled(follow_authorities(&channel, &trust)),
                servers::follow(api, dialer, None, part.shutdown.clone()),
            )
        };
        tokio::select! {
            _ = works => Ok(()),
            why = version::too_far(&channel) => Err(why),
        }
    });
    let address = common.filter(|_| components.kubelet.is_some() || components.proxy.is_some());
    let lost = links.address_lost.clone();
    let address =
        address.map(|common| Tracker { common, servers: Vec::new(), embedded_store: None, lost });
    tracing::info!(component = name, "starting");
    let (health, node) = (Some(health), None);
    Process { graph, api, components, identity, links, address, health, node }
        .run(&mut Lifecycle::new())
        .await
}

fn kubeconfig(global: &Global) -> anyhow::Result<Server> {
    let named = global.kubeconfig.is_some() || std::env::var_os("KUBECONFIG").is_some();
    // Not the administrator's, which is what a client would take.
    anyhow::ensure!(named, "neither --kubeconfig nor KUBECONFIG is set");
    let caller = connect::who(global)?;
    if !caller.options.proxy_url.is_empty() {
        tracing::warn!("proxy-url is not supported for a component: connecting directly");
    }
    let server = caller.server;
    anyhow::ensure!(!server.ca_pem.is_empty(), "the kubeconfig has no certificate authority");
    anyhow::ensure!(!server.cert_pem.is_empty(), "the kubeconfig has no client certificate");
    Ok(server)
}

fn certificate(server: &Server) -> Identity {
    Identity { cert_pem: server.cert_pem.clone(), key_pem: server.key_pem.clone() }
}

/// The cluster's word counts as long as a server says it that is believed.
async fn follow_authorities(channel: &Channel, trust: &Trust) {
    loop {
        let others = others_trusted(channel, &trust.pem()).await;
        match trust.replace(&others) {
            Ok(()) => tracing::info!("loaded the cluster's new CA bundle"),
            Err(error) => tracing::warn!(%error, "cannot parse the cluster's new CA bundle"),
        }
    }
}

/// Whoever writes the kubeconfig anew before its certificate ends, or its authority is exchanged for another, need not
/// start the part again.
async fn keep_fresh(global: &Global, shown: &Live, trust: &Trust, mut server: Server) {
    let mut authorities = trust.pem();
    loop {
        tokio::select! {
            () = until_outside(fresh_during(&server.cert_pem).unwrap_or(SystemTime::UNIX_EPOCH..SystemTime::UNIX_EPOCH)) => {}
            _ = trust.other_than(&authorities) => {}
        }
        match kubeconfig(global) {
            Ok(new) if new.cert_pem != server.cert_pem => match shown.replace(&certificate(&new)) {
                Ok(()) => {
                    tracing::info!("loaded the kubeconfig's new client certificate");
                    (server, authorities) = (new, trust.pem());
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot load the kubeconfig's new client certificate")
                }
            },
            Ok(_) => {}
            Err(error) => tracing::debug!("cannot reload the kubeconfig: {error:#}"),
        }
        tokio::time::sleep(LOOK).await;
    }
}
