//! TLS connections to backends that need a server name, verification or a client certificate.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::sync::{Arc, LazyLock};

use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::server::ParsedCertificate;
use rustls::sign::SingleCertAndKey;
use rustls::{CertificateError, Error, RootCertStore};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use skiff_kit::tls::verifier::{Chain, client_builder};
use skiff_kit::tls::{readable, unverified};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use x509_parser::prelude::GeneralName;

use super::{Key, PROVIDER};

/// The host's CAs, which are read when a policy first uses them.
static SYSTEM_ROOTS: LazyLock<Arc<RootCertStore>> =
    LazyLock::new(|| roots(&rustls_native_certs::load_native_certs().certs));

fn roots(certificates: &[CertificateDer<'static>]) -> Arc<RootCertStore> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates.iter().cloned());
    Arc::new(roots)
}

/// Accepts a certificate from one of the CAs that has one of the names.
#[derive(Debug)]
pub struct Verifier {
    roots: Arc<RootCertStore>,
    hosts: Vec<String>,
    uris: Vec<String>,
    digest: u64,
}

impl Verifier {
    /// Without `cas`, the host's CAs are trusted.
    pub fn new(
        cas: Option<&[CertificateDer<'static>]>,
        hosts: Vec<String>,
        uris: Vec<String>,
    ) -> Self {
        let digest = hash((cas, &hosts, &uris));
        Self { roots: cas.map_or_else(|| SYSTEM_ROOTS.clone(), roots), hosts, uris, digest }
    }

    /// True if the certificate has one of the URIs, or literally one of the wildcard hosts.
    fn has_literal_name(&self, certificate: &CertificateDer<'_>) -> bool {
        let Ok((_, parsed)) = x509_parser::parse_x509_certificate(certificate) else {
            return false;
        };
        let names = parsed.subject_alternative_name().ok().flatten();
        names.iter().flat_map(|names| &names.value.general_names).any(|name| match name {
            GeneralName::URI(uri) => self.uris.iter().any(|own| own == uri),
            GeneralName::DNSName(host) => self.hosts.iter().any(|own| own == host),
            _ => false,
        })
    }

    fn verify(&self, (certificate, intermediates): Chain<'_>, now: UnixTime) -> Result<(), Error> {
        let parsed = ParsedCertificate::try_from(certificate)?;
        let all = PROVIDER.signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, intermediates, now, all)
            .map_err(readable)?;
        let mut hosts = self.hosts.iter().filter_map(|host| ServerName::try_from(&**host).ok());
        let has_host = hosts.any(|host| verify_server_name(&parsed, &host).is_ok());
        match has_host || self.has_literal_name(certificate) {
            true => Ok(()),
            false => Err(CertificateError::NotValidForName.into()),
        }
    }
}

#[derive(Debug)]
pub struct BackendTls {
    /// Equal for equal settings. Connections are only reused with the same ID.
    pub id: u64,
    name: String,
    /// `None` accepts any certificate.
    verifier: Option<Arc<Verifier>>,
    client_key: Option<Key>,
}

impl BackendTls {
    pub fn new(name: String, verifier: Option<Arc<Verifier>>, client_key: Option<Key>) -> Self {
        let client = client_key.as_ref().map(|key| &key.cert);
        let id = hash((&name, verifier.as_ref().map(|verifier| verifier.digest), client));
        Self { id, name, verifier, client_key }
    }

    pub async fn connect(
        &self,
        stream: TcpStream,
        alpn: Option<&str>,
    ) -> io::Result<TlsStream<TcpStream>> {
        let mut config = match self.verifier.clone() {
            None => unverified::client().map_err(io::Error::other)?,
            Some(verifier) => client_builder(move |chain, _, now| verifier.verify(chain, now))
                .map_err(io::Error::other)?
                .with_no_client_auth(),
        };
        if let Some(key) = &self.client_key {
            config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(key.clone()));
        }
        config.alpn_protocols.extend(alpn.map(Vec::from));
        config.resumption = rustls::client::Resumption::disabled();
        let name = ServerName::try_from(self.name.clone()).map_err(io::Error::other)?;
        TlsConnector::from(Arc::new(config)).connect(name, stream).await
    }
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
