//! Unpacks image layers into directories for overlayfs. All functions block.
//!
//! The result is the same as containerd's, or an error. After an error, the caller deletes the
//! directory and leaves the layer to containerd.

pub mod blob;
pub mod cache;
#[cfg(test)]
mod fuzz;
mod headers;
mod stack;
pub mod store;
mod stream;
#[cfg(test)]
mod tests;
mod tree;

use std::io::{self, Read};
use std::path::Path;

use tree::Tree;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the layer has {0}")]
    Unsupported(&'static str),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl From<rustix::io::Errno> for Error {
    fn from(errno: rustix::io::Errno) -> Self {
        Self::Io(errno.into())
    }
}

fn reject_if(condition: bool, what: &'static str) -> Result<(), Error> {
    if condition { Err(Error::Unsupported(what)) } else { Ok(()) }
}

/// Receives lower bounds for the layer's size in bytes as it grows. An error stops the unpacker.
pub type SizeCheck<'a> = &'a (dyn Fn(u64) -> io::Result<()> + Sync);

/// A layer whose files are written. [`Layer::stack_on`] completes it.
pub struct Layer {
    /// Of the uncompressed archive.
    pub size_bytes: u64,
    tree: Tree,
}

/// Unpacks a plain, gzip or zstd layer into the new directory `dir`, and verifies its diff ID.
/// It does not need the layers below.
pub fn unpack(
    blob: &mut (dyn Read + Send),
    diff_id: &str,
    dir: &Path,
    is_rootless: bool,
    check: SizeCheck<'_>,
) -> Result<Layer, Error> {
    let mut tree = Tree::create(dir, is_rootless)?;
    let (digest, size_bytes) = stream::read(blob, check, |input| tree.add_all(input, check))?;
    reject_if(diff_id.strip_prefix("sha256:") != Some(&digest), "another diff ID")?;
    Ok(Layer { size_bytes, tree })
}
