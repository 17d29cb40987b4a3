//! What is there for all clients, and how much of it one of them may have: a pod that floods its node's server keeps
//! the others' names from nobody.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;

pub struct Shares {
    taken: Mutex<HashMap<IpAddr, usize>>,
    /// For one client.
    most: usize,
}

/// Given back when it is dropped.
pub struct Share {
    shares: Arc<Shares>,
    client: IpAddr,
}

impl Shares {
    pub fn new(most: usize) -> Arc<Self> {
        Arc::new(Self { taken: Mutex::default(), most })
    }

    /// `None`: the client has as many as it may.
    pub fn take(self: &Arc<Self>, client: IpAddr) -> Option<Share> {
        let mut all = self.taken.lock();
        let taken = all.entry(client).or_default();
        if *taken >= self.most {
            return None;
        }
        *taken += 1;
        Some(Share { shares: self.clone(), client })
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut all = self.shares.taken.lock();
        if let Some(taken) = all.get_mut(&self.client) {
            *taken -= 1;
            if *taken == 0 {
                all.remove(&self.client);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_client_leaves_room_for_others() {
        let (shares, greedy, other) =
            (Shares::new(2), [10, 42, 0, 1].into(), [10, 42, 0, 2].into());
        let first = shares.take(greedy);
        let held = (shares.take(greedy), shares.take(greedy), shares.take(other));
        assert!(first.is_some() && held.0.is_some() && held.1.is_none() && held.2.is_some());
        drop(first);
        let again = shares.take(greedy);
        assert!(again.is_some());
        drop((held, again));
        assert!(shares.taken.lock().is_empty(), "who has nothing takes no memory");
    }
}
