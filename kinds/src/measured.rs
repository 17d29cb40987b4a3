//! Kinds of which nothing is stored: what pods and nodes use, whether the control plane is well, and
//! which addresses Services have, seen when somebody asks. They can be read alone.

use serde_json::Value;
use skiff_proto::{Quantity, Resource, resource};

use crate::builtin::shared::meta::{CONDITION, OBJECT_META};
use crate::columns::since;
use crate::field_table::{FieldTable, tables};
use crate::rules::Rules;
use crate::validation::text;
use crate::{Column, Columns, Kind};

/// A kind that can be read alone. Pods and nodes are other things, so their metrics have no names but
/// that of the kind.
const fn readable(
    resource: Resource,
    kind: &'static str,
    names: (&'static str, &'static [&'static str]),
    namespaced: bool,
    fields: &'static FieldTable,
    columns: &'static Columns,
) -> Kind {
    Kind {
        resource,
        kind,
        singular: names.0,
        short_names: names.1,
        categories: &[],
        namespaced,
        subresources: &[],
        fields,
        columns,
        defaults: |_| {},
        short_lived: true,
        rules: &RULES,
        default_roles: crate::DefaultRoles::None,
        selectable: &[],
    }
}

static RULES: Rules = Rules::DEFAULT;

const NO_NAMES: (&str, &[&str]) = ("", &[]);

pub static NODE_METRICS: Kind = readable(
    resource::NODE_METRICS,
    "NodeMetrics",
    NO_NAMES,
    false,
    &NODE_METRICS_FIELDS,
    &OF_NODES,
);
pub static POD_METRICS: Kind =
    readable(resource::POD_METRICS, "PodMetrics", NO_NAMES, true, &POD_METRICS_FIELDS, &OF_PODS);

/// Deprecated by upstream, and asked for by many guides.
pub static COMPONENT_STATUS: Kind = readable(
    resource::COMPONENT_STATUSES,
    "ComponentStatus",
    ("componentstatus", &["cs"]),
    false,
    &COMPONENT_STATUS_FIELDS,
    &OF_COMPONENTS,
);

/// An address of a Service. Upstream stores one for each to keep others from taking it.
pub static IP_ADDRESS: Kind = readable(
    resource::IP_ADDRESSES,
    "IPAddress",
    ("ipaddress", &["ip"]),
    false,
    &IP_ADDRESS_FIELDS,
    &OF_ADDRESSES,
);

/// Where the addresses of Services come from, which the server is told at its start.
pub static SERVICE_CIDR: Kind = readable(
    resource::SERVICE_CIDRS,
    "ServiceCIDR",
    ("servicecidr", &[]),
    false,
    &SERVICE_CIDR_FIELDS,
    &OF_RANGES,
);

/// In discovery order.
pub static KINDS: [&Kind; 5] =
    [&COMPONENT_STATUS, &IP_ADDRESS, &SERVICE_CIDR, &NODE_METRICS, &POD_METRICS];

pub const VERBS: &[&str] = &["get", "list"];

pub fn find(resource: &Resource) -> Option<&'static Kind> {
    KINDS.into_iter().find(|kind| kind.resource == *resource)
}

tables! {
    /// The current CPU and memory use of a node.
    static NODE_METRICS_FIELDS = "NodeMetrics" {
        string("apiVersion"),
        string("kind"),
        object("metadata", &OBJECT_META),
        /// When the measurement ended.
        time("timestamp"),
        /// Length of the interval that CPU use is averaged over.
        string("window"),
        /// CPU use in cores, and memory working set in bytes.
        quantities("usage"),
    }

    /// The current CPU and memory use of a pod's containers.
    static POD_METRICS_FIELDS = "PodMetrics" {
        string("apiVersion"),
        string("kind"),
        object("metadata", &OBJECT_META),
        /// When the measurement ended.
        time("timestamp"),
        /// Length of the interval that CPU use is averaged over.
        string("window"),
        /// Use of each running container.
        objects("containers", &CONTAINER_METRICS),
    }

    /// The current CPU and memory use of a container.
    static CONTAINER_METRICS = "ContainerMetrics" {
        /// Name of the container.
        string("name"),
        /// CPU use in cores, and memory working set in bytes.
        quantities("usage"),
    }

    /// The health of a control plane component. Deprecated.
    static COMPONENT_STATUS_FIELDS = "ComponentStatus" {
        string("apiVersion"),
        string("kind"),
        object("metadata", &OBJECT_META),
        /// Result of the health check.
        objects("conditions", &COMPONENT_CONDITION).keyed(&["type"]),
    }

    /// One aspect of an object's state, and whether it currently holds.
    static COMPONENT_CONDITION = "ComponentCondition" {
        /// Always Healthy.
        string("type").required(),
        /// True, False or Unknown.
        string("status").required(),
        /// Explanation of the status, for people to read.
        string("message"),
        /// The error, if the health check failed.
        string("error"),
    }

    /// An IP address allocated to a Service. Read-only in skiff.
    static IP_ADDRESS_FIELDS = "IPAddress" {
        string("apiVersion"),
        string("kind"),
        object("metadata", &OBJECT_META),
        object("spec", &IP_ADDRESS_SPEC),
    }

    /// What an IP address is allocated to.
    static IP_ADDRESS_SPEC = "IPAddressSpec" {
        /// Object that holds the address.
        object("parentRef", &PARENT_REFERENCE).required(),
    }

    /// Identifies the object that holds an IP address.
    static PARENT_REFERENCE = "ParentReference" {
        /// API group of the object.
        string("group"),
        /// Plural resource name, such as services.
        string("resource").required(),
        /// Namespace of the object.
        string("namespace"),
        /// Name of the object.
        string("name").required(),
    }

    /// The ranges that cluster IPs are allocated from. Read-only in skiff, where --service-cidr
    /// sets them.
    static SERVICE_CIDR_FIELDS = "ServiceCIDR" {
        string("apiVersion"),
        string("kind"),
        object("metadata", &OBJECT_META),
        object("spec", &SERVICE_CIDR_SPEC),
        object("status", &SERVICE_CIDR_STATUS),
    }

    /// The ranges of a ServiceCIDR.
    static SERVICE_CIDR_SPEC = "ServiceCIDRSpec" {
        /// Ranges in CIDR notation, one per IP family.
        strings("cidrs"),
    }

    /// The state of a ServiceCIDR.
    static SERVICE_CIDR_STATUS = "ServiceCIDRStatus" {
        /// Conditions of the ServiceCIDR.
        objects("conditions", &CONDITION).keyed(&["type"]),
    }
}

static OF_ADDRESSES: Columns = Columns {
    columns: &[Column::NAME, Column::text("ParentRef", "Object that holds the address.")],
    cells: |object, _| {
        let parent = &object["spec"]["parentRef"];
        let (group, resource) = (text(parent, "group"), text(parent, "resource"));
        let dot = if group.is_empty() { "" } else { "." };
        let place = [text(parent, "namespace"), text(parent, "name")];
        let place = place.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join("/");
        let name = text(&object["metadata"], "name");
        vec![name.into(), format!("{resource}{dot}{group}/{place}").into()]
    },
};

static OF_RANGES: Columns = Columns {
    columns: &[Column::NAME, Column::text("CIDRs", "Ranges for cluster IPs."), Column::AGE],
    cells: |object, now| {
        let metadata = &object["metadata"];
        let ranges = object["spec"]["cidrs"].as_array().into_iter().flatten();
        let ranges: Vec<&str> = ranges.filter_map(Value::as_str).collect();
        let age = since(text(metadata, "creationTimestamp"), now);
        vec![text(metadata, "name").into(), ranges.join(",").into(), age.into()]
    },
};

static OF_COMPONENTS: Columns = Columns {
    columns: &[
        Column::NAME,
        Column::text("Status", "Whether the component is healthy."),
        Column::text("Message", "Result of the health check."),
        Column::text("Error", "Error from the health check."),
    ],
    cells: |object, _| {
        let condition = &object["conditions"][0];
        let status = match text(condition, "status") {
            "True" => "Healthy",
            "False" => "Unhealthy",
            _ => "Unknown",
        };
        let (message, error) = (text(condition, "message"), text(condition, "error"));
        vec![text(&object["metadata"], "name").into(), status.into(), message.into(), error.into()]
    },
};

const COLUMNS: &[Column<'static>] = &[
    Column::NAME,
    Column::text("cpu", "CPU use in cores."),
    Column::text("memory", "Memory working set."),
    Column::text("Window", "Length of the measurement interval."),
];

static OF_NODES: Columns =
    Columns { columns: COLUMNS, cells: |object, _| cells(object, std::slice::from_ref(object)) };

static OF_PODS: Columns = Columns {
    columns: COLUMNS,
    cells: |object, _| {
        cells(object, object["containers"].as_array().map_or(&[][..], Vec::as_slice))
    },
};

fn cells(object: &Value, parts: &[Value]) -> Vec<Value> {
    let sum = |name: &str| {
        let used = parts.iter().filter_map(|part| Quantity::parse(text(&part["usage"], name)));
        used.fold(Quantity::default(), |sum, used| sum.plus(&used)).to_string()
    };
    let name = text(&object["metadata"], "name");
    vec![name.into(), sum("cpu").into(), sum("memory").into(), text(object, "window").into()]
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use serde_json::json;

    use super::*;

    #[test]
    fn a_pod_shows_the_sum_of_its_containers() {
        let metrics = json!({"metadata": {"name": "web"}, "window": "15.2s", "containers": [
            {"name": "a", "usage": {"cpu": "1500u", "memory": "1Mi"}},
            {"name": "b", "usage": {"cpu": "2m", "memory": "512Ki"}}]});
        let shown = (POD_METRICS.columns.cells)(&metrics, SystemTime::UNIX_EPOCH);
        assert_eq!(shown, ["web", "3500u", "1536Ki", "15.2s"]);
        let metrics = json!({"metadata": {"name": "n1"}, "window": "15s",
            "usage": {"cpu": "250m", "memory": "2Gi"}});
        let shown = (NODE_METRICS.columns.cells)(&metrics, SystemTime::UNIX_EPOCH);
        assert_eq!(shown, ["n1", "250m", "2Gi", "15s"]);
    }
}
