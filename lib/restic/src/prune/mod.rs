//! Removes the data that no snapshot uses. The repository is valid after every step.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::io;

use crate::index::{Index, MARKS};
use crate::pack::{Blob, BlobType, Listed};
use crate::{Error, Id, Lock, Reader, Repository, Tuning, Writer};

/// Up to this share of the data stays although it is unused, because removing it means copying the rest of its packs.
const MAX_UNUSED_PERCENT: u64 = 5;
/// Each backup adds index files, and each command reads them all.
const MAX_EXTRA_INDEX_FILES: usize = 20;

/// Returns the number of bytes that it has freed. `lock` must be the repository's exclusive lock.
/// `on_progress` gets the size of each blob that is copied, and can stop the work.
pub fn prune(
    repository: &Repository,
    lock: &Lock,
    tuning: Tuning,
    on_progress: &dyn Fn(usize) -> io::Result<()>,
) -> Result<u64, Error> {
    let snapshots = repository.list("snapshots")?;
    let mut reader = Reader::new(repository)?;
    let (used, is_complete) = used_copies(repository, &snapshots, &mut reader)?;
    let index = reader.index.clone();
    let mut used_bytes = vec![0; index.packs.len()];
    used.iter().for_each(|(blob, pack)| used_bytes[*pack as usize] += u64::from(blob.length));
    let mut blob_bytes = vec![0; index.packs.len()];
    index
        .blobs
        .iter()
        .for_each(|(blob, pack)| blob_bytes[*pack as usize] += u64::from(blob.length));
    let Plan { unused, mut copied } = plan(&blob_bytes, &used_bytes);
    // A pack with a corrupt blob is replaced, but only once no snapshot depends on that copy.
    let marked = Vec::from_iter(index.blobs.iter().filter(|copy| index.is_marked(copy)));
    copied.extend(marked.iter().map(|(_, pack)| pack).filter(|pack| !unused.contains(pack)));
    for (_, pack) in used.iter().filter(|copy| index.is_marked(copy)) {
        copied.remove(pack);
    }
    for mark in &index.marks - &marked.iter().map(|copy| index.mark_of(copy)).collect() {
        repository.storage.remove(&repository.path(MARKS, mark))?;
    }
    let mut step = Step { repository, lock, tuning, index: &index, files: index.files.clone() };

    // The unused packs go first, so that a full disk has space for the copies.
    let needs_index = index.is_damaged
        || index.files.len() > MAX_EXTRA_INDEX_FILES + index.blobs.len() / 10_000
        || index.packs.iter().any(|pack| !pack.is_listed);
    // A pack that is cut short may be all that is left of a missing blob.
    let unreadable = if is_complete { index.other_packs.clone() } else { BTreeMap::new() };
    let mut freed = 0;
    if needs_index || !unused.is_empty() || !unreadable.is_empty() {
        step.replace_index(&unused, |_| Ok(()))?;
        let packs = unused.iter().map(|pack| &index.packs[*pack as usize]);
        freed += step.remove(packs.map(|pack| (pack.id, pack.bytes)).chain(unreadable))?;
    }
    if copied.is_empty() {
        return Ok(freed);
    }
    let added = step.replace_index(&(&unused | &copied), |writer| {
        for copy in used.iter().filter(|(_, pack)| copied.contains(pack)) {
            writer.add(copy.0.kind, reader.read(*copy)?)?;
            on_progress(copy.0.length as usize)?;
        }
        Ok(())
    })?;
    let packs = copied.iter().map(|pack| &index.packs[*pack as usize]);
    Ok((freed + step.remove(packs.map(|pack| (pack.id, pack.bytes)))?).saturating_sub(added))
}

