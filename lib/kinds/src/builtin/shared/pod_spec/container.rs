//! Containers, plain, init and ephemeral: names, images, ports, and where the rest is looked at.

use std::collections::HashSet;

use serde_json::Value;

use super::devices::{self, Kinds};
use super::env::{self, ENV_FROM_SOURCE, ENV_VAR};
use super::mounts::{VOLUME_DEVICE, VOLUME_MOUNT, mounts};
use super::probe::{self, LIFECYCLE, PROBE};
use super::security::{self, SECURITY_CONTEXT};
use crate::builtin::shared::enums::PROTOCOL;
use crate::builtin::shared::names::{dns_label, ip, port_name, port_number};
use crate::builtin::shared::resources::{self, RESOURCE_REQUIREMENTS};
use crate::field_table::tables;
use crate::path::Path;
use crate::validation::{Errors, list, number, text};

tables! {
    /// A container in a pod: its image and how to run it.
    pub(crate) static CONTAINER = "Container" {
        /// Name of the container, unique within the pod. Immutable.
        1: string("name").required(),
        /// Image to run, such as nginx:1.27 or registry.example.com/team/web@sha256:DIGEST.
        2: string("image"),
        /// Replaces the image's ENTRYPOINT. No shell is involved. $(NAME) expands to an environment
        /// variable of the container.
        3: strings("command"),
        /// Replaces the image's CMD. $(NAME) expands to an environment variable of the container.
        4: strings("args"),
        /// Working directory of the process. Defaults to the image's.
        5: string("workingDir"),
        /// Ports that the container listens on. Ports that are not listed are still reachable.
        6: objects("ports", &CONTAINER_PORT)
            .keyed(&["containerPort", "protocol"])
            .merge("containerPort"),
        /// ConfigMaps and Secrets whose keys all become environment variables.
        19: objects("envFrom", &ENV_FROM_SOURCE),
        /// Environment variables. They override variables of the same name from envFrom.
        7: objects("env", &ENV_VAR).keyed(&["name"]).merge("name"),
        /// Requests and limits for CPU, memory and other resources.
        8: object("resources", &RESOURCE_REQUIREMENTS).or_empty(),
        /// Whether resizing CPU or memory in place restarts the container.
        23: objects("resizePolicy", &CONTAINER_RESIZE_POLICY),
        /// Overrides the pod's restartPolicy for this container. Always turns an init container
        /// into a sidecar that runs as long as the pod.
        24: text("restartPolicy", "ContainerRestartPolicy").pointer(),
        /// Rules that choose an action by exit code. The first match applies. If none matches,
        /// restartPolicy does.
        25: objects("restartPolicyRules", &CONTAINER_RESTART_RULE),
        /// Volumes to mount, and their paths in the container.
        9: objects("volumeMounts", &VOLUME_MOUNT).keyed(&["mountPath"]).merge("mountPath"),
        /// Block volumes to expose as devices in the container.
        21: objects("volumeDevices", &VOLUME_DEVICE).keyed(&["devicePath"]).merge("devicePath"),
        /// Periodic health check. When it fails, the container is killed and its restart policy
        /// applies.
        10: object("livenessProbe", &PROBE),
        /// Periodic readiness check. While it fails, Services send no traffic to the pod.
        11: object("readinessProbe", &PROBE),
        /// Check that must succeed once before the other probes begin. When it fails, the container
        /// is killed and its restart policy applies.
        22: object("startupProbe", &PROBE),
        /// Hooks that run after the container starts and before it stops.
        12: object("lifecycle", &LIFECYCLE),
        /// File whose content is copied into the pod's status when the container exits. Defaults to
        /// /dev/termination-log.
        13: string("terminationMessagePath").or("/dev/termination-log"),
        /// File (default) uses only the termination message file. FallbackToLogsOnError uses the
        /// end of the log if the container fails and the file is empty.
        20: text("terminationMessagePolicy", "TerminationMessagePolicy")
            .one_of(&TERMINATION_MESSAGE_POLICY)
            .or("File"),
        /// When to pull the image: Always, IfNotPresent or Never. Defaults to Always for the tag
        /// latest or an image with neither tag nor digest, otherwise to IfNotPresent.
        14: text("imagePullPolicy", "PullPolicy").one_of(&PULL_POLICY),
        /// Security settings for this container. They take precedence over the pod's.
        15: object("securityContext", &SECURITY_CONTEXT),
        /// Keep standard input open so that clients can attach to it.
        16: boolean("stdin"),
        /// Close standard input when the first attached client disconnects.
        17: boolean("stdinOnce"),
        /// Give the container a terminal. Use it together with stdin.
        18: boolean("tty"),
    }

    /// An action to take when a container exits with certain codes.
    pub(crate) static CONTAINER_RESTART_RULE = "ContainerRestartRule" {
        /// Restart restarts this container. RestartAllContainers restarts the whole pod in place,
        /// from its first init container.
        1: text("action", "ContainerRestartRuleAction").required(),
        /// Exit codes that trigger the action.
        2: object("exitCodes", &CONTAINER_RESTART_RULE_ON_EXIT_CODES),
    }

    /// Matches a container's exit code.
    static CONTAINER_RESTART_RULE_ON_EXIT_CODES = "ContainerRestartRuleOnExitCodes" {
        /// In or NotIn.
        1: text("operator", "ContainerRestartRuleOnExitCodesOperator").required(),
        /// Exit codes to compare with.
        2: int32s("values").set(),
    }

    /// A port that a container listens on.
    pub(crate) static CONTAINER_PORT = "ContainerPort" {
        /// Name that Services and probes can use instead of the number.
        1: string("name"),
        /// Port on the node that is forwarded to containerPort.
        2: int32("hostPort"),
        /// Port number, from 1 to 65535.
        3: int32("containerPort").required(),
        /// TCP (default), UDP or SCTP.
        4: text("protocol", "Protocol").one_of(&PROTOCOL).or("TCP"),
        /// Node address for hostPort. Defaults to all addresses.
        5: string("hostIP"),
    }

    /// How a container reacts when one resource is resized.
    pub(crate) static CONTAINER_RESIZE_POLICY = "ContainerResizePolicy" {
        /// cpu or memory.
        1: text("resourceName", "ResourceName").required(),
        /// NotRequired applies the change to the running container. RestartContainer restarts it.
        2: text("restartPolicy", "ResourceResizeRestartPolicy").required(),
    }
}

