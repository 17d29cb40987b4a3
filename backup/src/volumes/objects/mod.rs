//! Restores a namespace or one object in a running cluster.

mod claims;
mod plan;

use std::fmt;

use serde_json::{Value, json};
use skiff_client::{Patch, ResourceInfo, Target, WriteOptions};
use skiff_proto::resource::{NAMESPACES, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES};
use skiff_proto::value::text_at;
use skiff_proto::{ObjectKey, Status};

use self::plan::{Action, ClaimSource, Saved};
use super::plan::restore_lost;
use super::{BackupError, Restore};

const KEY_PREFIX: &str = "/registry/";

pub struct ObjectsRequest {
    /// Without `object`, everything in it is restored.
    pub namespace: String,
    /// The type and the name.
    pub object: Option<(String, String)>,
    /// Replaces the objects that differ, and the data of the claims that exist.
    pub overwrite: bool,
    /// A deleted claim gets the data that a node still has, if that is newer than the backup's.
    pub newest: bool,
}

/// How many objects were restored, or would be.
#[derive(Debug, Default)]
pub struct Counts {
    created: usize,
    replaced: usize,
    unchanged: usize,
    kept: usize,
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { created, replaced, unchanged, kept } = self;
        write!(
            f,
            "Objects: {created} new, {replaced} replaced, {unchanged} as in the backup, {kept} kept although they may differ"
        )
    }
}

/// An object, what the cluster has under its name, and what to do.
struct Step {
    saved: Saved,
    current: Option<Value>,
    action: Action,
}

