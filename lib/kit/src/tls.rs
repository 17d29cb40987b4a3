//! rustls configurations from the cluster's certificates, and who a peer is.

mod acceptor;
mod algorithms;
pub mod bundle;
mod expiry;
pub mod live;
pub mod phrases;
pub mod trust;
pub mod unverified;
pub mod verifier;
mod version1;

use std::sync::Arc;
use std::time::SystemTime;

use rustls::server::NoServerSessionStorage;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use rustls_pki_types::pem::{self, PemObject};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

pub use self::acceptor::{Acceptor, VerifiedChain, is_component};
pub use self::algorithms::{provider, readable};
pub use self::expiry::Expiry;
pub use self::live::Live;
pub use self::trust::Trust;
pub use self::version1::as_version_3;
use crate::pki::{BACKDATE, Identity};

#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("TLS configuration: {0}")]
    Config(String),
}

/// Who a client certificate says it is: its common name and organizations, as Kubernetes
/// reads user and groups.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Peer {
    pub common_name: String,
    pub organizations: Vec<String>,
}

/// What a server asks of its clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientAuth {
    /// No certificate, no connection.
    Required,
    /// The request decides; a certificate that is given must be good.
    Optional,
}

/// Makes [`provider`] the default of the process. Call it once, first thing in `main`; repeating it is harmless.
pub fn install_provider() {
    // An error means that another call was first, which is as good.
    let _ = Arc::unwrap_or_clone(provider()).install_default();
}

/// A server that proves `identity` and accepts clients of `client_ca_pem`, for HTTP/2 and HTTP/1.1.
pub fn server_config(
    identity: &Identity,
    client_ca_pem: &str,
    client_auth: ClientAuth,
) -> Result<ServerConfig, TlsError> {
    live_server_config(Live::new(identity)?, Trust::new(client_ca_pem)?, client_auth)
}

/// The same with an identity and authorities that may be exchanged meanwhile.
pub fn live_server_config(
    identity: Arc<Live>,
    clients: Arc<Trust>,
    client_auth: ClientAuth,
) -> Result<ServerConfig, TlsError> {
    server_config_with(identity, clients.of_clients(client_auth))
}

fn server_config_with(
    identity: Arc<Live>,
    clients: Arc<dyn ClientCertVerifier>,
) -> Result<ServerConfig, TlsError> {
    let mut server = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(config)?
        .with_client_cert_verifier(clients)
        .with_cert_resolver(identity);
    server.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    // No sessions are resumed, so every connection's certificate is checked. Kubernetes' clients
    // resume none anyway, and the sessions kept for them would hold half a megabyte.
    server.session_storage = Arc::new(NoServerSessionStorage {});
    server.send_tls13_tickets = 0;
    Ok(server)
}

/// A client that trusts `ca_pem` and shows `identity` when asked.
pub fn client_config(ca_pem: &str, identity: Option<&Identity>) -> Result<ClientConfig, TlsError> {
    bundle::client(ca_pem, identity)
}

/// Lower case letters and digits that nobody can guess.
pub fn random_text(chars: usize) -> Result<String, TlsError> {
    const ALPHABET: &[u8; 36] = b"abcdefghijklmnopqrstuvwxyz0123456789";
    let random = provider().secure_random;
    let (mut text, mut bytes) = (String::with_capacity(chars), [0u8; 64]);
    while text.len() < chars {
        random.fill(&mut bytes).map_err(|_| config("the system random number generator failed"))?;
        // The rest of a byte's values would make some characters more frequent.
        let fair = bytes.iter().map(|byte| usize::from(*byte)).filter(|byte| *byte < 36 * 7);
        text.extend(fair.map(|byte| char::from(ALPHABET[byte % 36])).take(chars - text.len()));
    }
    Ok(text)
}

/// Reads the peer from its certificate.
pub fn peer(certificate: &CertificateDer<'_>) -> Result<Peer, TlsError> {
    let (_, cert) = x509_parser::parse_x509_certificate(certificate).map_err(config)?;
    let text =
        |a: &x509_parser::x509::AttributeTypeAndValue<'_>| a.as_str().ok().map(str::to_owned);
    let subject = cert.subject();
    Ok(Peer {
        common_name: subject.iter_common_name().find_map(text).unwrap_or_default(),
        organizations: subject.iter_organization().filter_map(text).collect(),
    })
}

/// The end of a certificate's validity.
pub fn not_after(certificate: &CertificateDer<'_>) -> Result<SystemTime, TlsError> {
    let (_, cert) = x509_parser::parse_x509_certificate(certificate).map_err(config)?;
    Ok(SystemTime::from(cert.validity().not_after.to_datetime()))
}

