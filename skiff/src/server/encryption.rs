//! Wires up the controller for Secrets encryption. The API server starts after it has the keys.

use skiff_kit::graph::Graph;

use super::Wiring;
use crate::encryption::controller::{self, Settings};
use crate::encryption::files::KeyDirectory;

pub(super) fn add(graph: &mut Graph, wiring: Wiring, shared_secret: String) {
    let Wiring { config, shared, .. } = wiring;
    graph.add("encryption", &["store"], move |part| async move {
        let settings = Settings {
            kv: shared.store()?,
            store: shared.members.get().map(|members| members.store()),
            server_name: config.node_name.clone(),
            directory: KeyDirectory::new(&config.data_dir),
            keyring: shared.keyring.clone(),
            shared_secret,
            flags: config.encryption,
        };
        let failed = part.shutdown.run_until_cancelled(controller::run(settings, part.ready()));
        failed.await.map_or(Ok(()), Err)
    });
}
