//! Explains a volume that fails because the node's user namespace lacks an ID of the pod.

use skiff_host::rootless::{Rootless, UnmappedId};
use skiff_proto::model::Pod;

use super::error::MountError;

/// `chown` rejects an ID that is not mapped with EINVAL, which names neither the ID nor the cause.
pub(super) fn explain(error: MountError, pod: &Pod, node: Option<&Rootless>) -> MountError {
    let is_invalid =
        matches!(&error, MountError::Io { why, .. } if why.raw_os_error() == Some(libc::EINVAL));
    match (node, highest_owner(pod)) {
        (Some(node), Some(id)) if is_invalid && id >= node.ids => {
            MountError::UnmappedId(UnmappedId { id, last: node.ids - 1 })
        }
        _ => error,
    }
}

/// The highest of the IDs that may own the files of the pod's volumes.
fn highest_owner(pod: &Pod) -> Option<u64> {
    let of_pod = pod.spec.security_context.iter();
    let of_pod = of_pod.flat_map(|context| [context.run_as_user, context.fs_group]);
    let containers = pod.spec.init_containers.iter().chain(&pod.spec.containers);
    let users = containers.map(|container| container.security_context.as_ref()?.run_as_user);
    of_pod.chain(users).flatten().filter_map(|id| u64::try_from(id).ok()).max()
}

#[cfg(test)]
mod tests {
    use std::io;

    use serde_json::{Value, json};

    use super::*;

    fn is_explained(errno: i32, of_pod: Value, of_container: Value) -> bool {
        let containers = json!([{"name": "c", "securityContext": of_container}]);
        let pod = json!({"spec": {"securityContext": of_pod, "containers": containers}});
        let pod: Pod = serde_json::from_value(pod).expect("a pod");
        let error = MountError::io("write", "/token".as_ref())(io::Error::from_raw_os_error(errno));
        let node = Rootless { ids: 65536, ..Rootless::default() };
        explain(error, &pod, Some(&node)).to_string().contains("has no ID above 65535")
    }

    #[test]
    fn only_an_id_outside_the_map_is_blamed() {
        assert!(is_explained(libc::EINVAL, json!({}), json!({"runAsUser": 65536})));
        assert!(is_explained(libc::EINVAL, json!({"fsGroup": 100_000}), json!({})));
        assert!(!is_explained(libc::EINVAL, json!({"runAsUser": 65535}), json!({})));
        assert!(!is_explained(libc::ENOSPC, json!({"runAsUser": 65536}), json!({})));
    }
}
