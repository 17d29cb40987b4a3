//! The table of components: what each kind of process runs, and what each component waits for.
//!
//! ```text
//! server:             store ─▶ encryption ─▶ apiserver ─┐
//! agent, standalone:                        connection ─┴─▶ controllers, scheduler, proxy, ingress, dns, …
//!                                            containerd ──▶ pod-network ─▶ kubelet
//! ```
//!
//! A component starts when its inputs are ready. Components stop in the opposite order of their start.

use std::net::SocketAddr;
use std::sync::Arc;

use skiff_apiserver::storage::fence::ServerTerm;
use skiff_cluster::ca_rotation::Follower;
use skiff_cluster::certificates::LiveCertificates;
use skiff_cluster::presence::Told;
use skiff_cluster::startup::Startup;
use skiff_cluster::token::Token;
use skiff_kit::graph::{Context, Graph, Output};
use skiff_kubelet::setup::{ContainerdProblems, run_containerd};
use tokio::sync::{Notify, watch};

use super::access::{Access, Leadership};
use super::conditions::{self, Conditions};
use super::data_plane::DataPlane;
use super::node::{self, Identity, Links, Problems};
use super::storage::{self, Storage};
use super::{apiserver, guard, leaders, membership, virtual_ip};
use crate::config::control_plane::{ControlPlane, Store};
use crate::config::{Common, Components};

/// The components that carry traffic. They work from their caches while the API is away, so they stop
/// after the control plane, which may wait seconds for its clients. The ingress is the first of
/// them, since the requests that it drains may still need names and Services.
const DATA_PLANE: [&str; 4] = ["ingress", "dns", "proxy", "network-policy"];

