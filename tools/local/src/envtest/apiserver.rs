//! The API server with envtest's certificates, and the components that `SKIFF_ENVTEST` adds.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use anyhow::{Context, bail};
use skiff_apiserver::authn::User;
use skiff_apiserver::config::FlowLimits;
use skiff_apiserver::{Config, Core};
use skiff_controllers::Selection;
use skiff_kit::graph::{Context as Part, Graph};
use skiff_kit::pki::Identity;
use skiff_kit::tls::Acceptor;
use skiff_store::remote::{self, Remote};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::flags::{Flags, static_tokens};

const SIMULATED_NODES: u32 = 3;

#[derive(Clone, Copy, PartialEq)]
enum Level {
    Bare,
    Gc,
    Full,
}

/// Runs until `signal`. `config` has the settings whose flags `skiff server` has too, and `host` has
/// this host's addresses.
pub async fn run(
    flags: Flags,
    config: Config,
    host: &[IpAddr],
    signal: CancellationToken,
) -> anyhow::Result<()> {
    let level = match variable("SKIFF_ENVTEST").as_str() {
        "" => Level::Bare,
        "gc" => Level::Gc,
        "full" => Level::Full,
        other => bail!("SKIFF_ENVTEST must be gc, full or empty, not {other:?}"),
    };
    let controllers = match (variable("SKIFF_ENVTEST_CONTROLLERS").as_str(), level) {
        ("", Level::Bare) => None,
        ("", Level::Gc) => Some(Selection::for_deletions()),
        ("", Level::Full) => Some(Selection::default()),
        (list, _) => Some(list.parse().context("invalid SKIFF_ENVTEST_CONTROLLERS")?),
    };
    if flags.delete_collection_workers.is_some() {
        tracing::info!("--delete-collection-workers has no effect");
    }
    let config = complete(config, &flags, host, level)?;
    let audit = config.audit.clone();
    // The tests are over, so requests are not drained.
    let outcome = signal.run_until_cancelled(serve(flags, config, level, controllers)).await;
    if let Some(audit) = audit {
        audit.flush().await;
    }
    outcome.unwrap_or(Ok(()))
}

pub fn variable(name: &str) -> String {
    std::env::var_os(name).unwrap_or_default().to_string_lossy().into_owned()
}

pub fn read(path: &Path) -> anyhow::Result<String> {
    std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
}

fn complete(
    config: Config,
    flags: &Flags,
    host: &[IpAddr],
    level: Level,
) -> anyhow::Result<Config> {
    let tokens = flags.token_auth_file.as_deref().map(read).transpose()?.unwrap_or_default();
    let is_ipv4 = flags.service_cluster_ip_range.first().is_ipv4();
    let of_host = || host.iter().copied().find(|ip| ip.is_ipv4() == is_ipv4);
    let address = flags.advertise_address.or_else(of_host).unwrap_or(flags.bind_address);
    // An endpoint cannot have such an address, so the `kubernetes` Service gets none.
    let is_local = address.is_loopback() || address.is_unspecified();
    Ok(Config {
        service_cidr: flags.service_cluster_ip_range,
        advertise: Some((address, flags.secure_port)),
        servers: is_local.then(|| watch::channel(Vec::new()).1),
        anonymous_auth: flags.anonymous_auth,
        anonymous_issuer_discovery: flags.anonymous_auth,
        static_tokens: static_tokens(&tokens).context("invalid --token-auth-file")?,
        node_authorizer: flags.has_authorizer("Node"),
        always_allow: flags.has_authorizer("AlwaysAllow"),
        disabled_plugins: flags.disabled_plugins(),
        default_storage_class: level == Level::Full,
        wait_for_roles: true,
        admission_config_file: flags.admission_control_config_file.clone(),
        flow_control: FlowLimits { seats: flags.seats(), ..Default::default() },
        ..config
    })
}

async fn serve(
    flags: Flags,
    config: Config,
    level: Level,
    controllers: Option<Selection>,
) -> anyhow::Result<()> {
    let identity = Identity {
        cert_pem: read(&flags.tls_cert_file.unwrap_or(flags.cert_dir.join("apiserver.crt")))?,
        key_pem: read(&flags.tls_private_key_file.unwrap_or(flags.cert_dir.join("apiserver.key")))?,
    };
    let tls = Acceptor::new(&identity, &read(&flags.client_ca_file)?)
        .context("invalid serving certificate or --client-ca-file")?;
    // envtest's probe waits in the backlog until all components are ready.
    let address = SocketAddr::new(flags.bind_address, flags.secure_port);
    let listener = skiff_cluster::port::bind(address, "--secure-port").await?;
    let mut etcd = remote::Options { endpoints: flags.etcd_servers, ..Default::default() };
    etcd.flags.endpoint = "--etcd-servers";
    let core = Core::new(Remote::connect(etcd).await?, config).await?;

    let mut graph = Graph::default();
    let api = |user: &str| core.as_user(User::new(user, &[]));
    let controllers = controllers.map(|controllers| {
        let api = api("system:kube-controller-manager");
        graph.add("controllers", (), move |(), part: Part| async move {
            // envtest keeps its CA in memory, so `kube-root-ca.crt` gets the serving certificate.
            let root_ca = watch::Sender::new(identity.cert_pem);
            let config = skiff_controllers::Config {
                controllers,
                root_ca_pem: Some(root_ca.subscribe()),
                ..Default::default()
            };
            Ok(skiff_controllers::run(api, config, part.shutdown.clone(), part.ready()).await?)
        })
    });
    let nodes = (level == Level::Full).then(|| {
        let api = api("system:kube-scheduler");
        let scheduler = graph.add("scheduler", (), |(), part: Part| async move {
            Ok(skiff_scheduler::run(api, Default::default(), part.shutdown.clone(), part.ready())
                .await?)
        });
        let api = core.as_user(User::server());
        let nodes = graph.add("nodes", (), |(), part: Part| async move {
            let config = skiff_simulator::Config {
                nodes: SIMULATED_NODES,
                taint: false,
                ..Default::default()
            };
            Ok(skiff_simulator::run(api, config, part.shutdown.clone(), part.ready()).await?)
        });
        (scheduler, nodes)
    });
    graph.add("apiserver", (controllers, nodes), |_, part: Part| async move {
        Ok(skiff_apiserver::serve(core, listener, tls, part.shutdown).await?)
    });
    graph.run(CancellationToken::new(), |_, _| {}).await
}
