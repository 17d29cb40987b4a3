//! What a definition asks for and does not get.

use serde_json::Value;

use super::structural::children;
use crate::custom::formats::Format;
use crate::custom::gateway::replacement_warnings;
use crate::custom::schema::{MAX_DEPTH, Shape};
use crate::validation::{list, text};

/// Warnings about a definition that is about to be written; those that `old` had are left out.
pub fn warnings(new: &Value, old: Option<&Value>) -> Vec<String> {
    let mut found = of(new);
    if let Some(old) = old {
        let known = of(old);
        found.retain(|warning| !known.contains(warning));
    }
    found
}

fn of(object: &Value) -> Vec<String> {
    let mut found = Found::default();
    let versions = list(&object["spec"], "versions");
    versions.iter().for_each(|version| found.look(&version["schema"]["openAPIV3Schema"], 0));
    let mut warnings = found.formats;
    found.sets.sort_unstable();
    warnings.extend(found.sets);
    warnings.extend(replacement_warnings(object));
    warnings
}

#[derive(Default)]
struct Found {
    formats: Vec<String>,
    sets: Vec<String>,
}

impl Found {
    fn look(&mut self, schema: &Value, depth: usize) {
        if depth > MAX_DEPTH {
            return;
        }
        let format = text(schema, "format");
        let shape = Shape::named(text(schema, "type")).unwrap_or_default();
        if !format.is_empty() && Format::named(shape, format).is_none() {
            once(&mut self.formats, format!("unrecognized format {format:?}"));
        }
        let items = schema.get("items").map(|items| text(items, "type"));
        if let Some(items @ ("object" | "array")) = items
            && text(schema, "x-kubernetes-list-type") == "set"
        {
            let warning = format!(
                "x-kubernetes-list-type: set for items of type {items:?} is not supported by server-side apply or CEL validation rules"
            );
            once(&mut self.sets, warning);
        }
        children(schema).for_each(|child| self.look(child, depth + 1));
    }
}

fn once(list: &mut Vec<String>, text: String) {
    const MAX: usize = 100;
    if list.len() < MAX && !list.contains(&text) {
        list.push(text);
    }
}
