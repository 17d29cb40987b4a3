//! Parses a template into parts and steps.

use serde_json::Value;

use super::{Error, MAX_NESTING, Part, Step};
use crate::gojson;

const OPERATOR_CHARS: [char; 4] = ['!', '<', '>', '='];

fn syntax<T>(message: impl Into<String>) -> Result<T, Error> {
    Err(Error::Syntax(message.into()))
}

pub fn template(text: &str) -> Result<Vec<Part>, Error> {
    Ok(Parser { rest: text, depth: 0 }.block(0)?.0)
}

struct Parser<'a> {
    rest: &'a str,
    /// The number of filters and brackets around `rest`.
    depth: usize,
}

impl<'a> Parser<'a> {
    fn take(&mut self, bytes: usize) -> &'a str {
        let taken;
        (taken, self.rest) = self.rest.split_at(bytes);
        taken
    }

    fn take_while(&mut self, mut keep: impl FnMut(char) -> bool) -> &'a str {
        self.take(self.rest.find(|c| !keep(c)).unwrap_or(self.rest.len()))
    }

    fn skip(&mut self, prefix: &str) -> bool {
        self.rest.strip_prefix(prefix).map(|rest| self.rest = rest).is_some()
    }

    /// Parses up to the `{end}` of the innermost of `ranges` ranges. Returns true if it came.
    fn block(&mut self, ranges: usize) -> Result<(Vec<Part>, bool), Error> {
        if ranges > MAX_NESTING {
            return Err(Error::TooDeep);
        }
        let mut parts = Vec::new();
        while !self.rest.is_empty() {
            if !self.skip("{") {
                parts.push(Part::Path(vec![Step::Text(self.take_while(|c| c != '{').into())]));
                continue;
            }
            let steps = self.action()?;
            match steps.as_slice() {
                [Step::Word(word), ..] if word == "end" && ranges > 0 => return Ok((parts, true)),
                [Step::Word(word), over @ ..] if word == "range" => {
                    let (body, closed) = self.block(ranges + 1)?;
                    parts.push(Part::Range { over: over.to_vec(), body, closed });
                }
                _ => parts.push(Part::Path(steps)),
            }
        }
        Ok((parts, false))
    }

    /// Parses what follows an opening brace, through the closing one.
    fn action(&mut self) -> Result<Vec<Step>, Error> {
        let mut steps = Vec::new();
        while !self.skip("}") {
            if self.skip("[?(") {
                steps.push(self.filter()?);
            } else if self.skip("[") {
                let inside = self.take_while(|c| c != ']' && c != '\n');
                if !self.skip("]") {
                    return syntax("unterminated array");
                }
                steps.extend(self.brackets(inside)?);
            } else if self.skip("..") {
                if steps.last() == Some(&Step::Descend) {
                    return syntax("invalid multiple recursive descent");
                }
                steps.push(Step::Descend);
                if self.rest.starts_with(is_alphanumeric) {
                    steps.push(self.field());
                }
            } else if self.skip(".") {
                steps.push(self.field());
            } else if !(self.skip(" ") || self.skip("@") || self.skip("$")) {
                // `$` is the current value, like `@`, even inside a range or a filter.
                steps.push(self.literal()?);
            }
        }
        Ok(steps)
    }

    /// Parses an expression that has no braces of its own.
    fn nested(&self, text: &str) -> Result<Vec<Step>, Error> {
        if self.depth >= MAX_NESTING {
            return Err(Error::TooDeep);
        }
        Parser { rest: &format!("{text}}}"), depth: self.depth + 1 }.action()
    }

    fn field(&mut self) -> Step {
        let mut escaped = false;
        let name = self.take_while(|c| {
            let belongs = escaped || !ends_name(c);
            escaped = !escaped && c == '\\';
            belongs
        });
        if name == "*" { Step::Wildcard } else { Step::Field(name.replace('\\', "")) }
    }

    fn literal(&mut self) -> Result<Step, Error> {
        match self.rest.chars().next() {
            None | Some('\r' | '\n') => syntax("unclosed action"),
            Some(quote @ ('"' | '\'')) => self.string(quote),
            Some('+' | '-' | '0'..='9') => {
                let first = self.take(1);
                let text = [first, self.take_while(|c| c == '.' || c.is_ascii_digit())].concat();
                let integer = text.parse::<i64>().map(Value::from);
                match integer.or_else(|_| text.parse::<f64>().map(Value::from)) {
                    Ok(number) => Ok(Step::Constant(number)),
                    Err(_) => syntax(format!("cannot parse number {text}")),
                }
            }
            Some(c) if is_alphanumeric(c) => Ok(match self.take_while(|c| !ends_name(c)) {
                "true" => Step::Constant(true.into()),
                "false" => Step::Constant(false.into()),
                word => Step::Word(word.to_owned()),
            }),
            Some(c) => {
                syntax(format!("unrecognized character in action: U+{:04X} '{c}'", u32::from(c)))
            }
        }
    }

    fn string(&mut self, quote: char) -> Result<Step, Error> {
        self.take(1);
        let mut previous = quote;
        let inside = self.take_while(|c| {
            let closes = c == quote && previous != '\\';
            previous = c;
            !closes && c != '\n'
        });
        if !self.rest.starts_with(quote) {
            return syntax("unterminated quoted string");
        }
        self.take(1);
        match gojson::unescape(inside, quote) {
            Some(text) => Ok(Step::Text(text.into())),
            None => syntax(format!("unquote string {quote}{inside}{quote} error invalid syntax")),
        }
    }

    /// A union, a quoted key, an index or a slice.
    fn brackets(&self, inside: &str) -> Result<Vec<Step>, Error> {
        if inside.contains(',') {
            let member = |text: &str| self.nested(&format!("[{}]", text.trim_matches(' ')));
            let members = inside.split(',').map(member).collect::<Result<_, _>>()?;
            return Ok(vec![Step::Union(members)]);
        }
        let key = inside.strip_prefix('\'').and_then(|rest| rest.strip_suffix('\''));
        if let Some(key) = key.filter(|key| !key.contains('\'')) {
            // Dots separate fields inside the quotes too.
            return self.nested(&format!(".{key}"));
        }
        let invalid = || Error::Syntax(format!("invalid array index {inside}"));
        let bound = |text: &str| match text {
            "" => Ok(None),
            _ if text.starts_with('+') => Err(invalid()),
            _ => text.parse().map(Some).map_err(|_| invalid()),
        };
        let bounds = if inside == "*" { ":" } else { inside }.split(':').map(bound);
        Ok(vec![match bounds.collect::<Result<Vec<_>, _>>()?[..] {
            [index] => Step::Index(index.unwrap_or(0)),
            [start, end] => Step::Slice { start, end, stride: None },
            [start, end, stride] => Step::Slice { start, end, stride },
            _ => return Err(invalid()),
        }])
    }

    /// Parses what follows `[?(`. Only the first quoted string can hide a `)`.
    fn filter(&mut self) -> Result<Step, Error> {
        let (mut quote, mut closed, mut previous) = (None, false, '(');
        let inside = self.take_while(|c| {
            match quote {
                None if matches!(c, '"' | '\'') => quote = Some(c),
                Some(open) if c == open && previous != '\\' => closed = true,
                _ => {}
            }
            previous = c;
            c != '\n' && (c != ')' || quote.is_some() && !closed)
        });
        if !self.skip(")") {
            return syntax("unterminated filter");
        }
        if !self.skip("]") {
            return syntax("unclosed array expect ]");
        }
        let (left, rest) = inside.split_at(inside.find(OPERATOR_CHARS).unwrap_or(inside.len()));
        let right = rest.trim_start_matches(OPERATOR_CHARS);
        if left.is_empty() || right.is_empty() {
            return self.nested(inside).map(Step::Exists);
        }
        let operator = rest[..rest.len() - right.len()].to_owned();
        Ok(Step::Compare { left: self.nested(left)?, operator, right: self.nested(right)? })
    }
}

fn is_alphanumeric(c: char) -> bool {
    c == '_' || c.is_alphanumeric()
}

fn ends_name(c: char) -> bool {
    " \t\r\n.,[]$@{}".contains(c)
}
