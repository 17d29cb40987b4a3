//! What the cluster has recorded: changes, ended pods, failed connections and resource usage. See
//! `docs/history.md` for the subresources that serve them.

use serde_json::Value;

use crate::Timestamp;

/// As the name of a Namespace, it selects the records of the whole cluster.
pub const ALL_NAMESPACES: &str = "*";
/// The time that one value of a `ContainerHistory` covers.
pub const USAGE_STEP_SECONDS: i64 = 900;

model! {
    /// The subresource `history`. The oldest change is first.
    History {
        changes: Vec<Change>,
        /// How long the server keeps a change. 0 if it records none.
        retention_seconds: u64,
    }
    Change {
        time: Option<Timestamp>,
        user: String,
        /// One of the constants of this type.
        verb: String,
        api_version: String,
        kind: String,
        /// Such as `pods` or `deployments.apps`.
        resource: String,
        namespace: String,
        name: String,
        uid: String,
        /// In the order in which they can be undone.
        fields: Vec<FieldChange>,
        /// The fields that did not fit. For `OMITTED`, the changes that did not.
        omitted: u32,
        /// A deleted object, unless it is a Secret, is large or has a controller.
        manifest: Option<Value>,
        /// Set when the write removed a pod that had a node.
        ended: Option<EndedPod>,
    }
    FieldChange {
        /// For people: `spec.containers[app].image`.
        path: String,
        /// For JSON Patch: `/spec/containers/0/image`.
        pointer: String,
        /// `add`, `remove` or `replace`.
        op: String,
        old: Option<Value>,
        new: Option<Value>,
        /// The values are secret and missing, or large and shortened.
        partial: bool,
    }
    EndedPod {
        node: String,
        /// See `workload`.
        workload: String,
        /// The UID of its controller.
        owner_uid: String,
        phase: String,
        /// From its status or its `DisruptionTarget` condition.
        reason: String,
        message: String,
        containers: Vec<EndedContainer>,
    }
    EndedContainer {
        name: String,
        init: bool,
        restarts: u32,
        /// Of its last run. `None` if no run has ended.
        exit_code: Option<i32>,
        reason: String,
    }

    /// The subresource `lastlog` of a pod that no longer exists.
    LastLog { node: String, containers: Vec<LastContainerLog> }
    /// Each line begins with its timestamp.
    LastContainerLog { name: String, init: bool, current: String, previous: String }

    /// What the API server requests from a node.
    RecordsQuery {
        /// Empty for all.
        namespace: String,
        /// One of the constants of `Records`.
        subresource: String,
    }
    /// The subresources `connections`, `usage` and `volumes` of a Namespace.
    Records {
        drops: Vec<DroppedConnection>,
        filtered: Vec<FilteredPod>,
        lookups: Vec<FailedLookup>,
        responses: Vec<RouteResponses>,
        containers: Vec<ContainerHistory>,
        volumes: Vec<VolumeUsage>,
        /// The nodes whose records are missing.
        unavailable: Vec<UnavailableNode>,
    }
    UnavailableNode { node: String, message: String }
    /// A connection that NetworkPolicies have dropped, and still would.
    DroppedConnection {
        from: ConnectionEnd,
        to: ConnectionEnd,
        protocol: String,
        port: u16,
        /// The policies isolate the sender, and not the receiver.
        egress: bool,
        /// They are in the namespace of the end that they isolate.
        policies: Vec<String>,
        packets: u64,
        /// Of the latest packet.
        age_seconds: u64,
    }
    /// A pod at whose interface the source address check has dropped packets, in either direction.
    FilteredPod { namespace: String, pod: String, packets: u64 }
    /// It has only an address if it is not a pod, or if the user may not read the pod.
    ConnectionEnd { address: String, namespace: String, pod: String }
    FailedLookup {
        namespace: String,
        pod: String,
        /// Empty from a node of an earlier release.
        pod_uid: String,
        node: String,
        /// Empty if it is, or may be, a part of a Secret's value.
        name: String,
        /// The Secret and the key that have the name: `db/url`. The key is `ANY_KEY` if the name
        /// only may have come from that Secret.
        secret_key: String,
        /// True if no upstream server has responded, and false if the name does not exist.
        server_failure: bool,
        queries: u32,
        age_seconds: u64,
    }
    /// The responses of an Ingress or a route in the last hour, or since it last changed.
    RouteResponses {
        kind: String,
        namespace: String,
        name: String,
        requests: u64,
        client_errors: u64,
        server_errors: u64,
        last_client_error: u16,
        last_server_error: u16,
    }
    /// The lists have one value for each step from `start`.
    ContainerHistory {
        namespace: String,
        pod: String,
        uid: String,
        container: String,
        /// See `workload`.
        workload: String,
        /// In seconds since 1970.
        start: i64,
        /// The average, in millicores.
        cpu: Vec<u32>,
        /// The highest average of one sampling interval.
        cpu_peak: Vec<u32>,
        /// The largest working set that was sampled.
        memory_kib: Vec<u32>,
        /// The share of the scheduler's periods in which the container used up its CPU limit.
        throttled_percent: Vec<u32>,
        /// `None` if the container is not running.
        current: Option<CurrentUsage>,
    }
    CurrentUsage {
        memory_kib: u32,
        /// In the last sampling interval.
        throttled_percent: u32,
        /// The processes of this run that the kernel has killed for lack of memory.
        oom_kills: u64,
    }
    /// The volume of a claim that a running pod mounts.
    VolumeUsage {
        namespace: String,
        claim: String,
        /// The UID of that pod.
        pod_uid: String,
        node: String,
        /// `None` if the volume's directory has not been measured.
        used_bytes: Option<u64>,
        /// The volume is a directory, and the figures below are of a file system that others use too.
        shared: bool,
        capacity_bytes: u64,
        available_bytes: u64,
        inodes: u64,
        inodes_free: u64,
    }
}

