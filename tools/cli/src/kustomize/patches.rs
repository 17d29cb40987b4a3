//! Patches: strategic merge patches, which name their object, and JSON patches, which have a
//! target.

use anyhow::{Context, bail};
use json_patch::{AddOperation, PatchOperation};
use serde_json::{Map, Value};

use super::kustomization::Patch;
use super::read::{Folder, is_inline, objects};
use super::resource::{Id, Resource};
use super::selector::Matcher;
use crate::manifest;

/// The old list of strategic patches: files, or the patches themselves.
pub fn strategic(
    folder: &Folder,
    entries: &[String],
    resources: &mut Vec<Resource>,
) -> anyhow::Result<()> {
    for entry in entries {
        let patches = match is_inline(entry) {
            true => objects("patchesStrategicMerge", entry)?,
            false => folder.objects(entry)?,
        };
        patches.iter().try_for_each(|patch| by_its_name(patch, resources))?;
    }
    Ok(())
}

pub fn apply(folder: &Folder, patch: &Patch, resources: &mut Vec<Resource>) -> anyhow::Result<()> {
    let (source, text) = match (patch.path.as_str(), patch.patch.trim()) {
        ("", "") => bail!("must specify one of patch and path in a patch"),
        ("", text) => ("the kustomization", text.to_owned()),
        (path, "") => (path, folder.text(path)?),
        _ => bail!("patch and path can't be set at the same time"),
    };
    one(patch, source, &text, resources).with_context(|| format!("patch of {source}"))
}

fn one(
    patch: &Patch,
    source: &str,
    text: &str,
    resources: &mut Vec<Resource>,
) -> anyhow::Result<()> {
    let operations = manifest::value(text).ok().filter(Value::is_array);
    let matcher = patch.target.as_ref().map(Matcher::new).transpose()?;
    match (operations, matcher) {
        (Some(_), None) => bail!("must specify a target for JSON patch"),
        (Some(operations), Some(matcher)) => {
            let operations: json_patch::Patch = serde_json::from_value(operations)?;
            for resource in resources.iter_mut().filter(|resource| matcher.matches(resource)) {
                let before = resource.id();
                operate(&mut resource.object, &operations).with_context(|| before.shown())?;
                note(resource, before);
            }
            Ok(())
        }
        (None, None) => {
            let patches = objects(source, text)?;
            patches.iter().try_for_each(|patch| by_its_name(patch, resources))
        }
        (None, Some(matcher)) => {
            let patches = objects(source, text)?;
            let [only] = patches.as_slice() else {
                bail!("several patches in one entry cannot have a target");
            };
            let allowed = |what: &str| patch.options.get(what).copied().unwrap_or(false);
            let keep = (!allowed("allowKindChange"), !allowed("allowNameChange"));
            for at in (0..resources.len()).rev() {
                if matcher.matches(&resources[at]) {
                    merge(only, keep, at, resources)?;
                }
            }
            Ok(())
        }
    }
}

/// A JSON patch, as lenient as kustomize's: `replace` makes a key that is missing, and every
/// object has annotations, because kustomize keeps notes of its own there.
fn operate(object: &mut Value, operations: &[PatchOperation]) -> anyhow::Result<()> {
    if let Some(Value::Object(metadata)) = object.get_mut("metadata")
        && metadata.get("annotations").is_none_or(Value::is_null)
    {
        metadata.insert("annotations".into(), Map::new().into());
    }
    for operation in operations {
        let mut operation = operation.clone();
        if let PatchOperation::Replace(replace) = &operation
            && let Some((parent, _)) = replace.path.as_str().rsplit_once('/')
            && object.pointer(parent).is_some_and(Value::is_object)
        {
            let (path, value) = (replace.path.clone(), replace.value.clone());
            operation = PatchOperation::Add(AddOperation { path, value });
        }
        json_patch::patch(object, &[operation]).map_err(|error| {
            anyhow::anyhow!("operation failed at path '{}': {}", error.path, error.kind)
        })?;
    }
    if let Some(Value::Object(metadata)) = object.get_mut("metadata")
        && metadata.get("annotations").and_then(Value::as_object).is_some_and(Map::is_empty)
    {
        metadata.remove("annotations");
    }
    Ok(())
}

fn by_its_name(patch: &Value, resources: &mut Vec<Resource>) -> anyhow::Result<()> {
    let id = Id::of(patch);
    let is_meant = |resource: &Resource| resource.is_known_as(|known| *known == id);
    let mut found = resources.iter().enumerate().filter(|(_, resource)| is_meant(resource));
    match (found.next().map(|(at, _)| at), found.next().is_some()) {
        (Some(at), false) => merge(patch, (true, true), at, resources),
        (Some(_), true) => bail!("multiple matches for the strategic merge patch {}", id.shown()),
        (None, _) => {
            bail!("no resource matches strategic merge patch {:?}: no matches for Id", id.shown())
        }
    }
}

