//! `why --bundle`: the report and the objects behind it, without what may be secret.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::path::Path;

use anyhow::Context;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::{Value, json};
use skiff_client::{Api, ListOptions, Target};
use skiff_inspect::fields::{Reference, items, text};
use skiff_inspect::snapshot::list;
use skiff_inspect::snapshot::objects::{Objects, parse_without_managed_fields};
use skiff_inspect::why::{Cause, Finding};
use skiff_proto::model::{ALL_NAMESPACES, Change, History};
use skiff_proto::resource::{EVENTS, NAMESPACES, NODES, SECRETS};

use super::Report;
use crate::connect::{explain, warn};
use crate::{goyaml, platform};

const REMOVED: &str = "(removed)";
/// The fields whose content is free-form.
const SENSITIVE: [&str; 11] = [
    "annotations",
    "args",
    "binaryData",
    "command",
    "data",
    "mountOptions",
    "options",
    "parameters",
    "repository",
    "url",
    "volumeAttributes",
];
/// The reasons whose message has a program's output.
const OUTPUT_REASONS: [&str; 3] = ["Unhealthy", "ProbeWarning", "PostStartHookError"];
/// The reasons whose message can quote a command or a path after `$(VAR)` was expanded.
const START_REASONS: [&str; 5] = [
    "CrashLoopBackOff",
    "CreateContainerConfigError",
    "CreateContainerError",
    "Failed",
    "RunContainerError",
];
/// A shorter value occurs in messages by chance.
const MIN_QUOTED_BYTES: usize = 6;

/// The values that were removed. Messages may quote them.
#[derive(Default)]
struct Redactor(BTreeSet<String>);

impl Redactor {
    fn redact_object(&mut self, object: &mut Value) {
        if object["kind"] == "Secret" {
            let encoded = object["data"].as_object().into_iter().flatten();
            let values = encoded.filter_map(|(_, value)| STANDARD.decode(value.as_str()?).ok());
            self.0.extend(values.map(|value| String::from_utf8_lossy(&value).trim().to_owned()));
        }
        let is_built_in = skiff_kinds::kinds().iter().any(|kind| {
            object["kind"] == kind.kind && object["apiVersion"] == kind.resource.api_version()
        });
        if !is_built_in {
            let conditions = object.pointer_mut("/status/conditions").map(Value::take);
            let status = json!({"conditions": conditions});
            let [version, kind, metadata] =
                ["apiVersion", "kind", "metadata"].map(|key| object[key].take());
            self.redact(object, true);
            *object = json!({"apiVersion": version, "kind": kind, "metadata": metadata, "status": status});
        }
        self.redact(object, false);
    }

    fn redact(&mut self, value: &mut Value, is_sensitive: bool) {
        let is_output =
            value["exitCode"].is_number() || OUTPUT_REASONS.contains(&text(value, &["reason"]));
        // An environment variable or an HTTP header.
        let is_named = value["name"].is_string();
        match value {
            Value::String(text) if is_sensitive => {
                self.0.insert(std::mem::replace(text, REMOVED.to_owned()).trim().to_owned());
            }
            Value::Array(items) => {
                items.iter_mut().for_each(|item| self.redact(item, is_sensitive))
            }
            Value::Object(fields) => fields.iter_mut().for_each(|(key, field)| {
                let is_secret = match &**key {
                    "message" => is_output,
                    "value" => is_named,
                    "path" => text(field, &[]).contains('?'),
                    key => SENSITIVE.contains(&key),
                };
                self.redact(field, is_sensitive || is_secret);
            }),
            _ => {}
        }
    }

    /// Messages can be older than a change, and quote the values from before it.
    fn remember_earlier_values(&mut self, change: Change) {
        for field in change.fields {
            let mut keys = field.pointer.split('/');
            let is_sensitive = keys.any(|key| key == "value" || SENSITIVE.contains(&key));
            self.redact(&mut field.old.unwrap_or_default(), is_sensitive);
        }
        if let Some(mut manifest) = change.manifest {
            self.redact_object(&mut manifest);
        }
    }

    /// A container has the values that its Secrets had when it started, and nothing records those.
    /// So a message that could quote one is removed whole. Returns the pods that have such messages.
    fn remove_expanded_messages(&mut self, objects: &mut [Value]) -> BTreeSet<Reference> {
        let pods = Vec::from_iter(objects.iter().filter(|object| expands_references(object)));
        let uids = BTreeSet::from_iter(pods.iter().map(|pod| pod["metadata"]["uid"].to_string()));
        let references = pods.into_iter().map(Reference::to).collect();
        for object in objects {
            let subject = object.get("involvedObject").unwrap_or(&object["metadata"]);
            if uids.contains(&subject["uid"].to_string()) {
                self.remove_start_messages(object);
            }
        }
        references
    }

