//! The rules of a pod's volumes.

use std::collections::HashSet;

use serde_json::Value;
use skiff_proto::storage::LOCAL;

use super::env::{VOLUME_FIELDS, field_ref, resource_ref};
use super::mounts::local_path;
use crate::builtin::core::persistent_volume_claim::claim_spec;
use crate::builtin::shared::names::{dns_label, subdomain};
use crate::builtin::storage::csi_driver::driver_name;
use crate::path::Path;
use crate::validation::{Errors, list, number, text};

const HOST_PATH_TYPES: [&str; 8] = [
    "",
    "BlockDevice",
    "CharDevice",
    "Directory",
    "DirectoryOrCreate",
    "File",
    "FileOrCreate",
    "Socket",
];

/// Checks the volumes and returns their names, which mounts refer to.
pub(crate) fn validate_all<'a>(
    errors: &mut Errors,
    path: &Path<'_>,
    volumes: &'a [Value],
    pod: Option<&str>,
) -> HashSet<&'a str> {
    let mut names = HashSet::new();
    for (at, volume) in volumes.iter().enumerate() {
        let here = path.index(at);
        let name = text(volume, "name");
        let before = errors.count();
        source(errors, &here, volume);
        if let Some(pod) = pod.filter(|pod| !pod.is_empty() && !name.is_empty())
            && volume.get("ephemeral").is_some()
        {
            // Its claim is named after the pod and the volume.
            let claim = format!("{pod}-{name}");
            for fault in subdomain(&claim) {
                errors.invalid(&here.field("name"), name, &format!("PVC name {claim:?}: {fault}"));
            }
        }
        if name.is_empty() {
            errors.required(&here.field("name"), "");
        } else {
            errors.faults(&here.field("name"), name, dns_label(name));
        }
        if names.contains(name) {
            errors.duplicate(&here.field("name"), name);
        }
        // One that is wrong is none: what mounts it is told so, too.
        if errors.count() == before {
            names.insert(name);
        }
    }
    names
}

fn source(errors: &mut Errors, path: &Path<'_>, volume: &Value) {
    let sources = volume.as_object().into_iter().flatten().filter(|(key, _)| *key != "name");
    let mut first = true;
    for (key, source) in sources {
        let here = path.field(key);
        if !first {
            errors.forbidden(&here, "may not specify more than 1 volume type");
            continue;
        }
        first = false;
        one(errors, &here, key, source);
    }
    if first {
        errors.required(path, "must specify a volume type");
    }
}

pub(crate) fn one(errors: &mut Errors, path: &Path<'_>, kind: &str, source: &Value) {
    let required: &[&str] = match kind {
        "hostPath" => &["path"],
        "secret" => &["secretName"],
        "configMap" => &["name"],
        "nfs" => &["server", "path"],
        "persistentVolumeClaim" => &["claimName"],
        "image" => &["reference"],
        "gitRepo" => &["repository"],
        "iscsi" => &["targetPortal", "iqn"],
        "rbd" => &["image"],
        "glusterfs" => &["endpoints", "path"],
        "cinder" | "awsElasticBlockStore" | "portworxVolume" => &["volumeID"],
        "gcePersistentDisk" => &["pdName"],
        "azureFile" => &["secretName", "shareName"],
        "azureDisk" => &["diskName", "diskURI"],
        "flexVolume" => &["driver"],
        _ => &[],
    };
    for key in required {
        if text(source, key).is_empty() {
            errors.required(&path.field(key), "");
        }
    }
    match kind {
        "hostPath" => {
            let place = text(source, "path");
            if place.split('/').any(|part| part == "..") {
                errors.invalid(&path.field("path"), place, "must not contain '..'");
            }
            errors.one_of(&path.field("type"), text(source, "type"), &HOST_PATH_TYPES);
        }
        "emptyDir" => {
            let limit = text(source, "sizeLimit");
            if limit.starts_with('-') {
                let why = "SizeLimit field must be a valid resource quantity";
                errors.forbidden(&path.field("sizeLimit"), why);
            }
        }
        "nfs" => {
            let place = text(source, "path");
            if !place.starts_with('/') {
                errors.invalid(&path.field("path"), place, "must be an absolute path");
            }
        }
        // Folders of a node have the name of their provisioner, which no driver can have.
        "csi" if text(source, "driver") == LOCAL => {}
        "csi" => driver_name(errors, &path.field("driver"), text(source, "driver")),
        "secret" | "configMap" => files(errors, path, source),
        "downwardAPI" => downward(errors, path, source),
        "projected" => projected(errors, path, source),
        "ephemeral" => {
            let path = path.field("volumeClaimTemplate");
            match source.get("volumeClaimTemplate") {
                None => errors.required(&path, ""),
                Some(template) => claim_spec(errors, &path.field("spec"), &template["spec"]),
            }
        }
        _ => {}
    }
}

