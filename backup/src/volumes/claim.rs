//! Restores the data of one claim in a running cluster.

use std::path::Path;

use serde_json::{Value, json};
use skiff_client::{DeleteOptions, Patch, Target, WriteOptions};
use skiff_proto::ObjectKey;
use skiff_proto::model::{PersistentVolume, PersistentVolumeClaim, Pod};
use skiff_proto::resource::{PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, PODS};
use skiff_proto::storage::Location;

use super::plan::{self, ClaimError, ClaimPlan, Observed};
use super::review::{Confirm, Review, Risk};
use super::space::{self, Write};
use super::stored::{Part, Stored};
use super::{BackupError, Cluster, Place, Progress, format_bytes};
use crate::{catalog, identity};

/// A restore into a running cluster.
pub struct Restore<'a> {
    pub(super) stored: Stored<'a>,
    pub(super) cluster: Cluster,
    pub(super) options: &'a RestoreOptions<'a>,
    pub(super) progress: &'a Progress,
    /// The later backup that a warning has named.
    newer_backup: Option<String>,
}

pub struct RestoreOptions<'a> {
    pub data_dir: &'a Path,
    /// For the claims that have no volume.
    pub node: Option<&'a str>,
    pub dry_run: bool,
    /// Restores what is left of damaged files, and creates an empty claim where the backup lacks the data.
    pub allow_incomplete: bool,
    pub skip_space_check: bool,
    pub confirm: Confirm<'a>,
    /// Gets a line for each change.
    pub report: &'a dyn Fn(&str),
}

impl<'a> Restore<'a> {
    pub fn new(
        (place, name): (&'a Place, &'a str),
        options: &'a RestoreOptions<'a>,
        progress: &'a Progress,
    ) -> Result<Self, BackupError> {
        let cluster = Cluster::connect(options.data_dir, progress.interrupt.clone())?;
        let mut stored = place.open(name, progress)?;
        stored.damaged_files = options.allow_incomplete.then_some(0);
        let newer_backup = place.warn_of_newer(&stored.summary, progress);
        Ok(Self { stored, cluster, options, progress, newer_backup })
    }

    /// Call it before anything is replaced. `is_same` decides for a backup that does not record its cluster.
    pub(super) fn confirm_origin(&self, what: &str, is_same: bool) -> Result<(), BackupError> {
        let Stored { index, summary, .. } = &self.stored;
        let origin = match &index.cluster_uid {
            Some(_) if index.cluster_uid != self.cluster.uid()? => "is",
            Some(_) if !self.is_own_backup()? => "may be",
            None if !is_same => "may be",
            _ => return Ok(()),
        };
        self.progress.warn(&format!(
            "the backup {origin} from another cluster (node {}, {}), and replaces {what}",
            index.node, summary.created
        ));
        if self.options.dry_run || (self.options.confirm)(Risk::Warning) {
            Ok(())
        } else {
            Err(BackupError::Declined)
        }
    }

    /// False for a backup that a clone of this cluster may have made.
    fn is_own_backup(&self) -> Result<bool, BackupError> {
        let summary = &self.stored.summary;
        let own_id = identity::of_server(self.options.data_dir).map(|id| format!("{id:x}"));
        Ok(!summary.in_catalog
            || own_id.is_some_and(|id| id == summary.cluster)
            || self.cluster.wait(catalog::read(&*self.cluster.api))??.has(&summary.id))
    }