pub(crate) const PULL_POLICY: &[&str] = &["Always", "IfNotPresent", "Never"];
pub(crate) const TERMINATION_MESSAGE_POLICY: &[&str] = &["File", "FallbackToLogsOnError"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Init,
    Main,
    Ephemeral,
}

/// What a container's rules need to know of its pod.
pub(crate) struct Context<'a> {
    pub volumes: &'a HashSet<&'a str>,
    /// Those of `volumes` that begin empty.
    pub empty_dirs: Vec<&'a str>,
    pub kinds: Kinds<'a>,
    pub host_network: bool,
    /// Whether the pod's users are the host's.
    pub host_users: bool,
    pub restart_policy: &'a str,
    /// The pod's time to end in.
    pub grace_seconds: Option<i64>,
    pub is_pod: bool,
}

pub(crate) fn validate(
    errors: &mut Errors,
    path: &Path<'_>,
    container: &Value,
    role: Role,
    context: &Context<'_>,
) {
    let name = text(container, "name");
    if name.is_empty() {
        errors.required(&path.field("name"), "");
    } else {
        errors.faults(&path.field("name"), name, dns_label(name));
    }
    let image = text(container, "image");
    if image.is_empty() {
        errors.required(&path.field("image"), "");
    } else if context.is_pod && image.trim() != image {
        let why = "must not have leading or trailing whitespace";
        errors.invalid(&path.field("image"), image, why);
    }
    errors.one_of(&path.field("imagePullPolicy"), text(container, "imagePullPolicy"), PULL_POLICY);
    let message_policy = text(container, "terminationMessagePolicy");
    errors.one_of(
        &path.field("terminationMessagePolicy"),
        message_policy,
        TERMINATION_MESSAGE_POLICY,
    );
    let sidecar = restart_policy(errors, path, container, role);
    by_role(errors, path, container, role, sidecar, context);
    ports(errors, &path.field("ports"), list(container, "ports"), context);
    env::validate(errors, path, container, &context.empty_dirs);
    mounts(errors, path, container, context);
    devices::validate(errors, path, container, &context.kinds);
    resize_policy(errors, &path.field("resizePolicy"), container, context);
    resources::validate(errors, &path.field("resources"), &container["resources"]);
    let security = &container["securityContext"];
    let path = path.field("securityContext");
    security::container(errors, &path, security, context.host_users);
}

/// Whether an init container goes on running beside the others.
fn restart_policy(errors: &mut Errors, path: &Path<'_>, container: &Value, role: Role) -> bool {
    const MAX_RULES: usize = 20;
    const MAX_CODES: usize = 255;
    let (policy, rules) = (text(container, "restartPolicy"), list(container, "restartPolicyRules"));
    let (here, of_rules) = (path.field("restartPolicy"), path.field("restartPolicyRules"));
    if role == Role::Ephemeral {
        for (path, is_set) in [(&here, !policy.is_empty()), (&of_rules, !rules.is_empty())] {
            if is_set {
                errors.forbidden(path, "cannot be set for an Ephemeral Container");
            }
        }
        return false;
    }
    if policy.is_empty() {
        if !rules.is_empty() {
            errors.required(&here, "must specify restartPolicy when restart rules are used");
        }
        return false;
    }
    errors.one_of(&here, policy, &["Always", "Never", "OnFailure"]);
    if rules.len() > MAX_RULES {
        errors.too_many(&of_rules, rules.len(), MAX_RULES);
    }
    for (at, rule) in rules.iter().enumerate() {
        let path = of_rules.index(at);
        let actions = ["Restart", "RestartAllContainers"];
        errors.one_of(&path.field("action"), text(rule, "action"), &actions);
        let path = path.field("exitCodes");
        let Some(codes) = rule.get("exitCodes") else {
            errors.required(&path, "must be specified");
            continue;
        };
        errors.one_of(&path.field("operator"), text(codes, "operator"), &["In", "NotIn"]);
        let count = list(codes, "values").len();
        if count > MAX_CODES {
            errors.too_many(&path.field("values"), count, MAX_CODES);
        }
    }
    role == Role::Init && policy == "Always"
}

