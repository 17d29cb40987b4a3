//! Adds blobs to a repository. The caller's thread hashes them, and others compress, encrypt and upload.

use std::collections::{HashMap, HashSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, SyncSender};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use zstd::bulk::Compressor;

use crate::index::{Index, IndexFile, MAX_BLOBS_PER_FILE};
use crate::node::{self, Node};
use crate::pack::{BlobType, Builder, Listed};
use crate::{Error, Id, Reader, Repository, Tuning};

const COMPRESSION_LEVEL: i32 = 1;
const MAX_BLOBS_PER_PACK: usize = 10_000;
const QUEUED_BLOBS: usize = 4;
/// The next backup can use a pack once an index file lists it. So a killed one loses at most this much work.
const INDEX_INTERVAL: Duration = Duration::from_secs(30);

type Job = ((BlobType, Id), Vec<u8>);

/// Dropping it keeps the packs that are uploaded usable for the next writer. It needs a lock.
pub struct Writer {
    pub(crate) index: Arc<Index>,
    added: HashSet<(BlobType, Id)>,
    zeros: HashMap<usize, Id>,
    /// The size of the blobs that the repository did not have, before compression. Holes do not count.
    pub new_bytes: u64,
    /// Set it if a tree in the repository is corrupt. Then no existing tree is used.
    pub rewrites_trees: bool,
    pub(crate) shared: Arc<Shared>,
    jobs: Option<SyncSender<Job>>,
    threads: Vec<JoinHandle<()>>,
}

pub struct Shared {
    pub repository: Repository,
    pack_bytes: usize,
    /// By [`BlobType`].
    packs: [Mutex<Builder>; 2],
    /// The buffers of uploaded packs. The allocator is slow to reuse what another thread has freed.
    spare: Mutex<Vec<Vec<u8>>>,
    /// The packs that no index file lists yet, and when the last one was written.
    unlisted: Mutex<(Vec<Listed>, Instant)>,
    /// The first error. Every later call repeats it.
    failure: Mutex<Option<(io::ErrorKind, String)>>,
    uploaded_bytes: AtomicU64,
}

impl Writer {
    /// Also returns a reader that shares its index, and so does not see the new blobs.
    pub fn new(repository: &Repository, tuning: Tuning) -> Result<(Self, Reader), Error> {
        let index = Arc::new(Index::load(repository)?);
        Ok((Self::with(repository, index.clone(), tuning)?, Reader::with(repository, index)))
    }

    pub(crate) fn with(
        repository: &Repository,
        index: Arc<Index>,
        tuning: Tuning,
    ) -> io::Result<Self> {
        let shared = Arc::new(Shared {
            repository: repository.clone(),
            pack_bytes: tuning.pack_bytes,
            packs: Default::default(),
            spare: Mutex::default(),
            unlisted: Mutex::new((Vec::new(), Instant::now())),
            failure: Mutex::default(),
            uploaded_bytes: AtomicU64::new(0),
        });
        let (jobs, queue) = mpsc::sync_channel(QUEUED_BLOBS);
        let queue = Arc::new(Mutex::new(queue));
        let spawn = |_| {
            let (shared, queue) = (shared.clone(), queue.clone());
            let mut compressor = Compressor::new(COMPRESSION_LEVEL)?;
            let jobs = std::iter::from_fn(move || queue.lock().recv().ok());
            std::thread::Builder::new().name("backup".into()).spawn(move || {
                jobs.for_each(|job| drop(shared.attempt(|| shared.store(job, &mut compressor))));
            })
        };
        let threads: Vec<_> = (0..tuning.threads).map(spawn).collect::<io::Result<_>>()?;
        let jobs = (!threads.is_empty()).then_some(jobs);
        let (added, zeros) = Default::default();
        Ok(Self { index, added, zeros, new_bytes: 0, rewrites_trees: false, shared, jobs, threads })
    }

    pub(crate) fn has(&self, key: (BlobType, Id)) -> bool {
        let is_trusted = key.0 == BlobType::Data || !self.rewrites_trees;
        is_trusted && self.index.has(key) || self.added.contains(&key)
    }

    pub(crate) fn add(&mut self, kind: BlobType, bytes: Vec<u8>) -> io::Result<Id> {
        let key = (kind, Id::of(&bytes));
        if !self.has(key) {
            self.added.insert(key);
            self.new_bytes += bytes.len() as u64;
            let shared = &self.shared;
            match &self.jobs {
                Some(jobs) => shared.attempt(|| jobs.send((key, bytes)).map_err(|_| crashed()))?,
                None => shared.attempt(|| {
                    shared.store((key, bytes), &mut Compressor::new(COMPRESSION_LEVEL)?)
                })?,
            }
        }
        Ok(key.1)
    }

