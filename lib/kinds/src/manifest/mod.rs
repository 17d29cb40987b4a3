//! Parses the text of a manifest as kubectl does: YAML or JSON, several documents, and Lists.

mod check;
mod quotes;

use serde_json::Value;

use crate::gojson::json_type;
use crate::tree::{self, Duplicates};

/// Quoted texts of one document that are mended before it is refused: each is another reading.
const MAX_MENDED_QUOTES: usize = 64;

/// One document, and where it stands, for messages.
#[derive(Debug, Clone, PartialEq)]
pub struct Document {
    pub source: String,
    pub object: Value,
}

/// A document that could not be read; the others go on.
pub type Parsed = Result<Document, InvalidDocument>;

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct InvalidDocument(String);

/// Whose reading of a text it is.
#[derive(Clone, Copy)]
enum Reader {
    /// YAML 1.1; of a key that stands twice, the last counts.
    Kubectl,
    /// Booleans as in YAML 1.2; no key stands twice.
    Kustomize,
}

/// Splits a text into documents and reads each by itself, so that one broken document is one
/// error.
pub fn parse(source: &str, text: &str) -> Vec<Parsed> {
    documents(source, text, Reader::Kubectl)
}

/// The same for a resource of a kustomization.
pub fn parse_resources(source: &str, text: &str) -> Vec<Parsed> {
    documents(source, text, Reader::Kustomize)
}

fn documents(source: &str, text: &str, reader: Reader) -> Vec<Parsed> {
    let mut documents = Vec::new();
    for (number, body) in split(text).into_iter().enumerate() {
        if body.lines().all(|line| line.trim().is_empty() || line.trim_start().starts_with('#')) {
            continue;
        }
        for value in values(&body, reader) {
            match value {
                Ok(Value::Null) => {}
                Ok(object) => flatten(source, object, reader, &mut documents),
                Err(error) => documents.push(Err(InvalidDocument(format!(
                    "error parsing {source}: document {}: {error}",
                    number + 1
                )))),
            }
        }
    }
    documents
}

/// One value of YAML, or JSON values one after the other.
fn values(body: &str, reader: Reader) -> Vec<Result<Value, String>> {
    let yaml = |text: &str| match reader {
        Reader::Kubectl => from_yaml(text),
        Reader::Kustomize => tree::from_yaml_1_2(text),
    };
    if !body.trim_start().starts_with(['{', '[']) {
        return vec![yaml(body)];
    }
    let duplicates = match reader {
        Reader::Kubectl => Duplicates::LastWins,
        Reader::Kustomize => Duplicates::Refused,
    };
    let read = tree::json_stream(body, duplicates);
    // What begins as JSON may be YAML in braces.
    if read.iter().any(|value| value.as_ref().is_err_and(|error| error.is_syntax()))
        && let Ok(value) = yaml(body)
    {
        return vec![Ok(value)];
    }
    let words = |error: serde_json::Error| {
        error.to_string().replace("recursion limit exceeded", "exceeded max depth")
    };
    read.into_iter().map(|value| value.map_err(words)).collect()
}

/// Reads a text as kubectl does, by the rules of YAML 1.1.
pub fn from_yaml(text: &str) -> Result<Value, String> {
    let mut read = tree::from_yaml(text, Duplicates::LastWins);
    let mut mended = text.to_owned();
    for _ in 0..MAX_MENDED_QUOTES {
        let Err(refused) = &read else { break };
        let Some(next) = quotes::without_escape(&mended, refused) else { break };
        read = tree::from_yaml(&next, Duplicates::LastWins);
        mended = next;
    }
    read
}

/// One value, JSON or YAML.
pub fn value(text: &str) -> Result<Value, String> {
    match values(text, Reader::Kubectl).as_mut_slice() {
        [one] => std::mem::replace(one, Ok(Value::Null)),
        several => Err(format!("expected one value, found {}", several.len())),
    }
}

fn split(text: &str) -> Vec<String> {
    let mut documents = vec![String::new()];
    for line in text.lines() {
        let is_separator = line.strip_prefix("---").is_some_and(|rest| {
            let rest = rest.trim();
            rest.is_empty() || rest.starts_with('#')
        });
        if is_separator {
            documents.push(String::new());
        } else if let Some(last) = documents.last_mut() {
            last.push_str(line);
            last.push('\n');
        }
    }
    documents
}

/// A List, or a list of one kind, is what its items are.
fn flatten(source: &str, mut object: Value, reader: Reader, documents: &mut Vec<Parsed>) {
    // kustomize reads annotations as strings, and its patches need no apiVersion.
    let is_kustomize = matches!(reader, Reader::Kustomize);
    if is_kustomize && let Some(Value::Object(map)) = object.pointer_mut("/metadata/annotations") {
        for value in map.values_mut().filter(|value| value.is_number() || value.is_boolean()) {
            *value = value.to_string().into();
        }
    }
    let refused = |why: String| Err(InvalidDocument(format!("unable to decode {source:?}: {why}")));
    if let Some(why) = check::fault(&object) {
        return documents.push(refused(why));
    }
    let (kind, version) = (
        object["kind"].as_str().unwrap_or_default(),
        object["apiVersion"].as_str().unwrap_or_default(),
    );
    if version.is_empty() && !is_kustomize {
        return documents.push(refused("apiVersion not set".to_owned()));
    }
    let items = match object.get("items") {
        Some(Value::Array(items)) if kind.ends_with("List") => items,
        None | Some(Value::Null) if kind == "List" => return,
        Some(other) if kind == "List" => {
            return documents.push(refused(format!(
                "json: cannot unmarshal {} into Go struct field decodeList.items of type []json.RawMessage",
                json_type(other)
            )));
        }
        _ => return documents.push(Ok(Document { source: source.to_owned(), object })),
    };
    // Items of a list of one kind need not say what they are.
    let item_kind = kind.strip_suffix("List").filter(|kind| !kind.is_empty());
    for item in items {
        let mut item = item.clone();
        if let (Some(kind), Value::Object(fields)) = (item_kind, &mut item)
            && !fields.contains_key("kind")
        {
            fields.insert("kind".to_owned(), kind.into());
            fields.insert("apiVersion".to_owned(), version.into());
        }
        flatten(source, item, reader, documents);
    }
}
