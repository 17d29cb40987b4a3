//! Stored objects that cannot be read or decrypted. They exist, so nothing may treat them as absent.
//!
//! A watch cache keeps the last version that it could read. If it never had one, the object is
//! missing from lists, and a list either says so in a warning or fails.

use skiff_kinds::KindRef;
use skiff_proto::Status;

use super::Storage;
use super::cache::Unread;

/// How many objects a message names.
const MAX_NAMES: usize = 5;

/// The error for a read of one object.
pub(super) fn status(kind: &KindRef, name: &str, unread: &Unread) -> Status {
    Status::internal(format!(
        "{} {name:?} is in the store but cannot be read: {}; you can still delete it",
        kind.resource().group_resource(),
        unread.why
    ))
}

impl Storage {
    /// Describes the objects that a list of a namespace, or of all, lacks. A `name` narrows the list.
    pub fn unlisted(&self, kind: &KindRef, namespace: &str, name: Option<&str>) -> Option<String> {
        let cache = self.hub.filled(kind.resource())?;
        let mut paths = cache.unreadable_paths(namespace);
        paths.retain(|path| {
            cache.get(path).is_none()
                && name.is_none_or(|name| path.rsplit('/').next() == Some(name))
        });
        let more = match paths.len() {
            0 => return None,
            1..=MAX_NAMES => String::new(),
            count => format!(" and {} more", count - MAX_NAMES),
        };
        paths.truncate(MAX_NAMES);
        Some(format!(
            "the list is incomplete, because these {} are in the store but cannot be read: {}{more}; \
             get one to see why, and repair or delete it",
            kind.resource().group_resource(),
            paths.join(", ")
        ))
    }
}
