//! Authenticates a node or a witness by a certificate that has expired, only to renew it.
//!
//! TLS rejects such a certificate, so the machine connects without one and sends it in the request.
//! It proves that it holds the key by signing a nonce, which is valid for one request on the same
//! connection.

use std::sync::Arc;

use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use skiff_kit::pki::signing::Asked;
use skiff_kit::tls::{Trust, peer, random_text};
use skiff_proto::Status;
use skiff_proto::grpc::join::ExpiredCertificate;
use skiff_proto::status::reason;
use tonic::Request;

use super::revoked::Shown;
use super::{Client, JoinHandler, source_address};
use crate::authn::{self, impersonation};

const NONCE_CHARS: usize = 32;

/// Each connection without a client certificate has one.
#[derive(Default)]
pub struct RenewalNonce(Mutex<Option<String>>);

impl RenewalNonce {
    pub(super) fn issue(&self) -> Result<String, Status> {
        let nonce = random_text(NONCE_CHARS).map_err(Status::internal)?;
        *self.0.lock() = Some(nonce.clone());
        Ok(nonce)
    }

    fn take(&self) -> Option<String> {
        self.0.lock().take()
    }
}

impl JoinHandler {
    /// The certificate must be that of `user_name`. Only a revocation fails with 401, on which an
    /// agent deletes its key. The caller must check that the name is still bound to the key.
    pub(super) fn expired_client<T>(
        &self,
        request: &Request<T>,
        expired: &ExpiredCertificate,
        user_name: &str,
    ) -> Result<Client, Status> {
        impersonation::reject(request.metadata(), "request certificates")?;
        let nonce = request.extensions().get::<Arc<RenewalNonce>>().and_then(|nonce| nonce.take());
        let proof = Asked::read(&expired.proof).map_err(bad_request)?;
        if nonce.as_ref() != Some(&proof.names.common_name) {
            // An honest client has lost its connection between the two calls.
            return Err(Status::unavailable("the proof is not for this connection's nonce"));
        }

        let chain = CertificateDer::pem_slice_iter(expired.cert_pem.as_bytes());
        let chain = chain.collect::<Result<Vec<_>, _>>().map_err(bad_request)?;
        let (leaf, intermediates) =
            chain.split_first().ok_or_else(|| bad_request("no certificate was sent"))?;
        let ca = self.config.ca.borrow().clone();
        let trust = Trust::new(&ca.cert_pem).map_err(Status::internal)?;
        trust.verify_client_as_issued((leaf, intermediates)).map_err(|error| {
            forbidden(format!(
                "the certificate is not from a CA that this cluster trusts ({error}): join again \
                 with a token from `skiff token create`"
            ))
        })?;
        let certificate = Shown::read(leaf).map_err(bad_request)?;
        if certificate.leaf.key_hash != proof.key_hash {
            return Err(forbidden("the proof was not made with the certificate's key".into()));
        }
        let user = authn::of_certificate(peer(leaf).ok()).filter(|user| user.name == user_name);
        let user =
            user.ok_or_else(|| forbidden(format!("the certificate is not {user_name}'s")))?;
        self.revoked.check(&certificate)?;
        Ok(Client {
            user,
            certificate: Arc::new(certificate),
            has_expired: true,
            address: source_address(request),
        })
    }
}

fn bad_request(error: impl std::fmt::Display) -> Status {
    Status::bad_request(format!("cannot read the expired certificate or its proof: {error}"))
}

fn forbidden(message: String) -> Status {
    Status::new(reason::FORBIDDEN, message)
}
