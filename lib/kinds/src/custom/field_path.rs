//! Paths that a definition names in its own schema, such as those of selectable fields.

use serde_json::Value;

use crate::validation::map;

/// The schema that a path leads to, and the path in one form. `brackets`: `['name']` may stand
/// in place of `.name`.
pub(super) fn resolve<'a>(
    path: &str,
    schema: &'a Value,
    brackets: bool,
) -> Result<(String, &'a Value), String> {
    let mut schema = schema;
    let mut resolved = String::new();
    let mut rest = path;
    while !rest.is_empty() {
        let name;
        (name, rest) = match token(rest) {
            (".", "") => return Err("unexpected end of JSON path".to_owned()),
            (".", rest) => {
                let (name, rest) = token(rest);
                (name.to_owned(), rest)
            }
            ("[", _) if !brackets => return Err("array notation is not allowed".to_owned()),
            ("[", rest) => bracket(rest)?,
            (other, _) => return Err(format!("expected [ or . but got: {other}")),
        };
        let missing = || "does not refer to a valid field".to_owned();
        (schema, resolved) = match (map(schema, "properties"), schema.get("additionalProperties")) {
            (Some(properties), _) if !properties.is_empty() => {
                let below = properties.get(&name).ok_or_else(missing)?;
                let point = if resolved.is_empty() { "" } else { "." };
                (below, format!("{resolved}{point}{name}"))
            }
            (_, Some(additional)) => (additional, format!("{resolved}[{name}]")),
            _ => return Err(missing()),
        };
    }
    Ok((resolved, schema))
}

/// The next delimiter, or the text up to it; a quoted text is one token.
fn token(text: &str) -> (&str, &str) {
    if let Some(quoted) = text.strip_prefix('\'') {
        let mut escaped = false;
        let end = quoted.find(|c| {
            let ends = c == '\'' && !escaped;
            escaped = c == '\\' && !escaped;
            ends
        });
        return text.split_at(end.map_or(text.len(), |end| end + 2));
    }
    let delimiter = |c: char| matches!(c, '.' | '[' | ']');
    match text.find(delimiter) {
        Some(0) => text.split_at(1),
        Some(at) => text.split_at(at),
        None => (text, ""),
    }
}

fn bracket(rest: &str) -> Result<(String, &str), String> {
    let end = || "unexpected end of JSON path".to_owned();
    let (quoted, rest) = token(rest);
    if quoted.is_empty() {
        return Err(end());
    }
    let inner = quoted.strip_prefix('\'').and_then(|text| text.strip_suffix('\''));
    let inner = inner.filter(|_| quoted.len() >= 2);
    let inner = inner.ok_or_else(|| format!("expected single quoted string but got {quoted}"))?;
    let name = inner.replace("\\'", "'").replace("\\\\", "\\");
    match token(rest) {
        ("]", rest) => Ok((name, rest)),
        ("", _) => Err(end()),
        (other, _) => Err(format!("expected ] but got {other}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn follows_the_schema() {
        let schema = json!({"properties": {"spec": {"properties": {
            "color": {"type": "string"},
            "a.b": {"type": "integer"},
            "map": {"additionalProperties": {"type": "boolean"}},
        }}}});
        for (path, brackets, expected) in [
            (".spec.color", false, Ok(("spec.color", "string"))),
            (".spec.map.k", false, Ok(("spec.map[k]", "boolean"))),
            (".spec['a.b']", true, Ok(("spec.a.b", "integer"))),
            (".spec.absent", false, Err("does not refer to a valid field")),
            (".spec.color.x", false, Err("does not refer to a valid field")),
            (".spec['color']", false, Err("array notation is not allowed")),
            ("spec", false, Err("expected [ or . but got: spec")),
            (".", false, Err("unexpected end of JSON path")),
            (".spec[color]", true, Err("expected single quoted string but got color")),
            (".spec['color'", true, Err("unexpected end of JSON path")),
            (".spec['", true, Err("expected single quoted string but got '")),
        ] {
            let found = resolve(path, &schema, brackets);
            let found = found
                .map(|(path, schema)| (path, schema["type"].as_str().unwrap_or("").to_owned()));
            let expected =
                expected.map(|(p, t)| (p.to_owned(), t.to_owned())).map_err(str::to_owned);
            assert_eq!(found, expected, "{path}");
        }
    }
}
