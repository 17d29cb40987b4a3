//! JSON Web Tokens of one kind: compact, signed with ECDSA on P-256 (RFC 7515, 7517, 7518). A
//! token that asks for another algorithm, or for none, is no token.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::rand::SystemRandom;
use ring::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair,
    UnparsedPublicKey,
};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::pki_types::pem::PemObject;
use serde::Deserialize;
use serde_json::{Value, json};

pub const ALGORITHM: &str = "ES256";
/// Ours have less than 2 KiB; who sends more wastes our time.
const MAX_BYTES: usize = 16 << 10;
/// An uncompressed point: a byte, and two coordinates.
const COORDINATE_BYTES: usize = 32;

pub struct Key {
    pair: EcdsaKeyPair,
    /// Names the key: a digest of the public one.
    id: String,
    random: SystemRandom,
}

#[derive(Deserialize)]
struct Header {
    alg: String,
    #[serde(default)]
    kid: String,
}

impl Key {
    pub fn from_pem(pem: &str) -> Result<Self, String> {
        let der = PrivatePkcs8KeyDer::from_pem_slice(pem.as_bytes()).map_err(|e| e.to_string())?;
        let random = SystemRandom::new();
        let pair = EcdsaKeyPair::from_pkcs8(
            &ECDSA_P256_SHA256_FIXED_SIGNING,
            der.secret_pkcs8_der(),
            &random,
        );
        let pair = pair.map_err(|why| format!("not a P-256 key: {why}"))?;
        let public = pair.public_key().as_ref();
        let id = URL_SAFE_NO_PAD.encode(ring::digest::digest(&ring::digest::SHA256, public));
        Ok(Self { pair, id, random })
    }

    pub fn sign(&self, payload: &[u8]) -> Result<String, String> {
        let header = json!({"alg": ALGORITHM, "kid": self.id}).to_string();
        let mut token = URL_SAFE_NO_PAD.encode(header);
        token.push('.');
        URL_SAFE_NO_PAD.encode_string(payload, &mut token);
        let signature = self.pair.sign(&self.random, token.as_bytes());
        let signature =
            signature.map_err(|_| "the system's random number generator failed".to_owned())?;
        token.push('.');
        URL_SAFE_NO_PAD.encode_string(signature, &mut token);
        Ok(token)
    }

    /// The payload, if this key has signed it.
    pub fn verify(&self, token: &str) -> Result<Vec<u8>, String> {
        let odd = || "not a service account token".to_owned();
        let decode = |part: &str| URL_SAFE_NO_PAD.decode(part).map_err(|_| odd());
        if token.len() > MAX_BYTES {
            return Err(odd());
        }
        let (signed, signature) = token.rsplit_once('.').ok_or_else(odd)?;
        let (header, payload) = signed.split_once('.').ok_or_else(odd)?;
        let header: Header = serde_json::from_slice(&decode(header)?).map_err(|_| odd())?;
        if header.alg != ALGORITHM {
            return Err(format!("its algorithm {:?} is not {ALGORITHM}", header.alg));
        }
        if !header.kid.is_empty() && header.kid != self.id {
            return Err("it is signed with an unknown key".to_owned());
        }
        let public = UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, self.pair.public_key());
        let good = public.verify(signed.as_bytes(), &decode(signature)?);
        good.map_err(|_| "its signature is invalid".to_owned())?;
        decode(payload)
    }

    pub fn public_jwk(&self) -> Value {
        let point = self.pair.public_key().as_ref();
        let coordinate = |at: usize| {
            let from = 1 + at * COORDINATE_BYTES;
            URL_SAFE_NO_PAD.encode(point.get(from..from + COORDINATE_BYTES).unwrap_or_default())
        };
        json!({
            "use": "sig", "kty": "EC", "kid": self.id, "crv": "P-256", "alg": ALGORITHM,
            "x": coordinate(0), "y": coordinate(1),
        })
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// A new key, as PEM.
    pub fn key() -> String {
        use base64::engine::general_purpose::STANDARD;
        let random = SystemRandom::new();
        let key = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &random);
        let body = STANDARD.encode(key.expect("a key"));
        format!("-----BEGIN PRIVATE KEY-----\n{body}\n-----END PRIVATE KEY-----\n")
    }

    #[test]
    fn only_what_the_key_signed_is_read() {
        let (ours, theirs) =
            (Key::from_pem(&key()).expect("a key"), Key::from_pem(&key()).expect("a key"));
        let token = ours.sign(b"{}").expect("signs");
        assert_eq!(ours.verify(&token).as_deref(), Ok(&b"{}"[..]));
        assert!(theirs.verify(&token).is_err());
        let parts: Vec<&str> = token.split('.').collect();
        let part = |text: &str| URL_SAFE_NO_PAD.encode(text);
        for odd in [
            "",
            "..",
            "a.b",
            &token[..token.len() - 1],
            &format!("{}.{}.{}", parts[0], part("{\"a\":1}"), parts[2]),
            &format!("{}.{}.", part(r#"{"alg":"none"}"#), parts[1]),
            &format!("{}.{}.{}", part(r#"{"alg":"HS256"}"#), parts[1], parts[2]),
            &format!("{token}.{token}"),
            &"x".repeat(MAX_BYTES + 1),
        ] {
            assert!(ours.verify(odd).is_err(), "{odd}");
        }
        let jwk = ours.public_jwk();
        assert_eq!(jwk["x"].as_str().map(str::len), Some(43));
    }
}
