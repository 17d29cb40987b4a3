//! An encryption key, and the format of what it encrypts:
//!
//! ```text
//! "skiff:enc:v1:" | key ID, 16 hex digits | ":" | random nonce, 12 bytes | ChaCha20-Poly1305 ciphertext and tag
//! ```

use data_encoding::HEXLOWER;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::digest::{SHA256, digest};
use ring::rand::{SecureRandom, SystemRandom};

pub const KEY_BYTES: usize = 32;
const PREFIX: &[u8] = b"skiff:enc:v1:";
const ID_DIGITS: usize = 16;
const HEADER_BYTES: usize = PREFIX.len() + ID_DIGITS + 1;

#[derive(Debug, thiserror::Error)]
#[error("the system's random number generator failed")]
pub struct RandomError;

#[derive(Clone)]
pub struct Key {
    id: String,
    bytes: [u8; KEY_BYTES],
}

impl Key {
    pub fn generate() -> Result<Self, RandomError> {
        random().map(Self::new)
    }

    pub fn new(bytes: [u8; KEY_BYTES]) -> Self {
        let hash = digest(&SHA256, &[PREFIX, &bytes].concat());
        let id = HEXLOWER.encode(&hash.as_ref()[..ID_DIGITS / 2]);
        Self { id, bytes }
    }

    /// A hash of the key. It is not secret.
    pub fn id(&self) -> &str {
        &self.id
    }

    pub fn bytes(&self) -> &[u8; KEY_BYTES] {
        &self.bytes
    }

    /// The result decrypts only with the same `location`, so it cannot be copied to another one.
    pub fn encrypt(&self, location: &[u8], plaintext: &[u8]) -> Result<Vec<u8>, RandomError> {
        let nonce: [u8; NONCE_LEN] = random()?;
        let mut value = [PREFIX, self.id.as_bytes(), b":", &nonce, plaintext].concat();
        let tag = self.cipher().seal_in_place_separate_tag(
            Nonce::assume_unique_for_key(nonce),
            Aad::from(location),
            &mut value[HEADER_BYTES + NONCE_LEN..],
        );
        value.extend_from_slice(tag.expect("the input is smaller than 256 GiB").as_ref());
        Ok(value)
    }

    /// `None` if the value is damaged, or was encrypted with another key or location.
    pub fn decrypt(&self, location: &[u8], value: &[u8]) -> Option<Vec<u8>> {
        let (nonce, ciphertext) = value.get(HEADER_BYTES..)?.split_first_chunk()?;
        let (nonce, mut text) = (Nonce::assume_unique_for_key(*nonce), ciphertext.to_vec());
        let length = self.cipher().open_in_place(nonce, Aad::from(location), &mut text).ok()?.len();
        text.truncate(length);
        Some(text)
    }

    fn cipher(&self) -> LessSafeKey {
        let key = UnboundKey::new(&CHACHA20_POLY1305, &self.bytes);
        LessSafeKey::new(key.expect("the key has the cipher's length"))
    }
}

/// The ID of the key that a value is encrypted with, or `None` if it is not encrypted.
pub fn key_id(value: &[u8]) -> Option<&str> {
    std::str::from_utf8(value.strip_prefix(PREFIX)?.get(..ID_DIGITS)?).ok()
}

fn random<const N: usize>() -> Result<[u8; N], RandomError> {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).map_err(|_| RandomError)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_key_and_location_decrypt_an_intact_value() {
        let key = Key::generate().expect("succeeds");
        let value = key.encrypt(b"a", b"hunter2").expect("succeeds");
        assert_eq!((key_id(&value), key_id(b"{}")), (Some(key.id()), None));
        assert_ne!(value, key.encrypt(b"a", b"hunter2").expect("succeeds"), "nonces differ");
        assert_eq!(key.decrypt(b"a", &value).expect("succeeds"), b"hunter2");
        assert_eq!(key.decrypt(b"b", &value), None);
        assert_eq!(Key::generate().expect("succeeds").decrypt(b"a", &value), None);
        for at in HEADER_BYTES..value.len() {
            let mut damaged = value.clone();
            damaged[at] ^= 1;
            assert_eq!(key.decrypt(b"a", &damaged), None);
            assert_eq!(key.decrypt(b"a", &value[..at]), None);
        }
    }

    /// The value was computed with Python's `cryptography` package.
    #[test]
    fn format_1_decrypts() {
        use base64::prelude::{BASE64_STANDARD, Engine};
        let key = Key::new([7; KEY_BYTES]);
        let value = BASE64_STANDARD
            .decode(
                "c2tpZmY6ZW5jOnYxOmZkZDQwMTZlMTFkN2E5YzA6AAECAwQFBgcICQoLVwguNWY5wAkKphLV2867eIej",
            )
            .expect("succeeds");
        assert_eq!(key_id(&value), Some(key.id()));
        assert_eq!(key.decrypt(b"/registry/secrets/default/s", &value).expect("succeeds"), b"{}");
    }
}
