//! Reports the volumes that a backup has skipped, to the administrator and to the users of their claims.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use serde_json::{Value, json};
use skiff_client::{Target, WriteOptions};
use skiff_proto::model::PersistentVolumeClaim;
use skiff_proto::{Status, Timestamp, resource};

use super::plan::Volume;
use super::{BackupError, Cluster, Progress};

const MAX_NAMED_VOLUMES: usize = 5;
const MAX_EVENTS_PER_NAMESPACE: usize = 10;
const EVENT_TIMEOUT: Duration = Duration::from_secs(10);

/// Volumes that were skipped for one reason.
pub struct Skipped {
    /// Their positions in the index.
    pub volumes: BTreeSet<usize>,
    pub error: BackupError,
}

/// Names the first few volumes, and counts the others.
pub fn labels<'a>(mut volumes: impl Iterator<Item = &'a Volume>) -> String {
    let mut names: Vec<_> = volumes.by_ref().take(MAX_NAMED_VOLUMES).map(Volume::label).collect();
    if let others @ 1.. = volumes.count() {
        names.push(format!("{others} more"));
    }
    names.join(" and ")
}

/// Creates the Event `BackupSkipped` for the claims. A `Recorder` would lose them when the command exits.
pub fn record_events(
    cluster: &Cluster,
    volumes: &[Volume],
    skipped: &[Skipped],
    progress: &Progress,
) {
    let mut counts = BTreeMap::<&str, usize>::new();
    for Skipped { volumes: numbers, error } in skipped {
        for claim in numbers.iter().filter_map(|number| volumes[*number].claim.as_ref()) {
            let namespace = &claim.metadata.namespace;
            let count = counts.entry(namespace).or_default();
            *count += 1;
            if *count > MAX_EVENTS_PER_NAMESPACE {
                continue;
            }
            let target = Target::all(&resource::EVENTS, namespace);
            let body = event(claim, error).to_string().into();
            let created = cluster.finish(async {
                let options = WriteOptions::default();
                let create = cluster.api.create(&target, body, &options);
                let created = tokio::time::timeout(EVENT_TIMEOUT, create).await;
                created.unwrap_or_else(|_| Err(Status::unavailable("no response")))
            });
            if let Err(status) = created {
                progress
                    .warn(&format!("cannot create an Event in namespace {namespace}: {status}"));
                *count = MAX_EVENTS_PER_NAMESPACE;
            }
        }
    }
}

fn event(claim: &PersistentVolumeClaim, error: &BackupError) -> Value {
    let meta = &claim.metadata;
    let now = Timestamp::seconds(SystemTime::now());
    json!({
        "apiVersion": "v1",
        "kind": "Event",
        "metadata": {"namespace": meta.namespace, "generateName": "backup-skipped-"},
        "involvedObject": {
            "apiVersion": "v1",
            "kind": "PersistentVolumeClaim",
            "namespace": meta.namespace,
            "name": meta.name,
            "uid": meta.uid,
        },
        "type": "Warning",
        "reason": "BackupSkipped",
        "message": format!("A backup lacks the data of this claim: {}", public_cause(error)),
        "source": {"component": "skiff-backup"},
        "reportingComponent": "skiff-backup",
        "firstTimestamp": now,
        "lastTimestamp": now,
        "count": 1,
    })
}

/// The cause for an Event. Its readers must not see the output of hooks, file names or host paths.
fn public_cause(error: &BackupError) -> String {
    match error {
        BackupError::TimedOut(_) | BackupError::Unsettled => error.to_string(),
        BackupError::Pod(pod, _) | BackupError::PodBusy(pod) => {
            format!("the backup annotations, hooks or freeze of pod {pod} failed")
        }
        BackupError::NoRoom(_) => "there is no space for the new data of this namespace".into(),
        BackupError::Archive(_) => "its files cannot be read, or exceed a limit of backups".into(),
        _ => "its node did not provide it".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::volumes::plan::tests::volume;

    #[test]
    fn an_event_has_no_output_of_a_hook() {
        let claim = volume("data", "n").claim.expect("a claim");
        let error = BackupError::Pod("shop/db".into(), "the pre-hook printed a password".into());
        let event = event(&claim, &error).to_string();
        assert!(event.contains("pod shop/db") && !event.contains("password"), "{event}");
    }

    #[test]
    fn many_volumes_are_counted() {
        let volumes = vec![volume("data", "n"); 8];
        assert_eq!(labels(volumes[..2].iter()), "claim shop/data and claim shop/data");
        assert!(labels(volumes.iter()).ends_with("shop/data and 3 more"));
    }
}
