//! Makes a backup: the snapshot first, then each volume, and last the summary that makes it visible.

use std::collections::BTreeSet;
use std::fs::{File, TryLockError};
use std::io::Write;
use std::time::SystemTime;

use skiff_host::disk::Disks;
use skiff_proto::model::{PersistentVolume, Pod};
use skiff_proto::storage::FOLDER_MADE;
use skiff_proto::{Quantity, Timestamp, resource};

use super::plan::{self, Data, Group, Index, Volume};
use super::repository::{Backup, MANIFESTS, SNAPSHOT, volume_part};
use super::{BackupError, Cluster, Progress, Repository, Summary};
use crate::snapshot::{self, SnapshotError};
use crate::status::{self, Entry, Kind};
use crate::target::Target;

pub struct CreateRequest {
    pub name: String,
    pub source: snapshot::Source,
    /// This server's node name.
    pub node: String,
    /// Skips the volumes that cannot be read, instead of failing.
    pub allow_incomplete: bool,
}

/// After an error, it deletes what it has written.
pub fn create(
    repository: &Repository,
    request: &CreateRequest,
    progress: &Progress,
) -> Result<Summary, BackupError> {
    if matches!(repository, Repository { target: Target::Bucket(_), passphrase: None }) {
        return Err(SnapshotError::UploadNotEncrypted.into());
    }
    let data_dir = &request.source.data_dir;
    let cluster = Cluster::connect(data_dir, progress.interrupt.clone())?;
    let lock_path = data_dir.join("backup.lock");
    let lock = File::create(&lock_path).map_err(BackupError::file("create", &lock_path))?;
    if let Err(TryLockError::WouldBlock) = lock.try_lock() {
        return Err(BackupError::Busy);
    }
    repository.target.require_mounted(data_dir)?;
    let backup = repository.begin(&request.name)?;
    let job = Job { backup, cluster, request, progress };
    let (summary, cluster_id) =
        job.run().inspect_err(|_| match repository.delete(&request.name) {
            Ok(_) | Err(BackupError::NotFound(..)) => {}
            Err(error) => progress.warn(&format!("the unfinished backup remains: {error}")),
        })?;
    if summary.skipped_volumes == 0 {
        let (target, file) = (&repository.target, job.backup.summary_file());
        let entry = Entry::new(Kind::Volumes, &request.node, Some(cluster_id), target, &file);
        if let Err(error) = job.cluster.finish(status::record(&*job.cluster.api, entry)) {
            progress.warn(&format!("`skiff status` will not show this backup: {error}"));
        }
    }
    Ok(summary)
}

struct Job<'a> {
    backup: Backup<'a>,
    cluster: Cluster,
    request: &'a CreateRequest,
    progress: &'a Progress,
}

