//! The functions of templates: Go's own, and the two that kubectl adds.

use std::borrow::Cow;
use std::cmp::Ordering;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use super::eval::Datum;
use super::printf::printf;

const KNOWN: [&str; 19] = [
    "and",
    "or",
    "not",
    "len",
    "index",
    "slice",
    "print",
    "println",
    "printf",
    "html",
    "eq",
    "ne",
    "lt",
    "le",
    "gt",
    "ge",
    "exists",
    "base64decode",
    "urlquery",
];

pub fn is_known(name: &str) -> bool {
    KNOWN.contains(&name)
}

pub fn call<'a>(name: &str, arguments: &[Datum<'a>]) -> Result<Datum<'a>, String> {
    let wrong = || format!("wrong number of args for {name}: {}", arguments.len());
    let first = || arguments.first().ok_or_else(wrong);
    let text = |text: String| Datum::Text(Cow::Owned(text));
    Ok(match name {
        // What decides has been returned already.
        "and" | "or" => arguments.last().ok_or_else(wrong)?.clone(),
        "not" => Datum::Bool(!first()?.is_true()),
        "len" => Datum::Int(length(first()?)?),
        "index" => {
            let mut value = first()?.clone();
            for key in &arguments[1..] {
                value = index(&value, key)?;
            }
            value
        }
        "slice" => text(slice(first()?, &arguments[1..])?),
        "print" => text(print(arguments)),
        "println" => {
            let all: Vec<String> = arguments.iter().map(Datum::shown).collect();
            text(all.join(" ") + "\n")
        }
        "printf" => match first()?.plain() {
            Datum::Text(format) => text(printf(&format, &arguments[1..])),
            _ => return Err("wrong type for value; expected string".to_owned()),
        },
        "html" => text(html(&print(arguments))),
        "urlquery" => text(url_query(&print(arguments))),
        "exists" => {
            let mut value = first()?.clone();
            for key in &arguments[1..] {
                value = index(&value, key).unwrap_or(Datum::Absent);
            }
            Datum::Bool(value != Datum::Absent)
        }
        "base64decode" => {
            let bytes = STANDARD.decode(first()?.shown());
            text(
                String::from_utf8_lossy(&bytes.map_err(|e| format!("base64 decode failed: {e}"))?)
                    .into_owned(),
            )
        }
        "eq" => {
            let value = first()?;
            let others = arguments.get(1..).filter(|others| !others.is_empty());
            Datum::Bool(others.ok_or_else(wrong)?.iter().any(|other| equal(value, other)))
        }
        _ => {
            let [left, right] = arguments else { return Err(wrong()) };
            if name == "ne" {
                return Ok(Datum::Bool(!equal(left, right)));
            }
            let order = order(left, right).ok_or("incompatible types for comparison")?;
            Datum::Bool(match name {
                "lt" => order == Ordering::Less,
                "le" => order != Ordering::Greater,
                "gt" => order == Ordering::Greater,
                _ => order != Ordering::Less,
            })
        }
    })
}

fn number(value: &Datum<'_>) -> Option<f64> {
    match value.plain() {
        Datum::Int(number) => Some(number as f64),
        Datum::Float(number) => Some(number),
        _ => None,
    }
}

/// Unlike in Go, an integer can be compared with a float.
fn order(left: &Datum<'_>, right: &Datum<'_>) -> Option<Ordering> {
    match (left.plain(), right.plain()) {
        (Datum::Int(left), Datum::Int(right)) => Some(left.cmp(&right)),
        (Datum::Text(left), Datum::Text(right)) => Some(left.cmp(&right)),
        _ => number(left)?.partial_cmp(&number(right)?),
    }
}

fn equal(left: &Datum<'_>, right: &Datum<'_>) -> bool {
    let none = |value: &Datum<'_>| matches!(value, Datum::Absent | Datum::Tree(Value::Null));
    match order(left, right) {
        Some(order) => order == Ordering::Equal,
        None => left.plain() == right.plain() || none(left) && none(right),
    }
}

fn length(value: &Datum<'_>) -> Result<i64, String> {
    let length = match value.plain() {
        Datum::Text(text) => text.len(),
        Datum::Tree(Value::Array(items)) => items.len(),
        Datum::Tree(Value::Object(fields)) => fields.len(),
        Datum::Absent | Datum::Tree(Value::Null) => return Err("len of nil pointer".to_owned()),
        other => return Err(format!("len of {}", other.shown())),
    };
    Ok(length as i64)
}

fn place(key: &Datum<'_>) -> Option<usize> {
    let number = number(key)?;
    (number >= 0.0 && number.fract() == 0.0).then_some(number as usize)
}

fn index<'a>(value: &Datum<'a>, key: &Datum<'_>) -> Result<Datum<'a>, String> {
    match (value, key.plain()) {
        (Datum::Tree(Value::Object(fields)), Datum::Text(key)) => {
            Ok(fields.get(key.as_ref()).map_or(Datum::Absent, Datum::Tree))
        }
        (Datum::Tree(Value::Array(items)), key) => {
            let item = place(&key).and_then(|at| items.get(at)).map(Datum::Tree);
            item.ok_or_else(|| format!("index out of range: {}", key.shown()))
        }
        (Datum::Absent | Datum::Tree(Value::Null), _) => Err("index of untyped nil".to_owned()),
        (other, _) => Err(format!("can't index item of {}", other.shown())),
    }
}

fn slice(value: &Datum<'_>, bounds: &[Datum<'_>]) -> Result<String, String> {
    let Datum::Text(text) = value.plain() else {
        return Err("only strings can be sliced".to_owned());
    };
    let bound = |n: usize, default| bounds.get(n).map_or(Some(default), place);
    let part = bound(0, 0).zip(bound(1, text.len())).and_then(|(from, to)| text.get(from..to));
    part.map(str::to_owned).ok_or_else(|| "index out of range".to_owned())
}

/// Spaces stand only between two that are no texts.
fn print(arguments: &[Datum<'_>]) -> String {
    let mut out = String::new();
    let mut after_text = true;
    for argument in arguments {
        let is_text = matches!(argument.plain(), Datum::Text(_));
        if !is_text && !after_text {
            out.push(' ');
        }
        out.push_str(&argument.shown());
        after_text = is_text;
    }
    out
}

fn html(text: &str) -> String {
    let pairs = [("&", "&amp;"), ("'", "&#39;"), ("<", "&lt;"), (">", "&gt;"), ("\"", "&#34;")];
    pairs.iter().fold(text.to_owned(), |text, (plain, safe)| text.replace(plain, safe))
}

fn url_query(text: &str) -> String {
    let mut out = String::new();
    for byte in text.bytes() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'_' | b'.' | b'~' => {
                out.push(char::from(byte));
            }
            b' ' => out.push('+'),
            byte => out.push_str(&format!("%{byte:02X}")),
        }
    }
    out
}
