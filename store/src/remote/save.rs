//! Saves a snapshot of a running store: etcd's Snapshot call, into a backup file.
//!
//! ```text
//! FILE.part, mode 0600 --> written, synced, read through again --> renamed to FILE
//! ```

use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::BoxFuture;
use skiff_host::file::{Pending, Survives};
use skiff_proto::grpc::etcdserverpb as pb;

use super::Options;
use super::endpoints::{ConnectError, Endpoints, Read};
use crate::snapshot::backup::kind;
use crate::snapshot::{BackupWriter, Kept};
use crate::store::{OpenError, SnapshotStatus, Store};

/// Between two chunks; the first one is counted before it is sent.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug, thiserror::Error)]
pub enum SaveError {
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error("snapshot save: {operation} {path}: {source}")]
    Io { operation: &'static str, path: PathBuf, source: io::Error },
    #[error("snapshot save: {url} stopped sending: {why}")]
    Stream { url: String, why: String },
    /// Nothing was kept.
    #[error("snapshot save: the snapshot from {url} cannot be restored: {source}")]
    Useless { url: String, source: OpenError },
}

/// A backup that is on the disk and verified.
#[derive(Debug)]
pub struct Saved {
    pub status: SnapshotStatus,
    /// The member had no majority: the others may have later writes.
    pub may_be_stale: bool,
}

/// Writes a snapshot of the store at `options`, with `files` beside it, and verifies it.
/// Boxed: see "Build time" in ARCHITECTURE.md.
pub fn save<'a>(
    options: &'a Options,
    path: &'a Path,
    created: String,
    files: &'a [Kept],
) -> BoxFuture<'a, Result<Saved, SaveError>> {
    Box::pin(async move {
        let (channel, url, read) = Endpoints::new(options)?.connect_first().await?;
        let stream = |why: String| SaveError::Stream { url: url.to_string(), why };
        let mut client = pb::maintenance_client::MaintenanceClient::new(channel)
            .max_decoding_message_size(super::MAX_ANSWER_BYTES);
        let asked = client.snapshot(pb::SnapshotRequest {}).await;
        let mut chunks = asked.map_err(|status| stream(status.message().to_owned()))?.into_inner();

        let mut name = path.as_os_str().to_owned();
        name.push(".part");
        let part = PathBuf::from(name);
        let fault = |operation| {
            let path = part.clone();
            move |source| SaveError::Io { operation, path, source }
        };
        let file = Pending::create(part.clone(), 0o600);
        let out = BufWriter::new(file.map_err(fault("create"))?);
        let version = env!("CARGO_PKG_VERSION").to_owned();
        let started = BackupWriter::start(out, created, version, files);
        let mut writer = started.map_err(io::Error::other).map_err(fault("write"))?;
        let mut remaining = None;
        let useless = |source| SaveError::Useless { url: url.to_string(), source };
        loop {
            let next = tokio::time::timeout(CHUNK_TIMEOUT, chunks.message()).await;
            let next = next.map_err(|_| stream("no data received for two minutes".into()))?;
            match next.map_err(|status| stream(status.message().to_owned()))? {
                Some(chunk) => {
                    if remaining.is_none() {
                        let source = kind(&chunk.blob).err();
                        let refused = |source| OpenError::Backup { path: path.to_owned(), source };
                        source.map_or(Ok(()), |source| Err(useless(refused(source))))?;
                    }
                    writer.write_all(&chunk.blob).map_err(fault("write"))?;
                    remaining = Some(chunk.remaining_bytes);
                }
                None => break,
            }
        }
        if remaining != Some(0) {
            return Err(stream("it ended early".into()));
        }
        let out = writer.finish().map_err(fault("write"))?;
        let file = out.into_inner().map_err(|error| fault("write")(error.into_error()))?;
        file.file().sync_all().map_err(fault("sync"))?;
        let status = Store::snapshot_status(&part).map_err(useless)?;
        file.commit(path, Survives::PowerCut).map_err(fault("finish"))?;
        Ok(Saved { status, may_be_stale: read == Read::Serializable })
    })
}
