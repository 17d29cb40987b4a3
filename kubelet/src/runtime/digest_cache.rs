//! What was read of images, by digest: content never changes under one. So many entries, and none of them large:
//! who makes images does not decide how much memory they take here.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;

const ENTRIES_MAX: usize = 256;
/// A larger one is read again each time.
const ENTRY_MAX_BYTES: usize = 64 << 10;

pub(super) struct DigestCache<T> {
    /// The oldest first.
    entries: Mutex<VecDeque<(String, Arc<T>)>>,
}

impl<T> Default for DigestCache<T> {
    fn default() -> Self {
        DigestCache { entries: Mutex::default() }
    }
}

impl<T> DigestCache<T> {
    pub fn get(&self, digest: &str) -> Option<Arc<T>> {
        let entries = self.entries.lock();
        entries.iter().find(|(one, _)| one == digest).map(|(_, value)| value.clone())
    }

    /// `size_bytes`: of what it was made from.
    pub fn put(&self, digest: &str, value: &Arc<T>, size_bytes: usize) {
        if size_bytes > ENTRY_MAX_BYTES {
            return;
        }
        let mut entries = self.entries.lock();
        if entries.iter().any(|(one, _)| one == digest) {
            return;
        }
        if entries.len() == ENTRIES_MAX {
            entries.pop_front();
        }
        entries.push_back((digest.to_owned(), value.clone()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_and_small_ones_are_kept() {
        let kept = DigestCache::default();
        for n in 0..=ENTRIES_MAX {
            kept.put(&n.to_string(), &Arc::new(n), 10);
        }
        kept.put("huge", &Arc::new(7), ENTRY_MAX_BYTES + 1);
        assert_eq!(kept.get("0"), None);
        assert_eq!(kept.get("huge"), None);
        assert_eq!(kept.get("256").as_deref(), Some(&256));
    }
}
