//! `additionalPrinterColumns`: what a table of custom objects shows.

use std::time::SystemTime;

use serde_json::Value;
use skiff_proto::{Timestamp, duration};

use crate::gojson;
use crate::json_path::{self, Template};
use crate::validation::{list, number, text};

#[derive(Debug, Clone, PartialEq)]
pub struct Column {
    pub name: Box<str>,
    pub kind: ColumnKind,
    pub format: Box<str>,
    pub description: Box<str>,
    /// Above 0: shown only in wide tables.
    pub priority: i32,
    /// `.spec.replicas`
    pub json_path: Box<str>,
    path: Template,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ColumnKind {
    Integer,
    Number,
    String,
    Boolean,
    Date,
}

/// What stands in a table at one column of one object.
#[derive(Debug, Clone, PartialEq)]
pub enum Cell {
    /// There is no value, or one of another type.
    Empty,
    Integer(i64),
    Number(f64),
    Text(String),
    Boolean(bool),
    /// Shown as an age.
    Date(Timestamp),
    /// A date that cannot be read.
    InvalidDate,
}

pub const KINDS: [(&str, ColumnKind); 5] = [
    ("boolean", ColumnKind::Boolean),
    ("date", ColumnKind::Date),
    ("integer", ColumnKind::Integer),
    ("number", ColumnKind::Number),
    ("string", ColumnKind::String),
];

impl ColumnKind {
    pub fn name(self) -> &'static str {
        KINDS.iter().find(|(_, kind)| *kind == self).map_or("", |(name, _)| name)
    }
}

/// The columns of a version, after `Name`. As in kube-apiserver, an invalid path ends the list.
/// Without columns, a table shows the age.
pub(super) fn columns(version: &Value) -> Box<[Column]> {
    let columns: Box<[Column]> =
        list(version, "additionalPrinterColumns").iter().map_while(column).collect();
    if columns.is_empty() { age().into_iter().collect() } else { columns }
}

fn column(column: &Value) -> Option<Column> {
    let path = text(column, "jsonPath");
    let description = match text(column, "description") {
        "" => format!("Custom resource definition column (in JSONPath format): {path}"),
        description => description.to_owned(),
    };
    let (_, kind) = KINDS.iter().find(|(name, _)| *name == text(column, "type"))?;
    Some(Column {
        name: text(column, "name").into(),
        kind: *kind,
        format: text(column, "format").into(),
        description: description.into(),
        priority: number(column, "priority").and_then(|n| i32::try_from(n).ok()).unwrap_or(0),
        json_path: path.into(),
        path: Template::expression(path).ok()?,
    })
}

fn age() -> Option<Column> {
    const CREATION: &str = ".metadata.creationTimestamp";
    let description = "CreationTimestamp is a timestamp representing the server time when this object was created.";
    Some(Column {
        name: "Age".into(),
        kind: ColumnKind::Date,
        format: "".into(),
        description: description.into(),
        priority: 0,
        json_path: CREATION.into(),
        path: Template::expression(CREATION).ok()?,
    })
}

impl Column {
    /// A column as discovery tells it. `None`: its type or path is none that is known here.
    pub fn told(name: &str, type_: &str, json_path: &str, priority: i32) -> Option<Self> {
        let told = serde_json::json!({
            "name": name, "type": type_, "jsonPath": json_path, "priority": priority,
        });
        column(&told)
    }

    /// As a Table tells it.
    pub fn told_as(&self) -> crate::Column<'_> {
        crate::Column {
            name: &self.name,
            kind: self.kind.name(),
            format: &self.format,
            description: &self.description,
            priority: self.priority,
        }
    }

    pub fn cell(&self, object: &Value) -> Cell {
        let Some(value) = self.path.first(object).filter(|value| !value.is_null()) else {
            return Cell::Empty;
        };
        match (self.kind, value) {
            (ColumnKind::Integer, Value::Number(number)) => {
                let float = || number.as_f64().map(|n| n as i64);
                number.as_i64().or_else(float).map_or(Cell::Empty, Cell::Integer)
            }
            (ColumnKind::Number, Value::Number(number)) => {
                number.as_f64().map_or(Cell::Empty, Cell::Number)
            }
            (ColumnKind::Boolean, Value::Bool(on)) => Cell::Boolean(*on),
            (ColumnKind::String, value) => Cell::Text(json_path::text(value)),
            (ColumnKind::Date, Value::String(text)) => {
                Timestamp::parse(text).map_or(Cell::InvalidDate, Cell::Date)
            }
            _ => Cell::Empty,
        }
    }
}

