//! kubectl's JSONPath templates: `{.items[*].metadata.name}`, `{range .items[*]}...{end}`,
//! filters `[?(@.type=="Ready")]`, indexes, slices and unions, `..name`, quoted text.
//! Shape: the "JSONPath Support" page of the Kubernetes documentation.

use serde_json::Value;

use crate::gojson;

/// Ranges and filters within each other: each takes stack to read and to walk.
const MAX_NESTING: usize = 50;

/// A parsed template.
#[derive(Debug, Clone, PartialEq)]
pub struct Template {
    text: String,
    parts: Vec<Part>,
    /// For `check`: a key that nothing has is a fault.
    pub strict: bool,
}

#[derive(Debug, Clone, PartialEq)]
enum Part {
    Text(String),
    Path(Vec<Step>),
    Range(Vec<Step>, Vec<Part>),
}

#[derive(Debug, Clone, PartialEq)]
enum Step {
    Field(String),
    Wildcard,
    Recursive(String),
    Index(i64),
    /// Start, end and step.
    Slice(Option<i64>, Option<i64>, usize),
    /// `['a.b', 'c']`: all that the first path finds, then all that the second finds.
    Union(Vec<Vec<Step>>),
    Filter {
        path: Vec<Step>,
        test: Option<(Operator, Value)>,
    },
    /// `$`: back to the whole document.
    Root,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Operator {
    Equal,
    NotEqual,
    Less,
    LessEqual,
    Greater,
    GreaterEqual,
}

impl Template {
    /// A bare path such as `.metadata.name` is taken as `{.metadata.name}`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let braced = if text.contains('{') { text.to_owned() } else { format!("{{{text}}}") };
        let mut tokens = tokens(&braced)?.into_iter();
        let parts = block(&mut tokens, 0)?;
        Ok(Self { text: text.to_owned(), parts, strict: false })
    }

    /// A path alone, as columns and sorting take it: `.metadata.name`, `metadata.name` or
    /// `{.metadata.name}`.
    pub fn path(text: &str) -> Result<Self, String> {
        let bare = text.trim();
        let bare = bare.strip_prefix('{').and_then(|b| b.strip_suffix('}')).unwrap_or(bare);
        if bare.is_empty() || bare.contains(['{', '}']) {
            return Err(format!(
                "unexpected path string, expected a 'name1.name2' or '.name1.name2' or '{{name1.name2}}' or '{{.name1.name2}}': {text:?}"
            ));
        }
        Self::parse(&format!("{{{bare}}}"))
    }

    pub fn render(&self, root: &Value) -> String {
        let mut out = String::new();
        Walk::of(root).render(&self.parts, root, &mut out);
        out
    }

    /// Whether every index finds its element. Scripts rely on `-o jsonpath` to fail if not;
    /// columns and `wait` do without what is not there.
    pub fn check(&self, root: &Value) -> Result<(), String> {
        let mut walk = Walk { strict: self.strict, ..Walk::of(root) };
        walk.render(&self.parts, root, &mut String::new());
        walk.fault.map_or(Ok(()), |why| {
            Err(format!(
                "error executing jsonpath {:?}: Error executing template: {why}",
                self.text
            ))
        })
    }

    /// What the paths outside of ranges find.
    pub fn find<'a>(&self, root: &'a Value) -> Vec<&'a Value> {
        let found = |part: &Part| match part {
            Part::Path(path) => Walk::of(root).along(path, vec![root]),
            Part::Text(_) | Part::Range(..) => Vec::new(),
        };
        self.parts.iter().flat_map(found).collect()
    }
}

enum Token {
    Text(String),
    Expression(String),
}

fn tokens(text: &str) -> Result<Vec<Token>, String> {
    let mut found = Vec::new();
    let mut rest = text;
    while let Some(open) = rest.find('{') {
        if open > 0 {
            found.push(Token::Text(rest[..open].to_owned()));
        }
        let close = closing(&rest[open..]).ok_or_else(|| "unclosed action".to_owned())?;
        found.push(Token::Expression(rest[open + 1..open + close].trim().to_owned()));
        rest = &rest[open + close + 1..];
    }
    if !rest.is_empty() {
        found.push(Token::Text(rest.to_owned()));
    }
    Ok(found)
}