    fn remove_start_messages(&mut self, value: &mut Value) {
        if START_REASONS.contains(&text(value, &["reason"]))
            && let Some(message) = value.get_mut("message")
        {
            self.redact(message, true);
        }
        match value {
            Value::Array(items) => {
                items.iter_mut().for_each(|item| self.remove_start_messages(item))
            }
            Value::Object(fields) => {
                fields.values_mut().for_each(|field| self.remove_start_messages(field))
            }
            _ => {}
        }
    }

    fn scrub(&self, message: &mut String) {
        // Evidence may be shortened in the middle of a value.
        if message.ends_with("...") || self.0.contains(message) {
            REMOVED.clone_into(message);
        }
        let mut quoted: Vec<_> = self
            .0
            .iter()
            .filter(|value| value.len() >= MIN_QUOTED_BYTES && message.contains(*value))
            .collect();
        quoted.sort_by_key(|value| std::cmp::Reverse(value.len()));
        quoted.into_iter().for_each(|value| *message = message.replace(value, REMOVED));
    }

    fn scrub_messages(&self, key: &str, value: &mut Value) {
        match value {
            Value::String(message) if key == "message" => self.scrub(message),
            Value::Array(items) => items.iter_mut().for_each(|item| self.scrub_messages("", item)),
            Value::Object(fields) => {
                fields.iter_mut().for_each(|(key, field)| self.scrub_messages(key, field))
            }
            _ => {}
        }
    }

    fn scrub_finding(&self, finding: &mut Finding, expanding: &BTreeSet<Reference>) {
        finding.log = None;
        if finding.cause == Cause::StartError && expanding.contains(&finding.object) {
            // They are derived from the runtime's error.
            finding.causes.clear();
        }
        for change in &mut finding.changes {
            (change.details, change.undo) = Default::default();
        }
        finding.evidence.iter_mut().for_each(|line| self.scrub(line));
        finding.causes.iter_mut().for_each(|cause| self.scrub_finding(cause, expanding));
    }
}

/// True for a pod that may put a value of a Secret or a ConfigMap into a command or a path.
fn expands_references(object: &Value) -> bool {
    let lists = ["initContainers", "containers", "ephemeralContainers"];
    let mut containers = lists.into_iter().flat_map(|list| items(&object["spec"][list]));
    object["kind"] == "Pod"
        && containers.any(|container| {
            let mut variables = items(&container["env"]).iter();
            let has_references = container["envFrom"].is_array()
                || variables.any(|variable| variable["valueFrom"].is_object());
            has_references && container.to_string().contains("$(")
        })
}

/// Empty for a server that keeps no history.
async fn recent_changes(api: &dyn Api, namespace: &str) -> Vec<Change> {
    let scope = if namespace.is_empty() { ALL_NAMESPACES } else { namespace };
    match api.get(&Target::one(&NAMESPACES, "", scope).subresource("history")).await {
        Ok(history) => history.parse::<History>().unwrap_or_default().changes,
        Err(status) if status.is_not_found() => Vec::new(),
        Err(status) => {
            warn(&format!("messages were not searched for earlier values: {status}"));
            Vec::new()
        }
    }
}

/// An Event can quote the spec of its object, so its message is safe only if that object's values
/// are known to the `Redactor`.
fn remove_foreign_messages(objects: &mut [Value]) {
    // A kubelet uses its node's name as the UID.
    let id = |object: &Value| {
        let key = if object["kind"] == "Node" { "name" } else { "uid" };
        text(object.get("metadata").unwrap_or(object), &[key]).to_owned()
    };
    let known: BTreeSet<String> = objects.iter().map(id).collect();
    for event in objects.iter_mut().filter(|object| object["kind"] == "Event") {
        if !known.contains(&id(&event["involvedObject"])) {
            event["message"] = REMOVED.into();
        }
    }
}

