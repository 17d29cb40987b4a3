//! Pods that wait for a claim, and what they are told of it: a user looks at the pod first.

use skiff_client::event::{Recorder, reference};
use skiff_proto::Object;

use crate::caches::{Caches, Pod, term};

/// Pods without a node that use the claim.
pub fn pods(caches: &Caches, claim: &Object) -> Vec<Pod> {
    let mut pods = caches.pods.by(&term::claim(claim.namespace(), claim.name()));
    pods.retain(|pod| pod.value.node_name.is_empty());
    pods.sort_by(|one, other| one.object.name().cmp(other.object.name()));
    pods
}

/// A warning about a claim, which its waiting pods get as well.
pub fn warn(recorder: &Recorder, caches: &Caches, claim: &Object, reason: &str, why: &str) {
    recorder.warning(&reference(claim), reason, why);
    for pod in pods(caches, claim) {
        let why = format!("persistentvolumeclaim {:?}: {why}", claim.name());
        recorder.warning(&reference(&pod.object), reason, why);
    }
}
