//! The `PodScheduled` condition of kube-scheduler, and of skiff's scheduler.

/// Why the scheduler has rejected some of the nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unschedulable {
    InsufficientResources,
    NoNodes,
    TooManyPods,
    HostPort,
    PodAntiAffinity,
    PodAffinity,
    TopologySpread,
    VolumeNodeAffinity,
    NoVolume,
    InsufficientStorage,
    /// Only skiff's scheduler has this reason.
    NoClusterDns,
}

const PHRASES: [(&str, Unschedulable); 11] = [
    ("Insufficient", Unschedulable::InsufficientResources),
    ("no nodes available", Unschedulable::NoNodes),
    ("Too many pods", Unschedulable::TooManyPods),
    ("free ports", Unschedulable::HostPort),
    ("anti-affinity", Unschedulable::PodAntiAffinity),
    ("pod affinity", Unschedulable::PodAffinity),
    ("topology spread", Unschedulable::TopologySpread),
    ("PersistentVolume's node affinity", Unschedulable::VolumeNodeAffinity),
    ("persistent volumes to bind", Unschedulable::NoVolume),
    ("free storage", Unschedulable::InsufficientStorage),
    ("cluster DNS", Unschedulable::NoClusterDns),
];

/// Removes the end of the message, which repeats the reasons for the preemption attempt.
pub fn without_preemption(message: &str) -> &str {
    message.split(" preemption:").next().unwrap_or_default()
}

pub fn reasons(message: &str) -> Vec<Unschedulable> {
    let message = without_preemption(message);
    let found = PHRASES.into_iter().filter(|(phrase, _)| message.contains(phrase));
    found.map(|(_, reason)| reason).collect()
}
