//! Keeps the names for which the ingress issues no certificate up to date.

use std::sync::Arc;

use parking_lot::RwLock;
use skiff_client::{Api, Cache};
use skiff_proto::reserved_names::ReservedNames;
use skiff_proto::resource;
use tokio_util::sync::CancellationToken;

pub struct Reserved(Arc<RwLock<ReservedNames>>);

impl Reserved {
    pub fn new(cluster_domain: &str, api_server: &[String]) -> Self {
        Self(Arc::new(RwLock::new(ReservedNames::new(cluster_domain, api_server))))
    }

    /// Reserves the names of Nodes as they come and go.
    pub(crate) fn follow_nodes(
        &self,
        api: Arc<dyn Api>,
        shutdown: &CancellationToken,
    ) -> Arc<Cache<()>> {
        let names = self.0.clone();
        Cache::projected(api, &resource::NODES, |_| Ok(()))
            .without_objects()
            .on_change(move |change| {
                let mut names = names.write();
                match change.new {
                    Some(_) => names.nodes.insert(change.key.name.clone()),
                    None => names.nodes.remove(&change.key.name),
                };
            })
            .start(shutdown)
    }

    /// See [`ReservedNames::covers`].
    pub(crate) fn covers(&self, host: &str) -> bool {
        self.0.read().covers(host)
    }
}
