//! Regular expressions in Go's syntax, matched in time linear in the text.

use std::iter::Peekable;
use std::str::Chars;

use regex::RegexBuilder;

/// Bytes that one compiled expression may take.
const MAX_COMPILED_BYTES: usize = 1 << 20;
/// Bytes of states that matching may remember.
const MAX_CACHE_BYTES: usize = 1 << 16;

#[derive(Debug)]
pub struct Regex {
    source: Box<str>,
    compiled: regex::Regex,
    positions: usize,
}

#[derive(Debug, thiserror::Error)]
#[error("error parsing regexp: {0}")]
pub struct RegexError(String);

impl Regex {
    pub fn new(source: &str) -> Result<Self, RegexError> {
        let (pattern, positions) = translate(source, 1).map_err(RegexError)?;
        let mut builder = RegexBuilder::new(&pattern);
        let compiled =
            builder.size_limit(MAX_COMPILED_BYTES).dfa_size_limit(MAX_CACHE_BYTES).build();
        let compiled = compiled.map_err(|error| match error {
            regex::Error::CompiledTooBig(_) => RegexError("expression too large".to_owned()),
            // The last line has the reason, and those before it show the place.
            error => {
                let text = error.to_string();
                let last = text.lines().last().unwrap_or_default();
                RegexError(last.trim_start_matches("error: ").to_owned())
            }
        })?;
        Ok(Self { source: source.into(), compiled, positions })
    }

    /// Whether the expression matches somewhere in `text`.
    pub fn is_match(&self, text: &str) -> bool {
        self.compiled.is_match(text)
    }

    pub(crate) fn source(&self) -> &str {
        &self.source
    }

    pub(crate) fn find_all<'t>(&self, text: &'t str) -> impl Iterator<Item = &'t str> {
        self.compiled.find_iter(text).map(|found| found.as_str())
    }

    /// The work of [`Regex::new`], in the units of [`crate::context`].
    pub(crate) fn compile_work(source: &str) -> usize {
        // A Unicode class compiles to hundreds of states.
        let states = translate(source, 300).map_or(0, |(_, states)| states);
        4_000 + 20 * source.len() + 40 * states.min(MAX_COMPILED_BYTES / 32)
    }

    /// The work of one search. At worst, every position of the pattern is tried at every byte.
    pub(crate) fn search_work(&self, text_bytes: usize) -> usize {
        text_bytes.saturating_mul(self.positions) / 16
    }
}

/// Counts the characters and classes of a pattern, with counted repetitions written out.
#[derive(Default)]
struct Positions {
    total: usize,
    /// Those of the last character, class or group.
    last: usize,
    /// The totals at which the open groups started.
    groups: Vec<usize>,
}

impl Positions {
    fn add(&mut self, count: usize) {
        (self.total, self.last) = (self.total.saturating_add(count), count);
    }

    fn repeat(&mut self, counts: &str) {
        let times = counts.split([',', '}']).filter_map(|count| count.parse::<usize>().ok()).max();
        let once = self.last;
        self.add(once.saturating_mul(times.unwrap_or(1).saturating_sub(1)));
        self.last = self.last.saturating_add(once);
    }
}

/// The same expression for the `regex` crate, which has set operations and Unicode classes where Go
/// has plain characters, and its positions. A Unicode class counts as `unicode_weight` of them.
fn translate(go: &str, unicode_weight: usize) -> Result<(String, usize), String> {
    let (mut out, mut positions) = (String::with_capacity(go.len() + 8), Positions::default());
    let mut rest = go.chars().peekable();
    while let Some(c) = rest.next() {
        let start = out.len();
        match c {
            '\\' => escape(&mut rest, &mut out, false)?,
            '[' => class(&mut rest, &mut out)?,
            '{' => match repetition(&rest) {
                Some(text) => {
                    out.push('{');
                    out.push_str(&text);
                    text.chars().for_each(|_| _ = rest.next());
                }
                None => out.push_str("\\{"),
            },
            '}' => out.push_str("\\}"),
            c => out.push(c),
        }
        match &out[start..] {
            "(" => positions.groups.push(positions.total),
            ")" => positions.last = positions.total - positions.groups.pop().unwrap_or(0),
            "*" | "+" | "?" => {}
            counts if counts.starts_with('{') => positions.repeat(&counts[1..]),
            class if class.contains("\\p") || class.contains("\\P") => {
                positions.add(unicode_weight)
            }
            quoted if c == '\\' && !quoted.starts_with('[') => {
                positions.add(quoted.len().div_ceil(2))
            }
            _ => positions.add(1),
        }
    }
    Ok((out, positions.total))
}

