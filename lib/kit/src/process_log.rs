//! Limits the size of a log that another process has open for appending. That process cannot be
//! told to open a new file, so the end of the log is copied to `NAME.1`, and the log is emptied.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub const MAX_BYTES: u64 = 10 << 20;
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Checks the logs that `list` returns, each with its size limit, at once and then every minute.
pub async fn keep_small(list: impl Fn() -> Vec<(PathBuf, u64)> + Clone + Send + 'static) {
    loop {
        let list = list.clone();
        let check = move || {
            for (path, max_bytes) in list() {
                if let Err(error) = rotate(&path, max_bytes) {
                    tracing::warn!(%error, "failed to rotate {}", path.display());
                }
            }
        };
        let _ = tokio::task::spawn_blocking(check).await;
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Rotates the log if it exceeds `max_bytes`. It is emptied even if the disk has no space for the
/// copy. A line that is written between the copy and the truncation is lost.
pub fn rotate(path: &Path, max_bytes: u64) -> io::Result<()> {
    let size = path.metadata().map_or(0, |metadata| metadata.len());
    if size <= max_bytes {
        return Ok(());
    }
    let log = File::options().read(true).write(true).open(path)?;
    let copied = copy_end(&log, size - max_bytes, max_bytes, path);
    log.set_len(0)?;
    copied
}

/// Copies from the first line that starts at or after `offset`.
fn copy_end(mut log: &File, offset: u64, max_bytes: u64, path: &Path) -> io::Result<()> {
    let mut name = path.as_os_str().to_owned();
    name.push(".1");
    let mut copy =
        File::options().write(true).create(true).truncate(true).mode(0o600).open(name)?;
    log.seek(SeekFrom::Start(offset - 1))?;
    // This includes what is written meanwhile, but ends even if the writer is faster.
    let mut end = BufReader::new(log.take(2 * max_bytes));
    end.skip_until(b'\n')?;
    io::copy(&mut end, &mut copy).map(drop)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::Write;

    use super::*;

    #[test]
    fn the_writer_continues_at_the_start_and_the_newest_lines_are_kept() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("log");
        let read = |name| fs::read_to_string(dir.path().join(name)).ok();
        rotate(&path, 12).expect("a missing log is small");
        let mut writer = File::options().create(true).append(true).open(&path).expect("opens");
        writer.write_all(b"one\ntwo\n").expect("writes");
        rotate(&path, 12).expect("checks");
        assert_eq!([read("log"), read("log.1")], [Some("one\ntwo\n".into()), None]);

        writer.write_all(b"three\nfour\n").expect("writes");
        rotate(&path, 12).expect("rotates");
        writer.write_all(b"five\n").expect("writes");
        assert_eq!(read("log").as_deref(), Some("five\n"));
        assert_eq!(read("log.1").as_deref(), Some("three\nfour\n"));
    }

    #[test]
    fn the_log_is_emptied_even_if_the_copy_fails() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("log");
        fs::write(&path, "one\ntwo\n").expect("writes");
        fs::create_dir(dir.path().join("log.1")).expect("a directory");
        rotate(&path, 4).expect_err("the copy fails");
        assert_eq!(fs::read(&path).expect("reads"), b"");
    }
}
