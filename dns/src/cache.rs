//! What upstreams have said, as long as it holds, and a while longer for when they are away. Time
//! is a parameter.
//!
//! Two generations: what is asked for moves to the young one; when that is full, the old one is
//! dropped and the young one becomes old. So memory is bounded, and nothing is sorted.

use std::collections::HashMap;
use std::mem;

use crate::wire::name::skip;
use crate::wire::record::Record;
use crate::wire::{HEADER_BYTES, Name, QUESTION_AT, Section, Writer, flag, kind, rcode, u16_at};

/// Seconds that an answer is believed, whatever it says itself.
const TTL_MAX: u32 = 3600;
/// That something is missing: a name may be made at any time.
const NEGATIVE_TTL_MAX: u32 = 30;
/// Of an answer that does not want to be kept, or of a failure: whoever asked must still find it.
const TTL_MIN: u32 = 1;
/// For how long an answer that has expired is given while upstreams are away (RFC 8767).
const STALE_SECONDS: u32 = 86_400;
/// And what its clients are told.
const STALE_TTL: u32 = 30;
/// With less than one part in so many left, an answer that is asked for is fetched anew.
const REFRESH_PART: u32 = 10;
/// Shorter ones are not worth it.
const REFRESH_TTL_MIN: u32 = 10;
/// What an entry takes beside its key and message.
const ENTRY_BYTES: usize = 96;
/// A larger answer is passed on, and kept only for who waits for it.
const MESSAGE_MAX_BYTES: usize = 64 << 10;

/// What is asked of an upstream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Question {
    pub name: Name,
    pub kind: u16,
    pub dnssec: bool,
    pub checking_disabled: bool,
}

impl Question {
    pub fn plain(name: Name, kind: u16) -> Self {
        Self { name, kind, dnssec: false, checking_disabled: false }
    }

    pub fn key(&self) -> Vec<u8> {
        let [high, low] = self.kind.to_be_bytes();
        let bits = u8::from(self.dnssec) | u8::from(self.checking_disabled) << 1;
        [self.name.as_bytes(), &[high, low, bits]].concat()
    }
}

pub struct Cache {
    young: Generation,
    old: Generation,
    /// Of both together.
    limit_bytes: usize,
}

#[derive(Default)]
struct Generation {
    entries: HashMap<Box<[u8]>, Entry>,
    bytes: usize,
}

/// An answer to one question.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// As the upstream sent it, without its OPT record.
    message: Box<[u8]>,
    /// Seconds, by the clock of who calls.
    stored: u32,
    ttl: u32,
    /// After this it is of no use at all.
    dead: u32,
    /// It is being fetched anew.
    refreshing: bool,
}

/// What is known of a question.
pub struct Known<'a> {
    pub entry: &'a Entry,
    /// It will expire soon: worth a new fetch, which nobody else has been told to do.
    pub refresh: bool,
}

impl Cache {
    pub fn new(limit_bytes: usize) -> Self {
        Self { young: Generation::default(), old: Generation::default(), limit_bytes }
    }

