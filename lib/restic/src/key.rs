//! Encryption with AES-256-CTR and Poly1305-AES, and the key files that a password opens.

use std::io;

use aes::cipher::{BlockCipherEncrypt, KeyInit, KeyIvInit, StreamCipher};
use aes::{Aes128, Aes256};
use poly1305::Poly1305;
use poly1305::universal_hash::UniversalHash;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::id::{Base64, Id, random};
use crate::now;

const NONCE_BYTES: usize = 16;
const TAG_BYTES: usize = 16;
/// The first byte of a JSON file that is compressed.
const COMPRESSED: u8 = 2;
pub const MAX_JSON_BYTES: usize = 128 << 20;
/// These limit what a damaged key file can cost. The work is the product of scrypt's three parameters.
const MAX_SCRYPT_BYTES: u64 = 256 << 20;
const MAX_SCRYPT_WORK: u64 = 1 << 25;

pub struct Key {
    cipher: [u8; 32],
    /// `k` and `r` of Poly1305-AES.
    mac: ([u8; 16], [u8; 16]),
}

#[derive(Serialize, Deserialize)]
struct KeyFile {
    #[serde(default)]
    created: String,
    kdf: String,
    #[serde(rename = "N")]
    n: u32,
    r: u32,
    p: u32,
    salt: Base64,
    /// The encrypted [`MasterKey`].
    data: Base64,
}

#[derive(Serialize, Deserialize)]
struct MasterKey {
    mac: MacKey,
    encrypt: Base64,
}

#[derive(Serialize, Deserialize)]
struct MacKey {
    k: Base64,
    r: Base64,
}

impl KeyFile {
    /// The key that encrypts the master key. `None` if the parameters are invalid.
    fn derive(&self, password: &str) -> Option<Key> {
        let blocks = u64::from(self.n) * u64::from(self.r);
        let is_valid = self.kdf == "scrypt"
            && self.n.is_power_of_two()
            && blocks <= MAX_SCRYPT_BYTES / 128
            && blocks * u64::from(self.p) <= MAX_SCRYPT_WORK
            && u64::from(self.r) * u64::from(self.p) <= MAX_SCRYPT_BYTES / 128;
        let params = is_valid.then(|| scrypt::Params::new(self.n.ilog2() as u8, self.r, self.p));
        let mut bytes = [0; 64];
        scrypt::scrypt(password.as_bytes(), &self.salt.0, &params?.ok()?, &mut bytes).ok()?;
        Key::new(&bytes[..32], &bytes[32..48], &bytes[48..])
    }
}

impl Key {
    fn new(cipher: &[u8], k: &[u8], r: &[u8]) -> Option<Self> {
        Some(Self {
            cipher: cipher.try_into().ok()?,
            mac: (k.try_into().ok()?, r.try_into().ok()?),
        })
    }

    /// A new master key, and its key file.
    pub fn generate(password: &str) -> io::Result<(Self, Vec<u8>)> {
        let key = Self { cipher: random()?, mac: (random()?, random()?) };
        let [k, r, encrypt] = [&key.mac.0[..], &key.mac.1, &key.cipher].map(|b| Base64(b.into()));
        // OWASP's recommendation for 32 MiB. An empty password has nothing to protect.
        let (n, p) = if password.is_empty() { (1 << 4, 1) } else { (1 << 15, 3) };
        let (salt, data) = (Base64(random::<64>()?.into()), Base64::default());
        let mut file = KeyFile { created: now(), kdf: "scrypt".into(), n, r: 8, p, salt, data };
        let outer = file.derive(password).ok_or_else(|| io::Error::other("scrypt failed"))?;
        file.data.0 =
            outer.seal(&serde_json::to_vec(&MasterKey { mac: MacKey { k, r }, encrypt })?)?;
        Ok((key, serde_json::to_vec(&file)?))
    }

    /// `None` if the password is wrong or the file is damaged.
    pub fn from_file(json: &[u8], password: &str) -> Option<Self> {
        let file: KeyFile = serde_json::from_slice(json).ok()?;
        let MasterKey { mac, encrypt } = file.derive(password)?.open_json(&file.data.0)?;
        Self::new(&encrypt.0, &mac.k.0, &mac.r.0)
    }

    /// A secret that reveals nothing about the key.
    pub fn seed(&self) -> Id {
        Id::of(&[b"skiff chunker", &self.cipher[..]].concat())
    }

    fn apply_cipher(&self, nonce: &[u8; NONCE_BYTES], bytes: &mut [u8]) {
        ctr::Ctr128BE::<Aes256>::new(&self.cipher.into(), nonce.into()).apply_keystream(bytes);
    }

    fn tag(&self, nonce: &[u8; NONCE_BYTES], ciphertext: &[u8]) -> [u8; TAG_BYTES] {
        let (mut key, mut pad) = ([0; 32], aes::Block::from(*nonce));
        Aes128::new(&self.mac.0.into()).encrypt_block(&mut pad);
        key[..16].copy_from_slice(&self.mac.1);
        key[16..].copy_from_slice(&pad);
        // Only `update` processes several blocks at once.
        let (mut mac, (blocks, rest)) =
            (Poly1305::new(&key.into()), poly1305::Block::slice_as_chunks(ciphertext));
        mac.update(blocks);
        mac.compute_unpadded(rest).into()
    }

    /// Returns the nonce, the ciphertext and the tag.
    pub fn seal(&self, plaintext: &[u8]) -> io::Result<Vec<u8>> {
        let nonce = random()?;
        let mut sealed = Vec::with_capacity(NONCE_BYTES + plaintext.len() + TAG_BYTES);
        sealed.extend_from_slice(&nonce);
        sealed.extend_from_slice(plaintext);
        self.apply_cipher(&nonce, &mut sealed[NONCE_BYTES..]);
        sealed.extend(self.tag(&nonce, &sealed[NONCE_BYTES..]));
        Ok(sealed)
    }

    pub fn open(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        self.open_in_place(&mut sealed.to_vec()).map(<[u8]>::to_vec)
    }

    /// Like [`Self::open`], without a copy. The plaintext is a part of `sealed`.
    pub fn open_in_place<'a>(&self, sealed: &'a mut [u8]) -> Option<&'a [u8]> {
        let (nonce, rest) = sealed.split_first_chunk_mut()?;
        let (text, tag) = rest.split_last_chunk_mut::<TAG_BYTES>()?;
        // A comparison of integers takes the same time wherever they differ.
        let [expected, found] = [self.tag(nonce, text), *tag].map(u128::from_le_bytes);
        if expected != found {
            return None;
        }
        self.apply_cipher(nonce, text);
        Some(text)
    }

    pub fn seal_json(&self, value: &impl Serialize) -> io::Result<Vec<u8>> {
        let compressed = zstd::bulk::compress(&serde_json::to_vec(value)?, 1)?;
        self.seal(&[&[COMPRESSED], &compressed[..]].concat())
    }

    pub fn open_json<T: DeserializeOwned>(&self, sealed: &[u8]) -> Option<T> {
        let mut json = self.open(sealed)?;
        if let [COMPRESSED, compressed @ ..] = &json[..] {
            let (decoder, mut plain) = (zstd::Decoder::with_buffer(compressed).ok()?, Vec::new());
            io::copy(&mut io::Read::take(decoder, MAX_JSON_BYTES as u64), &mut plain).ok()?;
            json = plain;
        }
        serde_json::from_slice(&json).ok()
    }
}
