//! What one namespace's volumes may cost the backups of the others.

use std::fs;

use skiff_archive::{Entry, Error, Interruptible, Kind, Metadata, Sink};

use super::{Data, Index, Place, Volume, fails, place, quiet, save, verify, volume};
use crate::volumes::Retention;

const TIB: u64 = 1 << 40;

/// A directory for each size, with a file that is one hole.
fn sparse_files(sizes: &[u64], sink: &mut dyn Sink) -> Result<(), Error> {
    sink.begin(&Entry::ROOT)?;
    for (number, size) in sizes.iter().enumerate() {
        let name = number.to_string();
        sink.begin(&Entry { name: name.as_bytes(), ..Entry::ROOT })?;
        sink.begin(&Entry { name: b"file", kind: Kind::File, ..Entry::ROOT })?;
        sink.end(&Metadata { size: *size, ..Metadata::default() })?;
        sink.end(&Metadata::default())?;
    }
    sink.end(&Metadata::default())
}

#[test]
fn a_huge_hole_takes_few_blobs_and_a_volume_has_a_limit_for_holes() {
    let dir = tempfile::tempdir().expect("a directory");
    let place = place(dir.path(), None);
    let progress = quiet();
    let mut draft = place.begin("one", 1, &progress).expect("begins");
    let saved = Volume { data: Data::Archive { bytes: 0 }, ..volume("data", "server") };
    let target = (&*saved.path(), &Default::default());
    let copied = draft.copy(target, &progress, |sink| sparse_files(&[15 * TIB + 1], sink));
    draft.insert(target.0, copied.expect("copies"));
    // That is the size of its tree.
    assert!(draft.new_bytes() < 20 << 20, "{}", draft.new_bytes());
    let sizes = [TIB, 256 * TIB];
    fails(draft.copy(target, &progress, |sink| sparse_files(&sizes, sink)), "sparse files");
    draft.summary.created = skiff_restic::now();
    draft.commit(&Index { volumes: vec![saved], ..Index::default() }, || {}).expect("commits");
    verify(&place, "one").expect("verifies");
}

#[test]
fn reading_a_volume_and_its_earlier_backup_can_be_interrupted() {
    let dir = tempfile::tempdir().expect("a directory");
    let place = place(dir.path(), None);
    let progress = quiet();
    save(&place, "one", &["data"]);
    let mut draft = place.begin("two", 1, &progress).expect("begins");
    let path = "volumes/shop/data";
    let is_interrupted = &|| true;
    fails(draft.known_files(path, &progress, is_interrupted), "interrupted");
    let known = draft.known_files(path, &progress, &|| false).expect("loads");
    let produce =
        |sink: &mut dyn Sink| sparse_files(&[1], &mut Interruptible { sink, is_interrupted });
    fails(draft.copy((path, &known), &progress, produce), "interrupted");
    draft.copy((path, &known), &progress, |sink| sparse_files(&[1], sink)).expect("continues");
}

/// Makes a scheduled backup of the claims `shop/a` and `shop/b`, and keeps only the last one.
fn run_schedule(place: &Place, day: u32, skipped: &[&str]) -> Vec<String> {
    let progress = quiet();
    let name = day.to_string();
    let source = tempfile::tempdir().expect("a directory");
    fs::write(source.path().join("file"), &name).expect("writes");
    let mut draft = place.begin(&name, 1, &progress).expect("begins");
    let mut index = Index::default();
    for claim in ["a", "b"] {
        let mut volume = volume(claim, "server");
        volume.data = Data::Skipped { reason: "its hook failed".into() };
        if !skipped.contains(&claim) {
            let scan = |sink: &mut dyn Sink| skiff_archive::scan(source.path(), &|_| false, sink);
            let copied = draft.copy((&volume.path(), &Default::default()), &progress, scan);
            draft.insert(&volume.path(), copied.expect("copies"));
            volume.data = Data::Archive { bytes: 1 };
        }
        index.volumes.push(volume);
    }
    draft.summary.created = format!("2026-01-{day:02}T00:00:00Z");
    draft.summary.scheduled = true;
    draft.commit(&index, || {}).expect("commits");
    let retention = Retention { last: 1, daily: 0, weekly: 0, monthly: 0 };
    let expiry = place.plan_expiry(retention, &name).expect("plans");
    place.expire(&expiry.deleted, &progress).expect("deletes");
    place.list().expect("lists").finished.into_iter().map(|backup| backup.name).collect()
}

#[test]
fn the_last_copy_of_a_skipped_volume_stays_while_other_backups_expire() {
    let dir = tempfile::tempdir().expect("a directory");
    let place = place(dir.path(), None);
    run_schedule(&place, 1, &["a"]);
    assert_eq!(run_schedule(&place, 2, &["a"]), ["2"]);
    assert_eq!(run_schedule(&place, 3, &["a", "b"]), ["2", "3"]);
    assert_eq!(run_schedule(&place, 4, &["a", "b"]), ["2", "4"]);
    verify(&place, "2").expect("has its data");
    assert_eq!(run_schedule(&place, 5, &["a"]), ["5"]);
}
