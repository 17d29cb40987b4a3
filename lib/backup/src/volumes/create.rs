//! Makes a backup: the snapshot first, then each volume, and last the summary that makes it visible.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, TryLockError};
use std::io::ErrorKind;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use skiff_client::Target as Object;
use skiff_host::disk::Disks;
use skiff_proto::model::{PartialObjectMetadata, PersistentVolume, Pod};
use skiff_proto::storage::FOLDER_MADE;
use skiff_proto::{Timestamp, resource};

use super::draft::{Copied, Draft, SNAPSHOT_FILE};
use super::place::{MANIFESTS, SNAPSHOT, SUMMARY};
use super::plan::{self, Data, Group, Index, Volume};
use super::select::{self, Exclusion};
use super::{BackupError, Cluster, Place, Progress, Summary};
use crate::snapshot::{self, SnapshotError, Taken};
use crate::status::{self, Entry, Job, Kind};
use crate::target::Target;

/// Of a group of volumes whose pods are replaced, or that move, during the copy.
const MAX_ATTEMPTS: usize = 3;
/// The error of a kubelet.
const POD_IS_BUSY: &str = "another backup is using the pod";
const MAX_RECORDED_WARNINGS: usize = 10;

pub struct CreateRequest {
    pub name: String,
    pub source: snapshot::Source,
    /// This server's node name.
    pub node: String,
    /// Skips the volumes that cannot be read, instead of failing.
    pub allow_incomplete: bool,
    pub exclude: Vec<Exclusion>,
    /// The server's schedule has started it, and records its failure.
    pub is_scheduled: bool,
}

/// After an error, the data that it has stored stays for the next backup.
pub fn create(
    place: &Place,
    request: &CreateRequest,
    progress: &Progress,
) -> Result<Summary, BackupError> {
    if matches!(place, Place { target: Target::Bucket(_), passphrase: None, .. }) {
        return Err(SnapshotError::UploadNotEncrypted.into());
    }
    let data_dir = &request.source.data_dir;
    let cluster = Cluster::connect(data_dir, progress.interrupt.clone())?;
    let lock_path = data_dir.join("backup.lock");
    let lock = File::options().create(true).append(true).mode(0o600).open(&lock_path);
    let lock = lock.map_err(BackupError::file("create", &lock_path))?;
    if let Err(TryLockError::WouldBlock) = lock.try_lock() {
        return Err(BackupError::Busy);
    }
    progress.observe(&place.target);
    let result = run(&place.with_reserve(data_dir), &cluster, request, progress);
    if result.as_ref().is_err_and(|error| error.io_kind() == Some(ErrorKind::StorageFull))
        && let Err(error) = place.prune(progress)
    {
        progress.warn(&format!("the data of the unfinished backup stays: {error}"));
    }
    let error = match &result {
        Err(BackupError::InvalidName(_) | BackupError::Exists(..)) => return result,
        // It does not count as a backup, so an earlier failure stays.
        Ok(Summary { skipped_volumes: 1.., .. }) => return result,
        Err(error) => Some(error.to_string()),
        Ok(_) => None,
    };
    let outcome =
        status::record_outcome(&*cluster.api, (&request.node, Job::Backup), error.as_deref());
    if (error.is_none() || !request.is_scheduled)
        && let Err(error) = cluster.finish(outcome)
    {
        progress.warn(&format!("`skiff status` will not show this result: {error}"));
    }
    result
}

