//! Stores the entries of a directory as trees and blobs.

use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use skiff_archive::{Entry, Error as ArchiveError, Kind, Metadata, Sink, Version};

use crate::chunker::Chunker;
use crate::node::{self, Node, Serialized, Timestamp};
use crate::pack::BlobType;
use crate::{Error, Id, Reader, Writer};

/// Of the open directories and hard links together. A small file takes about 350 bytes.
const MAX_PENDING_BYTES: usize = 400 << 20;
/// What one blob or hole of a file takes in its tree, at most.
const REFERENCE_BYTES: usize = 67;
/// A hole consists of blobs of these sizes, each for as long as the hole has the second length left. The
/// last is what `restic restore --sparse` looks for. The first takes much memory, so only huge holes use it.
const ZERO_BLOBS: [(u64, u64); 3] =
    [(64 << 20, 1 << 30), (8 << 20, (8 << 20) + (512 << 10)), (512 << 10, 512 << 10)];
/// Of one volume. Each TiB adds about 1 MiB to its trees, which every later list and prune reads.
const MAX_HOLE_BYTES: u64 = 256 << 40;
const MAX_CHANGE_EXAMPLES: usize = 3;

/// The files of an earlier backup, which need not be read again if they have the same version.
#[derive(Default)]
pub struct KnownFiles(HashMap<Version, Contents>);

struct Contents {
    size: u64,
    blobs: Box<[Id]>,
    holes: Box<[(u64, u64)]>,
}

impl KnownFiles {
    /// The files below the tree `root` whose data is still in the repository.
    pub fn load(
        reader: &mut Reader,
        root: Id,
        is_interrupted: &dyn Fn() -> bool,
    ) -> Result<Self, Error> {
        let (index, mut files) = (reader.index.clone(), HashMap::new());
        reader.walk(root, &mut HashSet::new(), |node| {
            if is_interrupted() {
                return Err(io::Error::from(io::ErrorKind::Interrupted).into());
            }
            let is_stored = |id: &Id| index.has((BlobType::Data, *id));
            if let (Some(version), Some(blobs)) = (node.version(), node.content)
                && blobs.iter().all(is_stored)
            {
                let (blobs, holes) = (blobs.into(), node.holes.into());
                files.insert(version, Contents { size: node.size, blobs, holes });
            }
            Ok(())
        })?;
        Ok(Self(files))
    }

    pub fn contains(&self, version: &Version) -> bool {
        self.0.contains_key(version)
    }

    pub fn versions(&self) -> impl Iterator<Item = &Version> {
        self.0.keys()
    }
}

/// The entries that changed while they were read.
#[derive(Debug, Default)]
pub struct Changes {
    pub count: u64,
    pub examples: Vec<PathBuf>,
}

/// Rejects everything that could not be restored. A failure of the repository is an `Output` error.
pub struct Importer<'a> {
    writer: &'a mut Writer,
    known: &'a KnownFiles,
    /// Keeps the hard links of different volumes apart.
    device: u64,
    chunker: Chunker,
    open: Vec<Open>,
    /// Where the data of the current file has ended so far.
    offset: u64,
    /// By link ID: the file, and how many of its links are still to come.
    linked: HashMap<u64, (Serialized, u64)>,
    pending_bytes: usize,
    data_bytes: u64,
    hole_bytes: u64,
    root: Option<Node>,
    changes: Changes,
}

struct Open {
    node: Node,
    link_id: u64,
    /// `None` if the number of links is unknown.
    links: Option<u64>,
    is_directory: bool,
    entries: Vec<Serialized>,
}

impl<'a> Importer<'a> {
    /// `volume` must differ for each directory in one snapshot, and stay the same from one snapshot to the next.
    pub fn new(writer: &'a mut Writer, known: &'a KnownFiles, volume: &str) -> Self {
        Self {
            chunker: Chunker::new(writer.shared.repository.key.seed()),
            writer,
            known,
            device: u64::from_le_bytes(Id::of(volume.as_bytes()).0.as_chunks().0[0]),
            open: Vec::new(),
            offset: 0,
            linked: HashMap::new(),
            pending_bytes: 0,
            data_bytes: 0,
            hole_bytes: 0,
            root: None,
            changes: Changes::default(),
        }
    }

