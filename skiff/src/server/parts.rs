//! Each part: what it is made of, what it needs, and where it listens.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use skiff_apiserver::authn::{self, token::Issuer};
use skiff_apiserver::join::Servers;
use skiff_cluster::ca_rotation::Rotator;
use skiff_cluster::leadership::{Leadership, Ready, Work};
use skiff_kit::graph::{Context as Part, Graph};
use skiff_kit::tls::{ClientAuth, Live, live, live_server_config};
use skiff_kubelet::config::shutdown::NodeShutdown;
use skiff_kubelet::eviction::protect_from_oom_killer;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::{
    NodeIdentity, Shared, Wiring, autoscaler, firewall, guard, images, network, nodes, ranges,
    readiness, trace,
};
use crate::config::ports::{HEALTH_PORTS, with_owners};
use crate::config::{ServerConfig, cgroup_root};
use crate::port;

/// How often the node of an all-in-one renews its Lease. It lives and dies with its control
/// plane, so its heartbeat tells nothing that the process does not. A heartbeat costs one
/// block of the log, 4 KiB, and nothing cheaper is durable: upstream's ten seconds would write
/// 35 MB a day, this writes 1.2 MB. Other nodes keep upstream's ten seconds.
const HEARTBEAT: Duration = Duration::from_secs(300);
/// What the Lease says it lasts, four heartbeats as upstream. The node lifecycle controller
/// grants that much only to the kubelet in its own process, and upstream's 40 seconds to all others.
const LEASE_DURATION: Duration = Duration::from_secs(1200);

const DNS_PORT: u16 = 53;

type Add = fn(&mut Graph, Wiring);

/// The parts that need nothing but the API (the kubelet needs containerd, too).
const ON_THE_API: [(&str, Add); 7] = [
    ("controllers", add_controllers),
    ("scheduler", add_scheduler),
    ("proxy", add_proxy),
    ("network-policy", add_network_policy),
    ("ingress", add_ingress),
    ("dns", add_dns),
    ("kubelet", add_kubelet),
];

/// The parts that carry traffic. They work from their caches while the API is away, so they stop
/// after the control plane, which may wait seconds for its clients. The ingress is the first of
/// them, since the requests that it drains may still need names and Services.
const DATA_PLANE: [&str; 4] = ["ingress", "dns", "proxy", "network-policy"];

/// All parts that are not left out and need the API, here or elsewhere.
pub fn add_on_the_api(graph: &mut Graph, wiring: &Wiring) {
    add_some(graph, wiring, &ON_THE_API.map(|(part, _)| part));
}

/// Those of them that are named.
pub fn add_some(graph: &mut Graph, wiring: &Wiring, parts: &[&str]) {
    let wanted = |part: &str| parts.contains(&part) && wiring.config.enabled(part);
    for (_, add) in ON_THE_API.iter().filter(|(part, _)| wanted(part)) {
        add(graph, wiring.clone());
    }
    if wanted("controllers") {
        autoscaler::add(graph, wiring.clone());
    }
    if wanted("kubelet") {
        add_containerd(graph, wiring.clone());
    }
    graph.stop_last(&DATA_PLANE);
}

pub fn add_apiserver(
    graph: &mut Graph,
    wiring: Wiring,
    identity: Arc<Live>,
    tokens_key_pem: String,
) {
    let Wiring { config, node, shared } = wiring;
    graph.add("apiserver", &["store", "encryption"], move |part| async move {
        let listener = port::take(&config, config.api, "--https-listen-port").await?;
        let tls = live_server_config(identity.clone(), node.trust.clone(), ClientAuth::Optional)?;
        let settings = core_config(&config, &node, &shared, identity, &tokens_key_pem, &part)?;
        let core = skiff_apiserver::Core::new(shared.store()?, settings).await?;
        shared.core.set(core.clone()).ok();
        part.ready()();
        let api = core.as_user(authn::User::server());
        tokio::select! {
            served = skiff_apiserver::serve(core, listener, Arc::new(tls), part.shutdown) => Ok(served?),
            Err(why) = ranges::check(&*api, &config) => Err(why),
        }
    });
}

