//! Kinds of which nothing is stored: what pods and nodes use, and whether the control plane is well,
//! seen when somebody asks. They can be read alone.

use serde_json::Value;
use skiff_proto::{Quantity, Resource, resource};

use crate::builtin::shared::meta::OBJECT_META;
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

/// In discovery order.
pub static KINDS: [&Kind; 3] = [&COMPONENT_STATUS, &NODE_METRICS, &POD_METRICS];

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
}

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
