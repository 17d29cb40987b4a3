//! The requests of `skiff volume`, which are part of `POST /volumes`.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use skiff_client::{ListOptions, Target};
use skiff_host::file;
use skiff_kit::edge;
use skiff_proto::model::PersistentVolume;
use skiff_proto::node::volumes::TrashListing;
use skiff_proto::resource::PERSISTENT_VOLUMES;
use skiff_volume::directory::mounted_folder;
use skiff_volume::trash::{MAX_ENTRY_BYTES, Trash};
use skiff_volume::users::FENCE;
use skiff_volume::{inventory, transfer};
use tonic::body::Body;

use super::pages::{TEXT, page};
use super::volumes::{Outcome, VolumeEndpoint, send_archive, spawn};
use crate::host::upload::{Upload, forward};
use crate::ports::Phase;
use crate::worker::Pause;

/// How long a pod's worker may take to finish its current step.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(60);
const DEFAULT_GRACE_SECONDS: i64 = 30;

#[derive(Debug, thiserror::Error)]
enum StopError {
    #[error(
        "the claim is in use by {0}, so nothing was changed: add --restart-pods, or stop its pods first"
    )]
    InUse(String),
    #[error(
        "{0} would not start again, so nothing was changed: delete it and wait until it is gone"
    )]
    NoRestart(String),
    #[error("{0} is busy starting or stopping, so nothing was changed: try again")]
    Busy(String),
}

impl VolumeEndpoint {
    pub(super) async fn list_trash(&self) -> Outcome {
        let entries = on_disk(&self.trash, |trash| Ok(trash.list()?)).await?;
        Ok(page(TEXT, serde_json::to_string(&entries)?))
    }

    pub(super) async fn list_readable_trash(&self) -> Outcome {
        let (entries, errors) = on_disk(&self.trash, |trash| Ok(trash.list_readable())).await?;
        let errors = errors.iter().map(ToString::to_string).collect();
        Ok(page(TEXT, TrashListing { entries, errors }.to_json()?))
    }

    pub(super) async fn inventory(&self, namespace: &str) -> Outcome {
        let config = self.config.clone();
        let namespace = namespace.to_owned();
        let take = move |trash: &Trash| Ok(inventory::take(&config, trash, &namespace));
        Ok(page(TEXT, serde_json::to_string(&on_disk(&self.trash, take).await?)?))
    }

    pub(super) async fn collect(self: Arc<Self>, directory: &str) -> Outcome {
        // A list, because an agent responds to a `get` from its offline cache.
        let all = Target::all(&PERSISTENT_VOLUMES, "");
        let listed = self.api.list(&all, &ListOptions::default()).await?;
        let volumes: Vec<PersistentVolume> =
            listed.items.iter().map(|volume| volume.parse()).collect::<Result<_, _>>()?;
        let id = directory.to_owned();
        let endpoint = self.clone();
        let entry = on_disk(&self.trash, move |trash| {
            let Self { config, volumes_in_use, .. } = &*endpoint;
            Ok(inventory::collect(config, trash, volumes_in_use, &volumes, &id)?)
        })
        .await?;
        tracing::info!(entry, "moved a directory that no volume uses to the trash");
        Ok(page(TEXT, entry))
    }

    pub(super) async fn purge(&self, entry: &str) -> Outcome {
        let id = entry.to_owned();
        on_disk(&self.trash, move |trash| Ok(trash.purge(&id)?)).await?;
        tracing::info!(entry, "purged a volume from the trash");
        Ok(page(TEXT, ""))
    }

    pub(super) async fn export(&self, entry: &str) -> Outcome {
        let id = entry.to_owned();
        send_archive(on_disk(&self.trash, move |trash| Ok(trash.data(&id)?)).await?)
    }

    pub(super) async fn import(&self, volume: Option<&str>, body: Body) -> Outcome {
        let (sender, upload) = Upload::channel();
        let volume = match volume {
            Some(name) => Some(self.get_volume(name).await?),
            None => None,
        };
        let config = self.config.clone();
        let imported = on_disk(&self.trash, move |trash| {
            let dir = volume.map(|volume| mounted_folder(&volume, &config)).transpose()?;
            import(trash, dir.as_deref().map_or(&config.volumes_dir, file::parent), upload)
        });
        Ok(page(TEXT, tokio::join!(imported, forward(body, sender)).0?))
    }

