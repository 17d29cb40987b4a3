//! What every controller is made from.

use std::sync::Arc;

use skiff_client::event::Recorder;

use crate::accounts::Accounts;
use crate::caches::Caches;
use crate::config::Config;
use crate::graph::Feed;
use crate::write::Writer;

#[derive(Clone)]
pub struct Context {
    accounts: Accounts,
    pub writer: Writer,
    /// To subscribe to now, and to read once the controllers run.
    pub caches: Arc<Caches>,
    pub feed: Arc<Feed>,
    pub config: Config,
}

impl Context {
    pub fn new(accounts: Accounts, config: Config) -> Self {
        let writer = Writer::new(accounts.shared.clone());
        Self { accounts, writer, caches: Caches::new(), feed: Feed::new(), config }
    }

    /// The context of a controller that acts as this service account of `kube-system`.
    pub fn of(&self, account: &str) -> Self {
        Self { writer: Writer::new(self.accounts.api(account)), ..self.clone() }
    }

    /// Fills the cache of resource claims as soon as the cluster has one.
    pub fn follow_device_claims(&self) {
        let claims = self.caches.device_claims.clone();
        self.feed.on_device_claim(move || _ = claims.demand());
    }

    /// Records Events as `component`.
    pub fn recorder(&self, component: &str) -> Recorder {
        Recorder::new(self.writer.api.clone(), component, "")
    }
}
