//! Images for containers: pull policy, back-off after failures, pull secrets, and the events
//! people know from upstream.

pub mod gc;
pub mod manage;
pub mod peers;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use skiff_client::event::Recorder;
use skiff_kit::backoff::Backoff;
use skiff_kit::edge;
use skiff_kit::fair::Slots;
use skiff_proto::ObjectReference;
use skiff_proto::model::{Container, Secret};
use skiff_registry::keyring;

use self::peers::Peers;
use crate::host::keyed_mutex::KeyedMutex;
use crate::pod::status::Waiting;
use crate::ports::image_store::LastKnownImage;
use crate::ports::{Image, RegistryAuth, Runtime, RuntimeError};

const FIRST_BACKOFF: Duration = Duration::from_secs(10);
const LAST_BACKOFF: Duration = Duration::from_secs(300);
/// Remembered failures; each names a pod and an image. Beyond, all are forgiven.
const MAX_FAILURES: usize = 4096;
const MAX_ERROR_BYTES: usize = 2048;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageFailure {
    pub waiting: Waiting,
    pub retry_after: Duration,
}

struct Failing {
    backoff: Backoff,
    until: Instant,
    /// The last pull's error, which the container's status shows during the back-off.
    error: String,
}

pub struct Images {
    runtime: Arc<dyn Runtime>,
    peers: Peers,
    recorder: Recorder,
    pulls: Slots,
    /// By namespace and image: a second puller waits without a slot, and finds it present.
    queued: KeyedMutex,
    /// By image. Only a pull that has a slot takes it, so none waits for another namespace's queue.
    pulling: KeyedMutex,
    /// By pod uid and image.
    failing: Mutex<HashMap<(String, String), Failing>>,
}

/// Whether the image must be asked for even if it is there. Pure.
pub fn always_pulls(container: &Container) -> bool {
    match container.image_pull_policy.as_str() {
        "Always" => true,
        "IfNotPresent" | "Never" => false,
        _ => tag(&container.image).is_none_or(|tag| tag == "latest"),
    }
}

/// The tag, or the digest. Pure.
fn tag(image: &str) -> Option<&str> {
    if let Some((_, digest)) = image.split_once('@') {
        return Some(digest);
    }
    let last = image.rsplit('/').next().unwrap_or(image);
    last.split_once(':').map(|(_, tag)| tag)
}

impl Images {
    pub fn new(
        runtime: Arc<dyn Runtime>,
        peers: Peers,
        recorder: Recorder,
        parallel_pulls: usize,
    ) -> Self {
        Self {
            runtime,
            peers,
            recorder,
            pulls: Slots::new(parallel_pulls),
            queued: KeyedMutex::default(),
            pulling: KeyedMutex::default(),
            failing: Mutex::default(),
        }
    }

    /// The image of this container, pulled if need be. `about` names the container.
    pub async fn ensure(
        &self,
        about: &ObjectReference,
        container: &Container,
        secrets: &[Secret],
    ) -> Result<Image, ImageFailure> {
        let name = &container.image;
        let credentials = keyring::credentials(name, secrets);
        let present = match self.accessible_image(name, &credentials).await {
            Ok(present) => present,
            Err(why) => return Err(self.inspect_failed(about, name, &why)),
        };
        let never = container.image_pull_policy == "Never";
        match present {
            Some(image) if never || !always_pulls(container) => {
                self.report_present(about, name);
                Ok(image)
            }
            None if never => {
                let text =
                    format!("Container image {name:?} is not present with pull policy of Never");
                self.recorder.warning(about, "ErrImageNeverPull", text.clone());
                Err(self.failure(about, "ErrImageNeverPull", text, FIRST_BACKOFF))
            }
            _ => self.pull(about, name, !always_pulls(container), &credentials).await,
        }
    }

