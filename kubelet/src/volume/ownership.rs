//! A persistent volume is given to the group of the pod, with all that is in it: upstream's
//! `fsGroup` and `fsGroupChangePolicy`.

use std::ffi::OsStr;
use std::fs::{self, Metadata};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::fcntl::{AT_FDCWD, AtFlags};
use nix::sys::stat::{FchmodatFlags, Mode, fchmodat};
use nix::unistd::{Gid, fchownat};
use skiff_host::tree;

use super::{MountError, Request};

const FILE_MODE: u32 = 0o660;
const FOLDER_MODE: u32 = 0o2770;

/// Applies the pod's `fsGroup`, if it has one. Other pods may be using the volume.
pub fn apply_fs_group(request: &Request<'_>, dir: &Path) -> Result<(), MountError> {
    let Some(group) = request.fs_group() else { return Ok(()) };
    let context = request.pod.spec.security_context.as_ref();
    let on_mismatch = context.is_some_and(|c| c.fs_group_change_policy == "OnRootMismatch");
    give(dir, group, on_mismatch).map_err(MountError::io("change the group of", dir))
}

/// With `only_if_root_differs`, a volume whose top folder is right is taken to be right as a whole.
pub fn give(root: &Path, group: u32, only_if_root_differs: bool) -> io::Result<()> {
    let top = fs::metadata(root)?;
    let is_right = top.gid() == group && top.mode() & FOLDER_MODE == FOLDER_MODE;
    if only_if_root_differs && is_right {
        return Ok(());
    }
    tree::walk(root, tree::AtMount::Enter, |folder, name, metadata| {
        give_one(folder, name, metadata, group)
    })?;
    // The top folder is last: a walk cut short is begun again.
    give_one(AT_FDCWD, fs::canonicalize(root)?.as_os_str(), &top, group)?;
    // The record that this is done may be on another disk. A journal keeps the changes in order.
    fs::File::open(root)?.sync_all()
}

fn give_one(folder: impl AsFd, name: &OsStr, metadata: &Metadata, group: u32) -> io::Result<()> {
    if metadata.gid() != group {
        let group = Some(Gid::from_raw(group));
        fchownat(&folder, name, None, group, AtFlags::AT_SYMLINK_NOFOLLOW)?;
    }
    let wanted = if metadata.is_dir() { FOLDER_MODE } else { FILE_MODE };
    // A change of the group takes away bits of the mode.
    let mode = (metadata.mode() & 0o7777) | wanted;
    if metadata.is_symlink() || (metadata.gid() == group && metadata.mode() & 0o7777 == mode) {
        return Ok(());
    }
    let mode = Mode::from_bits_truncate(mode);
    Ok(fchmodat(&folder, name, mode, FchmodatFlags::NoFollowSymlink)?)
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    mod as_root {
        use super::*;

        #[test]
        fn all_of_a_volume_is_given_and_nothing_else() {
            let dir = tempfile::tempdir().expect("a folder");
            let (root, other) = (dir.path().join("volume"), dir.path().join("other"));
            fs::create_dir_all(root.join("a")).expect("creates");
            fs::write(root.join("a/file"), "x").expect("writes");
            fs::write(&other, "x").expect("writes");
            symlink(&other, root.join("link")).expect("links");
            fs::set_permissions(root.join("a/file"), Permissions::from_mode(0o600)).expect("sets");
            let look = |path: &Path| {
                let metadata = fs::symlink_metadata(path).expect("there");
                (metadata.gid(), metadata.mode() & 0o7777)
            };
            let before = look(&other);
            give(&root, 1234, false).expect("gives: needs root");
            assert_eq!(look(&root.join("a/file")), (1234, 0o660));
            assert_eq!(look(&root.join("a")), (1234, 0o2775));
            assert_eq!(look(&root.join("link")).0, 1234);
            assert_eq!(look(&other), before);

            fs::write(root.join("new"), "x").expect("writes");
            fs::set_permissions(root.join("new"), Permissions::from_mode(0o600)).expect("sets");
            give(&root, 1234, true).expect("gives");
            assert_eq!(look(&root.join("new")).1, 0o600, "the top folder was right");
            give(&root, 1234, false).expect("gives");
            assert_eq!(look(&root.join("new")).1, 0o660);
        }
    }
}
