//! Events of `events.k8s.io/v1`, which newer programs write, and which are held to more than those
//! of the core group. The store keeps those of the core group, so that both groups show the same
//! Events.

use serde_json::Value;

use crate::builtin::core::event::{self, EVENT_SOURCE};
use crate::builtin::shared::meta::OBJECT_META;
use crate::builtin::shared::references::OBJECT_REFERENCE;
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::{Conversion, Rules};
use crate::validation::{Errors, number, text};
use crate::{Columns, DefaultRoles, FieldError, Kind};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::Resource::new("events.k8s.io", "v1", "events"),
    kind: "Event",
    singular: "event",
    short_names: &["ev"],
    namespaced: true,
    fields: &EVENT_V1,
    columns: &COLUMNS,
    short_lived: true,
    rules: &RULES,
    default_roles: DefaultRoles::ViewReadsEditWrites,
    selectable: &[
        "regarding.kind",
        "regarding.namespace",
        "regarding.name",
        "regarding.uid",
        "regarding.apiVersion",
        "regarding.resourceVersion",
        "regarding.fieldPath",
        "reason",
        "reportingController",
        "type",
    ],
    ..Kind::DEFAULT
};

static RULES: Rules = Rules {
    validate,
    validate_new,
    validate_change,
    conversion: Some(Conversion { to_stored: to_core, from_stored: from_core }),
    ..Rules::DEFAULT
};

tables! {
    /// A report of something that happened to an object. Events expire automatically.
    static EVENT_V1 = "Event" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        /// When the event was first observed, to the microsecond.
        2: micro_time("eventTime").required(),
        /// Set if the event has repeated.
        3: object("series", &SERIES_V1),
        /// Name of the controller that reported the event.
        4: string("reportingController"),
        /// Instance of the controller that reported the event.
        5: string("reportingInstance"),
        /// Operation that was performed or attempted, such as Binding.
        6: string("action"),
        /// CamelCase code for what happened, such as FailedScheduling.
        7: string("reason"),
        /// Object that the event is about.
        8: object("regarding", &OBJECT_REFERENCE).or_empty(),
        /// A second object that is involved, if any.
        9: object("related", &OBJECT_REFERENCE),
        /// Description of what happened, for people to read.
        10: string("note"),
        /// Normal or Warning.
        11: string("type"),
        /// The source field of a core v1 Event.
        12: object("deprecatedSource", &EVENT_SOURCE).or_empty(),
        /// The firstTimestamp field of a core v1 Event.
        13: time("deprecatedFirstTimestamp").always(),
        /// The lastTimestamp field of a core v1 Event.
        14: time("deprecatedLastTimestamp").always(),
        /// The count field of a core v1 Event.
        15: int32("deprecatedCount"),
    }

    /// The repetitions of an event.
    static SERIES_V1 = "EventSeries" {
        /// Number of occurrences so far.
        1: int32("count").required(),
        /// When the event last occurred.
        2: micro_time("lastObservedTime").required(),
    }
}

fn validate(event: &Value) -> Vec<FieldError> {
    event::validate(&in_core(event))
}

fn validate_new(event: &Value) -> Vec<FieldError> {
    let (event, mut errors, root) = (in_core(event), Errors::default(), Path::ROOT);
    series(&event, &mut errors);
    if text(&event, "eventTime").is_empty() {
        errors.required(&root.field("eventTime"), "");
    }
    let kind = text(&event, "type");
    if !matches!(kind, "Normal" | "Warning") {
        errors.invalid(&root.field("type"), "", &format!("has invalid value: {kind}"));
    }
    let source = &event["source"];
    for (key, is_set) in [
        ("firstTimestamp", !text(&event, "firstTimestamp").is_empty()),
        ("lastTimestamp", !text(&event, "lastTimestamp").is_empty()),
        ("count", number(&event, "count").unwrap_or(0) != 0),
        ("source", !text(source, "component").is_empty() || !text(source, "host").is_empty()),
    ] {
        if is_set {
            errors.invalid(&root.field(key), "", "needs to be unset");
        }
    }
    errors.into_vec()
}