    /// The local image, unless it was pulled with credentials that this pod does not have.
    async fn accessible_image(
        &self,
        name: &str,
        credentials: &[RegistryAuth],
    ) -> Result<Option<Image>, RuntimeError> {
        let Some(image) = self.runtime.image(name).await? else { return Ok(None) };
        Ok(self.runtime.image_accessible(&image, credentials).await?.then_some(image))
    }

    fn report_present(&self, about: &ObjectReference, name: &str) {
        let text = format!(
            "Container image {name:?} already present on machine and can be accessed by the pod"
        );
        self.recorder.normal(about, "Pulled", text);
    }

    fn failure(
        &self,
        about: &ObjectReference,
        reason: &str,
        message: String,
        retry_after: Duration,
    ) -> ImageFailure {
        self.recorder.warning(about, "Failed", format!("Error: {reason}"));
        ImageFailure { waiting: Waiting::new(reason, message), retry_after }
    }

    fn inspect_failed(
        &self,
        about: &ObjectReference,
        name: &str,
        why: &RuntimeError,
    ) -> ImageFailure {
        if let RuntimeError::InvalidImageName { why, .. } = why {
            let text = format!(
                "Failed to apply default image tag {name:?}: couldn't parse image name {name:?}: {why}"
            );
            self.recorder.warning(about, "InspectFailed", text.clone());
            return self.failure(about, "InvalidImageName", text, LAST_BACKOFF);
        }
        let text = format!("Failed to inspect image {name:?}: {why}");
        self.recorder.warning(about, "InspectFailed", text.clone());
        self.failure(about, "ImageInspectError", text, FIRST_BACKOFF)
    }

    async fn pull(
        &self,
        about: &ObjectReference,
        name: &str,
        only_missing: bool,
        credentials: &[RegistryAuth],
    ) -> Result<Image, ImageFailure> {
        let key = (about.uid.clone(), name.to_owned());
        if let Some((left, error)) = self.backed_off(&key) {
            let text = format!("Back-off pulling image {name:?}");
            self.recorder.normal(about, "BackOff", text.clone());
            let text = format!("{text}: ErrImagePull: {error}");
            return Err(self.failure(about, "ImagePullBackOff", text, left));
        }
        let asked = Instant::now();
        let _queued = self.queued.lock(&format!("{} {name}", about.namespace)).await;
        if only_missing && let Some(image) = self.pulled_meanwhile(about, name, credentials).await {
            return Ok(image);
        }
        let permit = self.pulls.acquire(&about.namespace).await;
        let _pulling = self.pulling.lock(name).await;
        if only_missing && let Some(image) = self.pulled_meanwhile(about, name, credentials).await {
            return Ok(image);
        }
        self.recorder.normal(about, "Pulling", format!("Pulling image {name:?}"));
        let begun = Instant::now();
        let pulled = edge::caught("kubelet-pull", name, self.try_pull(name, credentials)).await;
        let pulled = pulled.unwrap_or_else(|panicked| {
            Err(RuntimeError::Pull { reference: name.to_owned(), why: panicked.to_string() })
        });
        drop(permit);
        let succeeded = |image: Image, source: &str| {
            self.forgive(&key);
            self.recorder.normal(about, "Pulled", format!(
                "Successfully pulled image {name:?}{source} in {} ({} including waiting). Image size: {} bytes.",
                seconds(begun.elapsed()), seconds(asked.elapsed()), image.size_bytes
            ));
            image
        };
        let mut may_use_cache = matches!(pulled, Err(RuntimeError::RegistryUnreachable { .. }));
        let mut why = match pulled {
            Ok(image) => return Ok(succeeded(image, "")),
            // Those who read it know the image already.
            Err(RuntimeError::Pull { why, .. } | RuntimeError::RegistryUnreachable { why, .. }) => {
                why
            }
            Err(other) => other.to_string(),
        };
        // With the policy Always, only the registry may resolve the name.
        if only_missing {
            match Box::pin(self.peers.copy(self.runtime.clone(), name)).await {
                Ok(Some((image, node))) => {
                    return Ok(succeeded(image, &format!(" from node {node}")));
                }
                Ok(None) => {}
                Err(error) => {
                    why = format!("{why}; failed to copy it from another node: {error}");
                    may_use_cache = false;
                }
            }
        }
        // Last, because an image that was imported into this cluster takes precedence.
        if may_use_cache && let Some(known) = Box::pin(self.last_known(name, credentials)).await {
            self.recorder.warning(about, "UsedCachedImage", known.warning());
            return Ok(succeeded(known.image, " from the cache"));
        }
        self.recorder.warning(about, "Failed", format!("Failed to pull image {name:?}: {why}"));
        let wait = self.back_off(key, &why);
        Err(self.failure(about, "ErrImagePull", why, wait))
    }

