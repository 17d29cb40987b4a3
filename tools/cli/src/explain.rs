//! What `explain` says of a kind's fields: the text that kubectl makes of an OpenAPI v3 document.
//! Pure.

pub mod openapi_v2;
mod words;

use serde_json::{Map, Value};

use crate::manifest::text;
use words::{indent, wrap};

/// Schemas within each other that describe one field.
const MAX_NESTING: usize = 32;
/// Values of an enumeration in a list of fields.
const MAX_VALUES: usize = 4;
const GVK: &str = "x-kubernetes-group-version-kind";

/// What is asked for.
#[derive(Debug, Clone, Default)]
pub struct Question<'a> {
    pub group: &'a str,
    pub version: &'a str,
    pub kind: &'a str,
    /// `spec`, `containers`
    pub path: &'a [&'a str],
    /// Fields of fields, too.
    pub recursive: bool,
    /// 0: all.
    pub max_depth: usize,
}

struct Explanation<'a> {
    schemas: &'a Map<String, Value>,
    out: String,
}

/// The text, and what is wrong with the question. `document` is that of the kind's group and
/// version.
pub fn explain(document: &Value, question: &Question<'_>) -> (String, Option<String>) {
    let Question { group, version, kind, .. } = question;
    let schemas = document.pointer("/components/schemas").and_then(Value::as_object);
    let found = schemas.and_then(|all| Some((all, all.values().find(has_kind(question))?)));
    let Some((schemas, schema)) = found else {
        let kind = format!("{group}/{version}, Kind={kind}");
        return (String::new(), Some(format!("GVK {kind} not found in OpenAPI schema")));
    };
    let mut explanation = Explanation { schemas, out: String::new() };
    if !group.is_empty() {
        explanation.line(&format!("GROUP:      {group}"));
    }
    explanation.line(&format!("KIND:       {kind}"));
    explanation.line(&format!("VERSION:    {version}"));
    explanation.line("");
    if !explanation.output(schema, question.path, question, 0) {
        let name = question.path.last().copied().unwrap_or_default();
        return (explanation.out, Some(format!("field {name:?} does not exist")));
    }
    explanation.line("");
    (explanation.out, None)
}

/// Whether a schema is that of the kind in question.
fn has_kind(question: &Question<'_>) -> impl Fn(&&Value) -> bool {
    let is_kind = |gvk: &Value| {
        text(gvk, &["group"]) == question.group
            && text(gvk, &["version"]) == question.version
            && text(gvk, &["kind"]) == question.kind
    };
    move |schema| schema[GVK].as_array().into_iter().flatten().any(is_kind)
}

fn reference(schema: &Value) -> &str {
    text(schema, &["$ref"])
}

fn all_of(schema: &Value) -> impl Iterator<Item = &Value> {
    schema["allOf"].as_array().into_iter().flatten()
}

/// What a list or a map holds.
fn held(schema: &Value) -> impl Iterator<Item = &Value> {
    ["items", "additionalProperties"]
        .iter()
        .filter_map(|key| schema.get(key))
        .filter(|s| s.is_object())
}

impl<'a> Explanation<'a> {
    fn line(&mut self, text: &str) {
        self.out.push_str(text);
        self.out.push('\n');
    }