fn run(
    place: &Place,
    cluster: &Cluster,
    request: &CreateRequest,
    progress: &Progress,
) -> Result<Summary, BackupError> {
    let (data_dir, passphrase) = (&request.source.data_dir, place.passphrase.as_ref());
    place.target.require_mounted(data_dir)?;
    progress.begin("Snapshot of the cluster".to_owned());
    let created = Timestamp::seconds(SystemTime::now()).to_string();
    let taken = cluster
        .wait(snapshot::take(&request.source, data_dir, passphrase))?
        .map_err(BackupError::Take)?;
    let Taken { status: snapshot, warnings, .. } = &taken;
    let mut draft = place.begin(&request.name, snapshot.cluster_id, progress)?;
    progress.begin("Snapshot of the cluster".to_owned());
    draft.add_file(SNAPSHOT_FILE, &mut progress.track(File::open(taken.path())?))?;
    progress.finish();
    let lacks_keys = !snapshot::missing_keys(taken.path(), snapshot, passphrase)?.is_empty();
    let mut copier = Copier { draft, cluster, request, progress, warnings: Vec::new() };
    warnings.iter().for_each(|warning| copier.warn(warning.clone()));
    let volumes = copier.copy_volumes()?;
    let has_manifests = copier.copy_manifests(&data_dir.join(MANIFESTS))?;

    let Copier { mut draft, mut warnings, .. } = copier;
    let system: Option<PartialObjectMetadata> =
        cluster.get(&Object::one(&resource::NAMESPACES, "", "kube-system"))?;
    let index = Index {
        node: request.node.clone(),
        all_nodes: cluster.nodes()?,
        cluster_id: snapshot.cluster_id,
        cluster_uid: system.map(|namespace| namespace.metadata.uid),
        revision: snapshot.revision,
        has_manifests,
        volumes,
        warnings: warnings.clone(),
    };
    let (scheduled, count) = (request.is_scheduled, warnings.len());
    draft.summary = Summary { created, scheduled, warnings: count, lacks_keys, ..draft.summary };
    progress.begin("Finishing the backup".to_owned());
    let summary = draft.commit(&index, || {
        let name = format!("{}.{SNAPSHOT}", request.name);
        let input = File::open(taken.path()).map_err(SnapshotError::from);
        if let Err(error) =
            input.and_then(|input| snapshot::copy(input, &place.target, &name, passphrase))
        {
            progress
                .warn(&format!("only `skiff backup restore` can restore the snapshot: {error}"));
        }
    })?;
    if summary.skipped_volumes == 0 {
        warnings.truncate(MAX_RECORDED_WARNINGS);
        let file = format!("{}.{SUMMARY}", request.name);
        let entry =
            Entry::new(Kind::Volumes, &request.node, Some(index.cluster_id), &place.target, &file);
        if let Err(error) =
            cluster.finish(status::record(&*cluster.api, Entry { warnings, ..entry }))
        {
            progress.warn(&format!("`skiff status` will not show this backup: {error}"));
        }
    }
    Ok(summary)
}

struct Copier<'a> {
    draft: Draft<'a>,
    cluster: &'a Cluster,
    request: &'a CreateRequest,
    progress: &'a Progress,
    /// They are stored with the backup.
    warnings: Vec<String>,
}

/// By the position of the volume. `None` if no pod has used it.
type Copies = BTreeMap<usize, Option<Copied>>;

