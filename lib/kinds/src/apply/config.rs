//! What a configuration is about: whether it fits the schema, and which fields it has.

use std::collections::BTreeSet;
use std::fmt;

use serde_json::Value;

use super::compare::is_empty;
use super::schema::{Form, Schema};
use super::set::{Element, FieldSet};
use crate::custom::schema;
use crate::field_table::{Field, Scalar, Shape};

/// The fields that a configuration has, as its manager will own them.
pub fn fields_of(schema: Schema<'_>, config: &Value) -> FieldSet {
    owned(schema, config).1
}

/// Whether the value itself is owned, and what below it.
fn owned(schema: Schema<'_>, value: &Value) -> (bool, FieldSet) {
    let mut below = FieldSet::default();
    match (schema.form(value), value) {
        (Form::Leaf, _) => return (true, below),
        (Form::Map, Value::Object(object)) => {
            for (name, value) in object {
                let (inner, named) = schema.field(name).unwrap_or((Schema::Free, false));
                let (whole, fields) = owned(inner, value);
                // Nobody owns a struct, but for what is in it; a list neither.
                let empty = value.is_null() || (value.is_object() && is_empty(Some(value)));
                below.add(Element::field(name), whole || empty || !named, fields);
            }
        }
        (Form::List, Value::Array(list)) => {
            let mut seen = BTreeSet::new();
            let elements: Vec<Option<Element>> =
                list.iter().map(|item| schema.element(item).ok()).collect();
            let repeated: BTreeSet<&Element> =
                elements.iter().flatten().filter(|element| !seen.insert(*element)).collect();
            for (element, item) in elements.iter().zip(list) {
                let Some(element) = element else { continue };
                let fields = match repeated.contains(element) {
                    true => FieldSet::default(),
                    false => owned(schema.items(), item).1,
                };
                below.add(element.clone(), true, fields);
            }
        }
        _ => {}
    }
    (false, below)
}

/// Why a configuration cannot be applied, in upstream's words.
pub fn check(schema: Schema<'_>, config: &Value, values: Values) -> Result<(), String> {
    let mut errors = Errors { messages: Vec::new(), values };
    value(&mut errors, schema, config, &FieldPath { above: None, step: Step::Root });
    match errors.messages.as_slice() {
        [] => Ok(()),
        [error] => Err(error.clone()),
        errors => {
            let lines: Vec<String> = errors.iter().map(|error| format!("\n  {error}")).collect();
            Err(format!("errors:{}", lines.concat()))
        }
    }
}

/// Whether an error shows a value of the wrong type.
#[derive(Clone, Copy)]
pub enum Values {
    Quoted,
    Hidden,
}

struct Errors {
    messages: Vec<String>,
    values: Values,
}

/// Faults told of one configuration.
const MAX_ERRORS: usize = 100;
/// Of one fault: a path or a value may be as long as the configuration.
const MAX_ERROR_BYTES: usize = 4_000;

/// Where something stands. Linked through the call stack, so that it costs nothing until an error
/// tells it.
struct FieldPath<'p> {
    above: Option<&'p FieldPath<'p>>,
    step: Step<'p>,
}

enum Step<'p> {
    Root,
    Field(&'p str),
    Element(&'p Element),
}

impl fmt::Display for FieldPath<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(above) = self.above {
            above.fmt(f)?;
        }
        match self.step {
            Step::Root => Ok(()),
            Step::Field(name) => write!(f, ".{name}"),
            Step::Element(element) => element.fmt(f),
        }
    }
}

fn tell(errors: &mut Errors, at: &FieldPath<'_>, why: &str) {
    if errors.messages.len() >= MAX_ERRORS {
        return;
    }
    let mut error = match at.step {
        Step::Root => why.to_owned(),
        _ => format!("{at}: {why}"),
    };
    if error.len() > MAX_ERROR_BYTES {
        let whole = (0..=MAX_ERROR_BYTES).rev().find(|at| error.is_char_boundary(*at));
        error.truncate(whole.unwrap_or(0));
        error.push_str("...");
    }
    errors.messages.push(error);
}

