//! Image garbage collection. `plan` chooses the images, and this module removes them.
//!
//! The image filesystem is measured whenever a pod starts or ends, and every five minutes. Images
//! are listed only if it is above the high threshold, or periodically if a maximum age is set.

pub mod plan;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;
use skiff_client::event::Recorder;
use skiff_kit::backoff::Backoff;
use skiff_proto::model::Pod;
use tokio::sync::Notify;

use self::plan::Usage;
use crate::config::Config;
use crate::pod::reference::about_node;
use crate::ports::{Runtime, RuntimeError};

/// Between periodic checks, and between reports of a failure that persists.
const PERIOD: Duration = Duration::from_secs(300);
/// After a failure, pod changes wait this long, so that a full disk does not cost a pass for each.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LAST_PAUSE: Duration = Duration::from_secs(30);

pub struct ImageGc {
    runtime: Arc<dyn Runtime>,
    config: Arc<Config>,
    recorder: Recorder,
    usage: Mutex<Usage>,
    /// What the runtime protects. `None` until the first successful call.
    protected: tokio::sync::Mutex<Option<BTreeSet<String>>>,
    /// Held during a pass, so that eviction and the collector do not run one at the same time.
    pass: tokio::sync::Mutex<()>,
    wake: Notify,
    started: Instant,
}

impl ImageGc {
    pub fn new(runtime: Arc<dyn Runtime>, config: Arc<Config>, recorder: Recorder) -> Self {
        Self {
            runtime,
            config,
            recorder,
            usage: Mutex::default(),
            protected: tokio::sync::Mutex::default(),
            pass: tokio::sync::Mutex::default(),
            wake: Notify::new(),
            started: Instant::now(),
        }
    }

    /// Triggers a check of the disk usage. Call it when images may have been added.
    pub fn wake(&self) {
        self.wake.notify_one();
    }

    /// Protects a pod's images from removal. Call it before the pod looks for them.
    pub async fn protect(&self, pod: &Pod) {
        self.set_references(&pod.metadata.uid, plan::references(pod)).await;
    }

    /// Ends the protection for a pod that starts no more containers.
    pub async fn release(&self, uid: &str) {
        self.set_references(uid, BTreeSet::new()).await;
    }

    async fn set_references(&self, uid: &str, references: BTreeSet<String>) {
        let changed = self.usage.lock().set(uid, references, SystemTime::now());
        if !changed {
            return;
        }
        if let Err(error) = self.publish().await {
            tracing::warn!("failed to protect the images of pods from removal: {error}");
        }
        self.wake();
    }

    async fn publish(&self) -> Result<(), RuntimeError> {
        let mut protected = self.protected.lock().await;
        let needed = self.usage.lock().needed();
        if protected.as_ref() != Some(&needed) {
            *protected = None;
            self.runtime.protect_images(&needed).await?;
            *protected = Some(needed);
        }
        Ok(())
    }

    /// Removes partial pulls, and all images that are unused, not pinned and older than the minimum
    /// age. Returns by how many bytes the free space on the image filesystem has grown.
    pub async fn delete_unused(&self) -> u64 {
        let deleted = async {
            let _pass = self.pass.lock().await;
            let before = self.runtime.image_disk_space().await?.available_bytes;
            if let Err(error) = self.runtime.remove_partial_pulls().await {
                tracing::warn!("{error}");
            }
            if let Err(error) = self.remove_images(u64::MAX).await {
                tracing::warn!("failed to delete some unused images: {error}");
            }
            let after = self.runtime.image_disk_space().await?.available_bytes;
            Ok::<_, RuntimeError>(after.saturating_sub(before))
        };
        deleted.await.unwrap_or_else(|error| {
            tracing::warn!("failed to delete unused images: {error}");
            0
        })
    }

    /// When to repeat a pass that began at `since` and freed too little: as soon as another image
    /// reaches the minimum age, and at the latest after five minutes.
    pub async fn retry_at(&self, since: SystemTime) -> Instant {
        let images = self.runtime.stored_images().await.unwrap_or_default();
        let next = self.config.image_gc.next_eligible(&images, since);
        let delay = next.map(|time| time.duration_since(SystemTime::now()).unwrap_or_default());
        Instant::now() + delay.unwrap_or(PERIOD).min(PERIOD)
    }

