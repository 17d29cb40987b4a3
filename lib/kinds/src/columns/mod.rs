//! What the columns of kinds are made with, as `kubectl get` shows them. The server's Tables and
//! the client's own printing are made of the same cells.

mod read;

use std::time::SystemTime;

use read::read;
use serde_json::Value;
use skiff_proto::json::Syntax;
use skiff_proto::selector::LabelSelector;
use skiff_proto::value::items;
use skiff_proto::{Model, Timestamp, duration};

use crate::KindRef;
use crate::validation::text;

/// How the objects of one kind are shown.
pub struct Columns {
    pub columns: &'static [Column<'static>],
    /// One cell for each column: a text, a number, a boolean, or null for none.
    pub cells: fn(&Value, SystemTime) -> Vec<Value>,
}

/// `TableColumnDefinition` of upstream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Column<'a> {
    /// `Nominated Node`; shown in capitals.
    pub name: &'a str,
    /// OpenAPI's: `string`, `integer`, `number`, `boolean`; `date` where the cell is one.
    pub kind: &'a str,
    /// `name`: the cell names the object.
    pub format: &'a str,
    pub description: &'a str,
    /// Above 0: shown only in wide tables.
    pub priority: i32,
}

impl Column<'static> {
    pub const NAME: Self = Self {
        format: "name",
        ..Self::text("Name", "Name must be unique within a namespace and cannot be updated.")
    };
    pub const AGE: Self = Self::text("Age", "The time since the server created this object.");
    pub const CREATED_AT: Self =
        Self { kind: "date", ..Self::text("Created At", "When the server created this object.") };
    pub(crate) const CONTAINERS: Self =
        Self::text("Containers", "Names of each container in the template.").wide();
    pub(crate) const IMAGES: Self =
        Self::text("Images", "Images referenced by each container in the template.").wide();

    pub const fn text(name: &'static str, description: &'static str) -> Self {
        Self { name, kind: "string", format: "", description, priority: 0 }
    }

    pub const fn integer(name: &'static str, description: &'static str) -> Self {
        Self { kind: "integer", ..Self::text(name, description) }
    }

    pub const fn wide(self) -> Self {
        Self { priority: 1, ..self }
    }
}

/// For kinds of which a name says it all.
pub static NAME_AND_AGE: Columns = Columns {
    columns: &[Column::NAME, Column::AGE],
    cells: |object, now| vec![name(object), age(object, now)],
};

/// What upstream shows of kinds that have no columns of their own.
pub static NAME_AND_CREATED_AT: Columns = Columns {
    columns: &[Column::NAME, Column::CREATED_AT],
    cells: |object, _| vec![name(object), object["metadata"]["creationTimestamp"].clone()],
};

/// A Scale is no object of the kind that it scales, and has columns of its own.
pub fn is_scale(api_version: &str, kind: &str) -> bool {
    (api_version, kind) == ("autoscaling/v1", "Scale")
}

/// Of the subresource `scale`, whatever kind is scaled.
pub static SCALE: Columns = Columns {
    columns: &[
        Column::NAME,
        Column::integer("Desired", "The desired number of instances for the scaled object."),
        Column::integer("Available", "The observed number of instances of the scaled object."),
    ],
    cells: |scale, _| {
        let replicas = |part: &str| scale[part]["replicas"].as_i64().unwrap_or(0).into();
        vec![name(scale), replicas("spec"), replicas("status")]
    },
};

impl KindRef {
    /// All columns, the wide ones too.
    pub fn columns(&self) -> Vec<Column<'_>> {
        match self {
            Self::Builtin(kind) => kind.columns.columns.to_vec(),
            Self::Custom(kind) => {
                let own = kind.version().columns.iter().map(|column| column.told_as());
                std::iter::once(Column::NAME).chain(own).collect()
            }
        }
    }

    /// One cell for each column, of an object as it is stored.
    pub fn cells_of(&self, json: &[u8], now: SystemTime) -> Result<Vec<Value>, Syntax> {
        let object = match self {
            Self::Builtin(_) => read(json)?,
            // Its columns may show anything.
            Self::Custom(_) => serde_json::from_slice(json).map_err(|error| error.to_string())?,
        };
        Ok(self.cells(&object, now))
    }

    /// One cell for each column.
    pub fn cells(&self, object: &Value, now: SystemTime) -> Vec<Value> {
        match self {
            Self::Builtin(kind) => (kind.columns.cells)(object, now),
            Self::Custom(kind) => {
                let own =
                    kind.version().columns.iter().map(|column| column.cell(object).value(now));
                std::iter::once(name(object)).chain(own).collect()
            }
        }
    }
}

