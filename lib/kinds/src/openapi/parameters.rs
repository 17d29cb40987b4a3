//! The parameters of requests: kubectl looks up which of them the server knows.

use serde_json::{Value, json};

use super::Form;

const STRING: &str = "string";
const BOOLEAN: &str = "boolean";
const INTEGER: &str = "integer";

type Parameter = (&'static str, &'static str, &'static str);

/// Of every change.
pub const WRITE: &[Parameter] = &[
    ("dryRun", STRING, "All validates the request without storing anything."),
    ("fieldManager", STRING, "Name to record in managedFields. Required for server-side apply."),
    (
        "fieldValidation",
        STRING,
        "How to handle unknown and duplicate fields: Ignore, Warn or Strict.",
    ),
];

pub const FORCE: &[Parameter] =
    &[("force", BOOLEAN, "In server-side apply, take ownership of conflicting fields.")];

pub const LIST: &[Parameter] = &[
    ("allowWatchBookmarks", BOOLEAN, "Allow BOOKMARK events in a watch."),
    ("continue", STRING, "Token from the previous page of the list."),
    ("fieldSelector", STRING, "Filter by field, such as metadata.name=web."),
    ("labelSelector", STRING, "Filter by label, such as app=web,tier!=cache."),
    ("limit", INTEGER, "Maximum number of objects per page."),
    ("resourceVersion", STRING, "Version to list at or watch from. Defaults to the latest."),
    ("resourceVersionMatch", STRING, "How to match resourceVersion: Exact or NotOlderThan."),
    ("sendInitialEvents", BOOLEAN, "Start a watch with an ADDED event for each existing object."),
    ("timeoutSeconds", INTEGER, "End the request after this many seconds."),
    ("watch", BOOLEAN, "Stream changes instead of returning a list."),
];

pub const DELETE: &[Parameter] = &[
    ("dryRun", STRING, "All validates the request without deleting anything."),
    ("gracePeriodSeconds", INTEGER, "Grace period in seconds. 0 deletes immediately."),
    ("propagationPolicy", STRING, "How dependents are handled: Background, Foreground or Orphan."),
];

pub const EXEC: &[Parameter] = &[
    ("command", STRING, "The program, then each argument. Repeat the parameter for each."),
    ("container", STRING, "Name of the container. Optional if the pod has only one."),
    ("stderr", BOOLEAN, "Connect standard error."),
    ("stdin", BOOLEAN, "Connect standard input."),
    ("stdout", BOOLEAN, "Connect standard output."),
    ("tty", BOOLEAN, "Use a terminal."),
];

pub fn query(form: Form, parameters: &[&[Parameter]]) -> Vec<Value> {
    let all = parameters.iter().copied().flatten();
    all.map(|&(name, type_, help)| parameter(form, name, "query", type_, help)).collect()
}

pub fn path(form: Form, name: &str, help: &str) -> Value {
    parameter(form, name, "path", STRING, help)
}

fn parameter(form: Form, name: &str, place: &str, type_: &str, help: &str) -> Value {
    let mut parameter = json!({"name": name, "in": place, "description": help});
    match form {
        Form::V2 => {
            parameter["type"] = json!(type_);
            parameter["uniqueItems"] = json!(true);
        }
        Form::V3 => parameter["schema"] = json!({"type": type_, "uniqueItems": true}),
    }
    if place == "path" {
        parameter["required"] = json!(true);
    }
    parameter
}