    pub fn get(&mut self, key: &[u8], now: u32) -> Option<Known<'_>> {
        if let Some((key, entry)) = self.old.remove(key) {
            self.put(key, entry);
        }
        let entry = self.young.entries.get_mut(key).filter(|entry| entry.holds(now))?;
        let left = entry.ttl.saturating_sub(now.wrapping_sub(entry.stored));
        let refresh = !entry.refreshing
            && entry.ttl >= REFRESH_TTL_MIN
            && left < entry.ttl.div_ceil(REFRESH_PART);
        entry.refreshing |= refresh;
        Some(Known { entry, refresh })
    }

    pub fn store(&mut self, key: &[u8], entry: Entry) {
        self.old.remove(key);
        self.put(key.into(), entry);
    }

    /// Lets an answer that has expired hold again for a short time. False: there is none.
    pub fn revive(&mut self, key: &[u8], now: u32) -> bool {
        let found = self.old.remove(key).or_else(|| self.young.remove(key));
        let Some((key, mut entry)) = found.filter(|(_, entry)| now < entry.dead) else {
            return false;
        };
        (entry.stored, entry.ttl, entry.refreshing) = (now, STALE_TTL, false);
        self.put(key, entry);
        true
    }

    /// True if the entry has not expired, and no refresh was requested for it.
    pub fn is_fresh(&self, key: &[u8], now: u32) -> bool {
        self.young.entries.get(key).is_some_and(|entry| entry.holds(now) && !entry.refreshing)
    }

    /// Whether there is one that could be revived.
    pub fn has_stale(&self, key: &[u8], now: u32) -> bool {
        let found = self.young.entries.get(key).or_else(|| self.old.entries.get(key));
        found.is_some_and(|entry| now < entry.dead && entry.is_good())
    }

    /// Takes back that somebody was told to fetch it anew: the next one who asks is.
    pub fn expect_refresh(&mut self, key: &[u8]) {
        if let Some(entry) = self.young.entries.get_mut(key) {
            entry.refreshing = false;
        }
    }

    pub fn clear(&mut self) {
        (self.young, self.old) = Default::default();
    }

    fn put(&mut self, key: Box<[u8]>, entry: Entry) {
        let bytes = key.len() + entry.message.len() + ENTRY_BYTES;
        if self.young.bytes + bytes > self.limit_bytes / 2 {
            self.old = mem::take(&mut self.young);
        }
        self.young.remove(&key);
        self.young.bytes += bytes;
        self.young.entries.insert(key, entry);
    }
}

impl Generation {
    fn remove(&mut self, key: &[u8]) -> Option<(Box<[u8]>, Entry)> {
        let (key, entry) = self.entries.remove_entry(key)?;
        self.bytes -= key.len() + entry.message.len() + ENTRY_BYTES;
        Some((key, entry))
    }
}

impl Entry {
    /// Reads an upstream's answer to a question whose name, type and class take `question_bytes`.
    /// `None`: it does not read.
    pub fn read(message: &[u8], question_bytes: usize, now: u32) -> Option<Self> {
        let mut message = message.get(..message.len().min(MESSAGE_MAX_BYTES))?.to_vec();
        let answers = u16_at(&message, Section::Answer as usize)?;
        let authorities = u16_at(&message, Section::Authority as usize)?;
        let others = u16_at(&message, Section::Additional as usize)?;
        let mut at = HEADER_BYTES + question_bytes;
        let (mut ttl, mut negative_ttl) = (TTL_MAX, NEGATIVE_TTL_MAX);
        for _ in 0..answers.checked_add(authorities)? {
            let record = Record::read(&message, at)?;
            ttl = ttl.min(record.ttl);
            if record.kind == kind::SOA {
                let minimum = crate::wire::u32_at(&message, record.data.end.checked_sub(4)?)?;
                negative_ttl = negative_ttl.min(minimum).min(record.ttl);
            }
            at = record.data.end;
        }
        // Of the others, those before the OPT record, which is of one hop only.
        let mut kept = 0;
        for _ in 0..others {
            let record = Record::read(&message, at)?;
            if record.kind == kind::OPT {
                break;
            }
            (at, kept) = (record.data.end, kept + 1);
        }
        message.truncate(at);
        message.get_mut(10..12)?.copy_from_slice(&u16::to_be_bytes(kept));
        let mut entry =
            Self { message: message.into(), stored: now, ttl, dead: 0, refreshing: false };
        if entry.rcode() == rcode::NXDOMAIN || answers == 0 {
            entry.ttl = negative_ttl;
        }
        entry.ttl = entry.ttl.max(TTL_MIN);
        entry.dead = now.saturating_add(entry.ttl).saturating_add(STALE_SECONDS);
        Some(entry)
    }