    /// Returns the root directory, and last the size of its files without holes.
    pub fn finish(self) -> Result<(Node, Changes, u64), ArchiveError> {
        Ok((self.root.ok_or(ArchiveError::Truncated)?, self.changes, self.data_bytes))
    }

    fn path(&self) -> PathBuf {
        let names = self.open.iter().skip(1).map(|open| OsStr::from_bytes(&open.node.name.0));
        [OsStr::new(".")].into_iter().chain(names).collect()
    }

    fn current(&mut self) -> Result<&mut Open, ArchiveError> {
        self.open.last_mut().ok_or(ArchiveError::Corrupt("an entry is outside of the root"))
    }

    fn reserve(&mut self, bytes: usize) -> Result<(), ArchiveError> {
        self.pending_bytes = self.pending_bytes.saturating_add(bytes);
        match self.pending_bytes <= MAX_PENDING_BYTES {
            true => Ok(()),
            false => Err(ArchiveError::TooLarge(self.path())),
        }
    }

    fn count_holes(&mut self, holes: &[(u64, u64)]) -> Result<(), ArchiveError> {
        let lengths = holes.iter().map(|(start, end)| end.saturating_sub(*start));
        self.hole_bytes = lengths.fold(self.hole_bytes, u64::saturating_add);
        if self.hole_bytes > MAX_HOLE_BYTES { Err(ArchiveError::TooSparse) } else { Ok(()) }
    }

    /// Appends a blob to the current file, `count` times.
    fn append(&mut self, id: io::Result<Id>, count: usize) -> Result<(), ArchiveError> {
        self.reserve(count.saturating_mul(REFERENCE_BYTES))?;
        let ids = std::iter::repeat_n(id.map_err(ArchiveError::Output)?, count);
        self.current()?.node.content.get_or_insert_default().extend(ids);
        Ok(())
    }

    fn add_chunk(&mut self, chunk: Vec<u8>) -> Result<(), ArchiveError> {
        let id = self.writer.add(BlobType::Data, chunk);
        self.append(id, 1)
    }

    fn add_bytes(&mut self, mut bytes: &[u8]) -> Result<(), ArchiveError> {
        while let Some(chunk) = self.chunker.next(&mut bytes) {
            self.add_chunk(chunk)?;
        }
        Ok(())
    }

    fn end_chunk(&mut self) -> Result<(), ArchiveError> {
        self.chunker.flush().map_or(Ok(()), |chunk| self.add_chunk(chunk))
    }

    /// The time that a hole takes hardly depends on its length.
    fn skip_to(&mut self, end: u64) -> Result<(), ArchiveError> {
        let start = std::mem::replace(&mut self.offset, end);
        let length = end.checked_sub(start);
        let mut length = length.ok_or(ArchiveError::Corrupt("the extents of a file overlap"))?;
        if length == 0 {
            return Ok(());
        }
        self.count_holes(&[(start, end)])?;
        self.reserve(REFERENCE_BYTES)?;
        self.current()?.node.holes.push((start, end));
        for (bytes, min_length) in ZERO_BLOBS {
            if let Some(spare) = length.checked_sub(min_length) {
                let count = spare / bytes + 1;
                self.end_chunk()?;
                let id = self.writer.add_zeros(bytes as usize);
                self.append(id, count as usize)?;
                length -= count * bytes;
            }
        }
        self.add_bytes(&vec![0; length as usize])
    }

    fn add_entry(&mut self, entry: Serialized) -> Result<(), ArchiveError> {
        self.reserve(size_of_entry(&entry))?;
        self.current()?.entries.push(entry);
        Ok(())
    }

    fn add_link(&mut self, name: &[u8], link_id: u64) -> Result<(), ArchiveError> {
        let invalid = || ArchiveError::Corrupt("a hard link is invalid");
        let (first, unseen) = self.linked.get_mut(&link_id).ok_or_else(invalid)?;
        let mut node: Node = serde_json::from_slice(&first.1).map_err(|_| invalid())?;
        *unseen = unseen.saturating_sub(1);
        if *unseen == 0 {
            self.pending_bytes -= size_of_entry(first);
            self.linked.remove(&link_id);
        }
        self.count_holes(&node.holes)?;
        node.name.0 = name.into();
        self.add_entry(node.serialized().map_err(ArchiveError::Output)?)
    }
}

fn size_of_entry((name, json): &Serialized) -> usize {
    size_of::<Serialized>() + name.len() + json.len()
}

