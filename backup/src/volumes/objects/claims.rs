//! Chooses the data of each claim in the restore of a namespace.

use std::collections::BTreeMap;

use skiff_client::Target;
use skiff_proto::copies::{CopyKind, DataCopy};
use skiff_proto::model::{PersistentVolume, PersistentVolumeClaim};
use skiff_proto::resource::{PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES};
use skiff_proto::value::text_at;
use skiff_proto::{Model, ObjectKey};

use super::plan::{self, Action, ClaimSource, Saved};
use super::{ObjectsRequest, Step};
use crate::volumes::plan::is_restoring;
use crate::volumes::review::Review;
use crate::volumes::space::Write;
use crate::volumes::trash::{self, Destination};
use crate::volumes::{BackupError, Restore};

const ADVICE: &str = "To restore that instead, add --newest. ";

fn key_of(claim: &Saved) -> ObjectKey {
    ObjectKey::new(claim.namespace(), claim.name())
}

impl Restore<'_> {
    /// The source of each claim, by its name. It changes nothing, and fails if a claim cannot be restored, or
    /// if the user does not accept a warning.
    pub(super) fn choose_sources(
        &self,
        steps: &mut [Step],
        request: &ObjectsRequest,
    ) -> Result<BTreeMap<String, ClaimSource>, BackupError> {
        let is_claim = |step: &Step| step.saved.resource == PERSISTENT_VOLUME_CLAIMS;
        let has_claims = steps.iter().any(is_claim);
        let mut review = has_claims.then(|| self.review(&request.namespace)).transpose()?;
        let mut sources = BTreeMap::new();
        let mut writes = Vec::new();
        if let Some(review) = &mut review {
            for step in steps.iter_mut().filter(|step| is_claim(step)) {
                let source = self.choose_source(step, request.newest, review, &mut writes)?;
                sources.insert(step.saved.name().to_owned(), source);
            }
        }
        if steps.iter().any(|step| step.action == Action::Replace) {
            self.confirm_origin("objects that exist", true)?;
        }
        review.map_or(Ok(()), |review| self.approve(review, &writes))?;
        Ok(sources)
    }

    fn choose_source(
        &self,
        step: &mut Step,
        prefers_newest: bool,
        review: &mut Review<'_>,
        writes: &mut Vec<Write>,
    ) -> Result<ClaimSource, BackupError> {
        let key = key_of(&step.saved);
        let volume = self.volume(text_at(&step.saved.object, "/spec/volumeName"))?;
        let source = plan::claim_source(&step.saved, &self.stored.index, volume.as_ref());
        let copies = review.copies.of(&key).cloned().unwrap_or_default();
        let saved = match &source {
            ClaimSource::Backup(number) => Some(self.stored.copy(*number)),
            ClaimSource::Volume(name) => {
                copies.copies.iter().find(|copy| copy.id == *name).cloned()
            }
            _ => None,
        };
        let is_better = |copy: &&DataCopy| {
            let is_other_driver = matches!(source, ClaimSource::Volume(_)) && saved.is_none();
            copy.kind != CopyKind::Backup
                && !is_other_driver
                && saved.as_ref().is_none_or(|saved| copy.is_newer_than(saved))
        };
        let newest = copies.copies.iter().find(is_better);
        if let Some(copy) = newest.filter(|_| prefers_newest && step.action == Action::Create) {
            review.compare(&key, copy, "");
            return self.source_of(&key, copy);
        }
        let advice = if step.action == Action::Create { ADVICE } else { "" };
        match &source {
            ClaimSource::Backup(number) => {
                let observed = self.observe(&key)?;
                if observed.volume.as_ref().is_some_and(is_restoring) {
                    step.action = Action::Replace;
                }
                if step.action != Action::Keep {
                    let write = self.plan_write(*number, &key, &observed)?;
                    review.compare(&key, &write.data, advice);
                    writes.push(write);
                    return Ok(source);
                }
            }
            _ if step.action != Action::Create => {}
            ClaimSource::Volume(_) => {
                saved.iter().for_each(|saved| review.compare(&key, saved, advice))
            }
            ClaimSource::Missing(why) if !self.options.allow_incomplete => {
                review.compare_with_empty(&key, advice);
                return Err(BackupError::NoClaimData(step.saved.to_string(), why.clone()));
            }
            _ => review.compare_with_empty(&key, advice),
        }
        Ok(if copies.state.is_lost() { ClaimSource::Lost } else { source })
    }

    fn volume(&self, name: &str) -> Result<Option<PersistentVolume>, BackupError> {
        if name.is_empty() {
            return Ok(None);
        }
        self.cluster.get(&Target::one(&PERSISTENT_VOLUMES, "", name))
    }

    fn source_of(&self, key: &ObjectKey, copy: &DataCopy) -> Result<ClaimSource, BackupError> {
        if copy.can_undelete() {
            return Ok(ClaimSource::Undelete(Box::new(copy.clone())));
        }
        let is_retained = |volume: PersistentVolume| {
            volume.metadata.deletion_timestamp.is_none()
                && volume.spec.persistent_volume_reclaim_policy == "Retain"
        };
        if self.volume(&copy.id)?.is_some_and(is_retained) {
            return Ok(ClaimSource::Volume(copy.id.clone()));
        }
        // It is on its way to the trash.
        Err(BackupError::Terminating(format!("the former volume of claim {key}")))
    }

    /// Creates a claim with the data of a copy that a node has.
    pub(super) fn undelete(&self, claim: &Saved, copy: &DataCopy) -> Result<(), BackupError> {
        let key = key_of(claim);
        if self.options.dry_run {
            (self.options.report)(&format!("Would create claim {key} from {copy}"));
            return Ok(());
        }
        let template =
            PersistentVolumeClaim::from_value(&claim.object).map_err(std::io::Error::from)?;
        let destination =
            Destination { key: key.clone(), template: Some(template), restart_pods: false };
        let undeleted = trash::find(&self.cluster, &copy.node, &copy.id).and_then(|source| {
            trash::undelete(&self.cluster, &source, &destination, self.progress)
        });
        undeleted.map_err(|error| BackupError::Restore(format!("claim {key}"), Box::new(error)))?;
        (self.options.report)(&format!("Restored claim {key} from {copy}"));
        Ok(())
    }
}
