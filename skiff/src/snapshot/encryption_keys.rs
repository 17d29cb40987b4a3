//! The Secrets encryption keys in a snapshot. Only a snapshot with a passphrase contains them.
//!
//! They are encrypted with the passphrase on their own, because the snapshot passes through an
//! unencrypted temporary file, which may be on a less protected disk than the keys.

use anyhow::Context;
use skiff_apiserver::storage::encryption::{KEY_BYTES, Key};
use skiff_store::snapshot::Kept;

use super::sealed;
use skiff_cluster::encryption::files::KeyDirectory;

/// The name of the snapshot's file with all keys, one after the other.
pub const FILE: &str = "secrets-encryption-keys";

/// Skips damaged key files, which `warnings` reports.
pub fn pack(directory: &KeyDirectory, passphrase: &str) -> anyhow::Result<Kept> {
    let keys: Vec<u8> = directory.load_all().flatten().flat_map(|key| *key.bytes()).collect();
    let mut content = Vec::new();
    sealed::seal(&keys[..], &mut content, passphrase)?;
    Ok(Kept { name: FILE.to_owned(), content })
}

pub fn unpack(files: &[Kept], passphrase: &str, directory: &KeyDirectory) -> anyhow::Result<()> {
    let Some(file) = files.iter().find(|file| file.name == FILE) else { return Ok(()) };
    let (content, mut keys) = (file.content.strip_prefix(sealed::MAGIC), Vec::new());
    sealed::unseal(content.unwrap_or_default(), &mut keys, passphrase)
        .context("decrypt the Secrets encryption keys in the snapshot")?;
    keys.as_chunks::<KEY_BYTES>().0.iter().try_for_each(|key| directory.save(&Key::new(*key)))
}

pub fn warnings(directory: &KeyDirectory, included: bool) -> Vec<String> {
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
