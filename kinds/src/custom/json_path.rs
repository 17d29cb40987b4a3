//! The part of JSONPath that printer columns use: fields, indices, slices, `*`, `..` and filters.
//! Only the first value that a path leads to counts, as in upstream's tables.

use std::iter::Peekable;
use std::str::Chars;

use serde_json::Value;

/// Steps of one path, those of its filters included.
const MAX_STEPS: usize = 64;

#[derive(Debug, Clone, PartialEq)]
pub struct JsonPath(Box<[Step]>);

#[derive(Debug, Clone, PartialEq)]
enum Step {
    Field(Box<str>),
    /// From the end if negative.
    Index(i64),
    Slice(Option<i64>, Option<i64>),
    All,
    /// `..`: the value itself, and all below it.
    Descend,
    Filter(Box<Filter>),
}

/// `?(@.type=="Ready")`. Without an operator: the path leads somewhere.
#[derive(Debug, Clone, PartialEq)]
struct Filter {
    path: JsonPath,
    test: Option<(Operator, Value)>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Operator {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

const OPERATORS: [(&str, Operator); 6] = [
    ("==", Operator::Equal),
    ("!=", Operator::NotEqual),
    ("<=", Operator::LessOrEqual),
    (">=", Operator::GreaterOrEqual),
    ("<", Operator::Less),
    (">", Operator::Greater),
];

impl JsonPath {
    /// Reads `.spec.replicas` or `.status.conditions[?(@.type=="Ready")].status`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut steps = Vec::new();
        let mut rest = text.chars().peekable();
        while let Some(c) = rest.next() {
            if steps.len() >= MAX_STEPS {
                return Err(format!("has more than {MAX_STEPS} steps"));
            }
            match c {
                '.' => match rest.peek() {
                    None if steps.is_empty() => {}
                    None => return Err("ends with a point".to_owned()),
                    // Each one more would multiply the time that a table takes.
                    Some('.') if steps.contains(&Step::Descend) => {
                        return Err("has more than one recursive descent".to_owned());
                    }
                    Some('.') => steps.push(Step::Descend),
                    Some('[') => {}
                    Some('*') => {
                        rest.next();
                        steps.push(Step::All);
                    }
                    Some(_) => steps.push(Step::Field(field(&mut rest))),
                },
                '[' => steps.push(bracket(&inside(&mut rest)?)?),
                c => return Err(format!("unexpected {c:?}")),
            }
        }
        Ok(Self(steps.into()))
    }

    /// The first value that the path leads to.
    pub fn find<'a>(&self, value: &'a Value) -> Option<&'a Value> {
        first(&self.0, value)
    }
}

/// A name up to the next point or bracket; a backslash takes the next character as it is.
fn field(rest: &mut Peekable<Chars<'_>>) -> Box<str> {
    let mut name = String::new();
    while let Some(c) = rest.next_if(|c| !matches!(c, '.' | '[')) {
        name.extend(if c == '\\' { rest.next() } else { Some(c) });
    }
    name.into()
}

/// The text up to the closing bracket that belongs to the one just read.
fn inside(rest: &mut Peekable<Chars<'_>>) -> Result<String, String> {
    let (mut text, mut depth, mut quote) = (String::new(), 1, None);
    for c in rest.by_ref() {
        match (quote, c) {
            (Some(open), c) if c == open => quote = None,
            (None, '\'' | '"') => quote = Some(c),
            (None, '[') => depth += 1,
            (None, ']') => depth -= 1,
            _ => {}
        }
        if depth == 0 {
            return Ok(text);
        }
        text.push(c);
    }
    Err("unterminated array".to_owned())
}

fn bracket(text: &str) -> Result<Step, String> {
    let text = text.trim();
    if text == "*" {
        return Ok(Step::All);
    }
    if let Some(inner) = text.strip_prefix("?(").and_then(|rest| rest.strip_suffix(')')) {
        return Ok(Step::Filter(Box::new(filter(inner)?)));
    }
    if let Some(name) = unquoted(text) {
        return Ok(Step::Field(name.into()));
    }
    let invalid = || format!("invalid array index {text}");
    let number = |text: &str| text.trim().parse::<i64>().map_err(|_| invalid());
    if let Some((low, high)) = text.split_once(':') {
        let end = |text: &str| match text.trim() {
            "" => Ok(None),
            text => number(text).map(Some),
        };
        return Ok(Step::Slice(end(low)?, end(high)?));
    }
    number(text).map(Step::Index)
}

fn unquoted(text: &str) -> Option<&str> {
    let strip = |quote: char| text.strip_prefix(quote)?.strip_suffix(quote);
    strip('\'').or_else(|| strip('"'))
}

fn filter(text: &str) -> Result<Filter, String> {
    let path = |text: &str| {
        let path = text.trim().strip_prefix('@');
        let path = JsonPath::parse(path.ok_or(format!("a filter must begin with @: {text}"))?)?;
        match path.0.contains(&Step::Descend) {
            true => Err("has a recursive descent in a filter".to_owned()),
            false => Ok(path),
        }
    };
    // The first operator outside of quotes; the longer ones are looked for first.
    let mut quote = None;
    for (at, c) in text.char_indices() {
        match quote {
            Some(open) if c == open => quote = None,
            Some(_) => continue,
            None if matches!(c, '\'' | '"') => quote = Some(c),
            None => {
                let rest = &text[at..];
                let found = OPERATORS.iter().find(|(sign, _)| rest.starts_with(sign));
                let Some((sign, operator)) = found else { continue };
                let right = literal(rest[sign.len()..].trim())?;
                return Ok(Filter { path: path(&text[..at])?, test: Some((*operator, right)) });
            }
        }
    }
    Ok(Filter { path: path(text)?, test: None })
}

