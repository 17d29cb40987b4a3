//! Environment variables and where their values come from.

use serde_json::Value;

use crate::builtin::shared::names::{self, config_key, env_name, subdomain};
use crate::field_table::tables;
use crate::path::Path;
use crate::validation::{Errors, list, text};

tables! {
    /// An environment variable.
    pub(crate) static ENV_VAR = "EnvVar" {
        /// Name of the variable.
        1: string("name").required(),
        /// Literal value. $(NAME) expands to a variable defined earlier, and $$ gives a literal $.
        2: string("value"),
        /// Reads the value from another source. Cannot be combined with value.
        3: object("valueFrom", &ENV_VAR_SOURCE),
    }

    /// The source of an environment variable's value. Set exactly one field.
    static ENV_VAR_SOURCE = "EnvVarSource" {
        /// A field of the pod, such as metadata.name or status.podIP.
        1: object("fieldRef", &OBJECT_FIELD_SELECTOR),
        /// A container's request or limit, such as limits.memory.
        2: object("resourceFieldRef", &RESOURCE_FIELD_SELECTOR),
        /// One key of a ConfigMap.
        3: object("configMapKeyRef", &CONFIG_MAP_KEY_SELECTOR),
        /// One key of a Secret.
        4: object("secretKeyRef", &SECRET_KEY_SELECTOR),
        /// A variable from an env file in an emptyDir volume, read when the container starts.
        5: object("fileKeyRef", &FILE_KEY_SELECTOR),
    }

    /// Selects a variable from an env file in a volume.
    static FILE_KEY_SELECTOR = "FileKeySelector".atomic() {
        /// Name of the emptyDir volume that holds the file.
        1: string("volumeName").required(),
        /// Path of the file, relative to the volume.
        2: string("path").required(),
        /// Name of the variable in the file.
        3: string("key").required(),
        /// If true, the container starts even if the file or the variable is missing.
        4: boolean("optional").pointer().or_bool(false),
    }

    /// Selects a field of the pod.
    pub(crate) static OBJECT_FIELD_SELECTOR = "ObjectFieldSelector".atomic() {
        /// API version of fieldPath. Defaults to v1.
        1: string("apiVersion").or("v1"),
        /// Path of the field, such as metadata.labels['app'].
        2: string("fieldPath").required(),
    }

    /// Selects a container's request or limit.
    pub(crate) static RESOURCE_FIELD_SELECTOR = "ResourceFieldSelector".atomic() {
        /// Container to read from. Required in a volume. In env, defaults to the current container.
        1: string("containerName"),
        /// Request or limit to read, such as requests.cpu.
        2: string("resource").required(),
        /// Unit of the result, such as 1m or 1Mi. The result is rounded up.
        3: quantity("divisor").or("0"),
    }

    /// Selects one key of a ConfigMap.
    static CONFIG_MAP_KEY_SELECTOR = "ConfigMapKeySelector".atomic() {
        /// Name of the ConfigMap, in the pod's namespace.
        1: string("name").inside(1),
        /// Key whose value is used.
        2: string("key").required(),
        /// If true, the container starts even if the ConfigMap or the key is missing.
        3: boolean("optional").pointer(),
    }

    /// Selects one key of a Secret.
    static SECRET_KEY_SELECTOR = "SecretKeySelector".atomic() {
        /// Name of the Secret, in the pod's namespace.
        1: string("name").inside(1),
        /// Key whose value is used.
        2: string("key").required(),
        /// If true, the container starts even if the Secret or the key is missing.
        3: boolean("optional").pointer(),
    }

    /// A ConfigMap or Secret whose keys become environment variables.
    pub(crate) static ENV_FROM_SOURCE = "EnvFromSource" {
        /// Prefix added to each variable name.
        1: string("prefix"),
        /// ConfigMap to read.
        2: object("configMapRef", &CONFIG_MAP_ENV_SOURCE),
        /// Secret to read.
        3: object("secretRef", &SECRET_ENV_SOURCE),
    }

    /// A ConfigMap to read environment variables from.
    static CONFIG_MAP_ENV_SOURCE = "ConfigMapEnvSource" {
        /// Name of the ConfigMap, in the pod's namespace.
        1: string("name").inside(1),
        /// If true, the container starts even if the ConfigMap is missing.
        2: boolean("optional").pointer(),
    }

    /// A Secret to read environment variables from.
    static SECRET_ENV_SOURCE = "SecretEnvSource" {
        /// Name of the Secret, in the pod's namespace.
        1: string("name").inside(1),
        /// If true, the container starts even if the Secret is missing.
        2: boolean("optional").pointer(),
    }
}