/// What follows a `{` that counts repetitions: `2}`, `2,}` or `2,5}`.
fn repetition(rest: &Peekable<Chars<'_>>) -> Option<String> {
    let text: String = rest.clone().take_while(|c| *c != '}').take(12).collect();
    let (low, high) = text.split_once(',').unwrap_or((&text, ""));
    let digits = |text: &str| text.bytes().all(|b| b.is_ascii_digit());
    let closed = rest.clone().nth(text.chars().count()) == Some('}');
    (closed && !low.is_empty() && digits(low) && digits(high)).then(|| text + "}")
}

/// A class in brackets, whose opening is read.
fn class(rest: &mut Peekable<Chars<'_>>, out: &mut String) -> Result<(), String> {
    out.push('[');
    if rest.next_if_eq(&'^').is_some() {
        out.push('^');
    }
    if rest.next_if_eq(&']').is_some() {
        out.push_str("\\]");
    }
    let mut first = out.ends_with(['[', '^']);
    let mut after_operator = false;
    loop {
        let c = rest.next().ok_or("missing closing ]")?;
        let operator = c == '-' && !first && !after_operator && rest.peek() != Some(&']');
        match c {
            ']' => {
                out.push(']');
                return Ok(());
            }
            '\\' => escape(rest, out, true)?,
            '[' if rest.peek() == Some(&':') => {
                out.push('[');
                for c in rest.by_ref() {
                    out.push(c);
                    if out.ends_with(":]") {
                        break;
                    }
                }
            }
            '-' if operator => out.push('-'),
            '[' | '&' | '~' | '-' => out.extend(['\\', c]),
            c => out.push(c),
        }
        (first, after_operator) = (false, operator);
    }
}

/// An escape, whose backslash is read.
fn escape(rest: &mut Peekable<Chars<'_>>, out: &mut String, in_class: bool) -> Result<(), String> {
    let c = rest.next().ok_or("trailing backslash at end of expression: ``")?;
    let mut set = |inside: &str| {
        let (open, close) = if in_class { ("", "") } else { ("[", "]") };
        [open, inside, close].iter().for_each(|part| out.push_str(part));
    };
    match c {
        'd' => set("0-9"),
        'w' => set("0-9A-Za-z_"),
        's' => set(r"\t\n\f\r "),
        'D' => out.push_str("[^0-9]"),
        'W' => out.push_str("[^0-9A-Za-z_]"),
        'S' => out.push_str(r"[^\t\n\f\r ]"),
        'b' if !in_class => out.push_str(r"(?-u:\b)"),
        'A' | 'z' | 'B' if !in_class => out.extend(['\\', c]),
        'a' | 'f' | 't' | 'n' | 'r' | 'v' => out.extend(['\\', c]),
        'p' | 'P' | 'x' => {
            out.extend(['\\', c]);
            // The braces here count no repetitions.
            if rest.peek() == Some(&'{') {
                for c in rest.by_ref() {
                    out.push(c);
                    if c == '}' {
                        break;
                    }
                }
            }
        }
        'Q' => quoted(rest, out),
        '0'..='7' => octal(c, rest, out)?,
        '<' | '>' => out.push(c),
        c if c.is_ascii() && !c.is_ascii_alphanumeric() => out.extend(['\\', c]),
        c => return Err(format!("invalid escape sequence: `\\{c}`")),
    }
    Ok(())
}

/// The text up to `\E`, every character as it is.
fn quoted(rest: &mut Peekable<Chars<'_>>, out: &mut String) {
    while let Some(c) = rest.next() {
        if c == '\\' && rest.next_if_eq(&'E').is_some() {
            return;
        }
        out.push_str(&regex::escape(c.encode_utf8(&mut [0; 4])));
    }
}

fn octal(first: char, rest: &mut Peekable<Chars<'_>>, out: &mut String) -> Result<(), String> {
    let mut code = first.to_digit(8).unwrap_or(0);
    let more = |c: &char| ('0'..='7').contains(c);
    // One digit alone would be a reference to a group.
    if first != '0' && !rest.peek().is_some_and(more) {
        return Err(format!("invalid escape sequence: `\\{first}`"));
    }
    for _ in 0..2 {
        let Some(digit) = rest.next_if(more).and_then(|c| c.to_digit(8)) else { break };
        code = code * 8 + digit;
    }
    out.push_str(&format!("\\x{{{code:x}}}"));
    Ok(())
}
