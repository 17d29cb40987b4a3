//! Types, texts and numbers.

use serde_json::{Number, Value};

use super::Checker;
use crate::custom::formats::Format;
use crate::custom::schema::{Bound, Checks, Shape, Type};
use crate::gojson;
use crate::path::Path;

/// The largest number up to which every integer has a floating-point number of its own.
const MAX_WHOLE_FLOAT: f64 = 9_007_199_254_740_991.0;

/// Whether two values are the same, numbers by what they count.
pub(super) fn same(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Number(a), Value::Number(b)) => a == b || a.as_f64() == b.as_f64(),
        _ => a == b,
    }
}

/// The shape of a value, and the format that upstream gives numbers of its kind.
fn found(value: &Value) -> (Shape, &'static str) {
    match value {
        Value::Null => (Shape::Any, ""),
        Value::Bool(_) => (Shape::Boolean, ""),
        Value::String(_) => (Shape::String, ""),
        Value::Number(number) if number.is_i64() => (Shape::Integer, "int64"),
        Value::Number(_) => (Shape::Number, "float64"),
        Value::Array(_) => (Shape::Array, ""),
        Value::Object(_) => (Shape::Object, ""),
    }
}

/// A floating-point number that stands for an integer, a rounding error aside.
fn is_whole(number: f64) -> bool {
    const EPSILON: f64 = 1e-9;
    if !number.is_finite() || number.abs() > MAX_WHOLE_FLOAT {
        return false;
    }
    let difference = (number - number.trunc()).abs();
    difference == 0.0 || difference / (number.abs() + number.trunc().abs()) < EPSILON
}

fn float_of(value: &Value) -> Option<f64> {
    value.as_f64().filter(|_| value.is_f64() || !value.is_i64())
}

