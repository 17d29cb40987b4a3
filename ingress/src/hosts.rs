//! What there is for each host, to be read by many while one changes it: the next version shares with the one before all
//! but the part that a change is in. So a change among thousands of hosts costs as much as one among a few. Pure.

use std::collections::HashMap;
use std::sync::Arc;

const PARTS: usize = 256;

#[derive(Debug, Clone)]
pub struct Hosts<V> {
    parts: Box<[Arc<Part<V>>]>,
    len: usize,
}

type Part<V> = HashMap<Arc<str>, V>;

impl<V> Default for Hosts<V> {
    fn default() -> Self {
        let empty = Arc::default();
        Self { parts: vec![empty; PARTS].into(), len: 0 }
    }
}

impl<V> Hosts<V> {
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn get(&self, host: &str) -> Option<&V> {
        self.parts[part(host)].get(host)
    }

    /// With the text that it is kept by.
    pub fn entry(&self, host: &str) -> Option<(&Arc<str>, &V)> {
        self.parts[part(host)].get_key_value(host)
    }
}

impl<V: Clone> Hosts<V> {
    /// A part that nobody else has is changed where it is.
    pub fn set(&mut self, host: &Arc<str>, value: Option<V>) {
        let part = &mut self.parts[part(host)];
        self.len = self.len + usize::from(value.is_some()) - usize::from(part.contains_key(host));
        match value {
            Some(value) => drop(Arc::make_mut(part).insert(host.clone(), value)),
            None if part.contains_key(host) => {
                let part = Arc::make_mut(part);
                part.remove(host);
                if part.capacity() > 4 * part.len() {
                    part.shrink_to_fit();
                }
            }
            None => {}
        }
    }
}

/// FNV-1a. Whoever makes hosts that meet in one part makes changes in it slower, nothing else.
fn part(host: &str) -> usize {
    let hash = skiff_proto::fnv::hash32(host);
    (hash ^ hash >> 16) as usize % PARTS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_stays_as_it_was_and_shares_the_rest() {
        let host = |n: usize| Arc::<str>::from(format!("h{n}.example"));
        let mut hosts = Hosts::default();
        (0..10_000).for_each(|n| hosts.set(&host(n), Some(n)));
        let before = hosts.clone();
        hosts.set(&host(7), Some(0));
        hosts.set(&host(8), None);
        hosts.set(&"none.example".into(), None);
        assert_eq!((before.get("h7.example"), before.get("h8.example")), (Some(&7), Some(&8)));
        assert_eq!((hosts.get("h7.example"), hosts.get("h8.example")), (Some(&0), None));
        let parts = hosts.parts.iter().zip(&before.parts);
        assert_eq!(parts.filter(|(new, old)| !Arc::ptr_eq(new, old)).count(), 2);
        let largest = before.parts.iter().map(|part| part.len()).max();
        assert!(largest < Some(100), "hosts are spread: {largest:?}");
    }
}
