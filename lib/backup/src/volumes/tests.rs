use std::fs;
use std::path::Path;

use super::host::{directories, stage};
use super::plan::tests::volume;
use super::plan::{Data, Index, Volume};
use super::repository::{SNAPSHOT, volume_part};
use super::verify::verify_archives;
use super::{BackupError, HostRequest, Progress, Repository};
use crate::sealed::Passphrase;
use crate::target::Target;

fn repository(dir: &Path, passphrase: Option<&str>) -> Repository {
    Repository {
        target: Target::Directory(dir.join("backups")),
        passphrase: passphrase.map(Passphrase::new),
    }
}

/// A backup with an empty snapshot. Each volume has a file with the name of its claim.
fn save(repository: &Repository, name: &str, claims: &[&str]) {
    let (backup, source) =
        (repository.begin(name).expect("begins"), tempfile::tempdir().expect("a directory"));
    let mut index = Index { node: "server".into(), ..Index::default() };
    backup.write(SNAPSHOT, 0, |_| Ok(())).expect("writes");
    for (number, claim) in claims.iter().enumerate() {
        fs::write(source.path().join("file"), claim).expect("writes");
        let pack =
            |output: &mut dyn std::io::Write| Ok(skiff_archive::pack(source.path(), output)?);
        backup.write(&volume_part(number), 0, pack).expect("writes");
        index.volumes.push(Volume { data: Data::Archive { bytes: 1 }, ..volume(claim, "server") });
    }
    backup.commit(&index, "2026-01-01T00:00:00Z".into()).expect("commits");
}

fn restore(
    repository: &Repository,
    name: &str,
    dir: &Path,
    keep_volumes: bool,
) -> Result<(), BackupError> {
    let request = HostRequest { data_dir: dir.to_owned(), node_name: None, keep_volumes };
    let ((backup, index), progress) = (repository.open(name)?, Progress::new(|_| {}));
    stage(&backup, &directories(&index, &request, &progress)?, &progress)?.commit()
}

#[track_caller]
fn fails(result: Result<(), BackupError>, expected: &str) {
    let error = result.expect_err("fails").to_string();
    assert!(error.contains(expected), "{error}");
}

#[test]
fn a_backup_is_listed_only_when_it_is_complete() {
    let dir = tempfile::tempdir().expect("a directory");
    let repository = repository(dir.path(), None);
    save(&repository, "a.b", &["data"]);
    repository.begin("a").expect("begins").write("volume-0", 0, |_| Ok(())).expect("writes");
    let listing = repository.list().expect("lists");
    assert!(matches!(&listing.finished[..], [one] if one.name == "a.b"), "{listing:?}");
    assert!(listing.warnings[0].starts_with("a is unfinished"), "{listing:?}");
    fails(repository.open("a").map(drop), "has no backup named a");
    fails(repository.begin("a.b").map(drop), "already has a backup");
    fails(repository.begin("../a").map(drop), "invalid backup name");
    assert_eq!(repository.delete("a").expect("deletes").len(), 1);
    restore(&repository, "a.b", dir.path(), false).expect("restores");
    fs::write(dir.path().join("backups/a.b.backup"), r#"{"version": 2}"#).expect("writes");
    fails(repository.open("a.b").map(drop), "newer release");
}

#[test]
fn a_damaged_backup_restores_nothing_and_existing_data_stays() {
    let dir = tempfile::tempdir().expect("a directory");
    let (repository, at) = (repository(dir.path(), None), |name: &str| dir.path().join(name));
    let restore = |name, keep| restore(&repository, name, dir.path(), keep);
    save(&repository, "one", &["a", "b"]);
    save(&repository, "two", &["a", "b"]);
    save(&repository, "escapes", &["../outside"]);
    fails(restore("escapes", false), "outside the volumes directory");

    let whole = fs::read(at("backups/one.volume-1")).expect("reads");
    fs::write(at("backups/one.volume-1"), &whole[..whole.len() - 1]).expect("writes");
    fails(restore("one", false), "the archive is truncated");
    for other in ["backups/two.volume-1", "backups/one.volume-0"] {
        fs::copy(at(other), at("backups/one.volume-1")).expect("copies");
        fails(restore("one", false), "belongs to another backup");
    }
    assert_eq!(fs::read_dir(at("volumes")).expect("lists").count(), 0);

    fs::create_dir(at("volumes/a")).expect("creates");
    fs::write(at("volumes/a/file"), "newer").expect("writes");
    fails(restore("two", false), "add --keep-volumes");
    restore("two", true).expect("restores");
    let contents = ["volumes/a/file", "volumes/b/file"]
        .map(|file| fs::read_to_string(at(file)).expect("reads"));
    assert_eq!(contents, ["newer", "b"]);
}

#[test]
fn an_encrypted_backup_needs_its_passphrase() {
    let dir = tempfile::tempdir().expect("a directory");
    save(&repository(dir.path(), Some("right")), "sealed", &["data"]);
    save(&repository(dir.path(), None), "plain", &[]);
    let restore =
        |name, passphrase| restore(&repository(dir.path(), passphrase), name, dir.path(), false);
    fails(restore("sealed", None), "set --passphrase-file");
    fails(restore("sealed", Some("wrong")), "wrong passphrase");
    fails(restore("plain", Some("right")), "not encrypted");
    let part = dir.path().join("backups/sealed.volume-0");
    let whole = fs::read(&part).expect("reads");
    fs::write(&part, &whole[..whole.len() - 1]).expect("writes");
    fails(restore("sealed", Some("right")), "sealed.volume-0 is truncated or corrupt");
    fs::write(&part, whole).expect("writes");
    restore("sealed", Some("right")).expect("restores");
}

#[test]
fn damaged_and_missing_parts_are_found_without_a_restore() {
    let dir = tempfile::tempdir().expect("a directory");
    let (repository, part) =
        (repository(dir.path(), None), dir.path().join("backups/one.volume-1"));
    save(&repository, "one", &["a", "b"]);
    let (backup, index) = repository.open("one").expect("opens");
    let verify = || verify_archives(&backup, &index, &Progress::new(|_| {}));
    let missing = || repository.list().expect("lists").finished[0].missing_parts;
    verify().expect("verifies");
    assert_eq!(missing(), 0);

    let whole = fs::read(&part).expect("reads");
    fs::write(&part, &whole[..whole.len() - 1]).expect("writes");
    fails(verify(), "the archive is truncated");
    fs::remove_file(&part).expect("removes");
    fails(verify(), "one.volume-1");
    assert_eq!(missing(), 1);
}
