//! Hides this process's files and credentials from the other users of the host.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::sync::OnceLock;

use nix::sys::stat::{Mode, umask};

/// The arguments before their credentials were overwritten.
static ARGUMENTS: OnceLock<Vec<OsString>> = OnceLock::new();
/// The position of `arg_start` in `/proc/PID/stat`, counted from the field after the program's name.
const ARGUMENTS_FIELD: usize = 45;

/// Everything that the process creates from now on is private, whatever its caller's umask was.
pub fn create_private_files() {
    umask(Mode::S_IRWXG | Mode::S_IRWXO);
}

/// For a process that creates files for containers, whose users must be able to read them whatever
/// the caller's umask was. Private directories keep the users of the host away from those.
pub fn create_files_for_containers() {
    umask(Mode::S_IWGRP | Mode::S_IWOTH);
}

/// The arguments with which the process was started.
pub fn arguments() -> &'static [OsString] {
    ARGUMENTS.get_or_init(|| std::env::args_os().collect())
}

/// Overwrites the credentials in `/proc/PID/cmdline`, which every user can read. Call it after the
/// arguments have been parsed, and before a thread is started.
pub fn hide_credentials() -> io::Result<()> {
    let original: Vec<&[u8]> = arguments().iter().map(|word| word.as_bytes()).collect();
    let hidden = without_credentials(&original);
    if hidden == original {
        return Ok(());
    }
    // A loader or an emulator may have other arguments than the program.
    if fs::read("/proc/self/cmdline")?.strip_suffix(b"\0") != Some(&original.join(&0)) {
        return Err(io::ErrorKind::Unsupported.into());
    }
    let stat = fs::read_to_string("/proc/self/stat")?;
    let fields = stat.rsplit_once(") ").map(|(_, fields)| fields).unwrap_or_default();
    let address = fields.split(' ').nth(ARGUMENTS_FIELD).and_then(|field| field.parse().ok());
    let address = address.ok_or(io::ErrorKind::InvalidData)?;
    File::options().write(true).open("/proc/self/mem")?.write_all_at(&hidden.join(&0), address)
}

/// Each word keeps its length.
fn without_credentials(words: &[&[u8]]) -> Vec<Vec<u8>> {
    let mut is_value = false;
    let mut hidden = Vec::new();
    for word in words {
        let text = String::from_utf8_lossy(word);
        let start = if is_value { Some(0) } else { start_of_credential(word) };
        is_value = start.is_none() && skiff_cluster::claims::is_secret_flag(&text);
        let mut word = word.to_vec();
        if let Some(start) = start {
            word[start..].fill(b'x');
        }
        hidden.push(word);
    }
    hidden
}

/// For `--token=VALUE`, also as the value of another flag, and for a URL with a password.
fn start_of_credential(word: &[u8]) -> Option<usize> {
    let ends_secret_flag = |index: &usize| {
        word[*index] == b'='
            && skiff_cluster::claims::is_secret_flag(&String::from_utf8_lossy(&word[..*index]))
    };
    if let Some(index) = (0..word.len()).find(ends_secret_flag) {
        return Some(index + 1);
    }
    let authority = word.windows(3).position(|bytes| bytes == b"://")? + 3;
    let mut host_and_user = word[authority..].iter().take_while(|byte| **byte != b'/');
    host_and_user.any(|byte| *byte == b'@').then_some(authority)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(line: &str, expected: &str) {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        assert_eq!(String::from_utf8_lossy(&without_credentials(&words).join(&b' ')), expected);
    }

    #[test]
    fn credentials_are_overwritten_in_every_spelling() {
        check("skiff agent --token abc --node-name a", "skiff agent --token xxx --node-name a");
        check("skiff server --s3-secret-key=a=b", "skiff server --s3-secret-key=xxx");
        check(
            "skiff cluster run --server-arg=--token=ab",
            "skiff cluster run --server-arg=--token=xx",
        );
        check("skiff agent --proxy http://a:b@c:1", "skiff agent --proxy http://xxxxxxx");
    }

    #[test]
    fn other_arguments_stay() {
        let line = "skiff agent --token-file /etc/token --server https://a:6443/b@c token create";
        check(line, line);
    }
}
