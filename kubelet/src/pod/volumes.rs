//! The volumes of a pod, from its first container to its end.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use skiff_proto::ObjectKey;
use skiff_proto::model::{Container, Pod};

use super::context::about_pod;
use super::execute::SyncError;
use super::resize;
use super::worker::{Observed, Worker, is_over};
use crate::edge;
use crate::image::ImageFailure;
use crate::objects::references;
use crate::ports::{ContainerState, Phase, Runtime};
use crate::status::Waiting;
use crate::volume::claims::{self, Claimed, VOLUMES_NOTE};
use crate::volume::error::FolderError;
use crate::volume::{self, MountError, Sources, VolumeError, node_folder};

/// Of a pod that has ended. The folder says whether it has any; its mounts outlive this.
pub async fn release_images(runtime: &dyn Runtime, pod_dir: &Path, uid: &str) {
    if volume::has_images(pod_dir)
        && let Err(why) = runtime.release_images(uid).await
    {
        tracing::warn!(pod = uid, "failed to release the image volumes of a terminated pod: {why}");
    }
}

/// Drops the ConfigMap and Secret volumes that no container mounts. Charts declare such volumes for
/// features that are turned off, and their objects need not exist.
fn without_unused_volumes(pod: &Pod) -> Pod {
    let spec = &pod.spec;
    let containers = spec.init_containers.iter().chain(&spec.containers);
    let mounts = containers.chain(&spec.ephemeral_containers).flat_map(|c| &c.volume_mounts);
    let mounted: BTreeSet<&str> = mounts.map(|mount| mount.name.as_str()).collect();
    let mut pod = pod.clone();
    pod.spec.volumes.retain(|volume| {
        mounted.contains(volume.name.as_str())
            || (volume.config_map.is_none() && volume.secret.is_none())
    });
    pod
}

impl Worker {
    /// Brings volumes of a running pod up to date with what they are made from.
    pub async fn refresh_volumes(
        &self,
        pod: &Arc<Pod>,
        observed: &Observed,
    ) -> Result<(), SyncError> {
        self.ctx.objects.follow(pod, &self.handle.wake, &references(pod));
        if observed.live_sandbox().is_none() {
            return Ok(());
        }
        match self.memory().volumes_of.clone() {
            Some(before) if before == self.volume_versions(pod) => return Ok(()),
            // They are made with the first container.
            None if observed.containers.is_empty() => return Ok(()),
            _ => {}
        }
        // A running pod keeps its volumes as they are when a source is gone.
        match self.make_volumes(pod).await {
            Ok(()) => self.trace("volumes are up to date"),
            Err(why) => {
                tracing::warn!(pod = %self.pod_ref.name, "failed to refresh volumes: {why}")
            }
        }
        Ok(())
    }

    fn volume_versions(&self, pod: &Pod) -> Vec<String> {
        let meta = &pod.metadata;
        let mut versions = self.ctx.objects.versions(&meta.namespace, &references(pod));
        let downward =
            pod.spec.volumes.iter().any(|v| v.downward_api.is_some() || v.projected.is_some());
        if downward {
            versions.push(format!("{:?} {:?}", meta.labels, meta.annotations));
            // A resize changes the files with a `resourceFieldRef`.
            let containers = pod.spec.init_containers.iter().chain(&pod.spec.containers);
            versions.extend(containers.map(resize::note));
        }
        // Each token has its own time, and one that is due is as good as none.
        let renewed = self.ctx.tokens.renew_at(&meta.uid).filter(|at| *at > SystemTime::now());
        versions.push(format!("{renewed:?}"));
        versions
    }

    pub async fn make_volumes(&self, pod: &Arc<Pod>) -> Result<(), SyncError> {
        let tokens = self.ctx.tokens.of(pod).await.map_err(|why| {
            let text = format!("MountVolume.SetUp failed: failed to fetch token: {why}");
            self.ctx.recorder.warning(&about_pod(pod), "FailedMount", text);
            SyncError::Token {
                account: pod.spec.service_account_name.clone(),
                why: why.to_string(),
            }
        })?;
        let versions = self.volume_versions(pod);
        let wanted = references(pod);
        let mut lookups = self
            .ctx
            .objects
            .lookup(&pod.metadata.namespace, &wanted)
            .await
            .map_err(SyncError::Objects)?;
        lookups.tokens = tokens;
        lookups.claims = self.claims(pod).await.map_err(|why| self.no_volume(pod, why))?;
        if !lookups.claims.is_empty() {
            let lines = lookups.claims.iter().map(|(volume, claimed)| {
                let (meta, claim) = (&claimed.volume.metadata, &claimed.volume.spec.claim_ref);
                format!("{} {volume} {}", meta.name, claim.as_ref().map_or("", |claim| &claim.name))
            });
            self.write_note(VOLUMES_NOTE, &lines.collect::<Vec<_>>().join("\n")).await?;
        }
        let persistent = lookups.claims.values().map(|claimed| &claimed.volume);
        let unmarked =
            persistent.filter(|v| node_folder::is_local(v) && !node_folder::is_marked(v));
        let unmarked: Vec<_> = unmarked.map(|v| ObjectKey::new("", &*v.metadata.name)).collect();
        let layers = self.image_layers(pod).await;
        lookups.image_layers = layers.map_err(|why| self.no_volume(pod, why))?;
        let drivers = self.wanted_of_drivers(pod, &lookups).await;
        lookups.drivers = drivers.map_err(|why| self.no_volume(pod, why))?;
        let (pod_dir, facts) = (self.ctx.config.pod_dir(&self.pod_ref.uid), self.facts(pod));
        let (ctx, of) = (self.ctx.clone(), without_unused_volumes(pod));
        let set_up = move || {
            let config = &ctx.config;
            volume::set_up(
                &pod_dir,
                &Sources { pod: &of, lookups: &lookups, facts: &facts, config },
            )
        };
        let made = edge::blocking("kubelet-volume", self.pod_ref.to_string(), set_up).await;
        let made = made.map_err(|why| SyncError::Files {
            operation: "set up volumes of",
            what: self.pod_ref.name.clone(),
            why,
        })?;
        let volumes = made.map_err(|why| self.no_volume(pod, why))?;
        unmarked.into_iter().for_each(|volume| self.ctx.own_volumes.add(volume));
        let mut memory = self.memory();
        memory.volumes = volumes;
        memory.volumes_of = Some(versions);
        Ok(())
    }