fn core_config(
    config: &Arc<ServerConfig>,
    node: &NodeIdentity,
    shared: &Arc<Shared>,
    identity: Arc<Live>,
    tokens_key_pem: &str,
    part: &Part,
) -> anyhow::Result<skiff_apiserver::core::Config> {
    let options = config.service_accounts.load()?;
    let tokens = Issuer::with_options(config.service_account_issuer(), tokens_key_pem, options)
        .map_err(|why| anyhow::anyhow!("service-account.key: {why}"))?;
    Ok(skiff_apiserver::core::Config {
        tokens: Some(Arc::new(tokens)),
        service_cidr: config.service_cidr,
        cluster_cidr: Some(config.cluster_cidr),
        node_port_range: config.node_ports,
        anonymous_auth: config.anonymous_auth,
        oidc: super::access::oidc(config)?,
        audit: super::access::audit_log(config)?,
        admission_config_file: config.admission.admission_control_config_file.clone(),
        use_service_account_credentials: config.admission.use_service_account_credentials,
        keyring: shared.keyring.clone(),
        legacy_grpc_users: config.legacy_grpc_users.clone(),
        advertise: Some((config.node_ip, config.api.port())),
        servers: shared.servers.clone(),
        has_majority: shared.members.get().cloned().map(|members| {
            Arc::new(move || members.has_majority()) as Arc<dyn Fn() -> bool + Send + Sync>
        }),
        readiness: readiness::checks(shared),
        sockets: with_owners(config.own_listeners()),
        cluster_dns: if config.serves_dns { config.cluster_dns.clone() } else { Vec::new() },
        node_client: Some(live::client(node.trust.clone(), identity)?),
        trust: Some(node.trust.clone()),
        join: Some(Arc::new(skiff_apiserver::join::Config {
            ca: node.authority.clone().context("the API server has no CA")?,
            lifetime: config.signing_duration,
            settings: config.shared_settings(),
            reserved: config.reserved_names(),
            virtual_ip: shared.virtual_ip.subscribe(),
            servers: shared.members.get().cloned().map(|members| members as Arc<dyn Servers>),
            authorities: Some(Arc::new(Rotator {
                config: config.cluster_settings(),
                kv: shared.store()?,
                members: shared.members.get().cloned(),
                api: {
                    let shared = shared.clone();
                    Box::new(move || shared.admin_api())
                },
            })),
        })),
        shutdown: part.shutdown.clone(),
        ..Default::default()
    })
}

fn add_controllers(graph: &mut Graph, wiring: Wiring) {
    let Wiring { config, node, shared } = wiring;
    graph.add("controllers", &["apiserver"], move |part| async move {
        let (tell, root_ca) = watch::channel(node.trust.pem());
        let mut authorities = JoinSet::new();
        authorities.spawn(async move {
            loop {
                let known = tell.borrow().clone();
                let other = node.trust.other_than(&known).await;
                tell.send_replace(other);
            }
        });
        let settings = skiff_controllers::Config {
            cluster_cidr: Some(config.cluster_cidr),
            node_cidr_mask_size_ipv4: config.node_cidr_mask_size_ipv4,
            node_cidr_mask_size_ipv6: config.node_cidr_mask_size_ipv6,
            root_ca_pem: Some(root_ca),
            load_balancer: config.enabled("loadbalancer"),
            load_balancer_pool: config.load_balancer_pool.clone(),
            listening: with_owners(config.listeners()),
            ingress_http_port: config.ingress.first().map_or(80, SocketAddr::port),
            ingress_https_port: config.ingress_tls.first().map_or(443, SocketAddr::port),
            acme: config.acme.clone(),
            node_name: config.node_name.clone(),
            in_process_node: (config.enabled("apiserver") && config.enabled("kubelet"))
                .then(|| config.node_name.clone()),
            ..Default::default()
        };
        let work: Work = Box::new(move |api, stop, ready| {
            let running = skiff_controllers::run(api, settings.clone(), stop, ready);
            Box::pin(async move { Ok(running.await?) })
        });
        shared
            .while_leading("kube-controller-manager", "system:kube-controller-manager", part, work)
            .await
    });
}