/// Where the brace that opens `text` is closed, outside quotes.
fn closing(text: &str) -> Option<usize> {
    let mut quote = None;
    let mut escaped = false;
    for (at, c) in text.char_indices() {
        match (quote, c) {
            _ if escaped => escaped = false,
            (_, '\\') => escaped = true,
            (Some(q), c) if c == q => quote = None,
            (None, '"' | '\'') => quote = Some(c),
            (None, '}') => return Some(at),
            _ => {}
        }
    }
    None
}

/// The parts of the template, or of a range that stands within `depth` others.
fn block(tokens: &mut std::vec::IntoIter<Token>, depth: usize) -> Result<Vec<Part>, String> {
    let mut parts = Vec::new();
    while let Some(token) = tokens.next() {
        match token {
            Token::Text(text) => parts.push(Part::Text(text)),
            Token::Expression(e) if e == "end" && depth > 0 => return Ok(parts),
            Token::Expression(e) if e == "end" => return Err("not in range, nothing to end".into()),
            Token::Expression(e) => match e.strip_prefix("range ") {
                Some(path) => {
                    let body = block(tokens, deeper(depth)?)?;
                    parts.push(Part::Range(path_of(path.trim(), 0)?, body));
                }
                None => parts.push(expression(&e)?),
            },
        }
    }
    if depth > 0 { Err("unterminated range".into()) } else { Ok(parts) }
}

fn deeper(depth: usize) -> Result<usize, String> {
    if depth < MAX_NESTING {
        return Ok(depth + 1);
    }
    Err(format!("more than {MAX_NESTING} ranges or filters stand within each other"))
}

fn expression(text: &str) -> Result<Part, String> {
    match text.chars().next() {
        Some('"' | '\'') => Ok(Part::Text(unquote(text)?)),
        _ => Ok(Part::Path(path_of(text, 0)?)),
    }
}

fn unquote(text: &str) -> Result<String, String> {
    let inner = text.get(1..text.len().saturating_sub(1)).ok_or("unterminated quoted string")?;
    let mut out = String::new();
    let mut chars = inner.chars();
    while let Some(c) = chars.next() {
        if c != '\\' {
            out.push(c);
            continue;
        }
        match chars.next() {
            Some('n') => out.push('\n'),
            Some('t') => out.push('\t'),
            Some(other) => out.push(other),
            None => return Err("unterminated quoted string".into()),
        }
    }
    Ok(out)
}

/// `depth`: how many filters stand around this path.
fn path_of(text: &str, depth: usize) -> Result<Vec<Step>, String> {
    let mut steps = Vec::new();
    let mut rest = text.trim();
    if let Some(after) = rest.strip_prefix('$') {
        steps.push(Step::Root);
        rest = after;
    } else if let Some(after) = rest.strip_prefix('@') {
        rest = after;
    }
    while !rest.is_empty() {
        if let Some(after) = rest.strip_prefix("..") {
            let (name, after) = field_name(after);
            steps.push(Step::Recursive(name));
            rest = after;
        } else if let Some(after) = rest.strip_prefix('.') {
            let (name, after) = field_name(after);
            match name.as_str() {
                "" => {}
                "*" => steps.push(Step::Wildcard),
                _ => steps.push(Step::Field(name)),
            }
            rest = after;
        } else if rest.starts_with('[') {
            let close =
                bracket_end(rest).ok_or_else(|| format!("unterminated array in {text:?}"))?;
            steps.push(bracket(&rest[1..close], depth)?);
            rest = &rest[close + 1..];
        } else {
            let (name, after) = field_name(rest);
            if name.is_empty() {
                return Err(format!("unrecognized character in {text:?}"));
            }
            steps.push(Step::Field(name));
            rest = after;
        }
    }
    Ok(steps)
}

/// A name up to the next `.` or `[`; `\.` is a dot of the name.
fn field_name(text: &str) -> (String, &str) {
    let mut name = String::new();
    let mut chars = text.char_indices();
    while let Some((at, c)) = chars.next() {
        match c {
            '\\' => name.extend(chars.next().map(|(_, escaped)| escaped)),
            '.' | '[' | ' ' => return (name, &text[at..]),
            c => name.push(c),
        }
    }
    (name, "")
}