impl Change {
    pub const CREATE: &str = "create";
    pub const UPDATE: &str = "update";
    pub const DELETE: &str = "delete";
    pub const EVICT: &str = "evict";
    /// A pod was removed after its deletion had begun.
    pub const END: &str = "end";
    /// The user made more changes at once than the server records.
    pub const OMITTED: &str = "omitted";
}

impl FailedLookup {
    pub const ANY_KEY: &str = "*";
}

impl Records {
    pub const CONNECTIONS: &str = "connections";
    pub const USAGE: &str = "usage";
    /// Unlike `USAGE`, it measures the volumes that are directories.
    pub const VOLUMES: &str = "volumes";
}

/// The workload of a pod, such as `Deployment/web` or `CronJob/backup`, as the names of controllers
/// imply it. Empty without a controller.
pub fn workload(pod: &Value) -> String {
    let metadata = &pod["metadata"];
    let mut owners = metadata["ownerReferences"].as_array().into_iter().flatten();
    let Some(owner) = owners.find(|owner| owner["controller"] == true) else {
        return String::new();
    };
    let [kind, name] = ["kind", "name"].map(|key| owner[key].as_str().unwrap_or_default());
    let (prefix, suffix) = name.rsplit_once('-').unwrap_or_default();
    // A CronJob names its Jobs after their scheduled time, in minutes.
    let is_scheduled = || {
        let created = Timestamp::parse(metadata["creationTimestamp"].as_str()?)?;
        Some((created.unix() / 60).abs_diff(suffix.parse().ok()?) < 7 * 24 * 60)
    };
    match kind {
        "ReplicaSet" if metadata["labels"]["pod-template-hash"] == suffix => {
            format!("Deployment/{prefix}")
        }
        "Job" if is_scheduled() == Some(true) => format!("CronJob/{prefix}"),
        _ => format!("{kind}/{name}"),
    }
}

/// A pod's name without the parts that controllers generate. The pods of one workload share it.
pub fn name_stem(mut name: &str) -> &str {
    let is_generated = |part: &str| {
        part.bytes().all(|byte| byte.is_ascii_digit())
            || (part.len() >= 5 && !part.contains(['a', 'e', 'i', 'o', 'u', 'y']))
    };
    while let Some((stem, _)) = name.rsplit_once('-').filter(|(_, last)| is_generated(last)) {
        name = stem;
    }
    name
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn pods_are_grouped_by_their_workload() {
        for (kind, owner, expected) in [
            ("ReplicaSet", "web-7c9d8", "Deployment/web"),
            ("ReplicaSet", "web-v2", "ReplicaSet/web-v2"),
            ("Job", "backup-29453760", "CronJob/backup"),
            ("Job", "backup-20260101", "Job/backup-20260101"),
            ("StatefulSet", "db", "StatefulSet/db"),
        ] {
            let pod = json!({"metadata": {"creationTimestamp": "2026-01-01T00:00:05Z",
                "labels": {"pod-template-hash": "7c9d8"},
                "ownerReferences": [{"kind": kind, "name": owner, "controller": true}]}});
            assert_eq!(workload(&pod), expected);
        }
        for (name, stem) in [
            ("my-web-7c9d8f6b4-x2k4q", "my-web"),
            ("backup-29453760-b7xkq", "backup"),
            ("my-db-12", "my-db"),
            ("12", "12"),
        ] {
            assert_eq!(name_stem(name), stem);
        }
    }
}