impl Checker<'_> {
    pub(super) fn type_(
        &mut self,
        type_: &Type,
        checks: Option<&Checks>,
        value: &Value,
        path: &Path<'_>,
    ) {
        let format = checks.and_then(|checks| checks.format);
        let untyped = type_.shape == Shape::Any && !type_.int_or_string;
        if untyped && format.is_none() {
            return;
        }
        let expected = if type_.int_or_string { "integer,string" } else { type_.shape.name() };
        self.matches += 1;
        if value.is_null() {
            if !untyped && !type_.nullable {
                self.wrong_type(path, expected, "null");
            }
            return;
        }
        let (shape, kind) = found(value);
        let accepts = |wanted: Shape| {
            type_.shape == wanted && !type_.int_or_string
                || type_.int_or_string && matches!(wanted, Shape::Integer | Shape::String)
        };
        let whole = || float_of(value).is_some_and(is_whole) && accepts(Shape::Integer);
        let fits = accepts(shape)
            || shape == Shape::Integer && accepts(Shape::Number)
            || whole()
            || untyped && matches!(shape, Shape::String | Shape::Array);
        if fits {
            self.matches += 1;
            return;
        }
        match format {
            // Upstream tells formats apart, where the value has a shape that knows some.
            Some(format) if !matches!(shape, Shape::String | Shape::Array) => {
                self.wrong_type(path, format.name(), kind);
            }
            _ => self.wrong_type(path, expected, shape.name()),
        }
    }

    pub(super) fn text(&mut self, checks: Option<&Checks>, text: &str, path: &Path<'_>) {
        self.matches += 1;
        let Some(checks) = checks else { return };
        let mut length = None;
        let mut length = || *length.get_or_insert_with(|| text.chars().count() as i64);
        let sizes = checks.sizes.as_deref();
        if let Some(max) = sizes.and_then(|sizes| sizes.max_length)
            && length() > max
        {
            let bytes = if max == 1 { "byte" } else { "bytes" };
            self.fail(path, "FieldValueTooLong", |_| {
                format!("Too long: may not be more than {max} {bytes}")
            });
        } else if let Some(min) = sizes.and_then(|sizes| sizes.min_length)
            && length() < min
        {
            self.invalid(path, &text.into(), |place| {
                format!("{place} in body should be at least {min} chars long")
            });
        } else if let Some(pattern) = &checks.pattern
            && !pattern.matches(text)
        {
            self.invalid(path, &text.into(), |place| {
                format!("{place} in body should match '{}'", pattern.text())
            });
        }
        if let Some(format) = checks.format {
            self.matches += 1;
            if !format.accepts(text) {
                self.wrong_type_text(path, format, text);
            }
        }
    }

    fn wrong_type_text(&mut self, path: &Path<'_>, format: Format, text: &str) {
        let shown = crate::custom::errors::shown(&text.into());
        self.fail(path, "FieldValueTypeInvalid", |place| {
            let format = format.name();
            format!("Invalid value: {shown}: {place} in body must be of type {format}: {shown}")
        });
    }

    pub(super) fn number(
        &mut self,
        type_: &Type,
        checks: Option<&Checks>,
        value: &Value,
        path: &Path<'_>,
    ) {
        self.matches += 2;
        let range = Range { type_, format: checks.and_then(|checks| checks.format) };
        self.in_range(range, value, "Checked", path);
        let Some(numbers) = checks.and_then(|checks| checks.numbers.as_deref()) else { return };
        if let Some(factor) = numbers.multiple_of {
            let fits = self.in_range(range, &float(factor.0), "MultipleOf", path);
            self.multiple(value, factor.0, fits, path);
        }
        if let Some(bound) = numbers.minimum {
            let fits = self.in_range(range, &float(bound.value.0), "Minimum boundary", path);
            self.bounded(value, bound, fits, path, false);
        }
        if let Some(bound) = numbers.maximum {
            let fits = self.in_range(range, &float(bound.value.0), "Maximum boundary", path);
            self.bounded(value, bound, fits, path, true);
        }
    }

    /// Whether a number, of the object or of the schema, fits the format.
    fn in_range(&mut self, range: Range<'_>, value: &Value, what: &str, path: &Path<'_>) -> bool {
        let fits = range.holds(value);
        if !fits {
            let (type_, format) = (range.type_.shape.name(), range.format);
            let format = format.map_or_else(
                || "(default format)".to_owned(),
                |format| format!("with format {}", format.name()),
            );
            self.invalid_somewhere(path, |place| {
                format!("{what} value must be of type {type_} {format} in {place}")
            });
        }
        fits
    }

    /// Integers are compared as such; `whole`: the bound is one of the type's numbers.
    fn bounded(&mut self, value: &Value, bound: Bound, whole: bool, path: &Path<'_>, max: bool) {
        let limit = bound.value.0;
        let broken = |order: std::cmp::Ordering| {
            let beyond = if max { order.is_gt() } else { order.is_lt() };
            beyond || bound.exclusive && order.is_eq()
        };
        // A conversion of a number beyond the largest integer stops at that.
        let (broken, shown) = match value.as_i64().filter(|_| whole) {
            Some(number) => (broken(number.cmp(&(limit as i64))), (limit as i64).to_string()),
            None => {
                let number = value.as_f64().unwrap_or(0.0);
                (number.partial_cmp(&limit).is_some_and(broken), gojson::float(limit))
            }
        };
        if broken {
            let words = match (max, bound.exclusive) {
                (true, false) => "less than or equal to",
                (true, true) => "less than",
                (false, false) => "greater than or equal to",
                (false, true) => "greater than",
            };
            self.invalid(path, value, |place| format!("{place} in body should be {words} {shown}"));
        }
    }

    fn multiple(&mut self, value: &Value, factor: f64, whole: bool, path: &Path<'_>) {
        let (factor, is_multiple, shown) = match value.as_i64().filter(|_| whole) {
            Some(number) => {
                let whole = factor as i64;
                let multiple = whole > 0 && number % whole == 0;
                (whole as f64, multiple, whole.to_string())
            }
            None => {
                let number = value.as_f64().unwrap_or(0.0);
                let times = if factor < 1.0 { 1.0 / factor * number } else { number / factor };
                (factor, is_whole(times), gojson::float(factor))
            }
        };
        if factor <= 0.0 {
            self.invalid(path, &float(factor), |place| {
                format!("factor MultipleOf declared for {place} must be positive: {shown}")
            });
        } else if !is_multiple {
            self.invalid(path, value, |place| {
                format!("{place} in body should be a multiple of {shown}")
            });
        }
    }
}

fn float(number: f64) -> Value {
    Number::from_f64(number).map_or(Value::Null, Value::Number)
}

/// The numbers that a type can hold.
#[derive(Clone, Copy)]
struct Range<'a> {
    type_: &'a Type,
    format: Option<Format>,
}

impl Range<'_> {
    fn holds(self, value: &Value) -> bool {
        let number = value.as_f64().unwrap_or(0.0);
        let integer = || value.as_i64().or_else(|| is_exact(number).then_some(number as i64));
        match (self.type_.shape, self.format) {
            // Upstream looks no closer when there are two types.
            _ if self.type_.int_or_string => true,
            (Shape::Integer, Some(Format::Int32)) => {
                integer().is_some_and(|n| i32::try_from(n).is_ok())
            }
            (Shape::Integer, _) => integer().is_some(),
            (Shape::Number, Some(Format::Float)) => number.abs() <= f64::from(f32::MAX),
            _ => true,
        }
    }
}

/// A floating-point number that prints as an integer which fits 64 bits.
fn is_exact(number: f64) -> bool {
    const LIMIT: f64 = 9_223_372_036_854_775_808.0;
    number.trunc() == number && (-LIMIT..LIMIT).contains(&number)
}
