//! Leaves the layers that a node already has out of an uncompressed archive.

use std::fs::File;
use std::io::{self, Read};
use std::ops::Range;
use std::path::Path;

use bytes::Bytes;
use skiff_kit::header_limit::HeaderLimit;
use skiff_registry::archive::STORED_BLOB_PREFIX;

/// A smaller file is not worth a query.
const LAYER_MIN_BYTES: u64 = 64 << 10;
const MAX_LAYERS: usize = 1000;
const BLOCK_BYTES: u64 = 512;

pub struct Layer {
    pub digest: String,
    /// Its header, content and padding in the archive.
    range: Range<u64>,
    /// The header that replaces them.
    reference: Bytes,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Part {
    File(Range<u64>),
    Bytes(Bytes),
}

impl Part {
    pub fn size_bytes(&self) -> u64 {
        match self {
            Self::File(range) => range.end - range.start,
            Self::Bytes(bytes) => bytes.len() as u64,
        }
    }
}

/// Fails if the archive is compressed or invalid.
pub fn find(path: &Path) -> io::Result<Vec<Layer>> {
    let (file, limit) = (File::open(path)?, HeaderLimit::default());
    let size_bytes = file.metadata()?.len();
    let mut archive = tar::Archive::new(limit.reader(io::BufReader::new(file)));
    let mut layers = Vec::new();
    for entry in archive.entries()? {
        let mut entry = entry?;
        let (mut header, size) = (entry.header().clone(), entry.size());
        limit.allow_content(size);
        let extensions = entry.pax_extensions()?.into_iter().flatten();
        let has_pax_size = extensions.flatten().any(|one| one.key_bytes() == b"size");
        // The node needs the content of documents.
        let is_document = entry.path_bytes().ends_with(b".json");
        if size < LAYER_MIN_BYTES || !header.entry_type().is_file() || has_pax_size || is_document {
            continue;
        }
        let end = entry.raw_file_position().saturating_add(size.next_multiple_of(BLOCK_BYTES));
        if end > size_bytes || layers.len() == MAX_LAYERS {
            break;
        }
        let digest = sha256(&mut entry)?;
        header.set_entry_type(tar::EntryType::Symlink);
        header.set_size(0);
        header.set_link_name_literal(format!("{STORED_BLOB_PREFIX}{digest}"))?;
        header.set_cksum();
        let reference = Bytes::copy_from_slice(header.as_bytes());
        layers.push(Layer { digest, range: entry.raw_header_position()..end, reference });
    }
    Ok(layers)
}

fn sha256(content: &mut impl Read) -> io::Result<String> {
    let (mut context, mut buffer) =
        (ring::digest::Context::new(&ring::digest::SHA256), vec![0; 256 << 10]);
    while let count @ 1.. = content.read(&mut buffer)? {
        context.update(&buffer[..count]);
    }
    Ok(format!("sha256:{}", data_encoding::HEXLOWER.encode(context.finish().as_ref())))
}

/// What to send to a node that has the blobs in `stored`.
pub fn plan(size_bytes: u64, layers: &[Layer], stored: &[String]) -> Vec<Part> {
    let (mut parts, mut position) = (Vec::new(), 0);
    for layer in layers.iter().filter(|layer| stored.contains(&layer.digest)) {
        parts.extend([
            Part::File(position..layer.range.start),
            Part::Bytes(layer.reference.clone()),
        ]);
        position = layer.range.end;
    }
    parts.push(Part::File(position..size_bytes));
    parts
}
