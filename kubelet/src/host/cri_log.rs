//! Reads a container's log in the CRI format, through its rotations, from any place in it.
//!
//! ```text
//! 2024-05-01T10:00:00.000000000Z stdout F the rest of the line
//! 2024-05-01T10:00:00.000000000Z stdout P the beginning of a long one
//! ```
//!
//! `0.log` is written; `0.log.1` is what it was before, and so on. Blocking.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Take};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use skiff_proto::Timestamp;

const CHUNK_BYTES: usize = 64 * 1024;
pub const MAX_ROTATIONS: usize = 100;
/// The logger cuts lines at 16 KiB; what has no end for so long is no log of ours.
const LINE_MAX_BYTES: usize = 64 * 1024;

#[derive(Debug, Clone, Default)]
pub struct Selection {
    pub tail_lines: Option<u64>,
    pub since: Option<Timestamp>,
    pub timestamps: bool,
    pub limit_bytes: Option<u64>,
    /// Without this, the log ends where it ended when it was opened.
    pub follow: bool,
}

pub struct Reader {
    path: PathBuf,
    /// The files that are left to read, oldest first. They stay readable after a rotation.
    files: VecDeque<Take<File>>,
    follow: bool,
    /// Bytes after the last complete line.
    rest: Vec<u8>,
    /// The last line shown was a partial one: its continuation gets no second time stamp.
    within_line: bool,
    since: Option<Timestamp>,
    timestamps: bool,
    left_bytes: Option<u64>,
}

fn numbered(path: &Path, number: usize) -> PathBuf {
    if number == 0 {
        return path.to_path_buf();
    }
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{number}"));
    name.into()
}

/// The rotations that exist, the newest first.
pub fn files(path: &Path) -> Vec<PathBuf> {
    let all = (0..MAX_ROTATIONS).map(|n| numbered(path, n));
    all.filter(|p| p.exists()).collect()
}

impl Reader {
    /// A log that does not exist yet is an empty one.
    pub fn open(path: &Path, selection: &Selection) -> io::Result<Self> {
        let mut found_lines = 0;
        let mut files = VecDeque::new();
        for (mut file, size) in open_rotations(path)? {
            let (found, start) = match selection.tail_lines {
                Some(lines) => last_lines(&mut file, size, lines - found_lines)?,
                None => (0, 0),
            };
            file.seek(SeekFrom::Start(start))?;
            files.push_front(file.take(if selection.follow { u64::MAX } else { size - start }));
            found_lines += found;
            if selection.tail_lines == Some(found_lines) {
                break;
            }
        }
        Ok(Self {
            path: path.to_path_buf(),
            files,
            follow: selection.follow,
            rest: Vec::new(),
            within_line: false,
            since: selection.since,
            timestamps: selection.timestamps,
            left_bytes: selection.limit_bytes,
        })
    }

    /// Nothing more is wanted.
    pub fn is_done(&self) -> bool {
        self.left_bytes == Some(0)
    }

    /// The next lines, rendered; nothing at the present end of the log.
    pub fn read_lines(&mut self) -> io::Result<Option<Vec<u8>>> {
        loop {
            if self.is_done() {
                return Ok(None);
            }
            let mut buffer = vec![0; CHUNK_BYTES];
            let count = match self.files.front_mut() {
                Some(file) => file.read(&mut buffer)?,
                None => 0,
            };
            if count == 0 {
                if !self.switch()? {
                    return Ok(None);
                }
                continue;
            }
            self.rest.extend_from_slice(&buffer[..count]);
            let shown = self.render();
            if !shown.is_empty() {
                return Ok(Some(shown));
            }
        }
    }

    /// Moves on at the end of a file. Returns false at the end of the log.
    fn switch(&mut self) -> io::Result<bool> {
        if self.files.len() <= 1 {
            if !self.follow {
                return Ok(false);
            }
            let mut place = None;
            if let Some(file) = self.files.front_mut().map(Take::get_mut) {
                let own = file.metadata()?.ino();
                let is_own = |n: &usize| {
                    std::fs::metadata(numbered(&self.path, *n)).is_ok_and(|m| m.ino() == own)
                };
                place = (0..MAX_ROTATIONS).find(is_own);
                // The logger wrote more between the last read and the rotation.
                if place != Some(0) && file.stream_position()? < file.metadata()?.len() {
                    return Ok(true);
                }
            }
            let next = match place {
                Some(0) => return Ok(false),
                Some(number) => numbered(&self.path, number - 1),
                None => files(&self.path).pop().unwrap_or_else(|| self.path.clone()),
            };
            // The file is missing between the rename and its creation.
            let Some(next) = open_if_exists(&next)? else { return Ok(false) };
            self.files.push_back(next.take(u64::MAX));
            if self.files.len() == 1 {
                return Ok(true);
            }
        }
        self.files.pop_front();
        // A line that a full disk has torn does not continue in the next file.
        self.rest.clear();
        Ok(true)
    }

