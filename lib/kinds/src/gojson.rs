//! Values as Go writes them. What other programs compare byte by byte, such as the record of the
//! last apply, must be what kubectl writes.

use std::io::{self, Write};

use serde::Serialize;
use serde_json::Value;
use serde_json::ser::{Formatter, Serializer};
use skiff_proto::Quantity;

/// One line of JSON, as `encoding/json` has it.
pub fn text(value: &Value) -> String {
    let mut bytes = Vec::new();
    // Writing a tree to memory cannot fail.
    let _ = value.serialize(&mut Serializer::with_formatter(&mut bytes, Numbers));
    escaped(&String::from_utf8_lossy(&bytes))
}

/// JSON indented by four spaces and ended by a newline, as kubectl prints it.
pub fn indented(value: &Value) -> String {
    let mut out = String::new();
    indent(value, "\n", &mut out);
    out + "\n"
}

/// `newline` ends a line and indents the next one to the level of `value`.
fn indent(value: &Value, newline: &str, out: &mut String) {
    let (open, members, close): (_, Vec<_>, _) = match value {
        Value::Array(items) if !items.is_empty() => {
            ('[', items.iter().map(|item| (None, item)).collect(), ']')
        }
        Value::Object(fields) if !fields.is_empty() => {
            ('{', fields.iter().map(|(key, field)| (Some(key), field)).collect(), '}')
        }
        _ => return out.push_str(&text(value)),
    };
    let inner = format!("{newline}    ");
    for (position, (key, member)) in members.into_iter().enumerate() {
        out.push(if position == 0 { open } else { ',' });
        out.push_str(&inner);
        if let Some(key) = key {
            out.push_str(&text(&key.as_str().into()));
            out.push_str(": ");
        }
        indent(member, &inner, out);
    }
    out.push_str(newline);
    out.push(close);
}

/// What Go escapes beyond the rules of JSON, so that a text may stand in a page of HTML. None of
/// these characters stands outside of strings.
pub fn escaped(json: &str) -> String {
    let mut text = String::with_capacity(json.len());
    for c in json.chars() {
        match c {
            '<' => text.push_str("\\u003c"),
            '>' => text.push_str("\\u003e"),
            '&' => text.push_str("\\u0026"),
            '\u{2028}' => text.push_str("\\u2028"),
            '\u{2029}' => text.push_str("\\u2029"),
            c => text.push(c),
        }
    }
    text
}

struct Numbers;

impl Formatter for Numbers {
    fn write_f64<W: ?Sized + Write>(&mut self, writer: &mut W, value: f64) -> io::Result<()> {
        let size = value.abs();
        let plain = size == 0.0 || (1e-6..1e21).contains(&size);
        writer.write_all(
            if plain { format!("{value}") } else { exponent(&format!("{value:e}"), 1) }.as_bytes(),
        )
    }
}

/// Rewrites Rust's `1e21` as `1e+21`, with at least `digits` digits in the exponent.
pub fn exponent(text: &str, digits: usize) -> String {
    let (number, power) = text.split_once('e').unwrap_or((text, "0"));
    let (sign, power) = power.strip_prefix('-').map_or(('+', power), |power| ('-', power));
    format!("{number}e{sign}{power:0>digits$}")
}

/// An amount as `resource.Quantity` writes it: `1000m` is `1`. `None`: the text is no amount.
pub fn quantity(text: &str) -> Option<String> {
    Some(Quantity::parse(text)?.plus(&Quantity::default()).to_string())
}

/// A value as `%v` prints it: `map[a:1 b:[x y]]`.
pub fn shown(value: &Value) -> String {
    match value {
        Value::Null => "<nil>".to_owned(),
        Value::String(text) => text.clone(),
        Value::Array(items) => {
            format!("[{}]", items.iter().map(shown).collect::<Vec<_>>().join(" "))
        }
        Value::Object(fields) => {
            let field = |(key, value): (&String, &Value)| format!("{key}:{}", shown(value));
            format!("map[{}]", fields.iter().map(field).collect::<Vec<_>>().join(" "))
        }
        Value::Number(number) if number.is_f64() => float(number.as_f64().unwrap_or_default()),
        other => other.to_string(),
    }
}

