//! The columns of each kind, as in the server's Tables, and their cells as text. Pure.

use std::time::SystemTime;

use serde_json::Value;
use skiff_client::ResourceInfo;
use skiff_kinds::columns::{Columns, NAME_AND_AGE};
use skiff_kinds::{custom, gojson};

use crate::fields::text;
use crate::tabs::escape;

/// A custom kind's columns come from the server's discovery.
pub enum KindColumns {
    BuiltIn(&'static Columns),
    Custom(Vec<custom::columns::Column>),
}

impl KindColumns {
    pub fn of(info: &ResourceInfo) -> Self {
        if info.columns.is_empty() {
            let resource = &info.resource;
            let kind = skiff_kinds::find(&resource.group, &resource.version, &resource.plural);
            let kind = kind.or_else(|| skiff_kinds::measured::find(resource));
            return Self::BuiltIn(kind.map_or(&NAME_AND_AGE, |kind| kind.columns));
        }
        let columns = info.columns.iter().filter_map(|column| {
            let (name, type_, path) = (&column.name, &column.type_, &column.json_path);
            custom::columns::Column::told(name, type_, path, column.priority)
        });
        Self::Custom(columns.collect())
    }

    pub fn header(&self, wide: bool) -> Vec<String> {
        self.titles(wide).iter().map(|title| title.to_uppercase()).collect()
    }

    /// The column names in their original case.
    pub fn titles(&self, wide: bool) -> Vec<String> {
        let shown = |priority: i32| wide || priority == 0;
        match self {
            Self::BuiltIn(kind) => {
                let columns = kind.columns.iter().filter(|column| shown(column.priority));
                columns.map(|column| column.name.to_owned()).collect()
            }
            Self::Custom(columns) => {
                let columns = columns.iter().filter(|column| shown(column.priority));
                let names = columns.map(|column| column.name.to_string());
                std::iter::once("Name".to_owned()).chain(names).collect()
            }
        }
    }

    pub fn cells(&self, object: &Value, wide: bool, now: SystemTime) -> Vec<String> {
        let shown = |priority: i32| wide || priority == 0;
        match self {
            Self::BuiltIn(kind) => {
                let cells = (kind.columns.iter()).zip((kind.cells)(object, now));
                let cells = cells.filter(|(column, _)| shown(column.priority));
                cells.map(|(_, cell)| printed(&cell)).collect()
            }
            Self::Custom(columns) => {
                let columns = columns.iter().filter(|column| shown(column.priority));
                let cells = columns.map(|column| printed(&column.cell(object).value(now)));
                let name = text(object, &["metadata", "name"]).to_owned();
                std::iter::once(name).chain(cells).collect()
            }
        }
    }
}

/// A cell as kubectl prints it: of a text its first line.
fn printed(cell: &Value) -> String {
    match cell {
        Value::Null => String::new(),
        Value::String(text) => match text.split_once(['\n', '\r', '\u{c}']) {
            Some((first, _)) => format!("{}...", escape(first)),
            None => escape(text),
        },
        Value::Number(_) => gojson::shown(cell),
        other => other.to_string(),
    }
}