    pub(super) fn review(&self, namespace: &str) -> Result<Review<'a>, BackupError> {
        let mut review = Review::new(&self.cluster, [namespace.to_owned()], self.progress)?;
        review.named_backups.extend(self.newer_backup.clone());
        Ok(review)
    }

    /// Fails if the data does not fit, or if the user does not accept the review's warnings.
    pub(super) fn approve(
        &self,
        mut review: Review<'_>,
        writes: &[Write],
    ) -> Result<(), BackupError> {
        if !self.options.skip_space_check {
            space::check(writes, &review.copies)?;
        }
        review.check_trash(writes);
        if self.options.dry_run { Ok(()) } else { review.confirm(self.options.confirm) }
    }

    /// What restoring the volume at this position writes. It changes nothing, and fails if the restore would.
    pub(super) fn plan_write(
        &self,
        number: usize,
        key: &ObjectKey,
        observed: &Observed,
    ) -> Result<Write, BackupError> {
        let node = self.plan_claim(number, key, observed)?.node;
        let volume = observed.volume.as_ref().unwrap_or(&self.stored.index.volumes[number].volume);
        let node_path =
            Location::of(volume).and_then(|location| location.node_path).map(str::to_owned);
        Ok(Write { claim: key.clone(), node, node_path, data: self.stored.copy(number) })
    }

    /// `key` is `NAMESPACE/NAME`, or the name of a volume. The claim and a volume are created if they do not exist.
    pub fn claim(&mut self, key: &str, destination: Option<ObjectKey>) -> Result<(), BackupError> {
        let number = plan::find_claim(&self.stored.index, key)?;
        let saved = &self.stored.index.volumes[number];
        let own = saved
            .volume
            .spec
            .claim_ref
            .as_ref()
            .map(|claim| ObjectKey::new(&*claim.namespace, &*claim.name));
        let destination = destination.or(own).ok_or(ClaimError::NoName)?;
        let observed = self.observe(&destination)?;
        if let Some(claim) =
            observed.claim.as_ref().filter(|claim| !claim.spec.volume_name.is_empty())
        {
            let is_same =
                saved.claim.as_ref().is_some_and(|saved| saved.metadata.uid == claim.metadata.uid);
            self.confirm_origin(&format!("the data of claim {destination}"), is_same)?;
        }
        let write = self.plan_write(number, &destination, &observed)?;
        let mut review = self.review(&destination.namespace)?;
        review.compare(&destination, &write.data, "");
        self.approve(review, &[write])?;
        self.restore_claim(number, &destination, &observed)
    }

    pub(super) fn observe(&self, key: &ObjectKey) -> Result<Observed, BackupError> {
        let claim: Option<PersistentVolumeClaim> =
            self.cluster.get(&Target::one(&PERSISTENT_VOLUME_CLAIMS, &key.namespace, &key.name))?;
        let volume = match claim.as_ref().map_or("", |claim| &claim.spec.volume_name) {
            "" => None,
            name => self.cluster.get(&Target::one(&PERSISTENT_VOLUMES, "", name))?,
        };
        Ok(Observed { claim, volume, nodes: self.cluster.nodes()? })
    }

    /// Changes nothing. It fails if the restore would.
    fn plan_claim(
        &self,
        number: usize,
        key: &ObjectKey,
        observed: &Observed,
    ) -> Result<ClaimPlan, BackupError> {
        let saved = self.stored.index.volumes[number].claimed_as(key);
        let random = skiff_kit::tls::random_text(16).map_err(std::io::Error::other)?;
        let pods: Vec<Pod> = self.cluster.list(&PODS, &key.namespace)?;
        let plan = plan::check_unused(&key.name, &pods).and_then(|()| {
            plan::restore_claim(&saved, observed, self.options.node, &format!("restored-{random}"))
        });
        plan.map_err(|error| BackupError::Restore(format!("claim {key}"), Box::new(error.into())))
    }

    /// Deletes the volumes that interrupted restores have reserved for a claim, which could bind to one.
    fn delete_unfinished(&self, key: &ObjectKey) -> Result<(), BackupError> {
        for volume in self.cluster.list::<PersistentVolume>(&PERSISTENT_VOLUMES, "")? {
            let claim = volume.spec.claim_ref.as_ref().filter(|claim| claim.uid.is_empty());
            if plan::is_restoring(&volume)
                && claim
                    .is_some_and(|claim| ObjectKey::new(&*claim.namespace, &*claim.name) == *key)
            {
                let target = Target::one(&PERSISTENT_VOLUMES, "", &volume.metadata.name);
                self.cluster
                    .wait(self.cluster.api.delete(&target, &DeleteOptions::default()))??;
            }
        }
        Ok(())
    }

    pub(super) fn restore_claim(
        &mut self,
        number: usize,
        key: &ObjectKey,
        observed: &Observed,
    ) -> Result<(), BackupError> {
        let mut plan = self.plan_claim(number, key, observed)?;
        if let Some(volume) = plan.new_volume.as_mut().filter(|_| !self.options.dry_run) {
            volume["metadata"]["annotations"][plan::RESTORING] = "true".into();
            self.delete_unfinished(key)?;
        }
        let Self { stored, cluster, options, progress, .. } = self;
        let (label, size) =
            (format!("claim {key}"), format_bytes(stored.index.volumes[number].bytes()));
        let failed = |error| BackupError::Restore(label.clone(), Box::new(error));
        if options.dry_run {
            let verb = if plan.new_volume.is_some() { "create" } else { "replace the data of" };
            (options.report)(&format!("Would {verb} {label} on node {}, with {size}", plan.node));
            return Ok(());
        }

        let create = |target: Target, object: &Option<Value>, dry_run| -> Result<(), BackupError> {
            let options = WriteOptions { dry_run, ..WriteOptions::default() };
            if let Some(object) = object {
                cluster.finish(cluster.api.create(&target, object.to_string().into(), &options))?;
            }
            Ok(())
        };
        let claims = || Target::all(&PERSISTENT_VOLUME_CLAIMS, &key.namespace);
        create(claims(), &plan.new_claim, true).map_err(failed)?;
        create(Target::all(&PERSISTENT_VOLUMES, ""), &plan.new_volume, false)?;
        progress.begin(format!("Data of {label} ({size})"));
        let written = cluster.write((&plan.node, &plan.volume), |sink| {
            stored.read((Part::Volume(number), b""), progress, sink)
        });
        // A StatefulSet may have created the claim meanwhile, which then gets the reserved volume.
        let claim = Target::one(&PERSISTENT_VOLUME_CLAIMS, &key.namespace, &key.name);
        let is_missing =
            cluster.finish(cluster.api.get(&claim)).is_err_and(|status| status.is_not_found());
        let volume = Target::one(&PERSISTENT_VOLUMES, "", &plan.volume);
        let restored = written.and_then(|lines| {
            let done = Patch::Merge(
                json!({"metadata": {"annotations": {plan::RESTORING: null}}}).to_string().into(),
            );
            cluster.finish(cluster.api.patch(&volume, done, &WriteOptions::default()))?;
            create(claims(), if is_missing { &plan.new_claim } else { &None }, false)
                .map(|()| lines)
        });
        if restored.is_err() && is_missing && plan.new_volume.is_some() {
            let _ = cluster.finish(cluster.api.delete(&volume, &DeleteOptions::default()));
        }
        let lines = restored.map_err(failed)?;
        progress.finish();
        lines.iter().for_each(|line| progress.report(line));
        stored.warn_of_damage(progress);
        (options.report)(&format!("Restored {label} on node {}", plan.node));
        Ok(())
    }
}
