//! Values of one object that others take over.

use anyhow::{Context, bail};
use serde_json::{Map, Value};

use super::decode;
use super::fields::scalar;
use super::kustomization::{Piece, Replacement, Selector, Source};
use super::read::Folder;
use super::resource::Resource;
use super::selector::Matcher;

const NAME: &str = "metadata.name";

pub fn all(
    folder: &Folder,
    entries: &[Replacement],
    resources: &mut [Resource],
) -> anyhow::Result<()> {
    for entry in entries {
        if entry.path.is_empty() {
            one(entry, resources)?;
            continue;
        }
        let tree = folder.yaml(&entry.path)?;
        let several = if tree.is_array() { tree } else { Value::Array(vec![tree]) };
        let several: Vec<Replacement> =
            decode::lenient(several).with_context(|| format!("read {}", entry.path))?;
        several.iter().try_for_each(|entry| one(entry, resources))?;
    }
    Ok(())
}

fn one(entry: &Replacement, resources: &mut [Resource]) -> anyhow::Result<()> {
    let value = match &entry.source_value {
        Some(value) => Value::String(value.clone()),
        None => value(&entry.source, resources)?,
    };
    for target in &entry.targets {
        let matcher = Matcher::new(&target.select)?;
        let rejected =
            target.reject.iter().map(Matcher::new).collect::<anyhow::Result<Vec<_>>>()?;
        let is_meant = |resource: &&mut Resource| {
            matcher.matches_any_name(resource)
                && !rejected.iter().any(|other| other.matches_any_name(resource))
        };
        let name = [NAME.to_owned()];
        let paths = if target.field_paths.is_empty() { &name[..] } else { &target.field_paths };
        for resource in resources.iter_mut().filter(is_meant) {
            let before = resource.id();
            for path in paths {
                let mut fault = None;
                let steps = steps(path);
                // kustomize makes texts of all annotations in the end.
                let is_text = matches!(&steps[..], [Step::Key(first), Step::Key(second), _]
                    if first == "metadata" && second == "annotations");
                let found = walk(&mut resource.object, &steps, target.options.create, &mut |at| {
                    if is_text && at.is_null() {
                        *at = "".into();
                    }
                    fault = fault.take().or(put(at, &value, &target.options).err());
                });
                if let Some(fault) = fault {
                    return Err(fault);
                }
                if !found {
                    bail!("unable to find field {path:?} in replacement target {}", before.shown());
                }
            }
            if resource.id() != before {
                resource.before.push(before);
            }
        }
    }
    Ok(())
}

fn value(source: &Source, resources: &[Resource]) -> anyhow::Result<Value> {
    let plain = |text: &str| regex::escape(text);
    let selector = Selector {
        group: source.group.clone(),
        version: source.version.clone(),
        kind: source.kind.clone(),
        name: plain(&source.name),
        namespace: plain(&source.namespace),
        ..Selector::default()
    };
    let matcher = Matcher::new(&selector)?;
    let mut found = resources.iter().filter(|resource| matcher.matches_any_name(resource));
    let told = format!("{} {:?}", source.kind, source.name);
    let resource = match (found.next(), found.next()) {
        (Some(only), None) => only,
        (None, _) => bail!("nothing selected by {told}"),
        (Some(_), Some(_)) => bail!("multiple matches for selector {told}"),
    };
    let path = if source.field_path.is_empty() { NAME } else { &source.field_path };
    let Some(value) = lookup(&resource.object, path) else {
        bail!("fieldPath `{path}` is missing for replacement source {told}");
    };
    if source.options.delimiter.is_empty() {
        return Ok(value);
    }
    let text = scalar(&value).context("delimiter option can only be used with scalar nodes")?;
    let index = usize::try_from(source.options.index).ok();
    let piece = index.and_then(|at| text.split(&source.options.delimiter).nth(at));
    let piece = piece.with_context(|| {
        format!("options.index {} is out of bounds for value {text}", source.options.index)
    })?;
    Ok(piece.into())
}

/// The first value at a dotted path. An empty path means the object's name.
pub fn lookup(object: &Value, path: &str) -> Option<Value> {
    let steps = steps(if path.is_empty() { NAME } else { path });
    let mut first = None;
    walk(&mut object.clone(), &steps, false, &mut |value| {
        first.get_or_insert_with(|| value.take());
    });
    first
}

