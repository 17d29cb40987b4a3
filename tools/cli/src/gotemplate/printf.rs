//! Go's `printf`, with flags, width and precision.

use std::iter::Peekable;
use std::str::Chars;

use data_encoding::HEXLOWER;
use serde_json::Value;

use super::eval::Datum;
use crate::gojson;

/// The largest width or precision.
const MAX_WIDTH: usize = 10_000;

/// One `%` directive.
struct Directive {
    flags: String,
    width: usize,
    precision: Option<usize>,
    verb: char,
}

pub fn printf(format: &str, arguments: &[Datum<'_>]) -> String {
    let mut out = String::new();
    let mut arguments = arguments.iter();
    let mut chars = format.chars().peekable();
    while let Some(c) = chars.next() {
        if c != '%' {
            out.push(c);
            continue;
        }
        let flags = std::iter::from_fn(|| chars.next_if(|c| "-+ 0#".contains(*c))).collect();
        let width = digits(&mut chars);
        let precision = chars.next_if_eq(&'.').map(|_| digits(&mut chars));
        out.push_str(&match chars.next() {
            Some('%') => "%".to_owned(),
            None => "%!(NOVERB)".to_owned(),
            Some(verb) => match arguments.next() {
                Some(argument) => Directive { flags, width, precision, verb }.format(argument),
                None => format!("%!{verb}(MISSING)"),
            },
        });
    }
    let extra: Vec<String> = arguments.map(|extra| typed(extra, &extra.shown())).collect();
    if extra.is_empty() { out } else { format!("{out}%!(EXTRA {})", extra.join(", ")) }
}

fn digits(chars: &mut Peekable<Chars<'_>>) -> usize {
    let digits: String = std::iter::from_fn(|| chars.next_if(char::is_ascii_digit)).collect();
    digits.parse().unwrap_or(0).min(MAX_WIDTH)
}

/// How Go shows an argument that does not fit the format: `int64=7`.
fn typed(argument: &Datum<'_>, text: &str) -> String {
    match argument {
        Datum::Absent | Datum::Tree(Value::Null) => "<nil>".to_owned(),
        _ => format!("{}={text}", argument.type_name()),
    }
}

impl Directive {
    fn format(&self, argument: &Datum<'_>) -> String {
        let element = |value: &Value| match value {
            Value::Null => "<nil>".to_owned(),
            _ => self.format(&Datum::Tree(value)),
        };
        let text = match (self.verb, argument.plain()) {
            ('T', _) => Some(self.pad("", argument.type_name())),
            (_, Datum::Tree(Value::Array(items))) => {
                Some(format!("[{}]", items.iter().map(element).collect::<Vec<_>>().join(" ")))
            }
            (_, Datum::Tree(Value::Object(fields))) => {
                let field = |(key, value): (&String, &Value)| {
                    format!("{}:{}", self.format(&Datum::Text(key.into())), element(value))
                };
                Some(format!("map[{}]", fields.iter().map(field).collect::<Vec<_>>().join(" ")))
            }
            (_, Datum::Int(number)) => self.integer(number),
            (_, Datum::Float(number)) => self.float(number),
            (_, Datum::Text(text)) => self.string(&text),
            ('v' | 't', Datum::Bool(on)) => Some(self.pad("", &on.to_string())),
            ('v', _) => Some(self.pad("", "<nil>")),
            _ => None,
        };
        text.unwrap_or_else(|| {
            format!("%!{}({})", self.verb, typed(argument, &self.pad("", &argument.shown())))
        })
    }

    fn integer(&self, number: i64) -> Option<String> {
        let (size, least) = (number.unsigned_abs(), self.precision.unwrap_or(1));
        let (prefix, digits) = match self.verb {
            'v' | 'd' => ("", format!("{size:0least$}")),
            'x' => ("0x", format!("{size:0least$x}")),
            'X' => ("0X", format!("{size:0least$X}")),
            'o' => ("0", format!("{size:0least$o}")),
            'b' => ("0b", format!("{size:0least$b}")),
            'c' => {
                let character = u32::try_from(number).ok().and_then(char::from_u32);
                return Some(self.pad("", &character.unwrap_or('\u{fffd}').to_string()));
            }
            _ => return None,
        };
        let prefix = if self.flags.contains('#') { prefix } else { "" };
        Some(self.pad(self.sign(number < 0), &format!("{prefix}{digits}")))
    }

    fn float(&self, number: f64) -> Option<String> {
        let (size, decimals) = (number.abs(), self.precision.unwrap_or(6));
        let digits = match self.verb {
            'v' | 'g' if self.precision.is_none() => gojson::float(size),
            'f' | 'F' => format!("{size:.decimals$}"),
            'e' => gojson::exponent(&format!("{size:.decimals$e}"), 2),
            _ => return None,
        };
        Some(self.pad(self.sign(number.is_sign_negative()), &digits))
    }

    fn string(&self, text: &str) -> Option<String> {
        let text: String = text.chars().take(self.precision.unwrap_or(usize::MAX)).collect();
        let text = match self.verb {
            'v' | 's' => text,
            'q' => format!("\"{}\"", text.chars().map(escaped).collect::<String>()),
            'x' => HEXLOWER.encode(text.as_bytes()),
            _ => return None,
        };
        Some(self.pad("", &text))
    }

    fn sign(&self, negative: bool) -> &'static str {
        match negative {
            true => "-",
            false if self.flags.contains('+') && self.verb != 'v' => "+",
            false if self.flags.contains(' ') => " ",
            false => "",
        }
    }

    fn pad(&self, sign: &str, text: &str) -> String {
        let width = self.width.saturating_sub(sign.len());
        if self.flags.contains('-') {
            format!("{sign}{text:<width$}")
        } else if self.flags.contains('0') {
            format!("{sign}{text:0>width$}")
        } else {
            format!("{:>1$}", [sign, text].concat(), self.width)
        }
    }
}

/// A character inside `%q`.
fn escaped(c: char) -> String {
    match c {
        '"' | '\\' => format!("\\{c}"),
        '\x07'..='\r' => format!("\\{}", char::from(b"abtnvfr"[c as usize - 7])),
        _ if c.is_ascii_control() => format!("\\x{:02x}", u32::from(c)),
        _ if c.is_control() => format!("\\u{:04x}", u32::from(c)),
        _ => c.to_string(),
    }
}