fn add_scheduler(graph: &mut Graph, wiring: Wiring) {
    let Wiring { config, shared, .. } = wiring;
    graph.add("scheduler", &["apiserver"], move |part| async move {
        let sockets = config.own_listeners().iter().map(|listener| listener.address).collect();
        let server = Some(skiff_scheduler::Server { address: config.node_ip, sockets });
        let settings = skiff_scheduler::Config { server, ..Default::default() };
        let work: Work = Box::new(move |api, stop, ready| {
            let running = skiff_scheduler::run(api, settings.clone(), stop, ready);
            Box::pin(async move { Ok(running.await?) })
        });
        shared.while_leading("kube-scheduler", "system:kube-scheduler", part, work).await
    });
}

fn add_proxy(graph: &mut Graph, wiring: Wiring) {
    let Wiring { config, shared, .. } = wiring;
    graph.add("proxy", &["apiserver"], move |part| async move {
        let api = shared.api("system:kube-proxy", &["system:node-proxier"])?;
        let cluster_cidr = config.cluster_cidr.to_string();
        let mut settings =
            skiff_proxy::Config::new(&cluster_cidr, config.node_ip, &config.node_name);
        settings.other_node_ip = config.other_node_ip;
        settings.mode = config.proxy_mode;
        settings.ipvs_scheduler = config.ipvs_scheduler;
        settings.listening =
            config.own_listeners().iter().map(|listener| listener.address).collect();
        settings.policies = shared.gate.get().cloned();
        settings.counters = shared.counters.clone();
        let mut announcer = JoinSet::new();
        let shutdown = part.shutdown.clone();
        announcer.spawn(skiff_proxy::announcer::run(api.clone(), &settings, shutdown));
        Ok(skiff_proxy::run(api, settings, part.shutdown.clone(), part.ready()).await?)
    });
}

fn add_network_policy(graph: &mut Graph, wiring: Wiring) {
    let Wiring { config, shared, .. } = wiring;
    let (gate, arrivals) = skiff_proxy::policy::gate();
    shared.gate.set(gate).ok();
    graph.add("network-policy", &["apiserver"], move |part| async move {
        let api = shared.api("system:network-policy", &[])?;
        let cluster_cidr = config.cluster_cidr.to_string();
        let mut settings =
            skiff_proxy::Config::new(&cluster_cidr, config.node_ip, &config.node_name);
        settings.builtins = skiff_proxy::policy::builtin::Builtins {
            dns_addresses: if config.enabled("dns") { config.cluster_dns.clone() } else { vec![] },
            ingress_ports: config.ingress_ports(),
            ingress_namespaces: config.ingress_policy_namespaces.clone(),
        };
        let (shutdown, ready) = (part.shutdown.clone(), part.ready());
        Ok(skiff_proxy::policy::run(api, settings, arrivals, shutdown, ready).await?)
    });
}

fn add_ingress(graph: &mut Graph, wiring: Wiring) {
    let Wiring { config, node, shared } = wiring;
    graph.add("ingress", &["apiserver"], move |part| async move {
        let api = shared.api("system:ingress", &[])?;
        let settings = skiff_ingress::Config {
            listen: config.ingress.clone(),
            tls: Some(ingress_tls(&config, &node)?),
            reserved_ports: reserved_ports(&config, &node),
            give_back_memory: skiff_kit::memory::give_back,
            health: config.ingress_health,
            node_addresses: config.ingress_status.clone(),
            leading: shared.leadership.of_server(),
            election: match &shared.leadership {
                Leadership::Leases(lease, _) => Some((**lease).clone()),
                Leadership::Always | Leadership::Server { .. } => None,
            },
            leader_api: shared.leader_api("system:ingress")?.map(skiff_ingress::LeaderApi),
            node_name: config.node_name.clone(),
            cluster_domain: config.cluster_domain.clone(),
            inspector: shared.inspector.clone(),
            ..Default::default()
        };
        Ok(skiff_ingress::run(api, settings, part.shutdown.clone(), part.ready()).await?)
    });
}

/// The ports of this process and of other skiff nodes, which a Gateway's listener must not take.
fn reserved_ports(config: &ServerConfig, node: &NodeIdentity) -> Vec<u16> {
    let mut ports: BTreeSet<u16> = config.listeners().iter().map(|l| l.address.port()).collect();
    ports.insert(skiff_proto::model::TUNNEL_PORT);
    if config.serves_dns && config.cluster_dns.iter().any(|address| address.is_unspecified()) {
        ports.insert(DNS_PORT);
    }
    let is_standalone = !config.enabled("apiserver") && node.reads_secrets;
    if is_standalone {
        ports.extend(HEALTH_PORTS.map(|(_, port)| port));
    }
    ports.difference(&config.ingress_ports()).copied().collect()
}

