//! Blobs that are being pushed. They are hashed as they arrive, and do not survive a restart.

use std::collections::HashMap;
use std::io::{self, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use http_body_util::BodyExt;
use hyper::body::Incoming;
use parking_lot::Mutex;
use skiff_layer::blob::Hasher;
use tempfile::NamedTempFile;

use super::error::Error;
use super::request::Digest;

const MAX_UPLOADS: usize = 256;
const BLOB_MAX_BYTES: u64 = 64 << 30;
/// The nodes and the store share the disk.
const RESERVE_BYTES: u64 = 256 << 20;
/// For the next bytes of a request.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(120);
/// For the next request of an upload.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);

/// Dropping it deletes its file.
pub struct Upload {
    file: NamedTempFile,
    hasher: Hasher,
    pub size_bytes: u64,
}

impl Upload {
    pub fn new(dir: &Path) -> io::Result<Self> {
        Ok(Self { file: NamedTempFile::new_in(dir)?, hasher: Hasher::default(), size_bytes: 0 })
    }

    /// After an error, the client has to start again.
    pub async fn append(mut self, body: &mut Incoming) -> Result<Self, Error> {
        loop {
            let data = match tokio::time::timeout(STALL_TIMEOUT, body.frame()).await {
                Ok(Some(Ok(frame))) => frame.into_data().unwrap_or_default(),
                Ok(None) => return Ok(self),
                Ok(Some(Err(_))) | Err(_) => return Err(Error::Incomplete),
            };
            self = super::blocking(move || self.write(&data).map(|()| self)).await?;
        }
    }

    fn write(&mut self, data: &[u8]) -> Result<(), Error> {
        self.size_bytes += data.len() as u64;
        if self.size_bytes > BLOB_MAX_BYTES {
            return Err(Error::TooLarge(BLOB_MAX_BYTES));
        }
        let disk = nix::sys::statvfs::fstatvfs(self.file.as_file()).map_err(io::Error::from)?;
        let bytes = |blocks: u64| blocks.saturating_mul(disk.fragment_size());
        if bytes(disk.blocks_available()) < RESERVE_BYTES.min(bytes(disk.blocks()) / 50) {
            return Err(Error::DiskFull);
        }
        self.hasher.update(data);
        Ok(self.file.write_all(data)?)
    }

    pub fn verify(self, expected: &Digest) -> Result<NamedTempFile, Error> {
        let actual = self.hasher.finish();
        if actual == expected.as_str() { Ok(self.file) } else { Err(Error::OtherDigest(actual)) }
    }
}

/// The uploads that wait for their next request, by ID.
#[derive(Default)]
pub struct Uploads(Mutex<HashMap<String, (Upload, Instant)>>);

impl Uploads {
    pub fn put(&self, id: String, upload: Upload) -> Result<(), Error> {
        let mut all = self.0.lock();
        all.retain(|_, (_, since)| since.elapsed() < IDLE_TIMEOUT);
        if all.len() >= MAX_UPLOADS {
            return Err(Error::TooManyUploads);
        }
        all.insert(id, (upload, Instant::now()));
        Ok(())
    }

    pub fn size_bytes(&self, id: &str) -> Result<u64, Error> {
        self.0.lock().get(id).map(|(upload, _)| upload.size_bytes).ok_or(Error::UnknownUpload)
    }

    pub fn take(&self, id: &str) -> Result<Upload, Error> {
        self.0.lock().remove(id).map(|(upload, _)| upload).ok_or(Error::UnknownUpload)
    }
}