    /// Whether it says something, be it that there is nothing.
    pub fn is_good(&self) -> bool {
        is_good(&self.message)
    }

    /// That nobody could tell. A failure is remembered for a moment (RFC 9520).
    pub fn failure(question: &Question, now: u32) -> Self {
        let mut message = vec![0; HEADER_BYTES];
        message[3] = rcode::SERVFAIL;
        message[5] = 1;
        message.extend(question.name.as_bytes());
        message.extend(question.kind.to_be_bytes());
        message.extend(crate::wire::CLASS_IN.to_be_bytes());
        let dead = now.saturating_add(TTL_MIN);
        Self { message: message.into(), stored: now, ttl: TTL_MIN, dead, refreshing: false }
    }

    pub fn rcode(&self) -> u8 {
        self.message.get(3).copied().unwrap_or(rcode::SERVFAIL) & 0xf
    }

    fn holds(&self, now: u32) -> bool {
        now.wrapping_sub(self.stored) < self.ttl
    }

    /// Gives the records of the answer as they are: names in them point to the same places, since
    /// the question is as long here as there.
    pub fn replay(&self, question_bytes: usize, now: u32, to: &mut Writer<'_>) {
        to.rcode(self.rcode());
        let begin = HEADER_BYTES + question_bytes;
        let age = now.wrapping_sub(self.stored);
        let (out, limit) = to.raw();
        out.extend(self.message.get(begin..).unwrap_or_default());
        let mut at = begin;
        for section in [Section::Answer, Section::Authority, Section::Additional] {
            let count = u16_at(&self.message, section as usize).unwrap_or(0);
            for written in 0..count {
                let (out, _) = to.raw();
                let record = Record::read(out, at).filter(|record| record.data.end <= limit);
                let Some(record) = record else {
                    out.truncate(at);
                    to.count(section, written);
                    if section != Section::Additional {
                        to.truncated();
                    }
                    return;
                };
                let ttl = record.ttl.min(self.ttl).saturating_sub(age);
                if let Some(place) = out.get_mut(record.ttl_at..record.ttl_at + 4) {
                    place.copy_from_slice(&ttl.to_be_bytes());
                }
                at = record.data.end;
            }
            to.count(section, count);
        }
    }

    /// The addresses at the end of the answer's chain of names, with the chain: each record with
    /// its owner, type, seconds and data, whose names are whole.
    pub fn chain(&self, now: u32) -> Vec<(Name, u16, u32, Vec<u8>)> {
        let message = &self.message[..];
        let read = || {
            let mut at = skip(message, QUESTION_AT)? + 4;
            let age = now.wrapping_sub(self.stored);
            let mut chain = Vec::new();
            for _ in 0..u16_at(message, Section::Answer as usize)? {
                let (owner, _) = Name::read(message, at)?;
                let record = Record::read(message, at)?;
                let data = match record.kind {
                    kind::A | kind::AAAA => message.get(record.data.clone())?.to_vec(),
                    kind::CNAME => Name::read(message, record.data.start)?.0.as_bytes().to_vec(),
                    _ => Vec::new(),
                };
                let ttl = record.ttl.min(self.ttl).saturating_sub(age);
                if !data.is_empty() {
                    chain.push((owner, record.kind, ttl, data));
                }
                at = record.data.end;
            }
            Some(chain)
        };
        read().unwrap_or_default()
    }

    /// True if the answer section has an A or AAAA record. A CNAME alone is not an address.
    pub fn has_address(&self) -> bool {
        let find = || {
            let mut at = skip(&self.message, QUESTION_AT)? + 4;
            for _ in 0..u16_at(&self.message, Section::Answer as usize)? {
                let record = Record::read(&self.message, at)?;
                if matches!(record.kind, kind::A | kind::AAAA) {
                    return Some(());
                }
                at = record.data.end;
            }
            None
        };
        find().is_some()
    }

