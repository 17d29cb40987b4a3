//! Backups in a directory, without a cluster.

mod interleaving;
mod restic;
mod tenants;

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use std::{fs, io};

use bytes::Bytes;
use skiff_archive::Sink;
use skiff_restic::{FileInfo, Storage, Tuning};

use super::host::{directories, stage};
use super::plan::tests::volume;
use super::plan::{Data, Index, Volume};
use super::verify::verify_parts;
use super::{BackupError, HostRequest, Place, Progress, Summary, restore_files};
use crate::sealed::Passphrase;
use crate::target::{Files, Target};

fn place(dir: &Path, passphrase: Option<&str>) -> Place {
    let place = Place::new(Target::Directory(dir.join("backups")), passphrase.map(Passphrase::new));
    Place {
        tuning: Tuning { pack_bytes: 64 << 10, threads: 2 },
        lock_wait: Default::default(),
        ..place
    }
}

/// The same place with credentials that may not delete.
fn restricted(place: Place, may_write: bool) -> Place {
    struct Restricted(Arc<dyn Files>, bool);
    fn denied() -> io::Result<()> {
        Err(io::ErrorKind::PermissionDenied.into())
    }
    impl Storage for Restricted {
        fn put(&self, path: &str, bytes: Bytes) -> io::Result<()> {
            if self.1 { self.0.put(path, bytes) } else { denied() }
        }
        fn get(&self, path: &str, range: Range<u64>) -> io::Result<Bytes> {
            self.0.get(path, range)
        }
        fn list(&self, dir: &str) -> io::Result<Vec<FileInfo>> {
            self.0.list(dir)
        }
        fn remove(&self, _: &str) -> io::Result<()> {
            denied()
        }
    }
    impl Files for Restricted {
        fn put_new(&self, path: &str, bytes: Bytes) -> io::Result<()> {
            if self.1 { self.0.put_new(path, bytes) } else { denied() }
        }
        fn directories(&self, dir: &str) -> io::Result<Vec<String>> {
            self.0.directories(dir)
        }
    }
    Place { files: Arc::new(Restricted(place.files.clone(), may_write)), ..place }
}

fn quiet() -> Progress {
    Progress::new(|_| {})
}

/// Bytes that neither compress nor repeat.
fn noise(seed: u64, length: usize) -> Vec<u8> {
    let blocks = (0..length as u64 / 32 + 1).map(|n| {
        ring::digest::digest(&ring::digest::SHA256, [seed, n].map(u64::to_le_bytes).as_flattened())
    });
    blocks.flat_map(|block| block.as_ref().to_vec()).take(length).collect()
}

/// A backup with the claim `shop/NAME` for each directory, and without a snapshot. Also returns how much it has read.
fn save_directories(
    place: &Place,
    name: &str,
    claims: &[(&str, &Path)],
) -> Result<(Summary, u64), BackupError> {
    struct Counted<'a>(&'a mut dyn Sink, &'a mut u64);
    impl Sink for Counted<'_> {
        fn begin(&mut self, entry: &skiff_archive::Entry<'_>) -> Result<(), skiff_archive::Error> {
            self.0.begin(entry)
        }
        fn data(&mut self, offset: u64, bytes: &[u8]) -> Result<(), skiff_archive::Error> {
            *self.1 += bytes.len() as u64;
            self.0.data(offset, bytes)
        }
        fn end(&mut self, metadata: &skiff_archive::Metadata) -> Result<(), skiff_archive::Error> {
            self.0.end(metadata)
        }
    }
    let (progress, mut read_bytes) = (quiet(), 0);
    let (mut draft, mut index) =
        (place.begin(name, 1, &progress)?, Index { node: "server".into(), ..Index::default() });
    for (claim, dir) in claims {
        let saved = Volume { data: Data::Archive { bytes: 1 }, ..volume(claim, "server") };
        let (path, mut stream) = (saved.path(), Vec::new());
        let known = draft.known_files(&path, &progress, &|| false)?;
        // As from another node.
        skiff_archive::encode(&mut stream, |sink| {
            skiff_archive::scan(
                dir,
                &|version| known.contains(version),
                &mut Counted(sink, &mut read_bytes),
            )
        })?;
        let copied = draft.copy((&path, &known), &progress, |sink| {
            skiff_archive::decode(&mut &stream[..], sink)
        })?;
        draft.insert(&path, copied);
        index.volumes.push(saved);
    }
    draft.summary.created = skiff_restic::now();
    Ok((draft.commit(&index, || {})?, read_bytes))
}