fn bracket_end(text: &str) -> Option<usize> {
    let (mut depth, mut quote) = (0, None);
    for (at, c) in text.char_indices() {
        match (quote, c) {
            (Some(q), c) if c == q => quote = None,
            (Some(_), _) => {}
            (None, '"' | '\'') => quote = Some(c),
            (None, '[') => depth += 1,
            (None, ']') => {
                depth -= 1;
                if depth == 0 {
                    return Some(at);
                }
            }
            _ => {}
        }
    }
    None
}

fn bracket(inner: &str, depth: usize) -> Result<Step, String> {
    let inner = inner.trim();
    if let Some(filter) = inner.strip_prefix("?(").and_then(|f| f.strip_suffix(')')) {
        return filter_step(filter, deeper(depth)?);
    }
    inner.split(',').map(|one| member(one.trim())).collect::<Result<_, _>>().map(Step::Union)
}

/// One of what stands between commas in brackets.
fn member(text: &str) -> Result<Vec<Step>, String> {
    let invalid = || format!("invalid array index {text:?}");
    let quoted = |quote: char| text.strip_prefix(quote)?.strip_suffix(quote);
    if let Some(mut rest) = quoted('\'').or_else(|| quoted('"')) {
        // Dots part names within quotes, too.
        let mut steps = Vec::new();
        loop {
            let (name, after) = field_name(rest);
            steps.push(Step::Field(name));
            match after.strip_prefix('.') {
                Some(after) => rest = after,
                None if after.is_empty() => return Ok(steps),
                None => return Ok(vec![Step::Field(unquote(text)?)]),
            }
        }
    }
    if text == "*" {
        return Ok(vec![Step::Wildcard]);
    }
    let number = |t: &str| if t.is_empty() { Ok(None) } else { t.parse().map(Some) };
    let numbers: Result<Vec<Option<i64>>, _> = text.split(':').map(str::trim).map(number).collect();
    Ok(vec![match numbers.map_err(|_| invalid())?[..] {
        [Some(index)] => Step::Index(index),
        [from, to] | [from, to, None] => Step::Slice(from, to, 1),
        [from, to, Some(every @ 1..)] => {
            Step::Slice(from, to, usize::try_from(every).map_err(|_| invalid())?)
        }
        _ => return Err(invalid()),
    }])
}

fn filter_step(text: &str, depth: usize) -> Result<Step, String> {
    use Operator::{Equal, Greater, GreaterEqual, Less, LessEqual, NotEqual};
    for (sign, operator) in [
        ("==", Equal),
        ("!=", NotEqual),
        ("<=", LessEqual),
        (">=", GreaterEqual),
        ("<", Less),
        (">", Greater),
    ] {
        if let Some((left, right)) = text.split_once(sign) {
            return Ok(Step::Filter {
                path: path_of(left, depth)?,
                test: Some((operator, literal(right.trim())?)),
            });
        }
    }
    Ok(Step::Filter { path: path_of(text, depth)?, test: None })
}

fn literal(text: &str) -> Result<Value, String> {
    if text.starts_with(['"', '\'']) {
        return unquote(text).map(Value::String);
    }
    serde_json::from_str(text).map_err(|_| format!("unrecognized literal {text:?}"))
}

/// One way through a document, and the first fault on it. It goes on after a fault.
struct Walk<'a> {
    root: &'a Value,
    strict: bool,
    fault: Option<String>,
}

impl<'a> Walk<'a> {
    fn of(root: &'a Value) -> Self {
        Self { root, strict: false, fault: None }
    }

    fn render(&mut self, parts: &[Part], at: &'a Value, out: &mut String) {
        for part in parts {
            match part {
                Part::Text(text) => out.push_str(text),
                Part::Path(path) => {
                    let texts: Vec<_> =
                        self.along(path, vec![at]).into_iter().map(text_of).collect();
                    out.push_str(&texts.join(" "));
                }
                Part::Range(path, body) => {
                    for value in self.along(path, vec![at]) {
                        self.render(body, value, out);
                    }
                }
            }
        }
    }

