//! Restores one claim in a running cluster.

use serde_json::Value;
use skiff_client::{DeleteOptions, Target, WriteOptions};
use skiff_proto::model::PersistentVolumeClaim;
use skiff_proto::resource::{PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES};

use super::plan::{self, Observed};
use super::repository::volume_part;
use super::{BackupError, Cluster, Progress, Repository, format_bytes};

/// Creates the claim and a volume if they no longer exist. Returns the node that has the data.
pub fn restore_claim(
    repository: &Repository,
    name: &str,
    cluster: &Cluster,
    (namespace, claim): (&str, &str),
    node: Option<&str>,
    progress: &Progress,
) -> Result<String, BackupError> {
    let (backup, index) = repository.open(name)?;
    let (number, bytes) = plan::find_claim(&index, &format!("{namespace}/{claim}"))?;
    let (saved, archive) = (&index.volumes[number], backup.read(&volume_part(number))?);

    let claim_target = Target::one(&PERSISTENT_VOLUME_CLAIMS, namespace, claim);
    let claim: Option<PersistentVolumeClaim> = cluster.get(&claim_target)?;
    let volume = match claim.as_ref().map_or("", |claim| &claim.spec.volume_name) {
        "" => None,
        name => cluster.get(&Target::one(&PERSISTENT_VOLUMES, "", name))?,
    };
    let random = skiff_kit::tls::random_text(16).map_err(std::io::Error::other)?;
    let observed = Observed { claim, volume, nodes: cluster.nodes()? };
    let plan = plan::restore_claim(saved, &observed, node, &format!("restored-{random}"))?;

    let create = |target: Target, object: &Option<Value>, dry_run| -> Result<(), BackupError> {
        let options = WriteOptions { dry_run, ..WriteOptions::default() };
        if let Some(object) = object {
            cluster.finish(cluster.api.create(&target, object.to_string().into(), &options))?;
        }
        Ok(())
    };
    let claims = || Target::all(&PERSISTENT_VOLUME_CLAIMS, namespace);
    create(claims(), &plan.new_claim, true)?;
    create(Target::all(&PERSISTENT_VOLUMES, ""), &plan.new_volume, false)?;
    progress.begin(format!("Data of {} ({})", saved.label(), format_bytes(bytes)));
    let written = cluster.write((&plan.node, &plan.volume), &mut progress.track(archive), bytes);
    // A StatefulSet may have created the claim meanwhile, which then gets the reserved volume.
    let is_missing =
        cluster.finish(cluster.api.get(&claim_target)).is_err_and(|status| status.is_not_found());
    let restored = written
        .and_then(|()| if is_missing { create(claims(), &plan.new_claim, false) } else { Ok(()) });
    if restored.is_err() && is_missing && plan.new_volume.is_some() {
        let volume = Target::one(&PERSISTENT_VOLUMES, "", &plan.volume);
        let _ = cluster.finish(cluster.api.delete(&volume, &DeleteOptions::default()));
    }
    restored.map_err(|error| BackupError::Restore(saved.label(), Box::new(error)))?;
    progress.finish();
    Ok(plan.node)
}
