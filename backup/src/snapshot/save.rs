//! Saves a snapshot of a running server.

use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use futures_util::future::BoxFuture;
use skiff_cluster::encryption::files::KeyDirectory;
use skiff_cluster::saved_settings;
use skiff_proto::Timestamp;
use skiff_store::snapshot::Kept;
use skiff_store::snapshot::backup::is_bare;
use skiff_store::{SnapshotStatus, remote};

use super::{SnapshotError, blocking, encryption_keys};
use crate::sealed::{Encryptor, Passphrase};
use crate::target::Target;

/// Certificates and keys have a few KiB.
const MAX_TLS_FILE_BYTES: u64 = 1 << 20;
const TEMPORARY_PREFIX: &str = ".snapshot-";
const STALE: &str = "quorum is lost, so the snapshot may be stale: it contains this server's data, and other servers \
     may have newer writes";

/// The server to save.
#[derive(Debug, Clone)]
pub struct Source {
    pub data_dir: PathBuf,
    pub store: remote::Options,
    /// Leaves out the CAs and keys.
    pub store_only: bool,
}

/// A snapshot that is verified and committed.
#[derive(Debug)]
pub struct Saved {
    pub name: String,
    pub status: SnapshotStatus,
    /// The server had no quorum.
    pub may_be_stale: bool,
    pub warnings: Vec<String>,
}

/// Writes a snapshot to `target`, under the name that `name` chooses for it. On failure, the target stays as it was.
/// Boxed: see "Build time" in ARCHITECTURE.md.
pub fn save<'a>(
    source: &'a Source,
    target: &'a Target,
    name: &'a (dyn Fn(&SnapshotStatus) -> String + Sync),
    passphrase: Option<&'a Passphrase>,
) -> BoxFuture<'a, Result<Saved, SnapshotError>> {
    Box::pin(async move {
        let data_dir = &source.data_dir;
        target.require_mounted(data_dir)?;
        let temporary_dir = match (target, passphrase) {
            (Target::Bucket(_), None) => return Err(SnapshotError::UploadNotEncrypted),
            // The unencrypted file reveals nothing that this directory does not.
            (_, Some(_)) if data_dir.is_dir() => data_dir.clone(),
            (Target::Bucket(_), Some(_)) => std::env::temp_dir(),
            (Target::Directory(dir), _) => Path::new(".").join(dir),
        };
        let Taken { plain, status, may_be_stale, warnings } =
            take(source, &temporary_dir, passphrase).await?;
        let (name, target, passphrase) = (name(&status), target.clone(), passphrase.cloned());
        blocking(move || {
            match passphrase {
                Some(passphrase) => {
                    let input = File::open(&plain.0)?;
                    drop(plain);
                    copy(input, &target, &name, Some(&passphrase))?;
                }
                None => target.adopt(&plain.0, &name)?,
            }
            Ok(Saved { name, status, may_be_stale, warnings })
        })
        .await
    })
}

/// Writes the unencrypted snapshot `input` to `target`. Blocks.
pub(crate) fn copy(
    mut input: File,
    target: &Target,
    name: &str,
    passphrase: Option<&Passphrase>,
) -> Result<(), SnapshotError> {
    let mut out = target.create(name, input.metadata()?.len())?;
    match passphrase {
        Some(passphrase) => {
            let mut out = Encryptor::new(&mut out, passphrase)?;
            io::copy(&mut input, &mut out).and_then(|_| out.finish())?;
        }
        None => drop(io::copy(&mut input, &mut out)?),
    }
    Ok(out.commit().map(drop)?)
}

/// A verified snapshot in an unencrypted temporary file.
pub(crate) struct Taken {
    plain: Temporary,
    pub status: SnapshotStatus,
    may_be_stale: bool,
    pub warnings: Vec<String>,
}

impl Taken {
    pub fn path(&self) -> &Path {
        &self.plain.0
    }
}

/// With a passphrase, the snapshot contains the keys of encrypted Secrets.
pub(crate) fn take<'a>(
    source: &'a Source,
    temporary_dir: &'a Path,
    passphrase: Option<&'a Passphrase>,
) -> BoxFuture<'a, Result<Taken, SnapshotError>> {
    Box::pin(async move {
        let Source { data_dir, store, store_only } = source;
        let mut files = if *store_only { Vec::new() } else { tls_files(data_dir)? };
        if let Ok(content) = std::fs::read(saved_settings::path(data_dir))
            && !store_only
        {
            files.push(Kept { name: saved_settings::FILE.to_owned(), content });
        }
        let keys = KeyDirectory::new(data_dir);
        let (key_ids, key_passphrase) = (keys.ids(), passphrase.filter(|_| !store_only).cloned());
        let mut warnings = encryption_keys::save_warnings(&keys, key_passphrase.is_some());
        if let Some(passphrase) = key_passphrase.filter(|_| !key_ids.is_empty()) {
            let keys = KeyDirectory::new(data_dir);
            files.push(blocking(move || Ok(encryption_keys::pack(&keys, &passphrase)?)).await?);
        }

        let plain = Temporary::new(temporary_dir)?;
        let created = Timestamp::seconds(SystemTime::now()).to_string();
        let remote::Saved { status, may_be_stale } =
            remote::save(store, &plain.0, created, &files).await?;
        if passphrase.is_some() && keys.ids() != key_ids {
            return Err(SnapshotError::KeyChanged);
        }
        warnings.extend(may_be_stale.then(|| STALE.to_owned()));

        Ok(Taken { plain, status, may_be_stale, warnings })
    })
}

/// The path of a file that is removed when this is dropped.
struct Temporary(PathBuf);

impl Temporary {
    fn new(dir: &Path) -> Result<Self, SnapshotError> {
        let failed = |cause| SnapshotError::Temporary { dir: dir.to_owned(), cause };
        DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(failed)?;
        remove_abandoned(dir);
        let random = skiff_kit::tls::random_text(8).map_err(io::Error::other)?;
        Ok(Self(dir.join(format!("{TEMPORARY_PREFIX}{}-{random}", std::process::id()))))
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

/// Removes the temporary files of processes that were killed.
fn remove_abandoned(dir: &Path) {
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let rest = name.to_str().and_then(|name| name.strip_prefix(TEMPORARY_PREFIX));
        let pid = rest.and_then(|rest| rest.split_once('-')?.0.parse::<u32>().ok());
        if pid.is_some_and(|pid| !Path::new(&format!("/proc/{pid}")).exists()) {
            let _ = std::fs::remove_file(entry.path());
        }
    }
}

/// The server's certificates and keys, sorted by name.
pub fn tls_files(data_dir: &Path) -> Result<Vec<Kept>, SnapshotError> {
    let dir = data_dir.join("tls");
    let failed = |cause| SnapshotError::Certificates { dir: dir.clone(), cause };
    let mut files = Vec::new();
    for entry in std::fs::read_dir(&dir).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        let (path, Ok(name)) = (entry.path(), entry.file_name().into_string()) else { continue };
        if !path.is_file() || !is_bare(&name) || name.ends_with(".tmp") {
            continue;
        }
        let bytes = path.metadata().map_err(failed)?.len();
        if bytes > MAX_TLS_FILE_BYTES {
            return Err(SnapshotError::LargeFile { path, bytes });
        }
        files.push(Kept { name, content: std::fs::read(&path).map_err(failed)? });
    }
    if files.is_empty() {
        return Err(failed(io::Error::other("no certificates found")));
    }
    files.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(files)
}
