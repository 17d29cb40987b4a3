//! Wires up the snapshots that a server takes by itself.

use std::sync::Arc;

use skiff_backup::schedule::{self, Reload, Settings};
use skiff_backup::target::Target;
use skiff_kit::graph::Graph;
use skiff_store::Store;

use super::Wiring;
use crate::config::ServerConfig;
use crate::store_client::StoreClientArgs;

pub(super) fn add(graph: &mut Graph, wiring: Wiring) {
    let Wiring { config, shared, .. } = wiring;
    graph.add("snapshots", &["apiserver"], move |part| async move {
        let api = shared.api("system:apiserver", &["system:masters"])?;
        let store = shared.members()?.store();
        part.ready()();
        let running = schedule::run(settings(&config), config.node_name.clone(), store, api);
        part.shutdown.run_until_cancelled(running).await;
        Ok(())
    });
}

/// `had_data` is what `schedule::has_data` returned before the store opened.
pub(super) async fn before_upgrade(config: &ServerConfig, store: Arc<Store>, had_data: bool) {
    if let Some(settings) = settings(config) {
        schedule::save_before_upgrade(settings, store, had_data).await;
    }
}

fn settings(config: &ServerConfig) -> Option<Settings> {
    let snapshots = config.snapshots.clone()?;
    let store = StoreClientArgs {
        data_dir: config.data_dir.clone(),
        endpoints: vec![format!("https://{}", config.store_client)],
        ..Default::default()
    };
    let upload = snapshots.upload.map(|(s3, keep)| {
        let bucket: Reload<Target> =
            Box::new(move || s3.bucket().map_err(|error| format!("{error:#}")));
        (bucket, keep)
    });
    Some(Settings {
        node: config.node_name.clone(),
        data_dir: config.data_dir.clone(),
        store: Box::new(move || store.options().map_err(|error| format!("{error:#}"))),
        schedule: snapshots.schedule,
        dir: snapshots.dir,
        keep: snapshots.keep,
        passphrase_file: snapshots.passphrase_file,
        upload,
    })
}
