//! An identity that is exchanged while it is in use: connections that exist go on, new ones show the new certificate.

use std::fmt;
use std::sync::Arc;

use parking_lot::RwLock;
use rustls::client::ResolvesClientCert;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, SignatureScheme};

use super::{TlsError, Trust, certified_key, verifier};
use crate::pki::Identity;

/// A certificate and its key, of a server or a client.
pub struct Live(RwLock<Shown>);

struct Shown {
    identity: Identity,
    key: Arc<CertifiedKey>,
}

impl fmt::Debug for Live {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Live(..)")
    }
}

impl Live {
    pub fn new(identity: &Identity) -> Result<Arc<Self>, TlsError> {
        Ok(Arc::new(Self(RwLock::new(shown(identity)?))))
    }

    /// From now on this one is shown.
    pub fn replace(&self, identity: &Identity) -> Result<(), TlsError> {
        let new = shown(identity)?;
        *self.0.write() = new;
        Ok(())
    }

    /// For a library that reads it itself.
    pub fn pem(&self) -> Identity {
        self.0.read().identity.clone()
    }

    fn current(&self) -> Arc<CertifiedKey> {
        self.0.read().key.clone()
    }
}

fn shown(identity: &Identity) -> Result<Shown, TlsError> {
    Ok(Shown { identity: identity.clone(), key: Arc::new(certified_key(identity)?) })
}

impl ResolvesServerCert for Live {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.current())
    }
}

impl ResolvesClientCert for Live {
    fn resolve(&self, _hints: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.current())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// A client that trusts whom `servers` names, and shows whatever `identity` is at the time.
pub fn client(servers: Arc<Trust>, identity: Arc<Live>) -> Result<ClientConfig, TlsError> {
    Ok(verifier::builder(servers.of_servers())?.with_client_cert_resolver(identity))
}
