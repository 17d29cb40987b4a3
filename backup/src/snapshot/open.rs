//! Verifies a snapshot, and restores it. Everything here blocks.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use skiff_cluster::encryption::files::{Key, KeyDirectory, key_id};
use skiff_cluster::restore;
use skiff_cluster::saved_settings::{self, SavedSettings};
use skiff_store::snapshot::{BackupReader, format};
use skiff_store::{Config, Identity, OpenError, SnapshotStatus, Store};

use super::state::State;
use super::{Settings, SnapshotError, encryption_keys, settings};
use crate::sealed::{self, Decryptor, Passphrase};
use crate::target::Target;

/// A snapshot that has been read to its end.
pub struct Opened {
    pub status: SnapshotStatus,
    location: String,
    /// Of the unencrypted file.
    path: PathBuf,
    passphrase: Option<Passphrase>,
    _temporary: Option<File>,
}

pub struct RestoreRequest {
    /// The new member. Its `data_dir` is the store's directory: `<data-dir>/store`, unless `store_only` is set.
    pub store: Config,
    pub store_only: bool,
    pub bump_revision: Option<u64>,
    pub mark_compacted: bool,
}

pub struct Restored {
    pub identity: Identity,
    pub warnings: Vec<String>,
}

/// An encrypted or remote snapshot is copied to an unnamed file in `temporary_dir`, or in its closest existing parent.
pub fn open(
    target: &Target,
    name: &str,
    passphrase: Option<&Passphrase>,
    temporary_dir: &Path,
) -> Result<Opened, SnapshotError> {
    let location = target.location(name);
    let (is_encrypted, mut input) = sealed::detect(target.open(name)?)?;
    let temporary = match (is_encrypted, passphrase, target) {
        (true, None, _) => return Err(SnapshotError::NoPassphrase(location)),
        (true, Some(passphrase), _) => {
            let failed = |cause| SnapshotError::Decrypt { location: location.clone(), cause };
            let mut input = Decryptor::new(input, passphrase).map_err(failed)?;
            let copied = copy_to_temporary(&mut input, temporary_dir)?;
            Some(copied.map_err(|error| failed(error.into()))?)
        }
        (false, _, Target::Bucket(_)) => Some(copy_to_temporary(&mut input, temporary_dir)??),
        (false, _, Target::Directory(_)) => None,
    };
    let path = PathBuf::from(match &temporary {
        Some(file) => format!("/proc/self/fd/{}", file.as_raw_fd()),
        None => location.clone(),
    });
    verify(path, location, passphrase, temporary)
}

/// Like [`open`], for the unencrypted snapshot that `write` provides.
pub(crate) fn open_written<E: From<SnapshotError>>(
    location: String,
    passphrase: Option<&Passphrase>,
    temporary_dir: &Path,
    write: impl FnOnce(&mut File) -> Result<(), E>,
) -> Result<Opened, E> {
    let mut file =
        copy_to_temporary(&mut io::empty(), temporary_dir)?.map_err(SnapshotError::Io)?;
    write(&mut file)?;
    let path = format!("/proc/self/fd/{}", file.as_raw_fd()).into();
    Ok(verify(path, location, passphrase, Some(file))?)
}

fn verify(
    path: PathBuf,
    location: String,
    passphrase: Option<&Passphrase>,
    temporary: Option<File>,
) -> Result<Opened, SnapshotError> {
    let status = Store::snapshot_status(&path).map_err(|error| match error {
        OpenError::Backup { source: format::SnapshotError::Io { source, .. }, .. }
            if source.kind() == io::ErrorKind::UnexpectedEof =>
        {
            SnapshotError::Truncated(location.clone())
        }
        OpenError::Backup { source, .. } => {
            OpenError::Backup { path: (&location).into(), source }.into()
        }
        error => error.into(),
    })?;
    Ok(Opened { status, location, path, passphrase: passphrase.cloned(), _temporary: temporary })
}

/// The inner error is the input's.
fn copy_to_temporary(input: &mut dyn Read, dir: &Path) -> Result<io::Result<File>, SnapshotError> {
    let dir = dir.ancestors().find(|dir| dir.is_dir()).unwrap_or(Path::new("."));
    let failed = |cause| SnapshotError::Temporary { dir: dir.to_owned(), cause };
    let random = skiff_kit::tls::random_text(12).map_err(io::Error::other)?;
    let path = dir.join(format!(".snapshot-{random}"));
    let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&path);
    let mut file = file.map_err(failed)?;
    std::fs::remove_file(&path).map_err(failed)?;
    let mut input = BufReader::with_capacity(64 << 10, input);
    loop {
        let chunk = match input.fill_buf() {
            Ok([]) => return Ok(Ok(file)),
            Ok(chunk) => chunk,
            Err(error) => return Ok(Err(error)),
        };
        file.write_all(chunk).map_err(failed)?;
        let length = chunk.len();
        input.consume(length);
    }
}