fn literal(text: &str) -> Result<Value, String> {
    if let Some(text) = unquoted(text) {
        return Ok(Value::from(text));
    }
    match serde_json::from_str(text) {
        Ok(value @ (Value::Bool(_) | Value::Number(_))) => Ok(value),
        _ => Err(format!("unrecognized literal {text}")),
    }
}

fn first<'a>(steps: &[Step], value: &'a Value) -> Option<&'a Value> {
    let Some((step, rest)) = steps.split_first() else { return Some(value) };
    match (step, value) {
        (Step::Field(name), Value::Object(object)) => first(rest, object.get(&**name)?),
        (Step::Index(at), Value::Array(list)) => first(rest, list.get(place(*at, list.len())?)?),
        (Step::Slice(low, high), Value::Array(list)) => {
            let end = |at: &Option<i64>, default: usize| {
                at.map_or(Some(default), |at| place(at, list.len())).unwrap_or(default)
            };
            let (low, high) = (end(low, 0), end(high, list.len()).min(list.len()));
            list.get(low..high)?.iter().find_map(|value| first(rest, value))
        }
        (Step::All, Value::Array(list)) => list.iter().find_map(|value| first(rest, value)),
        (Step::All, Value::Object(object)) => object.values().find_map(|value| first(rest, value)),
        (Step::Descend, Value::Array(list)) => {
            first(rest, value).or_else(|| list.iter().find_map(|value| first(steps, value)))
        }
        (Step::Descend, Value::Object(object)) => {
            first(rest, value).or_else(|| object.values().find_map(|value| first(steps, value)))
        }
        (Step::Filter(filter), Value::Array(list)) => {
            let chosen = list.iter().filter(|value| filter.accepts(value));
            chosen.into_iter().find_map(|value| first(rest, value))
        }
        _ => None,
    }
}

fn place(at: i64, length: usize) -> Option<usize> {
    let from_end = || length.checked_sub(usize::try_from(at.unsigned_abs()).ok()?);
    if at < 0 { from_end() } else { usize::try_from(at).ok() }
}

impl Filter {
    fn accepts(&self, value: &Value) -> bool {
        let Some(left) = self.path.find(value) else { return false };
        let Some((operator, right)) = &self.test else { return true };
        let order = match (left, right) {
            (Value::String(left), Value::String(right)) => Some(left.cmp(right)),
            (Value::Bool(left), Value::Bool(right)) => Some(left.cmp(right)),
            (Value::Number(left), Value::Number(right)) => {
                left.as_f64().zip(right.as_f64()).and_then(|(a, b)| a.partial_cmp(&b))
            }
            _ => None,
        };
        let Some(order) = order else { return false };
        match operator {
            Operator::Equal => order.is_eq(),
            Operator::NotEqual => order.is_ne(),
            Operator::Less => order.is_lt(),
            Operator::LessOrEqual => order.is_le(),
            Operator::Greater => order.is_gt(),
            Operator::GreaterOrEqual => order.is_ge(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn leads_to_the_first_value() {
        let object = json!({
            "metadata": {"annotations": {"a.b/c": "x"}},
            "spec": {"replicas": 3, "list": [{"n": 1}, {"n": 2}, {"n": 3}]},
            "status": {"conditions": [
                {"type": "Synced", "status": "False"}, {"type": "Ready", "status": "True"}]},
        });
        for (path, expected) in [
            (".spec.replicas", json!(3)),
            (".spec.absent", Value::Null),
            (".spec.list[1].n", json!(2)),
            (".spec.list[-1].n", json!(3)),
            (".spec.list[-9].n", Value::Null),
            (".spec.list[9].n", Value::Null),
            (".spec.list[1:].n", json!(2)),
            (".spec.list[*].n", json!(1)),
            (".spec.list.n", Value::Null),
            (".spec['replicas']", json!(3)),
            (".metadata.annotations.a\\.b/c", json!("x")),
            (".metadata.annotations['a.b/c']", json!("x")),
            (".status.conditions[?(@.type==\"Ready\")].status", json!("True")),
            (".status.conditions[?(@.type == 'Ready')].status", json!("True")),
            (".status.conditions[?(@.type!='Ready')].status", json!("False")),
            (".status.conditions[?(@.absent)].status", Value::Null),
            (".spec.list[?(@.n>1)].n", json!(2)),
            (".spec.list[?(@.n>=3)].n", json!(3)),
            (".spec.list[?(@.n=='1')].n", Value::Null),
            ("..replicas", json!(3)),
            (".spec..n", json!(1)),
            (".status..[1].type", json!("Ready")),
            ("..absent", Value::Null),
            (".", object.clone()),
        ] {
            let parsed = JsonPath::parse(path).unwrap_or_else(|why| panic!("{path}: {why}"));
            assert_eq!(parsed.find(&object).unwrap_or(&Value::Null), &expected, "{path}");
        }
    }

    #[test]
    fn refuses_what_it_cannot_follow() {
        for path in
            ["spec", "..a..x", ".a[?(@..b)]", ".spec[", ".a[?(x)]", ".a[?(@.b==c)]", ".a[b]", ".a."]
        {
            assert!(JsonPath::parse(path).is_err(), "{path}");
        }
        assert!(JsonPath::parse(&".a".repeat(1_000)).is_err());
    }
}
