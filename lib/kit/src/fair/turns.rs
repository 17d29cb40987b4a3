//! A queue in which tenants take turns.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

/// An empty queue keeps the capacity for this many tenants.
const SPARE_TENANTS: usize = 16;

/// Each tenant's items leave in the order in which they came. Between two of them, every other
/// tenant gets a turn, so a long backlog delays only its own tenant.
#[derive(Debug)]
pub struct Turns<T> {
    /// No tenant's queue is empty.
    queues: HashMap<Arc<str>, VecDeque<T>>,
    /// The keys of `queues`. The first has the next turn.
    order: VecDeque<Arc<str>>,
    len: usize,
}

impl<T> Default for Turns<T> {
    fn default() -> Self {
        Self { queues: HashMap::new(), order: VecDeque::new(), len: 0 }
    }
}

impl<T> Turns<T> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn push(&mut self, tenant: &str, item: T) {
        self.len += 1;
        if let Some(queue) = self.queues.get_mut(tenant) {
            queue.push_back(item);
            return;
        }
        let tenant: Arc<str> = tenant.into();
        self.order.push_back(tenant.clone());
        self.queues.insert(tenant, VecDeque::from([item]));
    }

    /// Removes the oldest item of the tenant whose turn it is.
    pub fn pop(&mut self) -> Option<T> {
        self.pop_where(|_| true).map(|(_, item)| item)
    }

    /// Like `pop`, but skips the tenants that are not eligible. They keep their place.
    pub fn pop_where(&mut self, is_eligible: impl Fn(&str) -> bool) -> Option<(Arc<str>, T)> {
        let position = self.order.iter().position(|tenant| is_eligible(tenant))?;
        let tenant = self.order.remove(position)?;
        let queue = self.queues.get_mut(&tenant)?;
        let item = queue.pop_front()?;
        self.len -= 1;
        if queue.is_empty() {
            self.queues.remove(&tenant);
        } else {
            self.order.push_back(tenant.clone());
        }
        if self.is_empty() {
            self.queues.shrink_to(SPARE_TENANTS);
            self.order.shrink_to(SPARE_TENANTS);
        }
        Some((tenant, item))
    }

    /// Removes the newest item of the tenant that has the most.
    pub fn shed(&mut self) -> Option<T> {
        let length = |position: &usize| self.queues[&self.order[*position]].len();
        let position = (0..self.order.len()).max_by_key(length)?;
        let queue = self.queues.get_mut(&self.order[position])?;
        let item = queue.pop_back()?;
        self.len -= 1;
        if queue.is_empty() {
            let tenant = self.order.remove(position)?;
            self.queues.remove(&tenant);
        }
        Some(item)
    }

    /// Removes the items of one tenant for which `keep` returns false.
    pub fn retain(&mut self, tenant: &str, keep: impl FnMut(&T) -> bool) {
        let Some(queue) = self.queues.get_mut(tenant) else { return };
        self.len -= queue.len();
        queue.retain(keep);
        self.len += queue.len();
        if queue.is_empty() {
            self.queues.remove(tenant);
            self.order.retain(|other| **other != *tenant);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first letter of a word is its tenant.
    fn queue(words: &'static str) -> Turns<&'static str> {
        let mut turns = Turns::default();
        for word in words.split(' ') {
            turns.push(&word[..1], word);
        }
        turns
    }

    fn drain(mut turns: Turns<&'static str>) -> String {
        let len = turns.len();
        let words: Vec<_> = std::iter::from_fn(|| turns.pop()).collect();
        assert_eq!(words.len(), len);
        assert!(turns.queues.is_empty() && turns.order.is_empty());
        words.join(" ")
    }

    #[test]
    fn tenants_alternate_and_each_keeps_its_order() {
        assert_eq!(drain(queue("a1 a2 a3 a4 b1 c1 b2")), "a1 b1 c1 a2 b2 a3 a4");
    }

    #[test]
    fn a_skipped_tenant_keeps_its_place() {
        let mut turns = queue("a1 b1 b2 c1");
        assert_eq!(turns.pop_where(|tenant| tenant != "a"), Some(("b".into(), "b1")));
        assert_eq!(turns.pop_where(|_| false), None);
        assert_eq!(drain(turns), "a1 c1 b2");
    }

    #[test]
    fn the_largest_tenant_sheds_its_newest_items() {
        let mut turns = queue("a1 b1 b2 b3 c1");
        assert_eq!([turns.shed(), turns.shed(), turns.shed()], ["b3", "b2", "c1"].map(Some));
        assert_eq!(drain(turns), "a1 b1");
    }

    #[test]
    fn retain_changes_only_one_tenant() {
        let mut turns = queue("a1 a2 b1 c1");
        turns.retain("a", |word| word.ends_with('2'));
        turns.retain("b", |_| false);
        assert_eq!(drain(turns), "a2 c1");
    }
}
