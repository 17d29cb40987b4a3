//! Security contexts.

use std::collections::HashSet;

use serde_json::Value;

use super::mounts;
use crate::builtin::shared::names::subdomain;
use crate::field_table::tables;
use crate::path::Path;
use crate::validation::{Errors, flag, list, number, text};

tables! {
    /// Security settings of a container.
    pub(crate) static SECURITY_CONTEXT = "SecurityContext" {
        /// Linux capabilities to add or drop.
        1: object("capabilities", &CAPABILITIES),
        /// Give the container all capabilities and access to the node's devices. This amounts to
        /// root on the node.
        2: boolean("privileged").pointer(),
        /// SELinux label. skiff does not support it on hosts that use SELinux, and ignores it on
        /// others.
        3: object("seLinuxOptions", &SE_LINUX_OPTIONS),
        /// Settings for Windows containers. Ignored by skiff.
        10: object("windowsOptions", &WINDOWS_OPTIONS),
        /// User ID of the process. Defaults to the image's USER.
        4: int64("runAsUser").pointer(),
        /// Primary group ID of the process.
        8: int64("runAsGroup").pointer(),
        /// If true, a container that would run as user ID 0 is not started.
        5: boolean("runAsNonRoot").pointer(),
        /// Make the container's root filesystem read-only. Volumes are not affected.
        6: boolean("readOnlyRootFilesystem").pointer(),
        /// If false, processes cannot gain privileges, for example through setuid programs.
        7: boolean("allowPrivilegeEscalation").pointer(),
        /// Default masks sensitive paths in /proc. Unmasked requires hostUsers: false.
        9: text("procMount", "ProcMountType").one_of(&PROC_MOUNT).pointer(),
        /// Seccomp profile that restricts system calls.
        11: object("seccompProfile", &SECCOMP_PROFILE),
        /// AppArmor profile. Defaults to RuntimeDefault on nodes that have AppArmor.
        12: object("appArmorProfile", &APP_ARMOR_PROFILE),
    }

    /// Security settings for all containers of a pod.
    pub(crate) static POD_SECURITY_CONTEXT = "PodSecurityContext" {
        /// SELinux label. skiff does not support it on hosts that use SELinux, and ignores it on
        /// others.
        1: object("seLinuxOptions", &SE_LINUX_OPTIONS),
        /// Settings for Windows containers. Ignored by skiff.
        8: object("windowsOptions", &WINDOWS_OPTIONS),
        /// User ID of the process. Defaults to the image's USER.
        2: int64("runAsUser").pointer(),
        /// Primary group ID of the process.
        6: int64("runAsGroup").pointer(),
        /// If true, a container that would run as user ID 0 is not started.
        3: boolean("runAsNonRoot").pointer(),
        /// Extra group IDs for the processes in all containers.
        4: int64s("supplementalGroups"),
        /// Merge (default) also adds the user's groups from the image's /etc/group. Strict does
        /// not.
        12: text("supplementalGroupsPolicy", "SupplementalGroupsPolicy")
            .one_of(&SUPPLEMENTAL_GROUPS_POLICY)
            .pointer(),
        /// Group ID that is added to all containers and made the group owner of volumes that
        /// support it.
        5: int64("fsGroup").pointer(),
        /// Kernel parameters for the pod. skiff allows only the safe sysctls.
        7: objects("sysctls", &SYSCTL),
        /// Always (default) applies fsGroup to all files at each mount. OnRootMismatch skips this
        /// if the volume's root directory is already correct.
        9: text("fsGroupChangePolicy", "PodFSGroupChangePolicy")
            .one_of(&FS_GROUP_CHANGE_POLICY)
            .pointer(),
        /// Seccomp profile that restricts system calls.
        10: object("seccompProfile", &SECCOMP_PROFILE),
        /// AppArmor profile. Defaults to RuntimeDefault on nodes that have AppArmor.
        11: object("appArmorProfile", &APP_ARMOR_PROFILE),
        /// How volumes get their SELinux label. Ignored by skiff.
        13: text("seLinuxChangePolicy", "PodSELinuxChangePolicy").pointer(),
    }

    /// Changes to the default Linux capabilities. Names omit the CAP_ prefix, as in NET_ADMIN.
    static CAPABILITIES = "Capabilities" {
        /// Capabilities to add.
        1: texts("add", "Capability"),
        /// Capabilities to remove. ALL removes every one.
        2: texts("drop", "Capability"),
    }

    /// The parts of an SELinux label.
    static SE_LINUX_OPTIONS = "SELinuxOptions" {
        /// SELinux user.
        1: string("user"),
        /// SELinux role.
        2: string("role"),
        /// SELinux type.
        3: string("type"),
        /// SELinux level, such as s0:c1,c2.
        4: string("level"),
    }

    /// Settings for Windows containers. Ignored by skiff.
    static WINDOWS_OPTIONS = "WindowsSecurityContextOptions" {
        /// Name of a credential spec for a group managed service account.
        1: string("gmsaCredentialSpecName").pointer(),
        /// Content of that credential spec.
        2: string("gmsaCredentialSpec").pointer(),
        /// Windows user to run as.
        3: string("runAsUserName").pointer(),
        /// Run directly on the Windows host.
        4: boolean("hostProcess").pointer(),
    }

    /// Selects a seccomp profile.
    static SECCOMP_PROFILE = "SeccompProfile" {
        /// RuntimeDefault for the built-in profile, Localhost for a file on the node, or Unconfined
        /// for none.
        1: text("type", "SeccompProfileType").one_of(&PROFILE_TYPE).required(),
        /// For type Localhost, the path of the profile relative to kubelet/seccomp in the node's
        /// data directory.
        2: string("localhostProfile").pointer(),
    }

    /// Selects an AppArmor profile.
    static APP_ARMOR_PROFILE = "AppArmorProfile" {
        /// RuntimeDefault, Localhost or Unconfined. Defaults to RuntimeDefault on nodes that have AppArmor.
        1: text("type", "AppArmorProfileType").one_of(&PROFILE_TYPE).required(),
        /// For type Localhost, the name of a profile loaded on the node.
        2: string("localhostProfile").pointer(),
    }

    /// A kernel parameter.
    static SYSCTL = "Sysctl" {
        /// Name of the parameter, such as net.ipv4.ip_local_port_range.
        1: string("name").required(),
        /// Value to set.
        2: string("value").required(),
    }
}

