//! Block devices in containers, and how they get on with mounts.

use std::collections::{HashMap, HashSet};

use serde_json::Value;

use crate::path::Path;
use crate::validation::{Errors, list, text};

/// The kind of each volume of a pod, by the volume's name.
pub(crate) type Kinds<'a> = HashMap<&'a str, &'a str>;

pub(crate) fn kinds(volumes: &[Value]) -> Kinds<'_> {
    volumes
        .iter()
        .map(|volume| {
            let mut keys = volume.as_object().into_iter().flatten().map(|(key, _)| key.as_str());
            (text(volume, "name"), keys.find(|key| *key != "name").unwrap_or(""))
        })
        .collect()
}

pub(crate) fn validate(
    errors: &mut Errors,
    path: &Path<'_>,
    container: &Value,
    volumes: &Kinds<'_>,
) {
    let path = path.field("volumeDevices");
    let mounts = list(container, "volumeMounts");
    let (mut names, mut places) = (HashSet::new(), HashSet::new());
    for (at, device) in list(container, "volumeDevices").iter().enumerate() {
        let here = path.index(at);
        let (name, place) = (text(device, "name"), text(device, "devicePath"));
        if name.is_empty() {
            errors.required(&here.field("name"), "");
        } else if !names.insert(name) {
            errors.invalid(&here.field("name"), name, "must be unique");
        }
        match volumes.get(name) {
            None => errors.not_found(&here.field("name"), name),
            Some(&("persistentVolumeClaim" | "ephemeral")) => {}
            Some(_) => {
                let why = "can only use volume source type of PersistentVolumeClaim or Ephemeral for block mode";
                errors.invalid(&here.field("name"), name, why);
            }
        }
        if place.is_empty() {
            errors.required(&here.field("devicePath"), "");
        } else if !places.insert(place) {
            errors.invalid(&here.field("devicePath"), place, "must be unique");
        }
        if place.split('/').any(|part| part == "..") {
            let why = "can not contain backsteps ('..')";
            errors.invalid(&here.field("devicePath"), place, why);
        }
        if mounts.iter().any(|mount| text(mount, "name") == name) {
            errors.invalid(&here.field("name"), name, "must not already exist in volumeMounts");
        }
        if mounts.iter().any(|mount| text(mount, "mountPath") == place) {
            let why = "must not already exist as a path in volumeMounts";
            errors.invalid(&here.field("devicePath"), place, why);
        }
    }
}
