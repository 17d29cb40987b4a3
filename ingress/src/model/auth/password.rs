//! The password hashes of htpasswd files. Pure.

use std::collections::HashMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest, Md5};
use parking_lot::Mutex;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};

/// Each step doubles the time. At this cost, one check takes about a second.
pub const MAX_BCRYPT_COST: u32 = 14;
const APR1: &str = "$apr1$";

#[derive(Debug)]
enum Hash {
    Bcrypt(String),
    Apr1 { salt: String, checksum: String },
    Sha1(Vec<u8>),
}

impl Hash {
    fn parse(text: &str) -> Option<Self> {
        if let Some(encoded) = text.strip_prefix("{SHA}") {
            return STANDARD.decode(encoded).ok().map(Self::Sha1);
        }
        if let Some(rest) = text.strip_prefix(APR1) {
            let (salt, checksum) = rest.split_once('$').filter(|(salt, _)| salt.len() <= 8)?;
            return Some(Self::Apr1 { salt: salt.into(), checksum: checksum.into() });
        }
        let cost = text.parse::<bcrypt::HashParts>().ok()?.get_cost();
        (cost <= MAX_BCRYPT_COST).then(|| Self::Bcrypt(text.into()))
    }

    fn matches(&self, password: &[u8]) -> bool {
        match self {
            Self::Bcrypt(hash) => bcrypt::verify(password, hash).unwrap_or(false),
            Self::Apr1 { salt, checksum } => {
                fingerprint(&apr1(password, salt.as_bytes())) == fingerprint(checksum.as_bytes())
            }
            Self::Sha1(hash) => {
                fingerprint(digest(&SHA1_FOR_LEGACY_USE_ONLY, password).as_ref())
                    == fingerprint(hash)
            }
        }
    }
}

/// Secrets are compared by their digests, so the time of a comparison reveals nothing about them.
fn fingerprint(secret: &[u8]) -> Vec<u8> {
    digest(&SHA256, secret).as_ref().to_vec()
}

/// The checksum of Apache's variant of MD5-crypt.
fn apr1(password: &[u8], salt: &[u8]) -> Vec<u8> {
    let md5 = |parts: &[&[u8]]| Md5::digest(parts.concat());
    let mut input = [password, APR1.as_bytes(), salt].concat();
    input.extend(md5(&[password, salt, password]).iter().cycle().take(password.len()));
    let bits = std::iter::successors(Some(password.len()), |length| Some(length >> 1));
    let bits = bits.take_while(|length| *length > 0);
    input.extend(bits.map(|length| if length & 1 == 1 { 0 } else { password[0] }));
    let mut sum = md5(&[&input]);
    for round in 0..1000 {
        let previous = sum.to_vec();
        let (first, last) = match round % 2 {
            1 => (password, &*previous),
            _ => (&*previous, password),
        };
        let salt = if round % 3 == 0 { &[] } else { salt };
        sum = md5(&[first, salt, if round % 7 == 0 { &[] } else { password }, last]);
    }
    const ALPHABET: &[u8] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    let groups: [&[usize]; 6] =
        [&[0, 6, 12], &[1, 7, 13], &[2, 8, 14], &[3, 9, 15], &[4, 10, 5], &[11]];
    let encode = |group: &[usize]| {
        let value = group.iter().fold(0, |value, index| value << 8 | usize::from(sum[*index]));
        (0..=group.len()).map(move |digit| ALPHABET[value >> (6 * digit) & 63])
    };
    groups.into_iter().flat_map(encode).collect()
}

#[derive(Debug)]
pub struct User {
    hash: Hash,
    /// The fingerprint of the last correct password, so that it is not hashed for each request.
    verified: Mutex<Option<Vec<u8>>>,
}

impl User {
    pub fn is_verified(&self, password: &[u8]) -> bool {
        let fingerprint = Some(fingerprint(password));
        *self.verified.lock() == fingerprint
    }

    /// May take a second.
    pub fn verify(&self, password: &[u8]) -> bool {
        let is_correct = self.is_verified(password) || self.hash.matches(password);
        if is_correct {
            let fingerprint = Some(fingerprint(password));
            *self.verified.lock() = fingerprint;
        }
        is_correct
    }
}

#[derive(Debug, Default)]
pub struct Users {
    users: HashMap<String, User>,
    /// How many entries have no supported hash. Their text may be a password, so it is not kept.
    pub unsupported: usize,
}

impl Users {
    /// From pairs of a name and a hash. The first entry for a name counts.
    pub fn new<'e>(entries: impl Iterator<Item = (&'e str, &'e str)>) -> Self {
        let mut all = Self::default();
        for (name, hash) in entries {
            match Hash::parse(hash.trim()) {
                Some(hash) => {
                    all.users
                        .entry(name.into())
                        .or_insert(User { hash, verified: Mutex::default() });
                }
                None => all.unsupported += 1,
            }
        }
        all
    }

    /// From lines of the form `name:hash` or `name:hash:comment`.
    pub fn from_htpasswd(text: &str) -> Self {
        let lines = text.trim_start_matches('\u{feff}').split(['\n', '\r']).map(str::trim);
        let lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
        Self::new(lines.map(|line| {
            let mut fields = line.split(':');
            (fields.next().unwrap_or_default(), fields.next().unwrap_or_default())
        }))
    }

    pub fn get(&self, name: &str) -> Option<&User> {
        self.users.get(name)
    }

    pub fn is_empty(&self) -> bool {
        self.users.is_empty()
    }
}
