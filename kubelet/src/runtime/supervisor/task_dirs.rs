//! containerd has a directory for each task in its root, and another in its state directory.
//!
//! When it starts, it removes those in the root whose task is gone, but only for the namespaces
//! that it finds in the state directory. A reboot empties that, so each reboot would leave one
//! directory for each container that was running.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

pub(super) const TASKS: &str = "io.containerd.runtime.v2.task";

/// Creates each namespace of the root in the state directory, with containerd's own mode.
pub(super) fn restore_namespaces(root: &Path, state: &Path) -> io::Result<()> {
    let namespaces = match fs::read_dir(root.join(TASKS)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        other => other?,
    };
    for namespace in namespaces {
        let dir = state.join(TASKS).join(namespace?.file_name());
        DirBuilder::new().recursive(true).mode(0o711).create(dir)?;
    }
    Ok(())
}
