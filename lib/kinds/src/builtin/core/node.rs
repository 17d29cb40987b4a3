//! Nodes: the machines.

use std::collections::HashSet;

use serde_json::{Value, json};
use skiff_proto::value::items;

use crate::builtin::shared::addresses::is_dual_stack;
use crate::builtin::shared::enums::TAINT_EFFECT;
use crate::builtin::shared::meta::OBJECT_META;
use crate::builtin::shared::names::{cidr, label_value, qualified_name};
use crate::columns::{Column, Columns, age, has_condition, name, or};
use crate::field_table::{Presence, tables};
use crate::path::Path;
use crate::rules::Rules;
use crate::validation::{Errors, list, text};
use crate::{DefaultRoles, FieldError, Kind};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::NODES,
    kind: "Node",
    singular: "node",
    short_names: &["no"],
    namespaced: false,
    subresources: &["status", "proxy"],
    fields: &NODE,
    columns: &COLUMNS,
    defaults,
    rules: &RULES,
    default_roles: DefaultRoles::None,
    selectable: &["spec.unschedulable"],
    ..Kind::DEFAULT
};

static RULES: Rules = Rules {
    has_status: true,
    keeps_status_on_create: true,
    prepare_create,
    prepare_update: |new, _| same_pod_ranges(new),
    prepare_status: |new, _| defaults(new),
    validate,
    validate_change,
    validate_status,
    ..Rules::DEFAULT
};