/// Each volume has a file with the name of its claim.
fn save(place: &Place, name: &str, claims: &[&str]) -> Summary {
    let dirs = Vec::from_iter(claims.iter().map(|_| tempfile::tempdir().expect("a directory")));
    let claims = Vec::from_iter(claims.iter().copied().zip(dirs.iter().map(|dir| dir.path())));
    claims.iter().for_each(|(claim, dir)| fs::write(dir.join("file"), claim).expect("writes"));
    save_directories(place, name, &claims).expect("saves").0
}

fn restore(place: &Place, name: &str, dir: &Path, keep_volumes: bool) -> Result<(), BackupError> {
    let request = HostRequest { data_dir: dir.to_owned(), keep_volumes, ..HostRequest::default() };
    let (mut stored, progress) = (place.open(name, &quiet())?, quiet());
    let directories = directories(&stored, &request, &progress)?;
    stage(&mut stored, &directories, &progress)?.commit()
}

#[test]
fn a_restore_continues_after_the_volumes_that_a_killed_one_has_unpacked() {
    let dir = tempfile::tempdir().expect("a directory");
    let place = place(dir.path(), None);
    save(&place, "one", &["a", "b"]);
    let data_dir = dir.path().join("data");
    let request = HostRequest { data_dir: data_dir.clone(), ..HostRequest::default() };
    let mut stored = place.open("one", &quiet()).expect("opens");
    let all = directories(&stored, &request, &quiet()).expect("a plan");
    std::mem::forget(stage(&mut stored, &all[..1], &quiet()).expect("unpacks"));
    assert!(!all[0].path.exists());
    let staged = fs::read_dir(all[0].path.with_file_name(".restoring")).expect("lists").flatten();
    let unpacked =
        staged.map(|entry| entry.path()).find(|path| path.is_dir()).expect("a directory");
    fs::write(unpacked.join("file"), "of the first attempt").expect("writes");

    restore(&place, "one", &data_dir, false).expect("restores");
    let contents =
        all.iter().map(|volume| fs::read_to_string(volume.path.join("file")).expect("reads"));
    assert_eq!(Vec::from_iter(contents), ["of the first attempt", "b"]);
    assert_eq!(fs::read_dir(data_dir.join("volumes")).expect("lists").count(), 2);
}

fn verify(place: &Place, name: &str) -> Result<(), BackupError> {
    verify_parts(&mut place.open(name, &quiet())?, &quiet())
}

/// The files of one kind in a backup's repository, with the largest last.
fn files(place: &Place, summary: &Summary, kind: &str) -> Vec<PathBuf> {
    let mut files =
        place.files.list(&format!("{}/{kind}", summary.repository_dir())).expect("lists");
    files.sort_by_key(|file| file.bytes);
    files.iter().map(|file| place.target.location(&file.path).into()).collect()
}

fn damaged(place: &Place) -> Vec<String> {
    let listed = place.list().expect("lists").finished.into_iter();
    listed.filter(|backup| backup.damage.is_some()).map(|backup| backup.name).collect()
}

#[track_caller]
fn fails<T>(result: Result<T, BackupError>, expected: &str) {
    let error = result.map(drop).expect_err("fails").to_string();
    assert!(error.contains(expected), "{error}");
}