/// Probes and hooks: not for init containers that run to their end, nor for ephemeral ones.
fn by_role(
    errors: &mut Errors,
    path: &Path<'_>,
    container: &Value,
    role: Role,
    sidecar: bool,
    context: &Context<'_>,
) {
    let why = match role {
        Role::Main => None,
        Role::Init if sidecar => None,
        Role::Init => Some("may not be set for init containers without restartPolicy=Always"),
        Role::Ephemeral => Some("cannot be set for an Ephemeral Container"),
    };
    match why {
        None => probe::of_container(errors, path, container, context.grace_seconds),
        Some(why) => {
            for key in ["lifecycle", "livenessProbe", "readinessProbe", "startupProbe"] {
                if container.get(key).is_some() {
                    errors.forbidden(&path.field(key), why);
                }
            }
        }
    }
}

/// What a change of a container's resources does to it.
fn resize_policy(errors: &mut Errors, path: &Path<'_>, container: &Value, context: &Context<'_>) {
    let mut seen = HashSet::new();
    for (at, policy) in list(container, "resizePolicy").iter().enumerate() {
        let (name, restart) = (text(policy, "resourceName"), text(policy, "restartPolicy"));
        if !seen.insert(name) {
            errors.duplicate(&path.index(at), name);
        }
        for (value, known) in
            [(name, ["cpu", "memory"]), (restart, ["NotRequired", "RestartContainer"])]
        {
            if value.is_empty() {
                errors.required(path, "");
            } else {
                errors.one_of(path, value, &known);
            }
        }
        if context.restart_policy == "Never" && restart != "NotRequired" {
            let why = "must be 'NotRequired' when `restartPolicy` is 'Never'";
            errors.invalid(path, restart, why);
        }
    }
}

fn ports(errors: &mut Errors, path: &Path<'_>, ports: &[Value], context: &Context<'_>) {
    let mut names = HashSet::new();
    for (at, port) in ports.iter().enumerate() {
        let here = path.index(at);
        let name = text(port, "name");
        if !name.is_empty() {
            let faults = port_name(name);
            if faults.is_empty() && !names.insert(name) {
                errors.duplicate(&here.field("name"), name);
            }
            errors.faults(&here.field("name"), name, faults);
        }
        let inside = number(port, "containerPort").unwrap_or(0);
        let outside = number(port, "hostPort").unwrap_or(0);
        if inside == 0 {
            errors.required(&here.field("containerPort"), "");
        } else {
            port_range(errors, &here.field("containerPort"), inside);
        }
        let address = text(port, "hostIP");
        if !address.is_empty() {
            errors.faults(&here.field("hostIP"), address, ip(address));
        }
        if outside != 0 {
            port_range(errors, &here.field("hostPort"), outside);
        }
        // A template's host ports are filled in when its pods are made.
        if context.host_network && (context.is_pod || outside != 0) && outside != inside {
            let why = "must match `containerPort` when `hostNetwork` is true";
            errors.invalid(&here.field("hostPort"), outside, why);
        }
        let protocol = text(port, "protocol");
        if protocol.is_empty() {
            errors.required(&here.field("protocol"), "");
        } else {
            errors.one_of(&here.field("protocol"), protocol, PROTOCOL);
        }
    }
}

pub(crate) fn port_range(errors: &mut Errors, path: &Path<'_>, port: i64) {
    for fault in port_number(port) {
        errors.invalid(path, port, &fault);
    }
}

/// Two containers of a pod cannot have the same port of the host.
pub(crate) fn host_port_conflicts(
    errors: &mut Errors,
    path: &Path<'_>,
    container: &Value,
    taken: &mut HashSet<String>,
) {
    let path = path.field("ports");
    for (at, port) in list(container, "ports").iter().enumerate() {
        let Some(number) = number(port, "hostPort").filter(|n| *n != 0) else { continue };
        let key = format!("{}/{}/{number}", text(port, "protocol"), text(port, "hostIP"));
        if taken.contains(&key) {
            errors.duplicate(&path.index(at).field("hostPort"), key);
        } else {
            taken.insert(key);
        }
    }
}
