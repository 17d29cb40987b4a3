//! The log file and its rotation. A backup of `audit.log` is named like
//! `audit-2026-01-02T15-04-05.000.log`, as with kube-apiserver.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use skiff_proto::Timestamp;

use super::event::micro_time;

/// Zero turns a limit off.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rotation {
    pub max_bytes: u64,
    pub max_backups: usize,
    pub max_age: Duration,
}

pub struct LogFile {
    path: PathBuf,
    file: File,
    rotation: Rotation,
}

impl LogFile {
    pub fn open(path: &Path, rotation: Rotation, now: SystemTime) -> io::Result<Self> {
        let log = Self { path: path.to_owned(), file: open(path)?, rotation };
        log.remove_old_backups(now);
        Ok(log)
    }

    /// Appends a whole line or nothing.
    pub fn append(&mut self, line: &[u8], now: SystemTime) -> io::Result<()> {
        let found = self.file.metadata()?;
        if !found.is_file() {
            return self.file.write_all(line);
        }
        let is_same = |at_path: fs::Metadata| at_path.ino() == found.ino();
        if !fs::metadata(&self.path).is_ok_and(is_same) {
            // Another program has moved or deleted the file.
            self.file = open(&self.path)?;
        } else if self.rotation.max_bytes > 0
            && found.len() > 0
            && found.len() + line.len() as u64 > self.rotation.max_bytes
        {
            self.rotate(now)?;
        }
        let length = self.file.metadata()?.len();
        self.file.write_all(line).inspect_err(|_| drop(self.file.set_len(length)))
    }

    fn rotate(&mut self, now: SystemTime) -> io::Result<()> {
        let (prefix, suffix) = self.name_parts();
        let mut time = now;
        let backup = loop {
            let stamp: String = micro_time(time).replace(':', "-").chars().take(23).collect();
            let backup = self.path.with_file_name(format!("{prefix}{stamp}{suffix}"));
            if !backup.exists() {
                break backup;
            }
            time += Duration::from_millis(1);
        };
        fs::rename(&self.path, backup)?;
        self.remove_old_backups(now);
        self.file = open(&self.path)?;
        Ok(())
    }

    /// What stands before and after the time in the name of a backup.
    fn name_parts(&self) -> (String, String) {
        let stem = self.path.file_stem().unwrap_or_default().to_string_lossy();
        let extension = self.path.extension().map(|text| format!(".{}", text.to_string_lossy()));
        (format!("{stem}-"), extension.unwrap_or_default())
    }

    fn remove_old_backups(&self, now: SystemTime) {
        let Rotation { max_backups, max_age, .. } = self.rotation;
        let (prefix, suffix) = self.name_parts();
        let entries = fs::read_dir(directory(&self.path)).into_iter().flatten().flatten();
        let backups = entries.filter_map(|entry| {
            let name = entry.file_name().into_string().ok()?;
            let stamp = name.strip_prefix(&prefix)?.strip_suffix(&suffix)?;
            let (date, time) = stamp.split_once('T')?;
            let time = Timestamp::parse(&format!("{date}T{}Z", time.replace('-', ":")))?;
            Some((time, entry.path()))
        });
        let mut backups: Vec<_> = backups.collect();
        backups.sort();
        for (newer, (time, path)) in backups.iter().rev().enumerate() {
            let is_surplus = max_backups > 0 && newer >= max_backups;
            let is_expired = !max_age.is_zero() && time.elapsed_at(now) > max_age;
            if (is_surplus || is_expired)
                && let Err(error) = fs::remove_file(path)
            {
                tracing::warn!(file = %path.display(), "cannot remove an old audit log: {error}");
            }
        }
    }
}

fn directory(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn open(path: &Path) -> io::Result<File> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(directory(path))?;
    let file = OpenOptions::new().append(true).create(true).mode(0o600).open(path)?;
    let found = file.metadata()?;
    if found.is_file() && found.mode() & 0o777 != 0o600 {
        file.set_permissions(Permissions::from_mode(0o600))?;
    }
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_secs(86400);
    const UNLIMITED: Rotation = Rotation { max_bytes: 0, max_backups: 0, max_age: Duration::ZERO };

    fn day(number: u32) -> SystemTime {
        SystemTime::UNIX_EPOCH + DAY * (number - 1)
    }

    /// `NAME=CONTENT` of each file.
    fn files(dir: &Path) -> Vec<String> {
        let describe = |entry: fs::DirEntry| {
            let content = fs::read_to_string(entry.path()).expect("reads");
            format!("{}={content}", entry.file_name().to_string_lossy())
        };
        let mut files: Vec<_> = fs::read_dir(dir).expect("lists").flatten().map(describe).collect();
        files.sort();
        files
    }

    #[test]
    fn a_full_file_is_rotated_and_only_the_newest_backups_stay() {
        let dir = tempfile::tempdir().expect("a directory");
        fs::write(dir.path().join("audit-notes.log"), "kept").expect("writes");
        let rotation = Rotation { max_bytes: 4, max_backups: 2, ..UNLIMITED };
        let mut log =
            LogFile::open(&dir.path().join("audit.log"), rotation, day(1)).expect("opens");
        for (line, now) in [("aaaaaa", 1), ("bb", 2), ("cc", 2), ("ddd", 3), ("ee", 3)] {
            log.append(line.as_bytes(), day(now)).expect("appends");
        }
        let expected = [
            "audit-1970-01-03T00-00-00.000.log=bbcc",
            "audit-1970-01-03T00-00-00.001.log=ddd",
            "audit-notes.log=kept",
            "audit.log=ee",
        ];
        assert_eq!(files(dir.path()), expected);
    }

    #[test]
    fn expired_backups_are_removed_at_start() {
        let dir = tempfile::tempdir().expect("a directory");
        for name in ["log-1970-01-02T00-00-00.000", "log-1970-01-09T00-00-00.000"] {
            fs::write(dir.path().join(name), "").expect("writes");
        }
        let rotation = Rotation { max_age: DAY * 7, ..UNLIMITED };
        LogFile::open(&dir.path().join("log"), rotation, day(10)).expect("opens");
        assert_eq!(files(dir.path()), ["log-1970-01-09T00-00-00.000=", "log="]);
    }

    #[test]
    fn the_file_is_private_and_is_created_again_after_a_move() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("audit.log");
        let mode = || fs::metadata(&path).expect("exists").mode() & 0o777;
        fs::write(&path, "old,").expect("writes");
        fs::set_permissions(&path, Permissions::from_mode(0o644)).expect("changes the mode");
        let mut log = LogFile::open(&path, UNLIMITED, day(1)).expect("opens");
        assert_eq!(mode(), 0o600);
        log.append(b"a", day(1)).expect("appends");
        fs::rename(&path, dir.path().join("moved")).expect("moves");
        log.append(b"b", day(1)).expect("appends");
        assert_eq!(files(dir.path()), ["audit.log=b", "moved=old,a"]);
        assert_eq!(mode(), 0o600);
    }
}