    fn resolved(&self, schema: &'a Value) -> &'a Value {
        let name = reference(schema).rsplit('/').next().unwrap_or_default();
        self.schemas.get(name).unwrap_or(schema)
    }

    /// Follows the path; whether it leads anywhere.
    fn output(
        &mut self,
        schema: &'a Value,
        path: &[&str],
        question: &Question<'_>,
        depth: usize,
    ) -> bool {
        let resolved = self.resolved(schema);
        let Some((first, rest)) = path.split_first() else {
            self.whole(resolved, question);
            return true;
        };
        if depth > MAX_NESTING {
            return false;
        }
        if let Some(field) = resolved["properties"].get(*first) {
            if rest.is_empty() {
                let type_ = self.type_of(field, 0);
                self.line(&format!("FIELD: {first} <{type_}>"));
                if let Some(values) = field["enum"].as_array() {
                    self.out.push_str("ENUM:");
                    values
                        .iter()
                        .for_each(|value| self.out.push_str(&format!("\n    {}", shown(value))));
                }
                self.out.push_str("\n\n");
            }
            return self.output(field, rest, question, 0);
        }
        if let Some(held) = held(resolved).next() {
            return self.output(held, path, question, depth + 1);
        }
        all_of(resolved).any(|one| self.output(one, path, question, depth + 1))
    }

    fn whole(&mut self, schema: &'a Value, question: &Question<'_>) {
        self.line("DESCRIPTION:");
        let mut description = String::new();
        self.description(schema, &mut description, 0);
        let description = if description.is_empty() { "<empty>" } else { &description };
        self.line(&indent(4, &wrap(76, description)));
        self.external_docs(schema, 0);
        let before = std::mem::take(&mut self.out);
        self.fields(schema, question, 1, &mut Vec::new());
        let fields = std::mem::replace(&mut self.out, before);
        if !fields.is_empty() {
            self.line("FIELDS:");
            self.out.push_str(&fields);
        }
    }

    fn external_docs(&mut self, schema: &Value, indentation: usize) {
        let docs = &schema["externalDocs"];
        if !docs.is_object() {
            return;
        }
        self.line("");
        self.line(&indent(indentation, "EXTERNAL DOCS:"));
        let (description, url) = (text(docs, &["description"]), text(docs, &["url"]));
        if !description.is_empty() {
            self.line(&indent(indentation + 4, &wrap(76 - indentation, description)));
        }
        if !url.is_empty() {
            self.line(&indent(indentation + 4, &format!("URL: {url}")));
        }
    }

    /// Of the schema, and of all that it is made of.
    fn description(&self, schema: &'a Value, out: &mut String, depth: usize) {
        let schema = self.resolved(schema);
        let own = text(schema, &["description"]);
        if !own.is_empty() {
            out.push_str(own);
            out.push('\n');
        }
        if depth < MAX_NESTING {
            for part in all_of(schema).chain(held(schema)) {
                self.description(part, out, depth + 1);
            }
        }
    }

    /// `seen`: the schemas that this one is within.
    fn fields(
        &mut self,
        schema: &'a Value,
        question: &Question<'_>,
        level: usize,
        seen: &mut Vec<&'a str>,
    ) {
        let name = reference(schema);
        if !name.is_empty() && seen.contains(&name) || seen.len() > MAX_NESTING {
            return;
        }
        seen.push(name);
        let resolved = self.resolved(schema);
        for (name, field) in resolved["properties"].as_object().into_iter().flatten() {
            self.field(name, field, resolved, question.recursive, level);
            if question.recursive && (question.max_depth == 0 || level < question.max_depth) {
                self.fields(field, question, level + 1, seen);
            }
        }
        for part in all_of(resolved).chain(held(resolved)) {
            self.fields(part, question, level, seen);
        }
        seen.pop();
    }

    fn field(&mut self, name: &str, field: &'a Value, of: &Value, short: bool, level: usize) {
        let indentation = level * 2;
        let type_ = self.type_of(field, 0);
        self.out.push_str(&indent(indentation, &format!("{name}\t<{type_}>")));
        if of["required"].as_array().is_some_and(|names| names.iter().any(|one| one == name)) {
            self.out.push_str(" -required-");
        }
        if let Some(values) = field["enum"].as_array() {
            let first: Vec<String> = values.iter().take(MAX_VALUES).map(shown).collect();
            let more = if values.len() > MAX_VALUES { ", ...." } else { "" };
            let values = format!("enum: {}{more}", first.join(", "));
            self.out.push_str(&format!("\n{}", indent(indentation, &values)));
        }
        self.line("");
        if short {
            return;
        }
        let description = match text(field, &["description"]) {
            "" => "<no description>",
            description => description,
        };
        self.line(&indent(indentation + 2, &wrap(78 - indentation, description)));
        self.external_docs(field, indentation + 2);
        self.line("");
    }

    /// `string`, `[]Container`, `map[string]string`
    fn type_of(&self, schema: &'a Value, depth: usize) -> String {
        if depth > MAX_NESTING {
            return "Object".to_owned();
        }
        if schema["items"].is_object() {
            return format!("[]{}", self.type_of(&schema["items"], depth + 1));
        }
        if schema["additionalProperties"].is_object() {
            return format!(
                "map[string]{}",
                self.type_of(&schema["additionalProperties"], depth + 1)
            );
        }
        let has_fields = schema["properties"].as_object().is_some_and(|fields| !fields.is_empty());
        if let Some([only]) = schema["allOf"].as_array().map(Vec::as_slice)
            && !has_fields
        {
            return self.type_of(only, depth + 1);
        }
        let own = match (reference(schema), text(self.resolved(schema), &["type"])) {
            ("", type_) => type_,
            (name, "" | "object") => name.rsplit(['/', '.']).next().unwrap_or_default(),
            (_, type_) => type_,
        };
        if matches!(own, "" | "object") { "Object".to_owned() } else { own.to_owned() }
    }
}

fn shown(value: &Value) -> String {
    match value.as_str() {
        Some("") => "\"\"".to_owned(),
        Some(text) => text.to_owned(),
        None => value.to_string(),
    }
}

#[cfg(test)]
mod tests;