/// One good copy of each blob that a snapshot uses, in the order of the packs, and whether none is missing.
fn used_copies(
    repository: &Repository,
    snapshots: &[(Id, u64)],
    reader: &mut Reader,
) -> Result<(Vec<(Blob, u32)>, bool), Error> {
    let (mut trees, mut data) = (HashSet::new(), HashSet::new());
    for (id, _) in snapshots {
        let walked = repository.snapshot(*id).and_then(|snapshot| {
            reader.walk(snapshot.tree, &mut trees, |node| {
                data.extend(node.content.into_iter().flatten());
                Ok(())
            })
        });
        walked.map_err(|error| Error::Prune(repository.snapshot_path(*id), Box::new(error)))?;
    }
    let count = trees.len() + data.len();
    let keys = trees.into_iter().map(|id| (BlobType::Tree, id));
    let (index, mut used) = (reader.index.clone(), Vec::new());
    for key in keys.chain(data.into_iter().map(|id| (BlobType::Data, id))) {
        let mut copies = index.find(key);
        while let [first, rest @ ..] = copies
            && !rest.is_empty()
        {
            match reader.read(*first) {
                Err(error) if error.is_damage() => copies = rest,
                read => copies = read.map(|_| &copies[..1])?,
            }
        }
        used.extend(copies);
    }
    used.sort_unstable_by_key(|(blob, pack): &(Blob, u32)| (*pack, blob.offset));
    let is_complete = used.len() == count;
    Ok((used, is_complete))
}

/// The numbers of packs.
#[derive(Debug, Default, PartialEq, Eq)]
struct Plan {
    unused: BTreeSet<u32>,
    /// Their used blobs move to new packs.
    copied: BTreeSet<u32>,
}

/// The arguments have the size of all blobs in each pack, and of the used ones.
fn plan(all: &[u64], used: &[u64]) -> Plan {
    let (unused, mut kept): (Vec<_>, Vec<_>) = (0..all.len()).partition(|pack| used[*pack] == 0);
    kept.sort_by_key(|pack| used[*pack] * 1000 / all[*pack]);
    let mut waste: u64 = kept.iter().map(|pack| all[*pack] - used[*pack]).sum();
    let allowed = used.iter().sum::<u64>() * MAX_UNUSED_PERCENT / 100;
    let copied = kept.into_iter().take_while(|pack| {
        let is_needed = waste > allowed;
        waste -= all[*pack] - used[*pack];
        is_needed
    });
    let number = |pack: usize| pack as u32;
    Plan { unused: unused.into_iter().map(number).collect(), copied: copied.map(number).collect() }
}

struct Step<'a> {
    repository: &'a Repository,
    lock: &'a Lock,
    tuning: Tuning,
    index: &'a Index,
    /// The current index files.
    files: Vec<Id>,
}

impl Step<'_> {
    /// Replaces the index files with ones that lack the `removed` packs, and have the blobs that `add` writes.
    /// Returns the size of those.
    fn replace_index(
        &mut self,
        removed: &BTreeSet<u32>,
        add: impl FnOnce(&mut Writer) -> Result<(), Error>,
    ) -> Result<u64, Error> {
        let mut writer = Writer::with(self.repository, Default::default(), self.tuning)?;
        add(&mut writer)?;
        let mut packs = BTreeMap::<u32, Vec<Blob>>::new();
        for (blob, pack) in self.index.blobs.iter().filter(|(_, pack)| !removed.contains(pack)) {
            packs.entry(*pack).or_default().push(*blob);
        }
        for (pack, blobs) in packs {
            writer.shared.list(Listed { id: self.index.packs[pack as usize].id, blobs })?;
        }
        let added = writer.finish()?;
        let mut files: Vec<Id> =
            self.repository.list("index")?.into_iter().map(|file| file.0).collect();
        files.retain(|id| !self.files.contains(id));
        self.lock.check()?;
        for id in std::mem::replace(&mut self.files, files) {
            self.repository.storage.remove(&self.repository.path("index", id))?;
        }
        Ok(added)
    }

    /// If the lock is still held, no other command has seen an index file that lists these packs.
    fn remove(&self, packs: impl Iterator<Item = (Id, u64)>) -> Result<u64, Error> {
        let mut freed = 0;
        for (id, bytes) in packs {
            self.lock.check()?;
            self.repository.storage.remove(&self.repository.path("data", id))?;
            freed += bytes;
        }
        Ok(freed)
    }
}

#[cfg(test)]
mod tests;
