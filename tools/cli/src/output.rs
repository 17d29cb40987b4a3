//! `-o`: how objects are printed.

use std::str::FromStr;
use std::sync::atomic::{AtomicUsize, Ordering};

use clap::Args;
use serde_json::Value;
use skiff_client::ResourceInfo;
pub use skiff_inspect::fields::name;
use skiff_kinds::json_path;
use skiff_kit::text::Format as TextFormat;

use crate::manifest::text;
use crate::out::{out, outln};
use crate::resources::singular_name;
use crate::{gojson, gotemplate, goyaml, table};

/// A file with a template or with columns.
const MAX_TEMPLATE_BYTES: u64 = 1 << 20;

/// What `-o` asks for. Without it, verbs print their own lines or tables.
#[derive(Debug, Clone)]
pub enum Format {
    Wide,
    Json,
    Yaml,
    Name,
    JsonPath(json_path::Template),
    /// What the paths find, as a list.
    JsonPathAsJson(json_path::Template),
    GoTemplate(gotemplate::Template),
    /// Header and path of each column.
    Columns(Vec<(String, json_path::Template)>),
}

// The flags that say how objects are printed.
#[derive(Debug, Clone, Default, Args)]
pub struct Printing {
    /// Output format: json, yaml, name, wide, custom-columns=NAME:PATH,..., jsonpath=TEMPLATE or
    /// go-template=TEMPLATE. The last three can read a file, as in jsonpath-file=FILE
    #[arg(short = 'o', long, value_name = "FORMAT")]
    pub output: Option<String>,
    /// Template for -o go-template, go-template-file, jsonpath or jsonpath-file
    #[arg(long, value_name = "TEMPLATE")]
    template: Option<String>,
    /// Include metadata.managedFields in the output
    #[arg(long)]
    show_managed_fields: bool,
    /// If false, fail when a template refers to a missing key
    #[arg(long, default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true", hide = true)]
    allow_missing_template_keys: bool,
}

impl Printing {
    pub fn printer(&self) -> anyhow::Result<Printer> {
        let format = match (&self.output, &self.template) {
            (None, None) => None,
            (None, Some(template)) => Some(Format::new("go-template", Some(template))),
            (Some(output), template) if !output.is_empty() => {
                Some(Format::new(output, template.as_deref()))
            }
            (Some(_), _) => None,
        };
        let mut format = format.transpose().map_err(anyhow::Error::msg)?;
        let strict = !self.allow_missing_template_keys;
        match &mut format {
            Some(Format::GoTemplate(template)) => template.strict = strict,
            Some(Format::JsonPath(path) | Format::JsonPathAsJson(path)) => path.strict = strict,
            _ => {}
        }
        Ok(Printer { format, managed: self.show_managed_fields, printed: AtomicUsize::new(0) })
    }
}

/// Prints the objects of one run of a verb.
#[derive(Debug)]
pub struct Printer {
    pub format: Option<Format>,
    /// Show `managedFields`.
    managed: bool,
    printed: AtomicUsize,
}

impl Printer {
    /// An object that a verb is done with: as `-o` says, or `deployment.apps/web created`.
    pub fn report(&self, info: &ResourceInfo, object: &Value, what: &str) -> anyhow::Result<()> {
        let name = singular_name(info, text(object, &["metadata", "name"]));
        match &self.format {
            None | Some(Format::Wide) => outln!("{name} {what}"),
            Some(Format::Name) => outln!("{name}"),
            Some(format) => self.document(format, object.clone())?,
        }
        Ok(())
    }

    /// One document; a second one in YAML is told apart from the first.
    pub fn document(&self, format: &Format, object: Value) -> anyhow::Result<()> {
        let printed = self.printed.fetch_add(1, Ordering::Relaxed);
        if printed > 0 && matches!(format, Format::Yaml) {
            outln!("---");
        }
        out!("{}", format.render(&self.shown(object), true)?);
        Ok(())
    }

    /// Without what is seldom asked for. Templates and paths find it all the same.
    pub fn shown(&self, mut object: Value) -> Value {
        let is_whole = matches!(self.format, None | Some(Format::Json | Format::Yaml));
        if is_whole
            && !self.managed
            && let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut)
        {
            metadata.remove("managedFields");
        }
        object
    }
}

impl FromStr for Format {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::new(text, None)
    }
}

