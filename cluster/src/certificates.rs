//! Who is who: the authorities of a cluster and the certificates of its parts.
//!
//! The store has an authority of its own: a certificate of the cluster, such as a node's,
//! must not open the store, where Secrets lie.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use skiff_kit::backoff::Backoff;
use skiff_kit::clock;
use skiff_kit::pki::{self, Ca, Identity, PkiError, Request, load_or_create_key};
use skiff_kit::tls::{Live, TlsError, Trust};
use skiff_store::PeerTls;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use crate::settings::ServerSettings;

/// As upstream names the group that may do everything.
pub const MASTERS: &str = "system:masters";
const NODES: &str = "system:nodes";
/// The user of the kubeconfig that a server writes.
pub const ADMIN: &str = "skiff-admin";

pub struct Identities {
    /// Signs what the API's clients, its servers and the nodes show.
    pub cluster_ca: Arc<Ca>,
    pub store_ca_pem: String,
    /// Serves the API, and calls kubelets.
    pub apiserver: Identity,
    pub kubelet: Identity,
    /// Of the kubeconfig.
    pub admin: Identity,
    pub store_server: Identity,
    /// Between the stores of several servers.
    pub store_peer: Identity,
    /// Signs the tokens of service accounts. All servers of a cluster have the same.
    pub tokens_key_pem: String,
}

impl Identities {
    pub fn load_or_create(config: &ServerSettings) -> Result<Self, PkiError> {
        let dir = config.tls_dir();
        let mut cluster = Ca::load_or_create(&dir, "cluster-ca")?;
        let mut store = Ca::load_or_create(&dir, "store-ca")?;
        for ca in [&mut cluster, &mut store] {
            ca.leaf_lifetime = config.signing_duration;
        }
        warn_of_clock(&cluster);
        let local = &config.local_ips;
        let identity = |ca: &Ca, file: &str, name: &str, group: Option<&str>| {
            let request = Request {
                common_name: name.into(),
                organization: group.map(str::to_owned),
                // The store treats a `skiff-store-peer` certificate with one name as a witness's.
                dns_names: vec!["localhost".into(), config.node_name.clone()],
                ips: local.clone(),
            };
            ca.load_or_issue(&dir, file, &request)
        };
        // For etcd's clients on this machine.
        identity(&store, "store-client", "skiff-store-client", None)?;
        Ok(Self {
            apiserver: cluster.load_or_issue(&dir, "apiserver", &apiserver(config))?,
            kubelet: identity(
                &cluster,
                "kubelet",
                &format!("system:node:{}", config.node_name),
                Some(NODES),
            )?,
            admin: identity(&cluster, "admin", ADMIN, Some(MASTERS))?,
            store_server: identity(&store, "store-server", "skiff-store", None)?,
            store_peer: identity(&store, "store-peer", "skiff-store-peer", None)?,
            tokens_key_pem: load_or_create_key(&dir, "service-account")?,
            cluster_ca: Arc::new(cluster),
            store_ca_pem: store.cert_pem,
        })
    }
}

impl Identities {
    /// While all of them are valid, and none is to be renewed.
    fn fresh_during(&self) -> Range<SystemTime> {
        let Self { apiserver, kubelet, admin, store_server, store_peer, .. } = self;
        let all = [apiserver, kubelet, admin, store_server, store_peer];
        let spans = all.into_iter().filter_map(|one| pki::fresh_during(&one.cert_pem).ok());
        let common = spans.reduce(|a, b| a.start.max(b.start)..a.end.min(b.end));
        common.unwrap_or(SystemTime::UNIX_EPOCH..SystemTime::UNIX_EPOCH)
    }
}

/// What the parts of this process show, and whom they believe: exchanged while they serve.
#[derive(Clone)]
pub struct LiveCertificates {
    pub apiserver: Arc<Live>,
    pub kubelet: Arc<Live>,
    pub store_server: Arc<Live>,
    pub store_peers: PeerTls,
    /// Exchanged after all others.
    pub cluster: Arc<Trust>,
    cluster_ca: watch::Sender<Arc<Ca>>,
}

