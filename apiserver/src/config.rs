//! What the API server must be told.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use skiff_client::VersionInfo;
use skiff_kit::cidr::{Cidr, Ranges};
use skiff_kit::tls::Trust;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::audit;
use crate::authn::User;
use crate::authn::oidc::Oidc;
use crate::authn::token::Issuer;
use crate::authn::{ANONYMOUS_PATHS, ISSUER_PATHS};
use crate::join;
use crate::storage::cache::Limits;
use crate::storage::encryption::Keyring;
use skiff_kit::connections;

/// The port of the Service `default/kubernetes`.
pub const SERVICE_PORT: u16 = 443;

/// A condition of `/readyz` that only the embedding process can evaluate.
#[derive(Clone)]
pub struct ReadinessCheck {
    pub name: &'static str,
    /// The message if it does not pass.
    pub failure: &'static str,
    pub passes: Arc<dyn Fn() -> bool + Send + Sync>,
}

/// The limits of flow control that no API object sets.
#[derive(Debug, Clone, Copy)]
pub struct FlowLimits {
    /// Requests that run at once, divided among the priority levels.
    pub seats: u32,
    /// Requests of one user in one priority level that have a seat, wait for one, or have an unread
    /// response.
    pub running_per_user: usize,
    /// Further requests that wait for one of those to finish.
    pub waiting_per_user: usize,
    pub queue_timeout: Duration,
}

impl Default for FlowLimits {
    fn default() -> Self {
        let queue_timeout = Duration::from_secs(15);
        Self { seats: 800, running_per_user: 128, waiting_per_user: 1024, queue_timeout }
    }
}

/// Returns the text of each manifest by its path.
pub type ReadManifests = Arc<
    dyn Fn() -> futures_util::future::BoxFuture<'static, std::io::Result<ManifestFiles>>
        + Send
        + Sync,
>;
pub type ManifestFiles = std::collections::BTreeMap<String, String>;

#[derive(Clone)]
pub struct Config {
    /// Where cluster IPs come from; a Service that says nothing of families has the first.
    pub service_cidr: Ranges,
    /// The pod CIDR, which no ServiceCIDR may overlap.
    pub cluster_cidr: Option<Ranges>,
    /// First and last node port.
    pub node_port_range: (u16, u16),
    /// Where other machines and pods reach this server; without it, `default/kubernetes` is not made.
    pub advertise: Option<(IpAddr, u16)>,
    /// Where all API servers of the cluster are, this one included; without it, there is no other.
    pub servers: Option<watch::Receiver<Vec<SocketAddr>>>,
    /// Whether a majority of the store's members is in touch; without it, stale reads get no warning.
    pub has_majority: Option<Arc<dyn Fn() -> bool + Send + Sync>>,
    /// This server's manifests directory, which another server reads for a backup.
    pub manifests: Option<ReadManifests>,
    /// Further checks of `/readyz`.
    pub readiness: Vec<ReadinessCheck>,
    /// The sockets of this process, with whose they are (`the API server`): no Service takes them.
    pub sockets: Vec<(String, SocketAddr)>,
    /// Where the cluster's own DNS answers, at most one address a family; without any, `kube-system/kube-dns` is not
    /// made.
    pub cluster_dns: Vec<IpAddr>,
    /// Signs the tokens of service accounts, and reads them; without it, there are none.
    pub tokens: Option<Arc<Issuer>>,
    /// Health and version are told to who shows no identity, too.
    pub anonymous_auth: bool,
    /// Requests for the token issuer's discovery document and keys need no credentials.
    pub anonymous_issuer_discovery: bool,
    /// The OpenID Connect issuers whose tokens are accepted.
    pub oidc: Option<Arc<Oidc>>,
    /// Users by their bearer token.
    pub static_tokens: HashMap<String, Arc<User>>,
    /// Whether the Node authorizer runs before RBAC.
    pub node_authorizer: bool,
    /// Whether every authenticated request is allowed.
    pub always_allow: bool,
    /// Names from `admission::optional_plugins`.
    pub disabled_plugins: Vec<String>,
    /// Whether to create the default StorageClass.
    pub default_storage_class: bool,
    /// Whether startup waits until the default RBAC objects are stored.
    pub wait_for_roles: bool,
    /// Without it, no request is audited.
    pub audit: Option<Arc<audit::Log>>,
    /// An AdmissionConfiguration file.
    pub admission_config_file: Option<PathBuf>,
    /// Changes the controllers' identity for the whole cluster. A new cluster defaults to true.
    pub use_service_account_credentials: Option<bool>,
    /// The keys that encrypt Secrets at rest.
    pub keyring: Keyring,
    /// Users whose gRPC writes return an `Object` instead of a `WriteResponse`. `*` matches every user.
    pub legacy_grpc_users: Vec<String>,
    /// Shows kubelets a certificate that they accept, and trusts the CA of theirs; without it, logs and exec say that
    /// they are off.
    pub node_client: Option<rustls::ClientConfig>,
    /// Whom clients' certificates are of. Who is believed no more is let go; without it, nobody ever is.
    pub trust: Option<Arc<Trust>>,
    /// How machines join; without it, none does.
    pub join: Option<Arc<join::Config>>,
    pub version: VersionInfo,
    pub limits: Limits,
    pub connections: connections::Limits,
    pub flow_control: FlowLimits,
    /// Changes older than this are given back to the store's disk.
    pub compaction_interval: Duration,
    /// How long Events live.
    pub event_ttl: Duration,
    /// How long changes are kept in the history. Zero records none.
    pub history_retention: Duration,
    /// Ends watches and background work.
    pub shutdown: CancellationToken,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            service_cidr: Cidr::v4([10, 43, 0, 0], 16).into(),
            cluster_cidr: None,
            node_port_range: (30000, 32767),
            advertise: None,
            servers: None,
            has_majority: None,
            manifests: None,
            readiness: Vec::new(),
            sockets: Vec::new(),
            cluster_dns: Vec::new(),
            node_client: None,
            trust: None,
            tokens: None,
            anonymous_auth: true,
            anonymous_issuer_discovery: false,
            oidc: None,
            static_tokens: HashMap::new(),
            node_authorizer: true,
            always_allow: false,
            disabled_plugins: Vec::new(),
            default_storage_class: true,
            wait_for_roles: false,
            audit: None,
            admission_config_file: None,
            use_service_account_credentials: None,
            keyring: Keyring::default(),
            legacy_grpc_users: Vec::new(),
            join: None,
            version: VersionInfo {
                version: format!("v{}", env!("CARGO_PKG_VERSION")),
                kubernetes_version: "v1.36.0".into(),
                platform: skiff_kit::version::platform(),
            },
            // Of each resource. 1 MiB holds some hundred changes of pods; 4096 events see
            // `watchers`.
            limits: Limits {
                history_bytes: 1 << 20,
                queue_events: crate::storage::cache::watchers::QUEUE_EVENTS,
                queue_bytes: crate::storage::cache::watchers::QUEUE_BYTES,
            },
            connections: connections::Limits::default(),
            flow_control: FlowLimits::default(),
            compaction_interval: Duration::from_secs(300),
            event_ttl: Duration::from_secs(3600),
            history_retention: Duration::from_secs(7 * 24 * 3600),
            shutdown: CancellationToken::new(),
        }
    }
}