/// For hosts without a Secret, a server issues certificates, an agent requests them from a server,
/// and a standalone ingress presents its own.
fn ingress_tls(config: &ServerConfig, node: &NodeIdentity) -> anyhow::Result<skiff_ingress::Tls> {
    let listen = config.ingress_tls.clone();
    if !config.enabled("apiserver") {
        let own = match &node.ingress_certificates {
            Some(remote) => skiff_ingress::Own::Remote(remote.clone()),
            None => skiff_ingress::Own::Fixed(node.serving.clone()),
        };
        return Ok(skiff_ingress::Tls { listen, own, secrets: node.reads_secrets });
    }
    let ca = node.authority.clone().context("the server has no CA")?;
    let names = vec!["localhost".to_owned(), config.node_name.clone()];
    let (of_server, _) = config.reserved_names();
    let reserved = skiff_ingress::Reserved::new(&config.cluster_domain, &of_server);
    let authority = skiff_ingress::Authority::new(ca, names, config.local_ips(), reserved);
    let own = skiff_ingress::Own::Issued(Arc::new(authority));
    Ok(skiff_ingress::Tls { listen, own, secrets: true })
}

fn add_dns(graph: &mut Graph, wiring: Wiring) {
    let Wiring { config, shared, .. } = wiring;
    graph.add("dns", &["apiserver"], move |part| async move {
        let api = shared.api("system:dns", &[])?;
        let listen = config.cluster_dns.iter().map(|address| SocketAddr::new(*address, DNS_PORT));
        let listen: Vec<SocketAddr> = listen.collect();
        let first = listen.first().context("--cluster-dns is not set")?;
        let mut settings = skiff_dns::Config::new(*first, &config.node_name);
        settings.listen = listen;
        settings.domain.clone_from(&config.cluster_domain);
        let ranges = config.cluster_cidr.iter().chain(config.service_cidr.iter());
        settings.cluster_cidrs = ranges.map(|range| range.to_string()).collect();
        Ok(skiff_dns::run(api, settings, part.shutdown.clone(), part.ready()).await?)
    });
}

fn add_containerd(graph: &mut Graph, wiring: Wiring) {
    let Wiring { config, shared, .. } = wiring;
    graph.add("containerd", &[], move |part| async move {
        use skiff_kubelet::runtime::supervisor::{Config, Supervisor, has_records, reset};
        protect_from_oom_killer(std::process::id());
        if let Some(address) = &config.containerd_address {
            images::take_in(&config, address).await;
            shared.containerd.set(address.clone()).ok();
            part.ready()();
            part.shutdown.cancelled().await;
            return Ok(());
        }
        let settings =
            Config::new(config.data_dir.join("containerd"), config.run_dir.join("containerd"));
        let settings = Config { layer_decoder: std::env::current_exe().ok(), ..settings };
        if !has_records(&settings.root)? {
            reset(&settings, &config.run_dir).await?;
            images::forget_imports(&config);
        }
        let started = when_there_is_space(&config.data_dir, "containerd", || {
            Supervisor::start(settings.clone())
        });
        let Some(supervisor) = part.shutdown.run_until_cancelled(started).await else {
            return Ok(());
        };
        let supervisor = supervisor?;
        // One that was taken over has not inherited the protection.
        protect_from_oom_killer(supervisor.pid());
        images::take_in(&config, &supervisor.address()).await;
        shared.containerd.set(supervisor.address()).ok();
        part.ready()();
        part.shutdown.cancelled().await;
        // Dropped, not stopped: containers go on, and the next start takes containerd over.
        drop(supervisor);
        Ok(())
    });
}

/// Less free space than this is none: what a part writes at its start is more.
const NO_SPACE_BYTES: u64 = 1 << 20;
/// No kernel event tells of free space.
const SPACE_RETRY: Duration = Duration::from_secs(5);

