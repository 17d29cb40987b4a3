//! Which controllers run, in the syntax of kube-controller-manager's `--controllers`. Pure.

use std::collections::BTreeSet;
use std::str::FromStr;

/// What can be turned on or off by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    Acme,
    ApiService,
    AttachDetach,
    AttributesClassProtection,
    Certificates,
    CronJob,
    Csi,
    DaemonSet,
    Deployment,
    DeviceTaint,
    Disruption,
    Endpoints,
    EndpointSlice,
    EndpointSliceMirroring,
    EphemeralVolume,
    GarbageCollector,
    Gateway,
    HorizontalAutoscaler,
    Job,
    LoadBalancer,
    Namespace,
    NodeIpam,
    NodeLifecycle,
    PodGc,
    ReplicaSet,
    ReplicationController,
    ResourceClaim,
    ResourceQuota,
    ServiceAccount,
    ServiceAccountToken,
    StatefulSet,
    VerticalAutoscaler,
    VolumeBinder,
    VolumeProtection,
}

#[derive(Clone, Copy)]
enum Place {
    /// Several controllers of Kubernetes may be one part.
    Here(Part),
    ApiServer,
    Missing,
}

use Place::{ApiServer, Here, Missing};

/// Each controller's name without `-controller`, its earlier name, and where it runs.
const CONTROLLERS: &[(&str, &str, Place)] = &[
    ("bootstrap-signer", "bootstrapsigner", Missing),
    ("certificatesigningrequest-approving", "csrapproving", Missing),
    ("certificatesigningrequest-cleaner", "csrcleaner", Here(Part::Certificates)),
    ("certificatesigningrequest-signing", "csrsigning", ApiServer),
    ("cloud-node-lifecycle", "cloud-node-lifecycle", Missing),
    ("clusterrole-aggregation", "clusterrole-aggregation", ApiServer),
    ("cronjob", "cronjob", Here(Part::CronJob)),
    ("daemonset", "daemonset", Here(Part::DaemonSet)),
    ("deployment", "deployment", Here(Part::Deployment)),
    ("device-taint-eviction", "", Here(Part::DeviceTaint)),
    ("disruption", "disruption", Here(Part::Disruption)),
    ("endpoints", "endpoint", Here(Part::Endpoints)),
    ("endpointslice", "endpointslice", Here(Part::EndpointSlice)),
    ("endpointslice-mirroring", "endpointslicemirroring", Here(Part::EndpointSliceMirroring)),
    ("ephemeral-volume", "ephemeral-volume", Here(Part::EphemeralVolume)),
    ("garbage-collector", "garbagecollector", Here(Part::GarbageCollector)),
    ("horizontal-pod-autoscaler", "horizontalpodautoscaling", Here(Part::HorizontalAutoscaler)),
    ("job", "job", Here(Part::Job)),
    ("namespace", "namespace", Here(Part::Namespace)),
    ("node-ipam", "nodeipam", Here(Part::NodeIpam)),
    ("node-lifecycle", "nodelifecycle", Here(Part::NodeLifecycle)),
    ("node-route", "route", Missing),
    ("persistentvolume-attach-detach", "attachdetach", Here(Part::AttachDetach)),
    ("persistentvolume-binder", "persistentvolume-binder", Here(Part::VolumeBinder)),
    ("persistentvolume-expander", "persistentvolume-expander", Here(Part::VolumeBinder)),
    ("persistentvolume-protection", "pv-protection", Here(Part::VolumeProtection)),
    ("persistentvolumeclaim-protection", "pvc-protection", Here(Part::VolumeProtection)),
    ("pod-garbage-collector", "podgc", Here(Part::PodGc)),
    ("replicaset", "replicaset", Here(Part::ReplicaSet)),
    ("replicationcontroller", "replicationcontroller", Here(Part::ReplicationController)),
    ("resourceclaim", "resource-claim-controller", Here(Part::ResourceClaim)),
    ("resourcequota", "resourcequota", Here(Part::ResourceQuota)),
    ("root-ca-certificate-publisher", "root-ca-cert-publisher", Here(Part::ServiceAccount)),
    ("service-cidr", "", ApiServer),
    ("service-lb", "service", Here(Part::LoadBalancer)),
    ("serviceaccount", "serviceaccount", Here(Part::ServiceAccount)),
    ("serviceaccount-token", "serviceaccount-token", Here(Part::ServiceAccountToken)),
    ("skiff-acme", "", Here(Part::Acme)),
    ("skiff-apiservice", "", Here(Part::ApiService)),
    ("skiff-csi", "", Here(Part::Csi)),
    ("skiff-gateway", "", Here(Part::Gateway)),
    ("skiff-vertical-pod-autoscaler", "", Here(Part::VerticalAutoscaler)),
    ("statefulset", "statefulset", Here(Part::StatefulSet)),
    ("taint-eviction", "", Here(Part::NodeLifecycle)),
    ("token-cleaner", "tokencleaner", Missing),
    ("ttl", "ttl", Missing),
    ("ttl-after-finished", "ttl-after-finished", Here(Part::Job)),
    ("volumeattributesclass-protection", "", Here(Part::AttributesClassProtection)),
];

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SelectionError {
    #[error("{0:?} is not a controller: use *, or these names with or without a leading -: {names}", names = available())]
    Unknown(String),
    #[error("skiff does not have {0}")]
    Missing(String),
    #[error("{0} runs in the API server, and cannot be turned off")]
    InApiServer(String),
    #[error(
        "{off}-controller cannot be turned off while {on}-controller runs, because skiff runs them as one"
    )]
    Inseparable { off: &'static str, on: &'static str },
}

