//! The API server of a server.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock, Weak};

use anyhow::Context as _;
use skiff_apiserver::core::ReadinessCheck;
use skiff_apiserver::join::{self, Servers, VirtualIp};
use skiff_apiserver::storage::encryption::Keyring;
use skiff_apiserver::{Config, Core, authn};
use skiff_cluster::ca_rotation::Rotator;
use skiff_cluster::certificates::LiveCertificates;
use skiff_cluster::members::Members;
use skiff_cluster::settings::ServerSettings;
use skiff_cluster::{port, ranges};
use skiff_kit::graph::Context;
use skiff_kit::tls::{Acceptor, live};
use tokio::sync::watch;

use super::access::{self, Access, Component, Leadership};
use super::storage::Storage;
use crate::config::apiserver::ApiServer;

pub struct Inputs {
    pub settings: Arc<ServerSettings>,
    pub certificates: LiveCertificates,
    pub tokens_key_pem: String,
    pub leadership: Leadership,
    /// Where the API servers are.
    pub servers: watch::Receiver<Vec<SocketAddr>>,
    pub virtual_ip: watch::Receiver<VirtualIp>,
    pub has_initial_tokens: watch::Receiver<bool>,
    pub address_lost: watch::Receiver<Option<String>>,
}

pub fn component(config: ApiServer, inputs: Inputs) -> Component<(Storage, Keyring), Access> {
    access::component(|(Storage { kv, members }, keyring), part: Context<Access>| async move {
        let Inputs { settings, certificates, .. } = inputs;
        let (identity, trust) = (certificates.apiserver.clone(), certificates.cluster.clone());
        let listener = port::take(&config.dirs, config.listen, "--https-listen-port").await?;
        let tls = Acceptor::live(identity.clone(), trust.clone())?;
        // Weak, because the core owns the rotator. A cycle would keep the store open.
        let own = Arc::new(OnceLock::<Weak<Core>>::new());
        let started = own.clone();
        let rotator = Rotator {
            config: settings.clone(),
            kv: kv.clone(),
            members: members.clone(),
            api: Box::new(move || {
                let core = own.get().and_then(Weak::upgrade);
                core.map(|core| core.as_user(authn::User::server()))
                    .context("the API server has not started")
            }),
        };
        let join = join::Config {
            ca: certificates.authority(),
            lifetime: settings.signing_duration,
            settings: settings.shared.clone(),
            reserved: config.reserved_names.clone(),
            virtual_ip: inputs.virtual_ip,
            has_initial_tokens: inputs.has_initial_tokens,
            servers: members.clone().map(|members| members as Arc<dyn Servers>),
            authorities: Some(Arc::new(rotator)),
        };
        let data_dir = settings.data_dir.clone();
        let core = Config {
            manifests: Some(Arc::new(move || {
                Box::pin(skiff_cluster::manifests::read_all(data_dir.clone()))
            })),
            keyring,
            servers: Some(inputs.servers),
            has_majority: members
                .clone()
                .map(|members| Arc::new(move || members.has_majority()) as _),
            readiness: readiness(inputs.address_lost, members),
            node_client: Some(live::client(trust.clone(), identity)?),
            trust: Some(trust),
            join: Some(Arc::new(join)),
            shutdown: part.shutdown.clone(),
            ..config.load(&inputs.tokens_key_pem)?
        };
        let (services, pods) =
            (core.service_cidr, core.cluster_cidr.filter(|_| config.assigns_own_pod_cidr));
        let core = Core::new(kv, core).await?;
        started.get_or_init(|| Arc::downgrade(&core));
        part.ready_with(Access::Local(core.clone(), inputs.leadership))();
        let api = core.as_user(authn::User::server());
        tokio::select! {
            served = skiff_apiserver::serve(core, listener, tls, part.shutdown) => Ok(served?),
            Err(why) = ranges::check(&*api, &settings, services, pods) => Err(why),
        }
    })
}

/// The checks that a server adds to `/readyz`. They write nothing, and their messages name no path
/// or address, because the endpoint needs no credentials.
fn readiness(
    lost: watch::Receiver<Option<String>>,
    members: Option<Arc<Members>>,
) -> Vec<ReadinessCheck> {
    let mut checks = vec![ReadinessCheck {
        name: "node-ip",
        failure: "the host no longer has this server's address",
        passes: Arc::new(move || lost.borrow().is_none()),
    }];
    if let Some(members) = members {
        let store = members.store();
        checks.push(ReadinessCheck {
            name: "store-data",
            failure: "this server's data differs from the other servers'",
            passes: Arc::new(move || store.is_data_trusted()),
        });
        checks.push(ReadinessCheck {
            name: "store-space",
            failure: "the store has no space left for writes",
            passes: Arc::new(move || members.has_space()),
        });
    }
    checks
}
