//! Probes and lifecycle hooks.

use serde_json::Value;

use super::container::port_range;
use crate::builtin::shared::names::port_name;
use crate::field_table::tables;
use crate::path::Path;
use crate::validation::{Errors, list, number, text};

tables! {
    /// A check that the kubelet runs periodically on a container. Set exactly one of exec, httpGet,
    /// tcpSocket and grpc.
    pub(crate) static PROBE = "Probe" {
        /// Run a command in the container. Exit code 0 is a success.
        1: object("exec", &EXEC_ACTION).inside(1),
        /// Send an HTTP GET request. A status from 200 to 399 is a success.
        2: object("httpGet", &HTTP_GET_ACTION).inside(1),
        /// Open a TCP connection. The probe succeeds if it is accepted.
        3: object("tcpSocket", &TCP_SOCKET_ACTION).inside(1),
        /// Call the gRPC health service. SERVING is a success.
        4: object("grpc", &GRPC_ACTION).inside(1),
        /// Seconds between the container's start and the first check.
        2: int32("initialDelaySeconds"),
        /// Seconds after which a check counts as failed. Defaults to 1.
        3: int32("timeoutSeconds").or_int(1),
        /// Seconds between checks. Defaults to 10.
        4: int32("periodSeconds").or_int(10),
        /// Successes in a row needed to recover from a failure. Defaults to 1, and only readiness
        /// probes can use more.
        5: int32("successThreshold").or_int(1),
        /// Failures in a row after which the probe has failed. Defaults to 3.
        6: int32("failureThreshold").or_int(3),
        /// Overrides the pod's grace period when this probe causes the container to be killed.
        7: int64("terminationGracePeriodSeconds").pointer(),
    }

    /// Runs a command in the container.
    static EXEC_ACTION = "ExecAction" {
        /// The program and its arguments. For shell syntax, run a shell explicitly.
        1: strings("command"),
    }

    /// Sends an HTTP GET request.
    static HTTP_GET_ACTION = "HTTPGetAction" {
        /// Request path. Defaults to /.
        1: string("path").or("/"),
        /// Number or name of a container port.
        2: int_or_string("port").required(),
        /// Host to connect to. Defaults to the pod's IP address.
        3: string("host"),
        /// HTTP (default) or HTTPS. The certificate is not verified.
        4: text("scheme", "URIScheme").one_of(&URI_SCHEME).or("HTTP"),
        /// Extra request headers.
        5: objects("httpHeaders", &HTTP_HEADER),
    }

    /// An HTTP request header.
    static HTTP_HEADER = "HTTPHeader" {
        /// Name of the header.
        1: string("name").required(),
        /// Value of the header.
        2: string("value").required(),
    }

    /// Opens a TCP connection.
    static TCP_SOCKET_ACTION = "TCPSocketAction" {
        /// Number or name of a container port.
        1: int_or_string("port").required(),
        /// Host to connect to. Defaults to the pod's IP address.
        2: string("host"),
    }

    /// Calls grpc.health.v1.Health/Check.
    static GRPC_ACTION = "GRPCAction" {
        /// Port number. Names are not allowed.
        1: int32("port").required(),
        /// Service name to send in the request. Empty checks the server as a whole.
        2: string("service").pointer().or(""),
    }

    /// Waits for a fixed time.
    static SLEEP_ACTION = "SleepAction" {
        /// Seconds to wait.
        1: int64("seconds").required(),
    }

    /// Hooks for the start and stop of a container.
    pub(crate) static LIFECYCLE = "Lifecycle" {
        /// Runs right after the container starts. If it fails, the container is killed.
        1: object("postStart", &LIFECYCLE_HANDLER),
        /// Runs before the stop signal is sent. Its duration counts against the grace period.
        2: object("preStop", &LIFECYCLE_HANDLER),
        /// Signal that stops the container, such as SIGQUIT. Overrides the image's STOPSIGNAL.
        3: text("stopSignal", "Signal").pointer(),
    }

    /// The action of a hook. Set exactly one field.
    static LIFECYCLE_HANDLER = "LifecycleHandler" {
        /// Run a command in the container.
        1: object("exec", &EXEC_ACTION),
        /// Send an HTTP GET request.
        2: object("httpGet", &HTTP_GET_ACTION),
        /// Deprecated. A hook that uses it fails.
        3: object("tcpSocket", &TCP_SOCKET_ACTION),
        /// Wait for a fixed time.
        4: object("sleep", &SLEEP_ACTION),
    }
}

