//! Values of enums that fields of several kinds have, in the order in which upstream's messages
//! name them.

pub(crate) const ACCESS_MODE: &[&str] =
    &["ReadOnlyMany", "ReadWriteMany", "ReadWriteOnce", "ReadWriteOncePod"];
pub(crate) const PREEMPTION_POLICY: &[&str] = &["PreemptLowerPriority", "Never"];
pub(crate) const PROTOCOL: &[&str] = &["SCTP", "TCP", "UDP"];
pub(crate) const RECLAIM_POLICY: &[&str] = &["Delete", "Recycle", "Retain"];
pub(crate) const TAINT_EFFECT: &[&str] = &["NoSchedule", "PreferNoSchedule", "NoExecute"];
pub(crate) const UPDATE_STRATEGY: &[&str] = &["RollingUpdate", "OnDelete"];
pub(crate) const VOLUME_MODE: &[&str] = &["Block", "Filesystem"];