impl Config {
    /// The paths for which a request without credentials reaches authorization.
    pub(crate) fn anonymous_paths(&self) -> Vec<&'static str> {
        let file = self.oidc.as_deref();
        let opens_issuer =
            self.anonymous_issuer_discovery || file.is_some_and(Oidc::lists_anonymous_paths);
        let health = ANONYMOUS_PATHS.iter().filter(|_| self.anonymous_auth);
        let paths = health.chain(ISSUER_PATHS.iter().filter(|_| opens_issuer)).copied();
        paths.filter(|path| file.is_none_or(|file| file.allows_anonymous(path))).collect()
    }

    /// Every fault at once.
    pub fn validate(&self) -> Result<(), Vec<String>> {
        let mut faults = Vec::new();
        for range in self.service_cidr.iter() {
            let (shortest, longest_with_dns) = service_prefixes(range);
            // Without cluster DNS, which takes the tenth address, eight addresses are enough.
            let longest = longest_with_dns + 1;
            if !(shortest..=longest).contains(&range.prefix()) {
                faults.push(format!(
                    "service CIDR {range} is not between /{shortest} and /{longest}"
                ));
            }
        }
        let (first, last) = self.node_port_range;
        if first == 0 || first > last {
            faults.push(format!("service node port range {first}-{last} is empty"));
        }
        if faults.is_empty() { Ok(()) } else { Err(faults) }
    }

    pub(crate) fn has_plugin(&self, name: &str) -> bool {
        !self.disabled_plugins.iter().any(|disabled| disabled == name)
    }

    /// The address of the Service `default/kubernetes`.
    pub fn service_ip(&self) -> IpAddr {
        self.service_cidr.first().address(1)
    }
}

/// How long the prefix of a range of Services may be, at least and at most.
pub fn service_prefixes(range: Cidr) -> (u8, u8) {
    if range.is_ipv4() { (8, 28) } else { (64, 124) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_fault_is_named() {
        let config = Config {
            service_cidr: "10.43.0.0/30,fd43::/48".parse().expect("two ranges"),
            node_port_range: (5, 4),
            ..Config::default()
        };
        let faults = config.validate().expect_err("faults");
        assert_eq!(faults.len(), 3);
        assert_eq!(Config::default().validate(), Ok(()));
    }
}
