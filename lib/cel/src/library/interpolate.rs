//! `'%s has %d'.format([name, count])`

use data_encoding::HEXLOWER;

use super::Cost::Scan;
use super::Function;
use super::convert::to_text;
use crate::context::Context;
use crate::error::{EvalError, Result};
use crate::syntax::quote;
use crate::types::Type;
use crate::value::Value;

pub(super) const FUNCTIONS: &[Function] =
    &[("string.format(list<dyn>) -> string", Scan(1), format)];

const MAX_PRECISION_DIGITS: usize = 100;

enum Piece<'f> {
    Text(&'f str),
    Clause { verb: char, precision: usize },
}

/// Takes the next piece from `rest`.
fn next_piece<'f>(rest: &mut &'f str) -> Result<Piece<'f>> {
    let Some(clause) = rest.strip_prefix('%') else {
        let text;
        (text, *rest) = rest.split_at(rest.find('%').unwrap_or(rest.len()));
        return Ok(Piece::Text(text));
    };
    let invalid = |why: &str| EvalError::new(format!("could not parse formatting clause: {why}"));
    let after =
        clause.strip_prefix('.').map(|text| text.trim_start_matches(|c: char| c.is_ascii_digit()));
    let precision =
        after.map_or(Some(6), |after| clause[1..clause.len() - after.len()].parse().ok());
    let precision =
        precision.filter(|digits| *digits <= MAX_PRECISION_DIGITS).ok_or_else(|| {
            invalid(&format!("the precision must be a number of at most {MAX_PRECISION_DIGITS}"))
        })?;
    let mut chars = after.unwrap_or(clause).chars();
    let verb = chars.next().ok_or_else(|| EvalError::new("unexpected end of string"))?;
    *rest = chars.as_str();
    match verb {
        '%' if after.is_none() => Ok(Piece::Text("%")),
        's' | 'd' | 'f' | 'e' | 'b' | 'x' | 'X' | 'o' => Ok(Piece::Clause { verb, precision }),
        _ => Err(invalid(&format!("unrecognized formatting clause \"{verb}\""))),
    }
}

fn missing_argument(index: usize) -> EvalError {
    EvalError::new(format!("index {index} out of range"))
}

/// The verbs of `format`, if it is well-formed and takes this many arguments.
pub(crate) fn verbs(mut format: &str, given: usize) -> Result<Vec<char>> {
    let mut verbs = Vec::new();
    while !format.is_empty() {
        if let Piece::Clause { verb, .. } = next_piece(&mut format)? {
            verbs.push(verb);
        }
    }
    let expected = verbs.len();
    match given.cmp(&expected) {
        std::cmp::Ordering::Equal => Ok(verbs),
        std::cmp::Ordering::Less => Err(missing_argument(given)),
        std::cmp::Ordering::Greater => Err(EvalError::new(format!(
            "too many arguments supplied to string.format (expected {expected}, got {given})"
        ))),
    }
}

/// Checks that `verb` can format at least some values of this type.
pub(crate) fn check_type(verb: char, type_: &Type) -> Result<()> {
    match (verb, type_) {
        ('s', Type::Object(_) | Type::Opaque(_) | Type::Optional(_)) => {}
        ('s', _)
        | (_, Type::Dyn)
        | ('d' | 'b' | 'o' | 'x' | 'X', Type::Int | Type::Uint)
        | ('b', Type::Bool)
        | ('x' | 'X', Type::String | Type::Bytes)
        | ('f' | 'e', Type::Double | Type::String) => return Ok(()),
        _ => {}
    }
    Err(in_clause(wrong_type(verb, type_.name())))
}

fn in_clause(error: EvalError) -> EvalError {
    match error {
        EvalError::Failed(why) | EvalError::NoOverload(why) => {
            EvalError::new(format!("error during formatting: {why}"))
        }
        limit => limit,
    }
}

fn format<'a>(cx: &mut Context, args: &[Value<'a>]) -> Result<Value<'a>> {
    let (mut rest, mut out) = (args[0].as_str()?, String::new());
    let mut values = args[1].as_list()?.to_vec(cx)?.into_iter();
    while !rest.is_empty() {
        match next_piece(&mut rest)? {
            Piece::Text(text) => out.push_str(text),
            Piece::Clause { verb, precision } => {
                let value = values.next().ok_or_else(|| missing_argument(args[1].size()))?;
                let text = clause(cx, verb, precision, &value).map_err(in_clause)?;
                cx.allocate(text.len() + 64)?;
                out.push_str(&text);
            }
        }
    }
    cx.string(&out)
}