    fn render(&mut self) -> Vec<u8> {
        let end = self.rest.iter().rposition(|b| *b == b'\n').map_or(0, |at| at + 1);
        let lines: Vec<u8> = self.rest.drain(..end).collect();
        if self.rest.len() > LINE_MAX_BYTES {
            self.rest.clear();
        }
        let mut shown = Vec::with_capacity(lines.len());
        for line in lines.split_inclusive(|b| *b == b'\n') {
            self.line(&line[..line.len() - 1], &mut shown);
        }
        if let Some(left) = &mut self.left_bytes {
            shown.truncate(usize::try_from(*left).unwrap_or(usize::MAX));
            *left -= shown.len() as u64;
        }
        shown
    }

    fn line(&mut self, line: &[u8], shown: &mut Vec<u8>) {
        let mut parts = line.splitn(4, |b| *b == b' ');
        let (Some(time), Some(_), Some(tag)) = (parts.next(), parts.next(), parts.next()) else {
            // Torn by a crash in the middle of a write.
            return;
        };
        let content = parts.next().unwrap_or_default();
        if let Some(since) = self.since {
            let at = std::str::from_utf8(time).ok().and_then(Timestamp::parse);
            if at.is_some_and(|at| at < since) {
                return;
            }
        }
        if self.timestamps && !self.within_line {
            shown.extend_from_slice(time);
            shown.push(b' ');
        }
        shown.extend_from_slice(content);
        self.within_line = tag == b"P";
        if !self.within_line {
            shown.push(b'\n');
        }
    }
}

fn open_if_exists(path: &Path) -> io::Result<Option<File>> {
    match File::open(path) {
        Ok(file) => Ok(Some(file)),
        Err(why) if why.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(why) => Err(why),
    }
}

/// Opens the log's files, newest first, and returns each with its size.
fn open_rotations(path: &Path) -> io::Result<Vec<(File, u64)>> {
    let mut inodes = Vec::new();
    let mut files = Vec::new();
    for number in 0..MAX_ROTATIONS {
        let Some(file) = open_if_exists(&numbered(path, number))? else { continue };
        let metadata = file.metadata()?;
        // A rotation meanwhile gives each file the next number, so one can appear twice.
        if !inodes.contains(&metadata.ino()) {
            inodes.push(metadata.ino());
            files.push((file, metadata.len()));
        }
    }
    Ok(files)
}

