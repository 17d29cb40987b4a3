//! The Container Device Interface: applies the edits in vendors' spec files to an OCI spec.

use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::Deserialize;
use serde_json::{Map, Value, json};
use skiff_kit::bounded;
use skiff_proto::value::text;

const SPEC_MAX_BYTES: usize = 4 << 20;
const HOOKS: [&str; 6] =
    ["prestart", "createRuntime", "createContainer", "startContainer", "poststart", "poststop"];

#[derive(Debug, thiserror::Error)]
pub(super) enum CdiError {
    #[error("unresolvable CDI device {name}: no spec in {dirs:?} defines it{invalid}")]
    Unresolvable { name: String, dirs: Vec<PathBuf>, invalid: String },
    #[error("CDI device {0} is defined in both {1} and {2}: remove one definition")]
    Conflict(String, PathBuf, PathBuf),
    #[error("CDI device node {0}: {1}")]
    Node(String, io::Error),
    #[error("the CDI spec uses {0}, which this node does not support")]
    Unsupported(String),
}

#[derive(Deserialize)]
struct Spec {
    kind: String,
    devices: Vec<Device>,
    #[serde(default, rename = "containerEdits")]
    edits: Edits,
}

#[derive(Deserialize)]
struct Device {
    name: String,
    #[serde(rename = "containerEdits")]
    edits: Edits,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct Edits {
    env: Vec<String>,
    device_nodes: Vec<Map<String, Value>>,
    mounts: Vec<Map<String, Value>>,
    hooks: Vec<Map<String, Value>>,
    additional_gids: Vec<u32>,
}

fn read(file: &Path) -> io::Result<Spec> {
    let content = bounded::read_text(file, SPEC_MAX_BYTES)?;
    let value = serde_json::from_str(&content).or_else(|_| serde_saphyr::from_str(&content));
    let spec: Spec = serde_json::from_value(value.map_err(io::Error::other)?)?;
    for edits in spec.devices.iter().map(|device| &device.edits).chain([&spec.edits]) {
        let required = [
            ("device node", &edits.device_nodes, "path"),
            ("mount", &edits.mounts, "hostPath"),
            ("mount", &edits.mounts, "containerPath"),
            ("hook", &edits.hooks, "path"),
        ];
        for (what, items, key) in required {
            if items.iter().any(|item| item.get(key).map(text).is_none_or(str::is_empty)) {
                return Err(io::Error::other(format!("a {what} has no {key}")));
            }
        }
    }
    Ok(spec)
}

/// Adds devices such as `nvidia.com/gpu=0`. Earlier directories take precedence.
pub(super) fn inject(oci: &mut Value, names: &[String], dirs: &[PathBuf]) -> Result<(), CdiError> {
    let (mut specs, mut invalid) = (Vec::new(), String::new());
    let files = dirs.iter().flat_map(fs::read_dir).flatten().flatten().map(|entry| entry.path());
    for file in files.filter(|file| file.extension().is_some_and(|e| e == "json" || e == "yaml")) {
        match read(&file) {
            Ok(spec) => specs.push((file, spec)),
            Err(why) => invalid += &format!("; {} is invalid: {why}", file.display()),
        }
    }
    let mut applied = Vec::new();
    for name in names {
        let mut found = specs.iter().filter_map(|(file, spec)| {
            let name = name.strip_prefix(&spec.kind)?.strip_prefix('=')?;
            Some((file, spec, spec.devices.iter().find(|device| device.name == name)?))
        });
        let Some((file, spec, device)) = found.next() else {
            return Err(CdiError::Unresolvable {
                name: name.clone(),
                dirs: dirs.to_vec(),
                invalid,
            });
        };
        if let Some((other, ..)) = found.find(|(other, ..)| other.parent() == file.parent()) {
            return Err(CdiError::Conflict(name.clone(), file.clone(), other.clone()));
        }
        for edits in [&spec.edits, &device.edits] {
            if !applied.contains(&std::ptr::from_ref(edits)) {
                applied.push(edits);
                apply(oci, edits)?;
            }
        }
    }
    Ok(())
}

fn apply(oci: &mut Value, edits: &Edits) -> Result<(), CdiError> {
    for variable in &edits.env {
        let is_same = |old: &Value| text(old).split('=').next() == variable.split('=').next();
        put(&mut oci["process"]["env"], json!(variable), is_same);
    }
    for gid in edits.additional_gids.iter().filter(|gid| **gid != 0) {
        put(&mut oci["process"]["user"]["additionalGids"], json!(gid), |old| old == gid);
    }
    for node in edits.device_nodes.iter().cloned().map(Value::Object) {
        let device = device_node(&node, &oci["process"]["user"])?;
        let access = Some(text(&node["permissions"])).filter(|access| !access.is_empty());
        if access != Some("none") && device["type"] != "p" {
            let rule = json!({"allow": true, "type": device["type"], "major": device["major"],
                "minor": device["minor"], "access": access.unwrap_or("rwm")});
            put(&mut oci["linux"]["resources"]["devices"], rule, |_| false);
        }
        put(&mut oci["linux"]["devices"], device, |old| old["path"] == node["path"]);
    }
    for mut mount in edits.mounts.iter().cloned() {
        let destination = mount.remove("containerPath").unwrap_or_default();
        let source = mount.remove("hostPath").unwrap_or_default();
        mount.extend([("destination".into(), destination.clone()), ("source".into(), source)]);
        put(&mut oci["mounts"], mount.into(), |old| old["destination"] == destination);
    }
    if let Some(mounts) = oci["mounts"].as_array_mut() {
        mounts.sort_by_key(|mount| Path::new(text(&mount["destination"])).components().count());
    }
    for mut hook in edits.hooks.iter().cloned() {
        let name = hook.remove("hookName").unwrap_or_default();
        if !HOOKS.contains(&text(&name)) {
            return Err(CdiError::Unsupported(format!("the hook {name}")));
        }
        put(&mut oci["hooks"][text(&name)], hook.into(), |_| false);
    }
    Ok(())
}

/// Fields that the spec omits come from the host's device node and the container's user.
fn device_node(node: &Value, user: &Value) -> Result<Value, CdiError> {
    let mut device = json!({"major": 0, "minor": 0, "uid": user["uid"], "gid": user["gid"]});
    if node["type"] != "p" && (node["type"].is_null() || node["major"].is_null()) {
        let path = text(node.get("hostPath").unwrap_or(&node["path"]));
        let failed = |why| CdiError::Node(path.to_owned(), why);
        let host = fs::metadata(path).map_err(failed)?;
        device["type"] = match host.file_type() {
            kind if kind.is_char_device() => "c".into(),
            kind if kind.is_block_device() => "b".into(),
            _ => return Err(failed(io::Error::other("not a device"))),
        };
        device["major"] = libc::major(host.rdev()).into();
        device["minor"] = libc::minor(host.rdev()).into();
        device["fileMode"] = (host.mode() & 0o777).into();
    }
    for key in ["path", "type", "major", "minor", "fileMode", "uid", "gid"] {
        if !node[key].is_null() {
            device[key] = node[key].clone();
        }
    }
    Ok(device)
}

/// Appends an item to a list, in place of the items that it `replaces`.
fn put(list: &mut Value, item: Value, replaces: impl Fn(&Value) -> bool) {
    let old = list.as_array_mut().map(std::mem::take).unwrap_or_default();
    *list = old.into_iter().filter(|old| !replaces(old)).chain([item]).collect();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_incomplete_edit_is_reported_with_its_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let spec = "{kind: a/b, devices: [{name: c, containerEdits: {mounts: [{hostPath: /}]}}]}";
        fs::write(dir.path().join("b.yaml"), spec).expect("written");
        let error =
            inject(&mut json!({}), &["a/b=c".into()], &[dir.path().into()]).expect_err("invalid");
        assert!(error.to_string().ends_with("b.yaml is invalid: a mount has no containerPath"));
    }
}