tables! {
    /// A machine that runs pods.
    pub(crate) static NODE = "Node" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        2: object("spec", &NODE_SPEC).or_empty(),
        3: object("status", &NODE_STATUS).always(),
    }

    /// The pod CIDRs and scheduling settings of a node.
    static NODE_SPEC = "NodeSpec" {
        /// Primary range that the node's pods get their addresses from.
        1: string("podCIDR"),
        /// Ranges for the node's pods, one per IP family. The first equals podCIDR.
        7: strings("podCIDRs").set().merge(""),
        /// ID of the machine at its infrastructure provider.
        3: string("providerID"),
        /// If true, no new pods are scheduled to the node. kubectl cordon sets it.
        4: boolean("unschedulable"),
        /// Taints that repel pods without a matching toleration.
        5: objects("taints", &TAINT),
        /// Deprecated and ignored.
        6: object("configSource", &NODE_CONFIG_SOURCE),
        /// Deprecated and ignored.
        2: string("externalID"),
    }

    /// Repels pods that do not tolerate it from a node.
    static TAINT = "Taint" {
        /// Key that tolerations match.
        1: string("key").required(),
        /// Value that tolerations match. Can be empty.
        2: string("value"),
        /// NoSchedule blocks new pods, PreferNoSchedule discourages them, and NoExecute also evicts
        /// running pods.
        3: text("effect", "TaintEffect").one_of(&TAINT_EFFECT).required(),
        /// When the taint was added.
        4: time("timeAdded"),
    }

    /// Part of dynamic kubelet configuration, which Kubernetes has removed.
    static NODE_CONFIG_SOURCE = "NodeConfigSource" {
        /// Deprecated and ignored.
        2: object("configMap", &CONFIG_MAP_NODE_CONFIG_SOURCE),
    }

    /// Part of dynamic kubelet configuration, which Kubernetes has removed.
    static CONFIG_MAP_NODE_CONFIG_SOURCE = "ConfigMapNodeConfigSource" {
        /// Deprecated and ignored.
        1: string("namespace").required(),
        /// Deprecated and ignored.
        2: string("name").required(),
        /// Deprecated and ignored.
        3: text("uid", "UID"),
        /// Deprecated and ignored.
        4: string("resourceVersion"),
        /// Deprecated and ignored.
        5: string("kubeletConfigKey").required(),
    }

    /// The state of a node, as last reported by its kubelet.
    static NODE_STATUS = "NodeStatus" {
        /// Total resources of the node.
        1: quantities("capacity"),
        /// Resources available to pods. The default is the capacity.
        2: quantities("allocatable"),
        /// Deprecated and no longer set.
        3: text("phase", "NodePhase"),
        /// Conditions of the node, such as Ready, MemoryPressure, DiskPressure and PIDPressure.
        4: objects("conditions", &NODE_CONDITION).keyed(&["type"]).merge("type"),
        /// IP addresses and hostname of the node.
        5: objects("addresses", &NODE_ADDRESS).keyed(&["type"]).merge("type"),
        /// Port that the kubelet listens on.
        6: object("daemonEndpoints", &NODE_DAEMON_ENDPOINTS).always(),
        /// IDs and software versions of the machine.
        7: object("nodeInfo", &NODE_SYSTEM_INFO).always(),
        /// Container images stored on the node.
        8: objects("images", &CONTAINER_IMAGE),
        /// Attachable volumes that the node has mounted or is mounting.
        9: texts("volumesInUse", "UniqueVolumeName"),
        /// Volumes that are attached to the node.
        10: objects("volumesAttached", &ATTACHED_VOLUME),
        /// Deprecated and no longer set.
        11: object("config", &NODE_CONFIG_STATUS).pointer(),
        /// Container runtime handlers on the node, and their features.
        12: objects("runtimeHandlers", &NODE_RUNTIME_HANDLER),
        /// Optional features of the container runtime.
        13: object("features", &NODE_FEATURES),
    }

    /// One aspect of an object's state, and whether it currently holds.
    static NODE_CONDITION = "NodeCondition" {
        /// Name of the condition, such as Ready, MemoryPressure, DiskPressure or PIDPressure.
        1: text("type", "NodeConditionType").required(),
        /// True, False or Unknown.
        2: text("status", "ConditionStatus").required(),
        /// When the kubelet last reported the condition.
        3: time("lastHeartbeatTime").always(),
        /// When the condition's status last changed.
        4: time("lastTransitionTime").always(),
        /// CamelCase code that explains the status.
        5: string("reason"),
        /// Explanation of the status, for people to read.
        6: string("message"),
    }

    /// An address of a node.
    static NODE_ADDRESS = "NodeAddress" {
        /// InternalIP, ExternalIP, Hostname, InternalDNS or ExternalDNS.
        1: text("type", "NodeAddressType").required(),
        /// IP address or name.
        2: string("address").required(),
    }

    /// The ports of a node's components.
    static NODE_DAEMON_ENDPOINTS = "NodeDaemonEndpoints" {
        /// Port of the kubelet's API.
        1: object("kubeletEndpoint", &DAEMON_ENDPOINT).always(),
    }

    // Upstream writes this one field with a capital.
    /// The port of a node component.
    static DAEMON_ENDPOINT = "DaemonEndpoint" {
        /// TCP port number.
        1: int32("Port").required(),
    }

    /// IDs and software versions of a node.
    static NODE_SYSTEM_INFO = "NodeSystemInfo" {
        /// ID of the installation, from /etc/machine-id.
        1: string("machineID").required(),
        /// UUID of the hardware or virtual machine.
        2: string("systemUUID").required(),
        /// ID that changes at every boot.
        3: string("bootID").required(),
        /// Kernel release, as uname -r prints it.
        4: string("kernelVersion").required(),
        /// Name of the distribution, from os-release.
        5: string("osImage").required(),
        /// Container runtime, as NAME://VERSION.
        6: string("containerRuntimeVersion").required(),
        /// Version of the kubelet.
        7: string("kubeletVersion").required(),
        /// Deprecated.
        8: string("kubeProxyVersion").required(),
        /// Operating system, such as linux.
        9: string("operatingSystem").required(),
        /// CPU architecture, such as amd64 or arm64.
        10: string("architecture").required(),
        /// Swap space of the node.
        11: object("swap", &NODE_SWAP_STATUS).pointer(),
    }

    /// The swap space of a node.
    static NODE_SWAP_STATUS = "NodeSwapStatus" {
        /// Total swap space in bytes.
        1: int64("capacity").pointer(),
    }

    /// An image stored on a node.
    static CONTAINER_IMAGE = "ContainerImage" {
        /// Tags and digests that refer to the image.
        1: strings("names").required(),
        /// Size in bytes.
        2: int64("sizeBytes"),
    }

    /// A volume that is attached to a node.
    static ATTACHED_VOLUME = "AttachedVolume" {
        /// Unique name of the volume.
        1: text("name", "UniqueVolumeName").required(),
        /// Path of the device on the node.
        2: string("devicePath").required(),
    }

    /// Part of dynamic kubelet configuration, which Kubernetes has removed.
    static NODE_CONFIG_STATUS = "NodeConfigStatus" {
        /// Deprecated and ignored.
        1: object("assigned", &NODE_CONFIG_SOURCE),
        /// Deprecated and ignored.
        2: object("active", &NODE_CONFIG_SOURCE),
        /// Deprecated and ignored.
        3: object("lastKnownGood", &NODE_CONFIG_SOURCE),
        /// Deprecated and ignored.
        4: string("error"),
    }

    /// A container runtime handler on a node.
    static NODE_RUNTIME_HANDLER = "NodeRuntimeHandler" {
        /// Name that a RuntimeClass uses. Empty for the default handler.
        1: string("name").required(),
        /// Optional features of the handler.
        2: object("features", &NODE_RUNTIME_HANDLER_FEATURES),
    }

    /// Optional features of a runtime handler.
    static NODE_RUNTIME_HANDLER_FEATURES = "NodeRuntimeHandlerFeatures" {
        /// Whether volume mounts can use recursiveReadOnly.
        1: boolean("recursiveReadOnlyMounts").pointer(),
        /// Whether pods can set hostUsers to false.
        2: boolean("userNamespaces").pointer(),
    }

    /// Optional features of a node's container runtime.
    static NODE_FEATURES = "NodeFeatures" {
        /// Whether pods can use supplementalGroupsPolicy.
        1: boolean("supplementalGroupsPolicy").pointer(),
    }
}

