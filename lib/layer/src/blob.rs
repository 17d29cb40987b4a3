//! Files that are named by their digest, and that several directories share through hard links.
//!
//! A write through one link damages all of them. So a large blob is sealed once it is verified and on
//! disk: it gets a fixed modification time, which any write changes. Small blobs are always copied.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use data_encoding::HEXLOWER;
use ring::digest::{Context, SHA256};
use skiff_host::file::{is_same, remove};

pub const LARGE_MIN_BYTES: u64 = 256 << 10;
const SEALED_AT: Duration = Duration::from_secs(1_000_000_000);
const BUFFER_BYTES: usize = 256 << 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Check {
    /// Trusts the seal.
    Quick,
    /// Also finds damage that the disk has caused.
    Full,
}

/// Computes a digest. As a writer, it never fails.
#[derive(Clone)]
pub struct Hasher(Context);

impl Default for Hasher {
    fn default() -> Self {
        Self(Context::new(&SHA256))
    }
}

impl Hasher {
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    pub fn finish(self) -> String {
        format!("sha256:{}", HEXLOWER.encode(self.0.finish().as_ref()))
    }
}

/// Reads `content` to its end.
pub fn digest_of(mut content: impl io::Read) -> io::Result<String> {
    let (mut hasher, mut buffer) = (Hasher::default(), vec![0; BUFFER_BYTES]);
    loop {
        match content.read(&mut buffer)? {
            0 => return Ok(hasher.finish()),
            count => hasher.update(&buffer[..count]),
        }
    }
}

/// The digits of a SHA-256 digest, which are safe as a file name.
pub fn hex(digest: &str) -> io::Result<&str> {
    let hex = digest.strip_prefix("sha256:").filter(|hex| is_hex(hex.as_bytes()));
    Ok(hex.ok_or(ErrorKind::InvalidInput)?)
}

pub(crate) fn is_hex(name: &[u8]) -> bool {
    name.len() == 64 && name.iter().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

pub(crate) fn is_large(path: &Path) -> io::Result<bool> {
    Ok(path.metadata()?.len() >= LARGE_MIN_BYTES)
}

/// Writes a verified blob to disk, and makes it read-only.
pub fn seal(file: &File) -> io::Result<()> {
    file.sync_all()?;
    file.set_permissions(Permissions::from_mode(0o444))?;
    file.set_modified(UNIX_EPOCH + SEALED_AT)
}

/// True if the file exists and has this digest.
pub fn is_intact(path: &Path, digest: &str, check: Check) -> bool {
    let verify = || -> io::Result<bool> {
        let metadata = path.metadata()?;
        let is_large = metadata.len() >= LARGE_MIN_BYTES;
        let is_sealed = is_large && metadata.modified()? == UNIX_EPOCH + SEALED_AT;
        if !metadata.is_file() || (is_sealed && check == Check::Quick) {
            return Ok(metadata.is_file());
        }
        let file = File::open(path)?;
        let is_intact = digest_of(&file).is_ok_and(|actual| actual == digest);
        if is_sealed && !is_intact {
            file.set_modified(SystemTime::now())?;
        } else if is_large && is_intact && !is_sealed {
            // Otherwise the next check reads it again.
            let _ = seal(&file);
        }
        Ok(is_intact)
    };
    verify().unwrap_or(false)
}

/// Replaces `to` with a verified blob: a hard link if possible, or else a copy. `scratch_dir` is on
/// the mount of `to`. A killed process may leave a file `HEX.SUFFIX` in it.
pub fn place(from: &Path, to: &Path, scratch_dir: &Path) -> io::Result<()> {
    static NUMBER: AtomicU64 = AtomicU64::new(0);
    if is_same(from, to) && !to.is_symlink() {
        return Ok(());
    }
    // Process IDs are not unique, because each node has its own.
    let nanos = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
    let suffix = format!("{nanos}-{}", NUMBER.fetch_add(1, Ordering::Relaxed));
    let scratch = scratch_dir.join(to.file_name().unwrap_or_default()).with_extension(suffix);
    let (from, is_large) = (from.canonicalize()?, is_large(from)?);
    let write = || {
        if !is_large || fs::hard_link(&from, &scratch).is_err() {
            fs::copy(&from, &scratch)?;
            if is_large {
                seal(&File::open(&scratch)?)?;
            }
        }
        fs::rename(&scratch, to)
    };
    // Renaming does nothing if another process has just made the same link.
    write().and(remove(&scratch))
}
