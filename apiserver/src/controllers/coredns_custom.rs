//! Reports the ConfigMap with which k3s and AKS extend CoreDNS, because skiff's DNS server does not
//! read it. The DNS server cannot report it, since nodes may not read this ConfigMap.

use std::sync::Arc;

use skiff_client::event::{Recorder, reference};
use skiff_client::watcher::{Step, Watcher};
use skiff_client::{Api, ListOptions, Target, WatchEvent};
use skiff_proto::FieldSelector;
use skiff_proto::resource::CONFIG_MAPS;
use tokio_util::sync::CancellationToken;

const MESSAGE: &str = "skiff's DNS server does not read this ConfigMap; move its entries to the keys hosts, rewrites, stubDomains or upstreamNameservers of kube-system/skiff-dns";

pub fn start(api: Arc<dyn Api>, shutdown: CancellationToken) {
    let fields = FieldSelector::parse("metadata.name=coredns-custom").unwrap_or_default();
    let selection = ListOptions { fields, ..ListOptions::default() };
    let mut watcher =
        Watcher::new(api.clone(), Target::all(&CONFIG_MAPS, "kube-system"), selection);
    skiff_kit::spawn(shutdown.run_until_cancelled_owned(async move {
        let mut recorder = None;
        loop {
            let found = match watcher.next().await {
                Step::Listed(mut objects) => objects.pop(),
                Step::Event(WatchEvent::Added(object) | WatchEvent::Modified(object)) => {
                    Some(object)
                }
                Step::Event(_) => None,
            };
            let Some(config_map) = found else { continue };
            let recorder =
                recorder.get_or_insert_with(|| Recorder::new(api.clone(), "skiff-dns", ""));
            recorder.warning(&reference(&config_map), "ConfigMapIgnored", MESSAGE);
        }
    }));
}