/// Starts something that writes to the disk; on a full one, again until there is space. The API
/// serves meanwhile, so that what is in the way can be found and deleted.
async fn when_there_is_space<T, E, F>(
    dir: &Path,
    part: &'static str,
    mut start: impl FnMut() -> F,
) -> Result<T, E>
where
    E: std::fmt::Display,
    F: Future<Output = Result<T, E>>,
{
    loop {
        match start().await {
            Err(error) if is_full(dir) => {
                tracing::warn!(
                    component = part,
                    "waiting for free disk space in {}: {error}",
                    dir.display()
                );
                tokio::time::sleep(SPACE_RETRY).await;
            }
            outcome => return outcome,
        }
    }
}

fn is_full(dir: &Path) -> bool {
    let stat = nix::sys::statvfs::statvfs(dir);
    stat.is_ok_and(|stat| stat.blocks_available() * stat.fragment_size() < NO_SPACE_BYTES)
}

fn add_kubelet(graph: &mut Graph, wiring: Wiring) {
    let Wiring { config, node, shared } = wiring;
    graph.add("kubelet", &["apiserver", "containerd"], move |part| async move {
        let address = shared.containerd.get().context("containerd has not started")?;
        let runtime = Arc::new(connect_containerd(&config, address).await?);
        crate::cleanup::check_containers(&config, &*runtime).await?;
        config.registries.publish(&config.run_dir);
        runtime.check_registries_file();
        if config.cni_conf_dir.is_none() {
            network::prepare(&config)?;
        }
        let cni = skiff_kubelet::network::Cni::new(network_config(&config))
            .with_shared_netns_dir(super::host_paths::prepare(&config));
        let network = guard::network(cni, shared.gate.get().cloned(), shared.address.lost());
        let user = format!("system:node:{}", config.node_name);
        let api = shared.api(&user, &[authn::NODES, authn::SERVERS])?;
        let tls =
            live_server_config(node.serving.clone(), node.trust.clone(), ClientAuth::Optional)?;
        skiff_kubelet::metrics::SERVING_CERTIFICATE.track(&node.serving);
        let tls = Arc::new(tls);
        let mut pod_network = JoinSet::new();
        if config.cni_conf_dir.is_none() {
            let shutdown = &part.shutdown;
            pod_network.spawn(network::keep_rules(config.clone(), shutdown.clone()));
            pod_network.spawn(firewall::watch(api.clone(), config.clone()));
            pod_network.spawn(nodes::follow(api.clone(), config.clone(), shutdown.clone()));
        }
        let mut several = shared.several.clone();
        // Kept over a second run: the first one's tasks may have theirs for a moment longer.
        let socket = port::take(&config, config.kubelet, "--kubelet-port").await?.into_std()?;
        let run = |among_others: bool, stop: CancellationToken, ready: Ready| {
            let (socket, links) = (socket.try_clone(), shared.take_calls());
            let (api, runtime, network) = (api.clone(), runtime.clone(), network.clone());
            let (tls, tracer) =
                (tls.clone(), Some(trace::tracer(&shared.counters, &shared.inspector)));
            let services = config.enabled("proxy").then(|| trace::services(&shared.counters));
            let ingress = Some(trace::ingress(&shared.inspector));
            let settings = node_settings(&config, &node, among_others, &shared.node_end);
            async move {
                let listener = TcpListener::from_std(socket?)?;
                let server =
                    skiff_kubelet::NodeServer { listener, links, tls, tracer, services, ingress };
                skiff_kubelet::run(api, runtime, network, settings, Some(server), stop, ready)
                    .await
                    .map_err(anyhow::Error::from)
            }
        };
        let among_others = several.as_mut().is_some_and(|known| *known.borrow_and_update());
        let stop = part.shutdown.child_token();
        let mut running = Box::pin(run(among_others, stop.clone(), part.ready()));
        let mut ran = tokio::select! {
            ran = &mut running => ran,
            () = others_come(&mut several, among_others) => {
                // Containers go on, and the kubelet takes them up again with another heartbeat.
                stop.cancel();
                running.await
            }
        };
        if ran.is_ok() && stop.is_cancelled() && !part.shutdown.is_cancelled() {
            ran = run(true, part.shutdown.clone(), Box::new(|| ())).await;
        }
        pod_network.shutdown().await;
        ran
    });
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

/// A node whose control plane goes on without it renews its Lease as upstream does.
fn node_settings(
    config: &ServerConfig,
    node: &NodeIdentity,
    among_others: bool,
    node_end: &Arc<NodeShutdown>,
) -> skiff_kubelet::Config {
    let mut settings = skiff_kubelet::Config {
        key: node.key.clone(),
        shutdown: node_end.clone(),
        ..kubelet_config(config)
    };
    if among_others {
        let usual = skiff_kubelet::Config::new(&config.node_name, config.node_ip);
        settings.lease_renew_interval = usual.lease_renew_interval;
        settings.lease_duration = usual.lease_duration;
    }
    settings
}

pub async fn connect_containerd(
    config: &ServerConfig,
    address: &Path,
) -> anyhow::Result<skiff_kubelet::runtime::Containerd> {
    let settings = skiff_kubelet::runtime::Config {
        state_dir: config.run_dir.clone(),
        pull: config.registries.pull_options(),
        handlers: config.runtime.handlers.clone(),
        default_handler: config.runtime.default_handler.clone(),
        data_dir: config.data_dir.clone(),
        ..skiff_kubelet::runtime::Config::new(address)
    };
    Ok(skiff_kubelet::runtime::Containerd::connect(settings).await?)
}

pub fn network_config(config: &ServerConfig) -> skiff_kubelet::network::Config {
    let paths = network::Paths::new(&config.data_dir);
    skiff_kubelet::network::Config {
        conf_dir: config.cni_conf_dir.clone().unwrap_or(paths.conf),
        bin_dirs: vec![paths.bin, "/opt/cni/bin".into(), "/usr/lib/cni".into()],
        built_in: config.cni_conf_dir.is_none().then(network::built_in),
        netns_dir: config.run_dir.join("netns"),
        prefers_ipv6: !config.cluster_cidr.first().is_ipv4(),
        cache_dir: paths.results,
    }
}

pub fn kubelet_config(config: &ServerConfig) -> skiff_kubelet::Config {
    let mut settings = skiff_kubelet::Config::new(&config.node_name, config.node_ip);
    settings.root_dir = config.data_dir.join("kubelet");
    settings.volumes_dir = config.data_dir.join("volumes");
    settings.trash_retention = config.volume_trash_retention;
    settings.pod_manifest_path.clone_from(&config.pod_manifest_path);
    settings.device_plugin_path.clone_from(&config.device_plugin_dir);
    settings.cri_socket = Some(config.run_dir.join("cri.sock"));
    settings.log_dir.clone_from(&config.log_dir);
    settings.cgroup_root = cgroup_root(&config.data_dir);
    settings.cluster_domain.clone_from(&config.cluster_domain);
    settings.other_node_ip = config.other_node_ip;
    settings.cluster_dns.clone_from(&config.cluster_dns);
    settings.labels.clone_from(&config.node_labels);
    settings.taints.clone_from(&config.node_taints);
    settings.image_gc = config.image_gc;
    settings.pod_max_pids = config.runtime.pod_max_pids;
    settings.allowed_unsafe_sysctls.clone_from(&config.runtime.allowed_unsafe_sysctls);
    settings.max_pods = config.max_pods.unwrap_or(settings.max_pods);
    settings.eviction.clone_from(&config.eviction);
    settings.eviction.image_dir = match config.containerd_address {
        None => Some(config.data_dir.join("containerd")),
        Some(_) => Some("/var/lib/containerd".into()).filter(|default: &PathBuf| default.exists()),
    };
    settings.shutdown_grace = config.shutdown_grace;
    settings.node_port = config.kubelet.port();
    settings.ingress_ports = config.ingress_ports().into_iter().collect();
    settings.version = skiff_kit::version::of_kubernetes();
    if config.enabled("apiserver") {
        let role = "node-role.kubernetes.io/control-plane";
        settings.labels.entry(role.into()).or_insert_with(|| "true".into());
    }
    if config.enabled("apiserver") && config.enabled("controllers") {
        settings.lease_renew_interval = HEARTBEAT;
        settings.lease_duration = LEASE_DURATION;
    }
    settings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_failed_start_is_an_error_while_there_is_space() {
        let mut tries = 0;
        let failed: Result<(), &str> = when_there_is_space(Path::new("/"), "test", || {
            tries += 1;
            async { Err("no program") }
        })
        .await;
        assert_eq!((failed, tries), (Err("no program"), 1));
    }
}