fn value(errors: &mut Errors, schema: Schema<'_>, value: &Value, at: &FieldPath<'_>) {
    let (wanted, got) = match (expected(schema), value) {
        (_, Value::Null) => return,
        (Expected::Map | Expected::Any, Value::Object(object)) => {
            for (name, inner) in object {
                let here = FieldPath { above: Some(at), step: Step::Field(name) };
                match schema.field(name) {
                    Some((below, _)) => self::value(errors, below, inner, &here),
                    None => tell(errors, &here, "field not declared in schema"),
                }
            }
            return;
        }
        (Expected::List | Expected::Any, Value::Array(list)) => {
            return elements(errors, schema, list, at);
        }
        (Expected::Any | Expected::Raw, _)
        | (Expected::Text, Value::String(_))
        | (Expected::Number, Value::Number(_))
        | (Expected::Bool, Value::Bool(_))
        | (Expected::Scalar, Value::String(_) | Value::Number(_) | Value::Bool(_)) => return,
        (Expected::Map, other) => ("map", shown(other)),
        (Expected::List, other) => ("list", shown(other)),
        (Expected::Text, other) => ("string", format!("&value.valueUnstructured{{Value:{other}}}")),
        (Expected::Number, other) => ("numeric (int or float)", go_type(other).to_owned()),
        (Expected::Bool, other) => ("boolean", shown(other)),
        (Expected::Scalar, other) => ("any scalar", shown(other)),
    };
    let why = match errors.values {
        Values::Quoted => format!("expected {wanted}, got {got}"),
        Values::Hidden => format!("expected {wanted}"),
    };
    tell(errors, at, &why);
}

fn elements(errors: &mut Errors, schema: Schema<'_>, list: &[Value], at: &FieldPath<'_>) {
    let told_apart = schema.form(&Value::Array(Vec::new())) == Form::List;
    let mut seen = BTreeSet::new();
    for (index, item) in list.iter().enumerate() {
        let element = match told_apart {
            false => Element::index(index),
            true => match schema.element(item) {
                Ok(element) => element,
                Err(why) => return tell(errors, at, &format!("element {index}: {why}")),
            },
        };
        let here = FieldPath { above: Some(at), step: Step::Element(&element) };
        value(errors, schema.items(), item, &here);
        if told_apart && seen.contains(&element) {
            tell(errors, at, &format!("duplicate entries for key {element}"));
        } else if told_apart {
            seen.insert(element);
        }
    }
}

enum Expected {
    Map,
    List,
    Text,
    Number,
    Bool,
    /// A quantity, a time, a number or a text.
    Scalar,
    /// One of these, by the schema of what is below.
    Any,
    /// Nobody looks into it.
    Raw,
}

fn expected(schema: Schema<'_>) -> Expected {
    match schema {
        Schema::Free => Expected::Raw,
        Schema::Struct(_) => Expected::Map,
        Schema::One(scalar) => of_scalar(scalar),
        Schema::Field(Field { shape, .. }) => match *shape {
            Shape::One(scalar) => of_scalar(scalar),
            Shape::Object(_) | Shape::Map(_) | Shape::ObjectMap(_) => Expected::Map,
            Shape::Objects(_) | Shape::Scalars(_) => Expected::List,
        },
        Schema::Custom { type_, .. } => match type_.shape {
            schema::Shape::Any => Expected::Any,
            schema::Shape::String => Expected::Text,
            schema::Shape::Integer | schema::Shape::Number => Expected::Number,
            schema::Shape::Boolean => Expected::Bool,
            schema::Shape::Object => Expected::Map,
            schema::Shape::Array => Expected::List,
        },
    }
}

fn of_scalar(scalar: Scalar) -> Expected {
    match scalar {
        Scalar::String | Scalar::Bytes => Expected::Text,
        Scalar::Int32 | Scalar::Int64 => Expected::Number,
        Scalar::Bool => Expected::Bool,
        Scalar::Quantity | Scalar::IntOrString | Scalar::Time | Scalar::MicroTime => {
            Expected::Scalar
        }
        Scalar::Any => Expected::Raw,
    }
}

/// As Go prints a value that it holds by a pointer.
fn shown(value: &Value) -> String {
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    format!("&{{{text}}}")
}

fn go_type(value: &Value) -> &'static str {
    match value {
        Value::Null => "nil",
        Value::Number(number) if number.is_u64() => "int64",
        _ => crate::gojson::type_name(value),
    }
}
