//! Executes the steps on a pod's volumes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use skiff_client::event::Recorder;
use skiff_client::{Api, Queue};
use skiff_kit::edge;
use skiff_proto::ObjectKey;
use skiff_proto::model::{PersistentVolume, Pod};
use skiff_volume::error::FolderError;
use skiff_volume::users::VolumesInUse;
use skiff_volume::{directory, folder_record};
use tokio::sync::Notify;

use super::error::SyncError;
use super::objects::{Objects, references};
use super::{CsiRequests, PodImages, pod_dir};
use crate::config::Config;
use crate::image::ImageFailure;
use crate::pod::downward::Facts;
use crate::pod::env::ReferencedObjects;
use crate::pod::reference::{about_pod, pod_ref};
use crate::pod::resize;
use crate::pod::status::Waiting;
use crate::pod::sync::VolumeStage;
use crate::ports::{PodRef, Runtime};
use crate::volume::claims::{self, Claimed, VOLUMES_NOTE};
use crate::volume::csi::CsiDrivers;
use crate::volume::tokens::Tokens;
use crate::volume::{self, Lookups, MountError, MountedVolumes, Sources, VolumeError};

/// Kubernetes republishes a volume at each periodic sync of its pod.
const REPUBLISH_PERIOD: Duration = Duration::from_secs(60);

pub struct VolumeDeps {
    pub api: Arc<dyn Api>,
    pub runtime: Arc<dyn Runtime>,
    pub config: Arc<Config>,
    pub recorder: Recorder,
    pub objects: Arc<Objects>,
    pub tokens: Arc<Tokens>,
    pub images: Arc<PodImages>,
    pub csi: CsiRequests,
    pub csi_drivers: Arc<CsiDrivers>,
    pub volumes_in_use: Arc<VolumesInUse>,
    /// The queue of `volume::reclaim`.
    pub own_volumes: Arc<Queue<ObjectKey>>,
}

impl VolumeDeps {
    /// Drops what is held for a pod that has ended.
    pub(super) fn forget(&self, uid: &str) {
        self.objects.forget(uid);
        self.tokens.forget(uid);
        self.volumes_in_use.release(uid);
    }
}

pub struct Volumes {
    deps: Arc<VolumeDeps>,
    pod_ref: PodRef,
    wake: Arc<Notify>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    mounted: Arc<MountedVolumes>,
    /// The versions of the sources at the last setup.
    versions: Option<Vec<String>>,
    released: bool,
    /// The CSI drivers of the volumes.
    drivers: BTreeSet<String>,
    /// The time of the last setup, whether or not it succeeded.
    attempted_at: Option<SystemTime>,
}

impl Volumes {
    pub fn new(deps: Arc<VolumeDeps>, pod: &Pod, wake: Arc<Notify>) -> Self {
        Self { deps, pod_ref: pod_ref(pod), wake, state: Mutex::default() }
    }

    pub fn mounted(&self) -> Arc<MountedVolumes> {
        self.state.lock().mounted.clone()
    }

    pub fn stage(&self, pod: &Pod) -> VolumeStage {
        let is_due = self.next_republish().is_some_and(|at| at <= SystemTime::now());
        match &*self.state.lock() {
            State { released: true, .. } => VolumeStage::Released,
            State { versions: None, .. } => VolumeStage::Unknown,
            State { versions: Some(known), .. } if !is_due && *known == self.versions(pod) => {
                VolumeStage::Current
            }
            _ => VolumeStage::Stale,
        }
    }

    /// When a token is renewed or a volume is republished.
    pub fn next_refresh(&self) -> Option<SystemTime> {
        self.deps.tokens.renew_at(&self.pod_ref.uid).into_iter().chain(self.next_republish()).min()
    }

    fn next_republish(&self) -> Option<SystemTime> {
        let (state, drivers) = (self.state.lock(), &self.deps.csi_drivers);
        let last = state.attempted_at.filter(|_| !state.drivers.is_empty())?;
        drivers.wait(&self.wake);
        drivers.republishing(&state.drivers).first()?;
        // The clock may have been set back.
        Some(if last > SystemTime::now() {
            SystemTime::UNIX_EPOCH
        } else {
            last + REPUBLISH_PERIOD
        })
    }

