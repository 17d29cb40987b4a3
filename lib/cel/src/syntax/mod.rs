//! Text formats as Go and Kubernetes read them. Schema validation shares them with the libraries.

mod regex;
pub mod time;
mod url;

use std::fmt::Write;

pub use self::regex::{Regex, RegexError};
pub use url::{Url, UrlError};

/// Groups of 8, 4, 4, 4 and 12 hexadecimal digits, with or without each dash.
pub fn is_uuid(text: &str, version: Option<char>) -> bool {
    let mut digits = String::with_capacity(32);
    let mut rest = text;
    for (at, length) in [8, 4, 4, 4, 12].into_iter().enumerate() {
        if at > 0 {
            rest = rest.strip_prefix('-').unwrap_or(rest);
        }
        let Some(group) = rest.get(..length) else { return false };
        if !group.bytes().all(|b| b.is_ascii_hexdigit()) {
            return false;
        }
        digits.push_str(group);
        rest = &rest[length..];
    }
    let (Some(kind), Some(variant)) = (digits.chars().nth(12), digits.chars().nth(16)) else {
        return false;
    };
    let fits = match version {
        None => true,
        Some('3') => kind == '3',
        Some(version) => kind == version && "89abAB".contains(variant),
    };
    rest.is_empty() && fits
}

/// Standard base64 with padding, of at least one byte.
pub fn is_base64(text: &str) -> bool {
    let digits = text.trim_end_matches('=');
    let padding = text.len() - digits.len();
    let plain = |b: u8| b.is_ascii_alphanumeric() || b == b'+' || b == b'/';
    !digits.is_empty() && padding <= 2 && text.len().is_multiple_of(4) && digits.bytes().all(plain)
}

/// Go's `%g`.
pub(crate) fn format_float(number: f64) -> String {
    if number.is_infinite() {
        return if number > 0.0 { "+Inf" } else { "-Inf" }.to_owned();
    }
    let scientific = format!("{number:e}");
    match scientific.split_once('e').map(|(digits, power)| (digits, power.parse::<i32>())) {
        Some((digits, Ok(power @ (..-4 | 6..)))) => format!("{digits}e{power:+03}"),
        _ => number.to_string(),
    }
}

/// Go's `%q`.
pub(crate) fn quote(text: &str) -> String {
    let mut quoted = String::from('"');
    for c in text.chars() {
        match c {
            '\x07'..='\r' => quoted.extend(['\\', b"abtnvfr"[c as usize - 7].into()]),
            '\\' | '"' => quoted.extend(['\\', c]),
            _ if c.is_ascii_control() => _ = write!(quoted, "\\x{:02x}", c as u32),
            _ => quoted.push(c),
        }
    }
    quoted + "\""
}
