//! `skiff agent`: a node of a cluster whose server is elsewhere. It joins once, with a token, and is known by its own
//! certificate from then on. Its parts are the server's, over the API of another machine; what they have set up in
//! the kernel and in containerd goes on while that one is away.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use skiff_client::dial::Dialer;
use skiff_client::grpc::Channel;
use skiff_client::{Api, GrpcApi};
use skiff_cluster::claims::Claims;
use skiff_cluster::expiry::publish::Machine;
use skiff_cluster::node::connector::Connector;
use skiff_cluster::node::credentials::Credentials;
use skiff_cluster::node::guard::Guard;
use skiff_cluster::node::holder::{Duplicate, Holder};
use skiff_cluster::node::join::{self, NodeSettings};
use skiff_cluster::node::removed::{self, Removed};
use skiff_cluster::node::{renew, servers, tunnels, version};
use skiff_cluster::node_name;
use skiff_cluster::offline_cache::{self, OfflineCache};
use skiff_ingress::{Own, Remote, Signer};
use skiff_kit::graph::Graph;
use skiff_kit::tls::{Live, Trust};
use skiff_kubelet::metrics::{CLIENT_CERTIFICATE, SERVING_CERTIFICATE};
use skiff_proto::Status;
use skiff_proto::grpc::join::IngressCertificateRequest;
use skiff_proto::grpc::join::join_client::JoinClient;
use tokio::sync::mpsc;

use super::access::Access;
use super::address::Tracker;
use super::conditions::Conditions;
use super::data_plane::RemoteApi;
use super::expiry;
use super::node::{Identity, Links};
use super::process::{Process, init_logging, remove_leftovers};
use super::retired::Lifecycle;
use crate::config::{AgentArgs, Common, NodeConfig};

/// How long containers have to exit when this node must stop them: the default of a pod.
const STOP_GRACE: Duration = Duration::from_secs(30);
/// Of servers, that the kubelet has not taken yet.
const WAITING_CALLS: usize = 16;

/// Runs until a signal, or until a part fails.
pub async fn run(args: AgentArgs) -> anyhow::Result<()> {
    init_logging("info,h2=warn,hyper=warn,tower=warn");
    let mut lifecycle = Lifecycle::new();
    let outcome = run_claimed(args, &mut lifecycle).await;
    lifecycle.finish(outcome).await
}

async fn run_claimed(args: AgentArgs, lifecycle: &mut Lifecycle) -> anyhow::Result<()> {
    let args = args.load()?;
    skiff_command::set_node(args.folders.flags());
    // What all nodes must agree on is known once this one has joined; its folders are its own.
    let config = args.config(&Default::default())?;
    let (common, data_dir) = (&*config.common, &config.common.dirs.data_dir);
    offline_cache::check_format(data_dir)?;
    let claims = Claims::take(&config.components.usage(&common.dirs))?;
    config.check_node_ip()?;
    let member = match credentials(&args, common).await {
        Err(error) if error.is::<Removed>() && args.join.token()?.is_some() => {
            Credentials::forget(data_dir)?;
            tracing::info!("this node's certificate is revoked; rejoining with the token");
            credentials(&args, common).await
        }
        member => member,
    };
    // The pods of a removed node keep running only if it joins again.
    let member = member.map_err(|error| match Credentials::is_forgotten(data_dir) {
        true => Removed(format!("{error:#}")).into(),
        false => error,
    });
    let outcome = match member {
        Ok((member, guard)) => run_as(member, guard, &args, &claims, lifecycle).await,
        Err(error) => Err(error),
    };
    if let Some(error) =
        outcome.as_ref().err().filter(|error| error.is::<Removed>() || error.is::<Duplicate>())
    {
        leave(&config, error).await?;
    }
    outcome
}

async fn credentials(
    args: &AgentArgs,
    common: &Common,
) -> anyhow::Result<(Credentials, Arc<Guard>)> {
    let data_dir = &common.dirs.data_dir;
    // The server that this machine joined through may be gone.
    let mut urls = args.server.clone();
    urls.extend(servers::kept_urls(data_dir).filter(|url| !args.server.contains(url)));
    let settings = NodeSettings {
        data_dir: data_dir.clone(),
        node_name: common.node_name.clone(),
        node_ip: common.addresses.node_ip,
        address_source: common.addresses.choice.to_string(),
        node_taints: args.taints(),
        servers: urls.join(","),
        token: args.join.token()?.map(|text| text.parse()).transpose()?,
        guard: Guard::load(data_dir)?,
    };
    Ok((join::credentials(&settings).await?, settings.guard))
}

/// Stops this host's pods, because the cluster runs them elsewhere.
async fn leave(config: &NodeConfig, reason: &anyhow::Error) -> anyhow::Result<()> {
    tracing::warn!("stopping this host's pods: {reason:#}");
    crate::systemd::tell("STATUS=stopping this host's pods");
    crate::systemd::tell(&format!("EXTEND_TIMEOUT_USEC={}", (2 * STOP_GRACE).as_micros()));
    if let Some(kubelet) = &config.components.kubelet {
        let stopped = skiff_kubelet::setup::remove_pods(&kubelet.setup, STOP_GRACE).await;
        stopped.with_context(|| format!("{reason}, and its pods could not be stopped"))?;
    }
    // The old key may be in other hands.
    if reason.is::<Removed>() {
        Credentials::forget(&config.common.dirs.data_dir)?;
    }
    Ok(())
}

