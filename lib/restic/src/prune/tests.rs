use std::ops::Range;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use parking_lot::Mutex;
use skiff_archive::Kind;

use super::*;
use crate::{FileInfo, Node, Owner, Scope, Snapshot, Storage};

const TUNING: Tuning = Tuning { pack_bytes: 1 << 20, threads: 0 };

#[derive(Default)]
struct Memory {
    files: Mutex<BTreeMap<String, Bytes>>,
    /// Reading this file times out.
    unreachable: Mutex<String>,
}

impl Storage for Memory {
    fn put(&self, path: &str, bytes: Bytes) -> io::Result<()> {
        self.files.lock().insert(path.to_owned(), bytes);
        Ok(())
    }

    fn get(&self, path: &str, range: Range<u64>) -> io::Result<Bytes> {
        if *self.unreachable.lock() == path {
            return Err(io::ErrorKind::TimedOut.into());
        }
        let bytes = self.files.lock().get(path).cloned().ok_or(io::ErrorKind::NotFound)?;
        let within = |position: u64| bytes.len().min(position as usize);
        Ok(bytes.slice(within(range.start)..within(range.end)))
    }

    fn list(&self, dir: &str) -> io::Result<Vec<FileInfo>> {
        let mut found = Vec::new();
        for (path, bytes) in self.files.lock().iter().filter(|(path, _)| path.starts_with(dir)) {
            found.push(FileInfo {
                path: path.clone(),
                bytes: bytes.len() as u64,
                modified: SystemTime::UNIX_EPOCH,
            });
        }
        Ok(found)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.files.lock().remove(path);
        Ok(())
    }
}

/// The contents of the blob with this number, which do not compress.
fn blob(number: u8) -> Vec<u8> {
    (0..32).flat_map(|part| Id::of(&[number, part]).0).collect()
}

struct Fixture {
    storage: Arc<Memory>,
    repository: Repository,
}

impl Fixture {
    fn new() -> Self {
        let storage = Arc::new(Memory::default());
        let repository = Repository::create(storage.clone(), "repository", "").expect("creates");
        Self { storage, repository }
    }

    fn files(&self, kind: &str) -> BTreeSet<String> {
        let files = self.repository.list(kind).expect("lists");
        files.into_iter().map(|(id, _)| self.repository.path(kind, id)).collect()
    }

    fn data_bytes(&self) -> u64 {
        self.repository.list("data").expect("lists").iter().map(|(_, bytes)| bytes).sum()
    }

    fn change(&self, path: &str, change: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = self.storage.files.lock()[path].to_vec();
        change(&mut bytes);
        self.storage.put(path, bytes.into()).expect("writes");
    }

    /// It stores blobs even if the repository has them.
    fn writer(&self) -> Writer {
        Writer::with(&self.repository, Default::default(), TUNING).expect("starts")
    }

    /// Writes one pack and one index file, and returns the pack's path.
    fn pack(&self, blobs: impl IntoIterator<Item = u8>) -> String {
        let before = self.files("data");
        let mut writer = self.writer();
        for number in blobs {
            writer.add(BlobType::Data, blob(number)).expect("adds");
        }
        writer.finish().expect("finishes");
        (&self.files("data") - &before).pop_first().expect("a pack")
    }

    /// Saves a snapshot of one file. Its tree gets a pack and an index file.
    fn snapshot(&self, blobs: impl IntoIterator<Item = u8>) {
        let mut file = Node::new(b"file", &Kind::File);
        file.content = Some(blobs.into_iter().map(|number| Id::of(&blob(number))).collect());
        let mut writer = self.writer();
        let root = writer.add_directory("", &[file]).expect("adds");
        writer.finish().expect("finishes");
        let snapshot = Snapshot {
            time: crate::now(),
            tree: root.subtree.expect("a tree"),
            paths: Vec::new(),
            hostname: String::new(),
            tags: Vec::new(),
            skiff: serde_json::Value::Null,
        };
        self.repository.save_snapshot(&snapshot).expect("saves");
    }

    /// Saves a snapshot whose blob is in two packs, and returns their paths in the order in which they are tried.
    fn two_copies(&self) -> Vec<String> {
        self.pack([0]);
        self.pack([0]);
        self.snapshot([0]);
        let index = Index::load(&self.repository).expect("loads");
        let copies = index.find((BlobType::Data, Id::of(&blob(0)))).iter();
        copies
            .map(|(_, pack)| self.repository.path("data", index.packs[*pack as usize].id))
            .collect()
    }

    fn lock(&self) -> Lock {
        self.repository.locks(&Owner::this_process()).acquire(Scope::Exclusive).expect("locks")
    }

    fn try_prune(&self) -> Result<u64, Error> {
        prune(&self.repository, &self.lock(), TUNING, &|_| Ok(()))
    }

    /// Also checks the number of bytes that it reports.
    fn prune(&self) {
        let before = self.data_bytes();
        let freed = self.try_prune().expect("prunes");
        assert_eq!(freed, before - self.data_bytes());
    }

    fn assert_prune_changes_nothing(&self) {
        let before = self.storage.files.lock().clone();
        self.prune();
        assert!(*self.storage.files.lock() == before);
    }

    /// Reading a corrupt copy marks it.
    fn has(&self, number: u8) -> bool {
        let mut reader = Reader::new(&self.repository).expect("loads the index");
        reader.blob((BlobType::Data, Id::of(&blob(number)))).is_ok()
    }

