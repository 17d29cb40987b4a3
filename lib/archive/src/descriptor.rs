//! Helpers for open files.

use std::os::fd::{AsFd, AsRawFd};

/// A path to exactly the file that `fd` refers to, even if that is a symbolic link.
pub fn proc_path(fd: impl AsFd) -> String {
    format!("/proc/self/fd/{}", fd.as_fd().as_raw_fd())
}