const ENV_FIELDS: [&str; 9] = [
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
    "spec.nodeName",
    "spec.serviceAccountName",
    "status.hostIP",
    "status.hostIPs",
    "status.podIP",
    "status.podIPs",
];
pub(crate) const VOLUME_FIELDS: [&str; 5] = [
    "metadata.annotations",
    "metadata.labels",
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
];
const RESOURCES: [&str; 6] = [
    "limits.cpu",
    "limits.ephemeral-storage",
    "limits.memory",
    "requests.cpu",
    "requests.ephemeral-storage",
    "requests.memory",
];

/// `volumes`: the pod's emptyDir volumes.
pub(crate) fn validate(errors: &mut Errors, path: &Path<'_>, container: &Value, volumes: &[&str]) {
    let env = path.field("env");
    for (at, variable) in list(container, "env").iter().enumerate() {
        let here = env.index(at);
        let name = text(variable, "name");
        if name.is_empty() {
            errors.required(&here.field("name"), "");
        } else {
            errors.faults(&here.field("name"), name, env_name(name));
        }
        if let Some(source) = variable.get("valueFrom") {
            value_from(errors, &here.field("valueFrom"), source, text(variable, "value"), volumes);
        }
    }
    let from = path.field("envFrom");
    for (at, source) in list(container, "envFrom").iter().enumerate() {
        env_from(errors, &from, at, source);
    }
}

fn env_from(errors: &mut Errors, all: &Path<'_>, at: usize, source: &Value) {
    let path = all.index(at);
    let prefix = text(source, "prefix");
    if !prefix.is_empty() {
        errors.faults(&path.field("prefix"), prefix, env_name(prefix));
    }
    let mut sources = 0;
    for key in ["configMapRef", "secretRef"] {
        let Some(reference) = source.get(key) else { continue };
        sources += 1;
        object_name(errors, &path.field(key), reference);
    }
    // Upstream tells these without the index.
    match sources {
        0 => errors.invalid(all, "", "must specify one of: `configMapRef` or `secretRef`"),
        1 => {}
        _ => errors.invalid(all, "", "may not have more than one field specified at a time"),
    }
}

/// The name of a ConfigMap or a Secret; nothing but its absence is told here by upstream.
fn object_name(errors: &mut Errors, path: &Path<'_>, reference: &Value) {
    let name = text(reference, "name");
    if name.is_empty() {
        errors.required(&path.field("name"), "");
    } else {
        errors.faults(&path.field("name"), name, subdomain(name));
    }
}

/// A variable of a file that another container has written. `volumes`: the pod's emptyDir volumes.
fn file_key(errors: &mut Errors, path: &Path<'_>, file: &Value, volumes: &[&str]) {
    let (volume, name, key) = (text(file, "volumeName"), text(file, "path"), text(file, "key"));
    match key {
        "" => errors.required(&path.field("key"), ""),
        key => errors.faults(&path.field("key"), key, env_name(key)),
    }
    match volume {
        "" => errors.required(&path.field("volumeName"), ""),
        volume if !volumes.contains(&volume) => {
            let why = "must be the name of an emptyDir volume of the pod";
            errors.invalid(&path.field("volumeName"), volume, why);
        }
        _ => {}
    }
    let path = path.field("path");
    if name.is_empty() {
        errors.required(&path, "");
    } else if name.starts_with('/') {
        errors.invalid(&path, name, "must be a relative path");
    } else if name.split('/').any(|part| part == "..") {
        errors.invalid(&path, name, "must not contain '..'");
    }
}

