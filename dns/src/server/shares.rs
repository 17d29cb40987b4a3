//! Divides the TCP connections among clients, so that pods that flood their node's server keep no
//! other pod out.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

pub struct Shares {
    taken: Mutex<Taken>,
    total: usize,
    per_client: usize,
}

#[derive(Default)]
struct Taken {
    next_number: u64,
    /// Each client's connections, by their number.
    clients: HashMap<IpAddr, BTreeMap<u64, CancellationToken>>,
}

/// Given back when it is dropped.
pub struct Share {
    shares: Arc<Shares>,
    client: IpAddr,
    number: u64,
    /// Cancelled when the connection must close for another client.
    pub displaced: CancellationToken,
}

impl Shares {
    pub fn new(total: usize, per_client: usize) -> Arc<Self> {
        Arc::new(Self { taken: Mutex::default(), total, per_client })
    }

    /// If all are taken, it displaces the oldest connection of the client that has the most.
    /// Returns `None` if this client has as many as it may.
    pub fn take(self: &Arc<Self>, client: IpAddr) -> Option<Share> {
        let mut taken = self.taken.lock();
        let held = taken.clients.get(&client).map_or(0, BTreeMap::len);
        if held >= self.per_client {
            return None;
        }
        if taken.clients.values().map(BTreeMap::len).sum::<usize>() >= self.total {
            let largest = taken.clients.values_mut().max_by_key(|connections| connections.len());
            let (_, oldest) = largest.filter(|largest| largest.len() > held + 1)?.pop_first()?;
            oldest.cancel();
        }
        let number = taken.next_number;
        taken.next_number += 1;
        let displaced = CancellationToken::new();
        taken.clients.entry(client).or_default().insert(number, displaced.clone());
        Some(Share { shares: self.clone(), client, number, displaced })
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut taken = self.shares.taken.lock();
        if let Some(connections) = taken.clients.get_mut(&self.client) {
            connections.remove(&self.number);
            if connections.is_empty() {
                taken.clients.remove(&self.client);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_client_displaces_the_oldest_connection_of_the_largest() {
        let shares = Shares::new(5, 3);
        let take = |pod: u8| shares.take([10, 42, 0, pod].into());
        let first: Vec<Share> = std::iter::from_fn(|| take(1)).collect();
        let second: Vec<Share> = std::iter::from_fn(|| take(2)).collect();
        assert_eq!((first.len(), second.len()), (3, 2));
        let late = take(3).expect("is served");
        let displaced = first.iter().chain(&second).map(|share| share.displaced.is_cancelled());
        assert_eq!(Vec::from_iter(displaced), [true, false, false, false, false]);
        drop((first, second, late));
        assert!(shares.taken.lock().clients.is_empty());
    }
}