/// As upstream, a node shows its port and its system as zero values until its kubelet tells them.
fn prepare_create(node: &mut Value) {
    same_pod_ranges(node);
    if node["status"].is_null() {
        node["status"] = json!({});
    }
    let Some(status) = node["status"].as_object_mut() else { return };
    let texts = NODE_SYSTEM_INFO.fields.iter().filter(|field| field.presence == Presence::Required);
    status.entry("nodeInfo").or_insert_with(|| texts.map(|field| (field.name, "")).collect());
    status.entry("daemonEndpoints").or_insert_with(|| json!({"kubeletEndpoint": {"Port": 0}}));
}

/// `podCIDR` is the first of `podCIDRs`: whoever writes one means both, and where they differ
/// `podCIDR` is meant.
fn same_pod_ranges(node: &mut Value) {
    let Some(spec) = node.get_mut("spec").and_then(Value::as_object_mut) else { return };
    let first = spec.get("podCIDRs").and_then(|ranges| ranges.get(0)).cloned();
    let single = spec.get("podCIDR").filter(|range| range.as_str() != Some("")).cloned();
    match (single, first) {
        (None, Some(first)) => spec.insert("podCIDR".to_owned(), first),
        (Some(single), first) if first.as_ref() != Some(&single) => {
            spec.insert("podCIDRs".to_owned(), Value::Array(vec![single]))
        }
        _ => None,
    };
}

/// What a node can hold can be given away, unless it says otherwise.
fn defaults(node: &mut Value) {
    let Some(status) = node.get_mut("status").and_then(Value::as_object_mut) else { return };
    if let Some(capacity) = status.get("capacity").cloned() {
        status.entry("allocatable").or_insert(capacity);
    }
}

fn validate(node: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let (spec, path) = (&node["spec"], root.field("spec"));
    // Where upstream once had them, and still tells them.
    let taints_path = root.field("metadata");
    taints(&mut errors, &taints_path.field("taints"), list(spec, "taints"));
    let ranges = path.field("podCIDRs");
    for (at, range) in list(spec, "podCIDRs").iter().filter_map(Value::as_str).enumerate() {
        errors.faults(&ranges.index(at), range, cidr(range));
    }
    let all: Vec<&str> = list(spec, "podCIDRs").iter().filter_map(Value::as_str).collect();
    if all.len() > 1 && !is_dual_stack(&all) {
        let why = "may specify no more than one CIDR for each IP family";
        errors.invalid(&ranges, list(spec, "podCIDRs").to_vec(), why);
    }
    errors.into_vec()
}

fn taints(errors: &mut Errors, path: &Path<'_>, taints: &[Value]) {
    let mut seen = HashSet::new();
    for (at, taint) in taints.iter().enumerate() {
        let here = path.index(at);
        let (key, value, effect) =
            (text(taint, "key"), text(taint, "value"), text(taint, "effect"));
        errors.faults(&here.field("key"), key, qualified_name(key));
        errors.faults(&here.field("value"), value, label_value(value));
        if effect.is_empty() {
            errors.required(&here.field("effect"), "");
        } else {
            errors.one_of(&here.field("effect"), effect, TAINT_EFFECT);
        }
        if !seen.insert((key, effect)) {
            let why = "taints must be unique by key and effect pair";
            errors.add(&here, "FieldValueDuplicate", format!("Duplicate value: {taint}: {why}"));
        }
    }
}

