//! `skiff agent`: a node of a cluster whose server is elsewhere. It joins once, with a token, and is known by its own
//! certificate from then on. Its parts are the server's, over the API of another machine; what they have set up in
//! the kernel and in containerd goes on while that one is away.

mod args;
mod ingress;
pub mod join;
mod kept;
mod membership;
mod removed;
pub mod renew;
pub mod servers;
mod tunnels;
pub mod version;

use std::sync::Arc;

use skiff_client::GrpcApi;
use skiff_client::dial::Dialer;
use skiff_client::grpc::channel;
use skiff_ingress::Remote;
use skiff_kit::graph::Graph;
use skiff_kit::tls::{Live, Trust};
use tokio::sync::mpsc;

pub use args::{AgentArgs, place, towards};

use crate::claims::Claims;
use crate::cleanup;
use crate::config::node_name;
use crate::server::address::Tracker;
use crate::server::{NodeIdentity, Shared, Wiring, parts, run_graph, tell_panics};
use kept::Kept;
use membership::Membership;

/// Of servers, that the kubelet has not taken yet.
const WAITING_CALLS: usize = 16;

/// Runs until a signal, or until a part fails.
pub async fn run(args: AgentArgs) -> anyhow::Result<()> {
    skiff_kit::telemetry::init("info,h2=warn,hyper=warn,tower=warn");
    tell_panics();
    let args = args.load()?;
    // What all nodes must agree on is known once this one has joined; its folders are its own.
    let config = args.config(&Default::default())?;
    kept::check_format(&config.data_dir)?;
    let claims = Claims::take(&config)?;
    config.check_node_ip()?;
    // The server that this machine joined through may be gone.
    let mut with_kept = args.clone();
    with_kept
        .server
        .extend(servers::kept_urls(&config.data_dir).filter(|url| !args.server.contains(url)));
    let member = join::member(&with_kept, &config).await?;
    let config = Arc::new(args.config(&member.settings)?);
    node_name::save(&config);
    config.check_routes()?;
    cleanup::left_out(&config, &claims);

    let client = Live::new(&member.client())?;
    skiff_kubelet::stats::metrics::CLIENT_CERTIFICATE.track(&client);
    let serving = Live::new(&member.serving())?;
    let trust = Trust::new(&member.ca_pem)?;
    let tls = renew::Shown::client(&trust, &client)?;
    let dialer = Dialer::new(&args.servers(), tls.clone(), "").map_err(anyhow::Error::msg)?;
    let channel = channel(dialer.clone());
    let (links, calls) = mpsc::channel(WAITING_CALLS);
    let callers = tunnels::Servers { given: args.servers(), learned: dialer.learned(), tls };
    let signer = ingress::signer(channel.clone());
    let node = NodeIdentity {
        trust: trust.clone(),
        authority: None,
        serving: serving.clone(),
        reads_secrets: false,
        ingress_certificates: Some(Remote::new(signer, trust.clone(), serving.clone())),
        key: Some(member.key_hash()?),
    };
    let (api, data_dir) = (GrpcApi::on(channel.clone()), config.data_dir.clone());
    let kept = Kept::new(api.clone(), &config.data_dir);
    let shared = Shared::remote(kept.clone(), Default::default()).with_calls(calls);
    let shared = shared.with_address(Tracker::new(args.server.clone()));
    let wiring = Wiring { config: config.clone(), node: Arc::new(node), shared: Arc::new(shared) };
    let mut graph = Graph::default();
    graph.add("apiserver", &[], move |part| async move {
        // It is elsewhere, and whoever needs it waits for it by itself.
        part.ready()();
        let shown = renew::Shown { client, serving, trust };
        let server = renew::Server { channel: channel.clone(), api: api.clone() };
        let (told, folder) = (api.clone(), data_dir.clone());
        let works = async {
            tokio::join!(
                renew::forever(member, shown, server, part.shutdown.clone()),
                tunnels::keep(callers, links, part.shutdown.clone()),
                servers::follow(api, dialer, Some(data_dir), part.shutdown.clone()),
                kept.keep(part.shutdown.clone()),
            )
        };
        tokio::select! {
            _ = works => Ok(()),
            why = version::too_far(&channel) => Err(why),
            status = removed::told(&*told) => {
                Membership::forget(&folder)?;
                Err(anyhow::anyhow!("this node is no longer a member of the cluster: {status}"))
            }
        }
    });
    parts::add_on_the_api(&mut graph, &wiring);
    tracing::info!(node = config.node_name, address = %config.node_ip, address_source = config.node_ip_choice.to_string(), server = args.servers(), "starting");
    let outcome = run_graph(graph, wiring, Box::new(|| Box::pin(async {})), None).await;
    drop(claims);
    outcome
}