impl LiveCertificates {
    pub fn new(identities: &Identities) -> Result<Self, TlsError> {
        Ok(Self {
            apiserver: Live::new(&identities.apiserver)?,
            kubelet: Live::new(&identities.kubelet)?,
            store_server: Live::new(&identities.store_server)?,
            store_peers: PeerTls::new(&identities.store_ca_pem, &identities.store_peer)?,
            cluster: Trust::new(&identities.cluster_ca.cert_pem)?,
            cluster_ca: watch::Sender::new(identities.cluster_ca.clone()),
        })
    }

    /// Signs for others.
    pub fn authority(&self) -> watch::Receiver<Arc<Ca>> {
        self.cluster_ca.subscribe()
    }

    fn replace(&self, identities: &Identities) -> Result<(), TlsError> {
        self.cluster_ca.send_if_modified(|known| {
            let changed = known.cert_pem != identities.cluster_ca.cert_pem;
            known.clone_from(&identities.cluster_ca);
            changed
        });
        self.store_peers.trust.replace(&identities.store_ca_pem)?;
        self.store_peers.identity.replace(&identities.store_peer)?;
        self.apiserver.replace(&identities.apiserver)?;
        self.kubelet.replace(&identities.kubelet)?;
        self.store_server.replace(&identities.store_server)?;
        self.cluster.replace(&identities.cluster_ca.cert_pem)
    }

    /// Renews what is past two thirds of its life, for as long as the server runs; `renewed` hears of it.
    /// `on_attempt` gets the error of each attempt, or `None`.
    pub async fn keep_fresh(
        self,
        config: Arc<ServerSettings>,
        mut identities: Identities,
        mut renewed: impl FnMut(&Identities) + Send,
        on_attempt: impl Fn(Option<&anyhow::Error>) + Send + Sync,
        exchanged: Arc<Notify>,
        shutdown: CancellationToken,
    ) {
        let work = async {
            let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(600));
            let (mut asked, mut due) = (RotateSignal::listen(), false);
            loop {
                tokio::select! {
                    () = clock::until_outside(identities.fresh_during()), if !due => {}
                    () = asked.received(), if !due => {}
                    () = exchanged.notified(), if !due => {}
                    else => {}
                }
                let fresh = Identities::load_or_create(&config).map_err(anyhow::Error::from);
                let shown = fresh.and_then(|fresh| {
                    self.replace(&fresh)?;
                    Ok(fresh)
                });
                on_attempt(shown.as_ref().err());
                match shown {
                    Ok(fresh) => {
                        renewed(&fresh);
                        (identities, due) = (fresh, false);
                        backoff.reset();
                    }
                    Err(error) => {
                        let wait = backoff.next();
                        tracing::warn!(?wait, "cannot renew certificates, retrying: {error:#}");
                        clock::sleep_or_step(wait).await;
                        due = true;
                    }
                }
            }
        };
        shutdown.run_until_cancelled(work).await;
    }
}

/// `skiff cert rotate` asks by SIGHUP.
pub struct RotateSignal(Option<Signal>);

impl RotateSignal {
    pub fn listen() -> Self {
        Self(signal(SignalKind::hangup()).ok())
    }

    pub async fn received(&mut self) {
        match &mut self.0 {
            Some(signal) => drop(signal.recv().await),
            None => std::future::pending().await,
        }
    }
}

/// Certificates follow the clock, so the server works with a wrong one, too. Other machines will not believe it.
fn warn_of_clock(authority: &Ca) {
    let made = pki::fresh_during(&authority.cert_pem).map(|span| span.start);
    if let Some(early) = made.ok().and_then(|made| made.duration_since(SystemTime::now()).ok()) {
        tracing::warn!(
            "this host's clock is {} earlier than the start of the cluster CA's validity. Correct it (timedatectl \
             set-ntp true) and certificates renew automatically; if the clock is correct, run `skiff cert rotate-ca`",
            skiff_proto::duration::human(early)
        );
    }
}

fn apiserver(config: &ServerSettings) -> Request {
    let (dns_names, mut ips) = config.api_names.clone();
    ips.extend(crate::virtual_ip::load(&config.data_dir).map(|address| address.ip()));
    Request {
        common_name: skiff_proto::API_SERVER_NAME.into(),
        organization: None,
        dns_names,
        ips: config.local_ips.iter().copied().chain(ips).collect(),
    }
}