    async fn pulled_meanwhile(
        &self,
        about: &ObjectReference,
        name: &str,
        credentials: &[RegistryAuth],
    ) -> Option<Image> {
        let image = self.accessible_image(name, credentials).await.ok()??;
        self.report_present(about, name);
        Some(image)
    }

    async fn try_pull(
        &self,
        name: &str,
        credentials: &[RegistryAuth],
    ) -> Result<Image, RuntimeError> {
        let mut failed = None;
        for auth in credentials {
            match self.runtime.pull(name, Some(auth)).await {
                Ok(image) => return Ok(image),
                Err(why) => failed = Some(why),
            }
        }
        match failed {
            // With credentials of its own, a registry is not asked without.
            Some(why) => Err(why),
            None => self.runtime.pull(name, None).await,
        }
    }

    async fn last_known(&self, name: &str, credentials: &[RegistryAuth]) -> Option<LastKnownImage> {
        for auth in credentials.iter().map(Some).chain(credentials.is_empty().then_some(None)) {
            match self.runtime.load_last_known(name, auth).await {
                Ok(None) => {}
                Ok(known) => return known,
                Err(error) => tracing::warn!(%error, "cannot load an image from the cache"),
            }
        }
        None
    }

    fn backed_off(&self, key: &(String, String)) -> Option<(Duration, String)> {
        let failing = self.failing.lock();
        let entry = failing.get(key)?;
        let left = entry.until.saturating_duration_since(Instant::now());
        (!left.is_zero()).then(|| (left, entry.error.clone()))
    }

    fn back_off(&self, key: (String, String), error: &str) -> Duration {
        let mut failing = self.failing.lock();
        if failing.len() >= MAX_FAILURES {
            failing.clear();
        }
        let now = Instant::now();
        let entry = failing.entry(key).or_insert_with(|| Failing {
            backoff: Backoff::new(FIRST_BACKOFF, LAST_BACKOFF),
            until: now,
            error: String::new(),
        });
        let wait = entry.backoff.next();
        entry.until = now + wait;
        entry.error = skiff_kit::bounded::beginning(error, MAX_ERROR_BYTES).to_owned();
        wait
    }

    fn forgive(&self, key: &(String, String)) {
        self.failing.lock().remove(key);
    }
}

fn seconds(duration: Duration) -> String {
    if duration.as_secs() == 0 {
        format!("{}ms", duration.as_millis())
    } else {
        format!("{:.3}s", duration.as_secs_f64())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn container(image: &str, policy: &str) -> Container {
        Container { image: image.into(), image_pull_policy: policy.into(), ..Default::default() }
    }

    #[test]
    fn policy_defaults_by_tag() {
        for (image, always) in [
            ("nginx", true),
            ("nginx:latest", true),
            ("nginx:1.27", false),
            ("localhost:5000/nginx", true),
            ("localhost:5000/nginx:1", false),
            ("nginx@sha256:abc", false),
        ] {
            assert_eq!(always_pulls(&container(image, "")), always, "{image}");
        }
        assert!(always_pulls(&container("nginx:1", "Always")));
        assert!(!always_pulls(&container("nginx", "IfNotPresent")));
    }
}
