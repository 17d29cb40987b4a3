//! How much of a device's capacities a request takes.

use skiff_proto::Quantity;
use skiff_proto::model::device::{CapacityPolicy, Device, DeviceOption};

/// One amount for each of the device's capacities, in their order. `None` if the device could not
/// satisfy the request even if it were unused.
pub(crate) fn amounts(option: &DeviceOption, device: &Device) -> Option<Vec<Quantity>> {
    let requests = &option.capacity.requests;
    if !requests.keys().all(|name| device.capacity.contains_key(name)) {
        return None;
    }
    let mut amounts = Vec::with_capacity(device.capacity.len());
    for (name, capacity) in &device.capacity {
        let amount = match (requests.get(name), &capacity.request_policy) {
            (Some(wanted), Some(policy)) => round_up(wanted, policy)?,
            (Some(wanted), None) => wanted.clone(),
            (None, Some(CapacityPolicy { default: Some(default), .. })) => default.clone(),
            (None, _) => capacity.value.clone(),
        };
        if amount.is_negative() || amount > capacity.value {
            return None;
        }
        amounts.push(amount);
    }
    Some(amounts)
}

/// The smallest amount that the policy allows and that covers `wanted`.
fn round_up(wanted: &Quantity, policy: &CapacityPolicy) -> Option<Quantity> {
    let Some(range) = &policy.valid_range else {
        if policy.valid_values.is_empty() {
            return Some(wanted.clone());
        }
        return policy.valid_values.iter().filter(|valid| *valid >= wanted).min().cloned();
    };
    let excess = wanted.nanos() - range.min.nanos();
    let amount = match range.step.as_ref().map(Quantity::nanos) {
        _ if excess <= 0 => range.min.clone(),
        Some(step @ 1..) => {
            range.min.plus(&Quantity::from_nanos((excess + step - 1) / step * step))
        }
        _ => wanted.clone(),
    };
    range.max.as_ref().is_none_or(|max| amount <= *max).then_some(amount)
}
