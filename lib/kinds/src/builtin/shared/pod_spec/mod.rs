//! A pod's spec, and the template that holds one in other kinds.

mod claims;
pub(crate) mod cloud_volumes;
pub(crate) mod container;
pub(crate) mod defaults;
mod devices;
pub(crate) mod env;
pub(crate) mod ephemeral;
mod mounts;
mod os;
pub(crate) mod probe;
pub(crate) mod scheduling;
mod security;
pub(crate) mod volume_rules;
pub(crate) mod volumes;

use std::collections::HashSet;

use serde_json::Value;

use self::container::{CONTAINER, Context, Role};
use self::ephemeral::EPHEMERAL_CONTAINER;
use self::scheduling::{AFFINITY, TOLERATION, TOPOLOGY_SPREAD_CONSTRAINT};
use self::security::POD_SECURITY_CONTEXT;
use self::volumes::VOLUME;
use super::enums::PREEMPTION_POLICY;
use super::meta::{self, OBJECT_META};
use super::names::{dns_label, ip, search_domain, subdomain};
use super::references::LOCAL_OBJECT_REFERENCE;
use super::resources::RESOURCE_REQUIREMENTS;
use crate::field_table::tables;
use crate::path::Path;
use crate::validation::{Errors, flag, list, map, number, text};