    fn no_volume(&self, pod: &Pod, why: VolumeError) -> SyncError {
        self.ctx.recorder.warning(&about_pod(pod), "FailedMount", why.to_string());
        // Its data is the claim's affair, whoever wants it.
        match &why.why {
            MountError::Folder(gone @ FolderError::Gone { claim, .. }) => {
                self.ctx.recorder.warning(claim, "VolumeLost", gone.to_string());
            }
            MountError::Folder(
                why @ (FolderError::Full { claim, .. } | FolderError::Occupied { claim, .. }),
            ) => {
                self.ctx.recorder.warning(claim, "ProvisioningFailed", why.to_string());
            }
            _ => {}
        }
        SyncError::Volume(why)
    }

    /// What the pod's claims are bound to. A claim that is not bound yet is asked for again.
    async fn claims(&self, pod: &Pod) -> Result<BTreeMap<String, Claimed>, VolumeError> {
        let mut found = BTreeMap::new();
        for volume in &pod.spec.volumes {
            let failed = |why| VolumeError { volume: volume.name.clone(), why };
            let persistent = claims::find(&*self.ctx.api, pod, volume).await.map_err(failed)?;
            let Some(persistent) = persistent else { continue };
            let taken =
                self.ctx.volumes_in_use.take(&persistent, &self.pod_ref.uid, &self.handle.wake);
            let is_first = taken.map_err(failed)?;
            let read_only = volume.persistent_volume_claim.as_ref().is_some_and(|c| c.read_only);
            found.insert(volume.name.clone(), Claimed { volume: persistent, read_only, is_first });
        }
        Ok(found)
    }

    /// The images that the pod has as volumes, pulled if need be and held for it.
    async fn image_layers(&self, pod: &Pod) -> Result<BTreeMap<String, Vec<PathBuf>>, VolumeError> {
        let mut found = BTreeMap::new();
        let pod_dir = self.ctx.config.pod_dir(&self.pod_ref.uid);
        for volume in &pod.spec.volumes {
            let Some(source) = &volume.image else { continue };
            if volume::image_is_mounted(&pod_dir, &volume.name) {
                continue;
            }
            let failed = |why| VolumeError { volume: volume.name.clone(), why };
            let wanted = Container {
                image: source.reference.clone(),
                image_pull_policy: source.pull_policy.clone(),
                ..Default::default()
            };
            let secrets = self.pull_secrets(pod).await;
            let image = self.ctx.images.ensure(&about_pod(pod), &wanted, &secrets).await;
            let image = image.map_err(|ImageFailure { waiting, .. }| {
                let Waiting { reason, message } = waiting;
                failed(MountError::Image { reason, message })
            })?;
            let layers = self.ctx.runtime.image_layers(&image, &self.pod_ref.uid).await;
            found.insert(volume.name.clone(), layers.map_err(|why| failed(why.into()))?);
        }
        Ok(found)
    }

    /// A pod that has ended keeps its logs, and its volumes are free for others.
    pub async fn release_volumes(&self, observed: &Observed) {
        let runs = |container: &ContainerState| container.phase == Phase::Running;
        if !is_over(&self.writer)
            || observed.live_sandbox().is_some()
            || observed.containers.iter().any(runs)
            || self.memory().volumes_gone
        {
            return;
        }
        let pod_dir = self.ctx.config.pod_dir(&self.pod_ref.uid);
        release_images(&*self.ctx.runtime, &pod_dir, &self.pod_ref.uid).await;
        let has_drivers = volume::csi::is_used(&pod_dir);
        let tear_down = move || volume::tear_down(&pod_dir);
        let gone = edge::blocking("kubelet-volume", self.pod_ref.to_string(), tear_down).await;
        match gone.flatten() {
            Ok(()) => {
                self.ctx.volumes_in_use.release(&self.pod_ref.uid);
                if has_drivers {
                    self.ctx.attached_volumes.notify();
                }
                self.memory().volumes_gone = true;
            }
            Err(why) => {
                tracing::warn!(pod = %self.pod_ref, "failed to clean up the volumes of a terminated pod: {why}");
            }
        }
    }
}
