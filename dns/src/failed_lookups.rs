//! The handle through which `skiff why` reads the names that pods could not resolve.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use skiff_proto::model::FailedLookup;

use crate::resolver::Resolver;

/// Lets another component of the process read the failures of the running server.
#[derive(Clone, Debug, Default)]
pub struct FailedLookups(Arc<Mutex<Weak<Resolver>>>);

impl FailedLookups {
    pub(crate) fn attach(&self, resolver: &Arc<Resolver>) {
        *self.0.lock() = Arc::downgrade(resolver);
    }

    pub fn list(&self, namespace: &str) -> Vec<FailedLookup> {
        let resolver = self.0.lock().upgrade();
        resolver.map(|resolver| resolver.failed_lookups(namespace)).unwrap_or_default()
    }
}