    fn along(&mut self, path: &[Step], mut here: Vec<&'a Value>) -> Vec<&'a Value> {
        for step in path {
            if let Step::Union(paths) = step {
                here = paths.iter().flat_map(|path| self.along(path, here.clone())).collect();
                continue;
            }
            let found: Vec<_> =
                here.iter().flat_map(|value| take(step, value, self.root)).collect();
            let fault = match step {
                Step::Field(name) if self.strict && found.is_empty() && !here.is_empty() => {
                    Some(format!("{name} is not found"))
                }
                _ => here.iter().find_map(|value| out_of_bounds(step, value)),
            };
            self.fault = self.fault.take().or(fault);
            here = found;
        }
        here
    }
}

/// In kubectl's words.
fn out_of_bounds(step: &Step, value: &Value) -> Option<String> {
    let length = i64::try_from(value.as_array()?.len()).ok()?;
    let place = |n: i64| if n < 0 { n + length } else { n };
    let (from, to) = match *step {
        Step::Index(n) => (place(n), place(n).saturating_add(1)),
        Step::Slice(from, to, _) => (from.map_or(0, place), to.map_or(length, place)),
        _ => return None,
    };
    let beyond = |index| Some(format!("array index out of bounds: index {index}, length {length}"));
    if from == to {
        None
    } else if !(0..length).contains(&from) {
        beyond(from)
    } else if !(0..=length).contains(&to) {
        beyond(to.saturating_sub(1))
    } else {
        (from > to).then(|| format!("starting index {from} is greater than ending index {to}"))
    }
}

fn text_of(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        other => gojson::text(other),
    }
}

fn take<'a>(step: &Step, value: &'a Value, root: &'a Value) -> Vec<&'a Value> {
    match step {
        Step::Root => vec![root],
        Step::Field(name) => value.get(name).into_iter().collect(),
        Step::Wildcard => children(value),
        Step::Recursive(name) => {
            let mut found = Vec::new();
            descend(value, name, &mut found);
            found
        }
        Step::Index(n) => element(value, *n).into_iter().collect(),
        Step::Union(_) => Walk::of(root).along(std::slice::from_ref(step), vec![value]),
        Step::Slice(from, to, every) => {
            let Some(list) = value.as_array() else { return Vec::new() };
            let clamp = |n: i64| if n < 0 { (list.len() as i64 + n).max(0) } else { n } as usize;
            let to = to.map_or(list.len(), clamp).min(list.len());
            list.get(from.map_or(0, clamp)..to).unwrap_or_default().iter().step_by(*every).collect()
        }
        Step::Filter { path, test } => {
            let keep = |candidate: &&'a Value| {
                let found = Walk::of(root).along(path, vec![*candidate]);
                match test {
                    None => !found.is_empty(),
                    Some((operator, wanted)) => found.iter().any(|v| compare(v, *operator, wanted)),
                }
            };
            children(value).into_iter().filter(keep).collect()
        }
    }
}

fn children(value: &Value) -> Vec<&Value> {
    match value {
        Value::Array(list) => list.iter().collect(),
        Value::Object(map) => map.values().collect(),
        _ => Vec::new(),
    }
}

fn element(value: &Value, n: i64) -> Option<&Value> {
    let list = value.as_array()?;
    let at = if n < 0 { list.len() as i64 + n } else { n };
    list.get(usize::try_from(at).ok()?)
}

fn descend<'a>(value: &'a Value, name: &str, found: &mut Vec<&'a Value>) {
    if let Some(hit) = value.get(name) {
        found.push(hit);
    }
    for child in children(value) {
        descend(child, name, found);
    }
}

