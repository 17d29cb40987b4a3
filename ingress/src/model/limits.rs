//! Limits on the requests of one client address to one Ingress, as nginx's `limit_req` with
//! `nodelay` and `limit_conn` apply them. The time is a parameter.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hash, RandomState};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::model::balancer::Moment;
use crate::model::range::Range;

const DEFAULT_BURST_MULTIPLIER: u32 = 5;
/// The table has room for `SETS * WAYS` buckets, in 1 MiB. A new bucket replaces the emptiest one
/// of its set, so a flood of new addresses does not reset the clients that are over their limit.
const SETS: usize = 8192;
const WAYS: usize = 8;

/// The `limit-*` annotations. Zero means no limit.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct RateLimits {
    per_second: u32,
    per_minute: u32,
    connections: u32,
    burst_multiplier: Option<u32>,
    exempt: Vec<Range>,
}

impl RateLimits {
    /// Takes the annotation `limit-NAME`.
    pub fn take(&mut self, name: &str, value: &str) -> Result<(), &'static str> {
        let number = || value.parse::<u32>().map_err(|_| "is not a whole number");
        match name {
            "rps" => self.per_second = number()?,
            "rpm" => self.per_minute = number()?,
            "connections" => self.connections = number()?,
            "burst-multiplier" => self.burst_multiplier = Some(number()?),
            "allowlist" | "whitelist" => {
                let ranges = Range::parse_list(value);
                self.exempt.extend(ranges.ok_or("contains an invalid CIDR; no client is exempt")?);
            }
            _ => return Err("has no effect here"),
        }
        Ok(())
    }

    pub fn is_active(&self) -> bool {
        self.per_second > 0 || self.per_minute > 0 || self.connections > 0
    }
}

#[derive(Debug, PartialEq, Eq)]
pub enum Exceeded {
    Rate,
    Connections,
}

#[derive(Debug, Clone, Copy, Default)]
struct Bucket {
    key: u64,
    /// When the bucket will be empty, in nanoseconds since the start.
    empty_at: u64,
}

/// The state of all limits on this node. It takes no memory until a limit is used.
#[derive(Debug, Default)]
pub struct Limiter {
    hasher: RandomState,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    buckets: Vec<[Bucket; WAYS]>,
    /// Requests in progress. The limit on connections bounds the size.
    active: HashMap<u64, usize>,
}

/// Counts a request in progress until it is dropped.
#[derive(Debug)]
pub struct Slot(Arc<Limiter>, u64);

impl Limiter {
    /// Counts a request, unless it exceeds a limit.
    pub fn admit(
        self: &Arc<Self>,
        limits: &RateLimits,
        owner: &impl Hash,
        client: IpAddr,
        now: Moment,
    ) -> Result<Option<Arc<Slot>>, Exceeded> {
        if limits.exempt.iter().any(|range| range.contains(client)) {
            return Ok(None);
        }
        let key = |period_seconds: u64| self.hasher.hash_one((owner, client, period_seconds));
        let (now, mut state) = (nanoseconds(now), self.state.lock());
        let mut filled = [None; 2];
        let rates = [(limits.per_second, 1), (limits.per_minute, 60)];
        for ((rate, seconds), filled) in rates.into_iter().zip(&mut filled) {
            let Some(interval) = Duration::from_secs(seconds).checked_div(rate) else { continue };
            let multiplier = limits.burst_multiplier.unwrap_or(DEFAULT_BURST_MULTIPLIER);
            let burst = u64::from(rate) * u64::from(multiplier);
            let (key, interval) = (key(seconds), nanoseconds(interval));
            let bucket = *state.bucket(key);
            let empty_at = if bucket.key == key { bucket.empty_at.max(now) } else { now };
            if empty_at - now > interval.saturating_mul(burst) {
                return Err(Exceeded::Rate);
            }
            *filled = Some(Bucket { key, empty_at: empty_at.saturating_add(interval) });
        }
        for bucket in filled.into_iter().flatten() {
            *state.bucket(bucket.key) = bucket;
        }
        if limits.connections == 0 {
            return Ok(None);
        }
        drop(state);
        self.hold((owner, client), limits.connections as usize).map(Some)
    }

    /// Takes one of at most `limit` slots for a key.
    pub fn hold(self: &Arc<Self>, key: impl Hash, limit: usize) -> Result<Arc<Slot>, Exceeded> {
        let (key, mut state) = (self.hasher.hash_one(key), self.state.lock());
        let active = state.active.entry(key).or_default();
        if *active >= limit {
            return Err(Exceeded::Connections);
        }
        *active += 1;
        Ok(Arc::new(Slot(self.clone(), key)))
    }
}

impl State {
    /// The bucket with this key, or else the one that it would replace.
    fn bucket(&mut self, key: u64) -> &mut Bucket {
        self.buckets.resize(SETS, [Bucket::default(); WAYS]);
        let set = &mut self.buckets[key as usize % SETS];
        let way = (0..WAYS).min_by_key(|way| (set[*way].key != key, set[*way].empty_at));
        &mut set[way.unwrap_or_default()]
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        match state.active.get_mut(&self.1) {
            Some(active) if *active > 1 => *active -= 1,
            _ => _ = state.active.remove(&self.1),
        }
    }
}

fn nanoseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use skiff_proto::ObjectKey;

    use super::*;

    fn limits(annotations: &[(&str, &str)]) -> RateLimits {
        let mut limits = RateLimits::default();
        annotations.iter().for_each(|(name, value)| limits.take(name, value).expect("valid"));
        limits
    }

    /// How many of `count` simultaneous requests are admitted.
    fn admitted(
        limiter: &Arc<Limiter>,
        limits: &RateLimits,
        ip: u32,
        ms: u64,
        count: u32,
    ) -> usize {
        let (ingress, ip) = (ObjectKey::new("a", "b"), IpAddr::from(ip.to_be_bytes()));
        let admit =
            |_: &u32| limiter.admit(limits, &ingress, ip, Duration::from_millis(ms)).is_ok();
        (0..count).filter(admit).count()
    }

    #[test]
    fn a_burst_is_admitted_and_then_the_rate() {
        let (limiter, limits) = (Arc::default(), limits(&[("rps", "2")]));
        assert_eq!(admitted(&limiter, &limits, 1, 0, 50), 11);
        assert_eq!(admitted(&limiter, &limits, 1, 499, 50), 0);
        assert_eq!(admitted(&limiter, &limits, 1, 1000, 50), 2);
        assert_eq!(admitted(&limiter, &limits, 2, 1000, 50), 11, "another client");
    }

    #[test]
    fn a_rejected_request_counts_for_neither_rate() {
        let both = limits(&[("rps", "1"), ("rpm", "3"), ("burst-multiplier", "1")]);
        let limiter = Arc::default();
        assert_eq!(admitted(&limiter, &both, 1, 0, 50), 2);
        assert_eq!(admitted(&limiter, &both, 1, 5000, 50), 2);
        assert_eq!(admitted(&limiter, &both, 1, 10_000, 50), 0);
    }

    #[test]
    fn many_clients_neither_grow_the_table_nor_reset_a_limited_client() {
        let (limiter, limits) = (Arc::<Limiter>::default(), limits(&[("rpm", "1")]));
        assert_eq!(admitted(&limiter, &limits, 0, 0, 10), 6);
        for ip in 1..200_000 {
            assert_eq!(admitted(&limiter, &limits, ip, 1, 1), 1);
        }
        assert_eq!(admitted(&limiter, &limits, 0, 2, 1), 0);
        assert_eq!(limiter.state.lock().buckets.len(), SETS);
    }
}
