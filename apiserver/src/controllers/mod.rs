//! The reconcilers that run inside the API server.

mod bootstrap;
mod crds;
mod own_groups;
mod roles;

use std::sync::Arc;

use crate::registry::Registry;

/// Returns once the CRDs are loaded and the default objects have been tried once.
pub async fn start(registry: &Arc<Registry>) {
    roles::start(registry);
    crds::start(registry).await;
    bootstrap::start(registry).await;
    own_groups::start(registry);
}
