//! Writes the data of lost claims to their nodes, to several nodes at once.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::mpsc;

use parking_lot::Mutex;
use serde_json::json;
use skiff_client::{Patch, Target, WriteOptions};
use skiff_proto::copies::CopyKind;
use skiff_proto::resource::PERSISTENT_VOLUMES;

use super::plan::{Source, Step};
use crate::volumes::contents::Readable;
use crate::volumes::host::empty_directory;
use crate::volumes::plan::{self, RESTORING};
use crate::volumes::stored::{Part, Stored};
use crate::volumes::trash::{self, Destination};
use crate::volumes::{BackupError, Cluster, Place, Progress, RestoreOptions, format_bytes};

/// A node restores one volume at a time.
const PARALLEL_NODES: usize = 8;

/// What one thread needs.
struct Filler<'a> {
    cluster: &'a Cluster,
    place: Option<&'a Place>,
    backups: &'a [Readable],
    allow_incomplete: bool,
    progress: &'a Progress,
    opened: BTreeMap<&'a str, Stored<'a>>,
}

/// A claim that fails does not stop the others.
pub fn fill(
    cluster: &Cluster,
    place: Option<&Place>,
    backups: &[Readable],
    steps: &[Step],
    options: &RestoreOptions<'_>,
    progress: &Progress,
) -> Result<(), BackupError> {
    let mut done = 0;
    let mut failed = 0;
    let mut report = |Step { claim, node, .. }: &Step, result: Result<(), BackupError>| match result
    {
        Ok(()) => {
            done += 1;
            (options.report)(&format!(
                "Restored claim {claim} on node {node} ({done} of {})",
                steps.len()
            ));
        }
        Err(_) if progress.interrupt.is_cancelled() => failed += 1,
        Err(error) => {
            failed += 1;
            progress.warn(&format!("claim {claim} was not restored: {error}"));
        }
    };
    let mut by_node = BTreeMap::<&str, Vec<&Step>>::new();
    for step in steps {
        if step.source.copy().is_some_and(|copy| copy.kind != CopyKind::Backup) {
            report(step, undelete(cluster, step, progress));
        } else {
            by_node.entry(&step.node).or_default().push(step);
        }
    }
    let total_bytes: u64 = by_node.values().flatten().map(|step| step.source.bytes()).sum();
    let threads = by_node.len().min(PARALLEL_NODES);
    let queue = Mutex::new(by_node.into_values());
    let (sender, results) = mpsc::channel();
    progress.begin(format!("Restoring {} from the backups", format_bytes(total_bytes)));
    let allow_incomplete = options.allow_incomplete;
    std::thread::scope(|scope| {
        for _ in 0..threads {
            let sender = sender.clone();
            let queue = &queue;
            scope.spawn(move || {
                let opened = BTreeMap::new();
                let mut filler =
                    Filler { cluster, place, backups, allow_incomplete, progress, opened };
                for step in std::iter::from_fn(|| queue.lock().next()).flatten() {
                    let _ = sender
                        .send((step, filler.write(step).and_then(|()| finish(cluster, step))));
                }
                filler.opened.values().for_each(|stored| stored.warn_of_damage(progress));
            });
        }
        drop(sender);
        results.into_iter().for_each(|(step, result)| report(step, result));
    });
    if failed == 0 { Ok(()) } else { Err(BackupError::ClaimsLeft(failed)) }
}

fn undelete(cluster: &Cluster, step: &Step, progress: &Progress) -> Result<(), BackupError> {
    let Some(copy) = step.source.copy() else { return Ok(()) };
    let source = trash::find(cluster, &copy.node, &copy.id)?;
    let destination = Destination { key: step.claim.clone(), template: None, restart_pods: false };
    trash::undelete(cluster, &source, &destination, progress)?;
    finish(cluster, step)
}

/// Ends an earlier restore of the claim that was interrupted.
fn finish(cluster: &Cluster, step: &Step) -> Result<(), BackupError> {
    if plan::is_restoring(&step.volume) {
        let target = Target::one(&PERSISTENT_VOLUMES, "", &step.volume.metadata.name);
        let patch = json!({"metadata": {"annotations": {RESTORING: null}}}).to_string();
        cluster.finish(cluster.api.patch(
            &target,
            Patch::Merge(patch.into()),
            &WriteOptions::default(),
        ))?;
    }
    Ok(())
}

impl<'a> Filler<'a> {
    fn write(&mut self, step: &Step) -> Result<(), BackupError> {
        if self.progress.interrupt.is_cancelled() {
            return Err(BackupError::Interrupted);
        }
        let cluster = self.cluster;
        let progress = self.progress;
        let volume = (&*step.node, &*step.volume.metadata.name);
        let lines = match &step.source {
            Source::Unused => Vec::new(),
            Source::Excluded | Source::Empty => {
                cluster.write(volume, |sink| empty_directory(sink, 0o777))?
            }
            Source::Copy(copy) => {
                let stored = self.open(&copy.id)?;
                let part = Part::Volume(plan::find_claim(&stored.index, &step.claim.to_string())?);
                cluster.write(volume, |sink| stored.read((part, b""), progress, sink))?
            }
        };
        lines.iter().for_each(|line| progress.report(line));
        Ok(())
    }

    fn open(&mut self, name: &str) -> Result<&mut Stored<'a>, BackupError> {
        let backup = self.backups.iter().find(|backup| backup.name == name);
        let missing = || BackupError::NotFound("the place".to_owned(), name.to_owned());
        let (place, backup) = self.place.zip(backup).ok_or_else(missing)?;
        Ok(match self.opened.entry(&backup.name) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let mut stored = place.open_silently(&backup.name)?;
                stored.damaged_files = self.allow_incomplete.then_some(0);
                entry.insert(stored)
            }
        })
    }
}