impl Cell {
    /// The cell in a Table.
    pub fn value(&self, now: SystemTime) -> Value {
        match self {
            Self::Empty => Value::Null,
            Self::Integer(number) => (*number).into(),
            Self::Number(number) => crate::tree::float(*number).unwrap_or_default(),
            Self::Boolean(on) => (*on).into(),
            Self::Text(_) | Self::Date(_) | Self::InvalidDate => self.text(now).into(),
        }
    }

    /// The cell in a table of text; `now` makes an age of a date.
    pub fn text(&self, now: SystemTime) -> String {
        match self {
            Self::Empty => String::new(),
            Self::Integer(number) => number.to_string(),
            Self::Number(number) => gojson::float(*number),
            Self::Text(text) => text.clone(),
            Self::Boolean(on) => on.to_string(),
            Self::Date(at) => duration::human(at.elapsed_at(now)),
            Self::InvalidDate => "<invalid>".to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use std::time::Duration;

    #[test]
    fn cells_of_every_type() {
        let version = json!({"additionalPrinterColumns": [
            {"name": "Replicas", "type": "integer", "jsonPath": ".spec.replicas"},
            {"name": "Ratio", "type": "number", "jsonPath": ".spec.ratio", "priority": 1},
            {"name": "On", "type": "boolean", "jsonPath": ".spec.on"},
            {"name": "Hosts", "type": "string", "jsonPath": ".spec.hosts", "description": "Who"},
            {"name": "Since", "type": "date", "jsonPath": ".status.since"},
            {"name": "Wrong", "type": "integer", "jsonPath": ".spec.hosts"},
            {"name": "Bad", "type": "date", "jsonPath": ".status.bad"},
            {"name": "None", "type": "string", "jsonPath": ".status.none"},
        ]});
        let object = json!({
            "spec": {"replicas": 3, "ratio": 0.5, "on": true, "hosts": ["a", "b"]},
            "status": {"since": "2024-01-01T00:00:00Z", "bad": "x"},
        });
        let columns = columns(&version);
        let now = Timestamp::parse("2024-01-01T00:01:40Z").expect("a time").system_time();
        let texts: Vec<String> = columns.iter().map(|c| c.cell(&object).text(now)).collect();
        assert_eq!(texts, ["3", "0.5", "true", "[\"a\",\"b\"]", "100s", "", "<invalid>", ""]);
        assert_eq!(columns[1].priority, 1);
        assert_eq!(
            &*columns[0].description,
            "Custom resource definition column (in JSONPath format): .spec.replicas"
        );
        assert_eq!(&*columns[3].description, "Who");
    }

    #[test]
    fn without_columns_the_age_is_shown() {
        let bad = json!({"additionalPrinterColumns": [
            {"name": "B", "type": "string", "jsonPath": ".b[x]"},
        ]});
        for version in [json!({}), bad] {
            let columns = columns(&version);
            let names: Vec<&str> = columns.iter().map(|c| &*c.name).collect();
            assert_eq!(names, ["Age"]);
            let at = "2024-01-01T00:00:00Z";
            let cell = columns[0].cell(&json!({"metadata": {"creationTimestamp": at}}));
            let now = Timestamp::parse(at).expect("a time").system_time();
            assert_eq!(cell.text(now + Duration::from_secs(5)), "5s");
        }
    }

    /// The cells are those of kube-apiserver 1.34.
    #[test]
    fn paths_have_the_full_syntax_and_an_invalid_one_ends_the_columns() {
        let paths = [".l[1,0]", ".o[?(@.a==@.b)].a", ".f", ".h", ".l[5]", "['a.b']", ".l[x]", ".f"];
        let list = paths.map(|path| json!({"name": "C", "type": "string", "jsonPath": path}));
        let object = json!({"l": [1, 2.5], "o": [{"a": 1, "b": 2}, {"a": 3, "b": 3}],
            "f": 1500000.5, "h": ["<"], "a.b": "dotted"});
        let columns = columns(&json!({"additionalPrinterColumns": list}));
        let texts: Vec<String> = columns
            .iter()
            .map(|column| column.cell(&object).text(SystemTime::UNIX_EPOCH))
            .collect();
        assert_eq!(texts, ["2.5", "3", "1.5000005e+06", r#"["\u003c"]"#, "", ""]);
    }
}
