//! Lets equal values share one allocation, such as the labels of a Deployment's pods.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

const MIN_PURGE_LEN: usize = 64;

/// Remembers the latest value for each hint, while that value is in use.
pub struct Interner<T>(Mutex<Table<T>>);

struct Table<T> {
    values: BTreeMap<u64, Weak<T>>,
    /// Dropped values are removed when the table reaches this length.
    purge_len: usize,
}

impl<T> Interner<T> {
    pub const fn new() -> Self {
        Self(Mutex::new(Table { values: BTreeMap::new(), purge_len: MIN_PURGE_LEN }))
    }
}

impl<T> Default for Interner<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T: PartialEq + Clone> Interner<T> {
    /// Returns a value equal to `value`. Values that are likely to be equal should have the same
    /// `hint`. A poor hint only costs memory.
    pub fn intern(&self, hint: impl Hash, value: &T) -> Arc<T> {
        let hint = BuildHasherDefault::<DefaultHasher>::default().hash_one(hint);
        let mut table = self.0.lock();
        let known = table.values.get(&hint).and_then(Weak::upgrade);
        if let Some(known) = known.filter(|known| **known == *value) {
            return known;
        }
        if table.values.len() >= table.purge_len {
            table.values.retain(|_, value| value.strong_count() > 0);
            table.purge_len = MIN_PURGE_LEN.max(2 * table.values.len());
        }
        let value = Arc::new(value.clone());
        table.values.insert(hint, Arc::downgrade(&value));
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_equal_values_are_interned_together() {
        let interner = Interner::new();
        let first = interner.intern("hint", &1);
        assert!(Arc::ptr_eq(&first, &interner.intern("hint", &1)));
        assert_eq!(*interner.intern("hint", &2), 2);
    }

    #[test]
    fn dropped_values_do_not_stay_interned() {
        let interner = Interner::new();
        let kept = interner.intern(0, &0);
        (1..10_000).for_each(|n| drop(interner.intern(n, &n)));
        assert!(interner.0.lock().values.len() <= MIN_PURGE_LEN);
        assert!(Arc::ptr_eq(&kept, &interner.intern(0, &0)));
    }
}