/// How many of the wanted lines the first `size` bytes have, and where the first of them begins.
fn last_lines(file: &mut File, size: u64, wanted: u64) -> io::Result<(u64, u64)> {
    let (mut position, mut ends) = (size, 0);
    let mut buffer = vec![0; CHUNK_BYTES];
    while position > 0 {
        let count = position.min(CHUNK_BYTES as u64);
        position -= count;
        file.seek(SeekFrom::Start(position))?;
        let chunk = &mut buffer[..count as usize];
        file.read_exact(chunk)?;
        for at in (0..chunk.len()).rev().filter(|at| chunk[*at] == b'\n') {
            // The end of the line before the wanted ones.
            if ends == wanted {
                return Ok((wanted, position + at as u64 + 1));
            }
            ends += 1;
        }
    }
    Ok((ends, 0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::io::Write;

    fn lines(from: u32, to: u32) -> String {
        (from..to)
            .map(|n| format!("2024-05-01T10:00:{n:02}.000000000Z stdout F line {n}\n"))
            .collect()
    }

    fn all(reader: &mut Reader) -> String {
        let mut text = Vec::new();
        while let Some(chunk) = reader.read_lines().expect("reads") {
            text.extend(chunk);
        }
        String::from_utf8(text).expect("text")
    }

    fn read(path: &Path, selection: Selection) -> String {
        all(&mut Reader::open(path, &selection).expect("opens"))
    }

    fn follow(path: &Path, tail_lines: Option<u64>) -> Reader {
        let selection = Selection { tail_lines, follow: true, ..Default::default() };
        Reader::open(path, &selection).expect("opens")
    }

    fn append(path: &Path, text: &str) {
        let mut file = File::options().create(true).append(true).open(path).expect("opens");
        file.write_all(text.as_bytes()).expect("writes");
    }

    #[test]
    fn without_follow_the_log_ends_where_it_ended_at_the_request() {
        for (tail_lines, expected) in [
            (Some(0), ""),
            (Some(1), "line 2\n"),
            (Some(2), "line 1\nline 2\n"),
            (None, "line 0\nline 1\nline 2\n"),
        ] {
            let dir = tempfile::tempdir().expect("a directory");
            let path = dir.path().join("0.log");
            let unfinished = lines(3, 4);
            let (written, rest) = unfinished.split_at(10);
            append(&numbered(&path, 1), &lines(0, 2));
            append(&path, &(lines(2, 3) + written));
            let selection = Selection { tail_lines, ..Default::default() };
            let mut reader = Reader::open(&path, &selection).expect("opens");
            append(&path, &format!("{rest}{}", lines(4, 6)));
            fs::rename(&path, numbered(&path, 1)).expect("rotates");
            append(&path, &lines(6, 8));
            assert_eq!(all(&mut reader), expected, "{tail_lines:?}");
        }
    }

    #[test]
    fn following_with_an_empty_tail_starts_at_the_beginning_of_a_line() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("0.log");
        let mut from_the_start = follow(&path, None);
        let text = lines(0, 2);
        let (written, rest) = text.split_at(text.len() - 3);
        append(&path, written);
        let mut from_the_end = follow(&path, Some(0));
        append(&path, rest);
        assert_eq!(all(&mut from_the_end), "line 1\n");
        assert_eq!(all(&mut from_the_start), "line 0\nline 1\n");
    }

    #[test]
    fn a_torn_line_at_the_end_of_a_file_does_not_spoil_the_next() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("0.log");
        append(&numbered(&path, 1), &(lines(0, 1) + "2024-05-01T10:00:01Z stdout F to"));
        append(&path, &lines(2, 3));
        assert_eq!(read(&path, Selection::default()), "line 0\nline 2\n");
    }

    #[test]
    fn reads_through_rotations_and_from_the_tail() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("0.log");
        assert_eq!(read(&path, Selection::default()), "");
        fs::write(numbered(&path, 2), lines(0, 2)).expect("writes");
        fs::write(numbered(&path, 1), lines(2, 4)).expect("writes");
        fs::write(&path, lines(4, 6)).expect("writes");
        assert_eq!(
            read(&path, Selection::default()),
            "line 0\nline 1\nline 2\nline 3\nline 4\nline 5\n"
        );
        let tail = |n| read(&path, Selection { tail_lines: Some(n), ..Default::default() });
        assert_eq!(tail(1), "line 5\n");
        assert_eq!(tail(2), "line 4\nline 5\n");
        assert_eq!(tail(3), "line 3\nline 4\nline 5\n");
        assert_eq!(tail(0), "");
        assert_eq!(tail(99).lines().count(), 6);
    }

    #[test]
    fn partial_lines_since_stamps_and_limits() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("0.log");
        let text = "2024-05-01T10:00:00Z stdout P long \n2024-05-01T10:00:00Z stdout F one\n\
            2024-05-01T10:00:05Z stderr F \n2024-05-01T10:00:06Z stdout F two\ntorn";
        fs::write(&path, text).expect("writes");
        assert_eq!(read(&path, Selection::default()), "long one\n\ntwo\n");
        let since = Timestamp::parse("2024-05-01T10:00:06Z");
        assert_eq!(
            read(&path, Selection { since, timestamps: true, ..Default::default() }),
            "2024-05-01T10:00:06Z two\n"
        );
        assert_eq!(read(&path, Selection { limit_bytes: Some(6), ..Default::default() }), "long o");
        assert_eq!(
            read(
                &path,
                Selection { timestamps: true, limit_bytes: Some(30), ..Default::default() }
            ),
            "2024-05-01T10:00:00Z long one\n"
        );
    }

    #[test]
    fn a_slow_reader_skips_nothing_that_is_still_on_disk() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("0.log");
        fs::write(&path, "").expect("writes");
        let mut reader = follow(&path, None);
        fs::write(&path, lines(0, 1)).expect("writes");
        fs::remove_file(&path).expect("removes");
        fs::write(numbered(&path, 1), lines(1, 2)).expect("writes");
        fs::write(&path, lines(2, 3)).expect("writes");
        // As if it had reached the end just before the first line was written.
        assert!(reader.switch().expect("switches"));
        assert_eq!(all(&mut reader), "line 0\nline 1\nline 2\n");
    }

    #[test]
    fn goes_on_after_a_rotation() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("0.log");
        fs::write(&path, lines(0, 1)).expect("writes");
        let mut reader = follow(&path, None);
        assert_eq!(all(&mut reader), "line 0\n");
        let mut old = fs::OpenOptions::new().append(true).open(&path).expect("opens");
        old.write_all(lines(1, 2).as_bytes()).expect("writes");
        fs::rename(&path, numbered(&path, 1)).expect("renames");
        assert_eq!(all(&mut reader), "line 1\n");
        fs::write(&path, lines(2, 3)).expect("writes");
        assert_eq!(all(&mut reader), "line 2\n");
    }
}