const URI_SCHEME: &[&str] = &["HTTP", "HTTPS"];

/// The probes and hooks of one container.
pub(crate) fn of_container(
    errors: &mut Errors,
    path: &Path<'_>,
    container: &Value,
    grace_seconds: Option<i64>,
) {
    for key in ["livenessProbe", "readinessProbe", "startupProbe"] {
        if let Some(probe) = container.get(key) {
            validate(errors, &path.field(key), probe, key);
        }
    }
    let lifecycle = path.field("lifecycle");
    for key in ["postStart", "preStop"] {
        if let Some(hook) = container["lifecycle"].get(key) {
            let here = lifecycle.field(key);
            handler(errors, &here, hook);
            if let (Some(sleep), Some(grace)) = (hook.get("sleep"), grace_seconds) {
                let seconds = number(sleep, "seconds").unwrap_or(0);
                if !(0..=grace).contains(&seconds) {
                    let why = format!(
                        "must be non-negative and less than terminationGracePeriodSeconds ({grace})"
                    );
                    errors.invalid(&here.field("sleep"), seconds, &why);
                }
            }
        }
    }
}

fn validate(errors: &mut Errors, path: &Path<'_>, probe: &Value, kind: &str) {
    handler(errors, path, probe);
    for key in [
        "initialDelaySeconds",
        "timeoutSeconds",
        "periodSeconds",
        "successThreshold",
        "failureThreshold",
    ] {
        errors.non_negative(&path.field(key), number(probe, key).unwrap_or(0));
    }
    let successes = number(probe, "successThreshold").unwrap_or(1);
    if kind != "readinessProbe" && successes != 1 {
        errors.invalid(&path.field("successThreshold"), successes, "must be 1");
    }
    if let Some(seconds) = number(probe, "terminationGracePeriodSeconds") {
        let path = path.field("terminationGracePeriodSeconds");
        if kind == "readinessProbe" {
            errors.invalid(&path, seconds, "must not be set for readinessProbes");
        } else if seconds <= 0 {
            errors.invalid(&path, seconds, "must be greater than 0");
        }
    }
}

fn handler(errors: &mut Errors, path: &Path<'_>, handler: &Value) {
    let mut seen = false;
    for key in ["exec", "httpGet", "tcpSocket", "grpc", "sleep"] {
        let Some(action) = handler.get(key) else { continue };
        let here = path.field(key);
        if seen {
            errors.forbidden(&here, "may not specify more than 1 handler type");
            continue;
        }
        seen = true;
        match key {
            "exec" if list(action, "command").is_empty() => {
                errors.required(&here.field("command"), "");
            }
            "httpGet" => http(errors, &here, action),
            "tcpSocket" => port(errors, &here.field("port"), &action["port"]),
            "grpc" => port_range(errors, &here.field("port"), number(action, "port").unwrap_or(0)),
            _ => {}
        }
    }
    if !seen {
        errors.required(path, "must specify a handler type");
    }
}

fn http(errors: &mut Errors, path: &Path<'_>, action: &Value) {
    if text(action, "path").is_empty() {
        errors.required(&path.field("path"), "");
    }
    port(errors, &path.field("port"), &action["port"]);
    errors.one_of(&path.field("scheme"), text(action, "scheme"), URI_SCHEME);
    for header in list(action, "httpHeaders") {
        let name = text(header, "name");
        let plain = |b: u8| b.is_ascii_alphanumeric() || b == b'-';
        if name.is_empty() || !name.bytes().all(plain) {
            let why = "a valid HTTP header must consist of alphanumeric characters or '-' (e.g. 'X-Header-Name', regex used for validation is '[-A-Za-z0-9]+')";
            errors.invalid(&path.field("httpHeaders"), name, why);
        }
    }
}

/// A port by number or by name.
pub(crate) fn port(errors: &mut Errors, path: &Path<'_>, port: &Value) {
    match port {
        Value::String(name) => errors.faults(path, name, port_name(name)),
        port => port_range(errors, path, port.as_i64().unwrap_or(0)),
    }
}
