//! X.509 version 1 certificates, which `openssl x509 -req` creates and webpki does not parse.
//!
//! Version 1 means the same as version 3 without extensions. [`as_version_3`] adds the version field, so that webpki
//! makes all its usual checks, and `AlsoVersion1` removes it again to verify the issuer's signature.

use rustls_pki_types::{AlgorithmIdentifier, CertificateDer, SignatureVerificationAlgorithm};

use super::algorithms::{Algorithm, Verified};
use crate::pki::der::{sequence, split};

const VERSION_3: &[u8] = &[0xa0, 0x03, 0x02, 0x01, 0x02];
/// The tag of the serial number, which is the first field of version 1.
const INTEGER: u8 = 0x02;

/// Returns a certificate of any other version unchanged.
pub fn as_version_3<'a>(certificate: &'a CertificateDer<'_>) -> CertificateDer<'a> {
    match split(certificate).and_then(|(contents, _)| split(contents)) {
        // Conversion must not repair a malformed certificate, which later readers could not parse.
        Some((fields @ [INTEGER, ..], signature))
            if sequence(&[&sequence(&[fields]), signature]) == certificate[..] =>
        {
            sequence(&[&sequence(&[VERSION_3, fields]), signature]).into()
        }
        _ => CertificateDer::from(&certificate[..]),
    }
}

/// Also accepts a signature of the certificate without its version field.
#[derive(Debug)]
pub(super) struct AlsoVersion1(pub Algorithm);

impl SignatureVerificationAlgorithm for AlsoVersion1 {
    fn verify_signature(&self, key: &[u8], data: &[u8], signature: &[u8]) -> Verified {
        self.0.verify_signature(key, data, signature).or_else(|error| {
            let fields = split(data).and_then(|(fields, _)| fields.strip_prefix(VERSION_3));
            self.0.verify_signature(key, &sequence(&[fields.ok_or(error)?]), signature)
        })
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.0.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.0.signature_alg_id()
    }
}
