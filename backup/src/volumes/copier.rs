//! Copies the volumes into a backup. A volume that fails, or that takes too long, is skipped.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use skiff_archive::Interruptible;
use skiff_client::Target as Object;
use skiff_host::disk::Disks;
use skiff_proto::model::{PersistentVolume, Pod};
use skiff_proto::node::volumes;
use skiff_proto::resource;
use skiff_proto::storage::FOLDER_MADE;

use super::cluster::Hold;
use super::draft::{Copied, Draft};
use super::limits::{self, Budget};
use super::place::MANIFESTS;
use super::plan::{self, Data, Group, Volume};
use super::skipped::{self, Skipped};
use super::{BackupError, Cluster, CreateRequest, Progress, select, servers};

/// Of a group of volumes whose pods are replaced, or that move, during the copy.
const MAX_ATTEMPTS: usize = 3;
/// Between attempts to hold a pod that another backup holds.
const BUSY_RETRY: Duration = Duration::from_secs(2);
/// A warning may quote the output of a hook.
const MAX_WARNING_CHARS: usize = 1000;

/// What the attempts at one backup have learned about the space that each namespace needs.
#[derive(Default)]
pub struct Space {
    /// What each namespace has added in the last attempt.
    new_bytes: BTreeMap<String, u64>,
    /// With the error of the attempt that ran out of space.
    left_out: BTreeMap<String, String>,
}

impl Space {
    /// Leaves the namespace with the most new data out of the next attempt. False if none had any.
    pub fn leave_out_largest(&mut self, error: &BackupError) -> bool {
        let largest = std::mem::take(&mut self.new_bytes).into_iter().max_by_key(|(_, n)| *n);
        let Some((namespace, 1..)) = largest else { return false };
        self.left_out.insert(namespace, error.to_string());
        true
    }
}

pub struct Copier<'a> {
    pub draft: Draft<'a>,
    pub cluster: &'a Cluster,
    pub request: &'a CreateRequest,
    pub progress: &'a Progress,
    pub space: &'a mut Space,
    /// They are stored with the backup.
    pub warnings: Vec<String>,
    pub skipped: Vec<Skipped>,
}

/// By the position of the volume. `None` if no pod has used it.
type Copies = BTreeMap<usize, Option<Copied>>;

fn shortened(text: &str) -> String {
    text.chars().take(MAX_WARNING_CHARS).collect()
}

