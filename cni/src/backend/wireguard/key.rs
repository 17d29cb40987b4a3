//! Curve25519 keys, in the base64 form that `wg` uses.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use skiff_host::file::{self, Survives};

use crate::error::CniError;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PublicKey(pub(super) [u8; 32]);

impl PublicKey {
    pub fn parse(text: &str) -> Option<PublicKey> {
        decode(text).map(PublicKey)
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&STANDARD.encode(self.0))
    }
}

impl fmt::Debug for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// It has no `Debug`, so it cannot end up in a log.
#[derive(PartialEq, Eq)]
pub struct PrivateKey(pub(super) [u8; 32]);

impl PrivateKey {
    /// Reads the key in `path`, or replaces the file with a new key. The second line names the key's `owner`. A key
    /// of another owner is not used, so a node that is deleted and joins again does not get its old key back.
    pub fn load_or_create(path: &Path, owner: &str) -> Result<PrivateKey, CniError> {
        let failed =
            |operation| move |source| CniError::Io { operation, path: path.to_owned(), source };
        let stored = match fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            read => read.map_err(failed("read the WireGuard key"))?,
        };
        let stored = String::from_utf8_lossy(&stored);
        let mut lines = stored.lines();
        if let Some(key) = lines.next().and_then(decode).filter(|_| lines.next() == Some(owner)) {
            return Ok(PrivateKey::clamped(key));
        }
        let create = || -> io::Result<PrivateKey> {
            let mut random = [0; 32];
            // Unlike /dev/urandom, it waits until the kernel's generator is seeded.
            File::open("/dev/random")?.read_exact(&mut random)?;
            let key = PrivateKey::clamped(random);
            let text = format!("{}\n{owner}\n", STANDARD.encode(key.0));
            file::replace(path, text.as_bytes(), 0o600, Survives::PowerCut).map(|()| key)
        };
        create().map_err(failed("create the WireGuard key"))
    }

    /// As in RFC 7748. The kernel reports the key in this form.
    fn clamped(mut bytes: [u8; 32]) -> PrivateKey {
        bytes[0] &= 248;
        bytes[31] = (bytes[31] & 127) | 64;
        PrivateKey(bytes)
    }
}

fn decode(text: &str) -> Option<[u8; 32]> {
    STANDARD.decode(text).ok()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_private_key_is_kept_only_for_its_owner() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        let load = |owner| PrivateKey::load_or_create(&path, owner).unwrap();
        let first = load("a");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert!(load("a") == first);
        let second = load("b");
        assert!(second != first);
        fs::write(&path, b"\xff\nb\n").unwrap();
        assert!(load("b") != second);
    }

    #[test]
    fn a_public_key_has_one_spelling() {
        let text = PublicKey([7; 32]).to_string();
        assert_eq!(PublicKey::parse(&text), Some(PublicKey([7; 32])));
        for other in ["", "AAAA", &text[..43], &text.replace("c=", "d="), &format!(" {text}")] {
            assert_eq!(PublicKey::parse(other), None, "{other}");
        }
    }
}
