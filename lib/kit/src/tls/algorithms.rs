//! The cryptography of every TLS connection: ring, and RustCrypto for the ECDSA variants that ring cannot verify.

use std::sync::{Arc, LazyLock};

use p521::ecdsa::signature::hazmat::PrehashVerifier;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::{CertificateError, Error, OtherError, SignatureScheme};
use rustls_pki_types::{
    AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm, alg_id,
};
use sha2::{Digest, Sha256, Sha384, Sha512};
use x509_parser::der_parser::Oid;
use x509_parser::objects::{oid_registry, oid2sn};
use x509_parser::prelude::FromDer;

use super::version1::AlsoVersion1;

pub(super) type Algorithm = &'static dyn SignatureVerificationAlgorithm;

/// Takes the public key, the message and the signature.
type Verify = fn(&[u8], &[u8], &[u8]) -> Result<(), p521::ecdsa::Error>;

#[derive(Debug)]
struct Ecdsa(AlgorithmIdentifier, AlgorithmIdentifier, Verify);

macro_rules! ecdsa {
    ($curve:ident, $curve_id:ident, $hash:ident, $hash_id:ident) => {
        &Ecdsa(alg_id::$curve_id, alg_id::$hash_id, |key, message, signature| {
            let signature = $curve::ecdsa::Signature::from_der(signature)?;
            let key = $curve::ecdsa::VerifyingKey::from_sec1_bytes(key)?;
            key.verify_prehash(&$hash::digest(message), &signature)
        })
    };
}

impl SignatureVerificationAlgorithm for Ecdsa {
    fn verify_signature(&self, key: &[u8], data: &[u8], signature: &[u8]) -> Verified {
        (self.2)(key, data, signature).map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.0
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.1
    }
}

pub(super) type Verified = Result<(), InvalidSignature>;

/// TLS 1.3 uses the first algorithm of a scheme, and TLS 1.2 tries all with the scheme's hash.
static ADDED: [Algorithm; 5] = [
    ecdsa!(p521, ECDSA_P521, Sha512, ECDSA_SHA512),
    ecdsa!(p521, ECDSA_P521, Sha384, ECDSA_SHA384),
    ecdsa!(p521, ECDSA_P521, Sha256, ECDSA_SHA256),
    ecdsa!(p384, ECDSA_P384, Sha512, ECDSA_SHA512),
    ecdsa!(p256, ECDSA_P256, Sha512, ECDSA_SHA512),
];

/// Use this instead of rustls's default provider.
pub fn provider() -> Arc<CryptoProvider> {
    static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
        #[expect(
            deprecated,
            reason = "ring has no post-quantum key exchange, but the alternative needs aws-lc"
        )]
        let ring = rustls::crypto::ring::default_provider();
        let WebPkiSupportedAlgorithms { all, mapping } = ring.signature_verification_algorithms;
        let all = all.iter().chain(&ADDED);
        let all = all.map(|algorithm| &*Box::leak(Box::new(AlsoVersion1(*algorithm))) as Algorithm);
        let p521 = (SignatureScheme::ECDSA_NISTP521_SHA512, &ADDED[..1]);
        let mapping = mapping.iter().copied().chain([p521]).map(|(scheme, known)| {
            let hash = known[0].signature_alg_id();
            let added = ADDED[1..].iter().filter(|added| added.signature_alg_id() == hash);
            (scheme, &*Vec::leak(known.iter().chain(added).copied().collect()))
        });
        let (all, mapping) = (&*Vec::leak(all.collect()), &*Vec::leak(mapping.collect()));
        let signature_verification_algorithms = WebPkiSupportedAlgorithms { all, mapping };
        Arc::new(CryptoProvider { signature_verification_algorithms, ..ring })
    });
    PROVIDER.clone()
}

/// Rewords the certificate errors that rustls prints as lists of bytes.
pub fn readable(error: Error) -> Error {
    let name = |id: &[u8]| match Oid::from_der(id) {
        Ok((_, id)) => oid2sn(&id, oid_registry()).map_or_else(|_| id.to_string(), str::to_owned),
        Err(_) => "unknown".to_owned(),
    };
    let cause = match &error {
        Error::InvalidCertificate(CertificateError::UnsupportedSignatureAlgorithmContext {
            signature_algorithm_id: id,
            ..
        }) => format!("the signature algorithm {} is not supported", name(id)),
        Error::InvalidCertificate(
            CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. },
        ) => "a key in the chain has an unsupported type".to_owned(),
        _ => return error,
    };
    let text = format!(
        "invalid peer certificate: {cause}; use RSA, P-256, P-384, P-521 or Ed25519 keys, and \
         SHA-256, SHA-384 or SHA-512"
    );
    Error::Other(OtherError(Box::<dyn std::error::Error + Send + Sync>::from(text).into()))
}
