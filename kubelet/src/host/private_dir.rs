//! Directories that the host's other users must not enter.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// Also restricts a directory that exists, because earlier releases left it open to all users.
pub fn create(dir: &Path, mode: u32) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    // It may be on a read-only mount.
    if dir.metadata()?.permissions().mode() & 0o777 == mode {
        return Ok(());
    }
    fs::set_permissions(dir, Permissions::from_mode(mode))
}
