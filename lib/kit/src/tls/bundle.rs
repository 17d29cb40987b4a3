//! Verifies servers against a bundle of trusted certificates. Every verified outgoing connection uses this.
//!
//! The bundle may contain the server's own certificate, even one that is marked as a CA, as `openssl req -x509`
//! creates it. webpki rejects such a certificate, while Go and OpenSSL accept it.

use std::sync::Arc;

use rustls::client::danger::ServerCertVerifier;
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, Error, RootCertStore};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use sha2::{Digest, Sha256};
use x509_parser::prelude::X509Certificate;

use super::verifier::{Chain, client_builder};
use super::{TlsError, client_certificate, config, provider, readable, roots};
use crate::pki::Identity;

#[derive(Debug)]
pub(super) struct Vouched {
    /// SHA-256 of each certificate in the bundle.
    fingerprints: Vec<[u8; 32]>,
    issued: Arc<WebPkiServerVerifier>,
}

impl Vouched {
    pub(super) fn new(bundle_pem: &str) -> Result<Self, TlsError> {
        Self::with_roots(roots(bundle_pem)?, &certificates(bundle_pem)?)
    }

    fn with_roots(roots: RootCertStore, bundle: &[CertificateDer<'_>]) -> Result<Self, TlsError> {
        let issued = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider());
        Ok(Self {
            fingerprints: bundle.iter().map(fingerprint).collect(),
            issued: issued.build().map_err(config)?,
        })
    }

    pub(super) fn verify(
        &self,
        (certificate, intermediates): Chain<'_>,
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), Error> {
        let issued = self.issued.verify_server_cert(certificate, intermediates, name, &[], now);
        let error = match issued {
            Ok(_) => return Ok(()),
            Err(error) => readable(error),
        };
        let Ok((_, parsed)) = x509_parser::parse_x509_certificate(certificate) else {
            return Err(error);
        };
        if !self.fingerprints.contains(&fingerprint(certificate)) {
            // webpki reports `CaUsedAsEndEntity`, which hides that trusting the certificate helps.
            let self_signed_ca = parsed.is_ca() && parsed.subject() == parsed.issuer();
            return Err(if self_signed_ca {
                CertificateError::UnknownIssuer.into()
            } else {
                error
            });
        }
        verify_server_name(&ParsedCertificate::try_from(certificate)?, name)?;
        Ok(check_usable(&parsed, now)?)
    }
}

fn certificates(pem: &str) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<_, _>>().map_err(config)
}

fn fingerprint(certificate: &CertificateDer<'_>) -> [u8; 32] {
    Sha256::digest(certificate).into()
}

/// Checks the validity period and the key usage of a certificate that is trusted directly.
fn check_usable(certificate: &X509Certificate<'_>, now: UnixTime) -> Result<(), CertificateError> {
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    if now < certificate.validity().not_before.timestamp() {
        return Err(CertificateError::NotValidYet);
    }
    if now > certificate.validity().not_after.timestamp() {
        return Err(CertificateError::Expired);
    }
    match certificate.extended_key_usage().map_err(|_| CertificateError::BadEncoding)? {
        Some(usage) if !usage.value.server_auth && !usage.value.any => {
            Err(CertificateError::InvalidPurpose)
        }
        _ => Ok(()),
    }
}

/// A client that trusts only the bundle, and presents `identity` if the server requests one.
pub fn client(bundle_pem: &str, identity: Option<&Identity>) -> Result<ClientConfig, TlsError> {
    client_with(Vouched::new(bundle_pem)?, identity)
}

/// A client that trusts the host's certificates, which it reads on every call, and `extra_pem`.
pub fn host_client(
    extra_pem: Option<&str>,
    identity: Option<&Identity>,
) -> Result<ClientConfig, TlsError> {
    let mut bundle = rustls_native_certs::load_native_certs().certs;
    let mut store = extra_pem.map_or_else(|| Ok(RootCertStore::empty()), roots)?;
    // A host's trust store may contain old certificates that webpki cannot parse.
    store.add_parsable_certificates(bundle.iter().cloned());
    if store.is_empty() {
        return Err(config("this host has no trusted CA certificates: install ca-certificates"));
    }
    bundle.extend(certificates(extra_pem.unwrap_or_default())?);
    client_with(Vouched::with_roots(store, &bundle)?, identity)
}