/// An object of a patch stays what it is called, unless that may change.
fn merge(
    patch: &Value,
    (keep_kind, keep_name): (bool, bool),
    at: usize,
    resources: &mut Vec<Resource>,
) -> anyhow::Result<()> {
    if patch["$patch"] == "delete" {
        resources.remove(at);
        return Ok(());
    }
    let Some(resource) = resources.get_mut(at) else { return Ok(()) };
    let before = resource.id();
    let (kind, name) =
        (resource.object["kind"].clone(), resource.object["metadata"]["name"].clone());
    let (group, version) = match before.api_version.split_once('/') {
        Some(pair) => pair,
        None => ("", before.api_version.as_str()),
    };
    let known = skiff_kinds::kinds().iter().find(|known| {
        known.kind == before.kind
            && known.resource.group == group
            && known.resource.version == version
    });
    let mut patch = patch.clone();
    ports(&mut patch, join_protocol);
    ports(&mut resource.object, join_protocol);
    let (patch, old) = (&patch, resource.object.clone());
    match known {
        Some(known) => known
            .strategic_merge(&mut resource.object, patch)
            .map_err(|status| anyhow::anyhow!("{}: {status}", before.shown()))?,
        None => merge_plainly(&mut resource.object, patch),
    }
    in_order_of_patch(&mut resource.object, &old, patch, "");
    ports(&mut resource.object, part_protocol);
    // A patch never moves its target to another API version or namespace.
    for (parent, key) in [("", "apiVersion"), ("/metadata", "namespace")] {
        if let Some(Value::Object(fields)) = resource.object.pointer_mut(parent) {
            match old.pointer(&format!("{parent}/{key}")) {
                Some(value) => fields.insert(key.to_owned(), value.clone()),
                None => fields.remove(key),
            };
        }
    }
    if keep_kind {
        resource.object["kind"] = kind;
    }
    if keep_name {
        resource.object["metadata"]["name"] = name;
    }
    note(resource, before);
    Ok(())
}

/// Calls `change` with the number and the protocol of each port of a service or a container.
fn ports(value: &mut Value, change: fn(&mut Value, &str)) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| ports(item, change)),
        Value::Object(fields) => {
            for port in fields.get_mut("ports").and_then(Value::as_array_mut).into_iter().flatten()
            {
                let protocol = port["protocol"].as_str().unwrap_or("TCP").to_owned();
                for key in ["port", "containerPort"] {
                    port.get_mut(key).into_iter().for_each(|number| change(number, &protocol));
                }
            }
            fields.values_mut().for_each(|field| ports(field, change));
        }
        _ => {}
    }
}

/// The server's merge knows a port by its number, kustomize by number and protocol. So while they
/// merge, 53 is written `53/UDP`.
fn join_protocol(number: &mut Value, protocol: &str) {
    if number.is_u64() && protocol != "TCP" {
        *number = format!("{number}/{protocol}").into();
    }
}

fn part_protocol(number: &mut Value, protocol: &str) {
    let plain = number.as_str().and_then(|text| text.strip_suffix(protocol)?.strip_suffix('/'));
    if let Some(plain) = plain.and_then(|plain| plain.parse::<u64>().ok()) {
        *number = plain.into();
    }
}

fn note(resource: &mut Resource, before: Id) {
    if resource.id() != before && !resource.before.contains(&before) {
        resource.before.push(before);
    }
}

/// Of a kind whose lists nobody knows: maps merge, all else is replaced, null removes.
fn merge_plainly(value: &mut Value, patch: &Value) {
    let Value::Object(changes) = patch else {
        value.clone_from(patch);
        return;
    };
    if !value.is_object() || changes.get("$patch").is_some_and(|what| what == "replace") {
        *value = Value::Object(Map::new());
    }
    let Value::Object(fields) = value else { return };
    for (key, change) in changes.iter().filter(|(key, _)| *key != "$patch") {
        if change.is_null() || change["$patch"] == "delete" {
            fields.remove(key);
        } else {
            merge_plainly(fields.entry(key).or_insert(Value::Null), change);
        }
    }
}

/// What a patch names stands first in a list, in the patch's order. Among ports with protocols
/// only the new ones do.
fn in_order_of_patch(value: &mut Value, old: &Value, patch: &Value, field: &str) {
    match (value, patch) {
        (Value::Object(fields), Value::Object(changes)) => {
            for (field, change) in changes {
                if let Some(value) = fields.get_mut(field) {
                    in_order_of_patch(value, &old[field], change, field);
                }
            }
        }
        (Value::Array(items), Value::Array(changes)) => {
            let key = match field {
                "ports" if changes.iter().any(|port| port.get("port").is_some()) => "port",
                "ports" => "containerPort",
                "volumeMounts" => "mountPath",
                "volumeDevices" => "devicePath",
                "hostAliases" => "ip",
                "topologySpreadConstraints" => "topologyKey",
                _ => "name",
            };
            let place = |list: &[Value], item: &Value| {
                let name = item.get(key)?;
                list.iter().position(|other| other.get(key) == Some(name))
            };
            let olds = old.as_array().map_or(&[][..], Vec::as_slice);
            let stay = field == "ports" && items.iter().any(|port| port.get("protocol").is_some());
            items.sort_by_key(|item| {
                (place(olds, item).filter(|_| stay), place(changes, item).unwrap_or(usize::MAX))
            });
            for item in items {
                if let Some(at) = place(changes, item) {
                    let old = place(olds, item).map_or(&Value::Null, |at| &old[at]);
                    in_order_of_patch(item, old, &changes[at], field);
                }
            }
        }
        _ => {}
    }
}