impl Sink for Importer<'_> {
    fn begin(&mut self, entry: &Entry<'_>) -> Result<(), ArchiveError> {
        entry.check(self.open.len())?;
        let (mut node, stamp) =
            (Node::new(entry.name, &entry.kind), entry.stamp.unwrap_or_default());
        (node.inode, node.ctime) = (stamp.inode, Timestamp(stamp.changed.unwrap_or_default()));
        self.offset = 0;
        if entry.link_id != 0 {
            (node.links, node.device_id) = (stamp.links.max(2), self.device ^ entry.link_id);
        }
        match &entry.kind {
            Kind::HardLink => return self.add_link(entry.name, entry.link_id),
            Kind::Unchanged(version) => {
                let known = self.known.0.get(version);
                let known = known.ok_or(ArchiveError::Corrupt("a file has no contents"))?;
                self.reserve((known.blobs.len() + known.holes.len()) * REFERENCE_BYTES)?;
                self.count_holes(&known.holes)?;
                (node.content, node.holes) = (Some(known.blobs.to_vec()), known.holes.to_vec());
                self.offset = known.size;
            }
            _ => {}
        }
        let (link_id, is_directory) = (entry.link_id, entry.kind == Kind::Directory);
        let links = entry.stamp.map(|stamp| stamp.links);
        self.open.push(Open { node, link_id, links, is_directory, entries: Vec::new() });
        Ok(())
    }

    fn data(&mut self, offset: u64, bytes: &[u8]) -> Result<(), ArchiveError> {
        self.skip_to(offset)?;
        self.offset += bytes.len() as u64;
        self.add_bytes(bytes)
    }

    fn end(&mut self, metadata: &Metadata) -> Result<(), ArchiveError> {
        metadata.check()?;
        if self.current()?.node.content.is_some() {
            self.skip_to(metadata.size)?;
            self.end_chunk()?;
        }
        self.changes.count += u64::from(metadata.has_changed);
        if metadata.has_changed && self.changes.examples.len() < MAX_CHANGE_EXAMPLES {
            self.changes.examples.push(self.path());
        }
        let Some(Open { mut node, link_id, links, is_directory, entries }) = self.open.pop() else {
            return Ok(());
        };
        node.set_metadata(metadata);
        let hole_bytes: u64 =
            node.holes.iter().map(|(start, end)| end.saturating_sub(*start)).sum();
        self.data_bytes += node.size.saturating_sub(hole_bytes);
        let references = node.content.as_ref().map_or(0, Vec::len) + node.holes.len();
        self.pending_bytes -=
            references * REFERENCE_BYTES + entries.iter().map(size_of_entry).sum::<usize>();
        if is_directory {
            let tree = node::tree(entries);
            node.subtree =
                Some(self.writer.add(BlobType::Tree, tree).map_err(ArchiveError::Output)?);
        }
        if self.open.is_empty() {
            self.root = Some(node);
            return Ok(());
        }
        let entry = node.serialized().map_err(ArchiveError::Output)?;
        if link_id != 0 {
            self.reserve(size_of_entry(&entry))?;
            let unseen = links.unwrap_or(u64::MAX).saturating_sub(1);
            if self.linked.insert(link_id, (entry.clone(), unseen)).is_some() {
                return Err(ArchiveError::Corrupt("a hard link is invalid"));
            }
        }
        self.add_entry(entry)
    }
}

impl Writer {
    /// A file with mode 0600.
    pub fn add_file(&mut self, name: &str, input: &mut dyn Read) -> io::Result<Node> {
        let mut chunker = Chunker::new(self.shared.repository.key.seed());
        let (mut buffer, mut blobs, mut size) = (vec![0; 256 << 10], Vec::new(), 0);
        while let count @ 1.. = input.read(&mut buffer)? {
            let mut bytes = &buffer[..count];
            while let Some(chunk) = chunker.next(&mut bytes) {
                blobs.push(self.add(BlobType::Data, chunk)?);
            }
            size += count as u64;
        }
        blobs.extend(chunker.flush().map(|chunk| self.add(BlobType::Data, chunk)).transpose()?);
        let mut node = Node::new(name.as_bytes(), &Kind::File);
        node.set_metadata(&Metadata { size, mode: 0o600, ..Metadata::default() });
        node.content = Some(blobs);
        Ok(node)
    }
}
