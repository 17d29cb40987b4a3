//! How expressions spell property names that are not identifiers.

use std::borrow::Cow;

const RESERVED: [&str; 21] = [
    "as",
    "break",
    "const",
    "continue",
    "else",
    "false",
    "for",
    "function",
    "if",
    "import",
    "in",
    "let",
    "loop",
    "namespace",
    "null",
    "package",
    "return",
    "true",
    "var",
    "void",
    "while",
];

const ESCAPES: [(&str, &str); 4] =
    [("__", "__underscores__"), (".", "__dot__"), ("-", "__dash__"), ("/", "__slash__")];

pub(crate) fn is_reserved(word: &str) -> bool {
    RESERVED.contains(&word)
}

/// Whether `name` can be the name of a variable.
pub fn is_identifier(name: &str) -> bool {
    name.starts_with(|c: char| !c.is_ascii_digit())
        && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_')
        && !is_reserved(name)
}

pub(crate) fn escape(property: &str) -> String {
    if is_reserved(property) {
        return format!("__{property}__");
    }
    ESCAPES.iter().fold(property.to_owned(), |name, (plain, escaped)| name.replace(plain, escaped))
}

/// The property that a field name stands for, or `None` if it has an unknown escape.
pub(crate) fn unescape(field: &str) -> Option<Cow<'_, str>> {
    if !field.contains('_') {
        return Some(Cow::Borrowed(field));
    }
    let word = field.strip_prefix("__").and_then(|rest| rest.strip_suffix("__"));
    if let Some(word) = word.filter(|word| is_reserved(word)) {
        return Some(Cow::Borrowed(word));
    }
    let (mut property, mut rest) = (String::new(), field);
    while let Some(start) = rest.find("__") {
        property.push_str(&rest[..start]);
        rest = &rest[start..];
        match ESCAPES.iter().find(|(_, escaped)| rest.starts_with(escaped)) {
            Some((plain, escaped)) => {
                property.push_str(plain);
                rest = &rest[escaped.len()..];
            }
            // A single underscore before an escape.
            None if rest.starts_with("___") && !property.ends_with('_') => {
                property.push('_');
                rest = &rest[1..];
            }
            None => return None,
        }
    }
    Some(Cow::Owned(property + rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unescaping_reverses_escaping() {
        for name in ["a", "a_b", "a__b", "a___b", "a_-b", "a-_b", "x.io/y-z", "if", "__if__", "_"] {
            assert_eq!(unescape(&escape(name)).as_deref(), Some(name), "{}", escape(name));
        }
        assert_eq!(unescape("a__b"), None);
    }
}
