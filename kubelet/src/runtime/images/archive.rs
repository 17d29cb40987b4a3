//! Image archives: `docker save` and OCI layouts, plain or compressed. Read once from front to end: blobs go
//! straight into the content store, small documents are kept, and the sense is made afterwards. What turns
//! out to be unneeded is collected when the lease ends.

#[cfg(test)]
mod fuzz;
mod layout;

use std::collections::HashMap;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use containerd_client::services::v1 as api;
use skiff_kit::header_limit::HeaderLimit;
use skiff_registry::archive::{FormatError, STORED_BLOB_PREFIX, TarStream};
use skiff_registry::manifest::Descriptor;
use tokio::sync::mpsc;
use tonic::Status;

use self::layout::{Blob, Found, LayoutError, ManifestQueue, Step};
use super::super::connection::{Connection, Lease};
use super::content::{self, CHUNK_BYTES, Writer};
use super::{lease, limits};
use crate::ports::image_store::Archive;

const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
/// Documents beside the blobs: `index.json`, `manifest.json`, a legacy configuration.
const DOCUMENT_MAX_BYTES: u64 = 4 << 20;
/// All of them together, with those that lie among the blobs, and the names of links.
const DOCUMENTS_MAX_BYTES: usize = 64 << 20;
/// Between the thread that reads and the task that writes: a few megabytes.
const PIECES_UNDER_WAY: usize = 4;

enum Piece {
    Begin { path: String, size: u64 },
    Data(Vec<u8>),
    End,
    Document { path: String, bytes: Vec<u8> },
    Link { path: String, target: String },
    Stored { path: String, digest: String },
}

