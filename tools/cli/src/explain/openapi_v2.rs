//! `-o plaintext-openapiv2`: the older text, which kubectl makes of the OpenAPI v2 document. Pure.

use serde_json::{Map, Value};

use super::{MAX_NESTING, Question, has_kind, reference};
use crate::manifest::text;

const COLUMNS: usize = 80;
const DESCRIPTION_INDENT: usize = 5;
const FIELD_INDENT: usize = 3;

struct Explanation<'a> {
    definitions: &'a Map<String, Value>,
    out: String,
}

/// What a schema describes, as kubectl tells them apart.
enum Shape<'a> {
    Reference(&'a Value),
    List(&'a Value),
    /// `None`: of any values.
    Map(Option<&'a Value>),
    Fields(&'a Map<String, Value>),
    Scalar(&'a str),
    Anything,
}

/// The text, or what is wrong with the question.
pub fn explain(document: &Value, question: &Question<'_>) -> Result<String, String> {
    let Question { group, version, kind, .. } = question;
    let definitions = document["definitions"].as_object();
    let found = definitions.and_then(|all| Some((all, all.values().find(has_kind(question))?)));
    let Some((definitions, mut schema)) = found else {
        return Err(format!("couldn't find resource for \"{group}/{version}, Kind={kind}\""));
    };
    let mut explanation = Explanation { definitions, out: String::new() };
    for name in question.path {
        let field = explanation.innermost(schema)["properties"].get(*name);
        schema = field.ok_or_else(|| format!("field {name:?} does not exist"))?;
    }
    let slash = if group.is_empty() { "" } else { "/" };
    explanation.out = format!("KIND:     {kind}\nVERSION:  {group}{slash}{version}\n\n");
    explanation.whole(schema, question);
    Ok(explanation.out)
}

impl<'a> Explanation<'a> {
    fn shape(&self, schema: &'a Value) -> Shape<'a> {
        let name = reference(schema).rsplit('/').next().unwrap_or_default();
        if let Some(definition) = self.definitions.get(name) {
            return Shape::Reference(definition);
        }
        match (text(schema, &["type"]), schema["properties"].as_object()) {
            ("" | "object", Some(fields)) => Shape::Fields(fields),
            ("", None) => Shape::Anything,
            ("object", None) => {
                Shape::Map(schema.get("additionalProperties").filter(|held| held.is_object()))
            }
            ("array", _) => Shape::List(&schema["items"]),
            (scalar, _) => Shape::Scalar(scalar),
        }
    }

    /// The schema, then what it refers to or holds, and so on.
    fn layers(&self, schema: &'a Value) -> Vec<&'a Value> {
        let inner = |outer: &&'a Value| match self.shape(outer) {
            Shape::Reference(inner) | Shape::List(inner) | Shape::Map(Some(inner)) => Some(inner),
            _ => None,
        };
        std::iter::successors(Some(schema), inner).take(MAX_NESTING).collect()
    }

    fn innermost(&self, schema: &'a Value) -> &'a Value {
        self.layers(schema).pop().unwrap_or(schema)
    }

    /// `string`, `[]Object`, `map[string]string`
    fn type_of(&self, schema: &'a Value) -> String {
        let part = |layer| match self.shape(layer) {
            Shape::Reference(_) | Shape::Anything => "",
            Shape::List(_) => "[]",
            Shape::Map(_) => "map[string]",
            Shape::Fields(_) => "Object",
            Shape::Scalar(name) => name,
        };
        self.layers(schema).into_iter().map(part).collect()
    }

    fn whole(&mut self, schema: &'a Value, question: &Question<'_>) {
        let (innermost, type_) = (self.innermost(schema), self.type_of(schema));
        let shape = self.shape(innermost);
        match (&shape, question.path.last()) {
            (Shape::Fields(_), Some(name)) => {
                self.out += &format!("RESOURCE: {name} <{type_}>\n\n")
            }
            (Shape::Scalar(_), Some(name)) => {
                self.out += &format!("FIELD:    {name} <{type_}>\n\n")
            }
            _ => {}
        }
        self.out += "DESCRIPTION:\n";
        let before = self.out.len();
        for (at, layer) in self.layers(schema).into_iter().enumerate() {
            let description = text(layer, &["description"]);
            if at > 0 && !description.is_empty() {
                self.out.push('\n');
            }
            self.wrapped(DESCRIPTION_INDENT, description);
        }
        if self.out.len() == before {
            self.wrapped(DESCRIPTION_INDENT, "<empty>");
        }
        if let Shape::Fields(fields) = shape {
            self.out += "\nFIELDS:\n";
            match question.recursive {
                true => self.names(fields, question.max_depth, &mut Vec::new()),
                false => self.described(fields, innermost),
            }
        }
    }

    fn described(&mut self, fields: &'a Map<String, Value>, of: &Value) {
        for (name, field) in fields {
            let mut required = of["required"].as_array().into_iter().flatten();
            let required = if required.any(|one| one == name) { " -required-" } else { "" };
            self.line(FIELD_INDENT, &format!("{name}\t<{}>{required}", self.type_of(field)));
            self.wrapped(DESCRIPTION_INDENT, text(field, &["description"]));
            self.out.push('\n');
        }
    }

    /// Fields, and theirs. `within`: the types on the way here, which are not opened again.
    fn names(
        &mut self,
        fields: &'a Map<String, Value>,
        max_depth: usize,
        within: &mut Vec<&'a Value>,
    ) {
        let depth = within.len() + 1;
        for (name, field) in fields {
            self.line(depth * FIELD_INDENT, &format!("{name}\t<{}>", self.type_of(field)));
            let inner = self.innermost(field);
            let recurs = within.iter().any(|outer| std::ptr::eq(*outer, inner));
            if let Shape::Fields(fields) = self.shape(inner)
                && !recurs
                && depth != max_depth
                && depth < MAX_NESTING
            {
                within.push(inner);
                self.names(fields, max_depth, within);
                within.pop();
            }
        }
    }

    fn line(&mut self, indent: usize, text: &str) {
        self.out += &format!("{:indent$}{text}\n", "");
    }

    fn wrapped(&mut self, indent: usize, text: &str) {
        reflow(COLUMNS - indent, text).iter().for_each(|line| self.line(indent, line));
    }
}

/// Fills lines with words, across the text's own line breaks. Paragraphs, items of lists and
/// indented code keep their breaks.
fn reflow(limit: usize, text: &str) -> Vec<String> {
    let (mut lines, mut line) = (Vec::new(), String::new());
    let flush = |lines: &mut Vec<String>, line: &mut String| {
        lines.extend(Some(std::mem::take(line)).filter(|line| !line.is_empty()));
    };
    for given in text.split('\n') {
        let is_blank = given.trim().is_empty();
        let is_kept = given.starts_with("    ") || is_blank && !lines.is_empty();
        if is_kept || is_blank || line.ends_with(':') || is_item(given.trim()) {
            flush(&mut lines, &mut line);
        }
        if is_kept {
            lines.push(if is_blank { String::new() } else { given.to_owned() });
            continue;
        }
        for word in given.split_whitespace() {
            if line.len() + 1 + word.len() > limit {
                flush(&mut lines, &mut line);
            }
            line.extend([if line.is_empty() { "" } else { " " }, word]);
        }
    }
    flush(&mut lines, &mut line);
    lines
}

/// `- a`, `* a`, `1. a`
fn is_item(line: &str) -> bool {
    let Some((mark, _)) = line.split_once(char::is_whitespace) else { return false };
    matches!(mark, "-" | "*") || mark.strip_suffix('.').unwrap_or(mark).parse::<u64>().is_ok()
}
