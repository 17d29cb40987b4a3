//! Authorities that are exchanged while they are in use: who comes later is checked against the new ones.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use rustls::client::danger::ServerCertVerifier;
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{CertificateError, Error};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use tokio::sync::watch;

use super::bundle::Vouched;
use super::verifier::{self, Chain};
use super::{ClientAuth, TlsError, as_version_3, config, peer, readable, roots};
use crate::pki::{BACKDATE, Validity};

/// Whom one believes.
#[derive(Debug)]
pub struct Trust(watch::Sender<Arc<Authorities>>);

#[derive(Debug)]
struct Authorities {
    pem: String,
    servers: Vouched,
    clients: Arc<dyn ClientCertVerifier>,
}

impl Authorities {
    fn read(pem: &str) -> Result<Arc<Self>, TlsError> {
        let provider = crate::tls::provider();
        let roots = Arc::new(roots(pem)?);
        let servers = Vouched::new(pem)?;
        let clients = WebPkiClientVerifier::builder_with_provider(roots, provider);
        Ok(Arc::new(Self {
            pem: pem.to_owned(),
            servers,
            clients: clients.build().map_err(config)?,
        }))
    }
}

impl Trust {
    pub fn new(ca_pem: &str) -> Result<Arc<Self>, TlsError> {
        Ok(Arc::new(Self(watch::Sender::new(Authorities::read(ca_pem)?))))
    }

    /// From now on these are believed, and no others.
    pub fn replace(&self, ca_pem: &str) -> Result<(), TlsError> {
        let new = Authorities::read(ca_pem)?;
        self.0.send_if_modified(|known| {
            let changed = known.pem != new.pem;
            *known = new;
            changed
        });
        Ok(())
    }

    pub fn pem(&self) -> String {
        self.0.borrow().pem.clone()
    }

    /// Returns when others are believed than `pem` says.
    pub async fn other_than(&self, pem: &str) -> String {
        let mut authorities = self.0.subscribe();
        loop {
            let now = authorities.borrow_and_update().pem.clone();
            if now != pem {
                return now;
            }
            // The sender lives as long as who asks.
            let _ = authorities.changed().await;
        }
    }

    /// Returns when a client is believed no more that showed these certificates.
    pub async fn lost(&self, shown: &[CertificateDer<'_>]) {
        let mut authorities = self.0.subscribe();
        let Some((own, others)) = shown.split_first() else { return std::future::pending().await };
        if authorities.changed().await.is_err() {
            return std::future::pending().await;
        }
        let believed = |known: &Arc<Authorities>| {
            let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
            let now = UnixTime::since_unix_epoch(now);
            known.clients.verify_client_cert(&as_version_3(own), others, now).is_ok()
        };
        if authorities.wait_for(|known| !believed(known)).await.is_err() {
            std::future::pending().await
        }
    }

    /// Verifies a server against the current CAs.
    pub fn verify_server(
        &self,
        chain: Chain<'_>,
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), Error> {
        self.current().servers.verify(chain, name, now)
    }

    /// Verifies a client's certificate as of its issue, so it accepts one that has expired since.
    /// The caller must check that the client holds the key.
    pub fn verify_client_as_issued(&self, chain: Chain<'_>) -> Result<(), Error> {
        let validity = Validity::of_der(chain.0).map_err(|_| CertificateError::BadEncoding)?;
        let issued = validity.not_after.min(validity.not_before + BACKDATE);
        let issued = issued.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        self.verify_client(chain, UnixTime::since_unix_epoch(issued))
    }

    /// A client's verifier, which follows changes of the CAs.
    pub fn of_servers(self: Arc<Self>) -> Arc<dyn ServerCertVerifier> {
        verifier::of_servers(move |chain, name, now| self.verify_server(chain, name, now))
    }

    /// Sends no CA names as hints, because they could not change with the CAs.
    pub(super) fn of_clients(self: Arc<Self>, auth: ClientAuth) -> Arc<dyn ClientCertVerifier> {
        let is_mandatory = auth == ClientAuth::Required;
        verifier::of_clients(is_mandatory, vec![], move |chain, now| self.verify_client(chain, now))
    }

    pub(super) fn verify_client(&self, chain: Chain<'_>, now: UnixTime) -> Result<(), Error> {
        /// The minute of the last warning.
        static WARNED: AtomicU64 = AtomicU64::new(0);
        let (certificate, intermediates) = chain;
        let clients = &self.current().clients;
        let verified = clients.verify_client_cert(&as_version_3(certificate), intermediates, now);
        verified.map(drop).map_err(readable).inspect_err(|error| {
            // The client gets only a TLS alert, which does not name these causes.
            let is_unclear = matches!(
                error,
                Error::Other(_) | Error::InvalidCertificate(CertificateError::Other(_))
            );
            let minute = now.as_secs() / 60;
            if is_unclear && WARNED.swap(minute, Ordering::Relaxed) != minute {
                let user = peer(certificate).unwrap_or_default().common_name;
                tracing::warn!(?user, "rejected a client certificate: {error}");
            }
        })
    }

    fn current(&self) -> Arc<Authorities> {
        self.0.borrow().clone()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rustls_pki_types::pem::PemObject;

    use super::*;
    use crate::pki::{Ca, LEAF_LIFETIME, Request};

    #[tokio::test]
    async fn a_client_is_lost_with_its_authority_and_not_before() {
        let dir = tempfile::tempdir().expect("a folder");
        let [old, new] = ["old", "new"].map(|name| Ca::load_or_create(dir.path(), name));
        let (old, new) = (old.expect("a CA"), new.expect("a CA"));
        let shown = old.issue(&Request::default(), LEAF_LIFETIME).expect("issues");
        let shown = [CertificateDer::from_pem_slice(shown.cert_pem.as_bytes()).expect("PEM")];
        let trust = Trust::new(&old.cert_pem).expect("trusts");
        let both = format!("{}{}", new.cert_pem, old.cert_pem);
        let soon = Duration::from_millis(20);
        let lost = trust.lost(&shown);
        tokio::pin!(lost);
        assert!(tokio::time::timeout(soon, &mut lost).await.is_err());
        trust.replace(&both).expect("trusts both");
        assert_eq!(trust.other_than(&old.cert_pem).await, both);
        assert!(tokio::time::timeout(soon, &mut lost).await.is_err());
        trust.replace(&new.cert_pem).expect("trusts the new one");
        lost.await;
    }
}