fn clause(cx: &mut Context, verb: char, precision: usize, value: &Value<'_>) -> Result<String> {
    let integer = match value {
        Value::Int(number) => Some((if *number < 0 { "-" } else { "" }, number.unsigned_abs())),
        Value::Uint(number) => Some(("", *number)),
        Value::Bool(flag) if verb == 'b' => Some(("", u64::from(*flag))),
        _ => None,
    };
    Ok(match (verb, integer, value) {
        ('s', _, Value::Optional(_) | Value::Opaque(_)) => {
            return Err(wrong_type(verb, value.type_name()));
        }
        ('s', _, Value::List(_) | Value::Map(_) | Value::Null | Value::Type(_)) => {
            nested(cx, value)?
        }
        ('s', ..) => text_of(value)?,
        ('d', Some((sign, digits)), _) => format!("{sign}{digits}"),
        ('b', Some((sign, digits)), _) => format!("{sign}{digits:b}"),
        ('o', Some((sign, digits)), _) => format!("{sign}{digits:o}"),
        ('x', Some((sign, digits)), _) => format!("{sign}{digits:x}"),
        ('x', _, Value::String(text)) => HEXLOWER.encode(text.as_bytes()),
        ('x', _, Value::Bytes(bytes)) => HEXLOWER.encode(bytes),
        ('X', ..) => clause(cx, 'x', precision, value)?.to_ascii_uppercase(),
        ('f' | 'e', _, Value::Double(number)) => float(verb, precision, *number),
        ('f' | 'e', _, Value::String(text))
            if matches!(&**text, "NaN" | "Infinity" | "-Infinity") =>
        {
            float(verb, precision, text.parse().unwrap_or(f64::NAN))
        }
        _ => return Err(wrong_type(verb, value.type_name())),
    })
}

fn text_of(value: &Value<'_>) -> Result<String> {
    to_text(value)
        .map_err(|why| EvalError::new(format!("could not convert argument \"{why}\" to string")))
}

fn wrong_type(verb: char, type_name: &str) -> EvalError {
    let rule = match verb {
        'd' => "decimal clause can only be used on integers",
        'b' => "only integers and bools can be formatted as binary",
        'o' => "octal clause can only be used on integers",
        'x' | 'X' => "only integers, byte buffers, and strings can be formatted as hex",
        'f' => "fixed-point clause can only be used on doubles",
        'e' => "scientific clause can only be used on doubles",
        _ => {
            "string clause can only be used on strings, bools, bytes, ints, doubles, maps, lists, \
             types, durations, and timestamps"
        }
    };
    EvalError::new(format!("{rule}, was given {type_name}"))
}

/// Numbers are written for the locale en-US, as kube-apiserver does.
fn float(verb: char, precision: usize, number: f64) -> String {
    let sign = if number < 0.0 { "-" } else { "" };
    if !number.is_finite() {
        return format!("{sign}{}", if number.is_nan() { "NaN" } else { "∞" });
    }
    if verb == 'e' {
        let text = format!("{number:.6e}");
        let (mantissa, exponent) = text.split_once('e').unwrap_or((&text, "0"));
        let (minus, digits) = exponent.strip_prefix('-').map_or(("", exponent), |rest| ("⁻", rest));
        let raise = |digit: char| "⁰¹²³⁴⁵⁶⁷⁸⁹".chars().nth(digit.to_digit(10)? as usize);
        let raised: String = format!("{digits:0>2}").chars().filter_map(raise).collect();
        return format!("{mantissa}×10{minus}{raised}");
    }
    let mut text = format!("{:.precision$}", number.abs());
    for comma in (1..text.find('.').unwrap_or(text.len())).rev().skip(2).step_by(3) {
        text.insert(comma, ',');
    }
    format!("{sign}{text}")
}

/// A value as it is written inside a list or a map.
fn nested(cx: &mut Context, value: &Value<'_>) -> Result<String> {
    let mut parts = Vec::new();
    let text = match value {
        Value::List(list) => {
            for item in list.to_vec(cx)? {
                parts.push((String::new(), nested(cx, &item)?));
            }
            enclose('[', parts, ']')
        }
        Value::Map(map) => {
            for (key, item) in map.entries(cx)? {
                if !matches!(
                    key,
                    Value::String(_) | Value::Bool(_) | Value::Int(_) | Value::Uint(_)
                ) {
                    let found = key.type_name();
                    return Err(EvalError::new(format!(
                        "no formatting function for map key of type {found}"
                    )));
                }
                parts.push((nested(cx, &key)? + ":", nested(cx, &item)?));
            }
            parts.sort_by(|(a, _), (b, _)| a[..a.len() - 1].cmp(&b[..b.len() - 1]));
            enclose('{', parts, '}')
        }
        scalar => nested_scalar(scalar)?,
    };
    cx.allocate(text.len() + 64)?;
    Ok(text)
}

fn enclose(open: char, parts: Vec<(String, String)>, close: char) -> String {
    let parts: Vec<String> = parts.into_iter().map(|(key, value)| key + &value).collect();
    format!("{open}{}{close}", parts.join(", "))
}

fn nested_scalar(value: &Value<'_>) -> Result<String> {
    Ok(match value {
        Value::Null => "null".to_owned(),
        Value::Type(name) => name.to_string(),
        Value::Bool(_) | Value::Int(_) | Value::Uint(_) => value.to_string(),
        Value::Double(number) if number.is_finite() => format!("{number:.6}"),
        Value::Double(_) | Value::String(_) => quote(&to_text(value)?),
        Value::Bytes(_) => format!("b{}", quote(&text_of(value)?)),
        Value::Timestamp(_) => format!("timestamp(\"{}\")", to_text(value)?),
        Value::Duration(_) => format!("duration(\"{}\")", to_text(value)?),
        _ => return Err(EvalError::new(format!("no formatting function for {value}"))),
    })
}