impl Format {
    /// `template` is that of its own flag, for `-o go-template` without one.
    pub fn new(text: &str, template: Option<&str>) -> Result<Self, String> {
        let (kind, value) = match text.split_once('=') {
            Some((kind, value)) => (kind, Some(value)),
            None => (text, template),
        };
        let given = |what: &str| match value.filter(|value| !value.is_empty()) {
            Some(value) => Ok(value),
            None => Err(format!("template format specified but no {what} given")),
        };
        let parsed = |text: &str| {
            // Unlike kubectl, which prints a template without braces as it is, take it as a path.
            let parsed = match text.contains('{') {
                true => json_path::Template::parse(text),
                false if text.starts_with(['$', '@', '[']) => json_path::Template::expression(text),
                false => json_path::Template::path(text),
            };
            parsed.map_err(|why| format!("error parsing jsonpath {text}, {why}"))
        };
        let go = |text: &str| {
            let parsed = gotemplate::Template::parse(text);
            parsed.map_err(|why| format!("error parsing template {text}, {why}"))
        };
        match kind {
            "jsonpath" => Ok(Self::JsonPath(parsed(given("template")?)?)),
            "jsonpath-as-json" => Ok(Self::JsonPathAsJson(parsed(given("template")?)?)),
            "jsonpath-file" => {
                Ok(Self::JsonPath(parsed(&read(given("template")?, TextFormat::Verbatim)?)?))
            }
            "go-template" | "template" => Ok(Self::GoTemplate(go(given("template")?)?)),
            "go-template-file" | "templatefile" => {
                Ok(Self::GoTemplate(go(&read(given("template")?, TextFormat::Verbatim)?)?))
            }
            "custom-columns" => columns(value.unwrap_or_default()).map(Self::Columns),
            "custom-columns-file" => {
                columns_of_file(&read(given("template")?, TextFormat::Lines)?).map(Self::Columns)
            }
            "wide" => Ok(Self::Wide),
            "json" => Ok(Self::Json),
            "yaml" => Ok(Self::Yaml),
            "name" => Ok(Self::Name),
            _ => Err(format!(
                "unable to match a printer suitable for the output format {text:?}, allowed formats are: custom-columns,custom-columns-file,go-template,go-template-file,json,jsonpath,jsonpath-as-json,jsonpath-file,name,template,templatefile,wide,yaml"
            )),
        }
    }

    /// A document as it is printed; `Wide` and `Name` are no forms of a document.
    pub fn render(&self, document: &Value, with_headers: bool) -> anyhow::Result<String> {
        let failed = |template: &json_path::Template, error| {
            let source = template.source();
            anyhow::anyhow!(
                "error executing jsonpath {source:?}: Error executing template: {error}"
            )
        };
        Ok(match self {
            Self::Yaml => yaml(document),
            Self::JsonPath(template) => {
                template.render(document).map_err(|error| failed(template, error))?
            }
            Self::JsonPathAsJson(template) => {
                let results =
                    template.results(document).map_err(|error| failed(template, error))?;
                let list = |values: Vec<&Value>| values.into_iter().cloned().collect();
                results.into_iter().map(|values| gojson::indented(&list(values))).collect()
            }
            Self::GoTemplate(template) => template
                .render(document)
                .map_err(|why| anyhow::anyhow!("error executing template: {why}"))?,
            Self::Columns(columns) => {
                let items = match document.get("items").and_then(Value::as_array) {
                    Some(items) => items.iter().collect(),
                    None => vec![document],
                };
                rows(columns, &items, with_headers)?
            }
            Self::Json | Self::Wide | Self::Name => json(document)?,
        })
    }
}

fn rows(
    columns: &[(String, json_path::Template)],
    items: &[&Value],
    headers: bool,
) -> Result<String, json_path::Error> {
    const NONE: &str = "<none>";
    let header: Vec<&str> = columns.iter().map(|(header, _)| header.as_str()).collect();
    let shown =
        |value: &Value| if value.is_null() { NONE.to_owned() } else { gojson::shown(value) };
    let cell = |(_, path): &(String, json_path::Template), item: &Value| {
        let found: Vec<String> = path.find(item)?.into_iter().map(shown).collect();
        Ok(if found.is_empty() { NONE.to_owned() } else { found.join(",") })
    };
    let row = |item: &&Value| columns.iter().map(|column| cell(column, item)).collect();
    let rows: Result<Vec<Vec<String>>, json_path::Error> = items.iter().map(row).collect();
    Ok(table::layout(&header, &rows?, headers))
}

fn column((header, path): (&str, &str)) -> Result<(String, json_path::Template), String> {
    Ok((header.to_owned(), json_path::Template::path(path).map_err(|error| error.to_string())?))
}

fn columns(spec: &str) -> Result<Vec<(String, json_path::Template)>, String> {
    if spec.is_empty() {
        return Err("custom-columns format specified but no custom columns given".to_owned());
    }
    let column = |part: &str| match part.split_once(':') {
        Some(pair) => column(pair),
        None => Err(format!(
            "unexpected custom-columns spec: {part}, expected <header>:<json-path-expr>"
        )),
    };
    spec.split(',').map(column).collect()
}

/// A line of headers and a line of paths.
fn columns_of_file(text: &str) -> Result<Vec<(String, json_path::Template)>, String> {
    let mut lines = text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let (headers, paths) = (lines.next().unwrap_or_default(), lines.next().unwrap_or_default());
    if headers.len() != paths.len() || headers.is_empty() {
        return Err(format!(
            "number of headers ({}) and field specifications ({}) don't match",
            headers.len(),
            paths.len()
        ));
    }
    headers.into_iter().zip(paths).map(column).collect()
}

fn read(path: &str, format: TextFormat) -> Result<String, String> {
    std::fs::File::open(path)
        .and_then(|file| skiff_kit::text::read_from(file, MAX_TEMPLATE_BYTES, format))
        .map_err(|error| format!("error reading template {path}, {error}"))
}

/// Indented by four spaces, as kubectl prints JSON.
pub fn json(value: &Value) -> anyhow::Result<String> {
    Ok(gojson::indented(value))
}

pub fn yaml(value: &Value) -> String {
    goyaml::text(value)
}

/// One object, or a List of them.
pub fn as_list(mut objects: Vec<Value>, single: bool) -> Value {
    if single && objects.len() == 1 {
        return objects.remove(0);
    }
    serde_json::json!({"apiVersion": "v1", "items": objects, "kind": "List", "metadata": {"resourceVersion": ""}})
}

#[cfg(test)]
mod tests;
