//! NodeVolumeLimits: a node takes as many volumes of a CSI driver as the driver can have there.

use std::collections::{BTreeMap, BTreeSet};

use skiff_proto::csi::migration;
use skiff_proto::storage::{LOCAL, NO_PROVISIONER};

use crate::framework::{ClusterEvent, Filter, NodeFilter, Verdict};
use crate::nodes::Nodes;
use crate::pod::PodInfo;
use crate::storage::Storage;

pub struct NodeVolumeLimits;

const EXCEEDED: &str = "node(s) exceed max volume count";

/// Volumes by their drivers. One that is still to be made goes by its claim.
type ByDriver = BTreeMap<String, BTreeSet<String>>;

fn add(all: &mut ByDriver, storage: &Storage, pod: &PodInfo) {
    for (wanted, claim) in storage.claims(pod) {
        let Some(claim) = claim else { continue };
        let known = storage.volume(&claim.volume);
        let (driver, volume) = match (known, storage.class(&claim.class)) {
            (Some(volume), _) => match &volume.driven {
                Some(driven) => driven.clone(),
                None => continue,
            },
            (None, Some(class)) => {
                let driver = migration::provisioner(&class.provisioner);
                (driver.to_owned(), format!("{}/{}", pod.key.namespace, wanted.name))
            }
            (None, None) => continue,
        };
        if driver != LOCAL && driver != NO_PROVISIONER {
            all.entry(driver).or_default().insert(volume);
        }
    }
}

impl Filter for NodeVolumeLimits {
    fn prepare<'a>(&'a self, pod: &'a PodInfo, nodes: &'a Nodes) -> Option<NodeFilter<'a>> {
        let (storage, mut wanted) = (&nodes.storage, ByDriver::new());
        add(&mut wanted, storage, pod);
        let is_limited = wanted.keys().any(|driver| storage.has_limits(driver));
        if !is_limited {
            return None;
        }
        Some(Box::new(move |node| {
            let limits = |driver: &str| storage.volume_limit(&node.info.name, driver);
            if wanted.keys().all(|driver| limits(driver).is_none()) {
                return Verdict::Fits;
            }
            let mut used = ByDriver::new();
            node.pods.values().for_each(|other| add(&mut used, storage, other));
            // The volume of a deleted pod counts until it is detached.
            let attached = storage.attached_to(&node.info.name);
            for (driver, volume) in attached.filter_map(|volume| volume.driven.clone()) {
                used.entry(driver).or_default().insert(volume);
            }
            let fits = |(driver, volumes): (&String, &BTreeSet<String>)| {
                let none = BTreeSet::new();
                let used = used.get(driver).unwrap_or(&none);
                let new = volumes.difference(used).count();
                new == 0 || limits(driver).is_none_or(|limit| used.len() + new <= limit)
            };
            match wanted.iter().all(fits) {
                true => Verdict::Fits,
                false => Verdict::unschedulable(EXCEEDED),
            }
        }))
    }

    fn may_help(&self, event: &ClusterEvent<'_>, _: &PodInfo) -> bool {
        matches!(
            event,
            ClusterEvent::StorageChanged | ClusterEvent::PodRemoved(_) | ClusterEvent::NodeAdded(_)
        )
    }
}
