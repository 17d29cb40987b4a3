//! An object's JSON in memory. A large one that nobody reads is kept compressed.
//!
//! EndpointSlices and CustomResourceDefinitions are most of a small cluster's bytes. They shrink to
//! an eighth, and after the parts have seen them once they are seldom read again.
//!
//! ```text
//! written ──▶ plain ──two calls of `compress_if_unread`, no read between──▶ compressed
//!               ▲──────────────────────── a read ─────────────────────────────┘
//! ```
//!
//! An object can also be compressed against a similar one. That form is permanent, because reading
//! it costs little more than a copy.

use std::borrow::Cow;
use std::fmt;
use std::io::{Read, Write};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use flate2::Compression;
use flate2::bufread::DeflateDecoder;
use flate2::write::DeflateEncoder;
use parking_lot::{Mutex, MutexGuard};

/// Less would save little, and a list of thousands would wait for each of them.
const COMPRESSED_FROM_BYTES: usize = 4 << 10;

/// The smallest JSON that [`Json::compress_with`] compresses.
const LARGE_BYTES: usize = 1 << 10;

/// Shared bytes: a clone copies nothing.
#[derive(Clone)]
pub struct Json(Size);

#[derive(Clone)]
enum Size {
    Small(Bytes),
    Large { len: usize, form: Arc<Shared> },
}

struct Shared {
    form: Mutex<Form>,
    /// See [`Json::insertions`].
    insertions: OnceLock<Box<[u8]>>,
}

enum Form {
    Plain {
        bytes: Bytes,
        was_read: bool,
    },
    Compressed(Box<[u8]>),
    Delta {
        dictionary: Bytes,
        lz4: Box<[u8]>,
    },
    /// Such as an archive in a Secret.
    Incompressible(Bytes),
}

impl Json {
    /// The JSON. What was compressed is plain from now on, so that many readers share one copy.
    pub fn bytes(&self) -> Cow<'_, Bytes> {
        match &self.0 {
            Size::Small(bytes) => Cow::Borrowed(bytes),
            Size::Large { len, form } => Cow::Owned(lock(form).read(*len)),
        }
    }

    /// Returns the result of `find`: what the REST API inserts into this JSON when it sends it.
    /// Large JSON keeps the result, so that it is parsed once for all lists and watchers.
    #[doc(hidden)]
    pub fn insertions(&self, find: impl FnOnce() -> Vec<u8>) -> Cow<'_, [u8]> {
        match &self.0 {
            Size::Small(_) => Cow::Owned(find()),
            Size::Large { form, .. } => {
                Cow::Borrowed(form.insertions.get_or_init(|| find().into()))
            }
        }
    }

    /// Of the plain JSON, in bytes.
    pub fn len(&self) -> usize {
        match &self.0 {
            Size::Small(bytes) => bytes.len(),
            Size::Large { len, .. } => *len,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether [`Json::compress_if_unread`] has anything left to do.
    pub fn is_compressible(&self) -> bool {
        self.len() >= COMPRESSED_FROM_BYTES && self.is_plain()
    }

    /// True if the JSON is uncompressed, and large enough for [`Json::compress_with`].
    pub fn is_plain(&self) -> bool {
        match &self.0 {
            Size::Small(_) => false,
            Size::Large { form, .. } => matches!(*lock(form), Form::Plain { .. }),
        }
    }

    /// Keeps only what differs from `dictionary`, if that at least halves the size. Returns true if
    /// it did.
    pub fn compress_with(&self, dictionary: &Bytes) -> bool {
        let Size::Large { len, form } = &self.0 else { return false };
        let mut form = lock(form);
        let Form::Plain { bytes, .. } = &*form else { return false };
        let lz4 = lz4_flex::block::compress_with_dict(bytes, dictionary);
        let is_worthwhile = lz4.len() <= len / 2;
        if is_worthwhile {
            *form = Form::Delta { dictionary: dictionary.clone(), lz4: lz4.into() };
        }
        is_worthwhile
    }

    /// Compresses the JSON unless it was read since the last call. Takes some ten milliseconds for
    /// a megabyte.
    pub fn compress_if_unread(&self) {
        let Size::Large { len: COMPRESSED_FROM_BYTES.., form } = &self.0 else { return };
        let mut form = lock(form);
        match &mut *form {
            Form::Plain { was_read: was_read @ true, .. } => *was_read = false,
            Form::Plain { bytes, .. } => *form = compressed(bytes),
            Form::Compressed(_) | Form::Delta { .. } | Form::Incompressible(_) => {}
        }
    }
}

impl Form {
    fn read(&mut self, len: usize) -> Bytes {
        let bytes: Bytes = match self {
            Self::Incompressible(bytes) => return bytes.clone(),
            Self::Delta { dictionary, lz4 } => {
                let plain = lz4_flex::block::decompress_with_dict(lz4, len, dictionary);
                return plain.expect("this process compressed it").into();
            }
            Self::Plain { bytes, was_read } => {
                *was_read = true;
                return bytes.clone();
            }
            Self::Compressed(deflated) => {
                let mut plain = vec![0; len];
                let read = DeflateDecoder::new(&deflated[..]).read_exact(&mut plain);
                read.expect("what this process has deflated inflates");
                plain.into()
            }
        };
        *self = Self::Plain { bytes: bytes.clone(), was_read: true };
        bytes
    }
}

fn compressed(plain: &Bytes) -> Form {
    let mut encoder = DeflateEncoder::new(Vec::new(), Compression::new(2));
    match encoder.write_all(plain).and_then(|()| encoder.finish()) {
        // A copy: the encoder's buffer would keep its place between what was just freed.
        Ok(deflated) if deflated.len() <= plain.len() / 2 => Form::Compressed(deflated[..].into()),
        _ => Form::Incompressible(plain.clone()),
    }
}

fn lock(shared: &Shared) -> MutexGuard<'_, Form> {
    shared.form.lock()
}

