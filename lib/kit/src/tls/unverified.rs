//! A client that believes any server. Only for asking what is public and checked by other means: a machine that
//! knows no more of a cluster than the hash of its authority's key asks for the authority's certificate this way. And
//! for pods, which are known by their address alone: the cluster's network says who has it.

use std::sync::Arc;

use rustls::client::WantsClientCert;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::{ClientConfig, ConfigBuilder, DigitallySignedStruct, Error, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use super::{TlsError, as_version_3, client_certificate, config, readable};
use crate::pki::Identity;

#[derive(Debug)]
struct Anybody(Arc<CryptoProvider>);

impl ServerCertVerifier for Anybody {
    fn verify_server_cert(
        &self,
        _certificate: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.0.signature_verification_algorithms;
        verify_tls12_signature(message, &as_version_3(certificate), signature, algorithms)
            .map_err(readable)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.0.signature_verification_algorithms;
        verify_tls13_signature(message, &as_version_3(certificate), signature, algorithms)
            .map_err(readable)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

/// Shows no certificate. To strangers it must send no secret.
pub fn client() -> Result<ClientConfig, TlsError> {
    Ok(builder()?.with_no_client_auth())
}

/// Shows who it is, to servers that somebody has said not to check.
pub fn client_as(identity: &Identity) -> Result<ClientConfig, TlsError> {
    Ok(builder()?.with_client_cert_resolver(client_certificate(identity)?))
}

fn builder() -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, TlsError> {
    let provider = crate::tls::provider();
    Ok(ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .map_err(config)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Anybody(provider))))
}
