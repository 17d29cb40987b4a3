//! Encrypts the Secrets and tokens in the offline cache with a key of this agent.

use std::io;
use std::path::Path;

use parking_lot::Mutex;
use skiff_apiserver::storage::encryption::{Key, key_id};

use super::names;
use crate::encryption::files::KeyDirectory;

pub struct Cipher {
    directory: KeyDirectory,
    /// Loaded or generated on first use.
    key: Mutex<Option<Key>>,
}

impl Cipher {
    pub fn new(data_dir: &Path) -> Self {
        Self { directory: KeyDirectory::new(data_dir), key: Mutex::default() }
    }

    /// The content of the file `name`.
    pub fn encode(&self, name: &str, text: Vec<u8>) -> io::Result<Vec<u8>> {
        match names::is_sensitive(name) {
            true => self.key()?.encrypt(name.as_bytes(), &text).map_err(io::Error::other),
            false => Ok(text),
        }
    }

    /// Also accepts the unencrypted files of earlier releases.
    pub fn decode(&self, name: &str, content: Vec<u8>) -> Option<Vec<u8>> {
        match key_id(&content) {
            Some(_) => self.key().ok()?.decrypt(name.as_bytes(), &content),
            None => Some(content),
        }
    }

    fn key(&self) -> io::Result<Key> {
        let mut slot = self.key.lock();
        let key = slot.take().map_or_else(|| self.directory.cache_key(), Ok);
        Ok(slot.insert(key.map_err(io::Error::other)?).clone())
    }
}