    pub fn watch_references(&self, pod: &Pod) {
        self.deps.objects.follow(pod, &self.wake, &references(pod));
    }

    /// If a source is gone, the running pod keeps its volumes as they are.
    pub async fn refresh(&self, pod: &Pod, facts: Facts) {
        if let Err(why) = self.set_up(pod, facts).await {
            tracing::warn!(pod = %self.pod_ref.name, "failed to refresh volumes: {why}");
        }
    }

    /// Prepares the volumes for a container's start.
    pub async fn prepare(&self, pod: &Pod, facts: Facts) -> Result<(), SyncError> {
        match self.set_up(pod, facts).await {
            Err(SyncError::Volume(why)) if why.is_of_host() => Err(SyncError::Volume(why)),
            Err(why) if self.deps.volumes_in_use.is_blocked(&self.pod_ref.uid) => Err(why),
            // A container restarts with what is mounted, even if the source or the server is gone.
            Err(why) if self.state.lock().versions.is_some() => {
                tracing::debug!(pod = %self.pod_ref, "failed to refresh volumes; using the existing mounts: {why}");
                Ok(())
            }
            result => result,
        }
    }

    fn versions(&self, pod: &Pod) -> Vec<String> {
        let meta = &pod.metadata;
        let mut versions = self.deps.objects.versions(&meta.namespace, &references(pod));
        let downward =
            pod.spec.volumes.iter().any(|v| v.downward_api.is_some() || v.projected.is_some());
        if downward {
            versions.push(format!("{:?}", (&meta.labels, &meta.annotations, &pod.spec.resources)));
            // A resize changes the files with a `resourceFieldRef`.
            let containers = pod.spec.init_containers.iter().chain(&pod.spec.containers);
            versions.extend(containers.map(resize::note));
        }
        // This changes when any token becomes due.
        let renewed = self.deps.tokens.renew_at(&meta.uid).filter(|at| *at > SystemTime::now());
        versions.push(format!("{renewed:?}"));
        versions
    }

    async fn set_up(&self, pod: &Pod, facts: Facts) -> Result<(), SyncError> {
        self.state.lock().attempted_at = Some(SystemTime::now());
        let used = without_unused_volumes(pod);
        let tokens = self.deps.tokens.of(&used).await.map_err(|why| {
            let text = format!("MountVolume.SetUp failed: failed to fetch token: {why}");
            self.deps.recorder.warning(&about_pod(pod), "FailedMount", text);
            SyncError::Token {
                account: pod.spec.service_account_name.clone(),
                why: why.to_string(),
            }
        })?;
        let (versions, dir) = (self.versions(pod), self.deps.config.pod_dir(&self.pod_ref.uid));
        let objects = self.deps.objects.lookup(&pod.metadata.namespace, &references(pod)).await;
        let ReferencedObjects { config_maps, secrets } = objects.map_err(SyncError::Objects)?;
        let failed = |why| self.report_failure(pod, why);
        let claims = self.claims(&used).await.map_err(failed)?;
        if !claims.is_empty() {
            let lines = claims.iter().map(|(volume, claimed)| {
                let (meta, claim) = (&claimed.volume.metadata, &claimed.volume.spec.claim_ref);
                format!("{} {volume} {}", meta.name, claim.as_ref().map_or("", |claim| &claim.name))
            });
            pod_dir::write(&dir, VOLUMES_NOTE, &lines.collect::<Vec<_>>().join("\n")).await?;
        }
        let persistent = claims.values().map(|claimed| &claimed.volume);
        let unmarked =
            persistent.filter(|v| directory::is_local(v) && !folder_record::is_marked(v));
        let unmarked: Vec<_> = unmarked.map(|v| ObjectKey::new("", &*v.metadata.name)).collect();
        let mut lookups = Lookups { config_maps, secrets, tokens, claims, ..Lookups::default() };
        lookups.image_layers = self.image_layers(&used).await.map_err(failed)?;
        let republished = self.deps.csi_drivers.republishing(&self.state.lock().drivers);
        let waiter = Arc::new(());
        lookups.iscsi =
            self.deps.csi.iscsi_logins(&used, &lookups, &waiter).await.map_err(failed)?;
        lookups.drivers =
            self.deps.csi.wanted_of_drivers(&used, &lookups, &republished).await.map_err(failed)?;
        let drivers = super::csi::drivers(&used, &lookups);
        let config = self.deps.config.clone();
        let set_up = move || {
            volume::set_up(
                &dir,
                &Sources { pod: &used, lookups: &lookups, facts: &facts, config: &config },
            )
        };
        let mounted = edge::blocking("kubelet-volume", self.pod_ref.to_string(), set_up).await;
        let (operation, what) = ("set up volumes of", self.pod_ref.name.clone());
        let mounted = mounted.map_err(|why| SyncError::Files { operation, what, why })?;
        let mounted = Arc::new(mounted.map_err(failed)?);
        unmarked.into_iter().for_each(|volume| self.deps.own_volumes.add(volume));
        let (versions, attempted_at) = (Some(versions), Some(SystemTime::now()));
        *self.state.lock() = State { mounted, versions, released: false, drivers, attempted_at };
        Ok(())
    }

