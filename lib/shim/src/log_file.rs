//! A container's log in the CRI format, with rotation.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::time::Duration;

/// A read of many short lines is written in pieces of about this size.
const BUFFER_BYTES: usize = 32 << 10;
/// A file is written for at least this long, as under the kubelet, so that a collector can read a
/// burst before rotation deletes it.
const MIN_FILE_AGE: Duration = Duration::from_secs(10);
/// How far a file may outgrow its maximum size in that time.
const MAX_BURST_BYTES: u64 = 100 << 20;

pub struct LogFile {
    path: String,
    file: File,
    size: u64,
    max_bytes: u64,
    max_files: u64,
    /// The time of the file's first entry.
    started: Duration,
    /// The file ends in the middle of a line, because a write failed.
    is_torn: bool,
    buffer: Vec<u8>,
}

fn open(path: &str) -> io::Result<(u64, File)> {
    let file = File::options().append(true).create(true).mode(0o640).open(path)?;
    Ok((file.metadata()?.len(), file))
}

impl LogFile {
    pub fn open(path: String, max_bytes: u64, max_files: u64) -> io::Result<Self> {
        let (size, file) = open(&path)?;
        let (started, buffer) = (Duration::ZERO, Vec::new());
        Ok(Self { path, file, size, max_bytes, max_files, started, is_torn: false, buffer })
    }

    /// Writes one entry for each line. Text after the last newline becomes a partial entry.
    pub fn append(&mut self, since_epoch: Duration, stream: &str, text: &[u8]) {
        let prefix = format!("{} {stream} ", timestamp(since_epoch));
        for line in text.split_inclusive(|byte| *byte == b'\n') {
            let (tag, end) = if line.ends_with(b"\n") { ("F ", "") } else { ("P ", "\n") };
            for part in [prefix.as_bytes(), tag.as_bytes(), line, end.as_bytes()] {
                self.buffer.extend_from_slice(part);
            }
            if self.buffer.len() >= BUFFER_BYTES {
                self.flush(since_epoch);
            }
        }
        self.flush(since_epoch);
    }

    /// A full disk loses lines instead of blocking the container.
    fn flush(&mut self, now: Duration) {
        if self.buffer.is_empty() {
            return;
        }
        let excess = (self.size + self.buffer.len() as u64).saturating_sub(self.max_bytes);
        let allowed = if now.abs_diff(self.started) < MIN_FILE_AGE { MAX_BURST_BYTES } else { 0 };
        if self.max_bytes > 0 && self.size > 0 && excess > allowed {
            self.rotate();
        }
        if self.size == 0 {
            self.started = now;
        }
        if self.is_torn && self.size > 0 {
            self.buffer.insert(0, b'\n');
        }
        let mut rest = &self.buffer[..];
        while !rest.is_empty()
            && let Ok(count @ 1..) = self.file.write(rest)
        {
            self.size += count as u64;
            self.is_torn = rest[count - 1] != b'\n';
            rest = &rest[count..];
        }
        self.buffer.clear();
    }

    /// Renames `0.log` to `0.log.1`, and so on. The oldest file is replaced.
    fn rotate(&mut self) {
        let path = &self.path;
        let name = |number| if number == 0 { path.clone() } else { format!("{path}.{number}") };
        // After a failure to create the new file, shifting again would drop the older ones.
        if fs::exists(path).unwrap_or(false) {
            (1..self.max_files)
                .rev()
                .for_each(|number| _ = fs::rename(name(number - 1), name(number)));
        }
        if self.max_files <= 1 {
            let _ = fs::remove_file(path);
        }
        if let Ok(new) = open(path) {
            (self.size, self.file) = new;
        }
    }
}

/// RFC 3339 with nanoseconds, in UTC.
fn timestamp(since_epoch: Duration) -> String {
    let (seconds, nanos) = (since_epoch.as_secs(), since_epoch.subsec_nanos());
    let leap_days =
        |year: u64| u64::from(year.is_multiple_of(if year.is_multiple_of(100) { 400 } else { 4 }));
    let (mut year, mut month, mut day) = (1970, 1, seconds / 86_400 + 1);
    while day > 365 + leap_days(year) {
        (year, day) = (year + 1, day - 365 - leap_days(year));
    }
    let lengths = [31, 28 + leap_days(year), 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];
    while day > lengths[month - 1] {
        (month, day) = (month + 1, day - lengths[month - 1]);
    }
    let (hour, minute, second) = (seconds / 3600 % 24, seconds / 60 % 60, seconds % 60);
    format!("{year}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{nanos:09}Z")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_follow_the_leap_year_rules() {
        for (seconds, expected) in [
            (0, "1970-01-01T00:00:00"),
            (951_782_400, "2000-02-29T00:00:00"),
            (1_735_689_599, "2024-12-31T23:59:59"),
            (4_107_542_400, "2100-03-01T00:00:00"),
        ] {
            assert_eq!(timestamp(Duration::new(seconds, 7)), format!("{expected}.000000007Z"));
        }
    }

    #[test]
    fn a_burst_stays_in_one_file_up_to_a_limit() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("0.log").display().to_string();
        let mut log = LogFile::open(path.clone(), 50, 2).expect("opens");
        let lines = || fs::read_to_string(&path).expect("reads").lines().count();
        for second in 100..110 {
            log.append(Duration::from_secs(second), "stdout", b"line\n");
        }
        assert_eq!(lines(), 10);
        log.size += MAX_BURST_BYTES;
        log.append(Duration::from_secs(109), "stdout", b"line\n");
        assert_eq!(lines(), 1);
    }

    #[test]
    fn rotation_keeps_the_newest_files() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("0.log").display().to_string();
        let mut log = LogFile::open(path.clone(), 50, 2).expect("opens");
        for (number, text) in (1..).zip(["a\n", "b\n", "c", ""]) {
            log.append(number * MIN_FILE_AGE, "stdout", text.as_bytes());
        }
        let read = |suffix| Some(fs::read_to_string(format!("{path}{suffix}")).ok()?.split_off(31));
        let files = ["", ".1", ".2"].map(read);
        assert_eq!(files, [Some("stdout P c\n".into()), Some("stdout F b\n".into()), None]);
    }
}