const FS_GROUP_CHANGE_POLICY: &[&str] = &["Always", "OnRootMismatch"];
const PROC_MOUNT: &[&str] = &["Default", "Unmasked"];
const PROFILE_TYPE: &[&str] = &["Localhost", "RuntimeDefault", "Unconfined"];
const SUPPLEMENTAL_GROUPS_POLICY: &[&str] = &["Merge", "Strict"];

pub(crate) fn pod(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let context = &spec["securityContext"];
    ids(errors, path, context, &["runAsUser", "runAsGroup", "fsGroup"]);
    let groups = path.field("supplementalGroups");
    for (at, group) in list(context, "supplementalGroups").iter().enumerate() {
        id(errors, &groups.index(at), group.as_i64().unwrap_or(0));
    }
    errors.one_of_if_said(path, context, "fsGroupChangePolicy", FS_GROUP_CHANGE_POLICY);
    seccomp(errors, &path.field("seccompProfile"), context.get("seccompProfile"));
    app_armor(errors, &path.field("appArmorProfile"), context.get("appArmorProfile"));
    windows(errors, &path.field("windowsOptions"), &context["windowsOptions"]);
    errors.one_of_if_said(path, context, "supplementalGroupsPolicy", SUPPLEMENTAL_GROUPS_POLICY);
    errors.one_of_if_said(path, context, "seLinuxChangePolicy", &["MountOption", "Recursive"]);
    if flag(spec, "shareProcessNamespace") && flag(spec, "hostPID") {
        let why = "ShareProcessNamespace and HostPID cannot both be enabled";
        errors.invalid(&path.field("shareProcessNamespace"), true, why);
    }
    sysctls(errors, &path.field("sysctls"), spec);
}

/// Kernel parameters, each once, and none of a namespace that is the host's.
fn sysctls(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    const MAX_BYTES: usize = 253;
    const SHAPE: &str = "^([a-z0-9]([-_a-z0-9]*[a-z0-9])?[\\./])*[a-z0-9]([-_a-z0-9]*[a-z0-9])?$";
    let mut names = HashSet::new();
    for (at, sysctl) in list(&spec["securityContext"], "sysctls").iter().enumerate() {
        let here = path.index(at);
        let here = here.field("name");
        let name = text(sysctl, "name");
        if name.is_empty() {
            errors.required(&here, "");
        } else if name.len() > MAX_BYTES || !name.split(['.', '/']).all(is_sysctl_segment) {
            let why = format!("must have at most {MAX_BYTES} characters and match regex {SHAPE}");
            errors.invalid(&here, name, &why);
        } else if !names.insert(name) {
            errors.duplicate(&here, name);
        }
        let dotted = name.replace('/', ".");
        if flag(spec, "hostNetwork") && dotted.starts_with("net.") {
            errors.invalid(&here, name, "may not be specified when 'hostNetwork' is true");
        }
        let ipc = ["kernel.shm", "kernel.msg", "fs.mqueue."].iter().any(|p| dotted.starts_with(p))
            || dotted == "kernel.sem";
        if flag(spec, "hostIPC") && ipc {
            errors.invalid(&here, name, "may not be specified when 'hostIPC' is true");
        }
    }
}

