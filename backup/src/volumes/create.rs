//! Makes a backup: the snapshot first, then each volume, and last the summary that makes it visible.

use std::fs::{File, TryLockError};
use std::io::ErrorKind;
use std::os::unix::fs::OpenOptionsExt;
use std::time::SystemTime;

use skiff_proto::Timestamp;
use skiff_proto::copies::CatalogBackup;

use super::copier::{Copier, Space};
use super::draft::SNAPSHOT_FILE;
use super::place::{MANIFESTS, SNAPSHOT, SUMMARY};
use super::plan::{Data, Index};
use super::select::Exclusion;
use super::{BackupError, Cluster, Place, Progress, Summary, Timeouts, contents, skipped};
use crate::snapshot::{self, SnapshotError, Taken};
use crate::status::{self, Entry, Job, Kind};
use crate::target::Target;
use crate::{catalog, identity};

/// Of a backup that runs out of space. Each further one leaves out another namespace.
const MAX_ATTEMPTS: usize = 4;
const MAX_RECORDED_WARNINGS: usize = 10;

pub struct CreateRequest {
    pub name: String,
    pub source: snapshot::Source,
    /// This server's node name.
    pub node: String,
    /// Without it, a skipped volume is an error, and the other volumes are saved under another name.
    pub allow_incomplete: bool,
    pub exclude: Vec<Exclusion>,
    pub timeouts: Timeouts,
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
    let result = run_within_space(place, &cluster, request, progress);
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

/// One namespace that fills the disk of the backups must not cost the others theirs.
fn run_within_space(
    place: &Place,
    cluster: &Cluster,
    request: &CreateRequest,
    progress: &Progress,
) -> Result<Summary, BackupError> {
    let with_reserve = place.with_reserve(&request.source.data_dir);
    let mut space = Space::default();
    let mut attempts = 0;
    loop {
        attempts += 1;
        let error = match run(&with_reserve, cluster, request, &mut space, progress) {
            Err(error) if error.io_kind() == Some(ErrorKind::StorageFull) => error,
            result => return result,
        };
        if let Err(not_pruned) = place.prune(progress) {
            progress.warn(&format!("the data of the unfinished backup stays: {not_pruned}"));
            return Err(error);
        }
        if attempts == MAX_ATTEMPTS || !space.leave_out_largest(&error) {
            return Err(error);
        }
    }
}

fn run(
    place: &Place,
    cluster: &Cluster,
    request: &CreateRequest,
    space: &mut Space,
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
    let cluster_id = identity::of(data_dir, snapshot.cluster_id);
    let mut draft = place.begin(&request.name, cluster_id, progress)?;
    progress.begin("Snapshot of the cluster".to_owned());
    draft.add_file(SNAPSHOT_FILE, &mut progress.track(File::open(taken.path())?))?;
    progress.finish();
    let lacks_keys = !snapshot::missing_keys(taken.path(), snapshot, passphrase)?.is_empty();
    let mut copier = Copier {
        draft,
        cluster,
        request,
        progress,
        space,
        warnings: Vec::new(),
        skipped: Vec::new(),
    };
    warnings.iter().for_each(|warning| copier.warn(warning.clone()));
    let volumes = copier.copy_volumes()?;
    let has_manifests = copier.copy_manifests(&data_dir.join(MANIFESTS))?;
    let server_manifests = Some(copier.copy_other_manifests()?);

    let Copier { mut draft, mut warnings, skipped, .. } = copier;
    skipped::record_events(cluster, &volumes, &skipped, progress);
    let mut failure = None;
    if let Some(first) = skipped.into_iter().next().filter(|_| !request.allow_incomplete) {
        let labels = skipped::labels(first.volumes.iter().map(|number| &volumes[*number]));
        if !volumes.iter().any(|volume| matches!(volume.data, Data::Archive { .. })) {
            return Err(BackupError::Incomplete(labels, Box::new(first.error)));
        }
        draft.rename_as_incomplete();
        failure = Some(BackupError::PartlySaved(labels, Box::new(first.error), draft.name.clone()));
    }
    let index = Index {
        node: request.node.clone(),
        all_nodes: cluster.nodes()?,
        cluster_id: snapshot.cluster_id,
        cluster_uid: cluster.uid()?,
        revision: snapshot.revision,
        has_manifests,
        volumes,
        warnings: warnings.clone(),
        server_manifests,
        pinned_images: cluster.pinned_images()?,
    };
    progress.report(&index.not_included());
    let (scheduled, count) = (request.is_scheduled, warnings.len());
    draft.summary = Summary { created, scheduled, warnings: count, lacks_keys, ..draft.summary };
    progress.begin("Finishing the backup".to_owned());
    let here = place.describe(&request.node, data_dir);
    let record = contents::record(&draft.name, &draft.summary, &index, &here);
    let write_record = |pending| {
        let record = CatalogBackup { pending, ..record.clone() };
        cluster.finish(catalog::update(&*cluster.api, &|catalog| catalog.insert(record.clone())))
    };
    draft.summary.in_catalog = write_record(true).is_ok();
    let name = format!("{}.{SNAPSHOT}", draft.name);
    let summary = draft.commit(&index, || {
        let input = File::open(taken.path()).map_err(SnapshotError::from);
        if let Err(error) =
            input.and_then(|input| snapshot::copy(input, &place.target, &name, passphrase))
        {
            progress
                .warn(&format!("only `skiff backup restore` can restore the snapshot: {error}"));
        }
    })?;
    if let Err(error) = write_record(false) {
        progress.warn(&format!(
            "the cluster will not list this backup among the copies of a claim: {error}"
        ));
    }
    if summary.skipped_volumes == 0 {
        warnings.truncate(MAX_RECORDED_WARNINGS);
        let file = format!("{}.{SUMMARY}", request.name);
        let entry =
            Entry::new(Kind::Volumes, &request.node, Some(cluster_id), &place.target, &file);
        if let Err(error) =
            cluster.finish(status::record(&*cluster.api, Entry { warnings, ..entry }))
        {
            progress.warn(&format!("`skiff status` will not show this backup: {error}"));
        }
    }
    failure.map_or(Ok(summary), Err)
}