#[test]
fn a_name_has_one_backup_whatever_its_passphrase() {
    let dir = tempfile::tempdir().expect("a directory");
    let (mut place, other, progress) =
        (place(dir.path(), None), place(dir.path(), Some("other")), quiet());
    place.owner.hostname = "another-host".into();
    save(&place, "a.b", &["data"]);
    let draft = place.begin("a", 1, &progress).expect("begins");
    fails(other.begin("a", 2, &progress), "locked by process");
    fails(other.prune(&progress), "locked by process");
    let listing = place.list().expect("lists");
    assert!(
        matches!(&listing.finished[..], [one] if one.name == "a.b") && listing.warnings.is_empty(),
        "{listing:?}"
    );
    fails(place.open("a", &progress), "has no backup named a");
    fails(other.begin("a.b", 2, &progress), "already has a backup");
    fails(place.begin("../a", 1, &progress), "invalid backup name");
    drop(draft);
    save(&other, "a", &[]);
    fs::copy(dir.path().join("backups/a.b.backup"), dir.path().join("backups/copy.backup"))
        .expect("copies");
    fails(place.open("copy", &progress), "belongs to another backup");
    fs::write(dir.path().join("backups/a.b.backup"), r#"{"version": 3}"#).expect("writes");
    fails(place.open("a.b", &progress), "newer release");
}

#[test]
fn a_restore_keeps_existing_data_and_stays_in_its_directory() {
    let dir = tempfile::tempdir().expect("a directory");
    let (place, at) = (place(dir.path(), None), |name: &str| dir.path().join(name));
    save(&place, "two", &["a", "b"]);
    save(&place, "escapes", &[".."]);
    fails(restore(&place, "escapes", dir.path(), false), "outside the volumes directory");
    fails(verify(&place, "escapes"), "outside the volumes directory");

    fs::create_dir_all(at("volumes/a")).expect("creates");
    fs::write(at("volumes/a/file"), "newer").expect("writes");
    fails(restore(&place, "two", dir.path(), false), "add --keep-volumes");
    restore(&place, "two", dir.path(), true).expect("restores");
    let extract = |path: &str, to| {
        restore_files(
            (&place, "two"),
            ("shop/a", path.as_bytes()),
            &at(to),
            (false, false),
            &quiet(),
        )
    };
    fails(extract("", "volumes"), "not an empty directory");
    fails(extract("../b/file", "files"), "has no file");
    extract("/file", "files").expect("restores");
    let files = fs::metadata(at("files")).expect("exists");
    assert_eq!(std::os::unix::fs::MetadataExt::mode(&files) & 0o7777, 0o700);
    let contents = ["volumes/a/file", "volumes/b/file", "files/file"]
        .map(|file| fs::read_to_string(at(file)).expect("reads"));
    assert_eq!(contents, ["newer", "b", "a"]);
}

#[test]
fn an_encrypted_backup_needs_its_passphrase_except_to_be_listed_and_deleted() {
    let dir = tempfile::tempdir().expect("a directory");
    let sealed = save(&place(dir.path(), Some("right ")), "sealed", &["data"]);
    save(&place(dir.path(), None), "plain", &[]);
    let restore =
        |name, passphrase| restore(&place(dir.path(), passphrase), name, dir.path(), false);
    fails(restore("sealed", None), "set --passphrase-file");
    fails(restore("sealed", Some("wrong")), "wrong passphrase");
    fails(restore("plain", Some("right")), "not encrypted");
    restore("sealed", Some("right")).expect("restores");

    let place = place(dir.path(), None);
    assert!(place.list().expect("lists").warnings[0].contains("not checked"));
    assert_eq!(place.prune(&quiet()).expect("prunes").unopened, 1);
    place.delete("sealed", &quiet()).and_then(|_| place.prune(&quiet())).expect("deletes");
    assert_eq!(place.files.list(&sealed.repository_dir()).expect("lists"), []);
    verify(&place, "plain").expect("verifies");
}

#[test]
fn only_changes_are_read_and_lost_data_is_stored_again() {
    let dir = tempfile::tempdir().expect("a directory");
    let (place, source) = (place(dir.path(), None), dir.path().join("source"));
    fs::create_dir(&source).expect("creates");
    (0..4).for_each(|n| fs::write(source.join(n.to_string()), noise(n, 100_000)).expect("writes"));
    // A more recent change time does not prove that a file is unchanged.
    std::thread::sleep(Duration::from_secs(3));
    let save = |name| save_directories(&place, name, &[("data", &source)]).expect("saves");
    let (one, _) = save("one");

    // The size and the modification time stay the same.
    let modified =
        fs::metadata(source.join("0")).and_then(|found| found.modified()).expect("a time");
    fs::write(source.join("0"), noise(9, 100_000)).expect("writes");
    fs::File::open(source.join("0")).and_then(|file| file.set_modified(modified)).expect("sets");
    let packs = files(&place, &one, "data");
    let (two, read_bytes) = save("two");
    assert_eq!((read_bytes, two.added_bytes / 10_000, two.data_bytes / 10_000), (100_000, 10, 40));

    files(&place, &one, "index").iter().for_each(|file| fs::remove_file(file).expect("removes"));
    verify(&place, "two").expect("needs no index");
    place.prune(&quiet()).expect("writes a new index");
    let large = &packs[packs.len() - 4..];
    large.iter().for_each(|file| fs::remove_file(file).expect("removes"));
    assert_eq!(damaged(&place), ["one", "two"]);
    assert_eq!(save("three").1, 400_000);
    assert_eq!(damaged(&place), ["one"]);
    verify(&place, "two").expect("is repaired");
}

#[test]
fn corrupt_data_costs_only_its_files_and_is_not_used_again() {
    let dir = tempfile::tempdir().expect("a directory");
    let (mut place, at) = (place(dir.path(), None), |name: &str| dir.path().join(name));
    place.tuning = Tuning { threads: 0, ..Tuning::default() };
    fs::create_dir(at("source")).expect("creates");
    (0..3).for_each(|n| fs::write(at(&format!("source/{n}")), noise(n, 100_000)).expect("writes"));
    let save = |name| save_directories(&place, name, &[("data", &at("source"))]).expect("saves").0;
    let (one, _) = (save("one"), save("two"));
    let pack = files(&place, &one, "data").pop().expect("a pack");
    let mut bytes = fs::read(&pack).expect("reads");
    bytes[150_000] ^= 1;
    fs::write(&pack, bytes).expect("writes");

    fails(verify(&place, "one"), "corrupt data: 1.");
    assert_eq!(damaged(&place), ["one", "two"]);
    place.prune(&quiet()).expect("prunes");
    fails(restore(&place, "two", dir.path(), false), "\"./1\" is damaged");
    assert_eq!(fs::read_dir(at("volumes")).expect("lists").count(), 0);
    restore_files((&place, "two"), ("shop/data", b""), &at("rest"), (false, true), &quiet())
        .expect("restores");
    assert!(
        ["rest/1", "rest/2"].map(|file| fs::read(at(file)).expect("reads"))
            == [vec![0; 100_000], noise(2, 100_000)]
    );

    assert_eq!(save("three").added_bytes / 10_000, 10);
    place.prune(&quiet()).expect("prunes");
    assert!(damaged(&place).is_empty() && !pack.exists());
    verify(&place, "one").expect("is repaired");
}

#[test]
fn a_lost_snapshot_file_is_no_order_to_delete_its_data() {
    let dir = tempfile::tempdir().expect("a directory");
    let place = place(dir.path(), None);
    let summary = save(&place, "one", &["data"]);
    let (packs, snapshot) =
        (files(&place, &summary, "data"), &files(&place, &summary, "snapshots")[0]);
    fs::remove_file(snapshot).expect("removes");
    assert_eq!(damaged(&place), ["one"]);
    fails(place.prune(&quiet()), "delete that backup first");
    assert_eq!(files(&place, &summary, "data"), packs);
    place.delete("one", &quiet()).and_then(|_| place.prune(&quiet())).expect("deletes");
    assert_eq!(files(&place, &summary, "data").len(), 0);
}

#[test]
fn an_interrupted_backup_leaves_its_data_for_the_next() {
    let dir = tempfile::tempdir().expect("a directory");
    let (place, source, progress) = (place(dir.path(), None), dir.path().join("source"), quiet());
    fs::create_dir(&source).expect("creates");
    (0..10).for_each(|n| fs::write(source.join(n.to_string()), noise(n, 100_000)).expect("writes"));
    let mut draft = place.begin("one", 1, &progress).expect("begins");
    let scan = |sink: &mut dyn Sink| skiff_archive::scan(&source, &|_| false, sink);
    draft.copy(("any", &Default::default()), &progress, scan).expect("copies");
    drop(draft);
    let (summary, _) = save_directories(&place, "one", &[("data", &source)]).expect("saves");
    assert!(summary.added_bytes < 110_000, "{summary:?}");
}

#[test]
fn the_parts_of_a_backup_of_version_1_cannot_be_lost_or_exchanged_unnoticed() {
    let dir = tempfile::tempdir().expect("a directory");
    let (place, at) = (place(dir.path(), None), |name: &str| dir.path().join("backups").join(name));
    let volumes = ["a", "b"]
        .map(|name| Volume { data: Data::Archive { bytes: 1 }, ..volume(name, "") })
        .into();
    let (index, mut archive) =
        (serde_json::to_vec(&Index { volumes, ..Index::default() }).expect("JSON"), Vec::new());
    fs::create_dir(at("")).expect("creates");
    skiff_archive::pack(&at(""), &mut archive).expect("packs");
    for (part, bytes) in [("index", &index), ("volume-0", &archive), ("volume-1", &archive)] {
        fs::write(at(&format!("old.{part}")), [format!("id {part}\n").as_bytes(), bytes].concat())
            .expect("writes");
    }
    assert!(place.list().expect("lists").warnings[0].starts_with("old is unfinished"));
    fs::write(at("old.backup"), r#"{"version": 1, "id": "id", "parts": 4}"#).expect("writes");
    verify(&place, "old").expect("verifies");
    fs::copy(at("old.volume-0"), at("old.volume-1")).expect("copies");
    fails(verify(&place, "old"), "belongs to another backup");
    fs::remove_file(at("old.volume-1")).expect("removes");
    assert_eq!(damaged(&place), ["old"]);
    assert_eq!(place.delete("old", &quiet()).expect("deletes").len(), 3);
}

#[test]
fn credentials_that_may_not_delete_leave_no_lock_in_the_way() {
    let dir = tempfile::tempdir().expect("a directory");
    let (mut server, admin) = (restricted(place(dir.path(), None), true), place(dir.path(), None));
    server.owner.hostname = "another-host".into();
    save(&server, "one", &["data"]);
    save(&server, "two", &["data"]);
    assert_eq!(
        server.delete("one", &quiet()).expect_err("is denied").io_kind(),
        Some(io::ErrorKind::PermissionDenied)
    );
    verify(&server, "one").expect("verifies");
    admin.delete("one", &quiet()).and_then(|_| admin.prune(&quiet())).expect("deletes");
    assert_eq!(admin.files.list("skiff-locks").expect("lists"), []);
    verify(&admin, "two").expect("verifies");
}

#[test]
fn a_backup_that_was_suspended_while_its_data_was_pruned_is_not_saved() {
    let dir = tempfile::tempdir().expect("a directory");
    let (mut other, place, progress) = (place(dir.path(), None), place(dir.path(), None), quiet());
    other.owner.hostname = "another-host".into();
    let old = save(&place, "old", &["data"]);
    let mut draft = place.begin("new", 1, &progress).expect("begins");
    draft.add_file("shared", &mut &b"data"[..]).expect("adds");
    other.delete("old", &progress).expect("deletes");
    let name_locks = fs::read_dir(dir.path().join("backups/skiff-locks")).expect("lists");
    for lock in
        name_locks.map(|file| file.expect("a file").path()).chain(files(&place, &old, "locks"))
    {
        let aged = SystemTime::now() - Duration::from_secs(3600);
        fs::File::open(lock).and_then(|file| file.set_modified(aged)).expect("sets");
    }
    other.prune(&progress).expect("prunes");
    fails(draft.commit(&Index::default(), || {}), "removed this command's lock");
    assert_eq!(
        (place.list().expect("lists").finished.len(), files(&place, &old, "snapshots").len()),
        (0, 0)
    );
}

#[test]
fn a_repository_of_the_user_is_neither_used_nor_pruned() {
    let dir = tempfile::tempdir().expect("a directory");
    let place = place(dir.path(), None);
    for (dir, password) in [("restic/open", ""), ("restic/photos", "another")] {
        skiff_restic::Repository::create(place.files.clone(), dir, password).expect("creates");
    }
    let listed =
        || ["restic/open", "restic/photos"].map(|dir| place.files.list(dir).expect("lists").len());
    save(&place, "one", &["data"]);
    place.prune(&quiet()).expect("prunes");
    assert_eq!(listed(), [2, 2]);
}