impl Restore<'_> {
    /// It can be repeated after a failure.
    pub fn objects(&mut self, request: &ObjectsRequest) -> Result<Counts, BackupError> {
        let served = self.cluster.wait(self.cluster.api.discover())??;
        let mut steps = Vec::new();
        for saved in self.read_objects(request, &served)? {
            let is_served = served.iter().any(|info| info.resource == saved.resource);
            let current = if is_served { self.get(&saved.target())? } else { None };
            if current.as_ref().is_some_and(plan::is_terminating) {
                return Err(BackupError::Terminating(saved.to_string()));
            }
            let action = plan::action(&saved, current.as_ref(), request.overwrite);
            steps.push(Step { saved, current, action });
        }
        // Nothing is changed unless every claim can be restored.
        let sources = self.choose_sources(&mut steps, request)?;
        let mut failed = 0;
        for step in &mut steps {
            let source = sources
                .get(step.saved.name())
                .filter(|_| step.saved.resource == PERSISTENT_VOLUME_CLAIMS);
            match self.apply(step, source) {
                // Without its claim, a StatefulSet would start with an empty one.
                Err(BackupError::Api(status))
                    if source.is_none() && step.saved.resource != NAMESPACES =>
                {
                    self.progress.warn(&format!("{} was not restored: {status}", step.saved));
                    failed += 1;
                }
                applied => applied?,
            }
        }
        if !self.options.dry_run {
            failed += self.restore_owners(&steps, &served)?;
        }
        let count = |action| steps.iter().filter(|step| step.action == action).count();
        let [created, replaced, unchanged, kept] =
            [Action::Create, Action::Replace, Action::Unchanged, Action::Keep].map(count);
        if failed == 0 {
            Ok(Counts { created, replaced, unchanged, kept })
        } else {
            Err(BackupError::ObjectsFailed(failed))
        }
    }

    fn get(&self, target: &Target) -> Result<Option<Value>, BackupError> {
        match self.cluster.wait(self.cluster.api.get(target))? {
            Err(status) if status.is_not_found() => Ok(None),
            object => Ok(serde_json::from_slice(&object?.json.bytes()).map_err(Status::internal)?),
        }
    }

    /// In the order in which they are created.
    fn read_objects(
        &mut self,
        request: &ObjectsRequest,
        served: &[ResourceInfo],
    ) -> Result<Vec<Saved>, BackupError> {
        let ObjectsRequest { namespace, object, .. } = request;
        let wanted = match object {
            Some((kind, name)) => {
                let info = plan::find_type(served, kind)
                    .ok_or_else(|| BackupError::UnknownType(kind.clone()))?;
                let scope = if info.namespaced { format!("{namespace}/") } else { String::new() };
                format!("{}/{scope}{name}", info.resource.group_resource())
            }
            None => format!("namespaces/{namespace}"),
        };
        let is_wanted = |key: &str| {
            let Some(path) = key.strip_prefix(KEY_PREFIX) else { return false };
            let segments: Vec<_> = path.split('/').collect();
            path == wanted
                || object.is_none() && matches!(segments[..], [_, scope, _] if scope == namespace)
        };
        let snapshot = self.stored.open_snapshot(self.options.data_dir, self.progress)?;
        let values = snapshot.values(self.options.data_dir, is_wanted)?;
        if !values.contains_key(&format!("{KEY_PREFIX}{wanted}")) {
            return Err(BackupError::NoObject(wanted));
        }
        let saved = values
            .iter()
            .filter_map(|(key, json)| Saved::parse(key.strip_prefix(KEY_PREFIX)?, json));
        if object.is_some() {
            return Ok(saved.collect());
        }
        let (saved, warnings) =
            plan::select(saved.filter(|saved| saved.is_in(namespace)).collect());
        warnings.iter().for_each(|warning| self.progress.warn(warning));
        Ok(saved)
    }

    fn apply(&mut self, step: &mut Step, source: Option<&ClaimSource>) -> Result<(), BackupError> {
        let Step { saved, current, action } = step;
        let (report, dry_run) = (self.options.report, self.options.dry_run);
        let mut object = saved.portable();
        match (*action, source) {
            (Action::Unchanged, _) => return Ok(()),
            (Action::Create | Action::Replace, Some(ClaimSource::Backup(number))) => {
                let key = ObjectKey::new(saved.namespace(), saved.name());
                return self.restore_claim(*number, &key, &self.observe(&key)?);
            }
            (Action::Create, Some(ClaimSource::Undelete(copy))) => {
                return self.undelete(saved, copy);
            }
            (Action::Keep | Action::Replace, Some(ClaimSource::Lost)) => {
                self.progress
                    .warn(&format!("{saved} exists, and has no data: run `{}`", restore_lost()));
                *action = Action::Keep;
                return Ok(());
            }
            (Action::Keep | Action::Replace, Some(source)) => {
                let advice = if matches!(source, ClaimSource::Backup(_)) {
                    ": add --overwrite to replace it"
                } else {
                    ""
                };
                self.progress.warn(&format!("{saved} exists, and keeps its current data{advice}"));
                *action = Action::Keep;
                return Ok(());
            }
            (Action::Keep, None) => {
                self.progress.warn(&format!(
                    "{saved} differs from the backup, and stays: add --overwrite to replace it"
                ));
                return Ok(());
            }
            (Action::Create, Some(ClaimSource::Missing(why))) => {
                self.progress.warn(&format!("{saved} starts empty: {why}"));
            }
            (Action::Create, Some(ClaimSource::Volume(name))) => {
                object["spec"]["volumeName"] = json!(name)
            }
            _ => {}
        }
        let (planned, done) =
            if current.is_some() { ("replace", "Replaced") } else { ("create", "Created") };
        if dry_run {
            report(&format!("Would {planned} {saved}"));
            return Ok(());
        }
        let (api, options) = (&self.cluster.api, WriteOptions::default());
        if let Some(ClaimSource::Volume(name)) = source {
            // The volume stays reserved for the claim's name.
            let patch = json!({"spec": {"claimRef": {"uid": null, "resourceVersion": null}}});
            let volume = Target::one(&PERSISTENT_VOLUMES, "", name);
            self.cluster.wait(api.patch(
                &volume,
                Patch::Merge(patch.to_string().into()),
                &options,
            ))??;
        }
        if current.is_none() {
            let all = Target::all(&saved.resource, saved.namespace());
            match self.cluster.wait(api.create(&all, object.to_string().into(), &options))? {
                // A controller has just created it, such as the default ServiceAccount.
                Err(status) if status.is_already_exists() && source.is_none() => {
                    *current = self.get(&saved.target())?
                }
                created => drop(created?),
            }
        }
        if let Some(current) = current {
            let object = plan::replacement(object, current).to_string().into();
            self.cluster.wait(api.update(&saved.target(), object, &options))??;
        }
        report(&format!("{done} {saved}"));
        Ok(())
    }

    /// Objects get their owners last, because the garbage collector deletes one whose owner does not exist. They also
    /// get their field managers, so that Helm and kubectl can still change them. Returns the number of failures.
    fn restore_owners(
        &self,
        steps: &[Step],
        served: &[ResourceInfo],
    ) -> Result<usize, BackupError> {
        let mut failed = 0;
        for Step { saved, action, .. } in steps.iter().filter(|step| {
            step.action != Action::Keep || step.saved.resource == PERSISTENT_VOLUME_CLAIMS
        }) {
            let Some(current) = self.get(&saved.target())? else { continue };
            let (mut patch, mut owners) = (json!({}), Vec::new());
            for owner in
                saved.owners().iter().filter(|_| current["metadata"]["ownerReferences"].is_null())
            {
                let is_its_type = |info: &&ResourceInfo| {
                    info.resource.api_version() == owner["apiVersion"] && info.kind == owner["kind"]
                };
                let Some(info) = served.iter().find(is_its_type) else { continue };
                let namespace = if info.namespaced { saved.namespace() } else { "" };
                if let Some(found) =
                    self.get(&Target::one(&info.resource, namespace, text_at(owner, "/name")))?
                {
                    owners.push(plan::with_uid(owner, &found));
                }
            }
            if !owners.is_empty() {
                patch["ownerReferences"] = json!(owners);
            }
            let managers = &saved.object["metadata"]["managedFields"];
            if *action != Action::Unchanged
                && managers.is_array()
                && saved.resource != PERSISTENT_VOLUME_CLAIMS
            {
                patch["managedFields"] = managers.clone();
            }
            if patch == json!({}) {
                continue;
            }
            let patch = Patch::Merge(json!({"metadata": patch}).to_string().into());
            if let Err(status) = self.cluster.wait(self.cluster.api.patch(
                &saved.target(),
                patch,
                &WriteOptions::default(),
            ))? {
                failed += 1;
                self.progress
                    .warn(&format!("{saved} lacks its owners or field managers: {status}"));
            }
        }
        Ok(failed)
    }
}
