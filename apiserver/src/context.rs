//! The state of one request that every stage of the pipeline shares.
//!
//! The server creates it after authentication and puts an `Arc<RequestContext>` in the request's
//! extensions. The REST and gRPC handlers pass it down, and the server reads the warnings and the
//! audit annotations when the response is ready. An in-process call gets a context of its own.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

use crate::authn::User;
use crate::storage::fence::Fence;

/// Further warnings of one request are dropped.
const MAX_WARNINGS: usize = 1000;

#[derive(Debug)]
pub struct RequestContext {
    pub user: Arc<User>,
    warnings: Mutex<Vec<String>>,
    caches_are_fresh: AtomicBool,
    audit: Option<Box<Audit>>,
    fence: OnceLock<Fence>,
}

/// The part of the context that exists only if the request is audited.
#[derive(Debug)]
struct Audit {
    id: String,
    annotations: Mutex<BTreeMap<String, String>>,
}

impl RequestContext {
    pub fn new(user: Arc<User>) -> Self {
        Self {
            user,
            warnings: Mutex::default(),
            caches_are_fresh: false.into(),
            audit: None,
            fence: OnceLock::new(),
        }
    }

    /// Makes the request's writes depend on a leader's term. Call it before the request runs.
    pub fn set_fence(&self, fence: Fence) {
        self.fence.get_or_init(|| fence);
    }

    pub fn fence(&self) -> Option<&Fence> {
        self.fence.get()
    }

    /// A context that also records audit annotations.
    pub fn audited(user: Arc<User>, id: String) -> Self {
        let audit = Audit { id, annotations: Mutex::default() };
        Self { audit: Some(Box::new(audit)), ..Self::new(user) }
    }

    /// Adds a warning for the client, which gets it even if the request fails. Duplicates are
    /// dropped, so a stage that runs again after a conflict may repeat its warnings.
    pub fn warn(&self, warning: impl Into<String>) {
        let (warning, mut warnings) = (warning.into(), self.warnings.lock());
        if !warning.is_empty() && warnings.len() < MAX_WARNINGS && !warnings.contains(&warning) {
            warnings.push(warning);
        }
    }

    pub fn warn_all(&self, warnings: Vec<String>) {
        warnings.into_iter().for_each(|warning| self.warn(warning));
    }

    /// Removes and returns the warnings, in the order in which they were added.
    pub fn take_warnings(&self) -> Vec<String> {
        std::mem::take(&mut self.warnings.lock())
    }

    /// `None` if the request is not audited.
    pub fn audit_id(&self) -> Option<&str> {
        self.audit.as_ref().map(|audit| audit.id.as_str())
    }

    pub fn is_audited(&self) -> bool {
        self.audit.is_some()
    }

    /// Adds an audit annotation. The first value of a key wins. `value` is called only if the
    /// request is audited.
    pub fn annotate(&self, key: &str, value: impl FnOnce() -> String) {
        if let Some(audit) = &self.audit {
            let value = value();
            audit.annotations.lock().entry(key.to_owned()).or_insert(value);
        }
    }

    pub fn annotations(&self) -> BTreeMap<String, String> {
        self.audit.as_ref().map(|audit| audit.annotations.lock().clone()).unwrap_or_default()
    }

    /// True once the watch caches hold every write that was acknowledged before this request.
    pub fn caches_are_fresh(&self) -> bool {
        self.caches_are_fresh.load(Ordering::Acquire)
    }

    pub fn mark_caches_fresh(&self) {
        self.caches_are_fresh.store(true, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_keep_their_order_without_duplicates() {
        let context = RequestContext::new(Arc::new(User::server()));
        ["b", "a", "", "b"].into_iter().for_each(|warning| context.warn(warning));
        assert_eq!(context.take_warnings(), ["b", "a"]);
        (0..2 * MAX_WARNINGS).for_each(|n| context.warn(n.to_string()));
        assert_eq!(context.take_warnings().len(), MAX_WARNINGS);
    }

    #[test]
    fn annotations_are_computed_only_for_audited_requests() {
        let user = Arc::new(User::server());
        RequestContext::new(user.clone()).annotate("key", || panic!("not audited"));
        let context = RequestContext::audited(user, "id".into());
        context.annotate("key", || "first".into());
        context.annotate("key", || "second".into());
        assert_eq!(context.annotations(), [("key".into(), "first".into())].into());
    }
}