/// The whole value, or one piece of the text that is there. An index before the first or behind
/// the last piece adds one.
fn put(at: &mut Value, value: &Value, options: &Piece) -> anyhow::Result<()> {
    if options.delimiter.is_empty() {
        return match scalar(value) {
            Some(text) if !at.is_array() && !at.is_object() => set_scalar(at, text),
            _ => {
                at.clone_from(value);
                Ok(())
            }
        };
    }
    let text = if at.is_null() { Some(String::new()) } else { scalar(at) };
    let (Some(text), Some(value)) = (text, scalar(value)) else {
        bail!("delimiter option can only be used with scalar nodes");
    };
    let mut pieces: Vec<&str> = text.split(&options.delimiter).collect();
    match usize::try_from(options.index) {
        Err(_) => pieces.insert(0, &value),
        Ok(index) => match pieces.get_mut(index) {
            Some(piece) => *piece = &value,
            None => pieces.push(&value),
        },
    }
    set_scalar(at, pieces.join(&options.delimiter))
}

/// A field keeps its type. A new one gets the type that the text has without quotes.
fn set_scalar(at: &mut Value, text: String) -> anyhow::Result<()> {
    let plain = text.parse().ok().filter(|plain: &Value| plain.is_number() || plain.is_boolean());
    *at = match (&*at, plain) {
        (Value::String(_), _) | (Value::Null, None) => text.into(),
        (Value::Null, Some(plain)) | (Value::Bool(_), Some(plain @ Value::Bool(_))) => plain,
        (Value::Number(old), Some(Value::Number(new))) if old.is_f64() || !new.is_f64() => {
            new.into()
        }
        _ => bail!("cannot decode `{text}` as the type of the value {at} that it replaces"),
    };
    Ok(())
}

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Key(String),
    /// `[name=web]`
    Item(String, String),
    /// `*`
    Every,
}

/// `spec.containers.[name=web].image`; a dot of a key is written `\.` or stands in brackets.
/// A leading dot is optional.
fn steps(path: &str) -> Vec<Step> {
    let mut parts = vec![String::new()];
    let (mut brackets, mut chars) = (0_usize, path.strip_prefix('.').unwrap_or(path).chars());
    while let Some(c) = chars.next() {
        match c {
            '.' if brackets == 0 => {
                parts.push(String::new());
                continue;
            }
            '[' => brackets += 1,
            ']' => brackets = brackets.saturating_sub(1),
            _ => {}
        }
        if let Some(part) = parts.last_mut() {
            part.extend(if c == '\\' { chars.next() } else { Some(c) });
        }
    }
    let step = |part: String| {
        let inner = part.strip_prefix('[').and_then(|part| part.strip_suffix(']'));
        match inner.map(|inner| (inner, inner.split_once('='))) {
            Some((_, Some((key, value)))) => Step::Item(key.to_owned(), value.to_owned()),
            Some((key, None)) => Step::Key(key.to_owned()),
            None if part == "*" => Step::Every,
            None => Step::Key(part),
        }
    };
    parts.into_iter().map(step).collect()
}

/// Whether there is such a field.
fn walk(
    value: &mut Value,
    steps: &[Step],
    create: bool,
    change: &mut dyn FnMut(&mut Value),
) -> bool {
    let Some((first, rest)) = steps.split_first() else {
        change(value);
        return true;
    };
    if create && value.is_null() {
        *value = if matches!(first, Step::Key(_)) {
            Map::new().into()
        } else {
            Vec::<Value>::new().into()
        };
    }
    match (first, value) {
        (Step::Key(key), Value::Object(fields)) => {
            let slot = match create {
                true => Some(fields.entry(key).or_insert(Value::Null)),
                false => fields.get_mut(key),
            };
            slot.is_some_and(|slot| walk(slot, rest, create, change))
        }
        (Step::Key(index), Value::Array(items)) => {
            let item = index.parse().ok().and_then(|at: usize| items.get_mut(at));
            item.is_some_and(|item| walk(item, rest, create, change))
        }
        (Step::Every, Value::Array(items)) => {
            items.iter_mut().fold(false, |found, item| walk(item, rest, create, change) | found)
        }
        (Step::Every, Value::Object(fields)) => {
            fields.values_mut().fold(false, |found, item| walk(item, rest, create, change) | found)
        }
        (Step::Item(key, wanted), Value::Array(items)) => {
            let is_meant = |item: &Value| scalar(&item[key]).is_some_and(|is| is == *wanted);
            if create && !items.iter().any(is_meant) {
                items.push(serde_json::json!({key: wanted}));
            }
            let found = items.iter_mut().filter(|item| is_meant(item));
            found.fold(false, |found, item| walk(item, rest, create, change) | found)
        }
        _ => false,
    }
}
