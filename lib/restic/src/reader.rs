//! Reads blobs and trees, and checks each against its hash.

use std::collections::{HashSet, VecDeque};
use std::io::Write;
use std::sync::Arc;

use bytes::Bytes;

use crate::index::{Index, MARKS};
use crate::node::{self, Node};
use crate::pack::{Blob, BlobType};
use crate::{Error, Id, Repository};

/// Packs are read in blocks, so that small files that are stored together take one request.
const BLOCK_BYTES: u64 = 2 << 20;
const CACHED_BLOCKS: usize = 24;
pub const MAX_BLOB_BYTES: u32 = 512 << 20;

pub struct Reader {
    repository: Repository,
    pub(crate) index: Arc<Index>,
    /// By the number of the pack and the offset, with the most recently used last.
    blocks: VecDeque<((u32, u64), Bytes)>,
    /// The trees that [`Reader::check_complete`] has found complete.
    complete: HashSet<Id>,
}

impl Reader {
    /// It can read the snapshots that existed before this call.
    pub fn new(repository: &Repository) -> Result<Self, Error> {
        let mut index = Index::load(repository)?;
        index.recover(repository)?;
        Ok(Self::with(repository, Arc::new(index)))
    }

    pub(crate) fn with(repository: &Repository, index: Arc<Index>) -> Self {
        let (blocks, complete) = Default::default();
        Self { repository: repository.clone(), index, blocks, complete }
    }

    /// Frees the memory of the blocks that have been read.
    pub fn clear_cache(&mut self) {
        self.blocks.clear();
    }

    pub(crate) fn blob(&mut self, key: (BlobType, Id)) -> Result<Vec<u8>, Error> {
        let mut result = Err(Error::Missing(key.1));
        for copy in self.index.clone().find(key) {
            result = self.read(*copy);
            if !result.as_ref().is_err_and(Error::is_damage) {
                break;
            }
        }
        result
    }

    pub(crate) fn read(&mut self, (blob, pack): (Blob, u32)) -> Result<Vec<u8>, Error> {
        let path = self.repository.path("data", self.index.packs[pack as usize].id);
        if blob.length.max(blob.uncompressed_length) > MAX_BLOB_BYTES {
            return Err(Error::Corrupt(path));
        }
        let (start, mut sealed) =
            (u64::from(blob.offset), Vec::with_capacity(blob.length as usize));
        let end = start + u64::from(blob.length);
        for offset in (start - start % BLOCK_BYTES..end).step_by(BLOCK_BYTES as usize) {
            let cached = self.blocks.iter().position(|(key, _)| *key == (pack, offset));
            let block = match cached.and_then(|position| self.blocks.remove(position)) {
                Some((_, block)) => block,
                None => self.repository.storage.get(&path, offset..offset + BLOCK_BYTES)?,
            };
            let within = |position: u64| block.len().min(position.saturating_sub(offset) as usize);
            sealed.extend_from_slice(&block[within(start)..within(end)]);
            self.blocks.push_back(((pack, offset), block));
            self.blocks.drain(..self.blocks.len().saturating_sub(CACHED_BLOCKS));
        }
        let opened = self.repository.key.open_in_place(&mut sealed);
        let bytes = opened.and_then(|bytes| match blob.uncompressed_length {
            0 => Some(bytes.to_vec()),
            length => zstd::bulk::decompress(bytes, length as usize).ok(),
        });
        let bytes = bytes.filter(|bytes| Id::of(bytes) == blob.id);
        // The mark keeps later backups from relying on this copy. A reader may lack the right to write it.
        let (storage, mark) = (&self.repository.storage, || {
            self.repository.path(MARKS, self.index.mark_of(&(blob, pack)))
        });
        let _ = match (bytes.is_some(), self.index.is_marked(&(blob, pack))) {
            (false, false) => storage.put(&mark(), Bytes::new()),
            (true, true) => storage.remove(&mark()),
            _ => Ok(()),
        };
        bytes.ok_or(Error::Corrupt(path))
    }

    /// The entries of a tree, sorted by name.
    pub fn tree(&mut self, id: Id) -> Result<Vec<Node>, Error> {
        let json = self.blob((BlobType::Tree, id))?;
        node::parse_tree(&json).ok_or_else(|| Error::Corrupt(format!("the tree {id}")))
    }

    /// The entry at `path` below the tree `root`, without following links.
    pub fn find(&mut self, root: Id, path: &[u8]) -> Result<Option<Node>, Error> {
        let mut found = Node::directory("", root);
        for name in path.split(|byte| *byte == b'/').filter(|name| !matches!(*name, b"" | b".")) {
            let Some(tree) = found.subtree else { return Ok(None) };
            match self.tree(tree)?.into_iter().find(|node| node.name.0 == name) {
                Some(node) => found = node,
                None => return Ok(None),
            }
        }
        Ok(Some(found))
    }

    /// Writes the contents of a file, with zeros for its holes.
    pub fn copy_contents(&mut self, file: &Node, output: &mut dyn Write) -> Result<(), Error> {
        let mut blobs = file.content.iter().flatten();
        blobs.try_for_each(|id| Ok(output.write_all(&self.blob((BlobType::Data, *id))?)?))
    }

    /// Calls `visit` for each entry below the tree `root`, except in the trees in `seen`, to which it adds.
    pub(crate) fn walk(
        &mut self,
        root: Id,
        seen: &mut HashSet<Id>,
        mut visit: impl FnMut(Node) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut trees = vec![root];
        while let Some(tree) = trees.pop() {
            if seen.insert(tree) {
                for node in self.tree(tree)? {
                    trees.extend(node.subtree);
                    visit(node)?;
                }
            }
        }
        Ok(())
    }

    /// Fails if a blob below the tree `root` is lost, or known to be corrupt. It reads only trees.
    pub fn check_complete(&mut self, root: Id) -> Result<(), Error> {
        // After an error, the set would have incomplete trees, and so it is dropped.
        let (index, mut seen) = (self.index.clone(), std::mem::take(&mut self.complete));
        self.walk(root, &mut seen, |node| {
            let mut blobs = node.content.into_iter().flatten();
            let missing = blobs.find(|id| !index.has((BlobType::Data, *id)));
            missing.map_or(Ok(()), |id| Err(Error::Missing(id)))
        })?;
        self.complete = seen;
        Ok(())
    }
}