    fn report_failure(&self, pod: &Pod, why: VolumeError) -> SyncError {
        self.deps.recorder.warning(&about_pod(pod), "FailedMount", why.to_string());
        match &why.why {
            MountError::Folder(gone @ FolderError::Gone { claim, .. }) => {
                self.deps.recorder.warning(claim, "VolumeLost", gone.to_string());
            }
            MountError::Folder(
                why @ (FolderError::Full { claim, .. } | FolderError::Occupied { claim, .. }),
            ) => {
                self.deps.recorder.warning(claim, "ProvisioningFailed", why.to_string());
            }
            MountError::NoDriver(_) => self.deps.csi_drivers.wait(&self.wake),
            MountError::AttachLimit(_) => self.deps.csi_drivers.limit_exceeded.notify_one(),
            _ => {}
        }
        SyncError::Volume(why)
    }

    /// Reserves the PersistentVolumes that the pod's claims are bound to.
    async fn claims(&self, pod: &Pod) -> Result<BTreeMap<String, Claimed>, VolumeError> {
        let mut found = BTreeMap::new();
        for volume in &pod.spec.volumes {
            let failed = |why| VolumeError { volume: volume.name.clone(), why };
            let persistent = claims::find(&*self.deps.api, pod, volume).await.map_err(failed)?;
            let Some(persistent) = persistent else { continue };
            check_volume_mode(pod, &volume.name, &persistent).map_err(failed)?;
            let taken = self.deps.volumes_in_use.take(&persistent, &self.pod_ref.uid, &self.wake);
            taken.map_err(|why| failed(why.into()))?;
            let read_only = volume.persistent_volume_claim.as_ref().is_some_and(|c| c.read_only);
            found.insert(volume.name.clone(), Claimed { volume: persistent, read_only });
        }
        Ok(found)
    }

    /// Pulls and holds the images that the pod uses as volumes.
    async fn image_layers(&self, pod: &Pod) -> Result<BTreeMap<String, Vec<PathBuf>>, VolumeError> {
        let mut found = BTreeMap::new();
        let pod_dir = self.deps.config.pod_dir(&self.pod_ref.uid);
        for volume in &pod.spec.volumes {
            let Some(source) = &volume.image else { continue };
            if volume::image_is_mounted(&pod_dir, &volume.name) {
                continue;
            }
            let failed = |why| VolumeError { volume: volume.name.clone(), why };
            let image =
                self.deps.images.of_volume(pod, &source.reference, &source.pull_policy).await;
            let image = image.map_err(|ImageFailure { waiting, .. }| {
                let Waiting { reason, message } = waiting;
                failed(MountError::Image { reason, message })
            })?;
            let layers = self.deps.runtime.image_layers(&image, &self.pod_ref.uid).await;
            found.insert(volume.name.clone(), layers.map_err(|why| failed(why.into()))?);
        }
        Ok(found)
    }

