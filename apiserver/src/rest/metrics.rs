//! What the API server holds and has seen, for monitors.

use std::collections::BTreeMap;

use skiff_kit::metrics::Page;

use crate::core::Core;

/// In Prometheus' text format.
pub fn text(core: &Core) -> String {
    // Each version of a resource has its own cache, and a series must appear only once.
    let mut resources: BTreeMap<String, (usize, usize)> = BTreeMap::new();
    for cache in core.hub().caches() {
        let resource = cache.kind.resource().group_resource();
        let (objects, watchers) = resources.entry(resource).or_default();
        *objects += cache.len();
        *watchers += cache.watchers();
    }
    let mut page = Page::default();
    for (resource, (objects, watchers)) in &resources {
        let labels = &[("resource", resource.as_str())];
        page.gauge("skiff_apiserver_cache_objects", "Objects in the watch cache.", labels, objects);
        page.gauge("skiff_apiserver_watchers", "Open watches.", labels, watchers);
    }
    let help = "Revision up to which the caches are complete.";
    page.gauge("skiff_apiserver_cache_revision", help, &[], core.hub().progress());
    let help = "Panics caught over one object or request; the log has each.";
    page.counter("skiff_panics_total", help, &[], skiff_kit::panics::count());
    // Last: controllers, scheduler and cluster DNS, where they run in this process.
    [page.text(), core.requests().text(), skiff_kit::metrics::text()].concat()
}
