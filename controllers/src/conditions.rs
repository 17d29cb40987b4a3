//! Conditions of a status: at most one of each type, with the time of its last change.

use std::time::SystemTime;

use serde_json::{Value, json};
use skiff_proto::model::AutoscalerCondition;
use skiff_proto::{Condition, Timestamp};

pub fn find<'a>(conditions: &'a [Condition], type_: &str) -> Option<&'a Condition> {
    conditions.iter().find(|c| c.type_ == type_)
}

pub fn remove(conditions: &mut Vec<Condition>, type_: &str) {
    conditions.retain(|c| c.type_ != type_);
}

/// Replaces the condition unless status and reason stay; the transition time stays when
/// the status does.
pub fn set(conditions: &mut Vec<Condition>, mut new: Condition) {
    if let Some(current) = find(conditions, &new.type_) {
        if current.status == new.status && current.reason == new.reason {
            return;
        }
        if current.status == new.status {
            new.last_transition_time = current.last_transition_time;
        }
    }
    remove(conditions, &new.type_);
    conditions.push(new);
}

/// Sets a condition of an HPA or a VPA in place. The transition time stays while the status does.
pub fn set_for_autoscaler(
    conditions: &mut Vec<AutoscalerCondition>,
    type_: &str,
    holds: bool,
    (reason, message): (&str, &str),
    now: Timestamp,
) {
    let mut new = AutoscalerCondition {
        type_: type_.into(),
        status: if holds { "True" } else { "False" }.into(),
        last_transition_time: Some(now),
        reason: reason.into(),
        message: message.into(),
    };
    let Some(old) = conditions.iter_mut().find(|c| c.type_ == type_) else {
        return conditions.push(new);
    };
    if old.status == new.status {
        new.last_transition_time = old.last_transition_time;
    }
    *old = new;
}

pub fn condition(
    type_: &str,
    status: &str,
    reason: &str,
    message: &str,
    now: Timestamp,
) -> Condition {
    Condition {
        type_: type_.into(),
        status: status.into(),
        reason: reason.into(),
        message: message.into(),
        last_transition_time: Some(now),
        ..Condition::default()
    }
}

/// Tells in a pod's status that it was not its own fault.
pub fn disruption_target(pod: &mut Value, reason: &str, message: &str, now: SystemTime) {
    let condition = json!({
        "type": "DisruptionTarget",
        "observedGeneration": pod["metadata"]["generation"].as_i64().unwrap_or(0),
        "status": "True",
        "reason": reason,
        "message": message,
        "lastTransitionTime": Timestamp::seconds(now),
    });
    let conditions = &mut pod["status"]["conditions"];
    match conditions.as_array_mut() {
        Some(conditions) => {
            conditions.retain(|c| c["type"] != "DisruptionTarget");
            conditions.push(condition);
        }
        None => *conditions = json!([condition]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transition_time_follows_the_status() {
        let at = |s| Timestamp::from_unix(s).expect("valid");
        let mut list = vec![condition("A", "True", "One", "m", at(1))];
        set(&mut list, condition("A", "True", "One", "other words", at(2)));
        assert_eq!(list, [condition("A", "True", "One", "m", at(1))]);
        set(&mut list, condition("A", "True", "Two", "m", at(2)));
        assert_eq!(list, [condition("A", "True", "Two", "m", at(1))]);
        set(&mut list, condition("A", "False", "Two", "m", at(3)));
        assert_eq!(list, [condition("A", "False", "Two", "m", at(3))]);
    }

    #[test]
    fn an_autoscaler_condition_keeps_its_time_while_its_status_stays() {
        let at = |second| Timestamp::from_unix(second).expect("a time");
        let mut conditions = Vec::new();
        for (holds, reason, now, since) in
            [(true, "A", 1, 1), (true, "B", 2, 1), (false, "C", 3, 3)]
        {
            set_for_autoscaler(&mut conditions, "AbleToScale", holds, (reason, ""), at(now));
            let all: Vec<_> =
                conditions.iter().map(|c| (&*c.reason, c.last_transition_time)).collect();
            assert_eq!(all, [(reason, Some(at(since)))]);
        }
    }
}
