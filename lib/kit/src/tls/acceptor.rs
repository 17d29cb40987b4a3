//! TLS for ports whose clients authenticate with a certificate or with a token.

use std::io;
use std::sync::Arc;

use rustls_pki_types::{CertificateDer, UnixTime};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::{Live, TlsError, Trust, peer, server_config_with, verifier};
use crate::pki::Identity;

/// A client's verified certificate and intermediates, or why they are not trusted. It is empty
/// if the client sent no certificate.
pub type VerifiedChain = Result<Vec<CertificateDer<'static>>, rustls::Error>;

/// Completes the handshake with an untrusted client certificate too, as Kubernetes does, because
/// the client's requests may have a token.
#[derive(Clone)]
pub struct Acceptor {
    tls: TlsAcceptor,
    trust: Arc<Trust>,
}

impl Acceptor {
    pub fn new(identity: &Identity, client_ca_pem: &str) -> Result<Self, TlsError> {
        Self::live(Live::new(identity)?, Trust::new(client_ca_pem)?)
    }

    /// Follows changes of the server's certificate and of the CAs.
    pub fn live(identity: Arc<Live>, trust: Arc<Trust>) -> Result<Self, TlsError> {
        let current = trust.clone();
        let verifier =
            verifier::of_clients(false, vec![], move |chain, now| match is_component(chain.0) {
                true => current.verify_client(chain, now),
                false => Ok(()),
            });
        Ok(Self { tls: Arc::new(server_config_with(identity, verifier)?).into(), trust })
    }

    /// Identify the client by the returned chain. The stream's `peer_certificates` are not verified.
    pub async fn accept<S>(&self, stream: S) -> io::Result<(TlsStream<S>, VerifiedChain)>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let stream = self.tls.accept(stream).await?;
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
        let verified = match chain.split_first() {
            Some(chain) => self.trust.verify_client(chain, UnixTime::now()),
            None => Ok(()),
        };
        match verified {
            // It expired or lost its CA during the handshake.
            Err(error) if chain.first().is_some_and(is_component) => Err(io::Error::other(error)),
            verified => Ok((stream, verified.map(|()| chain))),
        }
    }
}

/// A component's untrusted certificate must fail the handshake, and not its requests: an agent
/// takes a 401 to mean that its node was deleted, and erases its key.
pub fn is_component(certificate: &CertificateDer<'_>) -> bool {
    let name = peer(certificate).unwrap_or_default().common_name;
    name.starts_with("system:") || name.starts_with("skiff-")
}