    fn assert_index_is_exact(&self) {
        let index = Index::load(&self.repository).expect("loads");
        assert!(!index.is_damaged && index.other_packs.is_empty());
    }
}

#[test]
fn the_emptiest_packs_are_copied_until_little_is_unused() {
    let expected = Plan { unused: [1].into(), copied: [0, 3].into() };
    assert_eq!(plan(&[100, 100, 100, 100, 1000], &[10, 0, 70, 50, 1000]), expected);
    assert_eq!(plan(&[100, 1000], &[60, 1000]), Plan::default());
}

#[test]
fn a_pack_is_empty_by_its_share_of_used_data_and_not_by_its_size() {
    let copied = |all: &[u64], used: &[u64]| Vec::from_iter(plan(all, used).copied);
    assert_eq!(copied(&[20, 1000], &[18, 100]), [1]);
    assert_eq!(copied(&[1000, 100], &[990, 10]), [1]);
}

#[test]
fn exactly_the_allowed_share_may_stay_unused() {
    assert_eq!(plan(&[105], &[100]), Plan::default());
    assert_eq!(plan(&[106], &[100]).copied, [0].into());
}

#[test]
fn only_the_blobs_of_snapshots_stay() {
    let fixture = Fixture::new();
    let whole = fixture.pack([0, 1]);
    fixture.pack([2, 3]);
    fixture.pack([4, 5]);
    fixture.snapshot([0, 1, 2]);
    fixture.prune();
    assert_eq!(Vec::from_iter((0..6).filter(|number| fixture.has(*number))), [0, 1, 2]);
    assert!(fixture.files("data").contains(&whole));
    fixture.assert_index_is_exact();
    fixture.assert_prune_changes_nothing();
}

#[test]
fn index_files_are_merged_when_there_are_too_many() {
    let fixture = Fixture::new();
    let last = MAX_EXTRA_INDEX_FILES as u8 - 2;
    for number in 0..=last {
        fixture.pack([number]);
    }
    fixture.snapshot(0..=last);
    fixture.assert_prune_changes_nothing();
    fixture.snapshot([0]);
    fixture.prune();
    assert_eq!(fixture.files("index").len(), 1);
    fixture.assert_index_is_exact();
}

#[test]
fn a_lost_or_corrupt_index_file_is_replaced_and_costs_no_data() {
    let fixture = Fixture::new();
    fixture.pack([0]);
    let index_file = fixture.files("index").pop_first().expect("an index file");
    fixture.snapshot([0]);
    let packs = fixture.files("data");
    fixture.storage.remove(&index_file).expect("removes");
    fixture.prune();
    fixture.assert_index_is_exact();
    fixture.storage.put(&index_file, "corrupt".into()).expect("writes");
    fixture.prune();
    fixture.assert_index_is_exact();
    assert_eq!(fixture.files("data"), packs);
}

#[test]
fn a_truncated_pack_stays_while_a_snapshot_lacks_a_blob() {
    let fixture = Fixture::new();
    let truncated = fixture.pack([0, 1]);
    fixture.snapshot([0]);
    fixture.change(&truncated, |bytes| bytes.truncate(1500));
    fixture.prune();
    assert!(fixture.files("data").contains(&truncated));
    fixture.pack([0]);
    fixture.prune();
    assert!(!fixture.files("data").contains(&truncated));
}

#[test]
fn of_two_copies_the_good_one_stays() {
    for corrupt in [0, 1] {
        let fixture = Fixture::new();
        let packs = fixture.two_copies();
        fixture.change(&packs[corrupt], |bytes| bytes[100] ^= 1);
        fixture.prune();
        assert!(fixture.has(0) && !fixture.files("data").contains(&packs[corrupt]));
    }
}

#[test]
fn a_copy_that_times_out_is_not_taken_for_corrupt() {
    let fixture = Fixture::new();
    let packs = fixture.two_copies();
    fixture.storage.unreachable.lock().clone_from(&packs[0]);
    assert!(matches!(fixture.try_prune(), Err(Error::Io(_))));
    assert!(packs.iter().all(|pack| fixture.files("data").contains(pack)));
}

#[test]
fn a_pack_with_a_corrupt_blob_is_replaced_once_that_blob_has_another_copy() {
    let fixture = Fixture::new();
    // One blob of 40 is too little unused data to copy the pack for its space.
    let pack = fixture.pack(0..40);
    fixture.snapshot(0..40);
    fixture.change(&pack, |bytes| bytes[100] ^= 1);
    assert!(!fixture.has(0));
    fixture.assert_prune_changes_nothing();
    fixture.pack([0]);
    fixture.prune();
    assert!(!fixture.files("data").contains(&pack) && (0..40).all(|number| fixture.has(number)));
    fixture.prune();
    assert_eq!(fixture.files(MARKS), BTreeSet::new());
}

#[test]
fn a_prune_that_loses_its_lock_while_it_copies_removes_no_pack() {
    let fixture = Fixture::new();
    let pack = fixture.pack([0, 1]);
    fixture.snapshot([0]);
    let remove_locks =
        |_| fixture.files("locks").iter().try_for_each(|path| fixture.storage.remove(path));
    let result = prune(&fixture.repository, &fixture.lock(), TUNING, &remove_locks);
    assert!(matches!(result, Err(Error::LockLost)), "{result:?}");
    assert!(fixture.files("data").contains(&pack));
}
