//! What the allocated claims use of each device.

use std::collections::{BTreeMap, HashMap};

use skiff_proto::model::device::Allocation;

use crate::pool::PoolId;

#[derive(Debug, Default)]
pub(crate) struct DeviceUse {
    /// The allocations that have the device to themselves.
    pub exclusive: i64,
    shares: i64,
    /// What the shares take of each capacity, in billionths.
    pub consumed: BTreeMap<String, i128>,
}

/// Has only the devices that are in use, by name.
pub(crate) type PoolUse = HashMap<String, DeviceUse>;

#[derive(Debug, Default)]
pub(crate) struct Usage(HashMap<PoolId, PoolUse>);

impl Usage {
    pub fn of(&self, pool: &PoolId) -> Option<&PoolUse> {
        self.0.get(pool)
    }

    /// Adds an allocation if `sign` is 1, and removes it if it is -1.
    pub fn count(&mut self, allocation: &Allocation, sign: i64) {
        // Admin access does not keep others from a device.
        for result in allocation.devices.results.iter().filter(|result| !result.admin_access) {
            let id = PoolId { driver: result.driver.clone(), name: result.pool.clone() };
            let pool = self.0.entry(id.clone()).or_default();
            let device = pool.entry(result.device.clone()).or_default();
            if result.share_id.is_empty() {
                device.exclusive += sign;
            } else {
                device.shares += sign;
            }
            for (name, amount) in &result.consumed_capacity {
                *device.consumed.entry(name.clone()).or_default() +=
                    amount.nanos() * i128::from(sign);
            }
            if device.exclusive == 0 && device.shares == 0 {
                pool.remove(&result.device);
            }
            if pool.is_empty() {
                self.0.remove(&id);
            }
        }
    }
}
