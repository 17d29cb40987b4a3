//! Reads of what somebody else may have filled (a container, an image, a plugin), with a bound
//! that the caller names.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use nix::errno::Errno;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};
use nix::sys::stat::Mode;
use tokio::io::{AsyncRead, AsyncReadExt};

/// Notes that the kubelet keeps for itself, and the host's own `/etc/hosts` and the like.
pub const NOTE_MAX_BYTES: usize = 1 << 20;

/// A whole file, or an error that says that it is too long.
pub fn read(path: &Path, max_bytes: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    open(path)?.take(max_bytes as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > max_bytes {
        let why = format!("{} is larger than {max_bytes} bytes", path.display());
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, why));
    }
    Ok(bytes)
}

pub fn read_text(path: &Path, max_bytes: usize) -> io::Result<String> {
    Ok(crate::text::decode(&read(path, max_bytes)?, crate::text::Format::Commented)?.into_owned())
}

/// The last bytes of a file, as upstream's `tail.ReadAtMost`.
pub fn read_end(path: &Path, max_bytes: usize) -> io::Result<Vec<u8>> {
    let mut file = open(path)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(max_bytes as u64)))?;
    let mut bytes = Vec::new();
    // It may grow meanwhile.
    file.take(max_bytes as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// A text of a folder that containers or images fill: links in it must not lead out of it.
pub fn read_in(root: &Path, path: &str, max_bytes: usize) -> Result<String, Errno> {
    let dir = File::open(root).map_err(|_| Errno::ENOENT)?;
    let how = |access| {
        OpenHow::new()
            .flags(access | OFlag::O_CLOEXEC)
            .mode(Mode::empty())
            .resolve(ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_MAGICLINKS)
    };
    // Seen before it is opened: of a device, already the opening may do something.
    let seen = openat2(dir.as_fd(), path, how(OFlag::O_PATH))?;
    if File::from(seen).metadata().is_ok_and(|seen| !seen.is_file()) {
        return Err(Errno::EINVAL);
    }
    let file = File::from(openat2(dir.as_fd(), path, how(OFlag::O_RDONLY | OFlag::O_NONBLOCK))?);
    let mut text = Vec::new();
    file.take(max_bytes as u64).read_to_end(&mut text).map_err(|_| Errno::EIO)?;
    Ok(String::from_utf8_lossy(&text).into_owned())
}

/// Regular files alone: a pipe would never end, and a device may do anything.
fn open(path: &Path) -> io::Result<File> {
    let file = OpenOptions::new().read(true).custom_flags(libc::O_NONBLOCK).open(path)?;
    if !file.metadata()?.is_file() {
        let why = format!("{} is not a regular file", path.display());
        return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
    }
    Ok(file)
}

/// Everything of a stream until its end, of which the first `max_bytes` are kept: who writes is
/// never held up. Tells whether there was more.
pub async fn drain(
    mut from: impl AsyncRead + Unpin,
    max_bytes: usize,
) -> io::Result<(Vec<u8>, bool)> {
    let mut kept = Vec::new();
    (&mut from).take(max_bytes as u64).read_to_end(&mut kept).await?;
    let more = tokio::io::copy(&mut from, &mut tokio::io::sink()).await?;
    Ok((kept, more > 0))
}

/// The beginning of a text, whole characters.
pub fn beginning(text: &str, max_bytes: usize) -> &str {
    let mut end = text.len().min(max_bytes);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    &text[..end]
}

/// The end of a text, whole characters.
pub fn end(text: &str, max_bytes: usize) -> &str {
    let mut begin = text.len().saturating_sub(max_bytes);
    while !text.is_char_boundary(begin) {
        begin += 1;
    }
    &text[begin..]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_longer_file_is_refused_or_its_end_is_taken() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("f");
        std::fs::write(&path, "12345").expect("writes");
        assert_eq!(read(&path, 5).expect("fits"), b"12345");
        let why = read(&path, 4).expect_err("too long").to_string();
        assert!(why.ends_with("f is larger than 4 bytes"), "{why}");
        assert_eq!(read_end(&path, 3).expect("reads"), b"345");
        assert_eq!(read_end(&path, 9).expect("reads"), b"12345");
    }

    #[test]
    fn a_pipe_holds_nobody_up() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("pipe");
        nix::unistd::mkfifo(&path, nix::sys::stat::Mode::S_IRWXU).expect("a pipe");
        assert!(read(&path, 5).expect_err("refused").to_string().contains("not a regular file"));
        assert!(read_end(&path, 5).is_err());
        assert!(read_end(Path::new("/dev/zero"), 5).is_err());
    }

    #[tokio::test]
    async fn a_stream_is_read_to_its_end_and_little_is_kept() {
        let endless = tokio::io::repeat(b'x').take(10_000_000);
        let (kept, more) = drain(endless, 7).await.expect("reads");
        assert_eq!((kept.as_slice(), more), (&b"xxxxxxx"[..], true));
        assert_eq!(drain(&b"ab"[..], 7).await.expect("reads"), (b"ab".to_vec(), false));
    }

    #[test]
    fn texts_are_cut_between_characters() {
        assert_eq!(beginning("aäb", 2), "a");
        assert_eq!(beginning("aäb", 3), "aä");
        assert_eq!(beginning("ab", 9), "ab");
        assert_eq!(end("aäb", 2), "b");
        assert_eq!(end("aäb", 3), "äb");
        assert_eq!(end("ab", 9), "ab");
    }
}
