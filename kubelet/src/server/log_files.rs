//! `/logs/`: the files of containers' logs. Upstream serves all of `/var/log` there; here is only what
//! it has under `/logs/pods/`, which is the kubelet's log folder.
//!
//! A pod that mounts this folder can put links and pipes into it. So no link is followed, and only
//! regular files are read.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;

use futures_util::TryStreamExt;
use http::{Response, StatusCode};
use http_body_util::StreamBody;
use hyper::body::Frame;
use nix::errno::Errno;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use skiff_kit::edge;
use tokio::io::AsyncReadExt;
use tokio_util::io::ReaderStream;
use tonic::body::Body;

use super::pages::{TEXT, failure, not_found, page, with_body};

const HTML: &str = "text/html; charset=utf-8";
/// Of one folder. The kubelet makes one entry for each pod.
const MAX_ENTRIES: usize = 10_000;
const CHUNK_BYTES: usize = 64 << 10;
/// What is left of a name means nothing in a URL or in HTML.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'/');

#[derive(Debug)]
enum Found {
    /// With its length now: a log that grows fast would never end.
    File(File, u64),
    /// Names, those of folders with a slash.
    Folder(Vec<String>),
}

/// `path`: of the request, without a last slash.
pub async fn answer(log_dir: &Path, path: &str) -> Response<Body> {
    let path = percent_decode_str(path).decode_utf8_lossy().into_owned();
    let within = match path.as_str() {
        "/logs" => return page(HTML, listing(&["pods/".to_owned()])),
        "/logs/pods" => ".".to_owned(),
        other => match other.strip_prefix("/logs/pods/") {
            Some(within) => within.to_owned(),
            None => return not_found(),
        },
    };
    let root = log_dir.to_owned();
    let found = edge::blocking("kubelet-logs", path.clone(), move || find(&root, &within)).await;
    match found.and_then(|found| found) {
        Ok(None) => not_found(),
        Ok(Some(Found::Folder(names))) => page(HTML, listing(&names)),
        Ok(Some(Found::File(file, length))) => {
            let file = tokio::fs::File::from_std(file).take(length);
            let frames = ReaderStream::with_capacity(file, CHUNK_BYTES).map_ok(Frame::data);
            with_body(TEXT, Body::new(StreamBody::new(frames)))
        }
        Err(why) => failure(StatusCode::INTERNAL_SERVER_ERROR, format!("read {path}: {why}")),
    }
}

/// `None`: nothing is there, or nothing that may be shown.
fn find(root: &Path, within: &str) -> io::Result<Option<Found>> {
    // With `O_PATH` nothing is opened yet: of a device, already the opening may do something.
    let how = OpenHow::new()
        .flags(OFlag::O_PATH | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_SYMLINKS);
    let seen = match openat2(File::open(root)?, within, how) {
        Ok(seen) => File::from(seen),
        Err(Errno::ENOENT | Errno::ENOTDIR | Errno::ELOOP | Errno::EXDEV | Errno::EINVAL) => {
            return Ok(None);
        }
        Err(errno) => return Err(errno.into()),
    };
    // What was seen, also if its name has been given to something else since.
    let same = format!("/proc/self/fd/{}", seen.as_raw_fd());
    let metadata = seen.metadata()?;
    if metadata.is_file() {
        return Ok(Some(Found::File(File::open(same)?, metadata.len())));
    }
    if !metadata.is_dir() {
        return Ok(None);
    }
    let mut names = Vec::new();
    for entry in std::fs::read_dir(same)?.take(MAX_ENTRIES) {
        let entry = entry?;
        let slash = if entry.file_type().is_ok_and(|kind| kind.is_dir()) { "/" } else { "" };
        names.push(format!("{}{slash}", entry.file_name().to_string_lossy()));
    }
    names.sort();
    Ok(Some(Found::Folder(names)))
}

/// As Go's file server shows a folder.
fn listing(names: &[String]) -> String {
    let mut html = String::from("<!doctype html>\n<pre>\n");
    for name in names {
        let name = utf8_percent_encode(name, ESCAPED);
        html += &format!("<a href=\"{name}\">{name}</a>\n");
    }
    html + "</pre>\n"
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use http_body_util::BodyExt;

    use super::*;

    #[tokio::test]
    async fn nothing_is_served_but_the_files_of_the_log_folder() {
        let dir = tempfile::tempdir().expect("a folder");
        let (logs, secret) = (dir.path().join("logs"), dir.path().join("secret"));
        std::fs::create_dir_all(logs.join("web")).expect("a folder");
        std::fs::write(logs.join("web/<0>.log"), "a line\n").expect("a log");
        std::fs::write(&secret, "a secret").expect("a file");
        symlink(&secret, logs.join("link")).expect("a link");
        symlink("..", logs.join("up")).expect("a link");
        nix::unistd::mkfifo(&logs.join("pipe"), nix::sys::stat::Mode::S_IRWXU).expect("a pipe");
        let absolute = format!("/logs/pods/{}", secret.display());
        for (path, code, part) in [
            ("/logs", 200, "<a href=\"pods/\">pods/</a>"),
            ("/logs/pods", 200, "<a href=\"web/\">web/</a>"),
            ("/logs/pods/web", 200, "<a href=\"%3C0%3E.log\">%3C0%3E.log</a>"),
            ("/logs/pods/web/%3C0%3E.log", 200, "a line\n"),
            ("/logs/secret", 404, "not found"),
            ("/logs/pods/../secret", 404, "not found"),
            ("/logs/pods/web/%2e%2e%2f%2e%2e/secret", 404, "not found"),
            (&absolute, 404, "not found"),
            ("/logs/pods/link", 404, "not found"),
            ("/logs/pods/up/secret", 404, "not found"),
            ("/logs/pods/pipe", 404, "not found"),
            ("/logs/pods/a%00b", 404, "not found"),
        ] {
            let (head, body) = answer(&logs, path).await.into_parts();
            let body = body.collect().await.expect("a body").to_bytes();
            let text = String::from_utf8_lossy(&body);
            assert!(head.status == code && text.contains(part), "{path}: {} {text}", head.status);
        }
    }
}