fn is_sysctl_segment(text: &str) -> bool {
    let edge = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit();
    let bytes = text.as_bytes();
    let (Some(first), Some(last)) = (bytes.first(), bytes.last()) else { return false };
    edge(*first) && edge(*last) && bytes.iter().all(|b| edge(*b) || b"-_".contains(b))
}

fn app_armor(errors: &mut Errors, path: &Path<'_>, profile: Option<&Value>) {
    const MAX_BYTES: usize = 4095;
    let Some(profile) = profile else { return };
    let file = profile.get("localhostProfile").and_then(Value::as_str);
    let file_path = path.field("localhostProfile");
    match (text(profile, "type"), file) {
        ("Localhost", None | Some("")) => {
            errors.required(&file_path, "must be set when AppArmor type is Localhost");
        }
        ("Localhost", Some(file)) => {
            if file.trim() != file {
                errors.invalid(&file_path, file, "must not be padded with whitespace");
            }
            if file.len() > MAX_BYTES {
                errors.too_long(&file_path, MAX_BYTES);
            }
        }
        ("RuntimeDefault" | "Unconfined", Some(file)) => {
            errors.invalid(&file_path, file, "can only be set when AppArmor type is Localhost");
        }
        ("RuntimeDefault" | "Unconfined", None) => {}
        ("", _) => {
            let why = "type is required when appArmorProfile is set";
            errors.required(&path.field("type"), why);
        }
        (other, _) => {
            errors.not_supported(&path.field("type"), other, PROFILE_TYPE);
        }
    }
}

/// What every cluster refuses of these, also one that runs nothing on Windows.
fn windows(errors: &mut Errors, path: &Path<'_>, options: &Value) {
    if let Some(name) = options.get("gmsaCredentialSpecName").and_then(Value::as_str) {
        errors.faults(&path.field("gmsaCredentialSpecName"), name, subdomain(name));
    }
    for key in ["gmsaCredentialSpec", "runAsUserName"] {
        if options.get(key).and_then(Value::as_str) == Some("") {
            errors.invalid(&path.field(key), "", &format!("{key} cannot be an empty string"));
        }
    }
}

pub(crate) fn container(errors: &mut Errors, path: &Path<'_>, context: &Value, host_users: bool) {
    app_armor(errors, &path.field("appArmorProfile"), context.get("appArmorProfile"));
    windows(errors, &path.field("windowsOptions"), &context["windowsOptions"]);
    ids(errors, path, context, &["runAsUser", "runAsGroup"]);
    seccomp(errors, &path.field("seccompProfile"), context.get("seccompProfile"));
    let escalation = context.get("allowPrivilegeEscalation").and_then(Value::as_bool);
    if escalation == Some(false) {
        if context.get("privileged") == Some(&Value::Bool(true)) {
            let why = "cannot set `allowPrivilegeEscalation` to false and `privileged` to true";
            errors.invalid(path, context.clone(), why);
        }
        let added = list(&context["capabilities"], "add");
        if added.iter().any(|c| c.as_str() == Some("CAP_SYS_ADMIN")) {
            let why = "cannot set `allowPrivilegeEscalation` to false and `capabilities.Add` CAP_SYS_ADMIN";
            errors.invalid(path, context.clone(), why);
        }
    }
    errors.one_of_if_said(path, context, "procMount", PROC_MOUNT);
    if text(context, "procMount") == "Unmasked" && host_users {
        let why = "`hostUsers` must be false to use `Unmasked`";
        errors.invalid(&path.field("procMount"), "Unmasked", why);
    }
}

fn ids(errors: &mut Errors, path: &Path<'_>, context: &Value, keys: &[&str]) {
    for key in keys {
        if let Some(value) = number(context, key) {
            id(errors, &path.field(key), value);
        }
    }
}

fn id(errors: &mut Errors, path: &Path<'_>, value: i64) {
    if !(0..=i64::from(i32::MAX)).contains(&value) {
        errors.invalid(path, value, "must be between 0 and 2147483647, inclusive");
    }
}

fn seccomp(errors: &mut Errors, path: &Path<'_>, profile: Option<&Value>) {
    let Some(profile) = profile else { return };
    let (kind, file) = (text(profile, "type"), profile.get("localhostProfile"));
    if kind.is_empty() {
        errors.required(&path.field("type"), "type is required when seccompProfile is set");
    } else {
        errors.one_of(&path.field("type"), kind, PROFILE_TYPE);
    }
    let path = path.field("localhostProfile");
    match (kind, file.and_then(Value::as_str)) {
        ("Localhost", None | Some("")) => {
            errors.required(&path, "must be set when seccomp type is Localhost");
        }
        ("Localhost", Some(file)) => mounts::local_path(errors, &path, file),
        (_, Some(_)) => {
            errors.invalid(
                &path,
                profile.clone(),
                "can only be set when seccomp type is Localhost",
            );
        }
        _ => {}
    }
}
