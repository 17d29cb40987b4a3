//! Static pods: pods that the kubelet runs from a directory of manifests, with or without an API
//! server.
//!
//! A static pod has an ordinary pod worker, and its UID is a hash of its manifest. Its mirror pod
//! is a read-only copy in the API with a UID of its own. Mirror pods never get a worker: they
//! receive the static pod's status, and requests for them are redirected to the static pod.

mod driver;
mod manifest;
mod plan;

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use skiff_proto::ObjectKey;
use skiff_proto::model::Pod;
use skiff_proto::static_pod::mirrored_uid;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::pod::source::is_static_uid;
pub use driver::StaticPodManager;

#[derive(Default)]
pub struct StaticPods {
    state: Mutex<plan::State>,
    wake_mirrors: Notify,
    /// Cancelled once the node's pods have been listed from the API.
    mirrors_known: CancellationToken,
    /// Cancelled after the first attempt to read the directory, even if it failed.
    loaded: CancellationToken,
    /// Cancelled once the pods of the first directory listing have workers.
    listed: CancellationToken,
}

impl StaticPods {
    fn state(&self) -> MutexGuard<'_, plan::State> {
        self.state.lock()
    }

    /// Records a change to one of the node's pods in the API. Returns the new version, unless it
    /// is a mirror pod.
    pub fn take_mirror(&self, key: &ObjectKey, new: Option<Arc<Pod>>) -> Option<Arc<Pod>> {
        if let Some(mirror) = new.as_ref().filter(|pod| mirrored_uid(pod).is_some()) {
            self.state().mirrors.insert(key.clone(), mirror.clone());
            self.wake_mirrors.notify_one();
            return None;
        }
        if self.state().mirrors.remove(key).is_some() {
            self.wake_mirrors.notify_one();
        }
        new
    }

    pub fn api_synced(&self) {
        self.mirrors_known.cancel();
    }

    /// Returns when the static pods have workers, or the directory has turned out to be unreadable.
    pub async fn loaded(&self) {
        self.loaded.cancelled().await;
    }

    /// True for any static pod until the directory has been read, because it may still be wanted.
    pub fn may_be_wanted(&self, uid: &str) -> bool {
        is_static_uid(uid) && !self.listed.is_cancelled()
    }

    /// The UID under which the runtime knows the pod that has this UID in the API.
    pub fn runtime_uid(&self, api_uid: &str) -> String {
        let state = self.state();
        let mirrored = state.started.iter().find(|(key, _)| {
            state.current_mirror(key).is_some_and(|mirror| mirror.metadata.uid == api_uid)
        });
        mirrored.map_or(api_uid, |(_, started)| started.pod.uid()).to_owned()
    }
}
