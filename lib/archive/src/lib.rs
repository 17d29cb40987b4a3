//! Writes a directory to a compressed stream, and restores it. `README.md` describes the format.

mod blocks;
mod changes;
mod clone;
mod descriptor;
mod error;
#[cfg(test)]
mod fuzz;
mod limits;
mod pack;
mod sink;
mod stream;
#[cfg(test)]
mod tests;
mod unpack;
mod verify;

pub use clone::{Reflinked, clone_tree, clone_tree_with};
pub use error::Error;
pub use limits::MAX_DEPTH;
pub use pack::{pack, scan};
pub use sink::{Checker, Entry, Interruptible, Kind, Metadata, Sink, Stamp, Time, Version};
pub use stream::{decode, encode};
pub use unpack::{restore, sync, unpack};
pub use verify::{Digest, verify};