fn mode(errors: &mut Errors, path: &Path<'_>, value: Option<i64>) {
    if let Some(value) = value.filter(|mode| !(0..=0o777).contains(mode)) {
        let why = "must be a number between 0 and 0777 (octal), both inclusive";
        errors.invalid(path, value, why);
    }
}

/// The keys of a ConfigMap or a Secret that become files.
fn files(errors: &mut Errors, path: &Path<'_>, source: &Value) {
    mode(errors, &path.field("defaultMode"), number(source, "defaultMode"));
    let items = path.field("items");
    for (at, item) in list(source, "items").iter().enumerate() {
        let here = items.index(at);
        if text(item, "key").is_empty() {
            errors.required(&here.field("key"), "");
        }
        file_path(errors, &here.field("path"), text(item, "path"));
        mode(errors, &here.field("mode"), number(item, "mode"));
    }
}

fn file_path(errors: &mut Errors, path: &Path<'_>, value: &str) {
    if value.is_empty() {
        errors.required(path, "");
        return;
    }
    local_path(errors, path, value);
    if value.starts_with("..") && !value.starts_with("../") && value != ".." {
        errors.invalid(path, value, "must not start with '..'");
    }
}

fn downward(errors: &mut Errors, path: &Path<'_>, source: &Value) {
    mode(errors, &path.field("defaultMode"), number(source, "defaultMode"));
    // Upstream tells these without the list they stand in.
    for file in list(source, "items") {
        file_path(errors, &path.field("path"), text(file, "path"));
        match (file.get("fieldRef"), file.get("resourceFieldRef")) {
            (Some(_), Some(_)) => {
                let why = "fieldRef and resourceFieldRef can not be specified simultaneously";
                errors.invalid(path, "resource", why);
            }
            (Some(field), None) => {
                field_ref(errors, &path.field("fieldRef"), field, &VOLUME_FIELDS);
            }
            (None, Some(resource)) => {
                resource_ref(errors, &path.field("resourceFieldRef"), resource, true);
            }
            (None, None) => {
                errors.required(path, "one of fieldRef and resourceFieldRef is required");
            }
        }
        mode(errors, &path.field("mode"), number(file, "mode"));
    }
}

fn projected(errors: &mut Errors, path: &Path<'_>, source: &Value) {
    mode(errors, &path.field("defaultMode"), number(source, "defaultMode"));
    let sources = path.field("sources");
    let mut paths = HashSet::new();
    for (at, projection) in list(source, "sources").iter().enumerate() {
        let here = sources.index(at);
        let mut first = true;
        for (kind, projection) in projection.as_object().into_iter().flatten() {
            let here = here.field(kind);
            if !first {
                errors.forbidden(&here, "may not specify more than 1 volume type per source");
                continue;
            }
            first = false;
            match kind.as_str() {
                "secret" | "configMap" => {
                    if text(projection, "name").is_empty() {
                        errors.required(&here.field("name"), "");
                    }
                    files(errors, &here, projection);
                }
                "downwardAPI" => downward(errors, &here, projection),
                "serviceAccountToken" => token(errors, &here, projection),
                _ => {}
            }
            for file in list(projection, "items").iter().map(|item| text(item, "path")) {
                if !file.is_empty() && !paths.insert(file) {
                    // Upstream names the object, if there is one, and else the file.
                    let object = text(projection, "name");
                    let named = if object.is_empty() { file } else { object };
                    errors.invalid(path, named, "conflicting duplicate paths");
                }
            }
        }
    }
}

fn token(errors: &mut Errors, path: &Path<'_>, token: &Value) {
    let seconds = number(token, "expirationSeconds").unwrap_or(3600);
    if seconds < 600 {
        let why = "may not specify a duration less than 10 minutes";
        errors.invalid(&path.field("expirationSeconds"), seconds, why);
    }
    if seconds > 1 << 32 {
        let why = "may not specify a duration larger than 2^32 seconds";
        errors.invalid(&path.field("expirationSeconds"), seconds, why);
    }
    file_path(errors, &path.field("path"), text(token, "path"));
}
