//! What this server shows to those who speak TLS with it.
//!
//! `read` checks a Secret, `table` chooses by host (pure), `own` has certificates for the rest, but not
//! for `reserved` names.
//! The driver exchanges the table: connections that exist go on, new ones see it.

pub mod backend;
pub mod listener;
pub mod own;
pub mod read;
mod reserved;
pub mod table;

use std::sync::{Arc, LazyLock};
use std::time::SystemTime;

use parking_lot::RwLock;
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::Ticketer;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{ServerConfig, SupportedProtocolVersion};

pub use self::own::{Authority, Own};
pub use self::reserved::Reserved;
use self::table::{Shown, Table};

pub type Key = Arc<CertifiedKey>;

pub static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(skiff_kit::tls::provider);

/// TLS 1.2 and 1.3, or only `version`, for HTTP/2 and HTTP/1.1. Sessions are not resumed.
pub fn server_config(
    certificates: Arc<dyn ResolvesServerCert>,
    clients: Option<Arc<dyn ClientCertVerifier>>,
    version: Option<&'static SupportedProtocolVersion>,
) -> Result<ServerConfig, rustls::Error> {
    let builder = ServerConfig::builder_with_provider(PROVIDER.clone());
    let builder = builder.with_protocol_versions(
        version.as_ref().map_or(rustls::DEFAULT_VERSIONS, std::slice::from_ref),
    )?;
    let builder = match clients {
        Some(verifier) => builder.with_client_cert_verifier(verifier),
        None => builder.with_no_client_auth(),
    };
    let mut config = builder.with_cert_resolver(certificates);
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec(), b"http/1.0".to_vec()];
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}

#[derive(Debug)]
pub struct Certificates {
    table: RwLock<Arc<Table<Key>>>,
    own: Own,
}

impl Certificates {
    pub fn new(own: Own) -> Arc<Self> {
        Arc::new(Self { table: RwLock::default(), own })
    }

    /// `changed`: the hosts that are others than in the table before.
    pub fn replace<'h>(&self, table: Table<Key>, changed: impl Iterator<Item = &'h str>) {
        changed.filter(|host| !table.has_host(host)).for_each(|host| self.own.forget(host));
        *self.table.write() = Arc::new(table);
    }

    fn current(&self) -> Arc<Table<Key>> {
        self.table.read().clone()
    }

    /// Whose certificate a client sees that asks for a host: a `Secret`'s, one that the `cluster` issues, or the
    /// `node`'s.
    pub fn whose(&self, host: &str) -> &'static str {
        match self.current().find(&host.to_ascii_lowercase()) {
            Shown::Secret(_) => "Secret",
            Shown::Own(host) if self.own.issues_for(host) => "cluster",
            _ => "node",
        }
    }

    /// Why clients refuse the certificate that a Secret has for a host. It is shown all the same.
    pub fn fault(&self, host: &str, now: SystemTime) -> Option<String> {
        match self.current().find(&host.to_ascii_lowercase()) {
            Shown::Secret(key) => read::out_of_time(key, now),
            _ => None,
        }
    }

    /// Obtains the cluster's certificate for a host, if a handshake is about to need it.
    pub async fn prepare(&self, name: &str) {
        if let Shown::Own(host) = self.current().find(name) {
            self.own.prepare(host).await;
        }
    }

    /// The configuration for hosts without client certificates.
    pub fn server_config(self: &Arc<Self>) -> Result<ServerConfig, rustls::Error> {
        let mut config = server_config(self.clone(), None, None)?;
        // Clients keep what they need to come back without another proof; here it would be forgotten after some hundreds.
        config.ticketer = Ticketer::new()?;
        config.send_tls13_tickets = 1;
        Ok(config)
    }
}

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Key> {
        let host = hello.server_name().unwrap_or_default().to_ascii_lowercase();
        match self.current().find(&host) {
            Shown::Secret(key) => Some(key.clone()),
            Shown::Own(host) => self.own.resolve(host, hello),
            Shown::Default => self.own.resolve("", hello),
        }
    }
}