/// Each address is named once.
fn validate_status(new: &Value, _old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let path = root.field("status");
    let path = path.field("addresses");
    let addresses = list(&new["status"], "addresses");
    for (at, address) in addresses.iter().enumerate() {
        if addresses[..at].contains(address) {
            errors.duplicate(&path.index(at), address.clone());
        }
    }
    errors.into_vec()
}

/// Pod ranges and the provider's name are given once.
fn validate_change(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let path = root.field("spec");
    let (new, old) = (&new["spec"], &old["spec"]);
    let ranges = list(old, "podCIDRs");
    if !ranges.is_empty() && list(new, "podCIDRs") != ranges {
        let why = "node updates may not change podCIDR except from \"\" to valid";
        errors.forbidden(&path.field("podCIDRs"), why);
    }
    let provider = text(old, "providerID");
    if !provider.is_empty() && text(new, "providerID") != provider {
        let why = "node updates may not change providerID except from \"\" to valid";
        errors.forbidden(&path.field("providerID"), why);
    }
    errors.into_vec()
}

static COLUMNS: Columns = Columns {
    columns: &[
        Column::NAME,
        Column::text("Status", "The status of the node"),
        Column::text("Roles", "The roles of the node"),
        Column::AGE,
        Column::text("Version", "Kubelet Version reported by the node."),
        Column::text("Internal-IP", "The address within the cluster.").wide(),
        Column::text("External-IP", "External IP address of the node.").wide(),
        Column::text("OS-Image", "The name of the node's operating system.").wide(),
        Column::text("Kernel-Version", "Kernel release of the node.").wide(),
        Column::text("Container-Runtime", "Name and version of the container runtime.").wide(),
    ],
    cells: |o, now| {
        let info = |key| or(text(&o["status"]["nodeInfo"], key), "<unknown>").into();
        vec![
            name(o),
            status(o).into(),
            roles(o).into(),
            age(o, now),
            text(&o["status"]["nodeInfo"], "kubeletVersion").into(),
            address(o, "InternalIP").into(),
            address(o, "ExternalIP").into(),
            info("osImage"),
            info("kernelVersion"),
            info("containerRuntimeVersion"),
        ]
    },
};

fn status(node: &Value) -> String {
    let told =
        items(&node["status"]["conditions"]).iter().any(|condition| condition["type"] == "Ready");
    let status = match (told, has_condition(node, "Ready")) {
        (_, true) => "Ready",
        (true, false) => "NotReady",
        (false, false) => "Unknown",
    };
    let unschedulable = node["spec"]["unschedulable"] == true;
    format!("{status}{}", if unschedulable { ",SchedulingDisabled" } else { "" })
}

/// Of the labels `node-role.kubernetes.io/ROLE` and `kubernetes.io/role=ROLE`.
fn roles(node: &Value) -> String {
    let labels = node["metadata"]["labels"].as_object().into_iter().flatten();
    let role = |(key, value): (&String, &Value)| match key.strip_prefix("node-role.kubernetes.io/")
    {
        Some(role) => Some(role.to_owned()),
        None if key == "kubernetes.io/role" => value.as_str().map(str::to_owned),
        None => None,
    };
    let mut roles: Vec<String> = labels.filter_map(role).filter(|role| !role.is_empty()).collect();
    roles.sort();
    roles.dedup();
    or(&roles.join(","), "<none>")
}

fn address(node: &Value, kind: &str) -> String {
    let found = items(&node["status"]["addresses"]).iter().find(|address| address["type"] == kind);
    or(found.map(|address| text(address, "address")).unwrap_or_default(), "<none>")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_pod_range_and_the_first_of_all_are_the_same() {
        let stored = |written: Value| {
            let mut node = json!({"spec": written});
            same_pod_ranges(&mut node);
            node["spec"].take()
        };
        let both = json!({"podCIDR": "10.0.0.0/24", "podCIDRs": ["10.0.0.0/24"]});
        assert_eq!(stored(json!({"podCIDRs": ["10.0.0.0/24"]})), both);
        assert_eq!(stored(json!({"podCIDR": "10.0.0.0/24"})), both);
        assert_eq!(stored(json!({"podCIDR": "10.0.0.0/24", "podCIDRs": ["10.0.1.0/24"]})), both);
        let dual = json!({"podCIDR": "10.0.0.0/24", "podCIDRs": ["10.0.0.0/24", "fd00::/64"]});
        assert_eq!(stored(dual.clone()), dual);
        assert_eq!(stored(json!({})), json!({}));
    }
}