    pub(super) async fn start_undelete(
        self: Arc<Self>,
        entry: &str,
        volume: &str,
        restart: bool,
    ) -> Outcome {
        let volume = self.get_writable_volume(volume).await?;
        // In a task of its own, so that the pods stay paused if the client disconnects.
        let undelete = self.undelete(entry.to_owned(), volume, restart);
        Ok(page(TEXT, spawn(undelete).await??.unwrap_or_default()))
    }

    async fn undelete(
        self: Arc<Self>,
        id: String,
        volume: PersistentVolume,
        restart: bool,
    ) -> Outcome<Option<String>> {
        let entry = id.clone();
        on_disk(&self.trash, move |trash| Ok(trash.data(&entry)?)).await?;
        let (users, _pauses) = self.stop_users(&volume.metadata.name, restart).await?;
        tracing::info!(entry = id, volume = volume.metadata.name, "undeleting a volume");
        let endpoint = self.clone();
        on_disk(&self.trash, move |trash| {
            let Self { config, volumes_in_use, .. } = &*endpoint;
            let is_idle = |pods: &BTreeSet<String>| pods.is_subset(&users);
            Ok(transfer::undelete(config, volumes_in_use, &volume, (trash, &id), &is_idle)?)
        })
        .await
    }

    /// Stops the containers of the pods that have the volume, or without `restart` fails if any run.
    /// Returns the UIDs of those pods, which start no container until the pauses are dropped.
    pub(super) async fn stop_users(
        &self,
        volume: &str,
        restart: bool,
    ) -> Outcome<(BTreeSet<String>, Vec<Pause>)> {
        let mut users = self.volumes_in_use.with_users(volume, Clone::clone);
        users.remove(FENCE);
        let mut paused = Vec::new();
        for uid in &users {
            let handle =
                self.workers.get(uid).ok_or_else(|| StopError::Busy("a deleted pod".into()))?;
            let desired = handle.desired.borrow().clone();
            let pod =
                format!("pod {}/{}", desired.pod.metadata.namespace, desired.pod.metadata.name);
            let pause = tokio::time::timeout(PAUSE_TIMEOUT, handle.pause()).await;
            let pause = pause.map_err(|_| StopError::Busy(pod.clone()))?;
            let (_, mut containers) = self.runtime.pod_state(uid).await?;
            containers.retain(|container| container.phase == Phase::Running);
            let restarts =
                matches!(&*desired.pod.spec.restart_policy, "" | "Always") && !desired.is_deleted();
            match (containers.is_empty(), restart, restarts) {
                (false, false, _) => return Err(StopError::InUse(pod).into()),
                (false, true, false) => return Err(StopError::NoRestart(pod).into()),
                _ => paused.push((pause, desired.pod, containers)),
            }
        }
        let stops = paused.iter().flat_map(|(_, pod, containers)| {
            let seconds =
                pod.spec.termination_grace_period_seconds.unwrap_or(DEFAULT_GRACE_SECONDS);
            let (runtime, grace) =
                (&self.runtime, Duration::from_secs(seconds.max(0).unsigned_abs()));
            containers.iter().map(move |container| runtime.stop_container(&container.id, grace))
        });
        try_join_all(stops.collect::<Vec<_>>()).await?;
        Ok((users, paused.into_iter().map(|(pause, ..)| pause).collect()))
    }
}

async fn on_disk<T: Send + 'static>(
    trash: &Arc<Trash>,
    work: impl FnOnce(&Trash) -> Outcome<T> + Send + 'static,
) -> Outcome<T> {
    let trash = trash.clone();
    edge::blocking("kubelet-volume", "trash".to_owned(), move || work(&trash)).await?
}

fn import(trash: &Trash, volumes_dir: &Path, upload: Upload) -> Outcome<String> {
    let (mut input, mut line) = (BufReader::new(upload), Vec::new());
    input.by_ref().take(MAX_ENTRY_BYTES as u64).read_until(b'\n', &mut line)?;
    Ok(trash.receive(volumes_dir, serde_json::from_slice(&line)?, &mut input)?)
}