/// What a server has before its first component starts.
pub struct Start {
    pub startup: Startup,
    /// The tokens with which machines may join, each with its group.
    pub tokens: Vec<(Token, &'static str)>,
    pub certificates: LiveCertificates,
    pub tokens_key_pem: String,
}

/// What a server's control plane provides to the rest of its process.
pub struct Server {
    pub api: Output<Access>,
    /// `None` with an external etcd.
    pub embedded_store: Option<Output<Storage>>,
    /// Whether there have been several servers.
    pub several: watch::Receiver<bool>,
    /// The addresses of the cluster's API servers.
    pub servers: watch::Receiver<Vec<SocketAddr>>,
}

/// The components that only a server and a standalone API server run. `renew` has the server's
/// certificates issued again.
pub fn add_control_plane(
    graph: &mut Graph,
    config: ControlPlane,
    common: &Arc<Common>,
    start: Start,
    renew: &Arc<Notify>,
    address_lost: watch::Receiver<Option<String>>,
    conditions: &Conditions,
) -> Server {
    let Start { startup, tokens, certificates, tokens_key_pem } = start;
    let settings = config.settings;
    let (leading, servers, several) = Default::default();
    let terms = watch::Sender::new(ServerTerm::none());
    let problem = conditions.sender(conditions::SERVER_NAME);
    let told = Told { leading, terms, servers, several, problem };
    let leading = told.leading.subscribe();
    let recorder =
        membership::conditions(settings.clone(), config.lacks.clone(), leading, conditions.clone());
    let disabled = membership::disabled(settings.clone(), told.leading.subscribe());
    let leadership =
        Leadership { leading: told.leading.subscribe(), terms: told.terms.subscribe() };
    let (servers, several) = (told.servers.subscribe(), told.several.subscribe());
    let announced = watch::Sender::default();
    let trust = certificates.cluster.clone();

    let (store, embedded) = match config.store {
        Store::Embedded(embedded) => {
            let run = storage::embedded(
                embedded.clone(),
                certificates.clone(),
                &tokens_key_pem,
                startup.clone(),
            );
            (graph.add("store", (), run), Some(embedded))
        }
        Store::External(datastore) => (
            graph.add("store", (), storage::external(datastore, settings.clone(), startup.clone())),
            None,
        ),
    };
    let presence = membership::presence(settings.clone(), config.lacks, told, address_lost.clone());
    graph.add("servers", store.clone(), presence);
    let follower = Follower {
        renew: renew.clone(),
        trust: trust.clone(),
        regenerated: startup.regenerates_keys(),
        problem: conditions.sender(conditions::CA_ROTATION),
    };
    graph.add("authorities", store.clone(), membership::ca_rotation(settings.clone(), follower));
    let encryption = membership::encryption(
        settings.clone(),
        config.encryption,
        tokens_key_pem.clone(),
        conditions.sender(conditions::ENCRYPTION),
    );
    let keyring = graph.add("encryption", store.clone(), encryption);
    let (tokens_stored, has_initial_tokens) = watch::channel(tokens.is_empty());
    let inputs = apiserver::Inputs {
        settings: settings.clone(),
        certificates: certificates.clone(),
        tokens_key_pem,
        leadership,
        servers: servers.clone(),
        virtual_ip: announced.subscribe(),
        has_initial_tokens,
        address_lost,
    };
    let api = graph.add(
        "apiserver",
        (store.clone(), keyring),
        apiserver::component(config.apiserver, inputs),
    );
    let both = || (store.clone(), api.clone());
    if let Some(embedded) = embedded.clone() {
        graph.add("members", both(), membership::removal(servers.clone()));
        let problem = conditions.sender(conditions::SNAPSHOTS);
        graph.add("snapshots", both(), storage::snapshots(embedded, problem));
    }
    let record = membership::record(settings.clone(), trust, startup, tokens, tokens_stored);
    graph.add("record", both(), record);
    graph.add("disabled-components", both(), disabled);
    let holder = virtual_ip::component(
        common.clone(),
        config.virtual_ip,
        certificates.apiserver,
        renew.clone(),
        announced,
        conditions.sender(conditions::VIRTUAL_IP),
    );
    graph.add("virtual-ip", both(), holder);
    let problem = conditions.sender(conditions::MANIFESTS);
    graph.add("manifests", api.clone(), membership::manifests(settings, problem));
    graph.add("conditions", api.clone(), recorder);
    Server { api, embedded_store: embedded.map(|_| store), several, servers }
}

/// The components that need only the API, whether it is in this process or in another. Returns the problems that
/// can keep one from becoming ready.
pub fn add_components(
    graph: &mut Graph,
    config: Components,
    api: &Output<Access>,
    identity: Identity,
    mut links: Links,
    data_plane: &Arc<DataPlane>,
) -> Problems {
    let network = config.kubelet.as_ref().map(|kubelet| &kubelet.setup.network);
    let (gate, arrivals) = config.network_policy.as_ref().map(|_| guard::gate(network)).unzip();
    links.gate = gate;
    let conditions = links.conditions.clone();
    if let Some(config) = config.controllers {
        let component = leaders::controllers(config, identity.trust.clone(), conditions.clone());
        graph.add("controllers", api.clone(), component);
    }
    if let Some(config) = config.scheduler {
        graph.add("scheduler", api.clone(), leaders::scheduler(config, conditions.clone()));
    }
    if let Some(config) = config.proxy {
        graph.add("proxy", api.clone(), node::proxy(config, &mut links, data_plane.clone()));
    }
    if let Some((config, arrivals)) = config.network_policy.zip(arrivals) {
        let conditions = conditions.clone();
        graph.add("network-policy", api.clone(), |api: Access, part: Context| async move {
            let api = api.as_user("system:network-policy", &[]);
            let ready = conditions.watch_start(conditions::NETWORK_POLICY, part.ready());
            Ok(skiff_proxy::policy::run(api, config, arrivals, part.shutdown.clone(), ready)
                .await?)
        });
    }
    if let Some(config) = config.ingress {
        graph.add(
            "ingress",
            api.clone(),
            node::ingress(config, &identity, &mut links, data_plane.clone()),
        );
    }
    if let Some(config) = config.dns {
        graph.add("dns", api.clone(), node::dns(config, &mut links, data_plane.clone()));
    }
    let problems = links.problems.clone();
    if let Some(kubelet) = config.kubelet {
        let (setup, conditions) = (kubelet.setup.clone(), conditions.clone());
        let containerd = graph.add("containerd", (), |(), part: Context| async move {
            let problems = ContainerdProblems {
                runtime: conditions.sender(conditions::CONTAINERD),
                import: conditions.sender(conditions::IMAGE_IMPORT),
            };
            let ready = conditions.watch_start(conditions::CONTAINERD, part.ready());
            Ok(run_containerd(setup, problems, part.shutdown.clone(), ready).await?)
        });
        // It writes files, so it follows containerd, which waits for space on a full disk.
        let pod_network = config.pod_network.map(|config| {
            links.rules_error = Some(config.rules_error.subscribe());
            let component = node::pod_network(config, &mut links);
            graph.add("pod-network", (api.clone(), containerd.clone()), component)
        });
        graph.add(
            "kubelet",
            (api.clone(), (containerd, pod_network)),
            node::kubelet(kubelet, identity, links),
        );
    }
    if let Some((config, command)) = config.autoscaler {
        graph.add(
            "cluster-autoscaler",
            api.clone(),
            leaders::autoscaler(config, command, conditions),
        );
    }
    graph.stop_last(&DATA_PLANE);
    problems
}
