//! The command of `history --undo`. Where the change alone cannot give one, it looks for the object's data.

use serde_json::{Value, json};
use skiff_client::{Api, Target};
use skiff_command::{Command, deferred};
use skiff_proto::copies::{Catalog, CopyKind};
use skiff_proto::model::{Change, ConfigMap, PersistentVolume};
use skiff_proto::resource::{CONFIG_MAPS, PERSISTENT_VOLUMES};
use skiff_proto::value::text_at;
use skiff_proto::{ObjectKey, Status, recreate};

use crate::change::{self, NoUndo, printable};
use crate::copies::Restore;
use crate::snapshot;

#[derive(Debug, thiserror::Error)]
pub enum UndoError {
    #[error("{0}. If a backup has it, run {1}")]
    NeedsBackup(NoUndo, String),
    #[error("the trash no longer has its last data. To restore {0}, run {1}")]
    OnlyOlderCopy(String, String),
    #[error("its volume is still being deleted: try again in a moment")]
    Reclaiming,
    #[error("its data cannot be found: {0}. An administrator can try `{undelete}`", undelete = skiff_command::admin("volume undelete").arg(.1))]
    Unknown(Status, ObjectKey),
    #[error("no copy of its data was found. To create it empty, run: {0}")]
    NoData(Command),
}

pub async fn command(
    api: &dyn Api,
    change: &Change,
    restore: Restore,
) -> Result<Command, UndoError> {
    match change::undo(change) {
        Ok(command) => Ok(command),
        Err(NoUndo::ClaimData) => of_claim(api, change, restore).await,
        Err(reason) => Err(UndoError::NeedsBackup(reason, from_backup(api, change, restore).await)),
    }
}

/// With the last backup before the change, if the user may read the catalog.
async fn from_backup(api: &dyn Api, change: &Change, restore: Restore) -> String {
    let stored = api.get(&Target::one(&CONFIG_MAPS, Catalog::NAMESPACE, Catalog::NAME)).await;
    let stored = stored.ok().and_then(|object| object.parse::<ConfigMap>().ok());
    let catalog = Catalog::from_data(&stored.unwrap_or_default().data);
    let mut backups = catalog.backups.iter().filter(|backup| !backup.pending);
    let backup = backups.rfind(|backup| Some(backup.created) <= change.time);
    let mut command = match backup {
        Some(backup) => restore.from(&backup.name, &backup.place),
        None => restore.command().words("NAME"),
    };
    if change.resource == "namespaces" && change.verb == Change::DELETE {
        command = command.flag("--namespace", &change.name).words("--newest");
    } else {
        if !change.namespace.is_empty() {
            command = command.flag("--namespace", &change.namespace);
        }
        command = command.flag("--object", format!("{}/{}", change.resource, change.name));
        if change.verb == Change::UPDATE {
            command = command.words("--overwrite");
        }
    }
    restore.describe(&command, backup.map(|backup| &backup.place))
}

/// For a claim that was deleted while it was bound.
async fn of_claim(api: &dyn Api, change: &Change, restore: Restore) -> Result<Command, UndoError> {
    let key = ObjectKey::new(&change.namespace, &change.name);
    let unknown = |status| UndoError::Unknown(status, key.clone());
    let recorded = change.manifest.clone().unwrap_or_default();
    let volume_name = text_at(&recorded, "/spec/volumeName").to_owned();
    let mut manifest = recreate::manifest(&change.resource, recorded);
    let volume = match api.get(&Target::one(&PERSISTENT_VOLUMES, "", &volume_name)).await {
        Err(status) if status.is_not_found() => None,
        found => found.map_err(unknown)?.parse::<PersistentVolume>().ok(),
    };
    let is_its_own = |volume: &PersistentVolume| {
        volume.spec.claim_ref.as_ref().is_some_and(|claim| claim.uid == change.uid)
    };
    if let Some(volume) = volume.filter(is_its_own) {
        if volume.spec.persistent_volume_reclaim_policy != "Retain"
            || volume.status.phase != "Released"
        {
            return Err(UndoError::Reclaiming);
        }
        manifest["spec"]["volumeName"] = json!(volume_name);
        let reserve = json!({"spec": {"claimRef": {"uid": null, "resourceVersion": null}}});
        let reserve = merge("", &format!("persistentvolumes/{volume_name}"), &reserve);
        return Ok(reserve.and_then(change::create(change, &manifest)));
    }
    let copies = snapshot::copies(api, &key.namespace).await.map_err(unknown)?;
    let copies =
        copies.ok_or_else(|| unknown(Status::unavailable("the server cannot list copies")))?;
    let all = || copies.of(&key).into_iter().flat_map(|claim| &claim.copies);
    let mut deleted = all().filter(|copy| copy.kind == CopyKind::Deleted);
    if let Some(copy) = deleted.find(|copy| copy.claim_uid == change.uid) {
        recreate::retain(&mut manifest, "/metadata", |key| matches!(key, "labels" | "annotations"));
        let metadata = json!({"metadata": manifest["metadata"]});
        let patch = merge(&key.namespace, &format!("{}/{}", change.resource, key.name), &metadata);
        return Ok(skiff_command::admin("volume undelete").arg(&copy.id).and_then(patch));
    }
    if let Some(unchecked) = copies.unchecked.first() {
        return Err(unknown(Status::unavailable(unchecked.to_string())));
    }
    match all().find_map(|copy| Some((copy, restore.copy(&key, copy)?))) {
        Some((copy, command)) => Err(UndoError::OnlyOlderCopy(copy.to_string(), command)),
        None => Err(UndoError::NoData(change::create(change, &manifest))),
    }
}

fn merge(namespace: &str, object: &str, patch: &Value) -> Command {
    deferred(namespace, "patch").arg(object).words("--type=merge").flag("-p", printable(patch))
}
