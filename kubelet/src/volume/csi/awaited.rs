//! Pods whose driver is not there yet.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

#[derive(Debug, Default)]
pub struct AwaitedDrivers(Mutex<Vec<Arc<Notify>>>);

impl AwaitedDrivers {
    /// `wake` is told when another driver is there.
    pub fn wait(&self, wake: &Arc<Notify>) {
        let mut waiting = self.0.lock();
        if !waiting.iter().any(|known| Arc::ptr_eq(known, wake)) {
            waiting.push(wake.clone());
        }
    }

    pub fn wake(&self) {
        let waiting = std::mem::take(&mut *self.0.lock());
        waiting.iter().for_each(|pod| pod.notify_one());
    }
}