tables! {
    /// The template from which a controller creates pods.
    pub(crate) static POD_TEMPLATE_SPEC = "PodTemplateSpec" {
        /// Labels and annotations for each pod.
        1: object("metadata", &OBJECT_META).or_empty(),
        /// Spec for each pod.
        2: object("spec", &POD_SPEC).or_empty(),
    }

    /// A pod's containers, volumes and scheduling constraints.
    pub static POD_SPEC = "PodSpec" {
        /// Volumes that the containers can mount.
        1: objects("volumes", &VOLUME).keyed(&["name"]).merge("name").retain_keys(),
        /// Containers that run in order before the main containers start. Each must succeed, except
        /// that one with restartPolicy Always keeps running as a sidecar.
        20: objects("initContainers", &CONTAINER).keyed(&["name"]).merge("name"),
        /// The main containers. At least one is required, and none can be added or removed later.
        2: objects("containers", &CONTAINER).keyed(&["name"]).merge("name").required(),
        /// Debugging containers added to a running pod, as by kubectl debug. Set through the
        /// ephemeralcontainers subresource.
        34: objects("ephemeralContainers", &EPHEMERAL_CONTAINER).keyed(&["name"]).merge("name"),
        /// When to restart a container that exits: Always (default), OnFailure or Never.
        3: text("restartPolicy", "RestartPolicy").one_of(&RESTART_POLICY).or("Always"),
        /// Seconds that the containers get to shut down before they are killed, including preStop
        /// hooks. Defaults to 30.
        4: int64("terminationGracePeriodSeconds").pointer().or_int(30),
        /// Seconds after its start at which the pod is stopped and marked Failed.
        5: int64("activeDeadlineSeconds").pointer(),
        /// Source of the pod's DNS settings. ClusterFirst (default) uses cluster DNS, Default uses
        /// the node's settings, and None uses only dnsConfig. With hostNetwork, set
        /// ClusterFirstWithHostNet to use cluster DNS.
        6: text("dnsPolicy", "DNSPolicy").one_of(&DNS_POLICY).or("ClusterFirst"),
        /// Labels that a node must have to run the pod.
        7: string_map("nodeSelector").atomic(),
        /// ServiceAccount that the pod authenticates as. Defaults to the one named default.
        8: string("serviceAccountName"),
        /// Deprecated. Use serviceAccountName.
        9: string("serviceAccount"),
        /// Whether to mount an API token into the containers. Overrides the ServiceAccount's
        /// setting.
        21: boolean("automountServiceAccountToken").pointer(),
        /// Node that the pod is assigned to. The scheduler sets it. Setting it yourself bypasses
        /// the scheduler.
        10: string("nodeName"),
        /// Run the pod in the node's network namespace, with the node's addresses and ports.
        11: boolean("hostNetwork"),
        /// Run the pod in the node's PID namespace, so that it sees the node's processes.
        12: boolean("hostPID"),
        /// Run the pod in the node's IPC namespace.
        13: boolean("hostIPC"),
        /// Run all containers in one PID namespace, so that they see each other's processes.
        27: boolean("shareProcessNamespace").pointer(),
        /// Security settings for all containers. A container's own settings take precedence.
        14: object("securityContext", &POD_SECURITY_CONTEXT).or_empty(),
        /// Secrets with registry credentials, of type kubernetes.io/dockerconfigjson, in the pod's
        /// namespace.
        15: objects("imagePullSecrets", &LOCAL_OBJECT_REFERENCE).keyed(&["name"]).merge("name"),
        /// Hostname inside the pod. Defaults to the pod's name.
        16: string("hostname"),
        /// Name of a headless Service under which the pod gets the DNS name
        /// HOSTNAME.SUBDOMAIN.NAMESPACE.svc.
        17: string("subdomain"),
        /// Scheduling rules based on node labels and on where other pods run.
        18: object("affinity", &AFFINITY),
        /// Scheduler responsible for the pod. Defaults to default-scheduler.
        19: string("schedulerName").or("default-scheduler"),
        /// Node taints that the pod tolerates.
        22: objects("tolerations", &TOLERATION),
        /// Extra entries for the pod's /etc/hosts.
        23: objects("hostAliases", &HOST_ALIAS).keyed(&["ip"]).merge("ip"),
        /// PriorityClass of the pod. Pods with higher priority are scheduled first and can preempt
        /// others.
        24: string("priorityClassName"),
        /// Numeric priority. The server sets it from priorityClassName.
        25: int32("priority").pointer(),
        /// DNS settings that are merged into those from dnsPolicy.
        26: object("dnsConfig", &POD_DNS_CONFIG),
        /// Extra pod conditions that must be True before the pod is Ready.
        28: objects("readinessGates", &POD_READINESS_GATE),
        /// RuntimeClass that selects the container runtime for the pod.
        29: string("runtimeClassName").pointer(),
        /// Whether containers get environment variables for each Service in the namespace. Defaults
        /// to true.
        30: boolean("enableServiceLinks").pointer(),
        /// PreemptLowerPriority lets the scheduler evict lower-priority pods to fit this one. Never
        /// makes it wait.
        31: text("preemptionPolicy", "PreemptionPolicy").one_of(&PREEMPTION_POLICY).pointer(),
        /// Resources that the pod needs on top of its containers' requests. The server sets it from
        /// the RuntimeClass.
        32: quantities("overhead"),
        /// Rules for spreading matching pods evenly across nodes, zones or other topology domains.
        33: objects("topologySpreadConstraints", &TOPOLOGY_SPREAD_CONSTRAINT)
            .keyed(&["topologyKey", "whenUnsatisfiable"])
            .merge("topologyKey"),
        /// Use the pod's fully qualified domain name as its hostname.
        35: boolean("setHostnameAsFQDN").pointer(),
        /// Operating system that the containers need. skiff runs only linux.
        36: object("os", &POD_OS),
        /// Whether the pod shares the node's user namespace. Defaults to true. If false, root
        /// in the pod is an unprivileged user on the node.
        37: boolean("hostUsers").pointer(),
        /// The pod is not scheduled until all of these gates are removed. Gates cannot be added
        /// after creation.
        38: objects("schedulingGates", &POD_SCHEDULING_GATE).keyed(&["name"]).merge("name"),
        /// Claims for dynamic resource allocation.
        39: objects("resourceClaims", &POD_RESOURCE_CLAIM)
            .keyed(&["name"])
            .merge("name")
            .retain_keys(),
        /// Requests and limits for the pod as a whole. Only cpu, memory and hugepages can be set.
        40: object("resources", &RESOURCE_REQUIREMENTS),
        /// Hostname inside the pod, overriding hostname and subdomain. It does not affect DNS
        /// records.
        41: string("hostnameOverride").pointer(),
    }

    /// An entry in /etc/hosts.
    static HOST_ALIAS = "HostAlias" {
        /// IP address that the names resolve to.
        1: string("ip").required(),
        /// Hostnames for the address.
        2: strings("hostnames"),
    }

    /// Additions to the pod's /etc/resolv.conf.
    static POD_DNS_CONFIG = "PodDNSConfig" {
        /// IP addresses of DNS servers.
        1: strings("nameservers"),
        /// Search domains for short names.
        2: strings("searches"),
        /// Resolver options, such as ndots.
        3: objects("options", &POD_DNS_CONFIG_OPTION),
    }

    /// A resolver option.
    static POD_DNS_CONFIG_OPTION = "PodDNSConfigOption" {
        /// Name of the option, such as ndots.
        1: string("name"),
        /// Value of the option, if it takes one.
        2: string("value").pointer(),
    }

    /// A condition that the pod's readiness depends on.
    static POD_READINESS_GATE = "PodReadinessGate" {
        /// Type of the condition in status.conditions.
        1: text("conditionType", "PodConditionType").required(),
    }

    /// The operating system that a pod needs.
    static POD_OS = "PodOS" {
        /// linux or windows. skiff runs only linux.
        1: text("name", "OSName").required(),
    }

    /// A gate that holds a pod back from scheduling.
    static POD_SCHEDULING_GATE = "PodSchedulingGate" {
        /// Name of the gate, unique within the pod.
        1: string("name").required(),
    }

    /// A claim for dynamic resource allocation.
    static POD_RESOURCE_CLAIM = "PodResourceClaim" {
        /// Name that containers use for the claim.
        1: string("name").required(),
        /// An existing ResourceClaim to use.
        3: string("resourceClaimName").pointer(),
        /// A ResourceClaimTemplate to create the claim from.
        4: string("resourceClaimTemplateName").pointer(),
    }
}

