//! Where pods have their cgroups. Monitoring agents find a container's pod by parsing that path.

/// The kubelet's cgroup of all pods.
pub const KUBEPODS: &str = "/kubepods";

/// All pods of a node have the same layout, so that one cgroup limits and measures them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Layout {
    /// `/kubepods`, as with the kubelet.
    Standard,
    /// `kubepods` in the node's own cgroup, as with the kubelet's `--cgroup-root`.
    Nested,
    /// Directly in the node's own cgroup, with a `guaranteed` level, as before skiff 0.1.3.
    Legacy,
}

impl Layout {
    /// The parent of the pods of a QoS class, which is given in lower case.
    pub fn parent(self, own_root: &str, class: &str) -> String {
        let root = if self == Self::Standard { "" } else { own_root };
        match (self, class) {
            (Self::Legacy, _) => format!("{root}/{class}"),
            (_, "guaranteed") => format!("{root}{KUBEPODS}"),
            _ => format!("{root}{KUBEPODS}/{class}"),
        }
    }
}