impl From<Bytes> for Json {
    fn from(bytes: Bytes) -> Self {
        let len = bytes.len();
        if len < LARGE_BYTES {
            return Self(Size::Small(bytes));
        }
        let form = Form::Plain { bytes, was_read: true };
        let shared = Shared { form: Mutex::new(form), insertions: OnceLock::new() };
        Self(Size::Large { len, form: Arc::new(shared) })
    }
}

/// No JSON at all: of an object of which only the index is kept.
impl Default for Json {
    fn default() -> Self {
        Self(Size::Small(Bytes::new()))
    }
}

impl PartialEq for Json {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.bytes() == other.bytes()
    }
}

impl fmt::Debug for Json {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.bytes().fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use sha2::{Digest, Sha256};

    use super::*;

    fn held_bytes(json: &Json) -> usize {
        let Size::Large { len, form } = &json.0 else { return json.len() };
        match &*lock(form) {
            Form::Compressed(held) | Form::Delta { lz4: held, .. } => held.len(),
            _ => *len,
        }
    }

    #[test]
    fn clones_of_large_json_share_their_insertions() {
        let json = Json::from(endpoints(200));
        assert_eq!(*json.insertions(|| vec![1]), [1]);
        json.compress_if_unread();
        json.compress_if_unread();
        assert_eq!(*json.clone().insertions(|| vec![2]), [1]);
    }

    fn endpoints(count: usize) -> Bytes {
        let one = |n| format!(r#"{{"addresses":["10.42.0.{n}"],"conditions":{{"ready":true}}}}"#);
        format!("[{}]", (0..count).map(one).collect::<Vec<_>>().join(",")).into()
    }

    #[test]
    fn what_nobody_reads_shrinks_for_all_holders_and_comes_back_the_same() {
        let plain = endpoints(200);
        let json = Json::from(plain.clone());
        let other_holder = json.clone();
        json.compress_if_unread();
        assert_eq!(held_bytes(&json), plain.len(), "it was just written");
        json.compress_if_unread();
        assert!(held_bytes(&other_holder) < plain.len() / 8);
        assert_eq!((json.len(), json.is_compressible()), (plain.len(), false));

        let (first, second) = (json.bytes(), other_holder.bytes());
        assert_eq!(*first, plain);
        assert_eq!(first.as_ptr(), second.as_ptr(), "readers share one copy");
        assert!(json.is_compressible());
    }

    #[test]
    fn only_a_similar_dictionary_is_used_and_reads_do_not_undo_it() {
        let random =
            |seed: u8| -> Vec<u8> { (0..64).flat_map(|n| Sha256::digest([seed, n])).collect() };
        let plain = Bytes::from([&random(0)[..], b"own"].concat());
        let json = Json::from(plain.clone());
        assert!(!json.compress_with(&random(1).into()) && !json.compress_with(&Bytes::new()));
        assert!(json.is_plain() && json.compress_with(&random(0).into()));
        assert_eq!(*json.bytes(), plain);
        assert!(held_bytes(&json) < 100 && !json.is_plain());
    }

    #[test]
    fn what_is_read_now_and_then_stays_plain() {
        let json = Json::from(endpoints(200));
        for _ in 0..3 {
            json.compress_if_unread();
            assert_eq!(held_bytes(&json), json.len());
            json.bytes();
        }
    }

    #[test]
    fn what_is_small_or_random_stays_plain() {
        let random: Vec<u8> = (0..=255u8).flat_map(|n| Sha256::digest([n])).collect();
        for plain in [endpoints(10), endpoints(50), random.into()] {
            let json = Json::from(plain.clone());
            json.compress_if_unread();
            json.compress_if_unread();
            assert_eq!(json.bytes().as_ptr(), plain.as_ptr());
            assert!(!json.is_compressible());
        }
    }
}