impl Copier<'_> {
    pub fn warn(&mut self, warning: String) {
        let warning = shortened(&warning);
        self.progress.warn(&warning);
        self.warnings.push(warning);
    }

    pub fn copy_manifests(&mut self, dir: &Path) -> Result<bool, BackupError> {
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

    /// Returns the paths of each server's manifests.
    pub fn copy_other_manifests(&mut self) -> Result<BTreeMap<String, Vec<String>>, BackupError> {
        self.progress.begin("Manifests of the other servers".to_owned());
        let mut copied = BTreeMap::new();
        for (server, files) in self.cluster.other_manifests(&self.request.node)? {
            let files = match files {
                Ok(files) => files,
                Err(status) => {
                    self.warn(format!(
                        "the manifests directory of server {server} is not included: {status}"
                    ));
                    continue;
                }
            };
            for (name, text) in &files {
                self.draft
                    .add_file(&servers::manifest_path(&server, name), &mut text.as_bytes())?;
            }
            copied.insert(server, files.into_keys().collect());
        }
        Ok(copied)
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

    pub fn copy_volumes(&mut self) -> Result<Vec<Volume>, BackupError> {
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
        let mut budget = Budget::new(self.request.timeouts);
        // Hooks can take all of their namespace's time, so the other volumes do not wait for them.
        let held = plan::held(&volumes, &pods);
        while let Some(&next) = remaining.difference(&held).next().or(remaining.first()) {
            let namespace = volumes[next].namespace().to_owned();
            let (limit, timed_out) = budget.next(&namespace);
            let obstacle = match self.space.left_out.get(&namespace) {
                Some(error) => Some(BackupError::NoRoom(error.clone())),
                None => limit.is_zero().then(|| timed_out.into()),
            };
            if let Some(error) = obstacle {
                let (group, others) =
                    remaining.iter().partition(|n| volumes[**n].namespace() == namespace);
                remaining = others;
                self.skip(group, &mut volumes, error);
                continue;
            }

            let start = Instant::now();
            let bytes_before = self.draft.new_bytes();
            let limited = cluster.for_at_most(limit);
            let mut group = BTreeSet::from([next]);
            let result = self.copy_with_others(&limited, next, &mut group, &mut volumes);
            budget.charge(&namespace, start.elapsed());
            *self.space.new_bytes.entry(namespace).or_default() +=
                self.draft.new_bytes() - bytes_before;
            remaining.retain(|number| !group.contains(number));
            match result {
                Ok(copies) => self.record(copies, &mut volumes),
                Err(_) if cluster.is_interrupted() => return Err(BackupError::Interrupted),
                Err(_) if limited.is_interrupted() => {
                    self.skip(group, &mut volumes, timed_out.into());
                }
                Err(error) if error.ends_backup() => return Err(error),
                Err(error) => self.skip(group, &mut volumes, error),
            }
        }
        limits::shrink_claims(&mut volumes).into_iter().for_each(|warning| self.warn(warning));
        Ok(volumes)
    }

    /// The group of a volume, and the pods to hold for it. Pods may be replaced at any time.
    fn observe(
        cluster: &Cluster,
        number: usize,
        volumes: &[Volume],
    ) -> Result<(BTreeSet<usize>, Vec<Pod>), BackupError> {
        let pods = match &volumes[number].claim {
            Some(claim) => cluster.list(&resource::PODS, &claim.metadata.namespace)?,
            None => Vec::new(),
        };
        let group =
            plan::groups(volumes, &pods).into_iter().find(|group| group.volumes.contains(&number));
        let Group { volumes, pods: held } = group.unwrap_or_default();
        Ok((volumes, held.into_iter().map(|pod| pods[pod].clone()).collect()))
    }

    /// Copies a volume and those that must be consistent with it, and sets `group` to them.
    fn copy_with_others(
        &mut self,
        cluster: &Cluster,
        number: usize,
        group: &mut BTreeSet<usize>,
        volumes: &mut [Volume],
    ) -> Result<Copies, BackupError> {
        let uids = |pods: &[Pod]| Vec::from_iter(pods.iter().map(|pod| pod.metadata.uid.clone()));
        let mut attempts = 0;
        loop {
            attempts += 1;
            let pods;
            (*group, pods) = Self::observe(cluster, number, volumes)?;
            let result = self.copy_group(cluster, group, volumes, &pods);
            let is_final = match &result {
                Ok(copies) => copies.values().flatten().all(|copy| copy.changes.count == 0),
                Err(error) => cluster.is_interrupted() || error.ends_backup(),
            };
            if is_final {
                return result;
            }
            let has_moved = self.refresh(cluster, group, volumes, result.is_err())?;
            if !volumes[number].is_included() {
                *group = BTreeSet::from([number]);
                return Ok(Copies::new());
            }
            let has_other_pods = uids(&Self::observe(cluster, number, volumes)?.1) != uids(&pods);
            if !has_moved && !has_other_pods {
                return result;
            }
            if attempts == MAX_ATTEMPTS {
                return result.and(Err(BackupError::Unsettled));
            }
        }
    }

    /// Reads the volumes again. True if one was deleted, was restored or is on another node.
    fn refresh(
        &mut self,
        cluster: &Cluster,
        group: &BTreeSet<usize>,
        volumes: &mut [Volume],
        has_failed: bool,
    ) -> Result<bool, BackupError> {
        let mut has_moved = false;
        for number in group {
            let volume = &mut volumes[*number];
            let now = cluster.get(&Object::one(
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
            volume.modified = copied.modified;
            self.insert((&volume.path(), &volume.label()), copied);
        }
    }

    fn skip(&mut self, mut group: BTreeSet<usize>, volumes: &mut [Volume], error: BackupError) {
        group.retain(|number| volumes[*number].is_included());
        if group.is_empty() {
            return;
        }
        let labels = skipped::labels(group.iter().map(|number| &volumes[*number]));
        let reason = shortened(&error.to_string());
        self.warn(format!("skipped {labels}: {reason}"));
        for number in &group {
            volumes[*number].data = Data::Skipped { reason: reason.clone() };
        }
        self.skipped.push(Skipped { volumes: group, error });
    }

    fn copy_group(
        &mut self,
        cluster: &Cluster,
        group: &BTreeSet<usize>,
        volumes: &[Volume],
        pods: &[Pod],
    ) -> Result<Copies, BackupError> {
        let progress = self.progress;
        let is_interrupted = &|| cluster.is_interrupted();
        // Tells this attempt's holds and reflinked copies from those of an earlier one.
        let id = skiff_kit::tls::random_text(12).map_err(std::io::Error::other)?;
        // These take time, so they are read before any pod is frozen.
        let known = group.iter().map(|number| {
            self.draft.known_files(&volumes[*number].path(), progress, is_interrupted)
        });
        let known = known.collect::<Result<Vec<_>, _>>()?;
        let mut holds = Vec::new();
        for pod in pods {
            progress
                .begin(format!("Preparing pod {}/{}", pod.metadata.namespace, pod.metadata.name));
            holds.push(self.hold(cluster, pod, &id)?);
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
            copies.insert(*number, self.copy_volume(cluster, &volumes[*number], &known, copy_id)?);
        }
        release()?;
        warnings.into_iter().for_each(|warning| self.warn(warning));
        Ok(copies)
    }

    /// The schedule waits for another backup, because nobody would run it again.
    fn hold(&self, cluster: &Cluster, pod: &Pod, id: &str) -> Result<Hold, BackupError> {
        loop {
            match cluster.hold(pod, id) {
                Err(BackupError::PodBusy(_)) if self.request.is_scheduled => {
                    cluster.wait(async { tokio::time::sleep(BUSY_RETRY).await })?;
                }
                held => return held,
            }
        }
    }

    fn copy_volume(
        &mut self,
        cluster: &Cluster,
        volume: &Volume,
        known: &skiff_restic::KnownFiles,
        copy_id: Option<&str>,
    ) -> Result<Option<Copied>, BackupError> {
        let (path, progress) = (volume.path(), self.progress);
        let is_interrupted = &|| cluster.is_interrupted();
        progress.begin(format!("Data of {} on {}", volume.label(), volume.node()));
        if let Some(dir) = self.own_directory(volume).filter(|_| copy_id.is_none()) {
            let is_known = |version: &_| known.contains(version);
            let copied = self.draft.copy((&path, known), progress, |sink| {
                skiff_archive::scan(&dir, &is_known, &mut Interruptible { sink, is_interrupted })
            });
            return copied.map(Some);
        }
        let versions = known.versions().flat_map(|version| version.0).collect();
        let input = match cluster.scan(volume, copy_id, versions)? {
            Some(input) => input,
            None => {
                self.warn(format!(
                    "the release of node {} cannot detect changes during the copy, and ignores Velero's hooks: upgrade it",
                    volume.node()
                ));
                cluster.download(
                    volume.node(),
                    volumes::Request::Read { volume: &volume.volume.metadata.name },
                )?
            }
        };
        let Some(mut input) = input.unless_empty() else { return Ok(None) };
        self.draft
            .copy((&path, known), progress, |sink| {
                skiff_archive::decode(&mut input, &mut Interruptible { sink, is_interrupted })
            })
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_namespace_with_the_most_new_data_is_left_out_first() {
        let new_bytes = [("blog", 5), ("shop", 9), ("wiki", 0)];
        let new_bytes = new_bytes.map(|(namespace, bytes)| (namespace.to_owned(), bytes)).into();
        let mut space = Space { new_bytes, ..Space::default() };
        assert!(space.leave_out_largest(&BackupError::Interrupted));
        space.new_bytes.insert("wiki".into(), 0);
        assert!(!space.leave_out_largest(&BackupError::Interrupted));
        assert_eq!(Vec::from_iter(space.left_out.keys()), ["shop"]);
    }
}