    /// Whether a message is cut short and its sender wants to be asked by TCP.
    pub fn is_truncated(message: &[u8]) -> bool {
        u16_at(message, 2).is_some_and(|flags| flags & flag::TRUNCATED != 0)
    }
}

pub fn is_good(message: &[u8]) -> bool {
    let code = message.get(3).map(|flags| flags & 0xf);
    matches!(code, Some(rcode::NOERROR | rcode::NXDOMAIN))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn question(name: &str) -> Question {
        Question::plain(Name::from_text(name).expect("a name"), kind::A)
    }

    /// One address with a time to live, an SOA record, an OPT record.
    fn answer(question: &Question, ttl: u32) -> (Vec<u8>, usize) {
        let mut message = Entry::failure(question, 0).message.to_vec();
        (message[3], message[7], message[11]) = (0, 1, 1);
        let question_bytes = message.len() - HEADER_BYTES;
        message.extend([0xc0, 12, 0, 1, 0, 1]);
        message.extend(ttl.to_be_bytes());
        message.extend([0, 4, 192, 0, 2, 1]);
        message.extend([0, 0, 41, 4, 208, 0, 0, 0, 0, 0, 0]);
        (message, question_bytes)
    }

    #[test]
    fn an_answer_holds_for_its_time_and_can_be_revived() {
        let (question, mut cache) = (question("a.example"), Cache::new(1 << 20));
        let (message, question_bytes) = answer(&question, 60);
        let key = question.key();
        cache.store(&key, Entry::read(&message, question_bytes, 100).expect("reads"));
        assert!(cache.get(&key, 159).is_some_and(|known| known.refresh));
        assert!(cache.get(&key, 159).is_some_and(|known| !known.refresh), "only one is told");
        assert!(cache.get(&key, 160).is_none());
        assert!(cache.has_stale(&key, 160) && cache.revive(&key, 200));
        assert!(cache.get(&key, 229).is_some() && cache.get(&key, 230).is_none());
        assert!(!cache.revive(&key, 100 + 60 + STALE_SECONDS));
    }

    #[tokio::test]
    async fn a_fresh_entry_is_fetched_again_only_for_a_refresh() {
        let (question, cache) =
            (question("a.example"), parking_lot::Mutex::new(Cache::new(1 << 20)));
        let (key, (message, bytes)) = (question.key(), answer(&question, 600));
        let locked = || cache.lock();
        locked().store(&key, Entry::read(&message, bytes, 0).expect("reads"));
        // Without upstreams a fetch fails, and gives the entry the TTL of a stale one.
        let forwarder = crate::forward::Forwarder::new("/dev/null".into(), vec![]);
        forwarder.configure(vec![], vec![(question.name.clone(), vec![])]);
        forwarder.fetch(&question, &cache, || 1).await;
        assert!(locked().get(&key, 599).is_some_and(|known| known.refresh));
        forwarder.fetch(&question, &cache, || 599).await;
        assert!(locked().get(&key, 610).is_some());
    }

    #[test]
    fn memory_is_bounded_and_what_is_asked_for_stays() {
        let mut cache = Cache::new(64 << 10);
        let hot = question("hot.example");
        let (message, bytes) = answer(&hot, 600);
        cache.store(&hot.key(), Entry::read(&message, bytes, 0).expect("reads"));
        for n in 0..10_000 {
            let cold = question(&format!("n{n}.example"));
            let (message, bytes) = answer(&cold, 600);
            cache.store(&cold.key(), Entry::read(&message, bytes, 0).expect("reads"));
            assert!(cache.young.bytes + cache.old.bytes <= 64 << 10);
            if n % 50 == 0 {
                assert!(cache.get(&hot.key(), 1).is_some(), "after {n}");
            }
        }
        let counted: usize =
            cache.young.entries.iter().map(|(k, e)| k.len() + e.message.len()).sum();
        assert_eq!(cache.young.bytes, counted + ENTRY_BYTES * cache.young.entries.len());
    }
}