#[derive(Debug, thiserror::Error)]
pub(in crate::runtime) enum ArchiveError {
    #[error("read: {0}")]
    Read(#[from] io::Error),
    #[error(transparent)]
    Format(#[from] FormatError),
    #[error("expected only the image {name} with the digest {digest}")]
    OtherImage { name: String, digest: String },
    #[error("not a tar archive, or truncated: {0}")]
    Tar(io::Error),
    #[error("the archive is truncated")]
    CutOff,
    #[error("its metadata and file names exceed {DOCUMENTS_MAX_BYTES} bytes")]
    Documents,
    #[error(transparent)]
    Layout(#[from] LayoutError),
    #[error("{what}: {}", .why.message())]
    Store { what: String, why: Status },
}

impl ArchiveError {
    fn store(what: &str) -> impl Fn(Status) -> Self {
        move |why| Self::Store { what: what.to_owned(), why }
    }
}

/// Brings an archive's content in; returns names and what they stand for.
pub(super) async fn read(
    connection: &Connection,
    lease: &Lease,
    archive: Archive,
) -> Result<Vec<(String, Descriptor)>, ArchiveError> {
    let (sender, mut pieces) = mpsc::channel(PIECES_UNDER_WAY);
    let Archive { path, content: input, copy_of, .. } = archive;
    let reader = tokio::task::spawn_blocking(move || send_pieces(input, &sender));
    let found = store(connection, lease, &mut pieces).await;
    drop(pieces);
    // The reader's error goes first: it is why the pieces ended.
    reader.await.map_err(io::Error::other)??;
    let stem = stem(&path);
    let mut images = Vec::new();
    for step in layout::plan(&found?, &stem)? {
        match step {
            Step::Write { document, bytes } => {
                let written =
                    content::write_document(connection, lease, bytes, document.gc_labels()).await;
                written.map_err(ArchiveError::store("write image metadata"))?;
            }
            Step::Label { digest, labels } => {
                let labelled = content::set_labels(connection, &digest, labels).await;
                labelled.map_err(ArchiveError::store(&digest))?;
            }
            Step::Image { name, target } => images.push((name, target)),
        }
    }
    if let Some((name, digest)) = copy_of
        && !matches!(&images[..], [(found, target)] if *found == name && target.digest == digest)
    {
        return Err(ArchiveError::OtherImage { name, digest });
    }
    Ok(images)
}

/// `/tmp/web.tar.gz` may name an image that has no other name: `web`.
fn stem(archive: &Path) -> String {
    let name =
        archive.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
    name.split('.').next().unwrap_or_default().to_ascii_lowercase()
}

fn send_pieces(
    input: Box<dyn Read + Send>,
    sender: &mpsc::Sender<Piece>,
) -> Result<(), ArchiveError> {
    let mut input = TarStream::open(input)?;
    let limit = HeaderLimit::default();
    let mut archive = tar::Archive::new(limit.reader(&mut input));
    for entry in archive.entries()? {
        let mut entry = entry.map_err(ArchiveError::Tar)?;
        // The size of a sparse file includes its holes, which are not in the archive.
        let size = if entry.header().entry_type().is_gnu_sparse() { 0 } else { entry.size() };
        limit.allow_content(size);
        if !send_entry(&mut entry, sender)? {
            // Nobody listens any more; they know why.
            return Ok(());
        }
    }
    drop(archive);
    Ok(input.finish()?)
}

fn send_entry(
    entry: &mut tar::Entry<'_, impl Read>,
    sender: &mpsc::Sender<Piece>,
) -> io::Result<bool> {
    let path = clean(&entry.path()?);
    let kind = entry.header().entry_type();
    if kind.is_symlink() || kind.is_hard_link() {
        let target = entry.link_name()?.map(|name| name.into_owned()).unwrap_or_default();
        if let Some(digest) = target.to_str().and_then(|to| to.strip_prefix(STORED_BLOB_PREFIX)) {
            return Ok(sender.blocking_send(Piece::Stored { path, digest: digest.into() }).is_ok());
        }
        let target = match kind.is_symlink() {
            true => clean(&Path::new(&path).parent().unwrap_or(Path::new("")).join(target)),
            false => clean(&target),
        };
        return Ok(sender.blocking_send(Piece::Link { path, target }).is_ok());
    }
    if !kind.is_file() {
        return Ok(true);
    }
    let size = entry.size();
    if layout::is_document(&path) && size <= DOCUMENT_MAX_BYTES {
        let mut bytes = Vec::new();
        entry.read_to_end(&mut bytes)?;
        return Ok(sender.blocking_send(Piece::Document { path, bytes }).is_ok());
    }
    if sender.blocking_send(Piece::Begin { path, size }).is_err() {
        return Ok(false);
    }
    loop {
        let mut data = Vec::new();
        entry.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut data)?;
        let piece = if data.is_empty() { Piece::End } else { Piece::Data(data) };
        let last = matches!(piece, Piece::End);
        if sender.blocking_send(piece).is_err() {
            return Ok(false);
        }
        if last {
            return Ok(true);
        }
    }
}

/// `./a/../b` is `b`: links of archives are only ever looked up among its own names.
fn clean(path: &Path) -> String {
    let mut clean = PathBuf::new();
    for part in path.components() {
        match part {
            std::path::Component::Normal(part) => clean.push(part),
            std::path::Component::ParentDir => drop(clean.pop()),
            _ => {}
        }
    }
    clean.to_string_lossy().into_owned()
}

/// Writes blobs as they come.
async fn store(
    connection: &Connection,
    lease: &Lease,
    pieces: &mut mpsc::Receiver<Piece>,
) -> Result<Found, ArchiveError> {
    let mut found = Found::default();
    let mut kept_bytes = 0;
    let content_dir = limits::content_dir(connection).await;
    while let Some(piece) = pieces.recv().await {
        match piece {
            Piece::Document { path, bytes } => {
                keep(&mut kept_bytes, path.len() + bytes.len())?;
                found.documents.insert(path, bytes);
            }
            Piece::Link { path, target } => {
                keep(&mut kept_bytes, path.len() + target.len())?;
                found.links.insert(path, target);
            }
            Piece::Begin { path, size } => {
                keep(&mut kept_bytes, path.len())?;
                let blob =
                    store_blob(connection, lease, pieces, (&path, size), content_dir.as_deref())
                        .await?;
                found.blobs.insert(path, blob);
            }
            Piece::Stored { path, digest } => {
                keep(&mut kept_bytes, path.len() + digest.len())?;
                let what = format!("{STORED_BLOB_PREFIX}{digest}");
                let failed = ArchiveError::store(&what);
                let resource = api::Resource { id: digest.clone(), r#type: "content".to_owned() };
                lease::add_resource(connection, lease.id(), resource).await.map_err(&failed)?;
                let (size, start) =
                    content::size_and_start(connection, &digest).await.map_err(&failed)?;
                let gzipped = start.starts_with(&GZIP_MAGIC);
                found.blobs.insert(path, Blob { digest, size, gzipped });
            }
            Piece::Data(_) | Piece::End => {}
        }
    }
    load_documents(connection, &mut found, &mut kept_bytes).await?;
    Ok(found)
}

fn keep(kept_bytes: &mut usize, more: usize) -> Result<(), ArchiveError> {
    *kept_bytes += more;
    match *kept_bytes > DOCUMENTS_MAX_BYTES {
        true => Err(ArchiveError::Documents),
        false => Ok(()),
    }
}

async fn store_blob(
    connection: &Connection,
    lease: &Lease,
    pieces: &mut mpsc::Receiver<Piece>,
    (path, size): (&str, u64),
    content_dir: Option<&Path>,
) -> Result<Blob, ArchiveError> {
    let failed = ArchiveError::store(path);
    let size = i64::try_from(size).map_err(io::Error::other)?;
    let named = layout::digest_of_path(path);
    let expected = named.as_deref().map(|digest| (digest, size));
    let mut writer = Writer::open(connection, lease, expected).await.map_err(&failed)?;
    if !writer.present() {
        limits::check_fits(content_dir, size.unsigned_abs()).map_err(&failed)?;
    }
    let mut head = Vec::new();
    loop {
        match pieces.recv().await {
            Some(Piece::Data(data)) => {
                if head.is_empty() {
                    head.extend_from_slice(&data[..data.len().min(4)]);
                }
                writer.write(&data).await.map_err(&failed)?;
            }
            Some(Piece::End) => break,
            _ => return Err(ArchiveError::CutOff),
        }
    }
    let digest = writer.commit(connection, HashMap::new()).await.map_err(&failed)?;
    Ok(Blob { digest, size, gzipped: head.starts_with(&GZIP_MAGIC) })
}

/// Manifests and indexes of a layout lie among the blobs: read back those that are named.
async fn load_documents(
    connection: &Connection,
    found: &mut Found,
    kept_bytes: &mut usize,
) -> Result<(), ArchiveError> {
    let mut queue = ManifestQueue::new(found);
    while let Some(digest) = queue.pop() {
        let bytes = content::read(connection, &digest).await;
        let bytes = bytes.map_err(ArchiveError::store(&digest))?;
        keep(kept_bytes, bytes.len())?;
        queue.add_children(&bytes);
        found.by_digest.insert(digest, bytes);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use skiff_kit::header_limit::HEADERS_MAX_BYTES;

    use super::*;

    #[test]
    fn a_sparse_file_does_not_raise_the_limit_on_headers() {
        let mut sparse = tar::Header::new_gnu();
        sparse.set_entry_type(tar::EntryType::GNUSparse);
        sparse.set_size(0);
        let gnu = sparse.as_gnu_mut().expect("a GNU header");
        gnu.set_real_size(1 << 30);
        gnu.sparse[0].set_offset(1 << 30);
        gnu.sparse[0].set_length(0);
        sparse.set_cksum();
        let long_name = format!("L - {}|5 -|", "a".repeat(2 * HEADERS_MAX_BYTES as usize));
        let archive = [sparse.as_bytes().to_vec(), skiff_fuzz::tar(long_name.as_bytes())].concat();
        let (sender, _pieces) = mpsc::channel(1);
        let error = send_pieces(Box::new(io::Cursor::new(archive)), &sender).expect_err("rejected");
        assert!(error.to_string().contains("a header exceeds"), "{error}");
    }
}
