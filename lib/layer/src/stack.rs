//! Completes the parts of a layer that depend on the layers below it.
//!
//! containerd writes a layer directly into its directory, except for the bottom layer and in a user
//! namespace. There it writes through a mount, which gives slightly different results.

use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileTypeExt, MetadataExt, lchown};
use std::path::{Path, PathBuf};

use rustix::fs::{self as sys, AtFlags, Mode, XattrFlags};

use crate::tree::is_reserved;
use crate::{Error, Layer, reject_if};

/// What the lower layers have at one path.
#[derive(Default)]
struct Below<'a> {
    top: Option<Metadata>,
    /// The layers whose directories overlayfs merges there.
    merged: Vec<&'a PathBuf>,
    /// A lower layer hides this path in the layers below itself.
    is_cut_off: bool,
    /// The new layer hides everything below this path.
    is_hidden: bool,
}

impl Below<'_> {
    /// Follows no link, because the parent of `path` is a directory in each of the merged layers.
    fn child(&self, path: &Path, opaque: &str) -> io::Result<Self> {
        let mut child = Self { top: None, merged: Vec::new(), ..*self };
        for layer in &self.merged {
            let (path, mut value) = (layer.join(path), [0]);
            let found = match path.symlink_metadata() {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                found => found?,
            };
            let is_dir = found.is_dir();
            child.top.get_or_insert(found);
            child.merged.extend(is_dir.then_some(layer));
            if !is_dir || sys::lgetxattr(path, opaque, &mut value).is_ok() && value == *b"y" {
                child.is_cut_off = true;
                break;
            }
        }
        Ok(child)
    }
}

impl Layer {
    /// `lower` has the directories of the layers below, top first. `userxattr` is true if overlayfs
    /// is mounted with that option.
    pub fn stack_on(self, lower: &[PathBuf], userxattr: bool) -> Result<(), Error> {
        let opaque = if userxattr { "user.overlay.opaque" } else { "trusted.overlay.opaque" };
        let through_mount = self.tree.is_rootless || lower.is_empty();
        let mut ancestors = vec![Below { merged: lower.iter().collect(), ..Below::default() }];
        // Every directory has a node, and sorts right before its descendants.
        for (path, node) in &self.tree.nodes {
            ancestors.truncate(path.iter().count());
            let Some(parent) = ancestors.last() else { continue };
            let (own, mut below) = (self.tree.dir.join(path), parent.child(path, opaque)?);
            if node.is_whiteout {
                let is_whiteout =
                    |top: Metadata| top.file_type().is_char_device() && top.rdev() == 0;
                if through_mount && (below.is_hidden || below.top.is_none_or(is_whiteout)) {
                    fs::remove_file(own)?;
                }
                continue;
            }
            if let Some(layer) = below.merged.first().filter(|_| node.is_implicit || through_mount)
            {
                reject_if(
                    has_attributes(&layer.join(path))?,
                    "a directory that inherits attributes",
                )?;
            }
            if node.is_implicit {
                let is_plain = |top: &Metadata| top.is_dir() && top.mode() & Mode::SGID.bits() == 0;
                let is_plain = below.top.as_ref().map_or(!below.is_cut_off, is_plain);
                reject_if(!is_plain || below.is_hidden, "an ambiguous parent directory")?;
            }
            if let (None, Some(top)) = (&node.times, &below.top) {
                lchown(&own, Some(top.uid()), Some(top.gid()))?;
                fs::set_permissions(&own, top.permissions())?;
            }
            if node.is_opaque && !lower.is_empty() {
                sys::lsetxattr(&own, opaque, b"y", XattrFlags::empty())?;
            }
            below.is_hidden |= node.is_opaque;
            ancestors.push(below);
        }
        for (path, node) in &self.tree.nodes {
            if let Some(times) = &node.times {
                sys::utimensat(
                    sys::CWD,
                    self.tree.dir.join(path),
                    times,
                    AtFlags::SYMLINK_NOFOLLOW,
                )?;
            }
        }
        Ok(())
    }
}

fn has_attributes(dir: &Path) -> io::Result<bool> {
    let mut names = [0_u8; 1024];
    let length = sys::llistxattr(dir, &mut names)?;
    let mut names = names[..length].split(|byte| *byte == 0);
    Ok(names.any(|name| !name.is_empty() && !is_reserved(name) && name != b"security.selinux"))
}
