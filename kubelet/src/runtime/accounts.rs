//! Reads `/etc/passwd` and `/etc/group` of an image.

use std::path::Path;

use containerd_client::types::Mount;
use nix::errno::Errno;
use skiff_kit::bounded;

use super::users::Accounts;

/// A longer one is none that a sane system reads at every start.
const FILE_MAX_BYTES: usize = 4 << 20;
const MAX_LOOKUP_ATTEMPTS: usize = 32;
const FILES: [&str; 2] = ["etc/passwd", "etc/group"];

/// `root` has the image's merged layers. A file that is missing or not regular counts as empty.
pub(super) fn read(root: &Path) -> Accounts {
    let [passwd, group] = FILES.map(|path| {
        retry_raced(|| bounded::read_in(root, path, FILE_MAX_BYTES)).unwrap_or_default()
    });
    Accounts { passwd, group }
}

/// True if one of the files exists but is not regular, such as a named pipe.
pub(super) fn has_special_file(root: &Path) -> bool {
    FILES.iter().any(|path| bounded::read_in(root, path, 0) == Err(Errno::EINVAL))
}

/// `openat2` fails on a link with `..` if anything on the host is mounted at the same moment.
pub(super) fn retry_raced<T>(open: impl Fn() -> Result<T, Errno>) -> Result<T, Errno> {
    let mut attempts = std::iter::repeat_with(open).take(MAX_LOOKUP_ATTEMPTS);
    attempts.find(|result| !matches!(result, Err(Errno::EAGAIN))).unwrap_or(Err(Errno::EAGAIN))
}

/// `lowerdir=top:next:...` of an overlay, or the one folder of a bind mount.
pub(super) fn layers(mounts: &[Mount]) -> Vec<String> {
    let Some(mount) = mounts.first() else { return Vec::new() };
    match mount.options.iter().find_map(|option| option.strip_prefix("lowerdir=")) {
        Some(lower) => lower.split(':').map(str::to_owned).collect(),
        None => vec![mount.source.clone()],
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use nix::sys::stat::Mode;

    use super::*;

    #[test]
    fn links_stay_inside_the_image_and_pipes_are_not_read() {
        let dir = tempfile::tempdir().expect("a directory");
        let root = dir.path().join("root");
        fs::create_dir_all(root.join("etc")).expect("a root");
        fs::write(root.join("users"), "inside").expect("a file");
        fs::write(dir.path().join("outside"), "outside").expect("a file");
        symlink("/users", root.join("etc/passwd")).expect("a link");
        symlink("../../outside", root.join("etc/group")).expect("a link");
        let accounts = read(&root);
        assert_eq!((accounts.passwd.as_str(), accounts.group.as_str()), ("inside", ""));
        assert!(!has_special_file(&root));

        fs::remove_file(root.join("users")).expect("removed");
        nix::unistd::mkfifo(&root.join("users"), Mode::S_IRWXU).expect("a pipe");
        assert_eq!(read(&root).passwd, "");
        assert!(has_special_file(&root));
    }
}
