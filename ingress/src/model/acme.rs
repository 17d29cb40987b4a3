//! Answers to the ACME challenges that the certificate controller publishes (RFC 8555 and 8737).

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use rcgen::{CertificateParams, CustomExtension, KeyPair};
use ring::digest::{SHA256, digest};
use rustls::sign::CertifiedKey;
use rustls_pki_types::PrivatePkcs8KeyDer;
use skiff_proto::model::acme::AcmeChallenge;

use crate::model::matcher::canonical;
use crate::tls::{Key, PROVIDER};

/// The path under which CAs request HTTP-01 challenges.
pub const CHALLENGE_PATH: &str = "/.well-known/acme-challenge";
pub const ALPN: &[u8] = b"acme-tls/1";

/// By token. Each has its TLS-ALPN-01 certificate, which is made when it is first requested.
#[derive(Debug, Default)]
pub struct Challenges(BTreeMap<String, (AcmeChallenge, OnceLock<Option<Key>>)>);

impl Challenges {
    /// Reads the data of the ConfigMap.
    pub fn read(data: &BTreeMap<String, String>) -> Self {
        let read = |(token, json): (&String, &String)| {
            Some((token.clone(), (serde_json::from_str(json).ok()?, OnceLock::new())))
        };
        Self(data.iter().filter_map(read).collect())
    }

    /// The body of the response, if this is a request for a pending HTTP-01 challenge.
    pub fn http_response(&self, host: &str, path: &str) -> Option<&str> {
        let token = path.strip_prefix(CHALLENGE_PATH)?.strip_prefix('/')?;
        let (challenge, _) = self.0.get(token)?;
        (challenge.host == canonical(host)).then_some(&*challenge.key_authorization)
    }

    /// The certificate for a pending TLS-ALPN-01 challenge.
    pub fn certificate(&self, host: &str) -> Option<Key> {
        let (challenge, key) = self.0.values().find(|(challenge, _)| challenge.host == host)?;
        let failed = |error| tracing::warn!(host, "cannot answer an ACME challenge: {error}");
        key.get_or_init(|| self_signed(challenge).map_err(failed).ok()).clone()
    }
}

fn self_signed(challenge: &AcmeChallenge) -> Result<Key, Box<dyn std::error::Error>> {
    let mut params = CertificateParams::new([challenge.host.clone()])?;
    let hash = digest(&SHA256, challenge.key_authorization.as_bytes());
    params.custom_extensions.push(CustomExtension::new_acme_identifier(hash.as_ref()));
    let pair = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let certificate = params.self_signed(&pair)?.der().clone();
    let der = PrivatePkcs8KeyDer::from(pair.serialize_der());
    let key = PROVIDER.key_provider.load_private_key(der.into())?;
    Ok(Arc::new(CertifiedKey::new(vec![certificate], key)))
}