fn client_with(vouched: Vouched, identity: Option<&Identity>) -> Result<ClientConfig, TlsError> {
    let builder = client_builder(move |chain, name, now| vouched.verify(chain, name, now))?;
    let Some(identity) = identity else { return Ok(builder.with_no_client_auth()) };
    Ok(builder.with_client_cert_resolver(client_certificate(identity)?))
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use super::*;
    use crate::pki::Ca;
    use crate::pki::Request;

    #[test]
    fn a_certificate_vouches_for_itself_and_for_those_it_has_signed() {
        let dir = tempfile::tempdir().expect("a folder");
        let ca = Ca::load_or_create(dir.path(), "ca").expect("a CA");
        let other = Ca::load_or_create(dir.path(), "other").expect("a CA");
        let names = Request { dns_names: vec!["a.b.svc".into()], ..Request::default() };
        let leaf = |ca: &Ca| {
            let identity = ca.issue(&names, Duration::from_secs(3600)).expect("issues");
            CertificateDer::from_pem_slice(identity.cert_pem.as_bytes()).expect("PEM")
        };
        let verified = |bundle: &str, shown: &CertificateDer<'_>, name: &str, later: u64| {
            let vouched = Vouched::new(bundle).expect("certificates");
            let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).expect("a time");
            let now = UnixTime::since_unix_epoch(now + Duration::from_secs(later));
            let name = ServerName::try_from(name.to_owned()).expect("a name");
            vouched.verify((shown, &[]), &name, now).is_ok()
        };
        let own = leaf(&ca);
        assert!(verified(&ca.cert_pem, &own, "a.b.svc", 0));
        assert!(!verified(&ca.cert_pem, &own, "c.b.svc", 0));
        assert!(!verified(&other.cert_pem, &own, "a.b.svc", 0));
        let identity = other.issue(&names, Duration::from_secs(3600)).expect("issues");
        let itself = CertificateDer::from_pem_slice(identity.cert_pem.as_bytes()).expect("PEM");
        assert!(verified(&identity.cert_pem, &itself, "a.b.svc", 0));
        assert!(!verified(&identity.cert_pem, &itself, "c.b.svc", 0));
        assert!(!verified(&identity.cert_pem, &itself, "a.b.svc", 7200));
    }

    /// A certificate like that of `openssl req -x509`: self-signed and marked as a CA.
    fn self_signed(usages: Vec<rcgen::ExtendedKeyUsagePurpose>) -> rcgen::Certificate {
        let mut params = rcgen::CertificateParams::new(["nas.test".to_owned()]).expect("a name");
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.extended_key_usages = usages;
        params.not_before = rcgen::date_time_ymd(2020, 1, 1);
        params.not_after = rcgen::date_time_ymd(2030, 1, 1);
        params.self_signed(&rcgen::KeyPair::generate().expect("a key")).expect("a certificate")
    }

    #[test]
    fn a_self_signed_ca_certificate_is_accepted_only_if_trusted_and_valid() {
        let verify = |trusted: &rcgen::Certificate,
                      served: &rcgen::Certificate,
                      name: &'static str,
                      year: u64| {
            let now = UnixTime::since_unix_epoch(Duration::from_secs((year - 1970) * 31_557_600));
            let name = ServerName::try_from(name).expect("a name");
            let trust = crate::tls::Trust::new(&trusted.pem()).expect("a bundle");
            trust.verify_server((served.der(), &[]), &name, now)
        };
        let (own, other) = (self_signed(Vec::new()), self_signed(Vec::new()));
        let client_only = self_signed(vec![rcgen::ExtendedKeyUsagePurpose::ClientAuth]);
        assert_eq!(verify(&own, &own, "nas.test", 2025), Ok(()));
        assert!(verify(&own, &own, "other.test", 2025).is_err());
        for (trusted, served, year, expected) in [
            (&other, &own, 2025, CertificateError::UnknownIssuer),
            (&own, &own, 2019, CertificateError::NotValidYet),
            (&own, &own, 2031, CertificateError::Expired),
            (&client_only, &client_only, 2025, CertificateError::InvalidPurpose),
        ] {
            assert_eq!(verify(trusted, served, "nas.test", year), Err(expected.into()));
        }
    }
}
