//! The certificate verifiers of all TLS connections. A caller decides which certificates to accept,
//! and this module verifies that the peer holds the certificate's key.

use std::fmt;
use std::sync::Arc;

use rustls::client::WantsClientCert;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    ClientConfig, ConfigBuilder, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme,
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use super::{TlsError, as_version_3, config, provider, readable};

/// The peer's own certificate and the intermediates that it sent.
pub type Chain<'a> = (&'a CertificateDer<'a>, &'a [CertificateDer<'a>]);

pub type ClientBuilder = ConfigBuilder<ClientConfig, WantsClientCert>;

type CheckServer = dyn Fn(Chain<'_>, &ServerName<'_>, UnixTime) -> Result<(), Error> + Send + Sync;
type CheckClient = dyn Fn(Chain<'_>, UnixTime) -> Result<(), Error> + Send + Sync;
type Verified = Result<HandshakeSignatureValid, Error>;
type VerifySignature =
    fn(&[u8], &CertificateDer<'_>, &DigitallySignedStruct, &WebPkiSupportedAlgorithms) -> Verified;

/// Starts the configuration of a client that accepts the servers that pass `check`.
pub fn client_builder(
    check: impl Fn(Chain<'_>, &ServerName<'_>, UnixTime) -> Result<(), Error> + Send + Sync + 'static,
) -> Result<ClientBuilder, TlsError> {
    builder(of_servers(check))
}

/// A client's verifier that accepts the servers that pass `check`.
pub(super) fn of_servers(
    check: impl Fn(Chain<'_>, &ServerName<'_>, UnixTime) -> Result<(), Error> + Send + Sync + 'static,
) -> Arc<dyn ServerCertVerifier> {
    Arc::new(Servers { check: Box::new(check), verifies_signatures: true })
}

/// Like `client_builder`, but the client does not even parse the server's certificate.
pub(super) fn blind_client_builder() -> Result<ClientBuilder, TlsError> {
    builder(Arc::new(Servers { check: Box::new(|_, _, _| Ok(())), verifies_signatures: false }))
}

/// A server's verifier that accepts the client certificates that pass `check`. `hints` are the CA
/// names that the server sends with its request for a certificate.
pub fn of_clients(
    is_mandatory: bool,
    hints: Vec<DistinguishedName>,
    check: impl Fn(Chain<'_>, UnixTime) -> Result<(), Error> + Send + Sync + 'static,
) -> Arc<dyn ClientCertVerifier> {
    Arc::new(Clients { is_mandatory, hints, check: Box::new(check) })
}

pub(super) fn builder(verifier: Arc<dyn ServerCertVerifier>) -> Result<ClientBuilder, TlsError> {
    let builder = ClientConfig::builder_with_provider(provider());
    let builder = builder.with_safe_default_protocol_versions().map_err(config)?;
    Ok(builder.dangerous().with_custom_certificate_verifier(verifier))
}

fn verify_signature(
    verify: VerifySignature,
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signature: &DigitallySignedStruct,
) -> Verified {
    let algorithms = provider().signature_verification_algorithms;
    verify(message, &as_version_3(certificate), signature, &algorithms).map_err(readable)
}

struct Servers {
    check: Box<CheckServer>,
    verifies_signatures: bool,
}

impl fmt::Debug for Servers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Servers")
    }
}

impl ServerCertVerifier for Servers {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        (self.check)((certificate, intermediates), name, now)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Verified {
        if !self.verifies_signatures {
            return Ok(HandshakeSignatureValid::assertion());
        }
        verify_signature(verify_tls12_signature, message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Verified {
        if !self.verifies_signatures {
            return Ok(HandshakeSignatureValid::assertion());
        }
        verify_signature(verify_tls13_signature, message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}

struct Clients {
    is_mandatory: bool,
    hints: Vec<DistinguishedName>,
    check: Box<CheckClient>,
}

impl fmt::Debug for Clients {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Clients")
    }
}

impl ClientCertVerifier for Clients {
    fn client_auth_mandatory(&self) -> bool {
        self.is_mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        (self.check)((certificate, intermediates), now)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Verified {
        verify_signature(verify_tls12_signature, message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Verified {
        verify_signature(verify_tls13_signature, message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use rustls::sign::{CertifiedKey, SingleCertAndKey};
    use rustls::{ClientConnection, Connection, ServerConfig, ServerConnection, version};

    use super::*;
    use crate::pki::{Ca, LEAF_LIFETIME, Request};

    fn handshake(client: ClientConfig, server: ServerConfig) -> Result<(), Error> {
        let name = "server.test".try_into().expect("a name");
        let mut from = Connection::from(ClientConnection::new(client.into(), name)?);
        let mut to = Connection::from(ServerConnection::new(server.into())?);
        while from.is_handshaking() || to.is_handshaking() {
            let mut bytes = Vec::new();
            from.write_tls(&mut bytes).expect("writes");
            let mut rest = &bytes[..];
            while !rest.is_empty() {
                to.read_tls(&mut rest).expect("reads");
                to.process_new_packets()?;
            }
            std::mem::swap(&mut from, &mut to);
        }
        Ok(())
    }

    #[test]
    fn a_peer_needs_the_key_of_its_certificate_unless_the_client_is_blind() {
        let dir = tempfile::tempdir().expect("a directory");
        let ca = Ca::load_or_create(dir.path(), "ca").expect("a CA");
        let [own, other] = [(); 2].map(|()| {
            let identity = ca.issue(&Request::default(), LEAF_LIFETIME).expect("an identity");
            crate::tls::certified_key(&identity).expect("a key")
        });
        let stolen = CertifiedKey::new(own.cert.clone(), other.key);
        let [own, stolen] = [own, stolen].map(|key| Arc::new(SingleCertAndKey::from(key)));
        for version in [&version::TLS12, &version::TLS13] {
            let connect = |client: ClientBuilder,
                           client_key: &Arc<SingleCertAndKey>,
                           server_key: &Arc<SingleCertAndKey>| {
                let server = ServerConfig::builder_with_provider(provider())
                    .with_protocol_versions(&[version])?
                    .with_client_cert_verifier(of_clients(true, Vec::new(), |_, _| Ok(())))
                    .with_cert_resolver(server_key.clone());
                handshake(client.with_client_cert_resolver(client_key.clone()), server)
            };
            let client = || client_builder(|_, _, _| Ok(())).expect("a client");
            let bad_signature = Err(rustls::CertificateError::BadSignature.into());
            assert_eq!(connect(client(), &own, &own), Ok(()));
            assert_eq!(connect(client(), &own, &stolen), bad_signature);
            assert_eq!(connect(client(), &stolen, &own), bad_signature);
            assert_eq!(connect(blind_client_builder().expect("a client"), &own, &stolen), Ok(()));
        }
    }
}