fn value_from(errors: &mut Errors, path: &Path<'_>, source: &Value, value: &str, volumes: &[&str]) {
    let mut sources = 0;
    if let Some(field) = source.get("fieldRef") {
        sources += 1;
        field_ref(errors, &path.field("fieldRef"), field, &ENV_FIELDS);
    }
    if let Some(resource) = source.get("resourceFieldRef") {
        sources += 1;
        resource_ref(errors, &path.field("resourceFieldRef"), resource, false);
    }
    for key in ["configMapKeyRef", "secretKeyRef"] {
        let Some(reference) = source.get(key) else { continue };
        sources += 1;
        let path = path.field(key);
        let object = text(reference, "name");
        errors.faults(&path.field("name"), object, subdomain(object));
        let name = text(reference, "key");
        if name.is_empty() {
            errors.required(&path.field("key"), "");
        } else {
            errors.faults(&path.field("key"), name, config_key(name));
        }
    }
    if let Some(file) = source.get("fileKeyRef") {
        sources += 1;
        file_key(errors, &path.field("fileKeyRef"), file, volumes);
    }
    match sources {
        0 => errors.invalid(
            path,
            "",
            "must specify one of: `fieldRef`, `resourceFieldRef`, `configMapKeyRef` or `secretKeyRef`",
        ),
        1 if !value.is_empty() => {
            errors.invalid(path, "", "may not be specified when `value` is not empty");
        }
        1 => {}
        _ => errors.invalid(path, "", "may not have more than one field specified at a time"),
    }
}

/// A field of the pod, as the downward API offers it.
pub(crate) fn field_ref(errors: &mut Errors, path: &Path<'_>, field: &Value, supported: &[&str]) {
    if text(field, "apiVersion").is_empty() {
        errors.required(&path.field("apiVersion"), "");
    }
    let wanted = text(field, "fieldPath");
    let path = path.field("fieldPath");
    if wanted.is_empty() {
        errors.required(&path, "");
        return;
    }
    // One entry of a map: metadata.labels['app'].
    let key = ["metadata.labels['", "metadata.annotations['"]
        .iter()
        .find_map(|map| wanted.strip_prefix(map)?.strip_suffix("']").map(|key| (map, key)));
    let entry = key.is_some();
    if let Some((map, key)) = key {
        // Annotations, unlike labels, may have keys in capitals.
        let lower = key.to_ascii_lowercase();
        let checked = if map.contains("annotations") { &lower } else { key };
        errors.faults(&path, checked, names::qualified_name(checked));
    }
    let known = ENV_FIELDS.contains(&wanted) || VOLUME_FIELDS.contains(&wanted);
    if !entry && !known {
        let why = format!("error converting fieldPath: field label not supported: {wanted}");
        errors.invalid(&path, wanted, &why);
    } else if !entry && !supported.contains(&wanted) {
        errors.not_supported(&path, wanted, supported);
    }
}

/// A resource of a container. A volume must say of which.
pub(crate) fn resource_ref(errors: &mut Errors, path: &Path<'_>, resource: &Value, volume: bool) {
    if volume && text(resource, "containerName").is_empty() {
        errors.required(&path.field("containerName"), "");
    }
    let name = text(resource, "resource");
    let huge = |prefix: &str| name.starts_with(prefix);
    if name.is_empty() {
        errors.required(&path.field("resource"), "");
    } else if !RESOURCES.contains(&name)
        && !huge("limits.hugepages-")
        && !huge("requests.hugepages-")
    {
        errors.not_supported(&path.field("resource"), name, &RESOURCES);
    }
    divisor(errors, &path.field("divisor"), name, text(resource, "divisor"));
}

/// The unit that a resource is given in.
fn divisor(errors: &mut Errors, path: &Path<'_>, resource: &str, divisor: &str) {
    const CPU: [&str; 2] = ["1m", "1"];
    const BYTES: [&str; 13] =
        ["1", "1k", "1M", "1G", "1T", "1P", "1E", "1Ki", "1Mi", "1Gi", "1Ti", "1Pi", "1Ei"];
    if matches!(divisor, "" | "0") {
        return;
    }
    let what = resource.trim_start_matches("limits.").trim_start_matches("requests.");
    let (known, named): (&[&str], &str) = match what {
        "cpu" => (&CPU, "cpu"),
        "memory" => (&BYTES, "memory"),
        "ephemeral-storage" => (&BYTES, "local ephemeral storage"),
        huge if huge.starts_with("hugepages-") => (&BYTES, "hugepages"),
        _ => return,
    };
    if !known.contains(&divisor) {
        let known = if named == "cpu" { "1m and 1".to_owned() } else { known.join(", ") };
        let why = format!("only divisor's values {known} are supported with the {named} resource");
        errors.invalid(path, resource, &why);
    }
}
