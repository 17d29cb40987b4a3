//! Who follows a resource from within its cache. An observer is told of a change before any
//! watcher is: whoever has seen an object's event finds done what follows from the object.

use skiff_proto::Resource;
use std::sync::Arc;

use crate::storage::entry::Entry;

/// Must be quick, since the cache waits, and must not ask the cache.
pub trait Observer: Send + Sync + 'static {
    /// Built-in kinds only.
    fn resources(&self) -> &'static [Resource];

    /// All objects of one of them anew: what was known before is out of date.
    fn listed(&self, resource: &Resource, objects: &mut dyn Iterator<Item = &Arc<Entry>>);

    /// `old` is what was there, `new` what is there now.
    fn changed(&self, resource: &Resource, old: Option<&Entry>, new: Option<&Entry>);
}