impl Job<'_> {
    /// Also returns the cluster ID.
    fn run(&self) -> Result<(Summary, u64), BackupError> {
        let Self { backup, cluster, request, progress } = self;
        let Repository { target, passphrase } = backup.repository;
        let (created, file) = (Timestamp::seconds(SystemTime::now()), backup.file(SNAPSHOT));
        progress.begin("Snapshot of the cluster".to_owned());
        let name = |_: &_| file.clone();
        let saved =
            cluster.finish(snapshot::save(&request.source, target, &name, passphrase.as_ref()))?;
        progress.finish();
        saved.warnings.iter().for_each(|warning| progress.warn(warning));

        let all: Vec<PersistentVolume> = cluster.list(&resource::PERSISTENT_VOLUMES, "")?;
        for other in all.iter().filter(|v| !plan::is_local(v) && v.spec.claim_ref.is_some()) {
            let name = &other.metadata.name;
            progress.warn(&format!(
                "the data of volume {name} is not included: it is not a skiff-local volume"
            ));
        }
        let mut volumes =
            plan::volumes(all, &cluster.list(&resource::PERSISTENT_VOLUME_CLAIMS, "")?);
        let mut remaining: BTreeSet<usize> = (0..volumes.len()).collect();
        while let Some(next) = remaining.pop_first() {
            // Pods may have been replaced while the earlier volumes were copied.
            let pods = match &volumes[next].claim {
                Some(claim) => cluster.list(&resource::PODS, &claim.metadata.namespace)?,
                None => Vec::new(),
            };
            let mut groups = plan::groups(&volumes, &pods).into_iter();
            let group = groups.find(|group| group.volumes.contains(&next)).unwrap_or_default();
            remaining.retain(|number| !group.volumes.contains(number));
            if let Err(error) = self.copy_group(&group, &mut volumes, &pods) {
                self.skip_group(&group, &mut volumes, error)?;
            }
        }

        let manifests = request.source.data_dir.join(MANIFESTS);
        Disks::of(&request.source.data_dir).check(&manifests)?;
        let has_manifests = manifests.read_dir().is_ok_and(|mut files| files.next().is_some());
        if has_manifests {
            progress.begin("Manifests directory".to_owned());
            self.store(MANIFESTS, 0, |output| skiff_archive::pack(&manifests, output))?;
        }
        let (cluster_id, revision) = (saved.status.cluster_id, saved.status.revision);
        let (node, all_nodes) = (request.node.clone(), cluster.nodes()?);
        let index = Index { node, all_nodes, cluster_id, revision, has_manifests, volumes };
        Ok((backup.commit(&index, created.to_string())?, cluster_id))
    }

    fn copy_group(
        &self,
        group: &Group,
        volumes: &mut [Volume],
        pods: &[Pod],
    ) -> Result<(), BackupError> {
        let mut holds = Vec::new();
        for pod in group.pods.iter().map(|number| &pods[*number]) {
            self.progress
                .begin(format!("Preparing pod {}/{}", pod.metadata.namespace, pod.metadata.name));
            holds.push(self.cluster.hold(pod, &self.backup.id)?);
        }
        for &number in &group.volumes {
            volumes[number].data = self.copy_volume(number, &volumes[number])?;
        }
        holds.into_iter().try_for_each(|hold| self.cluster.release(hold))
    }

    fn copy_volume(&self, number: usize, volume: &Volume) -> Result<Data, BackupError> {
        let (meta, part) = (&volume.volume.metadata, volume_part(number));
        self.progress.begin(format!("Data of {} on {}", volume.label(), volume.node()));
        // An upload may be twice its estimate, and a smaller estimate takes less memory.
        let capacity = volume.volume.spec.capacity.get("storage").map_or(0, Quantity::value);
        let estimate = capacity.unsigned_abs() / 3 * 2;
        // Reading this server's own volumes directly saves two TLS connections.
        let is_here =
            volume.node() == self.request.node && meta.annotations.contains_key(FOLDER_MADE);
        let location = volume.location().ok().filter(|location| location.node_path.is_none());
        let path = location.map(|at| self.request.source.data_dir.join("volumes").join(at.name));
        // The kubelet records which volume a directory was made for, and handles all other cases.
        let is_own = |path: &std::path::Path| {
            let records = self.request.source.data_dir.join("kubelet/folders");
            let owner = std::fs::read(records.join(path.file_name().unwrap_or_default()));
            owner.is_ok_and(|owner| owner == meta.name.as_bytes())
                && Disks::of(&self.request.source.data_dir).check(path).is_ok()
        };
        if let Some(path) = path.filter(|path| is_here && path.is_dir() && is_own(path)) {
            return self.store(&part, estimate, |output| skiff_archive::pack(&path, output));
        }
        match self.cluster.read(volume.node(), &meta.name)? {
            Some(mut input) => {
                self.store(&part, estimate, |output| skiff_archive::copy(&mut input, output))
            }
            None => Ok(Data::Unused),
        }
    }

    fn store(
        &self,
        part: &str,
        estimate: u64,
        write: impl FnOnce(&mut dyn Write) -> Result<(), skiff_archive::Error>,
    ) -> Result<Data, BackupError> {
        self.backup.write(part, estimate, |output| Ok(write(&mut self.progress.track(output))?))?;
        Ok(Data::Archive { bytes: self.progress.finish() })
    }

    /// Only a failure of the volumes or their pods can be skipped, not one of the target.
    fn skip_group(
        &self,
        group: &Group,
        volumes: &mut [Volume],
        error: BackupError,
    ) -> Result<(), BackupError> {
        use BackupError::{Archive, Io, Target};
        if self.progress.interrupt.is_cancelled() {
            return Err(BackupError::Interrupted);
        }
        if matches!(error, Archive(skiff_archive::Error::Output(_)) | Io(_) | Target(_)) {
            return Err(error);
        }
        let labels: Vec<_> = group.volumes.iter().map(|number| volumes[*number].label()).collect();
        if !self.request.allow_incomplete {
            return Err(BackupError::Incomplete(labels.join(" and "), Box::new(error)));
        }
        self.progress.warn(&format!("skipped {}: {error}", labels.join(" and ")));
        for &number in &group.volumes {
            if let Data::Archive { .. } = volumes[number].data {
                self.backup.repository.target.delete(&self.backup.file(&volume_part(number)))?;
            }
            volumes[number].data = Data::Skipped { reason: error.to_string() };
        }
        Ok(())
    }
}
