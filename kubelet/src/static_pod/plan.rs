//! Decides which static pods start and stop, and which mirror pods are created and deleted.

use std::collections::BTreeMap;
use std::sync::Arc;

use skiff_proto::ObjectKey;
use skiff_proto::model::Pod;
use skiff_proto::static_pod::mirrored_uid;

use super::manifest::StaticPod;
use crate::pod::plan::is_terminal;

#[derive(Default)]
pub struct State {
    /// The last valid version of each manifest.
    pub desired: BTreeMap<ObjectKey, Arc<StaticPod>>,
    /// The pods that have a worker. There is at most one for each name.
    pub started: BTreeMap<ObjectKey, Started>,
    /// This node's mirror pods in the API.
    pub mirrors: BTreeMap<ObjectKey, Arc<Pod>>,
}

pub struct Started {
    pub pod: Arc<StaticPod>,
    pub stopping: bool,
    /// The UID of a mirror pod that records the end of an earlier run.
    pub outdated_mirror: Option<String>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum PodAction {
    Start(ObjectKey),
    Stop(ObjectKey),
}

#[derive(Debug, PartialEq, Eq)]
pub enum MirrorAction {
    Create(ObjectKey),
    Delete { key: ObjectKey, uid: String },
}

/// True if a restarted kubelet continues from the status in the mirror pod. A pod that the node
/// rejected or shut down starts again instead.
pub fn resumes(pod: &StaticPod, mirror: &Pod) -> bool {
    let ran_to_completion =
        mirror.status.reason.is_empty() && pod.pod.spec.restart_policy != "Always";
    mirrored_uid(mirror) == Some(pod.uid()) && (!is_terminal(mirror) || ran_to_completion)
}

impl State {
    /// A new version starts only after the old one is gone, because both may need the same ports.
    pub fn pod_actions(&self) -> Vec<PodAction> {
        let stop = self.started.iter().filter(|(key, started)| {
            let desired = self.desired.get(*key);
            !started.stopping && desired.is_none_or(|pod| pod.uid() != started.pod.uid())
        });
        let start = self.desired.keys().filter(|key| !self.started.contains_key(*key));
        let stop = stop.map(|(key, _)| PodAction::Stop(key.clone()));
        stop.chain(start.cloned().map(PodAction::Start)).collect()
    }

    pub fn mirror_actions(&self) -> Vec<MirrorAction> {
        let delete = self.mirrors.iter().filter(|(key, _)| self.current_mirror(key).is_none()).map(
            |(key, mirror)| MirrorAction::Delete {
                key: key.clone(),
                uid: mirror.metadata.uid.clone(),
            },
        );
        let create = self
            .started
            .iter()
            .filter(|(key, started)| !started.stopping && !self.mirrors.contains_key(*key));
        delete.chain(create.map(|(key, _)| MirrorAction::Create(key.clone()))).collect()
    }

    /// The mirror pod of this name, if it stands for the static pod that has a worker.
    pub fn current_mirror(&self, key: &ObjectKey) -> Option<&Arc<Pod>> {
        let (started, mirror) = (self.started.get(key)?, self.mirrors.get(key)?);
        let is_current = mirrored_uid(mirror) == Some(started.pod.uid())
            && mirror.metadata.deletion_timestamp.is_none()
            && started.outdated_mirror.as_ref() != Some(&mirror.metadata.uid);
        is_current.then_some(mirror)
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use skiff_proto::Model;

    use super::*;

    fn web(image: &str) -> Arc<StaticPod> {
        let text = format!(
            "apiVersion: v1\nkind: Pod\nmetadata: {{name: web}}\nspec: {{containers: [{{name: c, image: {image}}}]}}"
        );
        Arc::new(StaticPod::parse(&text, "n", SystemTime::UNIX_EPOCH).expect("valid"))
    }

    fn started(pod: &Arc<StaticPod>, stopping: bool) -> Started {
        Started { pod: pod.clone(), stopping, outdated_mirror: None }
    }

    fn mirror(pod: &StaticPod) -> Arc<Pod> {
        let mut mirror = Pod::from_value(&pod.mirror("node")).expect("a pod");
        mirror.metadata.uid = "m".into();
        Arc::new(mirror)
    }

    #[test]
    fn a_changed_pod_is_replaced_step_by_step() {
        let (old, new, mut state) = (web("old"), web("new"), State::default());
        let key = old.key();
        state.desired.insert(key.clone(), new.clone());
        state.started.insert(key.clone(), started(&old, false));
        state.mirrors.insert(key.clone(), mirror(&old));
        assert_eq!(state.pod_actions(), [PodAction::Stop(key.clone())]);

        state.started.insert(key.clone(), started(&old, true));
        assert_eq!((state.pod_actions(), state.mirror_actions()), (vec![], vec![]));

        state.started.clear();
        assert_eq!(state.pod_actions(), [PodAction::Start(key.clone())]);
        state.started.insert(key.clone(), started(&new, false));
        let delete = MirrorAction::Delete { key: key.clone(), uid: "m".into() };
        assert_eq!(state.mirror_actions(), [delete]);

        state.mirrors.clear();
        assert_eq!(state.mirror_actions(), [MirrorAction::Create(key.clone())]);
        state.mirrors.insert(key, mirror(&new));
        assert_eq!((state.pod_actions(), state.mirror_actions()), (vec![], vec![]));
    }

    #[test]
    fn a_pod_that_was_shut_down_starts_again() {
        let pod = web("app");
        let mut mirror = Pod::clone(&mirror(&pod));
        mirror.status.phase = "Running".into();
        assert!(resumes(&pod, &mirror) && !resumes(&web("other"), &mirror));
        (mirror.status.phase, mirror.status.reason) = ("Failed".into(), "Terminated".into());
        assert!(!resumes(&pod, &mirror));
    }

    #[test]
    fn a_mirror_pod_under_another_name_stands_for_nothing() {
        let (pod, mut state) = (web("app"), State::default());
        let other = ObjectKey::new("other", "web-n");
        state.started.insert(pod.key(), started(&pod, false));
        state.mirrors.insert(other.clone(), mirror(&pod));
        assert_eq!(state.current_mirror(&other), None);
    }
}
