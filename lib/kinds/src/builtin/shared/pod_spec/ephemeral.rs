//! Ephemeral containers: for looking into a pod, so they are given nothing that a pod relies on.

use std::collections::HashSet;

use serde_json::Value;

use super::container::{
    CONTAINER_PORT, CONTAINER_RESIZE_POLICY, CONTAINER_RESTART_RULE, PULL_POLICY,
    TERMINATION_MESSAGE_POLICY,
};
use super::env::{ENV_FROM_SOURCE, ENV_VAR};
use super::mounts::{VOLUME_DEVICE, VOLUME_MOUNT};
use super::probe::{LIFECYCLE, PROBE};
use super::security::SECURITY_CONTEXT;
use crate::FieldError;
use crate::builtin::core::pod;
use crate::builtin::shared::resources::RESOURCE_REQUIREMENTS;
use crate::field_table::tables;
use crate::path::Path;
use crate::validation::{Errors, list, text};

tables! {
    /// A debugging container added to a running pod. It is never restarted and cannot be changed or
    /// removed.
    pub(crate) static EPHEMERAL_CONTAINER = "EphemeralContainer" {
        /// Name of the container, unique within the pod. Immutable.
        1: string("name").required().inside(1),
        /// Image to run, such as nginx:1.27 or registry.example.com/team/web@sha256:DIGEST.
        2: string("image").inside(1),
        /// Replaces the image's ENTRYPOINT. No shell is involved. $(NAME) expands to an environment
        /// variable of the container.
        3: strings("command").inside(1),
        /// Replaces the image's CMD. $(NAME) expands to an environment variable of the container.
        4: strings("args").inside(1),
        /// Working directory of the process. Defaults to the image's.
        5: string("workingDir").inside(1),
        /// Not allowed in an ephemeral container.
        6: objects("ports", &CONTAINER_PORT)
            .keyed(&["containerPort", "protocol"])
            .merge("containerPort")
            .inside(1),
        /// ConfigMaps and Secrets whose keys all become environment variables.
        19: objects("envFrom", &ENV_FROM_SOURCE).inside(1),
        /// Environment variables. They override variables of the same name from envFrom.
        7: objects("env", &ENV_VAR).keyed(&["name"]).merge("name").inside(1),
        /// Not allowed in an ephemeral container.
        8: object("resources", &RESOURCE_REQUIREMENTS).or_empty().inside(1),
        /// Not allowed in an ephemeral container.
        23: objects("resizePolicy", &CONTAINER_RESIZE_POLICY).inside(1),
        /// Not allowed in an ephemeral container.
        24: text("restartPolicy", "ContainerRestartPolicy").pointer().inside(1),
        /// Not allowed in an ephemeral container.
        25: objects("restartPolicyRules", &CONTAINER_RESTART_RULE).inside(1),
        /// Volumes to mount, and their paths in the container.
        9: objects("volumeMounts", &VOLUME_MOUNT)
            .keyed(&["mountPath"])
            .merge("mountPath")
            .inside(1),
        /// Block volumes to expose as devices in the container.
        21: objects("volumeDevices", &VOLUME_DEVICE)
            .keyed(&["devicePath"])
            .merge("devicePath")
            .inside(1),
        /// Not allowed in an ephemeral container.
        10: object("livenessProbe", &PROBE).inside(1),
        /// Not allowed in an ephemeral container.
        11: object("readinessProbe", &PROBE).inside(1),
        /// Not allowed in an ephemeral container.
        22: object("startupProbe", &PROBE).inside(1),
        /// Not allowed in an ephemeral container.
        12: object("lifecycle", &LIFECYCLE).inside(1),
        /// File whose content is copied into the pod's status when the container exits. Defaults to
        /// /dev/termination-log.
        13: string("terminationMessagePath").or("/dev/termination-log").inside(1),
        /// File (default) uses only the termination message file. FallbackToLogsOnError uses the
        /// end of the log if the container fails and the file is empty.
        20: text("terminationMessagePolicy", "TerminationMessagePolicy")
            .one_of(&TERMINATION_MESSAGE_POLICY)
            .or("File")
            .inside(1),
        /// When to pull the image: Always, IfNotPresent or Never. Defaults to Always for the tag
        /// latest or an image with neither tag nor digest, otherwise to IfNotPresent.
        14: text("imagePullPolicy", "PullPolicy").one_of(&PULL_POLICY).inside(1),
        /// Security settings for this container. They take precedence over the pod's.
        15: object("securityContext", &SECURITY_CONTEXT).inside(1),
        /// Keep standard input open so that clients can attach to it.
        16: boolean("stdin").inside(1),
        /// Close standard input when the first attached client disconnects.
        17: boolean("stdinOnce").inside(1),
        /// Give the container a terminal. Use it together with stdin.
        18: boolean("tty").inside(1),
        /// Container whose processes this one can see.
        2: string("targetContainerName"),
    }
}

const WHY: &str = "cannot be set for an Ephemeral Container";

/// `others`: the names of the pod's plain and init containers.
pub(crate) fn validate(
    errors: &mut Errors,
    path: &Path<'_>,
    container: &Value,
    others: &HashSet<&str>,
) {
    let target = text(container, "targetContainerName");
    if !target.is_empty() && !others.contains(target) {
        errors.not_found(&path.field("targetContainerName"), target);
    }
    // Probes and hooks are told with those of the other containers.
    for key in ["ports", "resources", "resizePolicy"] {
        let set = match &container[key] {
            Value::Array(list) => !list.is_empty(),
            Value::Object(object) => !object.is_empty(),
            _ => false,
        };
        if set {
            errors.forbidden(&path.field(key), WHY);
        }
    }
    let mounts = path.field("volumeMounts");
    for (at, mount) in list(container, "volumeMounts").iter().enumerate() {
        let here = mounts.index(at);
        for key in ["subPath", "subPathExpr"] {
            if !text(mount, key).is_empty() {
                errors.forbidden(&here.field(key), WHY);
            }
        }
    }
}

/// A pod that gets ephemeral containers through their subresource. Those that it has stay as they are.
pub fn validate_ephemeral_containers(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let spec = root.field("spec");
    let path = spec.field("ephemeralContainers");
    let now = list(&new["spec"], "ephemeralContainers");
    if old["metadata"]["annotations"].get(skiff_proto::static_pod::MIRROR).is_some() {
        errors.forbidden(&path, "static pods do not support ephemeral containers");
    }
    for known in list(&old["spec"], "ephemeralContainers") {
        let name = text(known, "name");
        let what = match now.iter().find(|container| text(container, "name") == name) {
            Some(same) if same == known => continue,
            Some(_) => "changed",
            None => "removed",
        };
        let why = format!("existing ephemeral containers {name:?} may not be {what}\n");
        errors.forbidden(&path, &why);
    }
    pod::validate(new).into_iter().chain(errors.into_vec()).collect()
}

#[cfg(test)]
mod tests {
    use super::EPHEMERAL_CONTAINER;
    use crate::builtin::shared::pod_spec::container::CONTAINER;

    #[test]
    fn has_every_field_of_a_container() {
        for field in CONTAINER.fields {
            let own = EPHEMERAL_CONTAINER.get(field.name).expect(field.name);
            assert!(format!("{own:?}") == format!("{:?}", field.inside(1)), "{}", field.name);
        }
    }
}
