//! What the API server holds and has seen, for monitors.

use std::collections::BTreeMap;

use skiff_kit::metrics::{Page, process};
use skiff_proto::model::ApiService;
use skiff_proto::resource::API_SERVICES;

use crate::core::Core;

/// In Prometheus' text format.
pub fn text(core: &Core) -> String {
    // Each version of a resource has its own cache, and a series must appear only once.
    let mut resources: BTreeMap<String, (usize, usize)> = BTreeMap::new();
    let mut page = Page::default();
    process::write(&mut page);
    core.flow_control().write_metrics(&mut page);
    crate::admission::metrics::write(&mut page);
    if let Ok(issuer) = core.issuer() {
        issuer.write_metrics(&mut page);
    }
    for cache in core.hub().caches() {
        if cache.kind.is(&API_SERVICES) {
            cache.visit("", |entry| {
                let Ok(service) = entry.object.parse::<ApiService>() else { return };
                page.gauge(
                    "aggregator_unavailable_apiservice",
                    "1 if the APIService is unavailable.",
                    &[("name", &service.metadata.name)],
                    u8::from(service.is_unavailable()),
                );
            });
        }
        let resource = cache.kind.resource().group_resource();
        let (objects, watchers) = resources.entry(resource).or_default();
        *objects += cache.len();
        *watchers += cache.watchers();
    }
    for (resource, (objects, watchers)) in &resources {
        let labels = &[("resource", resource.as_str())];
        page.gauge("skiff_apiserver_cache_objects", "Objects in the watch cache.", labels, objects);
        page.gauge("skiff_apiserver_watchers", "Open watches.", labels, watchers);
    }
    let help = "Revision up to which the caches are complete.";
    page.gauge("skiff_apiserver_cache_revision", help, &[], core.hub().progress());
    let help = "Panics caught over one object or request; the log has each.";
    page.counter("skiff_panics_total", help, &[], skiff_kit::panics::count());
    if let Some(audit) = &core.config().audit {
        audit.write_metrics(&mut page);
    }
    let requests = core.requests().text(|resource| core.storage().serves(resource));
    // Last: controllers, scheduler and cluster DNS, where they run in this process.
    [page.text(), requests, skiff_kit::metrics::text()].concat()
}
