//! The keys of recorded changes, and which of them to delete. Pure.
//!
//! A key is `/skiff-history/NAMESPACE/INCARNATION/SOURCE/TIME-NONCE-BYTES`, and its value has one
//! change on each line. The key has everything that trimming needs, so that no value is read.

use std::time::Duration;

use skiff_kit::fair;
use skiff_proto::fnv;

use super::share;

/// Not below `/skiff/`, whose watchers react to every write.
const PREFIX: &str = "/skiff-history/";
/// What a key costs beside its value. It bounds the store's index, which is in memory.
pub const KEY_BYTES: usize = 1024;
/// Another server may know a namespace that this one has not seen yet.
const NEW_NAMESPACE: Duration = Duration::from_secs(60);

/// The records that share a key if they are written together.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Stream {
    pub namespace: String,
    /// Differs for a namespace that was created again. 0 for cluster-scoped objects.
    pub incarnation: u64,
    /// See `share`.
    pub source: String,
}

pub fn incarnation(namespace_uid: &str) -> u64 {
    fnv::hash64(namespace_uid)
}

/// `None` stands for the whole cluster.
pub fn prefix(namespace: Option<&str>) -> String {
    namespace.map_or_else(|| PREFIX.to_owned(), |namespace| format!("{PREFIX}{namespace}/"))
}

impl Stream {
    /// `now` is the time since 1970.
    pub fn key(&self, now: Duration, nonce: u32, bytes: usize) -> String {
        let Self { namespace, incarnation, source } = self;
        let time = now.as_millis();
        format!("{PREFIX}{namespace}/{incarnation:x}/{source}/{time:x}-{nonce:x}-{bytes:x}")
    }
}

pub struct Key<'a> {
    pub namespace: &'a str,
    pub incarnation: u64,
    source: &'a str,
    time: Duration,
    bytes: usize,
}

impl<'a> Key<'a> {
    pub fn parse(key: &'a [u8]) -> Option<Self> {
        let mut parts = std::str::from_utf8(key).ok()?.strip_prefix(PREFIX)?.split('/');
        let (namespace, incarnation, source) = (parts.next()?, parts.next()?, parts.next()?);
        let number = |text| u64::from_str_radix(text, 16).ok();
        let mut last = parts.next()?.split('-');
        Some(Self {
            namespace,
            incarnation: number(incarnation)?,
            source,
            time: Duration::from_millis(number(last.next()?)?),
            bytes: number(last.nth(1)?)?.try_into().ok().filter(|bytes| *bytes < 1 << 30)?,
        })
    }
}

pub struct Limits {
    pub max_age: Duration,
    pub max_bytes: usize,
}

/// The keys that are too old, belong to a deleted namespace, or exceed the size limit.
pub fn obsolete<'a>(
    keys: impl Iterator<Item = &'a [u8]>,
    limits: &Limits,
    now: Duration,
    incarnation: impl Fn(&str) -> Option<u64>,
) -> Vec<&'a [u8]> {
    let parsed = keys.filter_map(|raw| Some((raw, Key::parse(raw)?)));
    let (mut kept, outdated): (Vec<_>, Vec<_>) = parsed.partition(|(_, key)| {
        let age = now.saturating_sub(key.time);
        age < limits.max_age
            && (age < NEW_NAMESPACE || incarnation(key.namespace) == Some(key.incarnation))
    });
    kept.sort_by_key(|(_, key)| key.time);
    let records = kept.iter().map(|(_, key)| fair::Record {
        tenant: key.namespace,
        source: key.source,
        bytes: key.bytes + KEY_BYTES,
    });
    let excess = share::excess(&Vec::from_iter(records), limits.max_bytes);
    outdated.iter().chain(excess.into_iter().map(|at| &kept[at])).map(|(raw, _)| *raw).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_keys_those_of_former_namespaces_and_a_floods_own_are_obsolete() {
        let key = |incarnation, source: u8, seconds| {
            let source = source.to_string();
            let stream = Stream { namespace: "my-shop".into(), incarnation, source };
            stream.key(Duration::from_secs(seconds), 7, KEY_BYTES)
        };
        let (expired, former, quiet) = (key(1, 1, 10), key(9, 1, 900), key(1, 1, 600));
        let flood = [700, 800, 900].map(|seconds| key(1, 2, seconds));
        let all = [&expired, &former, &quiet].into_iter().chain(&flood).map(String::as_bytes);
        let limits = Limits { max_age: Duration::from_secs(500), max_bytes: 6 * KEY_BYTES };
        let found = obsolete(all, &limits, Duration::from_secs(1000), |_| Some(1));
        assert_eq!(found, [&expired, &former, &flood[0]].map(String::as_bytes));
    }
}
