//! The node's pressure conditions. Eviction sets them, and the node status and admission read them.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use skiff_proto::model::{Pod, Taint};
use skiff_proto::placement::tolerates;
use tokio::sync::Notify;

use crate::config::eviction::Pressure;
use crate::pod::resources::{Qos, qos};
use crate::pod::status::Waiting;
use crate::pod::termination::EVICTED;
use crate::pod::termination::is_critical;

#[derive(Default)]
pub struct NodePressure {
    current: Mutex<BTreeSet<Pressure>>,
    changed: Notify,
}

impl NodePressure {
    pub fn current(&self) -> BTreeSet<Pressure> {
        self.current.lock().clone()
    }

    /// Conditions that are not in `conditions` stay as they are.
    pub fn update(&self, conditions: &BTreeMap<Pressure, bool>) {
        let mut current = self.current.lock();
        for (pressure, on) in conditions {
            let changed = if *on { current.insert(*pressure) } else { current.remove(pressure) };
            if changed {
                self.changed.notify_one();
            }
        }
    }

    /// For one waiter: the node status.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Rejects a new pod that would add to the pressure.
    pub fn admit(&self, pod: &Pod) -> Result<(), Waiting> {
        let current = self.current();
        if current.is_empty() || is_critical(pod) {
            return Ok(());
        }
        let taint = Taint {
            key: "node.kubernetes.io/memory-pressure".into(),
            effect: "NoSchedule".into(),
            ..Default::default()
        };
        if current.iter().eq(&[Pressure::Memory])
            && (qos(&pod.spec) != Qos::BestEffort || tolerates(&pod.spec.tolerations, &taint))
        {
            return Ok(());
        }
        let names: Vec<&str> = current.into_iter().map(Pressure::name).collect();
        let message = format!("Pod was rejected: The node had condition: [{}]. ", names.join(" "));
        Err(Waiting::new(EVICTED, message))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn admission_depends_on_the_conditions() {
        let pods = [
            json!({"containers": [{}]}),
            json!({"containers": [{"resources": {"requests": {"cpu": "1"}}}]}),
            json!({"containers": [{}], "tolerations": [{"operator": "Exists"}]}),
            json!({"containers": [{}], "priority": 2_000_000_000}),
        ];
        let pods: [Pod; 4] =
            pods.map(|spec| serde_json::from_value(json!({"spec": spec})).expect("a pod"));
        let node = NodePressure::default();
        let admitted = || pods.each_ref().map(|pod| node.admit(pod).is_ok());
        assert_eq!(admitted(), [true; 4]);
        node.update(&[(Pressure::Memory, true)].into());
        assert_eq!(admitted(), [false, true, true, true]);
        node.update(&[(Pressure::Disk, true), (Pressure::Pid, false)].into());
        assert_eq!(admitted(), [false, false, false, true]);
        assert_eq!(
            node.admit(&pods[0]).expect_err("rejected").message,
            "Pod was rejected: The node had condition: [MemoryPressure DiskPressure]. "
        );
    }
}