    /// Applies the policy for as long as the kubelet runs. Start it once the node's pods are known.
    pub async fn collect_forever(&self) {
        // Replaces what a previous run protected, even if this node has no pods.
        if let Err(error) = self.publish().await {
            tracing::warn!("failed to protect the images of pods from removal: {error}");
        }
        let policy = &self.config.image_gc;
        if policy.is_disabled() {
            return;
        }
        let period = policy.max_age.map_or(PERIOD, |age| age.clamp(FIRST_PAUSE, PERIOD));
        let mut timer = tokio::time::interval(period);
        timer.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut pauses = Backoff::new(FIRST_PAUSE, LAST_PAUSE);
        let (mut reported_at, mut is_failing) = (None::<Instant>, false);
        let mut retry_at = Instant::now();
        loop {
            let check_ages = tokio::select! {
                biased;
                _ = timer.tick() => policy.max_age.is_some(),
                () = self.wake.notified() => false,
                () = tokio::time::sleep_until(retry_at.into()), if is_failing => false,
            };
            let began = SystemTime::now();
            let Err(error) = self.collect(check_ages).await else {
                pauses.reset();
                is_failing = false;
                continue;
            };
            if reported_at.is_none_or(|time| time.elapsed() >= PERIOD) {
                self.report(&error, is_failing);
                reported_at = Some(Instant::now());
            }
            is_failing = true;
            retry_at = self.retry_at(began).await;
            tokio::time::sleep_until(retry_at.min(Instant::now() + pauses.next()).into()).await;
        }
    }

    async fn collect(&self, check_ages: bool) -> Result<(), GcError> {
        let _pass = self.pass.lock().await;
        let before = self.runtime.image_disk_space().await?;
        if before.capacity_bytes == 0 {
            return Err(GcError::InvalidCapacity);
        }
        let target_bytes = self.config.image_gc.target_available_bytes(before).unwrap_or(0);
        if target_bytes == 0 && !check_ages {
            return Ok(());
        }
        if self.remove_images(target_bytes).await? {
            return Ok(());
        }
        let after = self.runtime.image_disk_space().await?;
        let freed_bytes = after.available_bytes.saturating_sub(before.available_bytes);
        Err(GcError::InsufficientSpace(plan::insufficient_space_message(before, freed_bytes)))
    }

    /// Removes the expired images, and others until `target_bytes` are available. Returns whether they
    /// are. The disk is measured after each image, because shared layers make sizes meaningless.
    async fn remove_images(&self, target_bytes: u64) -> Result<bool, RuntimeError> {
        self.publish().await?;
        let images = self.runtime.stored_images().await?;
        let candidates = {
            let (mut usage, now) = (self.usage.lock(), SystemTime::now());
            usage.observe(&images, now);
            // Like a restart, a step of the clock makes the times of use meaningless.
            let since_step = skiff_kit::clock::since_last_step().unwrap_or(Duration::MAX);
            let uptime = self.started.elapsed().min(since_step);
            usage.candidates(images, &self.config.image_gc, now, uptime)
        };
        let mut failure = None;
        for plan::Candidate { image, expired } in candidates {
            if !expired && self.runtime.image_disk_space().await?.available_bytes >= target_bytes {
                // Expired images come first, so none is left.
                return failure.map_or(Ok(true), Err);
            }
            match self.runtime.remove_unused_image(&image).await {
                Ok(true) => {
                    let reason = if expired { "age" } else { "space" };
                    tracing::info!(
                        image = image.names.join(", "),
                        reason,
                        "removed an unused image"
                    );
                }
                Ok(false) => {}
                // One image that cannot be removed must not keep the others.
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        let available_bytes = self.runtime.image_disk_space().await?.available_bytes;
        failure.map_or(Ok(available_bytes >= target_bytes), Err)
    }

    fn report(&self, error: &GcError, is_repeated: bool) {
        let node = about_node(&self.config);
        let reason = match error {
            GcError::InvalidCapacity => Some("InvalidDiskCapacity"),
            GcError::InsufficientSpace(_) => Some("FreeDiskSpaceFailed"),
            GcError::Runtime(_) => None,
        };
        for reason in reason.into_iter().chain(is_repeated.then_some("ImageGCFailed")) {
            self.recorder.warning(&node, reason, error.to_string());
        }
        tracing::warn!("image garbage collection failed: {error}");
    }
}

#[derive(Debug, thiserror::Error)]
enum GcError {
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
    #[error("invalid capacity 0 on image filesystem")]
    InvalidCapacity,
    #[error("{0}")]
    InsufficientSpace(String),
}