/// Time passed since an RFC 3339 time, or `<unknown>`.
pub fn since(time: &str, now: SystemTime) -> String {
    match Timestamp::parse(time) {
        Some(at) => duration::human(at.elapsed_at(now)),
        None => "<unknown>".into(),
    }
}

/// `a=b,c=d`, or `<none>`.
pub fn pairs(map: &Value) -> String {
    let Some(map) = map.as_object().filter(|m| !m.is_empty()) else { return "<none>".into() };
    let pair = |(k, v): (&String, &Value)| format!("{k}={}", v.as_str().unwrap_or_default());
    map.iter().map(pair).collect::<Vec<_>>().join(",")
}

pub fn name(object: &Value) -> Value {
    text(&object["metadata"], "name").into()
}

pub fn age(object: &Value, now: SystemTime) -> Value {
    since(text(&object["metadata"], "creationTimestamp"), now).into()
}

pub(crate) fn count(value: &Value) -> i64 {
    value.as_i64().unwrap_or(0)
}

/// How many entries a map or a list has.
pub(crate) fn size(value: &Value) -> usize {
    value.as_object().map_or(0, |map| map.len()) + value.as_array().map_or(0, |list| list.len())
}

pub(crate) fn or(text: &str, otherwise: &str) -> String {
    if text.is_empty() { otherwise.to_owned() } else { text.to_owned() }
}

/// Whether a condition of this type is `True`.
pub(crate) fn has_condition(object: &Value, name: &str) -> bool {
    items(&object["status"]["conditions"])
        .iter()
        .any(|c| c["type"] == name && c["status"] == "True")
}

/// Of a pod template's containers the names or the images, joined by commas.
pub(crate) fn containers(template: &Value, field: &str) -> Value {
    let texts =
        items(&template["spec"]["containers"]).iter().map(|container| text(container, field));
    texts.collect::<Vec<_>>().join(",").into()
}

/// A `LabelSelector` in its text form: `a=b,c in (d,e)`.
pub(crate) fn selector(selector: &Value) -> Value {
    let parsed = LabelSelector::from_value(selector).ok();
    match parsed.filter(|selector| !selector.is_empty()).map(|selector| selector.compile()) {
        Some(Ok(selector)) => selector.to_string(),
        Some(Err(_)) => "<error>".to_owned(),
        None => "<none>".to_owned(),
    }
    .into()
}

/// `ReadWriteOnce` is `RWO`, and so on, in upstream's order.
pub fn access_modes(modes: &Value) -> String {
    const SHORT: [(&str, &str); 4] = [
        ("ReadWriteOnce", "RWO"),
        ("ReadOnlyMany", "ROX"),
        ("ReadWriteMany", "RWX"),
        ("ReadWriteOncePod", "RWOP"),
    ];
    let has = |mode: &str| items(modes).iter().any(|given| given == mode);
    let short = SHORT.iter().filter(|(mode, _)| has(mode)).map(|(_, short)| *short);
    short.collect::<Vec<_>>().join(",")
}

/// The first three, and how many more there are.
pub(crate) fn shortened(items: &[String], none: &str) -> String {
    match items.len() {
        0 => none.into(),
        1..=3 => items.join(","),
        n => format!("{} + {} more...", items[..3].join(","), n - 3),
    }
}

/// The addresses of a load balancer's status, sorted, joined by commas.
pub(crate) fn load_balancer(object: &Value) -> String {
    let ingress = items(&object["status"]["loadBalancer"]["ingress"]).iter();
    let addresses = ingress.map(|at| or(text(at, "ip"), text(at, "hostname")));
    let mut addresses: Vec<String> = addresses.filter(|address| !address.is_empty()).collect();
    addresses.sort();
    addresses.dedup();
    addresses.join(",")
}

#[cfg(test)]
mod tests;