impl Copier<'_> {
    fn warn(&mut self, warning: String) {
        self.progress.warn(&warning);
        self.warnings.push(warning);
    }

    fn copy_manifests(&mut self, dir: &Path) -> Result<bool, BackupError> {
        Disks::of(&self.request.source.data_dir).check(dir)?;
        let has_files = match dir.read_dir() {
            Err(error) if error.kind() == ErrorKind::NotFound => false,
            files => files.map_err(BackupError::file("list", dir))?.next().is_some(),
        };
        if has_files {
            self.progress.begin("Manifests directory".to_owned());
            let scan =
                |sink: &mut dyn skiff_archive::Sink| skiff_archive::scan(dir, &|_| false, sink);
            let copied = self.draft.copy((MANIFESTS, &Default::default()), self.progress, scan)?;
            self.insert((MANIFESTS, "the manifests directory"), copied);
        }
        Ok(has_files)
    }

    fn insert(&mut self, (path, label): (&str, &str), copied: Copied) {
        let changes = &copied.changes;
        if changes.count > 0 {
            self.warn(format!(
                "{label} changed during the copy, which may be inconsistent or lack files: stop or freeze its pods \
                 (see skiff.dev/backup-freeze). Changed: {}, such as {:?}",
                changes.count, changes.examples
            ));
        }
        self.draft.insert(path, copied);
    }

    fn copy_volumes(&mut self) -> Result<Vec<Volume>, BackupError> {
        let (cluster, exclude) = (self.cluster, &self.request.exclude);
        let all: Vec<PersistentVolume> = cluster.list(&resource::PERSISTENT_VOLUMES, "")?;
        let claims = cluster.list(&resource::PERSISTENT_VOLUME_CLAIMS, "")?;
        let pods = cluster.list(&resource::PODS, "")?;
        select::warnings(&all, &claims, &pods, exclude)
            .into_iter()
            .for_each(|warning| self.warn(warning));
        let mut volumes = plan::volumes(all, &claims);
        for volume in
            volumes.iter_mut().filter(|v| select::is_excluded(&v.volume, v.claim.as_ref(), exclude))
        {
            self.progress.report(&format!("Data of {}: excluded", volume.label()));
            volume.data = Data::Excluded;
        }
        let mut remaining: BTreeSet<usize> =
            (0..volumes.len()).filter(|n| volumes[*n].is_included()).collect();
        while let Some(&next) = remaining.first() {
            let group = self.copy_with_others(next, &mut volumes)?;
            remaining.retain(|number| !group.contains(number));
        }
        Ok(volumes)
    }

    /// The group of a volume, and the pods to hold for it. Pods may be replaced at any time.
    fn observe(
        &self,
        number: usize,
        volumes: &[Volume],
    ) -> Result<(BTreeSet<usize>, Vec<Pod>), BackupError> {
        let pods = match &volumes[number].claim {
            Some(claim) => self.cluster.list(&resource::PODS, &claim.metadata.namespace)?,
            None => Vec::new(),
        };
        let group =
            plan::groups(volumes, &pods).into_iter().find(|group| group.volumes.contains(&number));
        let Group { volumes, pods: held } = group.unwrap_or_default();
        Ok((volumes, held.into_iter().map(|pod| pods[pod].clone()).collect()))
    }

    /// Copies a volume and those that must be consistent with it. Returns the volumes that it has dealt with.
    fn copy_with_others(
        &mut self,
        number: usize,
        volumes: &mut [Volume],
    ) -> Result<BTreeSet<usize>, BackupError> {
        let uids = |pods: &[Pod]| Vec::from_iter(pods.iter().map(|pod| pod.metadata.uid.clone()));
        let mut attempts = 0;
        loop {
            attempts += 1;
            let (group, pods) = self.observe(number, volumes)?;
            let mut result = self.copy_group(&group, volumes, &pods);
            let is_exact =
                |copies: &Copies| copies.values().flatten().all(|copy| copy.changes.count == 0);
            if !result.as_ref().is_ok_and(is_exact) {
                match result {
                    Err(_) if self.progress.interrupt.is_cancelled() => {
                        return Err(BackupError::Interrupted);
                    }
                    Err(error) if error.is_of_place() => return Err(error),
                    _ => {}
                }
                let has_moved = self.refresh(&group, volumes, result.is_err())?;
                if !volumes[number].is_included() {
                    return Ok([number].into());
                }
                let has_other_pods = uids(&self.observe(number, volumes)?.1) != uids(&pods);
                if (has_moved || has_other_pods) && attempts < MAX_ATTEMPTS {
                    continue;
                }
                result = result.and_then(|copies| match has_moved || has_other_pods {
                    true => Err(BackupError::Unsettled),
                    false => Ok(copies),
                });
            }
            match result {
                Ok(copies) => self.record(copies, volumes),
                Err(error) => self.skip(&group, volumes, error)?,
            }
            return Ok(group);
        }
    }

    /// Reads the volumes again. True if one was deleted, was restored or is on another node.
    fn refresh(
        &mut self,
        group: &BTreeSet<usize>,
        volumes: &mut [Volume],
        has_failed: bool,
    ) -> Result<bool, BackupError> {
        let mut has_moved = false;
        for number in group {
            let volume = &mut volumes[*number];
            let now = self.cluster.get(&Object::one(
                &resource::PERSISTENT_VOLUMES,
                "",
                &volume.volume.metadata.name,
            ))?;
            let why = match now.filter(|now| plan::keeps_data(&volume.volume, now)) {
                Some(now) if has_failed && plan::is_restoring(&now) => {
                    "has no data until `skiff backup restore` has finished"
                }
                Some(now) => {
                    has_moved |= plan::node_of(&now) != volume.node()
                        || has_failed && plan::is_restoring(&volume.volume);
                    volume.volume = now;
                    continue;
                }
                None => "was deleted during the backup",
            };
            self.warn(format!("{} {why}, and is left out", volume.label()));
            (volume.data, has_moved) = (Data::Absent, true);
        }
        Ok(has_moved)
    }

    fn record(&mut self, copies: Copies, volumes: &mut [Volume]) {
        for (number, copied) in copies {
            let (volume, Some(copied)) = (&mut volumes[number], copied) else { continue };
            volume.data = Data::Archive { bytes: copied.bytes };
            self.insert((&volume.path(), &volume.label()), copied);
        }
    }

    fn skip(
        &mut self,
        group: &BTreeSet<usize>,
        volumes: &mut [Volume],
        error: BackupError,
    ) -> Result<(), BackupError> {
        let labels =
            Vec::from_iter(group.iter().map(|number| volumes[*number].label())).join(" and ");
        // The schedule retries a failure, but not a backup that has skipped volumes.
        let is_busy = self.request.is_scheduled && error.to_string().contains(POD_IS_BUSY);
        if is_busy {
            return Err(error);
        }
        if !self.request.allow_incomplete {
            return Err(BackupError::Incomplete(labels, Box::new(error)));
        }
        self.warn(format!("skipped {labels}: {error}"));
        group
            .iter()
            .for_each(|number| volumes[*number].data = Data::Skipped { reason: error.to_string() });
        Ok(())
    }

    fn copy_group(
        &mut self,
        group: &BTreeSet<usize>,
        volumes: &[Volume],
        pods: &[Pod],
    ) -> Result<Copies, BackupError> {
        let (cluster, progress) = (self.cluster, self.progress);
        // Tells this attempt's holds and reflinked copies from those of an earlier one.
        let id = skiff_kit::tls::random_text(12).map_err(std::io::Error::other)?;
        // These take time, so they are read before any pod is frozen.
        let known =
            group.iter().map(|number| self.draft.known_files(&volumes[*number].path(), progress));
        let known = known.collect::<Result<Vec<_>, _>>()?;
        let mut holds = Vec::new();
        for pod in pods {
            progress
                .begin(format!("Preparing pod {}/{}", pod.metadata.namespace, pod.metadata.name));
            holds.push(cluster.hold(pod, &id)?);
        }
        let reflink = |number: &usize| cluster.reflink(&volumes[*number], &id);
        let reflinked: Option<Vec<_>> =
            if pods.is_empty() { None } else { group.iter().map(reflink).collect() };
        let mut warnings = Vec::new();
        let mut release = || {
            holds
                .drain(..)
                .try_for_each(|hold| cluster.release(hold).map(|new| warnings.extend(new)))
        };
        if reflinked.is_some() {
            release()?;
        }
        let mut copies = Copies::new();
        for (number, known) in group.iter().zip(known) {
            let copy_id = reflinked.as_ref().map(|_| id.as_str());
            copies.insert(*number, self.copy_volume(&volumes[*number], &known, copy_id)?);
        }
        release()?;
        warnings.into_iter().for_each(|warning| self.warn(warning));
        Ok(copies)
    }

    fn copy_volume(
        &mut self,
        volume: &Volume,
        known: &skiff_restic::KnownFiles,
        copy_id: Option<&str>,
    ) -> Result<Option<Copied>, BackupError> {
        let (path, progress) = (volume.path(), self.progress);
        progress.begin(format!("Data of {} on {}", volume.label(), volume.node()));
        if let Some(dir) = self.own_directory(volume).filter(|_| copy_id.is_none()) {
            let is_known = |version: &_| known.contains(version);
            let copied = self
                .draft
                .copy((&path, known), progress, |sink| skiff_archive::scan(&dir, &is_known, sink));
            return copied.map(Some);
        }
        let versions = known.versions().flat_map(|version| version.0).collect();
        let input = match self.cluster.scan(volume, copy_id, versions)? {
            Some(input) => input,
            None => {
                self.warn(format!(
                    "the release of node {} cannot detect changes during the copy, and ignores Velero's hooks: upgrade it",
                    volume.node()
                ));
                self.cluster
                    .download(volume.node(), &format!("read={}", volume.volume.metadata.name))?
            }
        };
        let Some(mut input) = input.unless_empty() else { return Ok(None) };
        self.draft
            .copy((&path, known), progress, |sink| skiff_archive::decode(&mut input, sink))
            .map(Some)
    }

    /// Reading this server's own volumes directly saves two TLS connections.
    fn own_directory(&self, volume: &Volume) -> Option<PathBuf> {
        let (meta, data_dir) = (&volume.volume.metadata, &self.request.source.data_dir);
        let name = volume.location().ok().filter(|location| location.node_path.is_none())?.name;
        // The kubelet records which volume a directory was made for, and handles all other cases.
        let owner = std::fs::read(data_dir.join("kubelet/folders").join(name)).ok()?;
        let dir = data_dir.join("volumes").join(name);
        let is_here =
            volume.node() == self.request.node && meta.annotations.contains_key(FOLDER_MADE);
        (is_here
            && owner == meta.name.as_bytes()
            && dir.is_dir()
            && Disks::of(data_dir).check(&dir).is_ok())
        .then_some(dir)
    }
}
