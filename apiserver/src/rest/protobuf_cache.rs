//! Shares an object's protobuf message among lists and watchers.
//!
//! The first such request creates the cache, and a timer drops it. So a server without protobuf
//! clients has neither the memory nor the timer.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use skiff_proto::Object;

use super::accept::Shape;

const LIFETIME: Duration = Duration::from_secs(60);
/// About 15,000 pods. A full cache starts over, so that watchers keep sharing new events.
const MAX_BYTES: usize = 32 << 20;

pub static PROTOBUF_CACHE: ProtobufCache = ProtobufCache::new();

pub struct ProtobufCache(Mutex<Weak<Mutex<Messages>>>);

#[derive(Default)]
struct Messages {
    /// By the object's address, which the weak reference keeps from being reused. Each revision and
    /// API version of an object is an allocation of its own.
    by_object: HashMap<(usize, Shape), (Weak<Object>, Bytes)>,
    bytes: usize,
}

impl ProtobufCache {
    const fn new() -> Self {
        Self(Mutex::new(Weak::new()))
    }

    pub fn get_or_encode(
        &self,
        object: &Arc<Object>,
        shape: Shape,
        encode: impl FnOnce() -> Option<Vec<u8>>,
    ) -> Option<Bytes> {
        let (messages, key) = (self.current(), (Arc::as_ptr(object).addr(), shape));
        if let Some((_, message)) = messages.lock().by_object.get(&key) {
            return Some(message.clone());
        }
        // The copy has no spare capacity.
        let message = Bytes::copy_from_slice(&encode()?);
        let (mut messages, bytes) = (messages.lock(), message.len() + size_of::<Object>());
        if messages.bytes + bytes > MAX_BYTES {
            *messages = Messages::default();
        }
        messages.bytes += bytes;
        messages.by_object.insert(key, (Arc::downgrade(object), message.clone()));
        Some(message)
    }

    fn current(&self) -> Arc<Mutex<Messages>> {
        let mut current = self.0.lock();
        current.upgrade().unwrap_or_else(|| {
            let messages = Arc::default();
            *current = Arc::downgrade(&messages);
            let owned = messages.clone();
            skiff_kit::spawn(async move {
                tokio::time::sleep(LIFETIME).await;
                drop(owned);
                skiff_kit::memory::give_back();
            });
            messages
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_message_is_shared_until_the_cache_expires_or_fills_up() {
        let (cache, object) = (ProtobufCache::new(), Arc::default());
        let length = |object: &Arc<Object>, shape, if_encoded| {
            cache.get_or_encode(object, shape, || Some(vec![0; if_encoded])).map(|m| m.len())
        };
        assert_eq!(length(&object, Shape::Whole, 1), Some(1));
        assert_eq!(length(&object, Shape::Whole, 2), Some(1));
        assert_eq!(length(&object, Shape::Metadata, 3), Some(3));
        for n in 4..100 {
            assert_eq!(length(&Arc::default(), Shape::Whole, n), Some(n), "a reused address");
        }

        tokio::time::sleep(2 * LIFETIME).await;
        assert_eq!(Arc::weak_count(&object), 0);
        assert_eq!(length(&object, Shape::Whole, 4), Some(4));
        length(&Arc::default(), Shape::Whole, MAX_BYTES);
        assert_eq!(Arc::weak_count(&object), 0);
    }
}
