//! YAML as kubectl prints it, byte for byte: what Go's `yaml.v2` makes of a tree. People compare
//! such texts, keep them in repositories, and edit them. Pure.

mod scalar;

use serde_json::Value;
use skiff_kinds::gojson;

use scalar::Style;

/// A longer key stands on a line of its own, behind a question mark.
const MAX_KEY_BYTES: usize = 128;
const INDENT: usize = 2;
/// A line that is longer ends at its next space.
const WIDTH: usize = 80;

pub fn text(value: &Value) -> String {
    let mut writer = Writer { out: String::new(), column: 0 };
    match value {
        Value::Object(fields) if !fields.is_empty() => writer.block(value, 0, true),
        Value::Array(items) if !items.is_empty() => writer.block(value, 0, true),
        _ => writer.scalar(value, INDENT, true),
    }
    writer.line(0);
    writer.out
}

/// `yaml.v2` sorts punctuation before digits and digits before letters, and numbers by value.
fn key_order(key: &str) -> Vec<(u8, u64, usize)> {
    let chars: Vec<char> = key.chars().collect();
    let tokens = chars.chunk_by(|a, b| a.is_ascii_digit() && b.is_ascii_digit());
    let rank = |token: &[char]| match token[0] {
        '0'..='9' => (1, String::from_iter(token).parse().unwrap_or(u64::MAX), token.len()),
        c => (if c.is_alphabetic() { 2 } else { 0 }, u64::from(c), 0),
    };
    tokens.map(rank).collect()
}

struct Writer {
    out: String,
    /// Characters of this line so far.
    column: usize,
}

impl Writer {
    fn push(&mut self, c: char) {
        self.out.push(c);
        self.column = if c == '\n' { 0 } else { self.column + 1 };
    }

    fn put(&mut self, text: &str) {
        text.chars().for_each(|c| self.push(c));
    }

    /// Begins a line; one that is empty still is taken.
    fn line(&mut self, indent: usize) {
        if self.column > 0 {
            self.push('\n');
        }
        (0..indent).for_each(|_| self.push(' '));
    }

    /// A map or list with something in it. `here`: its first line has begun already.
    fn block(&mut self, value: &Value, indent: usize, here: bool) {
        match value {
            Value::Object(fields) => {
                let mut fields: Vec<_> = fields.iter().collect();
                fields.sort_by_cached_key(|(key, _)| key_order(key));
                for (n, (key, value)) in fields.into_iter().enumerate() {
                    if n > 0 || !here {
                        self.line(indent);
                    }
                    self.field(key, value, indent);
                }
            }
            Value::Array(items) => {
                for (n, item) in items.iter().enumerate() {
                    if n > 0 || !here {
                        self.line(indent);
                    }
                    self.put("- ");
                    self.nested(item, indent + INDENT);
                }
            }
            _ => {}
        }
    }

    fn field(&mut self, key: &str, value: &Value, indent: usize) {
        if key.len() > MAX_KEY_BYTES || key.contains('\n') {
            self.put("? ");
            self.string(key, indent + INDENT, true);
            self.line(indent);
            self.put(": ");
            return self.nested(value, indent + INDENT);
        }
        self.string(key, indent + INDENT, false);
        self.push(':');
        match value {
            Value::Object(fields) if !fields.is_empty() => {
                self.block(value, indent + INDENT, false);
            }
            // Its dashes stand below the key.
            Value::Array(items) if !items.is_empty() => self.block(value, indent, false),
            _ => {
                self.push(' ');
                self.scalar(value, indent + INDENT, true);
            }
        }
    }

    /// Behind a dash.
    fn nested(&mut self, value: &Value, indent: usize) {
        match value {
            Value::Object(fields) if !fields.is_empty() => self.block(value, indent, true),
            Value::Array(items) if !items.is_empty() => self.block(value, indent, true),
            _ => self.scalar(value, indent, true),
        }
    }

    fn scalar(&mut self, value: &Value, indent: usize, may_fold: bool) {
        match value {
            Value::Null => self.put("null"),
            Value::Bool(on) => self.put(if *on { "true" } else { "false" }),
            Value::Number(number) => {
                let float = number.as_f64().filter(|_| number.is_f64()).map(gojson::float);
                self.put(&float.unwrap_or_else(|| number.to_string()));
            }
            Value::String(text) => self.string(text, indent, may_fold),
            Value::Array(_) => self.put("[]"),
            Value::Object(_) => self.put("{}"),
        }
    }

    fn string(&mut self, text: &str, indent: usize, may_fold: bool) {
        match scalar::style(text, !may_fold) {
            Style::Plain => self.folded(text, indent, may_fold, ""),
            Style::Single => {
                self.push('\'');
                self.folded(text, indent, may_fold, "'");
                self.push('\'');
            }
            Style::Double => self.escaped(text, indent, may_fold),
            Style::Literal => self.literal(text, indent),
        }
    }

    /// `doubled`: what is written twice between single quotes.
    fn folded(&mut self, text: &str, indent: usize, may_fold: bool, doubled: &str) {
        let last = text.chars().count().saturating_sub(1);
        let mut chars = text.chars().enumerate().peekable();
        let mut after_space = false;
        while let Some((at, c)) = chars.next() {
            if c == ' ' {
                let alone = !after_space && chars.peek().is_none_or(|(_, next)| *next != ' ');
                let inside = doubled.is_empty() || at > 0 && at < last;
                match may_fold && alone && inside && self.column > WIDTH {
                    true => self.line(indent),
                    false => self.push(c),
                }
            } else {
                if doubled.contains(c) {
                    self.push(c);
                }
                self.push(c);
            }
            after_space = c == ' ';
        }
    }

    fn escaped(&mut self, text: &str, indent: usize, may_fold: bool) {
        self.push('"');
        let last = text.chars().count().saturating_sub(1);
        let mut chars = text.chars().enumerate().peekable();
        let mut after_space = false;
        while let Some((at, c)) = chars.next() {
            let fold = may_fold && !after_space && self.column > WIDTH && at > 0 && at < last;
            if c == ' ' && fold {
                self.line(indent);
                if chars.peek().is_some_and(|(_, next)| *next == ' ') {
                    self.push('\\');
                }
            } else {
                match scalar::escape(c) {
                    Some(escape) => self.put(&escape),
                    None => self.push(c),
                }
            }
            after_space = c == ' ';
        }
        self.push('"');
    }

    fn literal(&mut self, text: &str, indent: usize) {
        self.push('|');
        if text.starts_with([' ', '\n']) {
            self.put("2");
        }
        match text.strip_suffix('\n') {
            None => self.push('-'),
            Some(rest) if rest.is_empty() || rest.ends_with('\n') => self.push('+'),
            Some(_) => {}
        }
        self.push('\n');
        for line in text.split_inclusive('\n') {
            if line != "\n" {
                self.line(indent);
            }
            self.put(line);
        }
    }
}

#[cfg(test)]
mod tests;
