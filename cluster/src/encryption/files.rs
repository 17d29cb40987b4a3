//! The key files in `<data-dir>/encryption`. Each holds one key in base64.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
pub use skiff_apiserver::storage::encryption::{KEY_BYTES, Key, key_id};
use skiff_kit::pki::write_private;
use skiff_kit::text::{self, Format};

/// The key of an agent's offline cache.
const CACHE_KEY: &str = "offline-cache.key";

pub struct KeyDirectory(PathBuf);

impl KeyDirectory {
    pub fn new(data_dir: &Path) -> Self {
        Self(data_dir.join("encryption"))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    pub fn file(&self, id: &str) -> PathBuf {
        self.0.join(format!("{id}.key"))
    }

    /// The key with this ID, or `None` if it has no file.
    pub fn load(&self, id: &str) -> anyhow::Result<Option<Key>> {
        ensure!(is_id(id), "{id:?} is not the ID of an encryption key");
        let path = self.file(id);
        let key = read(&path)?;
        ensure!(
            key.as_ref().is_none_or(|key| key.id() == id),
            "{} contains the wrong encryption key",
            path.display()
        );
        Ok(key)
    }

    /// The IDs of the cluster's keys, including retired ones.
    pub fn ids(&self) -> BTreeSet<String> {
        let files = std::fs::read_dir(&self.0).into_iter().flatten().flatten();
        let names = files.filter_map(|file| file.file_name().into_string().ok());
        names
            .filter_map(|name| name.strip_suffix(".key").filter(|id| is_id(id)).map(Into::into))
            .collect()
    }

    /// Each key, or why its file cannot be used.
    pub fn load_all(&self) -> impl Iterator<Item = anyhow::Result<Key>> {
        self.ids().into_iter().filter_map(|id| self.load(&id).transpose())
    }

    pub fn save(&self, key: &Key) -> anyhow::Result<()> {
        write(&self.file(key.id()), key)
    }

    pub fn generate(&self) -> anyhow::Result<Key> {
        let key = Key::generate()?;
        self.save(&key).map(|()| key)
    }

    /// A missing or damaged key is replaced, because the agent can rebuild its cache.
    pub fn cache_key(&self) -> anyhow::Result<Key> {
        let path = self.0.join(CACHE_KEY);
        if let Ok(Some(key)) = read(&path) {
            return Ok(key);
        }
        let key = Key::generate()?;
        write(&path, &key).map(|()| key)
    }
}

fn is_id(text: &str) -> bool {
    text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn read(path: &Path) -> anyhow::Result<Option<Key>> {
    let text = match text::read(path, Format::Commented) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        text => text.with_context(|| format!("read the encryption key {}", path.display()))?,
    };
    let bytes = BASE64_STANDARD.decode(text.trim()).ok().and_then(|bytes| bytes.try_into().ok());
    let bytes = bytes.with_context(|| {
        format!("{} is not an encryption key: expected 32 bytes in base64", path.display())
    })?;
    Ok(Some(Key::new(bytes)))
}

fn write(path: &Path, key: &Key) -> anyhow::Result<()> {
    write_private(path, format!("{}\n", BASE64_STANDARD.encode(key.bytes())).as_bytes())?;
    // The directory may be new, and losing it in a power failure would lose the Secrets.
    let data_dir = path.ancestors().nth(2).filter(|dir| dir.is_dir()).unwrap_or(Path::new("."));
    let synced = std::fs::File::open(data_dir).and_then(|dir| dir.sync_all());
    synced.with_context(|| format!("sync directory {}", data_dir.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_must_hold_the_key_that_its_name_says() {
        let data_dir = tempfile::tempdir().expect("succeeds");
        let dir = KeyDirectory::new(data_dir.path());
        assert!(dir.ids().is_empty());
        let (key, other) = (dir.generate().expect("succeeds"), dir.cache_key().expect("succeeds"));
        assert_eq!(dir.ids(), [key.id().to_owned()].into());
        assert!(dir.load(other.id()).expect("succeeds").is_none());

        let load = |text: &str| {
            std::fs::write(dir.file(key.id()), text).expect("succeeds");
            dir.load(key.id()).map(|key| key.is_some()).map_err(|error| error.to_string())
        };
        let encoded = BASE64_STANDARD.encode(key.bytes());
        assert_eq!(load(&format!("\u{feff}{encoded}\r\n")), Ok(true));
        assert!(load(&encoded[..40]).expect_err("fails").contains("is not an encryption key"));
        let wrong = load(&BASE64_STANDARD.encode(other.bytes())).expect_err("fails");
        assert!(wrong.contains("contains the wrong encryption key"), "{wrong}");
        assert!(dir.load("../../tls/store-ca").is_err());
    }
}
