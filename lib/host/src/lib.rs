//! The host's files, handled so that a slip, a missing mount or a power cut loses nothing.
//! Everything here blocks.
//!
//! | Module | Use it to |
//! |---|---|
//! | [`file`] | Replace a file atomically, with a stated durability |
//! | `tree` | Walk or delete a directory, without following a link or crossing a mount |
//! | `program` | Run a program with a timeout |
//! | `disk` | Check that the disk of a directory is mounted, and flush it |

#[cfg(target_os = "linux")]
pub mod disk;
pub mod file;
#[cfg(target_os = "linux")]
pub mod program;
#[cfg(target_os = "linux")]
pub mod tree;
