//! A client that believes any server. Only for asking what is public and checked by other means: a machine that
//! knows no more of a cluster than the hash of its authority's key asks for the authority's certificate this way. And
//! for pods, which are known by their address alone: the cluster's network says who has it.

use rustls::ClientConfig;

use super::verifier::{blind_client_builder, client_builder};
use super::{TlsError, client_certificate};
use crate::pki::Identity;

/// Shows no certificate. To strangers it must send no secret.
pub fn client() -> Result<ClientConfig, TlsError> {
    Ok(client_builder(|_, _, _| Ok(()))?.with_no_client_auth())
}

/// Shows who it is, to servers that somebody has said not to check.
pub fn client_as(identity: &Identity) -> Result<ClientConfig, TlsError> {
    Ok(client_builder(|_, _, _| Ok(()))?.with_client_cert_resolver(client_certificate(identity)?))
}

/// Does not verify the handshake's signature either, so that a probe works with any certificate and
/// with keys that rustls rejects, such as RSA with 1,024 bits.
pub fn probe_client() -> Result<ClientConfig, TlsError> {
    Ok(blind_client_builder()?.with_no_client_auth())
}