    /// Wakes the worker when a CSI driver registers, so that it retries a failed unmount.
    pub fn wake_on_driver_change(&self) {
        self.deps.csi_drivers.wait(&self.wake);
    }

    /// Unmounts the volumes of a finished pod that keeps its containers.
    pub async fn release(&self) {
        let dir = self.deps.config.pod_dir(&self.pod_ref.uid);
        pod_dir::release_images(&*self.deps.runtime, &dir, &self.pod_ref.uid).await;
        let unmount = edge::blocking("kubelet-volume", self.pod_ref.to_string(), move || {
            volume::tear_down(&dir)
        });
        if let Err(why) = self.report_unmounts(unmount).await.flatten() {
            return tracing::warn!(pod = %self.pod_ref, "failed to clean up the volumes of a terminated pod: {why}");
        }
        self.deps.volumes_in_use.release(&self.pod_ref.uid);
        self.state.lock().released = true;
    }

    /// Unmounts the volumes of a deleted pod that has external storage. Fails only while that is
    /// mounted: as in Kubernetes, a pod does not wait for its volumes to be unstaged.
    pub async fn unmount_external(&self) -> std::io::Result<()> {
        let dir = self.deps.config.pod_dir(&self.pod_ref.uid);
        let has_mounts = |dir: &Path| volume::has_external_mounts(dir).unwrap_or(true);
        if !has_mounts(&dir) {
            return Ok(());
        }
        pod_dir::release_images(&*self.deps.runtime, &dir, &self.pod_ref.uid).await;
        self.wake_on_driver_change();
        let unmount = move || match volume::tear_down(&dir) {
            Err(why) if has_mounts(&dir) => Err(why),
            _ => Ok(()),
        };
        let unmount = edge::blocking("kubelet-volume", self.pod_ref.to_string(), unmount);
        self.report_unmounts(unmount).await.flatten()
    }

    /// Updates the Node's `volumesInUse` after `unmount`.
    pub async fn report_unmounts<T>(&self, unmount: impl Future<Output = T>) -> T {
        let has_drivers = volume::csi::is_used(&self.deps.config.pod_dir(&self.pod_ref.uid));
        let has_iscsi = volume::iscsi::in_use(&self.deps.config.root_dir).next().is_some();
        let result = unmount.await;
        if has_drivers || has_iscsi {
            self.deps.csi.attached_volumes.notify();
        }
        result
    }
}

/// A volume that the pod's containers cannot use is not mounted.
fn check_volume_mode(pod: &Pod, name: &str, volume: &PersistentVolume) -> Result<(), MountError> {
    let mut containers = pod.spec.init_containers.iter().chain(&pod.spec.containers);
    let (is_wrong, mode, field) = if volume.spec.volume_mode == "Block" {
        (
            containers.any(|c| c.volume_mounts.iter().any(|m| m.name == name)),
            "Block",
            "volumeMounts",
        )
    } else {
        let is_device = containers.any(|c| c.volume_devices.iter().any(|d| d.name == name));
        (is_device, "Filesystem", "volumeDevices")
    };
    if is_wrong { Err(MountError::VolumeMode { mode, field }) } else { Ok(()) }
}

/// Drops the volumes that no container uses. Charts declare such volumes for features that are
/// turned off, and their sources need not exist.
fn without_unused_volumes(pod: &Pod) -> Pod {
    let (spec, mut used) = (&pod.spec, BTreeSet::new());
    for c in spec.init_containers.iter().chain(&spec.containers).chain(&spec.ephemeral_containers) {
        used.extend(c.volume_mounts.iter().map(|mount| &mount.name));
        used.extend(c.volume_devices.iter().map(|device| &device.name));
        let files = c.env.iter().filter_map(|var| var.value_from.as_ref()?.file_key_ref.as_ref());
        used.extend(files.map(|file| &file.volume_name));
    }
    let mut pod = pod.clone();
    pod.spec.volumes.retain(|volume| used.contains(&volume.name));
    pod
}