    /// Hashes each length only once.
    pub(crate) fn add_zeros(&mut self, length: usize) -> io::Result<Id> {
        if !self.zeros.contains_key(&length) {
            let new_bytes = self.new_bytes;
            let id = self.add(BlobType::Data, vec![0; length])?;
            self.new_bytes = new_bytes;
            self.zeros.insert(length, id);
        }
        Ok(self.zeros[&length])
    }

    /// A directory with mode 0700. The names of its entries must differ.
    pub fn add_directory(&mut self, name: &str, entries: &[Node]) -> io::Result<Node> {
        let entries = entries.iter().map(Node::serialized).collect::<io::Result<_>>()?;
        Ok(Node::directory(name, self.add(BlobType::Tree, node::tree(entries))?))
    }

    /// Makes all blobs durable, and returns the size of the new packs.
    pub fn finish(mut self) -> io::Result<u64> {
        self.join();
        let shared = &self.shared;
        for pack in &shared.packs {
            shared.attempt(|| shared.upload(std::mem::take(&mut pack.lock())))?;
        }
        shared.attempt(|| shared.write_index(true))?;
        Ok(shared.uploaded_bytes.load(Ordering::Relaxed))
    }

    fn join(&mut self) {
        self.jobs = None;
        for thread in self.threads.drain(..) {
            let joined = thread.join();
            let _ = self.shared.attempt(|| joined.map_err(|_| crashed()));
        }
    }
}

fn crashed() -> io::Error {
    io::Error::other("a thread of the backup has crashed")
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.join();
        let _ = self.shared.write_index(true);
    }
}

impl Shared {
    /// Runs `work` unless something has failed.
    fn attempt(&self, work: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        if let Some((kind, message)) = &*self.failure.lock() {
            return Err(io::Error::new(*kind, message.clone()));
        }
        work().inspect_err(|error| {
            self.failure.lock().get_or_insert_with(|| (error.kind(), error.to_string()));
        })
    }

    fn store(&self, (key, bytes): Job, compressor: &mut Compressor<'_>) -> io::Result<()> {
        let compressed = compressor.compress(&bytes)?;
        let (sealed, uncompressed_length) = match compressed.len() < bytes.len() {
            true => (self.repository.key.seal(&compressed)?, bytes.len() as u32),
            false => (self.repository.key.seal(&bytes)?, 0),
        };
        drop((bytes, compressed));
        let mut pack = self.packs[key.0 as usize].lock();
        let is_full = pack.bytes.len() + sealed.len() > self.pack_bytes
            || pack.blobs.len() >= MAX_BLOBS_PER_PACK;
        let full = if is_full { std::mem::take(&mut *pack) } else { Builder::default() };
        if pack.blobs.is_empty() {
            pack.bytes = self.spare.lock().pop().unwrap_or_default();
            // With space for the header, so that the pack is never copied.
            pack.bytes.reserve_exact(self.pack_bytes + 42 * MAX_BLOBS_PER_PACK);
        }
        pack.add(key, &sealed, uncompressed_length);
        drop((pack, sealed));
        self.upload(full)
    }

    fn upload(&self, pack: Builder) -> io::Result<()> {
        if pack.blobs.is_empty() {
            return Ok(());
        }
        let (bytes, blobs) = pack.finish(&self.repository.key)?;
        self.uploaded_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        let bytes = Bytes::from(bytes);
        let id = self.repository.save("data", bytes.clone())?;
        let mut buffer = bytes.try_into_mut().map(Vec::from).unwrap_or_default();
        buffer.clear();
        self.spare.lock().push(buffer);
        self.list(Listed { id, blobs })
    }

    /// Adds a pack that exists to the next index file.
    pub fn list(&self, pack: Listed) -> io::Result<()> {
        self.unlisted.lock().0.push(pack);
        self.write_index(false)
    }

    fn write_index(&self, is_last: bool) -> io::Result<()> {
        let mut unlisted = self.unlisted.lock();
        let blobs: usize = unlisted.0.iter().map(|pack| pack.blobs.len()).sum();
        let is_due =
            is_last || blobs >= MAX_BLOBS_PER_FILE || unlisted.1.elapsed() >= INDEX_INTERVAL;
        if blobs == 0 || !is_due {
            return Ok(());
        }
        let (packs, _) = std::mem::replace(&mut *unlisted, (Vec::new(), Instant::now()));
        drop(unlisted);
        self.repository.save("index", self.repository.key.seal_json(&IndexFile { packs })?)?;
        Ok(())
    }
}
