//! Renders the tree of a template over a document.

use std::borrow::Cow;

use serde_json::Value;

use super::functions;
use super::{Node, Operand, Pipeline};
use crate::gojson;

/// The largest integer that `range` counts to.
const MAX_RANGE_COUNT: i64 = 1_000_000;

/// What a pipeline yields.
#[derive(Debug, Clone, PartialEq)]
pub enum Datum<'a> {
    /// A part of the document.
    Tree(&'a Value),
    Text(Cow<'a, str>),
    Int(i64),
    Float(f64),
    Bool(bool),
    /// No such key.
    Absent,
}

impl<'a> Datum<'a> {
    /// The same value, whether it came from the document or from the template.
    pub fn plain(&self) -> Self {
        match self {
            Self::Tree(Value::String(text)) => Self::Text(Cow::Borrowed(text)),
            Self::Tree(Value::Bool(on)) => Self::Bool(*on),
            Self::Tree(Value::Number(number)) => match number.as_i64() {
                Some(integer) => Self::Int(integer),
                None => Self::Float(number.as_f64().unwrap_or(0.0)),
            },
            other => other.clone(),
        }
    }

    pub fn is_true(&self) -> bool {
        match self.plain() {
            Self::Tree(Value::Array(items)) => !items.is_empty(),
            Self::Tree(Value::Object(fields)) => !fields.is_empty(),
            Self::Tree(_) | Self::Absent => false,
            Self::Text(text) => !text.is_empty(),
            Self::Int(number) => number != 0,
            Self::Float(number) => number != 0.0,
            Self::Bool(on) => on,
        }
    }

    /// As `{{.}}` prints it.
    pub fn shown(&self) -> String {
        match self.plain() {
            Self::Absent | Self::Tree(Value::Null) => "<no value>".to_owned(),
            Self::Tree(value) => gojson::shown(value),
            Self::Text(text) => text.into_owned(),
            Self::Int(number) => number.to_string(),
            Self::Float(number) => gojson::float(number),
            Self::Bool(on) => on.to_string(),
        }
    }

    /// The Go type.
    pub fn type_name(&self) -> &'static str {
        match self {
            Self::Tree(value) => gojson::type_name(value),
            Self::Absent => "<nil>",
            Self::Text(_) => "string",
            Self::Int(_) => "int",
            Self::Float(_) => "float64",
            Self::Bool(_) => "bool",
        }
    }
}

/// Whether the rest of a range's body is left out.
#[derive(PartialEq)]
enum Flow {
    On,
    Break,
    Continue,
}

struct Renderer<'a> {
    variables: Vec<(String, Datum<'a>)>,
    strict: bool,
    out: String,
}

pub fn render(nodes: &[Node], data: &Value, strict: bool) -> Result<String, String> {
    let root = Datum::Tree(data);
    let variables = vec![(String::new(), root.clone())];
    let mut renderer = Renderer { variables, strict, out: String::new() };
    renderer.block(nodes, &root)?;
    Ok(renderer.out)
}

impl<'a> Renderer<'a> {
    /// Variables of a block end with it.
    fn block(&mut self, nodes: &[Node], dot: &Datum<'a>) -> Result<Flow, String> {
        let known = self.variables.len();
        let mut flow = Flow::On;
        for node in nodes {
            flow = self.node(node, dot)?;
            if flow != Flow::On {
                break;
            }
        }
        self.variables.truncate(known);
        Ok(flow)
    }

    fn node(&mut self, node: &Node, dot: &Datum<'a>) -> Result<Flow, String> {
        let known = self.variables.len();
        let flow = match node {
            Node::Text(text) => {
                self.out.push_str(text);
                return Ok(Flow::On);
            }
            Node::Print(pipeline) => {
                let value = self.pipeline(pipeline, dot)?;
                if pipeline.variables.is_empty() {
                    self.out.push_str(&value.shown());
                }
                return Ok(Flow::On);
            }
            Node::Break => return Ok(Flow::Break),
            Node::Continue => return Ok(Flow::Continue),
            Node::If(condition, body, otherwise) => {
                let holds = self.pipeline(condition, dot)?.is_true();
                self.block(if holds { body } else { otherwise }, dot)?
            }
            Node::With(condition, body, otherwise) => {
                let value = self.pipeline(condition, dot)?;
                match value.is_true() {
                    true => self.block(body, &value)?,
                    false => self.block(otherwise, dot)?,
                }
            }
            Node::Range(over, body, otherwise) => self.range(over, body, otherwise, dot)?,
        };
        self.variables.truncate(known);
        Ok(flow)
    }

