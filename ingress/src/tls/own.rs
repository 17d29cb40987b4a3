//! Certificates for hosts that no Secret has one for.

mod remote;

use std::collections::HashMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::SystemTime;

use parking_lot::Mutex;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use skiff_kit::pki::{self, Ca, Request};
use skiff_kit::tls::Live;
use tokio::sync::watch;

pub use self::remote::{Remote, Signer};
use super::reserved::Reserved;

/// Whose certificates these are.
#[derive(Debug, Clone)]
pub enum Own {
    /// Issued here, one for each host of an Ingress.
    Issued(Arc<Authority>),
    /// Issued by a server, one for each host of an Ingress.
    Remote(Arc<Remote>),
    /// The same for every host.
    Fixed(Arc<Live>),
}

/// Issues when a client first asks for a host, and again after two thirds of the life.
pub struct Authority {
    /// Another one may take its place.
    ca: watch::Receiver<Arc<Ca>>,
    /// Where clients reach this node when they name no host.
    names: Vec<String>,
    addresses: Vec<IpAddr>,
    pub(crate) reserved: Reserved,
    issued: Mutex<HashMap<String, Issued>>,
}

struct Issued {
    /// By this one.
    ca: Arc<Ca>,
    identity: Arc<Live>,
    /// From the start of its validity until it is renewed.
    fresh: std::ops::Range<SystemTime>,
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authority").field("names", &self.names).finish_non_exhaustive()
    }
}

impl Authority {
    pub fn new(
        ca: watch::Receiver<Arc<Ca>>,
        names: Vec<String>,
        addresses: Vec<IpAddr>,
        reserved: Reserved,
    ) -> Self {
        Self { ca, names, addresses, reserved, issued: Mutex::default() }
    }

    /// For `host`; an empty one stands for this node.
    fn identity(&self, host: &str) -> Option<Arc<Live>> {
        let mut issued = self.issued.lock();
        let ca = self.ca.borrow().clone();
        let good = |known: &&Issued| {
            known.fresh.contains(&SystemTime::now()) && known.ca.cert_pem == ca.cert_pem
        };
        if let Some(known) = issued.get(host).filter(good) {
            return Some(known.identity.clone());
        }
        match self.issue(host, ca) {
            Ok(new) => {
                let identity = new.identity.clone();
                issued.insert(host.to_owned(), new);
                Some(identity)
            }
            Err(error) => {
                tracing::warn!(host, "cannot issue a certificate: {error}");
                None
            }
        }
    }

    fn issue(&self, host: &str, ca: Arc<Ca>) -> Result<Issued, Box<dyn std::error::Error>> {
        // Nobody's user: whoever showed this to the API would be a stranger there.
        let mut request = Request { common_name: "skiff-ingress".into(), ..Request::default() };
        if host.is_empty() {
            request.dns_names.clone_from(&self.names);
            request.ips.clone_from(&self.addresses);
        } else {
            request.dns_names.push(host.to_owned());
        }
        let identity = ca.issue(&request, ca.leaf_lifetime)?;
        let fresh = pki::fresh_during(&identity.cert_pem)?;
        Ok(Issued { ca, identity: Live::new(&identity)?, fresh })
    }

    fn forget(&self, host: &str) {
        self.issued.lock().remove(host);
    }
}

impl Own {
    /// Call this before a handshake that will `resolve` the same host. On an agent, it may wait a few
    /// seconds for a server to issue the certificate.
    pub async fn prepare(&self, host: &str) {
        match self {
            Self::Remote(remote) if !host.is_empty() => remote.prepare(host).await,
            _ => {}
        }
    }

    /// True if clients get a certificate of the cluster CA for this host of an Ingress. An agent
    /// learns that a server rejects a host only in `prepare`.
    pub fn issues_for(&self, host: &str) -> bool {
        match self {
            Self::Fixed(_) => false,
            Self::Remote(remote) => !host.is_empty() && remote.issues_for(host),
            Self::Issued(authority) => !authority.reserved.covers(host),
        }
    }

    /// `host` is one of an Ingress, or empty.
    pub fn resolve(&self, host: &str, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        match self {
            Self::Fixed(identity) => identity.resolve(hello),
            Self::Remote(remote) => remote.identity(host).resolve(hello),
            Self::Issued(authority) => {
                let host = if authority.reserved.covers(host) { "" } else { host };
                authority.identity(host)?.resolve(hello)
            }
        }
    }

    /// A host that is gone.
    pub fn forget(&self, host: &str) {
        match self {
            Self::Fixed(_) => {}
            Self::Remote(remote) => remote.forget(host),
            Self::Issued(authority) => authority.forget(host),
        }
    }
}
