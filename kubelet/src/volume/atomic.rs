//! Writes a set of files so that a reader sees all of the old or all of the new: upstream's
//! atomic writer, whose layout programs in containers rely on.
//!
//! ```text
//! key        -> ..data/key
//! ..data     -> ..2024_05_01_10_00_00.123456789
//! ..2024_05_01_10_00_00.123456789/key
//! ```
//!
//! The switch is one rename of `..data`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, chown, symlink};
use std::path::Path;
use std::time::SystemTime;

use bytes::Bytes;
use skiff_host::tree::{self, AtMount};
use skiff_kit::bounded;

use super::remove;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct File {
    pub data: Bytes,
    pub mode: u32,
    /// `None` is root.
    pub owner: Option<u32>,
}

/// Files by their relative path.
pub type Payload = BTreeMap<String, File>;

const DATA: &str = "..data";
const NEW_DATA: &str = "..data_tmp";

/// Returns whether anything was written. With a group, files belong to it and are readable by it.
pub fn write(dir: &Path, payload: &Payload, group: Option<u32>) -> io::Result<bool> {
    let current = fs::read_link(dir.join(DATA)).ok();
    if let Some(current) = &current
        && holds(&dir.join(current), payload)
    {
        // Whoever wrote them may have been killed before they could be seen.
        show(dir, payload)?;
        return Ok(false);
    }
    let stamp = stamp(dir);
    if let Err(why) = switch_to(dir, &stamp, payload, group) {
        // It is tried again and again, each time under a new name.
        let _ = remove(&dir.join(&stamp));
        return Err(why);
    }
    let shown = show(dir, payload);
    sweep(dir, payload, &stamp)?;
    shown.map(|()| true)
}

fn switch_to(dir: &Path, stamp: &str, payload: &Payload, group: Option<u32>) -> io::Result<()> {
    let fresh = dir.join(stamp);
    create_dir(&fresh, group)?;
    for (path, file) in payload {
        write_file(&fresh, path, file, group)?;
    }
    let link = dir.join(NEW_DATA);
    skiff_host::file::remove(&link)?;
    symlink(stamp, &link)?;
    fs::rename(&link, dir.join(DATA))
}

/// Whether a folder has these files and no others. One is read at a time.
fn holds(folder: &Path, payload: &Payload) -> bool {
    let mut files = 0;
    let counted = tree::walk(folder, AtMount::Skip, |_, _, found| {
        files += usize::from(!found.is_dir());
        Ok(())
    });
    let is_there = |(path, file): (&String, &File)| {
        bounded::read(&folder.join(path), file.data.len()).is_ok_and(|old| old == file.data)
    };
    counted.is_ok() && files == payload.len() && payload.iter().all(is_there)
}

/// The mode of the directories in a volume. With a group, they have the setgid bit.
pub fn dir_mode(group: Option<u32>) -> u32 {
    if group.is_some() { 0o2755 } else { 0o755 }
}

fn create_dir(path: &Path, group: Option<u32>) -> io::Result<()> {
    fs::create_dir(path)?;
    chown(path, None, group)?;
    fs::set_permissions(path, fs::Permissions::from_mode(dir_mode(group)))
}

fn write_file(dir: &Path, path: &str, file: &File, group: Option<u32>) -> io::Result<()> {
    for (end, _) in path.match_indices('/') {
        let parent = dir.join(&path[..end]);
        if !parent.is_dir() {
            create_dir(&parent, group)?;
        }
    }
    let place = dir.join(path);
    // Only root can read it until it has its owner and mode.
    let mut created = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&place)?;
    created.write_all(&file.data)?;
    chown(&place, file.owner, group)?;
    let mode = if group.is_some() { file.mode | 0o440 } else { file.mode };
    created.set_permissions(fs::Permissions::from_mode(mode))
}

/// A name that no earlier write used.
fn stamp(dir: &Path) -> String {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let text = skiff_proto::Timestamp::from_unix(now.as_secs() as i64)
        .map_or_else(|| now.as_secs().to_string(), |t| t.to_string());
    let text = text.trim_end_matches('Z').replace(['-', 'T', ':'], "_");
    let mut fraction = now.subsec_nanos();
    loop {
        let name = format!("..{text}.{fraction:09}");
        if !dir.join(&name).exists() {
            return name;
        }
        fraction = fraction.wrapping_add(1);
    }
}