const DNS_POLICY: &[&str] = &["ClusterFirstWithHostNet", "ClusterFirst", "Default", "None"];
const RESTART_POLICY: &[&str] = &["Always", "OnFailure", "Never"];

/// The rules of a PodSpec. `pod`: the name of the pod; `None`: it is a template's.
pub(crate) fn validate(errors: &mut Errors, path: &Path<'_>, spec: &Value, pod: Option<&str>) {
    let volumes =
        volume_rules::validate_all(errors, &path.field("volumes"), list(spec, "volumes"), pod);
    containers(errors, path, spec, &volumes, pod.is_some());
    let restart = text(spec, "restartPolicy");
    errors.one_of(&path.field("restartPolicy"), restart, RESTART_POLICY);
    dns(errors, path, spec);
    claims::validate(errors, path, spec);
    os::validate(errors, path, spec);
    if let Some(seconds) = number(spec, "terminationGracePeriodSeconds") {
        errors.non_negative(&path.field("terminationGracePeriodSeconds"), seconds);
    }
    if let Some(seconds) = number(spec, "activeDeadlineSeconds")
        && !(1..=i64::from(i32::MAX)).contains(&seconds)
    {
        let why = "must be between 1 and 2147483647, inclusive";
        errors.invalid(&path.field("activeDeadlineSeconds"), seconds, why);
    }
    meta::labels(errors, &path.field("nodeSelector"), map(spec, "nodeSelector"));
    for (field, check) in [
        ("serviceAccountName", subdomain as fn(&str) -> Vec<String>),
        ("nodeName", subdomain),
        ("priorityClassName", subdomain),
        ("runtimeClassName", subdomain),
        ("hostname", dns_label),
        ("subdomain", dns_label),
    ] {
        let value = text(spec, field);
        if !value.is_empty() {
            errors.faults(&path.field(field), value, check(value));
        }
    }
    hostname_override(errors, path, spec);
    let aliases = path.field("hostAliases");
    for (at, alias) in list(spec, "hostAliases").iter().enumerate() {
        let here = aliases.index(at);
        errors.faults(&here.field("ip"), text(alias, "ip"), ip(text(alias, "ip")));
        let names = here.field("hostnames");
        for (at, name) in list(alias, "hostnames").iter().filter_map(Value::as_str).enumerate() {
            errors.faults(&names.index(at), name, subdomain(name));
        }
    }
    security::pod(errors, &path.field("securityContext"), spec);
    scheduling::validate(errors, path, spec);
}

/// It takes the place of all other names that a pod may have within itself.
fn hostname_override(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    /// `__NEW_UTS_LEN`
    const MAX_BYTES: usize = 64;
    let Some(name) = spec.get("hostnameOverride").and_then(Value::as_str) else { return };
    if flag(spec, "setHostnameAsFQDN") {
        errors.forbidden(
            &path.field("setHostnameAsFQDN"),
            "may not be set when hostnameOverride is specified",
        );
    }
    let path = path.field("hostnameOverride");
    if flag(spec, "hostNetwork") {
        errors.forbidden(&path, "may not be set when hostNetwork is true");
    }
    errors.faults(&path, name, subdomain(name));
    if name.len() > MAX_BYTES {
        errors.too_long(&path, MAX_BYTES);
    }
}

