//! What a node does about a move once its own work for it has ended, however that happened. Pure.

use serde::{Deserialize, Serialize};
use skiff_proto::model::PersistentVolume;
use skiff_proto::storage::{LOCAL_NODE, MOVE};

/// A move in which this node takes part.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    pub id: String,
    pub is_source: bool,
    /// Its label names this node, also on the target.
    pub volume: PersistentVolume,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Remove the annotation, so that the move cannot be committed.
    Abort,
    /// The move can still be committed.
    WaitForSource,
    /// The volume is on another node, and pods here still have it mounted.
    Relocate,
    /// Finish, and leave the directory.
    Keep,
    /// Finish, and move the directory to the trash.
    Discard,
}

/// `current` must not come from a cache.
pub fn settle(record: &Record, current: Option<&PersistentVolume>, has_users: bool) -> Step {
    let own = &record.volume.metadata;
    let Some(meta) = current.map(|volume| &volume.metadata).filter(|meta| meta.uid == own.uid)
    else {
        // The source may have the only copy of a retained volume.
        return if record.is_source { Step::Keep } else { Step::Discard };
    };
    let is_open = meta.annotations.get(MOVE) == Some(&record.id);
    match (meta.labels.get(LOCAL_NODE) == own.labels.get(LOCAL_NODE), is_open) {
        (true, true) if record.is_source => Step::Abort,
        (true, _) => Step::Keep,
        (false, true) => Step::WaitForSource,
        (false, false) if record.is_source && has_users => Step::Relocate,
        (false, false) => Step::Discard,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::Step::*;
    use super::*;

    fn volume(uid: &str, node: &str, annotation: Option<&str>) -> PersistentVolume {
        let annotations = annotation.map_or(json!({}), |id| json!({MOVE: id}));
        let meta = json!({"uid": uid, "labels": {LOCAL_NODE: node}, "annotations": annotations});
        serde_json::from_value(json!({"metadata": meta})).expect("a volume")
    }

    #[test]
    fn only_the_node_that_the_volume_names_keeps_its_directory() {
        let steps = |current: Option<PersistentVolume>| {
            [("source", true), ("target", false)].map(|(node, is_source)| {
                let record = Record { id: "m".into(), is_source, volume: volume("u", node, None) };
                settle(&record, current.as_ref(), true)
            })
        };
        assert_eq!(steps(Some(volume("u", "source", Some("m")))), [Abort, WaitForSource]);
        assert_eq!(steps(Some(volume("u", "source", None))), [Keep, Discard]);
        assert_eq!(steps(Some(volume("u", "source", Some("later")))), [Keep, Discard]);
        assert_eq!(steps(Some(volume("u", "target", None))), [Relocate, Keep]);
        assert_eq!(steps(Some(volume("u", "third", None))), [Relocate, Discard]);
        assert_eq!(steps(Some(volume("same name", "target", None))), [Keep, Discard]);
        assert_eq!(steps(None), [Keep, Discard]);
    }
}
