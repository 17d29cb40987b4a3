//! The limits of an archive.

/// Each level keeps a directory open.
pub const MAX_DEPTH: usize = 256;
pub const MAX_NAME_BYTES: usize = 255;
pub const MAX_TARGET_BYTES: usize = 4096;
/// Linux's limit for the value of an extended attribute, and for the list of their names.
pub const MAX_XATTR_BYTES: usize = 64 << 10;
/// Of one file.
pub const MAX_ALL_XATTRS_BYTES: usize = 16 << 20;
pub const MAX_EXTENT_BYTES: usize = 256 << 10;
/// Files of which some hard links have not been seen yet. Each takes about 60 bytes.
pub const MAX_LINKED_FILES: usize = 1_000_000;
