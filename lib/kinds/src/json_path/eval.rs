//! Evaluates a template. Each step maps a list of values to the next list.

use std::cmp::Ordering;

use serde_json::Value;

use super::{Error, Part, Step};
use crate::gojson::type_name;

type Values<'a> = Vec<&'a Value>;

pub struct Evaluator<'a> {
    strict: bool,
    visits_left: usize,
    results: Vec<Values<'a>>,
}

impl<'a> Evaluator<'a> {
    pub fn new(strict: bool, max_visits: usize) -> Self {
        Self { strict, visits_left: max_visits, results: Vec::new() }
    }

    pub fn run(mut self, parts: &'a [Part], root: &'a Value) -> Result<Vec<Values<'a>>, Error> {
        self.block(parts, root)?;
        Ok(self.results)
    }

    fn visit(&mut self, values: usize) -> Result<(), Error> {
        self.visits_left = self.visits_left.checked_sub(values).ok_or(Error::TooExpensive)?;
        Ok(())
    }

    fn block(&mut self, parts: &'a [Part], current: &'a Value) -> Result<(), Error> {
        for part in parts {
            match part {
                Part::Path(steps) => {
                    // A list of results takes the memory of several values.
                    self.visit(4)?;
                    let values = self.path(steps, &[current])?;
                    self.results.push(values);
                }
                Part::Range { over, body, closed } => {
                    for item in self.path(over, &[current])? {
                        self.block(body, item)?;
                    }
                    if !closed {
                        self.block(body, current)?;
                    }
                }
            }
        }
        Ok(())
    }

    fn path(&mut self, steps: &'a [Step], input: &[&'a Value]) -> Result<Values<'a>, Error> {
        self.visit(input.len())?;
        steps.iter().try_fold(input.to_vec(), |input, step| self.step(step, &input))
    }

    fn step(&mut self, step: &'a Step, input: &[&'a Value]) -> Result<Values<'a>, Error> {
        self.visit(1)?;
        let mut output = Vec::new();
        match step {
            Step::Text(text) => output.push(text),
            Step::Word(word) if word == "end" => {
                return Err(Error::Syntax("not in range, nothing to end".to_owned()));
            }
            Step::Word(word) => {
                return Err(Error::Syntax(format!("unrecognized identifier {word}")));
            }
            Step::Union(members) => {
                for member in members {
                    output.extend(self.path(member, input)?);
                }
            }
            _ => {
                for value in input {
                    let before = output.len();
                    self.select(step, value, &mut output)?;
                    self.visit(output.len() - before)?;
                }
            }
        }
        match step {
            Step::Field(name) if self.strict && output.is_empty() && !input.is_empty() => {
                Err(Error::MissingKey(name.clone()))
            }
            _ => Ok(output),
        }
    }

    /// Appends what a step selects from one value.
    fn select(
        &mut self,
        step: &'a Step,
        value: &'a Value,
        output: &mut Values<'a>,
    ) -> Result<(), Error> {
        match (step, value) {
            (Step::Constant(constant), _) => output.push(constant),
            (Step::Field(name), _) => output.extend(value.get(name)),
            (Step::Wildcard, _) => output.extend(children(value)),
            (Step::Descend, _) => self.descend(value, output)?,
            (Step::Index(index), Value::Array(items)) => {
                let length = items.len() as i64;
                let index = if *index < 0 { index + length } else { *index };
                let item = usize::try_from(index).ok().and_then(|index| items.get(index));
                output.push(item.ok_or(Error::OutOfBounds { index, length })?);
            }
            (Step::Slice { start, end, stride }, Value::Array(items)) => {
                output.extend(slice(items, *start, *end, *stride)?);
            }
            (Step::Index(_) | Step::Slice { .. }, Value::Null) => {}
            (Step::Index(_) | Step::Slice { .. }, _) => {
                return Err(Error::NotIndexable(type_name(value)));
            }
            (filter, Value::Array(items)) => {
                for item in items {
                    if self.matches(filter, item)? {
                        output.push(item);
                    }
                }
            }
            _ => return Err(Error::NotFilterable(type_name(value))),
        }
        Ok(())
    }

    /// Appends the value and its descendants, except for those that have no content.
    fn descend(&mut self, value: &'a Value, output: &mut Values<'a>) -> Result<(), Error> {
        self.visit(1)?;
        if children(value).next().is_some() || value.as_str().is_some_and(|text| !text.is_empty()) {
            output.push(value);
        }
        children(value).try_for_each(|child| self.descend(child, output))
    }

    fn matches(&mut self, filter: &'a Step, item: &'a Value) -> Result<bool, Error> {
        match filter {
            Step::Exists(path) => match self.path(path, &[item]) {
                Err(error @ (Error::TooExpensive | Error::Syntax(_))) => Err(error),
                found => Ok(found.is_ok_and(|values| !values.is_empty())),
            },
            Step::Compare { left, operator, right } => {
                let Some(left) = self.operand(left, item)? else { return Ok(false) };
                let Some(right) = self.operand(right, item)? else { return Ok(false) };
                compare(left, operator, right)
            }
            _ => Ok(false),
        }
    }

    fn operand(&mut self, path: &'a [Step], item: &'a Value) -> Result<Option<&'a Value>, Error> {
        match self.path(path, &[item])?[..] {
            [] => Ok(None),
            [value] => Ok(Some(value)),
            _ => Err(Error::SeveralOperands),
        }
    }
}

