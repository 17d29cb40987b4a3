//! Keeps the CPU weight of each QoS cgroup equal to the CPU requests of its pods.
//!
//! The kernel divides CPU time among siblings first. With equal weights, all BestEffort pods
//! together would get as much as all Guaranteed pods.

use std::collections::HashMap;

use super::Admission;
use crate::config::Config;
use crate::config::cgroups::Layout;
use crate::host::cgroup::Cgroups;
use crate::pod::resources::{self, Qos};
use crate::ports::Resources;

/// Updates the weights whenever a pod is admitted, resized or finished.
pub(crate) async fn update_forever(admission: &Admission, cgroups: &Cgroups, config: &Config) {
    let changed = admission.on_allocation_change();
    let mut written = HashMap::new();
    loop {
        let pods = admission.allocations();
        for (qos, shares) in resources::qos_shares(pods.iter().map(|pod| &pod.spec)) {
            let has_cgroup = qos != Qos::Guaranteed || config.cgroup_layout == Layout::Legacy;
            if !has_cgroup || written.get(&qos) == Some(&shares) {
                continue;
            }
            let group = resources::qos_cgroup(config, qos);
            let weight = Resources { cpu_shares: Some(shares), ..Resources::default() };
            match cgroups.create(&group, &weight) {
                Ok(()) => _ = written.insert(qos, shares),
                Err(error) => tracing::warn!(%error, "failed to set the CPU weight of a QoS class"),
            }
        }
        drop(pods);
        changed.notified().await;
    }
}