fn parts() -> impl Iterator<Item = (&'static str, Part)> {
    CONTROLLERS.iter().filter_map(|(name, _, place)| match place {
        Here(part) => Some((*name, *part)),
        ApiServer | Missing => None,
    })
}

fn available() -> String {
    Vec::from_iter(parts().map(|(name, _)| format!("{name}-controller"))).join(", ")
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Selection(BTreeSet<Part>);

impl Selection {
    /// Garbage collection, namespace deletion and the removal of protection finalizers.
    pub fn for_deletions() -> Self {
        let protection = [Part::VolumeProtection, Part::AttributesClassProtection];
        Self([Part::GarbageCollector, Part::Namespace].into_iter().chain(protection).collect())
    }

    pub(crate) fn has(&self, part: Part) -> bool {
        self.0.contains(&part)
    }
}

impl Default for Selection {
    fn default() -> Self {
        Self(parts().map(|(_, part)| part).collect())
    }
}

impl FromStr for Selection {
    type Err = SelectionError;

    fn from_str(list: &str) -> Result<Self, SelectionError> {
        let entries: Vec<&str> = list.split(',').map(str::trim).collect();
        let mut on = Vec::new();
        let mut off = Vec::new();
        for &entry in entries.iter().filter(|entry| !matches!(**entry, "" | "*")) {
            let is_on = !entry.starts_with('-');
            let given = entry.strip_prefix('-').unwrap_or(entry);
            let found = CONTROLLERS.iter().find(|(name, earlier, _)| {
                given.strip_suffix("-controller") == Some(*name)
                    || given == *earlier && !given.is_empty()
            });
            let &(name, _, place) = found.ok_or_else(|| SelectionError::Unknown(entry.into()))?;
            match (place, is_on) {
                (Here(part), true) => on.push((name, part)),
                (Here(part), false) => off.push((name, part)),
                (Missing, true) => return Err(SelectionError::Missing(given.into())),
                (ApiServer, false) => return Err(SelectionError::InApiServer(given.into())),
                (Missing, false) | (ApiServer, true) => {}
            }
        }
        if entries.contains(&"*") {
            on.extend(parts());
        }
        on.retain(|controller| !off.contains(controller));
        // The binder also removes the protection finalizers.
        let includes = |running: Part, other: Part| {
            running == other || (running, other) == (Part::VolumeBinder, Part::VolumeProtection)
        };
        for &(off, other) in &off {
            if let Some(&(on, _)) = on.iter().find(|(_, running)| includes(*running, other)) {
                return Err(SelectionError::Inseparable { off, on });
            }
        }
        Ok(Self(on.into_iter().map(|(_, part)| part).collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_name_controllers_as_kubernetes_does() {
        let parse = |list: &str| list.parse::<Selection>();
        assert_eq!(parse("*,-tokencleaner"), Ok(Selection::default()));
        let some = parse("deployment-controller, replicaset,clusterrole-aggregation");
        assert_eq!(some, Ok(Selection([Part::Deployment, Part::ReplicaSet].into())));
        let most = parse("*,-job,-ttl-after-finished-controller").expect("a selection");
        assert!(most.has(Part::CronJob) && !most.has(Part::Job));
    }

    #[test]
    fn a_list_that_cannot_be_followed_is_rejected() {
        let error = |list: &str| list.parse::<Selection>().expect_err(list);
        assert_eq!(error("deploy"), SelectionError::Unknown("deploy".into()));
        assert_eq!(error("-"), SelectionError::Unknown("-".into()));
        assert_eq!(error("ttl"), SelectionError::Missing("ttl".into()));
        assert_eq!(error("-csrsigning"), SelectionError::InApiServer("csrsigning".into()));
        let together = SelectionError::Inseparable { off: "job", on: "ttl-after-finished" };
        assert_eq!(error("*,-job"), together);
        let error = error("persistentvolume-binder,-pv-protection");
        assert!(matches!(error, SelectionError::Inseparable { .. }));
    }
}