/// An event that comes again changes its series, and nothing else.
fn validate_change(new: &Value, old: &Value) -> Vec<FieldError> {
    let (new, old, mut errors) = (in_core(new), in_core(old), Errors::default());
    if new["series"] != old["series"] {
        series(&new, &mut errors);
    }
    for (field, shown) in [
        ("involvedObject", "involvedObject"),
        ("reason", "reason"),
        ("message", "message"),
        ("source", "source"),
        ("firstTimestamp", "firstTimestamp"),
        ("lastTimestamp", "lastTimestamp"),
        ("count", "count"),
        ("type", "type"),
        ("eventTime", "eventTime"),
        ("action", "action"),
        ("related", "related"),
        ("reportingComponent", "reportingController"),
        ("reportingInstance", "reportingInstance"),
    ] {
        errors.immutable(&Path::ROOT.field(shown), new.get(field), old.get(field));
    }
    errors.into_vec()
}

fn series(event: &Value, errors: &mut Errors) {
    let Some(series) = event.get("series").filter(|series| series.is_object()) else { return };
    let path = Path::ROOT;
    if number(series, "count").unwrap_or(0) < 2 {
        errors.invalid(&path.field("series").field("count"), "", "should be at least 2");
    }
    if text(series, "lastObservedTime").is_empty() {
        errors.required(&path.field("series").field("lastObservedTime"), "");
    }
}

fn in_core(event: &Value) -> Value {
    let mut event = event.clone();
    to_core(&mut event);
    event
}

/// What has another name in the core group.
const RENAMED: [(&str, &str); 7] = [
    ("regarding", "involvedObject"),
    ("note", "message"),
    ("reportingController", "reportingComponent"),
    ("deprecatedSource", "source"),
    ("deprecatedFirstTimestamp", "firstTimestamp"),
    ("deprecatedLastTimestamp", "lastTimestamp"),
    ("deprecatedCount", "count"),
];

fn to_core(event: &mut Value) {
    rename(event, "v1", RENAMED);
}

fn from_core(event: &mut Value) {
    rename(event, "events.k8s.io/v1", RENAMED.map(|(new, core)| (core, new)));
}

fn rename(event: &mut Value, api_version: &str, names: [(&str, &str); 7]) {
    let Some(event) = event.as_object_mut() else { return };
    event.insert("apiVersion".to_owned(), api_version.into());
    for (from, to) in names {
        if let Some(value) = event.remove(from) {
            event.insert(to.to_owned(), value);
        }
    }
}

static COLUMNS: Columns = Columns {
    columns: event::COLUMNS.columns,
    cells: |event, now| {
        let mut event = event.clone();
        to_core(&mut event);
        (event::COLUMNS.cells)(&event, now)
    },
};

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn both_groups_show_one_event() {
        let new = json!({
            "apiVersion": "events.k8s.io/v1", "kind": "Event", "metadata": {"name": "web.1"},
            "eventTime": "2026-01-01T00:00:00.000000Z", "series": {"count": 2}, "type": "Normal", "action": "Binding",
            "reason": "Scheduled", "regarding": {"kind": "Pod"}, "related": {"kind": "Node"}, "note": "to n1",
            "reportingController": "default-scheduler", "reportingInstance": "s-1",
        });
        let core = json!({
            "apiVersion": "v1", "kind": "Event", "metadata": {"name": "web.1"},
            "eventTime": "2026-01-01T00:00:00.000000Z", "series": {"count": 2}, "type": "Normal", "action": "Binding",
            "reason": "Scheduled", "involvedObject": {"kind": "Pod"}, "related": {"kind": "Node"}, "message": "to n1",
            "reportingComponent": "default-scheduler", "reportingInstance": "s-1",
        });
        let mut event = new.clone();
        to_core(&mut event);
        assert_eq!(event, core);
        from_core(&mut event);
        assert_eq!(event, new);
    }
}