fn children(value: &Value) -> impl Iterator<Item = &Value> {
    let members = value.as_object().into_iter().flat_map(|object| object.values());
    members.chain(value.as_array().into_iter().flatten())
}

fn slice(
    items: &[Value],
    start: Option<i64>,
    end: Option<i64>,
    stride: Option<i64>,
) -> Result<impl Iterator<Item = &Value>, Error> {
    let length = items.len() as i64;
    let position = |index: i64| if index < 0 { index + length } else { index };
    let (start, end) = (start.map_or(0, position), end.map_or(length, position));
    if start == end {
        return Ok(items[..0].iter().step_by(1));
    }
    if !(0..length).contains(&start) {
        return Err(Error::OutOfBounds { index: start, length });
    }
    if !(0..=length).contains(&end) {
        return Err(Error::OutOfBounds { index: end.saturating_sub(1), length });
    }
    if start > end {
        return Err(Error::ReversedSlice { start, end });
    }
    match usize::try_from(stride.unwrap_or(1)) {
        Ok(stride @ 1..) => Ok(items[start as usize..end as usize].iter().step_by(stride)),
        _ => Err(Error::Syntax("step must be > 0".to_owned())),
    }
}

/// Operands must be of one type. Integers and floats are different types.
fn compare(left: &Value, operator: &str, right: &Value) -> Result<bool, Error> {
    let holds = match operator {
        "==" => Ordering::is_eq,
        "!=" => Ordering::is_ne,
        "<" => Ordering::is_lt,
        "<=" => Ordering::is_le,
        ">" => Ordering::is_gt,
        ">=" => Ordering::is_ge,
        _ => return Err(Error::Syntax(format!("unrecognized filter operator {operator}"))),
    };
    let is_scalar = |value: &Value| value.is_string() || value.is_number() || value.is_boolean();
    let order = match (left, right) {
        _ if !is_scalar(left) || !is_scalar(right) => return Err(Error::InvalidOperand),
        _ if type_name(left) != type_name(right) => return Err(Error::IncompatibleOperands),
        (Value::String(left), Value::String(right)) => Some(left.cmp(right)),
        (Value::Bool(left), Value::Bool(right)) => {
            matches!(operator, "==" | "!=").then(|| left.cmp(right))
        }
        _ if left.is_i64() => left.as_i64().partial_cmp(&right.as_i64()),
        _ => left.as_f64().partial_cmp(&right.as_f64()),
    };
    order.map(holds).ok_or(Error::InvalidOperand)
}
