//! Sends a key to another server through the store, without making it readable there.
//!
//! Both servers use one-time X25519 keys. The wrapping key is derived from their shared secret and
//! from a secret that only servers have. Other clients of the store can therefore neither request a
//! key nor supply one, and an old copy of a server's disk does not reveal later keys.

use anyhow::{Context, anyhow};
use base64::prelude::{BASE64_STANDARD, Engine};
use ring::agreement::{EphemeralPrivateKey, UnparsedPublicKey, X25519, agree_ephemeral};
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::rand::SystemRandom;
use skiff_apiserver::storage::encryption::{KEY_BYTES, Key};

use super::plan::KeyRequest;

const PUBLIC_KEY_BYTES: usize = 32;

/// The receiving server's side of one transfer.
pub struct Receiver {
    pub request: KeyRequest,
    private_key: EphemeralPrivateKey,
}

impl Receiver {
    pub fn new(id: &str) -> anyhow::Result<Self> {
        let (private_key, public_key) = key_pair().context("cannot generate an X25519 key")?;
        let public_key = BASE64_STANDARD.encode(public_key);
        Ok(Self {
            request: KeyRequest { key: id.to_owned(), public_key, reply: None },
            private_key,
        })
    }

    /// `None` if the reply is not from a server with the same `secret`.
    pub fn receive(self, reply: &str, secret: &str) -> Option<Key> {
        let reply = BASE64_STANDARD.decode(reply).ok()?;
        let (public_key, wrapped) = reply.split_at_checked(PUBLIC_KEY_BYTES)?;
        let wrapping = wrapping_key(self.private_key, public_key, secret)?;
        let bytes = wrapping.decrypt(self.request.key.as_bytes(), wrapped)?;
        Some(Key::new(bytes.try_into().ok()?)).filter(|key| key.id() == self.request.key)
    }
}

pub fn reply(request: &KeyRequest, key: &Key, secret: &str) -> anyhow::Result<String> {
    let (private_key, public_key) = key_pair().context("cannot generate an X25519 key")?;
    let wrapping = wrapping_key(private_key, &BASE64_STANDARD.decode(&request.public_key)?, secret);
    let wrapping = wrapping.ok_or_else(|| anyhow!("the request has an invalid public key"))?;
    let wrapped = wrapping.encrypt(key.id().as_bytes(), key.bytes())?;
    Ok(BASE64_STANDARD.encode([public_key, wrapped].concat()))
}

fn key_pair() -> Option<(EphemeralPrivateKey, Vec<u8>)> {
    let private_key = EphemeralPrivateKey::generate(&X25519, &SystemRandom::new()).ok()?;
    let public_key = private_key.compute_public_key().ok()?.as_ref().to_vec();
    Some((private_key, public_key))
}

fn wrapping_key(own: EphemeralPrivateKey, peer: &[u8], secret: &str) -> Option<Key> {
    let salt = Salt::new(HKDF_SHA256, secret.as_bytes());
    let peer = UnparsedPublicKey::new(&X25519, peer);
    let shared = agree_ephemeral(own, &peer, |shared| salt.extract(shared)).ok()?;
    let mut bytes = [0; KEY_BYTES];
    shared.expand(&[b"skiff key transfer v1"], HKDF_SHA256).ok()?.fill(&mut bytes).ok()?;
    Some(Key::new(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_requesting_server_can_read_the_reply() {
        let key = Key::generate().expect("succeeds");
        let exchange = || {
            let receiver = Receiver::new(key.id()).expect("succeeds");
            let reply = reply(&receiver.request, &key, "secret").expect("succeeds");
            (receiver, reply)
        };
        let (receiver, sent) = exchange();
        assert_eq!(receiver.receive(&sent, "secret").expect("succeeds").bytes(), key.bytes());
        assert!(exchange().0.receive(&sent, "secret").is_none(), "a reply to another request");
        let (receiver, sent) = exchange();
        assert!(receiver.receive(&sent, "another secret").is_none());
        assert!(exchange().0.receive("AAAA", "secret").is_none());
    }
}
