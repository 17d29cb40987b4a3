//! Records each `CreateVolume` call until its outcome is known, so that the next leader can repeat it.
//!
//! A record is a ConfigMap with the name of the volume. It has the claim and not the request, which
//! contains secrets.

use std::sync::Arc;

use serde_json::{Value, json};
use skiff_client::cache::Entry;
use skiff_client::{DeleteOptions, Target};
use skiff_proto::Object;
use skiff_proto::model::PersistentVolumeClaim;
use skiff_proto::resource::{CONFIG_MAPS, PERSISTENT_VOLUME_CLAIMS};

use crate::write::{Result, Writer, parse, parse_entry};

const NAMESPACE: &str = "kube-system";
const LABEL: &str = "skiff.dev/creating-volume";

pub async fn save(writer: &Writer, volume: &str, claim: &Object) -> Result<()> {
    let record = json!({
        "apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {"name": volume, "labels": {LABEL: "true"}},
        "data": {"claim": parse::<Value>(&PERSISTENT_VOLUME_CLAIMS, claim)?.to_string()},
    });
    match writer.create(&CONFIG_MAPS, NAMESPACE, &record).await {
        Err(failure) if failure.is_already_exists() => Ok(()),
        other => other.map(drop),
    }
}

pub async fn remove(writer: &Writer, volume: &str) -> Result<()> {
    let target = Target::one(&CONFIG_MAPS, NAMESPACE, volume);
    writer.delete(&target, "", DeleteOptions::default()).await.map(drop)
}

/// The claims as they were when their calls began.
pub async fn claims(writer: &Writer) -> Result<Vec<Entry<PersistentVolumeClaim>>> {
    let read = |record: &Arc<Object>| {
        let record: Value = record.parse().ok()?;
        let claim = Object::from_json(record["data"]["claim"].as_str()?.to_owned().into()).ok()?;
        parse_entry(&PERSISTENT_VOLUME_CLAIMS, Arc::new(claim)).ok()
    };
    let all = writer.list(&Target::all(&CONFIG_MAPS, NAMESPACE)).await?;
    Ok(all.iter().filter(|map| map.labels().contains_key(LABEL)).filter_map(read).collect())
}
