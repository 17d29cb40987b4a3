//! A template cut into text and actions, and an action into its words.

/// A piece of a template.
#[derive(Debug, Clone, PartialEq)]
pub enum Piece {
    Text(String),
    Action(Vec<Token>),
}

#[derive(Debug, Clone, PartialEq)]
pub enum Token {
    /// `.a.b`; empty: the dot alone. `glued`: right behind a bracket that closes.
    Fields {
        names: Vec<String>,
        glued: bool,
    },
    Variable(String, Vec<String>),
    Word(String),
    Text(String),
    Int(i64),
    Float(f64),
    Open,
    Close,
    Pipe,
    Comma,
    Declare,
    Assign,
}

pub fn pieces(text: &str) -> Result<Vec<Piece>, String> {
    let mut pieces = Vec::new();
    let (mut rest, mut trim) = (text, false);
    loop {
        let Some((before, after)) = rest.split_once("{{") else {
            let last = if trim { rest.trim_start() } else { rest };
            pieces.push(Piece::Text(last.to_owned()));
            return Ok(pieces);
        };
        let trims_before = after.starts_with('-') && after[1..].starts_with(char::is_whitespace);
        let before = if trim { before.trim_start() } else { before };
        let before = if trims_before { before.trim_end() } else { before };
        pieces.push(Piece::Text(before.to_owned()));
        let after = if trims_before { &after[1..] } else { after };
        let end = end_of(after)?;
        let (inner, behind) = (&after[..end], &after[end + 2..]);
        let trimmed = inner.strip_suffix('-').filter(|inner| inner.ends_with(char::is_whitespace));
        trim = trimmed.is_some();
        let inner = trimmed.unwrap_or(inner).trim();
        if !inner.starts_with("/*") {
            pieces.push(Piece::Action(tokens(inner)?));
        }
        rest = behind;
    }
}

/// Where the action's closing braces begin, outside of quotes and comments.
fn end_of(text: &str) -> Result<usize, String> {
    if text.trim_start().starts_with("/*") {
        let comment = text.find("*/").ok_or("unclosed comment")?;
        let close = text[comment..].find("}}").ok_or("comment ends before closing delimiter")?;
        return Ok(comment + close);
    }
    let mut quote = None;
    let mut escaped = false;
    for (at, c) in text.char_indices() {
        match (quote, c) {
            _ if escaped => escaped = false,
            (Some('"' | '\''), '\\') => escaped = true,
            (Some(open), c) if c == open => quote = None,
            (Some(_), _) => {}
            (None, '"' | '`' | '\'') => quote = Some(c),
            (None, '}') if text[at..].starts_with("}}") => return Ok(at),
            _ => {}
        }
    }
    match quote {
        Some(_) => Err("unterminated quoted string".to_owned()),
        None => Err("unclosed action".to_owned()),
    }
}

fn is_name(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// The word at the beginning, and what follows.
fn name(text: &str) -> (&str, &str) {
    text.split_at(text.find(|c| !is_name(c)).unwrap_or(text.len()))
}

/// `.a.b` at the beginning, without its first dot.
fn fields(mut text: &str) -> (Vec<String>, &str) {
    let mut names = Vec::new();
    while let Some(after) = text.strip_prefix('.') {
        let (name, rest) = name(after);
        if name.is_empty() {
            break;
        }
        names.push(name.to_owned());
        text = rest;
    }
    (names, text)
}

fn tokens(text: &str) -> Result<Vec<Token>, String> {
    let mut tokens = Vec::new();
    let mut rest = text;
    let mut spaced = true;
    while let Some(c) = rest.chars().next() {
        if c.is_whitespace() {
            (rest, spaced) = (rest.trim_start(), true);
            continue;
        }
        let glued = !spaced && tokens.last() == Some(&Token::Close);
        spaced = false;
        let (token, after) = match c {
            '(' => (Token::Open, &rest[1..]),
            ')' => (Token::Close, &rest[1..]),
            '|' => (Token::Pipe, &rest[1..]),
            ',' => (Token::Comma, &rest[1..]),
            ':' if rest.starts_with(":=") => (Token::Declare, &rest[2..]),
            '=' => (Token::Assign, &rest[1..]),
            '"' | '`' | '\'' => quoted(rest)?,
            '$' => {
                let (variable, after) = name(&rest[1..]);
                let (names, after) = fields(after);
                (Token::Variable(variable.to_owned(), names), after)
            }
            '.' if !rest[1..].starts_with(|c: char| c.is_ascii_digit()) => {
                let (names, after) = fields(rest);
                let after = if names.is_empty() { &rest[1..] } else { after };
                (Token::Fields { names, glued }, after)
            }
            c if c.is_ascii_digit() || matches!(c, '-' | '+' | '.') => number(rest)?,
            c if is_name(c) => {
                let (word, after) = name(rest);
                (Token::Word(word.to_owned()), after)
            }
            c => return Err(format!("unexpected {c:?} in action {text:?}")),
        };
        tokens.push(token);
        rest = after;
    }
    Ok(tokens)
}

fn number(text: &str) -> Result<(Token, &str), String> {
    let part = |(at, c): &(usize, char)| {
        is_name(*c)
            || *c == '.'
            || *at == 0
            || matches!(c, '+' | '-') && text[..*at].ends_with(['e', 'E'])
    };
    let end = text.char_indices().take_while(part).last().map_or(0, |(at, c)| at + c.len_utf8());
    let (digits, rest) = text.split_at(end);
    let bare = digits.trim_start_matches(['+', '-']).replace('_', "").to_ascii_lowercase();
    let (radix, magnitude) = match bare.split_at_checked(2) {
        Some(("0x", rest)) => (16, rest),
        Some(("0o", rest)) => (8, rest),
        Some(("0b", rest)) => (2, rest),
        _ => (if bare.starts_with('0') { 8 } else { 10 }, bare.as_str()),
    };
    let sign = if digits.starts_with('-') { "-" } else { "" };
    if let Ok(number) = i64::from_str_radix(&format!("{sign}{magnitude}"), radix) {
        return Ok((Token::Int(number), rest));
    }
    let number = digits.parse().map_err(|_| format!("bad number syntax: {digits:?}"))?;
    Ok((Token::Float(number), rest))
}

fn quoted(text: &str) -> Result<(Token, &str), String> {
    let open = text.chars().next().unwrap_or('"');
    let mut escaped = false;
    let end = text[1..].find(|c| {
        let closes = c == open && !escaped;
        escaped = c == '\\' && !escaped && open != '`';
        closes
    });
    let (inside, rest) = text[1..].split_at(end.ok_or("unterminated quoted string")?);
    let value = match open {
        '`' => inside.to_owned(),
        _ => crate::gojson::unescape(inside, open)
            .ok_or_else(|| format!("invalid escape in the quoted string {open}{inside}{open}"))?,
    };
    let token = match open {
        '\'' => Token::Int(value.chars().next().map_or(0, |c| i64::from(u32::from(c)))),
        _ => Token::Text(value),
    };
    Ok((token, &rest[1..]))
}