/// The name of a JSON type in the errors of Go's decoder.
pub fn json_type(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "bool",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

/// The Go type that holds a value of an unstructured object.
pub fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Null => "<nil>",
        Value::Bool(_) => "bool",
        Value::Number(number) if number.is_i64() => "int64",
        Value::Number(_) => "float64",
        Value::String(_) => "string",
        Value::Array(_) => "[]interface {}",
        Value::Object(_) => "map[string]interface {}",
    }
}

/// Resolves the escapes between the quotes of a Go string literal. `None` if one is invalid.
pub fn unescape(mut rest: &str, quote: char) -> Option<String> {
    let mut bytes = Vec::new();
    while let Some((plain, escape)) = rest.split_once('\\') {
        bytes.extend(plain.bytes());
        let number = |start: usize, end: usize, radix: u32| {
            let digits = escape.get(start..end).filter(|digits| !digits.starts_with('+'))?;
            Some((u32::from_str_radix(digits, radix).ok()?, end))
        };
        let letter = escape.chars().next()?;
        let (code, length) = match letter {
            'x' => number(1, 3, 16)?,
            'u' => number(1, 5, 16)?,
            'U' => number(1, 9, 16)?,
            '0'..='7' => number(0, 3, 8)?,
            _ if letter == quote || letter == '\\' => (letter.into(), 1),
            // Their codes are 7 to 13.
            _ => (7 + "abtnvfr".find(letter)? as u32, 1),
        };
        match letter {
            'u' | 'U' => bytes.extend(char::from_u32(code)?.to_string().bytes()),
            _ => bytes.push(u8::try_from(code).ok()?),
        }
        rest = &escape[length..];
    }
    bytes.extend(rest.bytes());
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

/// A float as `%v` prints it: `3`, `0.5`, and from a million on `1e+06`.
pub fn float(value: f64) -> String {
    let size = value.abs();
    let plain = size == 0.0 || (1e-4..1e6).contains(&size);
    if plain { format!("{value}") } else { exponent(&format!("{value:e}"), 2) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Each as Go 1.24 writes it.
    #[test]
    fn texts_and_numbers_as_go_has_them() {
        let value = json!({"b": "<a & b>\n\t\"\\\u{8}\u{c}\u{1}\u{7f}ä\u{2028}", "a": [1, 1.5, null, true]});
        assert_eq!(
            text(&value),
            "{\"a\":[1,1.5,null,true],\"b\":\"\\u003ca \\u0026 b\\u003e\\n\\t\\\"\\\\\\b\\f\\u0001\u{7f}ä\\u2028\"}"
        );
        for (number, expected) in [
            (1e21, "1e+21"),
            (1e20, "100000000000000000000"),
            (1.5e-7, "1.5e-7"),
            (0.000001, "0.000001"),
        ] {
            assert_eq!(text(&json!(number)), expected);
        }
    }

    #[test]
    fn amounts_in_their_shortest_form() {
        for (text, expected) in [
            ("1000m", "1"),
            ("0.5", "500m"),
            ("1024Mi", "1Gi"),
            ("64Mi", "64Mi"),
            ("0", "0"),
            ("1e3", "1k"),
        ] {
            assert_eq!(quantity(text).as_deref(), Some(expected), "{text}");
        }
        assert_eq!(quantity("much"), None);
    }

    #[test]
    fn values_as_go_prints_them() {
        let value = json!({"b": [1, "x"], "a": {"k": null}});
        assert_eq!(shown(&value), "map[a:map[k:<nil>] b:[1 x]]");
        for (number, expected) in [
            (3.0, "3"),
            (0.5, "0.5"),
            (999999.0, "999999"),
            (1e6, "1e+06"),
            (1234567.0, "1.234567e+06"),
            (0.00001, "1e-05"),
        ] {
            assert_eq!(float(number), expected);
        }
    }
}
