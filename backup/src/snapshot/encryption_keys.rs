//! The Secrets encryption keys in a snapshot. Only a snapshot with a passphrase contains them.
//!
//! They are encrypted with the passphrase on their own, because the snapshot passes through an
//! unencrypted temporary file, which may be on a less protected disk than the keys.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use std::path::Path;

use skiff_cluster::encryption::files::{KEY_BYTES, Key, KeyDirectory, key_id};
use skiff_store::SnapshotStatus;
use skiff_store::snapshot::{BackupReader, Kept};

use super::SnapshotError;
use crate::sealed::{Decryptor, Encryptor, Passphrase};

/// The name of the snapshot's file with all keys, one after the other.
pub const FILE: &str = "secrets-encryption-keys";

/// Skips damaged key files, which `save_warnings` reports.
pub fn pack(directory: &KeyDirectory, passphrase: &Passphrase) -> io::Result<Kept> {
    let mut content = Encryptor::new(Vec::new(), passphrase)?;
    directory.load_all().flatten().try_for_each(|key| content.write_all(key.bytes()))?;
    Ok(Kept { name: FILE.to_owned(), content: content.finish()? })
}

/// By ID.
pub fn read(
    files: &[Kept],
    passphrase: Option<&Passphrase>,
) -> Result<BTreeMap<String, Key>, SnapshotError> {
    let file = files.iter().find(|file| file.name == FILE);
    let Some((file, passphrase)) = file.zip(passphrase) else { return Ok(BTreeMap::new()) };
    let (location, mut keys) =
        ("the Secrets encryption keys in the snapshot".to_owned(), Vec::new());
    let decryptor = Decryptor::new(&file.content[..], passphrase);
    decryptor
        .map_err(|cause| SnapshotError::Decrypt { location, cause })?
        .read_to_end(&mut keys)?;
    let keys = keys.as_chunks::<KEY_BYTES>().0.iter().map(|key| Key::new(*key));
    Ok(keys.map(|key| (key.id().to_owned(), key)).collect())
}

/// The IDs of the keys that the snapshot's Secrets need, and that it does not contain.
pub fn missing_keys(
    snapshot: &Path,
    status: &SnapshotStatus,
    passphrase: Option<&Passphrase>,
) -> Result<Vec<String>, SnapshotError> {
    let keys = read(&status.files, passphrase)?;
    Ok(needed(snapshot)?.into_iter().filter(|id| !keys.contains_key(id)).collect())
}

pub fn save_warnings(directory: &KeyDirectory, included: bool) -> Vec<String> {
    if included {
        let errors = directory.load_all().filter_map(Result::err);
        return errors.map(|error| format!("the snapshot lacks a key: {error:#}")).collect();
    }
    if directory.ids().is_empty() {
        return Vec::new();
    }
    vec![format!(
        "the snapshot does not contain the keys in {}, and encrypted Secrets cannot be restored without them: back up \
         that directory separately, or save a full snapshot with a passphrase",
        directory.path().display()
    )]
}

/// The IDs of the keys that the snapshot's Secrets need.
fn needed(snapshot: &Path) -> io::Result<BTreeSet<String>> {
    let mut reader = BackupReader::open(snapshot).map_err(io::Error::other)?;
    // Only the newest version of each object counts. Older ones may have a retired key.
    let mut ids = BTreeMap::new();
    while let Some((_, record)) = reader.store.next_record().map_err(io::Error::other)? {
        match key_id(&record.value) {
            Some(id) => ids.insert(record.key.to_vec(), id.to_owned()),
            None => ids.remove(&record.key[..]),
        };
    }
    Ok(ids.into_values().collect())
}

/// Names the keys that the snapshot's Secrets need and that the directory lacks.
pub fn restore_warning(snapshot: &Path, directory: &KeyDirectory) -> io::Result<Option<String>> {
    let needed = needed(snapshot)?;
    let missing = needed.iter().filter(|id| !matches!(directory.load(id), Ok(Some(_))));
    let files: Vec<_> = missing.map(|id| format!("{id}.key")).collect();
    Ok((!files.is_empty()).then(|| {
        format!(
            "the snapshot has encrypted Secrets, but not their encryption keys: before you start the server, copy {} \
             from your backup of the keys to {}",
            files.join(" and "),
            directory.path().display()
        )
    }))
}
