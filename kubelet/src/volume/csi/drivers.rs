//! The CSIDriver settings that cause periodic calls, and the tasks that wait for a driver.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use skiff_proto::model::CsiDriverSpec;
use tokio::sync::Notify;

#[derive(Debug, Default)]
pub struct CsiDrivers {
    waiting: Mutex<Vec<Weak<Notify>>>,
    specs: Mutex<BTreeMap<String, CsiDriverSpec>>,
    /// Notified when a volume cannot be attached because the node has too many.
    pub limit_exceeded: Notify,
}

impl CsiDrivers {
    /// Notifies `wake` once, when a driver registers or a CSIDriver changes.
    pub fn wait(&self, wake: &Arc<Notify>) {
        let (mut waiting, wake) = (self.waiting.lock(), Arc::downgrade(wake));
        waiting.retain(|known| known.strong_count() > 0 && !known.ptr_eq(&wake));
        waiting.push(wake);
    }

    pub fn wake(&self) {
        let waiting = std::mem::take(&mut *self.waiting.lock());
        waiting.iter().filter_map(Weak::upgrade).for_each(|task| task.notify_one());
    }

    pub fn set_spec(&self, name: &str, spec: Option<CsiDriverSpec>) {
        match spec {
            Some(spec) => self.specs.lock().insert(name.to_owned(), spec),
            None => self.specs.lock().remove(name),
        };
        self.wake();
    }

    /// Those of `drivers` that have `requiresRepublish`.
    pub fn republishing(&self, drivers: &BTreeSet<String>) -> BTreeSet<String> {
        let specs = self.specs.lock();
        let requires = |name: &&String| specs.get(*name).is_some_and(|s| s.requires_republish);
        drivers.iter().filter(requires).cloned().collect()
    }

    /// The `nodeAllocatableUpdatePeriodSeconds` of each driver that has one.
    pub fn limit_periods(&self) -> BTreeMap<String, Duration> {
        let period = |(name, spec): (&String, &CsiDriverSpec)| {
            let seconds = spec.node_allocatable_update_period_seconds?.clamp(10, i32::MAX.into());
            Some((name.clone(), Duration::from_secs(seconds.unsigned_abs())))
        };
        self.specs.lock().iter().filter_map(period).collect()
    }
}
