//! Where a container has its volumes.

use std::collections::HashSet;

use serde_json::Value;

use super::container::Context;
use crate::field_table::tables;
use crate::path::Path;
use crate::validation::{Errors, flag, list, text};

tables! {
    /// Mounts a volume into a container.
    pub(crate) static VOLUME_MOUNT = "VolumeMount" {
        /// Name of an entry in the pod's volumes.
        1: string("name").required(),
        /// Mount the volume read-only.
        2: boolean("readOnly"),
        /// Whether readOnly also covers mounts inside the volume: Disabled (default), IfPossible or
        /// Enabled.
        7: text("recursiveReadOnly", "RecursiveReadOnlyMode").pointer(),
        /// Path in the container.
        3: string("mountPath").required(),
        /// Mount only this file or directory of the volume. It does not receive later updates of a
        /// ConfigMap or Secret.
        4: string("subPath"),
        /// Whether later mounts are shared between the node and the container: None (default),
        /// HostToContainer, or Bidirectional, which needs a privileged container.
        5: text("mountPropagation", "MountPropagationMode").one_of(&MOUNT_PROPAGATION).pointer(),
        /// Like subPath, but $(NAME) expands to an environment variable. Cannot be combined with
        /// subPath.
        6: string("subPathExpr"),
    }

    /// Exposes a block volume as a device in a container.
    pub(crate) static VOLUME_DEVICE = "VolumeDevice" {
        /// Name of an entry in the pod's volumes. Its claim must have volumeMode Block.
        1: string("name").required(),
        /// Path of the device in the container.
        2: string("devicePath").required(),
    }
}

const MOUNT_PROPAGATION: &[&str] = &["Bidirectional", "HostToContainer", "None"];

pub(crate) fn mounts(
    errors: &mut Errors,
    path: &Path<'_>,
    container: &Value,
    context: &Context<'_>,
) {
    let path = path.field("volumeMounts");
    let mut places = HashSet::new();
    for (at, mount) in list(container, "volumeMounts").iter().enumerate() {
        let here = path.index(at);
        let (name, place) = (text(mount, "name"), text(mount, "mountPath"));
        if name.is_empty() {
            errors.required(&here.field("name"), "");
        }
        if !context.volumes.contains(name) {
            errors.not_found(&here.field("name"), name);
        }
        if place.is_empty() {
            errors.required(&here.field("mountPath"), "");
        }
        if !places.insert(place) {
            errors.invalid(&here.field("mountPath"), place, "must be unique");
        }
        for device in list(container, "volumeDevices") {
            if text(device, "name") == name {
                let why = "must not already exist in volumeDevices";
                errors.invalid(&here.field("name"), name, why);
            }
            if text(device, "devicePath") == place {
                let why = "must not already exist as a path in volumeDevices";
                errors.invalid(&here.field("mountPath"), place, why);
            }
        }
        let (sub, expr) = (text(mount, "subPath"), text(mount, "subPathExpr"));
        recursive_read_only(errors, &here.field("recursiveReadOnly"), mount);
        for (key, value) in [("subPath", sub), ("subPathExpr", expr)] {
            if !value.is_empty() {
                local_path(errors, &here.field(key), value);
            }
        }
        if !sub.is_empty() && !expr.is_empty() {
            let why = "subPathExpr and subPath are mutually exclusive";
            errors.invalid(&here.field("subPathExpr"), expr, why);
        }
        // Upstream tells this without the index.
        propagation(errors, &path, container, mount);
    }
}

fn recursive_read_only(errors: &mut Errors, path: &Path<'_>, mount: &Value) {
    let mode = text(mount, "recursiveReadOnly");
    if mode.is_empty() {
        return;
    }
    errors.one_of(path, mode, &["Disabled", "Enabled", "IfPossible"]);
    if mode == "Disabled" {
        return;
    }
    if !flag(mount, "readOnly") {
        errors.forbidden(path, "may only be specified when readOnly is true");
    }
    let propagation = text(mount, "mountPropagation");
    if !matches!(propagation, "" | "None") {
        errors.forbidden(
            path,
            "may only be specified when mountPropagation is None or not specified",
        );
    }
}

fn propagation(errors: &mut Errors, path: &Path<'_>, container: &Value, mount: &Value) {
    errors.one_of_if_said(path, mount, "mountPropagation", MOUNT_PROPAGATION);
    let path = path.field("mountPropagation");
    let both_ways = text(mount, "mountPropagation") == "Bidirectional";
    if both_ways && !flag(&container["securityContext"], "privileged") {
        let why = "Bidirectional mount propagation is available only to privileged containers";
        errors.forbidden(&path, why);
    }
}

/// A path below a volume: relative, and never out of it.
pub(crate) fn local_path(errors: &mut Errors, path: &Path<'_>, value: &str) {
    if value.starts_with('/') {
        errors.invalid(path, value, "must be a relative path");
    }
    if value.split('/').any(|part| part == "..") {
        errors.invalid(path, value, "must not contain '..'");
    }
}