impl Opened {
    fn keys(&self) -> Result<BTreeMap<String, Key>, SnapshotError> {
        encryption_keys::read(&self.status.files, self.passphrase.as_ref())
    }

    /// One for each key that its Secrets need, and that it does not contain.
    pub fn key_warnings(&self) -> Result<Vec<String>, SnapshotError> {
        let ids =
            encryption_keys::missing_keys(&self.path, &self.status, self.passphrase.as_ref())?;
        let warning = |id| {
            format!(
                "its Secrets cannot be restored without the encryption key {id}.key, which it does not contain"
            )
        };
        Ok(ids.iter().map(warning).collect())
    }

    /// The values of the store keys that `is_wanted`. They are decrypted with the snapshot's keys, or with
    /// those in `data_dir`.
    pub(crate) fn values(
        &self,
        data_dir: &Path,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<BTreeMap<String, Bytes>, SnapshotError> {
        let (mut keys, mut values) = (self.keys()?, BTreeMap::new());
        let own = KeyDirectory::new(data_dir);
        keys.extend(own.load_all().flatten().map(|key| (key.id().to_owned(), key)));
        let mut reader = BackupReader::open(&self.path).map_err(io::Error::other)?;
        while let Some((_, record)) = reader.store.next_record().map_err(io::Error::other)? {
            let Some(name) = str::from_utf8(&record.key).ok().filter(|key| is_wanted(key)) else {
                continue;
            };
            match record.value.is_empty() {
                true => values.remove(name),
                false => values.insert(name.to_owned(), Bytes::copy_from_slice(&record.value)),
            };
        }
        for (name, value) in &mut values {
            if let Some(id) = key_id(value) {
                let plain = keys.get(id).and_then(|key| key.decrypt(name.as_bytes(), value));
                *value = plain.ok_or_else(|| SnapshotError::MissingKey(own.file(id)))?.into();
            }
        }
        Ok(values)
    }

    fn saved_settings(&self) -> Option<SavedSettings> {
        let file = self.status.files.iter().find(|file| file.name == saved_settings::FILE)?;
        SavedSettings::from_json(&file.content)
    }

    pub fn settings(&self, data_dir: &Path) -> Result<Settings, SnapshotError> {
        if let Some(saved) = self.saved_settings() {
            return Ok(Settings::Saved(saved));
        }
        let values = self.values(data_dir, settings::shows_ranges)?;
        Ok(Settings::Unknown(settings::describe_ranges(&values)))
    }

    /// Creates the data directory of a new cluster. It never overwrites a store or certificates.
    pub fn restore(&self, request: RestoreRequest) -> Result<Restored, SnapshotError> {
        let RestoreRequest { store, store_only, bump_revision, mark_compacted } = request;
        let data_dir = store.data_dir.parent().map(Path::to_owned).unwrap_or_default();
        let (keys, mut files) = (KeyDirectory::new(&data_dir), self.status.files.clone());
        store.validate().map_err(OpenError::from)?;
        if !store_only {
            if files.is_empty() {
                return Err(SnapshotError::StoreOnly { location: self.location.clone(), data_dir });
            }
            restore::check_target(&data_dir)?;
            let saved = self.keys()?.values().try_for_each(|key| keys.save(key));
            saved.map_err(|error| SnapshotError::StoreKey(format!("{error:#}")))?;
        }
        files.retain(|file| ![encryption_keys::FILE, saved_settings::FILE].contains(&&*file.name));
        let settings = self.saved_settings().filter(|_| !store_only);
        // The keys of a standalone store's Secrets are with its API servers.
        let is_for_server = store.data_dir.ends_with("store");
        let warning = is_for_server.then(|| encryption_keys::restore_warning(&self.path, &keys));
        let warnings = warning.transpose()?.flatten().into_iter().collect();
        let identity = restore::restore(restore::Request {
            snapshot: &self.path,
            status: &self.status,
            store,
            tls_files: (!store_only).then_some(&files),
            settings: settings.as_ref(),
            bump_revision,
            mark_compacted,
        })?;
        if !store_only {
            // This snapshot already has the data from before any upgrade.
            State::starting_now().save(&data_dir);
        }
        Ok(Restored { identity, warnings })
    }
}