fn containers(
    errors: &mut Errors,
    path: &Path<'_>,
    spec: &Value,
    volumes: &HashSet<&str>,
    is_pod: bool,
) {
    let is_empty_dir = |volume: &&Value| volume.get("emptyDir").is_some();
    let empty_dirs = list(spec, "volumes").iter().filter(is_empty_dir);
    let context = Context {
        volumes,
        empty_dirs: empty_dirs.map(|volume| text(volume, "name")).collect(),
        kinds: devices::kinds(list(spec, "volumes")),
        host_network: flag(spec, "hostNetwork"),
        host_users: spec.get("hostUsers") != Some(&Value::Bool(false)),
        restart_policy: text(spec, "restartPolicy"),
        grace_seconds: number(spec, "terminationGracePeriodSeconds"),
        is_pod,
    };
    let (init, main) = (path.field("initContainers"), path.field("containers"));
    if list(spec, "containers").is_empty() {
        errors.required(&main, "");
    }
    // Names are unique among all containers of a pod.
    let mut names = HashSet::new();
    let mut host_ports = HashSet::new();
    for (path, key, role) in
        [(&init, "initContainers", Role::Init), (&main, "containers", Role::Main)]
    {
        for (at, each) in list(spec, key).iter().enumerate() {
            let here = path.index(at);
            container::validate(errors, &here, each, role, &context);
            unique_name(errors, &here, each, &mut names);
            if role == Role::Main {
                container::host_port_conflicts(errors, &here, each, &mut host_ports);
            } else {
                // Init containers run one after the other.
                container::host_port_conflicts(errors, &here, each, &mut HashSet::new());
            }
        }
    }
    let others = names.clone();
    let ephemeral = path.field("ephemeralContainers");
    for (at, each) in list(spec, "ephemeralContainers").iter().enumerate() {
        let here = ephemeral.index(at);
        if is_pod {
            container::validate(errors, &here, each, Role::Ephemeral, &context);
            ephemeral::validate(errors, &here, each, &others);
            unique_name(errors, &here, each, &mut names);
        } else {
            errors.forbidden(&ephemeral, "ephemeral containers not allowed in pod template");
            break;
        }
    }
}

fn unique_name<'a>(
    errors: &mut Errors,
    path: &Path<'_>,
    container: &'a Value,
    names: &mut HashSet<&'a str>,
) {
    let name = text(container, "name");
    if !name.is_empty() && !names.insert(name) {
        errors.duplicate(&path.field("name"), name);
    }
}

fn dns(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let policy = text(spec, "dnsPolicy");
    errors.one_of(&path.field("dnsPolicy"), policy, DNS_POLICY);
    let (config, path) = (&spec["dnsConfig"], path.field("dnsConfig"));
    let (servers, searches) = (list(config, "nameservers"), list(config, "searches"));
    let servers_path = path.field("nameservers");
    if policy == "None" {
        if config.is_null() {
            let why = "must provide `dnsConfig` when `dnsPolicy` is None";
            errors.required(&path, why);
            return;
        }
        if servers.is_empty() {
            let why = "must provide at least one DNS nameserver when `dnsPolicy` is None";
            errors.required(&servers_path, why);
            return;
        }
    }
    if servers.len() > 3 {
        errors.invalid(&servers_path, servers.to_vec(), "must not have more than 3 nameservers");
    }
    for (at, server) in servers.iter().filter_map(Value::as_str).enumerate() {
        errors.faults(&servers_path.index(at), server, ip(server));
    }
    let searches_path = path.field("searches");
    if searches.len() > 32 {
        let why = "must not have more than 32 search paths";
        errors.invalid(&searches_path, searches.to_vec(), why);
    }
    let names: Vec<&str> = searches.iter().filter_map(Value::as_str).collect();
    if names.join(" ").len() > 2048 {
        let why = "must not have more than 2048 characters (including spaces) in the search list";
        errors.invalid(&searches_path, searches.to_vec(), why);
    }
    for (at, name) in names.iter().enumerate().filter(|(_, name)| **name != ".") {
        let name = name.strip_suffix('.').unwrap_or(name);
        errors.faults(&searches_path.index(at), name, search_domain(name));
    }
    let options = path.field("options");
    for (at, option) in list(config, "options").iter().enumerate() {
        if text(option, "name").is_empty() {
            errors.required(&options.index(at), "must not be empty");
        }
    }
}