/// First components of the paths, which a reader sees as links into `..data`.
fn visible(payload: &Payload) -> BTreeSet<&str> {
    payload.keys().filter_map(|path| path.split('/').next()).collect()
}

fn show(dir: &Path, payload: &Payload) -> io::Result<()> {
    for name in visible(payload) {
        let link = dir.join(name);
        // A mount point may have this name already.
        if fs::symlink_metadata(&link).is_err() {
            symlink(Path::new(DATA).join(name), &link)?;
        }
    }
    Ok(())
}

fn sweep(dir: &Path, payload: &Payload, current: &str) -> io::Result<()> {
    let visible = visible(payload);
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if name == DATA || name == current || visible.contains(name.as_str()) {
            continue;
        }
        if name.starts_with("..") && entry.file_type()?.is_dir() {
            remove(&entry.path())?;
        } else if entry.file_type()?.is_symlink() {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn payload(files: &[(&str, &str)]) -> Payload {
        let file = |data: &str| File { data: data.to_owned().into(), mode: 0o640, owner: None };
        files.iter().map(|(path, data)| ((*path).to_owned(), file(data))).collect()
    }

    fn names(dir: &Path) -> Vec<String> {
        let entries = fs::read_dir(dir).expect("lists").flatten();
        let mut names: Vec<String> =
            entries.map(|e| e.file_name().to_string_lossy().into_owned()).collect();
        names.sort();
        names
    }

    #[test]
    fn a_change_is_one_switch_and_leaves_nothing_behind() {
        let dir = tempfile::tempdir().expect("a folder");
        let dir = dir.path();
        assert!(write(dir, &payload(&[("a", "1"), ("x/y", "2")]), None).expect("writes"));
        let first = fs::read_link(dir.join(DATA)).expect("a link");
        assert_eq!(fs::read_to_string(dir.join("x/y")).expect("reads"), "2");
        assert_eq!(fs::read_link(dir.join("a")).expect("a link"), Path::new("..data/a"));
        let mode = fs::metadata(dir.join("a")).expect("there").permissions().mode();
        assert_eq!(mode & 0o777, 0o640);

        assert!(!write(dir, &payload(&[("a", "1"), ("x/y", "2")]), None).expect("writes nothing"));
        assert_eq!(fs::read_link(dir.join(DATA)).expect("a link"), first);

        assert!(write(dir, &payload(&[("a", "9"), ("b", "3")]), None).expect("writes"));
        let second = fs::read_link(dir.join(DATA)).expect("a link");
        let second = second.to_string_lossy().into_owned();
        assert_eq!(names(dir), [second.as_str(), "..data", "a", "b"]);
        assert_eq!(fs::read_to_string(dir.join("a")).expect("reads"), "9");
    }

    #[test]
    fn a_write_cut_short_is_finished_by_the_next() {
        let dir = tempfile::tempdir().expect("a folder");
        let dir = dir.path();
        symlink("..gone", dir.join(NEW_DATA)).expect("links");
        fs::create_dir(dir.join("..2001_01_01_00_00_00.000000000")).expect("creates");
        write(dir, &payload(&[("a", "1")]), None).expect("writes");
        assert_eq!(names(dir).len(), 3, "{:?}", names(dir));
        fs::remove_file(dir.join("a")).expect("removes");
        write(dir, &payload(&[("a", "1")]), None).expect("shows what is written");
        assert_eq!(fs::read_to_string(dir.join("a")).expect("reads"), "1");
    }

    #[test]
    fn a_write_that_fails_leaves_no_copy() {
        let dir = tempfile::tempdir().expect("a folder");
        let dir = dir.path();
        write(dir, &payload(&[("a", "1"), ("b", "2")]), None).expect("writes");
        let before = names(dir);
        write(dir, &payload(&[("a", "3"), ("a/b", "4")]), None).expect_err("a is no folder");
        assert_eq!(names(dir), before);
        assert!(write(dir, &payload(&[("a", "1")]), None).expect("one file less is a change"));
    }
}
