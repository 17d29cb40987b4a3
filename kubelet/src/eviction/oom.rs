//! Keeps the kernel's OOM killer away from skiff and its containerd.

/// Upstream's score for the kubelet and the runtime. Shims get one more, and Guaranteed pods -997.
const OOM_SCORE_ADJ: &str = "-999";

/// Child processes inherit the score. Containers do not, because their OCI spec always sets one.
pub fn protect_from_oom_killer(pid: u32) {
    if let Err(error) = std::fs::write(format!("/proc/{pid}/oom_score_adj"), OOM_SCORE_ADJ) {
        tracing::info!(
            pid,
            "cannot protect the process from the OOM killer, which needs CAP_SYS_RESOURCE: {error}"
        );
    }
}