    fn range(
        &mut self,
        over: &Pipeline,
        body: &[Node],
        otherwise: &[Node],
        dot: &Datum<'a>,
    ) -> Result<Flow, String> {
        let value = self.commands(over, dot)?;
        let items: Vec<(Datum<'a>, Datum<'a>)> = match value.plain() {
            Datum::Tree(Value::Array(items)) => {
                let items = items.iter().enumerate();
                items.map(|(n, item)| (Datum::Int(n as i64), Datum::Tree(item))).collect()
            }
            Datum::Tree(Value::Object(fields)) => {
                let text = |key: &'a String| Datum::Text(Cow::Borrowed(key));
                fields.iter().map(|(key, value)| (text(key), Datum::Tree(value))).collect()
            }
            Datum::Int(count @ ..=MAX_RANGE_COUNT) => {
                (0..count).map(|n| (Datum::Int(n), Datum::Int(n))).collect()
            }
            Datum::Absent | Datum::Tree(Value::Null) => Vec::new(),
            other => return Err(format!("range can't iterate over {}", other.shown())),
        };
        if items.is_empty() {
            return self.block(otherwise, dot);
        }
        for (key, item) in items {
            let known = self.variables.len();
            match over.variables.as_slice() {
                [] => {}
                [one] => self.set(one, item.clone(), over.assigns)?,
                [first, second, ..] => {
                    self.set(first, key, over.assigns)?;
                    self.set(second, item.clone(), over.assigns)?;
                }
            }
            let flow = self.block(body, &item)?;
            self.variables.truncate(known);
            if flow == Flow::Break {
                break;
            }
        }
        Ok(Flow::On)
    }

    fn set(&mut self, name: &str, value: Datum<'a>, assigns: bool) -> Result<(), String> {
        if !assigns {
            self.variables.push((name.to_owned(), value));
            return Ok(());
        }
        let known = self.variables.iter_mut().rev().find(|(known, _)| known == name);
        known.ok_or_else(|| undefined(name))?.1 = value;
        Ok(())
    }

    fn pipeline(&mut self, pipeline: &Pipeline, dot: &Datum<'a>) -> Result<Datum<'a>, String> {
        let value = self.commands(pipeline, dot)?;
        if let Some(name) = pipeline.variables.first() {
            self.set(name, value.clone(), pipeline.assigns)?;
        }
        Ok(value)
    }

    fn commands(&mut self, pipeline: &Pipeline, dot: &Datum<'a>) -> Result<Datum<'a>, String> {
        let mut last = None;
        for command in &pipeline.commands {
            last = Some(self.command(command, last, dot)?);
        }
        last.ok_or_else(|| "missing value for command".to_owned())
    }

    /// `last`: what the command before yielded.
    fn command(
        &mut self,
        command: &[Operand],
        last: Option<Datum<'a>>,
        dot: &Datum<'a>,
    ) -> Result<Datum<'a>, String> {
        let (first, arguments) = command.split_first().ok_or("missing value for command")?;
        if let Operand::Function(name) = first {
            let mut values = Vec::new();
            for argument in arguments {
                let value = self.operand(argument, dot)?;
                // The rest is not looked at once the answer is known.
                let decided = match name.as_str() {
                    "and" => !value.is_true(),
                    "or" => value.is_true(),
                    _ => false,
                };
                if decided {
                    return Ok(value);
                }
                values.push(value);
            }
            values.extend(last);
            return functions::call(name, &values);
        }
        if !arguments.is_empty() || last.is_some() {
            return Err("can't give argument to non-function".to_owned());
        }
        self.operand(first, dot)
    }

    fn operand(&mut self, operand: &Operand, dot: &Datum<'a>) -> Result<Datum<'a>, String> {
        match operand {
            Operand::Dot(fields) => self.fields(dot.clone(), fields),
            Operand::Variable(name, fields) => {
                let known = self.variables.iter().rev().find(|(known, _)| known == name);
                let value = known.ok_or_else(|| undefined(name))?.1.clone();
                self.fields(value, fields)
            }
            Operand::Group(pipeline, fields) => {
                let value = self.pipeline(pipeline, dot)?;
                self.fields(value, fields)
            }
            Operand::Function(name) => functions::call(name, &[]),
            Operand::Text(text) => Ok(Datum::Text(Cow::Owned(text.clone()))),
            Operand::Int(number) => Ok(Datum::Int(*number)),
            Operand::Float(number) => Ok(Datum::Float(*number)),
            Operand::Bool(on) => Ok(Datum::Bool(*on)),
            Operand::Nil => Ok(Datum::Absent),
        }
    }

    fn fields(&self, mut value: Datum<'a>, names: &[String]) -> Result<Datum<'a>, String> {
        for name in names {
            value = match value {
                Datum::Tree(Value::Object(fields)) => match fields.get(name) {
                    Some(field) => Datum::Tree(field),
                    None if self.strict => {
                        return Err(format!("map has no entry for key {name:?}"));
                    }
                    None => Datum::Absent,
                },
                Datum::Absent if self.strict => {
                    return Err(format!("nil data; no entry for key {name:?}"));
                }
                Datum::Absent => Datum::Absent,
                Datum::Tree(Value::Null) => {
                    return Err(format!("nil pointer evaluating interface {{}}.{name}"));
                }
                other => {
                    let type_ = other.type_name();
                    return Err(format!("can't evaluate field {name} in type {type_}"));
                }
            };
        }
        Ok(value)
    }
}

fn undefined(name: &str) -> String {
    format!("undefined variable \"${name}\"")
}
