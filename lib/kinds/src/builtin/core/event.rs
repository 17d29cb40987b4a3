//! Events: what happened to an object.

use std::time::SystemTime;

use serde_json::Value;

use crate::builtin::shared::meta::OBJECT_META;
use crate::builtin::shared::names::{dns_label, qualified_name};
use crate::builtin::shared::references::OBJECT_REFERENCE;
use crate::columns::{Column, Columns, count, name, since};
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::Rules;
use crate::validation::{Errors, text};
use crate::{DefaultRoles, FieldError, Kind};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::EVENTS,
    kind: "Event",
    singular: "event",
    short_names: &["ev"],
    namespaced: true,
    fields: &EVENT,
    columns: &COLUMNS,
    short_lived: true,
    rules: &RULES,
    default_roles: DefaultRoles::ViewReadsEditWrites,
    selectable: &[
        "involvedObject.kind",
        "involvedObject.namespace",
        "involvedObject.name",
        "involvedObject.uid",
        "involvedObject.apiVersion",
        "involvedObject.resourceVersion",
        "involvedObject.fieldPath",
        "reason",
        "reportingComponent",
        "source",
        "type",
    ],
    ..Kind::DEFAULT
};

static RULES: Rules = Rules { validate, ..Rules::DEFAULT };

tables! {
    /// A report of something that happened to an object. Events expire automatically.
    static EVENT = "Event" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META).required(),
        /// Object that the event is about.
        2: object("involvedObject", &OBJECT_REFERENCE).required().or_empty(),
        /// CamelCase code for what happened, such as FailedScheduling.
        3: string("reason"),
        /// Description of what happened, for people to read.
        4: string("message"),
        /// Component and node that reported the event.
        5: object("source", &EVENT_SOURCE).or_empty(),
        /// When the event first occurred.
        6: time("firstTimestamp").always(),
        /// When the event last occurred.
        7: time("lastTimestamp").always(),
        /// Number of occurrences.
        8: int32("count"),
        /// Normal or Warning.
        9: string("type"),
        /// When the event was first observed, to the microsecond.
        10: micro_time("eventTime").always(),
        /// Set if the event has repeated.
        11: object("series", &EVENT_SERIES),
        /// Operation that was performed or attempted, such as Binding.
        12: string("action"),
        /// A second object that is involved, if any.
        13: object("related", &OBJECT_REFERENCE),
        /// Name of the controller that reported the event.
        14: string("reportingComponent").required().or(""),
        /// Instance of the controller that reported the event.
        15: string("reportingInstance").required().or(""),
    }

    /// The reporter of an event.
    pub(crate) static EVENT_SOURCE = "EventSource" {
        /// Name of the component, such as kubelet.
        1: string("component"),
        /// Node that the component runs on.
        2: string("host"),
    }

    /// The repetitions of an event.
    static EVENT_SERIES = "EventSeries" {
        /// Number of occurrences so far.
        1: int32("count"),
        /// When the event last occurred.
        2: micro_time("lastObservedTime").always(),
    }
}

const WORD_MAX_BYTES: usize = 128;
const MESSAGE_MAX_BYTES: usize = 1024;

/// An event stands in the namespace of what it is about; about cluster-scoped objects, in `default`. Events with an
/// `eventTime` say who reports and what was done.
pub(crate) fn validate(event: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let is_new = !text(event, "eventTime").is_empty();
    let namespace = text(&event["metadata"], "namespace");
    let about = text(&event["involvedObject"], "namespace");
    let fits = match (about.is_empty(), is_new) {
        (true, _) => matches!(namespace, "" | "default") || (is_new && namespace == "kube-system"),
        (false, true) => true,
        (false, false) => namespace == about,
    };
    if !fits {
        let path = root.field("involvedObject");
        errors.invalid(&path.field("namespace"), about, "does not match event.namespace");
    }
    if is_new {
        told_by_whom(event, &mut errors);
    }
    if !namespace.is_empty() {
        errors.faults(&root.field("namespace"), namespace, dns_label(namespace));
    }
    errors.into_vec()
}

fn told_by_whom(event: &Value, errors: &mut Errors) {
    let root = Path::ROOT;
    let controller = text(event, "reportingComponent");
    let path = root.field("reportingController");
    if controller.is_empty() {
        errors.required(&path, "");
    } else {
        errors.faults(&path, controller, qualified_name(controller));
    }
    for (key, limit) in [
        ("reportingInstance", WORD_MAX_BYTES),
        ("action", WORD_MAX_BYTES),
        ("reason", WORD_MAX_BYTES),
        ("message", MESSAGE_MAX_BYTES),
    ] {
        let said = text(event, key);
        if said.is_empty() && key != "message" {
            errors.required(&root.field(key), "");
        }
        if said.len() > limit {
            errors.invalid(&root.field(key), "", &format!("can have at most {limit} characters"));
        }
    }
}

pub(crate) static COLUMNS: Columns = Columns {
    columns: &[
        Column::text("Last Seen", "The time since the most recent occurrence."),
        Column::text("Type", "Normal or Warning."),
        Column::text("Reason", "CamelCase code for what happened."),
        Column::text("Object", "The object that this event is about."),
        Column::text("Subobject", "Affected part of the object.").wide(),
        Column::text("Source", "The component that reports this event.").wide(),
        Column::text("Message", "Description of what happened."),
        Column::text("First Seen", "The time since the event was first recorded.").wide(),
        Column::text("Count", "The number of times that it occurred.").wide(),
        Column::NAME.wide(),
    ],
    cells,
};

fn cells(event: &Value, now: SystemTime) -> Vec<Value> {
    let (object, series) = (&event["involvedObject"], &event["series"]);
    let kind = text(object, "kind").to_lowercase();
    let target = match text(object, "name") {
        "" => kind,
        name => format!("{kind}/{name}"),
    };
    let first = one_of([text(event, "firstTimestamp"), text(event, "eventTime")]);
    let last = one_of([text(series, "lastObservedTime"), text(event, "lastTimestamp"), first]);
    let counted =
        if series.is_object() { count(&series["count"]) } else { count(&event["count"]).max(1) };
    vec![
        since(last, now).into(),
        text(event, "type").into(),
        text(event, "reason").into(),
        target.into(),
        text(object, "fieldPath").into(),
        source(event).into(),
        text(event, "message").trim().into(),
        since(first, now).into(),
        counted.into(),
        name(event),
    ]
}

/// The first that says something.
fn one_of<const N: usize>(texts: [&str; N]) -> &str {
    texts.into_iter().find(|text| !text.is_empty()).unwrap_or_default()
}

/// `kubelet, node-1`
fn source(event: &Value) -> String {
    let source = &event["source"];
    let component = one_of([text(source, "component"), text(event, "reportingComponent")]);
    match one_of([text(source, "host"), text(event, "reportingInstance")]) {
        "" => component.to_owned(),
        host => format!("{component}, {host}"),
    }
}
