//! `status.lastPhaseTransitionTime` of a PersistentVolume. As upstream, the server writes it, unless the
//! client has given a time of its own.

use serde_json::{Value, json};
use skiff_kinds::KindRef;
use skiff_proto::Timestamp;

use super::{Hooks, now};

const FIELD: &str = "lastPhaseTransitionTime";

pub struct PersistentVolumes;

impl Hooks for PersistentVolumes {
    fn prepare_for_create(&self, _: &KindRef, volume: &mut Value) {
        note_transition(volume, &Value::Null, now());
    }

    fn prepare_for_status_update(&self, new: &mut Value, old: &Value) {
        note_transition(new, old, now());
    }
}

/// `old` is null for a new volume.
fn note_transition(new: &mut Value, old: &Value, now: Timestamp) {
    let Some(status) = new.get_mut("status").and_then(Value::as_object_mut) else { return };
    let before = old["status"].get(FIELD);
    let given = status.get(FIELD).filter(|time| !time.is_null());
    let time = match status.get("phase") == old["status"].get("phase") {
        true => given.or(before).cloned(),
        false => given.filter(|time| Some(*time) != before).cloned().or(Some(json!(now))),
    };
    status.extend(time.map(|time| (FIELD.to_owned(), time)));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_moves_with_the_phase() {
        let (then, now) = ("2020-01-01T00:00:00Z", "1970-01-01T00:00:00Z");
        let check = |status: Value, expected: &str| {
            let old = json!({"status": {"phase": "Bound", FIELD: then}});
            let mut new = json!({"status": status});
            note_transition(&mut new, &old, Timestamp::seconds(std::time::UNIX_EPOCH));
            assert_eq!(new["status"][FIELD], expected, "{status}");
        };
        check(json!({"phase": "Bound"}), then);
        check(json!({"phase": "Released"}), now);
        check(json!({"phase": "Released", FIELD: then}), now);
        check(json!({"phase": "Released", FIELD: "2021-01-01T00:00:00Z"}), "2021-01-01T00:00:00Z");
    }
}