/// When a certificate of ours was made. It is valid from a little earlier, for clocks that are behind.
pub fn made_at(certificate: &CertificateDer<'_>) -> Result<SystemTime, TlsError> {
    let (_, cert) = x509_parser::parse_x509_certificate(certificate).map_err(config)?;
    let not_before = SystemTime::from(cert.validity().not_before.to_datetime());
    // Version 1 comes from OpenSSL, which does not backdate.
    let is_version_1 = cert.version() == x509_parser::x509::X509Version::V1;
    Ok(if is_version_1 { not_before } else { not_before + BACKDATE })
}

/// Whether who trusts `ca_pem` believes that this is the server `name`, at that time.
#[cfg(test)]
pub(crate) fn believes(
    ca_pem: &str,
    shown: &Identity,
    name: &str,
    now: SystemTime,
) -> Result<(), String> {
    let chain = certified_key(shown).map_err(|e| e.to_string())?.cert;
    let now = now.duration_since(SystemTime::UNIX_EPOCH).map_err(|e| e.to_string())?;
    let now = rustls_pki_types::UnixTime::since_unix_epoch(now);
    let name = name.try_into().map_err(|_| "invalid server name")?;
    let trust = Trust::new(ca_pem).map_err(|e| e.to_string())?;
    let verified = trust.verify_server((&chain[0], &chain[1..]), &name, now);
    verified.map_err(|e| e.to_string())
}

fn roots(ca_pem: &str) -> Result<RootCertStore, TlsError> {
    let mut store = RootCertStore::empty();
    for cert in CertificateDer::pem_slice_iter(ca_pem.as_bytes()) {
        store.add(cert.map_err(config)?).map_err(config)?;
    }
    if store.is_empty() {
        return Err(TlsError::Config("the CA file contains no certificate".into()));
    }
    Ok(store)
}

/// Parses a certificate chain and its key, and checks that they match. rustls's own check rejects
/// X.509 version 1, which `openssl x509 -req` creates and other programs accept.
fn certified_key(identity: &Identity) -> Result<CertifiedKey, TlsError> {
    let chain = CertificateDer::pem_slice_iter(identity.cert_pem.as_bytes())
        .collect::<Result<Vec<_>, _>>()
        .map_err(config)?;
    let leaf = chain.first().ok_or_else(|| config("no PEM certificate found"))?;
    let (_, leaf) = x509_parser::parse_x509_certificate(leaf)
        .map_err(|error| config(format!("invalid certificate: {error}")))?;
    let key = match PrivateKeyDer::from_pem_slice(identity.key_pem.as_bytes()) {
        Err(pem::Error::NoItemsFound) => {
            Err(config("no PEM private key found for the certificate"))
        }
        other => other.map_err(config),
    }?;
    let key = provider().key_provider.load_private_key(key).map_err(config)?;
    if key.public_key().is_some_and(|public| *public != *leaf.public_key().raw) {
        return Err(config("the private key does not match the certificate"));
    }
    Ok(CertifiedKey::new(chain, key))
}

fn client_certificate(identity: &Identity) -> Result<Arc<SingleCertAndKey>, TlsError> {
    Ok(Arc::new(certified_key(identity)?.into()))
}

fn config(why: impl std::fmt::Display) -> TlsError {
    TlsError::Config(why.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pki::{Ca, LEAF_LIFETIME, Request};

    #[test]
    fn a_peer_is_its_common_name_and_organization() {
        let dir = tempfile::tempdir().expect("a folder");
        let ca = Ca::load_or_create(dir.path(), "ca").expect("a CA");
        let request = Request {
            common_name: "system:node:n1".into(),
            organization: Some("system:nodes".into()),
            ..Default::default()
        };
        let identity = ca.issue(&request, LEAF_LIFETIME).expect("issues");
        let der = CertificateDer::from_pem_slice(identity.cert_pem.as_bytes()).expect("PEM");
        let peer = peer(&der).expect("reads");
        assert_eq!(peer.common_name, "system:node:n1");
        assert_eq!(peer.organizations, ["system:nodes"]);
        let age = SystemTime::now().duration_since(made_at(&der).expect("reads"));
        assert!(age.expect("not in the future").as_secs() < 60);
        server_config(&identity, &ca.cert_pem, ClientAuth::Required).expect("a server");
        client_config(&ca.cert_pem, Some(&identity)).expect("a client");
    }

    #[test]
    fn an_incomplete_or_mismatched_identity_is_rejected() {
        let dir = tempfile::tempdir().expect("a directory");
        let ca = Ca::load_or_create(dir.path(), "ca").expect("a CA");
        let issue = || ca.issue(&Request::default(), LEAF_LIFETIME).expect("an identity");
        let (own, other) = (issue(), issue());
        for (cert_pem, key_pem, expected) in [
            (&own.cert_pem, &other.key_pem, "does not match"),
            (&own.cert_pem, &own.cert_pem, "no PEM private key"),
            (&own.key_pem, &own.key_pem, "no PEM certificate"),
        ] {
            let identity = Identity { cert_pem: cert_pem.clone(), key_pem: key_pem.clone() };
            let error = client_config(&ca.cert_pem, Some(&identity)).expect_err(expected);
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}