fn compare(value: &Value, operator: Operator, wanted: &Value) -> bool {
    use std::cmp::Ordering::{Equal, Greater, Less};
    let order = match (value, wanted) {
        (Value::Number(a), Value::Number(b)) => a.as_f64().partial_cmp(&b.as_f64()),
        (Value::String(a), Value::String(b)) => Some(a.cmp(b)),
        (a, b) if a == b => Some(Equal),
        _ => None,
    };
    match operator {
        Operator::Equal => order == Some(Equal),
        Operator::NotEqual => order != Some(Equal),
        Operator::Less => order == Some(Less),
        Operator::LessEqual => matches!(order, Some(Less | Equal)),
        Operator::Greater => order == Some(Greater),
        Operator::GreaterEqual => matches!(order, Some(Greater | Equal)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// The documentation's own example document and expressions.
    #[test]
    fn documented_expressions() {
        let doc = json!({
            "kind": "List",
            "items": [
                {"kind": "None", "metadata": {"name": "127.0.0.1", "labels": {"kubernetes.io/hostname": "127.0.0.1"}},
                 "status": {"capacity": {"cpu": "4"}, "addresses": [{"type": "LegacyHostIP", "address": "127.0.0.1"}]}},
                {"kind": "None", "metadata": {"name": "127.0.0.2"},
                 "status": {"capacity": {"cpu": "8"}, "addresses": [
                     {"type": "LegacyHostIP", "address": "127.0.0.2"}, {"type": "another", "address": "127.0.0.3"}]}}
            ],
            "users": [{"name": "myself", "user": {}}, {"name": "e2e", "user": {"username": "admin", "password": "secret"}}]
        });
        for (template, expected) in [
            ("kind is {.kind}", "kind is List"),
            (".kind", "List"),
            ("{['kind']}", "List"),
            ("{..name}", "127.0.0.1 127.0.0.2 myself e2e"),
            ("{.items[*].metadata.name}", "127.0.0.1 127.0.0.2"),
            ("{.users[0].name}", "myself"),
            ("{.users[-1].name}", "e2e"),
            ("{.users[0:1].name}", "myself"),
            (r#"{.users[?(@.name=="e2e")].user.password}"#, "secret"),
            (
                r#"{range .items[*]}[{.metadata.name}, {.status.capacity.cpu}] {end}"#,
                "[127.0.0.1, 4] [127.0.0.2, 8] ",
            ),
            (r#"{range .items[*]}{.metadata.name}{'\t'}{end}"#, "127.0.0.1\t127.0.0.2\t"),
            (r"{.items[*].metadata.labels.kubernetes\.io/hostname}", "127.0.0.1"),
            (r#"{.items[*].status.addresses[?(@.type=="another")].address}"#, "127.0.0.3"),
            ("{.missing}", ""),
            (
                "{.items[*]['metadata.name', 'status.capacity']}",
                r#"127.0.0.1 127.0.0.2 {"cpu":"4"} {"cpu":"8"}"#,
            ),
            (r"{.items[0].metadata.labels['kubernetes\.io/hostname']}", "127.0.0.1"),
            ("{.users[1,0].name} {.users[::2].name}", "e2e myself myself"),
        ] {
            let parsed = Template::parse(template).expect(template);
            assert_eq!(parsed.render(&doc), expected, "{template}");
        }
    }

    #[test]
    fn what_is_not_there_is_a_fault_only_for_who_checks() {
        let doc = json!({"none": [], "two": [1, 2]});
        for (text, strict, expected) in [
            ("{.none[0].name}", false, Some("array index out of bounds: index 0, length 0")),
            ("{.none[-1:]}", false, Some("array index out of bounds: index -1, length 0")),
            ("{.two[0:5]}", false, Some("array index out of bounds: index 4, length 2")),
            ("{.two[1:0]}", false, Some("starting index 1 is greater than ending index 0")),
            ("{.two[2:]}{.two[-1]}{.missing[0]}", false, None),
            ("{.none[*].name}", true, None),
            ("{.missing}", true, Some("missing is not found")),
        ] {
            let template = Template { strict, ..Template::parse(text).expect(text) };
            let fault = template.check(&doc).err();
            let why = fault.as_deref().and_then(|fault| fault.split("template: ").nth(1));
            assert_eq!(why, expected, "{text}");
        }
        assert!(Template::path(".none[0]").expect("a path").find(&doc).is_empty());
    }

    #[test]
    fn broken_templates_are_errors() {
        let ranges = "{range .a}".repeat(20_000);
        let filters = format!("{{{}", ".a[?(@".repeat(20_000));
        let closed = format!("{filters}{}}}", ")]".repeat(20_000));
        for template in
            ["{.a", "{range .a}", "{end}", "{.a[}", "{.a[x]}", &ranges, &filters, &closed]
        {
            assert!(Template::parse(template).is_err(), "{template}");
        }
    }
}
