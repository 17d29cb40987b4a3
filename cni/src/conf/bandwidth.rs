//! `runtimeConfig.bandwidth`. Rates are in bits per second, and bursts in bits.

use crate::bandwidth::{Bandwidth, Limit};
use crate::gojson::{Faults, Fields};

/// Kubernetes has no setting for the burst, so runtimes pass the largest 32-bit number. Taken literally, it would let
/// hundreds of megabytes through at full speed.
const UNSET_BURST_BITS: u64 = i32::MAX as u64;

pub fn read(runtime: &Fields<'_>, faults: &mut Faults) -> Bandwidth {
    let fields = runtime.object("bandwidth", faults);
    let mut number = |key| fields.bounded::<u64>(key, 0..=i64::MAX, faults).filter(|n| *n > 0);
    let mut limit = |rate, burst| {
        let burst_bits = number(burst).filter(|bits| *bits < UNSET_BURST_BITS);
        number(rate).map(|bits_per_second| Limit { bits_per_second, burst_bits })
    };
    Bandwidth {
        ingress: limit("ingressRate", "ingressBurst"),
        egress: limit("egressRate", "egressBurst"),
    }
}