async fn run_as(
    member: Credentials,
    guard: Arc<Guard>,
    args: &AgentArgs,
    claims: &Claims,
    lifecycle: &mut Lifecycle,
) -> anyhow::Result<()> {
    let config = args.config(&member.settings)?;
    let data_dir = config.common.dirs.data_dir.clone();
    node_name::save(&data_dir, &config.common.node_name);
    config.check_routes()?;
    let NodeConfig { common, components } = config;
    lifecycle.data_plane.inherit(&common);
    remove_leftovers(&common, claims);

    let client = Live::new(&member.client())?;
    CLIENT_CERTIFICATE.track(&client);
    let serving = Live::new(&member.serving())?;
    let trust = Trust::new(&member.ca_pem)?;
    let tls = renew::NodeCertificates::client(&trust, &client)?;
    let dialer = Dialer::new(&args.servers(), tls.clone(), "").map_err(anyhow::Error::msg)?;
    let channel = guard.channel(dialer.clone());
    dialer.learn(&servers::read(&data_dir));
    let (links, calls) = mpsc::channel(WAITING_CALLS);
    let callers = tunnels::Servers {
        given: args.servers(),
        learned: dialer.learned(),
        tls,
        guard: guard.clone(),
    };
    let signer = signer(channel.clone());
    let identity = Identity {
        trust: trust.clone(),
        serving: serving.clone(),
        ingress: Own::Remote(Remote::new(signer, trust.clone(), serving.clone())),
        reads_secrets: false,
        key: Some(member.key_hash()?),
    };
    let api = GrpcApi::on(channel.clone());
    let mut holder =
        Holder::new(api.clone(), &data_dir, &common.node_name, common.addresses.node_ip)?;
    holder.acquire().await?;
    // The connection's own few calls use `api`. Those of the components grow with the workload.
    let connector = Connector::new(channel.clone(), guard.clone(), dialer.clone());
    let pooled = GrpcApi::pooled(channel.clone(), connector);
    let kept = OfflineCache::with_connections(pooled.clone(), &data_dir, guard.connections());
    // Without the offline cache, which the next process writes.
    let direct: Arc<dyn Api> = pooled;
    let (mut graph, conditions) = (Graph::default(), Conditions::default());
    let on_renewal = conditions.on_renewal(|| {
        CLIENT_CERTIFICATE.renewal_errors.increment();
        SERVING_CERTIFICATE.renewal_errors.increment();
    });
    let urls = args.server.clone();
    let api = graph.add("connection", (), move |(), part| async move {
        // The other components start from the offline cache, and wait for a server by themselves.
        part.ready_with(Access::Remote(kept.clone(), None))();
        let shown = renew::NodeCertificates { client, serving, trust };
        let server = renew::Server { channel: channel.clone(), api: api.clone(), urls, guard };
        let renewal = renew::forever(member, shown, server, on_renewal, part.shutdown.clone());
        let told = api.clone();
        let works = async {
            tokio::join!(
                tunnels::keep(callers, links, part.shutdown.clone()),
                servers::follow(api, dialer, Some(data_dir), part.shutdown.clone()),
                kept.keep(part.shutdown.clone()),
            )
        };
        tokio::select! {
            _ = works => Ok(()),
            Err(rejected) = renewal => Err(rejected),
            why = version::too_far(&channel) => Err(why),
            status = removed::told(&*told) => Err(Removed(status.to_string()).into()),
            duplicate = holder.hold() => Err(duplicate.into()),
        }
    });
    let expiring = expiry::of_client(&components, || None);
    let machine = Machine { name: common.node_name.clone(), api_address: None };
    graph.add("expiry", api.clone(), expiry::publisher(machine, expiring));
    tracing::info!(node = common.node_name, address = %common.addresses.node_ip, address_source = common.addresses.choice.to_string(), server = args.servers(), "starting");
    let links = Links { calls: Some(calls), conditions, ..Links::default() };
    let (servers, lost) = (args.server.clone(), links.address_lost.clone());
    let remote: RemoteApi = Box::new(|| Ok(direct));
    let node = Some((common.clone(), remote));
    let address = Some(Tracker { common, servers, embedded_store: None, lost });
    Process { graph, api, components, identity, links, address, health: None, node }
        .run(lifecycle)
        .await
}

/// Has the servers sign the certificates of this node's ingress.
fn signer(channel: Channel) -> Signer {
    Box::new(move |host, csr| {
        let mut client = JoinClient::new(channel.clone());
        Box::pin(async move {
            let request = IngressCertificateRequest { host, csr: csr.into() };
            let response = client.ingress_certificate(request).await.map_err(Status::from)?;
            Ok(response.into_inner().cert_pem)
        })
    })
}
