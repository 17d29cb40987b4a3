//! What Ingresses ask for, by host, the oldest first: where two ask for the same, it keeps it. Pure.
//!
//! ```text
//! Ingress a (older): web.example ─▶ 1          web.example: 1, 2, 3
//! Ingress b:         web.example ─▶ 2, 3  ──▶  api.example: 4
//!                    api.example ─▶ 4
//! ```

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;

use skiff_proto::{ObjectKey, Timestamp};

#[derive(Debug)]
pub struct Claims<C, K = Arc<ObjectKey>> {
    ingresses: HashMap<K, Arc<Part<C, K>>>,
    hosts: HashMap<Arc<str>, Vec<Arc<Part<C, K>>>>,
}

/// All that one Ingress asks for.
#[derive(Debug)]
struct Part<C, K> {
    age: (Option<Timestamp>, K),
    /// Sorted by host; of one host in the order of its rules.
    claims: Box<[(Arc<str>, C)]>,
}

impl<C, K> Default for Claims<C, K> {
    fn default() -> Self {
        Self { ingresses: HashMap::new(), hosts: HashMap::new() }
    }
}

impl<C, K: Clone + Ord + Hash> Claims<C, K> {
    /// Puts what an Ingress asks for in the place of what it has asked for before, and tells the hosts of both.
    pub fn set(
        &mut self,
        ingress: &K,
        created: Option<Timestamp>,
        mut claims: Vec<(Arc<str>, C)>,
    ) -> Vec<Arc<str>> {
        let mut touched = Vec::new();
        if let Some(old) = self.ingresses.remove(ingress) {
            for host in old.hosts() {
                touched.push(host.clone());
                let Some(parts) = self.hosts.get_mut(host) else { continue };
                parts.retain(|part| !Arc::ptr_eq(part, &old));
                if parts.is_empty() {
                    self.hosts.remove(host);
                }
            }
        }
        if claims.is_empty() {
            return touched;
        }
        claims.sort_by(|(one, _), (other, _)| one.cmp(other));
        let part = Arc::new(Part { age: (created, ingress.clone()), claims: claims.into() });
        for host in part.hosts() {
            touched.push(host.clone());
            let parts = self.hosts.entry(host.clone()).or_insert_with(|| Vec::with_capacity(1));
            let place = parts.partition_point(|other| other.age < part.age);
            parts.insert(place, part.clone());
        }
        self.ingresses.insert(ingress.clone(), part);
        touched
    }

    /// A host that somebody asks for, to share its text.
    pub fn host(&self, host: &str) -> Option<Arc<str>> {
        self.hosts.get_key_value(host).map(|(host, _)| host.clone())
    }

    /// The objects that claim a host.
    pub fn owners(&self, host: &str) -> impl Iterator<Item = &K> {
        self.hosts.get(host).into_iter().flatten().map(|part| &part.age.1)
    }

    /// Of a host.
    pub fn of(&self, host: &str) -> impl Iterator<Item = &C> {
        self.hosts.get(host).into_iter().flatten().flat_map(move |part| part.of(host))
    }
}

impl<C, K> Part<C, K> {
    fn hosts(&self) -> impl Iterator<Item = &Arc<str>> {
        self.claims.chunk_by(|(one, _), (other, _)| one == other).map(|claims| &claims[0].0)
    }

    fn of(&self, host: &str) -> impl Iterator<Item = &C> {
        let begin = self.claims.partition_point(|(other, _)| **other < *host);
        let claims = self.claims[begin..].iter().take_while(move |(other, _)| **other == *host);
        claims.map(|(_, claim)| claim)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_comes_first_and_a_change_tells_its_hosts() {
        let mut claims = Claims::default();
        let mut set = |name: &str, age: u64, all: &[(&str, u8)]| {
            let (key, created) = (Arc::new(ObjectKey::new("default", name)), age);
            let created =
                std::time::SystemTime::UNIX_EPOCH + std::time::Duration::from_secs(created);
            let all = all.iter().map(|(host, claim)| (Arc::from(*host), *claim)).collect();
            let touched = claims.set(&key, Some(Timestamp::seconds(created)), all);
            let of = |host| claims.of(host).copied().collect::<Vec<_>>();
            (touched.join(" "), of("a"), of("b"))
        };
        let touched = |hosts: &str, a: &[u8], b: &[u8]| (hosts.to_owned(), a.to_vec(), b.to_vec());
        assert_eq!(set("young", 9, &[("b", 4), ("a", 2), ("a", 3)]), touched("a b", &[2, 3], &[4]));
        assert_eq!(set("old", 1, &[("a", 1)]), touched("a", &[1, 2, 3], &[4]));
        assert_eq!(set("a-twin", 9, &[("a", 0)]), touched("a", &[1, 0, 2, 3], &[4]));
        assert_eq!(set("young", 9, &[("a", 5)]), touched("a b a", &[1, 0, 5], &[]));
        assert_eq!(set("old", 1, &[]), touched("a", &[0, 5], &[]));
        set("a-twin", 9, &[]);
        set("young", 9, &[]);
        assert!(claims.hosts.is_empty() && claims.ingresses.is_empty());
    }
}