pub async fn write(
    api: &dyn Api,
    path: &Path,
    namespace: &str,
    mut report: Report<'_>,
    read: &Objects,
) -> anyhow::Result<()> {
    let mut objects: Vec<Value> = read.fetched().cloned().collect();
    for (resource, scope) in [(SECRETS, namespace), (EVENTS, namespace), (NODES, "")] {
        // The caches still respond if the store does not.
        let version = if resource == EVENTS { "" } else { "0" };
        let options = ListOptions { resource_version: version.into(), ..ListOptions::default() };
        match list::all(api, &Target::all(&resource, scope), options).await.map(|(all, _)| all) {
            Ok(all) => {
                objects.extend(all.iter().map(|object| parse_without_managed_fields(object)))
            }
            Err(status) if resource == SECRETS && status.code != 403 => {
                return Err(explain(status));
            }
            Err(_) if resource == SECRETS => {
                warn("you may not list Secrets, so messages were not searched for their values")
            }
            Err(status) => warn(&format!("the bundle is incomplete: {status}")),
        }
    }
    let (findings, unchecked): (Vec<_>, _) = match &mut report {
        Report::Object(object, diagnosis) => {
            objects.extend(object.is_object().then(|| object.clone()));
            (
                diagnosis.finding.iter_mut().chain(&mut diagnosis.warnings).collect(),
                &mut diagnosis.unchecked,
            )
        }
        Report::Namespace(_, survey) => (
            survey
                .problems
                .iter_mut()
                .map(|problem| &mut problem.root)
                .chain(&mut survey.warnings)
                .collect(),
            &mut survey.unchecked,
        ),
    };
    remove_foreign_messages(&mut objects);
    let mut redactor = Redactor::default();
    let expanding = redactor.remove_expanded_messages(&mut objects);
    for change in recent_changes(api, namespace).await {
        redactor.remember_earlier_values(change);
    }
    objects.iter_mut().for_each(|object| redactor.redact_object(object));
    objects.iter_mut().for_each(|object| redactor.scrub_messages("", object));
    findings.into_iter().for_each(|finding| redactor.scrub_finding(finding, &expanding));
    unchecked.iter_mut().for_each(|line| redactor.scrub(line));
    let objects: BTreeMap<_, _> =
        objects.iter().map(|object| (Reference::to(object), object)).collect();
    let server = api.version().await.map_err(explain)?;
    let files = [
        ("why.txt", report.text()),
        ("why.json", format!("{:#}\n", report.json())),
        (
            "version.txt",
            format!(
                "client {}\nserver {} {}\n",
                env!("CARGO_PKG_VERSION"),
                server.version,
                server.platform
            ),
        ),
        ("objects.yaml", objects.into_values().map(goyaml::text).collect::<Vec<_>>().join("---\n")),
    ];
    archive(path, &files).with_context(|| format!("cannot write the bundle {}", path.display()))
}

fn archive(path: &Path, files: &[(&str, String)]) -> io::Result<()> {
    let mut tar = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::fast()));
    for (name, content) in files {
        let mut header = tar::Header::new_ustar();
        header.set_size(content.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs());
        tar.append_data(&mut header, format!("skiff-why/{name}"), content.as_bytes())?;
    }
    let bytes = tar.into_inner()?.finish()?;
    platform::private_file().write(true).create_new(true).open(path)?.write_all(&bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_event_of_an_object_that_was_not_read_has_no_message() {
        let event = |uid| json!({"kind": "Event", "involvedObject": {"uid": uid}, "message": "--password=x"});
        let mut objects =
            [json!({"kind": "Pod", "metadata": {"uid": "a"}}), event("a"), event("b")];
        remove_foreign_messages(&mut objects);
        assert_eq!([&objects[1]["message"], &objects[2]["message"]], ["--password=x", REMOVED]);
    }

    #[test]
    fn a_custom_status_need_not_be_an_object() {
        for status in [json!("hunter2"), json!(["hunter2"])] {
            let mut object = json!({"apiVersion": "a.test/v1", "kind": "Db", "status": status});
            Redactor::default().redact_object(&mut object);
            assert_eq!(object["status"], json!({"conditions": null}));
        }
    }

    #[test]
    fn a_message_that_may_quote_an_earlier_value_of_a_secret_is_removed() {
        let failure = |uid: &str, command: &str| {
            let container =
                json!({"command": [command], "envFrom": [{"secretRef": {"name": "s"}}]});
            let waiting = json!({"reason": "RunContainerError", "message": "no program hunter2"});
            let pod = json!({"kind": "Pod", "metadata": {"uid": uid, "name": uid},
                "spec": {"containers": [container]},
                "status": {"containerStatuses": [{"state": {"waiting": waiting}}]}});
            let event = json!({"kind": "Event", "involvedObject": {"uid": uid},
                "reason": "Failed", "message": "Error: no program hunter2"});
            [pod, event]
        };
        let mut objects = [failure("a", "$(PROGRAM)"), failure("b", "sh")].concat();
        assert_eq!(Redactor::default().remove_expanded_messages(&mut objects).len(), 1);
        let quotes = Vec::from_iter(objects.iter().map(|it| it.to_string().contains("hunter2")));
        assert_eq!(quotes, [false, false, true, true]);
    }

    #[test]
    fn the_values_from_before_a_change_are_removed_from_messages() {
        let change = json!({"fields": [
            {"pointer": "/metadata/annotations/auth", "old": "hunter2"},
            {"pointer": "/spec/containers/0/image", "old": "shop/web:1"}]});
        let mut redactor = Redactor::default();
        redactor.remember_earlier_values(serde_json::from_value(change).expect("a change"));
        let mut message = "shop/web:1 rejects hunter2".to_owned();
        redactor.scrub(&mut message);
        assert_eq!(message, "shop/web:1 rejects (removed)");
    }
}
