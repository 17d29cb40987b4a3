//! The PEM formats of keys: PKCS #8 (`PRIVATE KEY`), SEC1 (`EC PRIVATE KEY`) and PKCS #1 (`RSA PRIVATE KEY`).
//!
//! Key files in the data directory are written as PKCS #8, the only format that release 0.1.2 reads there.

use rcgen::{KeyPair, PublicKeyData};
use rustls_pki_types::alg_id::{ECDSA_P256, ECDSA_P384, RSA_ENCRYPTION};
use rustls_pki_types::{PrivateKeyDer, pem::PemObject};
use x509_parser::pem::Pem;
use x509_parser::prelude::{FromDer, SubjectPublicKeyInfo};
use x509_parser::public_key::PublicKey as Parsed;

use crate::pki::der::{self, BIT_STRING, OCTET_STRING, sequence, split, split_whole, tagged};

const PKCS8_VERSION: &[u8] = &[0x02, 0x01, 0x00];
/// The tag of the curve in a SEC1 key.
const CURVE: u8 = 0xa0;

#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    #[error("no unencrypted private key found in the PEM data")]
    NoPrivateKey,
    #[error("no key or certificate found in the PEM data")]
    Empty,
    #[error("a PEM block is damaged or encrypted")]
    Damaged,
    #[error("the PEM block {0:?} is not a key or certificate")]
    Label(String),
    #[error("the key is damaged or unsupported: use RSA of 2048 to 4096 bits, P-256 or P-384")]
    Unsupported,
}

/// Reads the first private key, in any of the three formats.
pub fn private_key(pem: &str) -> Result<KeyPair, KeyError> {
    let key = PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|_| KeyError::NoPrivateKey)?;
    let wrap = |algorithm: &[u8]| {
        let key = tagged(OCTET_STRING, &[key.secret_der()]);
        sequence(&[PKCS8_VERSION, &sequence(&[algorithm]), &key])
    };
    let candidates = match key {
        PrivateKeyDer::Pkcs1(_) => vec![wrap(&RSA_ENCRYPTION)],
        PrivateKeyDer::Sec1(_) => vec![wrap(&ECDSA_P256), wrap(&ECDSA_P384)],
        _ => vec![key.secret_der().to_vec()],
    };
    candidates.into_iter().find_map(|der| der.try_into().ok()).ok_or(KeyError::Unsupported)
}

/// Converts an elliptic curve key from PKCS #8 to SEC1, and returns any other key unchanged.
/// The fabric8 Java client takes every PKCS #8 key in a kubeconfig for an RSA key.
pub fn to_sec1(pem: &str) -> String {
    let convert = || {
        let key = PrivateKeyDer::from_pem_slice(pem.as_bytes()).ok()?;
        let (algorithm, rest) = split(split(key.secret_der())?.0.strip_prefix(PKCS8_VERSION)?)?;
        let curve = algorithm.strip_prefix(split_whole(&ECDSA_P256)?.0)?;
        let (version, rest) = split_whole(split(split(rest)?.0)?.0)?;
        let (secret, rest) = split_whole(rest)?;
        let public = if rest.first() == Some(&CURVE) { split(rest)?.1 } else { rest };
        Some(sequence(&[version, secret, &tagged(CURVE, &[curve]), public]))
    };
    convert().map_or_else(|| pem.to_owned(), |key| der::pem("EC PRIVATE KEY", &key))
}

/// Numbers are big-endian without leading zeros, and points are uncompressed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PublicKey {
    Rsa { modulus: Vec<u8>, exponent: Vec<u8> },
    P256(Vec<u8>),
    P384(Vec<u8>),
}

/// Returns the public key of every private key, public key and certificate, with its SubjectPublicKeyInfo.
pub fn public_keys(pem: &str) -> Result<Vec<(PublicKey, Vec<u8>)>, KeyError> {
    let mut keys = Vec::new();
    for block in Pem::iter_from_buffer(pem.as_bytes()) {
        let block = block.map_err(|_| KeyError::Damaged)?;
        let info = match block.label.as_str() {
            "EC PARAMETERS" => continue,
            "CERTIFICATE" => {
                block.parse_x509().map_err(|_| KeyError::Damaged)?.public_key().raw.to_vec()
            }
            "PUBLIC KEY" => block.contents,
            "RSA PUBLIC KEY" => {
                let key = tagged(BIT_STRING, &[&[0], &block.contents]);
                sequence(&[&sequence(&[&RSA_ENCRYPTION]), &key])
            }
            label if label.ends_with("PRIVATE KEY") => {
                private_key(&der::pem(label, &block.contents))?.subject_public_key_info()
            }
            _ => return Err(KeyError::Label(block.label)),
        };
        keys.push((public_key(&info).ok_or(KeyError::Unsupported)?, info));
    }
    if keys.is_empty() { Err(KeyError::Empty) } else { Ok(keys) }
}

fn public_key(info: &[u8]) -> Option<PublicKey> {
    let algorithm = split(split(info)?.0)?.0;
    let number = |bytes: &[u8]| bytes.strip_prefix(&[0]).unwrap_or(bytes).to_vec();
    let (_, info) = SubjectPublicKeyInfo::from_der(info).ok()?;
    match info.parsed().ok()? {
        Parsed::RSA(key) if (256..=1024).contains(&number(key.modulus).len()) => {
            Some(PublicKey::Rsa { modulus: number(key.modulus), exponent: number(key.exponent) })
        }
        Parsed::EC(point) => match point.data().to_vec() {
            point if *algorithm == *ECDSA_P256 && point.len() == 65 => Some(PublicKey::P256(point)),
            point if *algorithm == *ECDSA_P384 && point.len() == 97 => Some(PublicKey::P384(point)),
            _ => None,
        },
        _ => None,
    }
}
